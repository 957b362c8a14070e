# shellcheck shell=bash
# Setup and checks for the guides about data disks. A folder on the shared disk stands in for each SSD.

# The data was copied to an SSD that has now died, and the old files are still below the mount point.
dead_disk_before() {
  new_machines 1
  wait_for_slow_members
  plug_in_stick pi1
  on pi1 'install -d -o kvd /mnt/usb/kvd; kvd init --backup-to /mnt/usb/kvd; kvctl put greeting old
    systemctl stop kvd; cp -a /var/lib/kvd /lan/ssd
    echo "/lan/ssd /var/lib/kvd none bind,nofail" >>/etc/fstab; mount /var/lib/kvd
    systemctl start kvd; kvctl put greeting new; kvctl backups now
    systemctl stop kvd; umount /var/lib/kvd; rm -r /lan/ssd; systemctl start --no-block kvd'
  until_true pi1 'journalctl -u kvd | grep "outdated copy.*systemctl stop kvd"'
}

dead_disk_after() {
  on pi1 'kvd restore /mnt/usb/kvd; kvctl get greeting | grep -x new'
}
