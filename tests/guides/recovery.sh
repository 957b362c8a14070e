# shellcheck shell=bash disable=SC2016,SC2154 # Commands in quotes are for the machine's shell; see machines.sh for the variables.
# Setup and checks, as in setup.sh, for the guides that rebuild a cluster. Each recovery runs twice, because the second one
# meets the files and the members that the first has left behind.

header_field() { on "$1" "kvctl ${login-} get none -w fields" | sed -n "s/^\"$2\" : //p"; } # MACHINE FIELD

# Checks that the cluster has an ID that no earlier call has seen, and a revision far above that of the previous call.
is_new_cluster() { # MACHINE
  local id revision
  id=$(header_field "$1" ClusterID)
  revision=$(header_field "$1" Revision)
  echo "cluster $id at revision $revision; earlier clusters:${cluster_ids-}"
  [[ "${cluster_ids-} " != *" $id "* ]]
  ((revision >= ${lowest_revision-1}))

  cluster_ids+=" $id"
  lowest_revision=$((revision + 1000000000))
}

# `sensor` stays valid, `stolen` is revoked at once, and `retired` is for a revocation between the two recoveries.
issue_certificates() {
  on pi1 'for name in sensor stolen retired; do kvctl cert issue $name --dir /lan; done; kvctl cert revoke stolen'
}

as_device() { echo "kvctl --endpoints https://$1:2379 --cacert /lan/$2-ca.crt --cert /lan/$2.crt --key /lan/$2.key"; } # MACHINE NAME

admits_only() { # MACHINE NAME...
  local name
  for name in sensor stolen retired; do
    if [[ " ${*:2} " == *" $name "* ]]; then
      on "$1" "$(as_device "$1" $name) get greeting | grep hello"
    else
      on "$1" "! $(as_device "$1" $name) get greeting"
    fi
  done
}

# Writes a value, and waits until the machine has it, and so all earlier changes too.
replicate_to() { # MACHINE VALUE
  until_true pi1 "kvctl put last $2"
  until_true "$1" "kvctl get last --consistency s | grep -x $2"
}

has_last() { on "$1" "kvctl ${login-} get last | grep -x $2"; } # MACHINE VALUE

dead_machines_before() {
  joined 3
  issue_certificates
  is_new_cluster pi1
  on pi1 '{ kvd recover || true; } | grep quorum; test ! -e /var/lib/kvd/before-recover-1'
  replicate_to pi1 first
  new_card pi2
  new_card pi3
  on pi1 'kvd recover --check | grep sensor'
}

# The second time, the other machines come back with their data, and form the old cluster again before they join.
dead_machines_after() {
  all_three_work
  is_new_cluster pi1
  has_last pi3 first
  admits_only pi3 sensor retired

  on pi1 'kvctl cert revoke retired'
  replicate_to pi1 second
  on_each 'pi2 pi3' 'systemctl stop kvd'
  follow 'machines#Most machines are dead' 'kvd join' 'systemctl start kvd; kvd join'

  all_three_work
  is_new_cluster pi2
  has_last pi3 second
  admits_only pi3 sensor
  on pi1 'ls -d /var/lib/kvd/before-recover-{1,2}/wal'
}

standby_before() {
  joined 2 3
  wait_for_slow_members
  issue_certificates
  is_new_cluster pi1
}

has_standby() { until_true pi1 'kvctl status | grep "^pi3 .*standby"'; }

# The first time, the main site only loses power.
standby_after() {
  has_standby
  replicate_to pi3 first
  power_off pi1
  power_off pi2
  kvctl_timeout='' on pi3 '{ kvctl doctor 2>&1 || true; } | grep "kvd recover"'
}

standby_back() {
  is_new_cluster pi3
  has_last pi3 first
  admits_only pi3 sensor retired
  on pi3 'kvctl put last failed-over && kvctl cert revoke retired'

  boot pi1
  boot pi2
  until_true pi1 'kvctl put last stray'
  until_true pi1 '{ kvctl doctor || true; } | grep "two clusters are running"'
  until_true pi3 '{ kvctl doctor || true; } | grep "two clusters are running"'
}

# The second time, its machines are lost.
standby_again() {
  has_standby
  has_last pi1 failed-over
  admits_only pi1 sensor

  replicate_to pi3 second
  new_card pi1
  new_card pi2
  follow 'disaster-recovery#Fail over to the standby'
  follow 'disaster-recovery#Return to the main site'

  has_standby
  is_new_cluster pi1
  has_last pi2 second
  admits_only pi2 sensor
}

# pi3 has its WAL on another disk. Only the archived WAL has the certificates.
back_to_backup_before() {
  joined 2 3
  on pi3 'kvd join pi1 --token K1… --wal-dir /srv/wal'
  until_voters 3
  on pi2 "install -d -o kvd /mnt/usb/kvd && echo 'backup-to: /mnt/usb/kvd' >>/etc/kvd/kvd.yaml && systemctl restart kvd"
  until_true pi1 "kvctl backups | grep /mnt/usb"
  issue_certificates
  on pi1 "kvctl put other later"
  is_new_cluster pi1
  # kvd restore refuses a backup that is damaged, and does not change the data.
  on pi2 "cp -r /mnt/usb/kvd damaged && for file in damaged/*.db; do echo damaged >\$file; done
    { kvd restore damaged 2>&1 || true; } | grep 'it is not a snapshot'
    { kvd restore damaged --check 2>&1 || true; } | grep 'it is not a snapshot'
    { kvd restore damaged --time 2001-01-01 2>&1 || true; } | grep 'no backup is that old'
    kvctl get other | grep later"
}

# Prints a time that is later than all changes so far, and earlier than all further ones.
mark_time() { sleep 1 && date -u +%FT%TZ && sleep 1; }

# The second restore goes back to a time before a revocation.
back_to_backup_after() {
  local time
  all_three_work
  is_new_cluster pi1
  on pi1 'kvctl get other | grep later'
  admits_only pi3 sensor retired

  on pi2 'kvctl backups now && kvctl put last wanted'
  time=$(mark_time)
  on pi2 'kvctl cert revoke retired && kvctl put last mistake'
  follow 'backups#Restore the cluster' $'/mnt/usb/kvd\n' "/mnt/usb/kvd --time $time"$'\n'

  all_three_work
  is_new_cluster pi1
  has_last pi3 wanted
  admits_only pi3 sensor
  on pi2 'ls -d /var/lib/kvd/before-restore-{1,2}/wal'
}

# For clusters that were set up by hand.
all_three_have_the_keys() {
  until_true pi1 "kvctl ${login-} member list | grep -c ', started' | grep -x 3"
  on_each 'pi1 pi2 pi3' "kvctl ${login-} get key --prefix | grep -c of-kvd | grep -x 5"
}

backup_before() {
  members
  is_new_cluster pi1
}

backup_after() { is_new_cluster pi1; }

# The second restore is from scheduled backups, to a time that only their WAL has.
backup_back() {
  local time
  all_three_have_the_keys
  on pi1 'install -d -o kvd /mnt/kvd && sed -i "s|--name|--backup-to=/mnt/kvd &|" /etc/default/kvd && systemctl restart kvd'
  on pi1 'kvctl backups now && kvctl put last wanted'
  time=$(mark_time)
  on pi1 'kvctl put last mistake'
  follow 'recovery-by-hand#Backup and restore' 'restore ~/backup.db' "restore /mnt/kvd --time $time"
  follow 'recovery-by-hand#Add the other members'

  all_three_have_the_keys
  is_new_cluster pi1
  has_last pi3 wanted
}

lost_quorum_before() {
  members
  is_new_cluster pi1
  on pi1 'cp /etc/default/kvd settings'
  on_each 'pi2 pi3' 'systemctl stop kvd'
}

lost_quorum_after() {
  is_new_cluster pi1
  on pi1 'cmp settings /etc/default/kvd && test ! -e /etc/kvd/kvd.yaml'
}

# The second time, auth is enabled, so no client can log in after the quorum is lost.
lost_quorum_back() {
  all_three_have_the_keys
  on pi1 'kvctl put last second && kvctl user add root:secret && kvctl auth enable'
  login='--user root:secret'
  destroy pi2
  destroy pi3
  follow 'recovery-by-hand#Most members are dead'

  is_new_cluster pi1
  has_last pi1 second
  on pi1 "kvctl $login put last third && ! kvctl get last"
}

kvutl_chains_before() {
  joined 3
  is_new_cluster pi1
}

# Restores a snapshot on all members at once, and then rebuilds from a survivor.
kvutl_chains_after() {
  local all=pi1=https://10.0.0.1:2380,pi2=https://10.0.0.2:2380,pi3=https://10.0.0.3:2380
  local swap='cp -a /var/lib/kvd/pki /var/lib/kvd.new
    mv -T --backup=numbered /var/lib/kvd /var/lib/kvd.old; mv -T /var/lib/kvd.new /var/lib/kvd'
  on pi1 'kvctl snapshot save /lan/backup.db'
  on_each 'pi1 pi2 pi3' "kvutl snapshot restore /lan/backup.db --data-dir /var/lib/kvd.new --name \$(hostname) \
    --initial-cluster $all --initial-cluster-token restored; systemctl stop kvd"
  on_each 'pi1 pi2 pi3' "$swap; systemctl start kvd"
  all_three_work
  is_new_cluster pi1

  on_each 'pi1 pi2 pi3' 'systemctl stop kvd'
  on pi1 "kvutl migrate --from /var/lib/kvd --data-dir /var/lib/kvd.new --name pi1 --initial-cluster ${all%%,*} \
    --initial-cluster-token rescued --bump-revision 1000000000 --mark-compacted; $swap; kvd init"
  on_each 'pi2 pi3' 'mv -T --backup=numbered /var/lib/kvd/member{,.old}; command kvd join pi1 --token "$(cat /lan/token)"'
  all_three_work
  is_new_cluster pi1
}
