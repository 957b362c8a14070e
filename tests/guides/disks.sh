# shellcheck shell=bash disable=SC2016,SC2154 # The machines expand the commands; machines.sh and guides.rs set the variables.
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

cluster_with_ssd() { # HOW-MANY
  local guide script
  members=$1
  wait_for_slow_members
  joined "$members"
  on pi1 'mkdir -p /lan/ssd/lost+found; kvctl member list >/lan/members; cp /var/lib/kvd/pki/ca.crt /lan'

  # The machines have no block devices.
  for guide in 'data-directory#'{'Move to an SSD','Reinstall the operating system'}; do
    script=${script_of[$guide]/mount LABEL=kvd/mount --bind /lan/ssd}
    script_of["$guide"]=${script/'LABEL=kvd /var/lib/kvd ext4 defaults'/'/lan/ssd /var/lib/kvd none bind'}
  done
}

after_move_to_ssd() {
  on pi1 'test ! -e /var/lib/kvd.card'
  power_off pi1
  # Nothing is left below the mount point.
  find "$lan/pi1/root/var/lib/kvd" -mindepth 1 | diff /dev/null -
  boot pi1
  until_true pi1 'kvctl get greeting | grep -x hello'
  on pi1 'kvctl put greeting moved'
  new_card pi1
}

after_new_system() {
  until_true pi1 'kvctl get greeting | grep -x moved'
  on pi1 'kvctl member list | diff /lan/members -; cmp /lan/ca.crt /var/lib/kvd/pki/ca.crt
    grep auto-compaction-retention /etc/kvd/kvd.yaml; grep "self-repair: true" /etc/kvd/kvd.yaml'
  until_true pi1 'kvctl endpoint health --cluster'
}

after_starting_over() {
  local n
  for ((n = 2; n <= members; n++)); do on "pi$n" "${commands_of[data-directory#Start over]}"; done
  on pi1 'kvd init'
  for ((n = 2; n <= members; n++)); do on "pi$n" 'kvd join pi1 --token K1…'; done
  until_voters "$members"
  on pi1 'command kvctl get greeting | diff /dev/null -; systemctl is-enabled kvd; ! cmp /lan/ca.crt /var/lib/kvd/pki/ca.crt'
}
