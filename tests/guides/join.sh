# Setup and checks for the guides with `kvd init`.
# NAME_before runs before the commands of a guide, and NAME_after checks their result.

# Waits until the cluster has this many members and all are voters.
until_voters() { # HOW-MANY
  until_true pi1 "[ \"\$(kvctl member list | cut -d, -f2,6 | uniq -c | xargs)\" = '$1 started, false' ]"
}

joined() { # HOW-MANY [HOW-MANY-MACHINES]
  local n
  new_machines "${2-$1}"
  on pi1 "kvd init && kvctl put greeting hello"
  for ((n = 2; n <= $1; n++)); do on pi$n "kvd join pi1 --token K1…"; done
  until_voters "$1"
}

all_three_work() {
  local n
  until_voters 3
  for n in 1 2 3; do
    until_true pi$n "kvctl get greeting | grep hello"
    on pi$n "kvd config check"
  done
  until_true pi2 "kvctl endpoint health --cluster"
}

three_pis_join_before() {
  new_machines 3
  wait_for_slow_members
}

three_pis_join_after() {
  all_three_work
  on pi2 "! curl -s --cacert /var/lib/kvd/pki/ca.crt https://10.0.0.1:2379/version"
}

one_pi_before() { new_machines 1; }
one_pi_after() {
  until_true pi1 "kvctl doctor"

  # A kvd init that fails, before or after its restart, leaves the member as it was.
  on pi1 'cp /etc/kvd/kvd.yaml before.yaml'
  on pi1 '{ kvd init --wal-dir /mnt/wal 2>&1 || true; } | grep "to move it"'
  on pi1 '{ kvd init --log-outputs /usr/missing/kvd.log 2>&1 || true; } | grep "with its old settings"'
  on pi1 'cmp /etc/kvd/kvd.yaml before.yaml && kvctl put after failure'
}

monitoring_before() { status_page_before; wait_for_slow_members; }
monitoring_after() { on pi1 "kvctl status" | grep '3 of 3 members'; }

arbiter_before() { new_machines 3; }

arbiter_after() {
  until_voters 3
  until_true pi1 "cd /var/lib/kvd/pki; curl -s --cacert ca.crt --cert client.crt --key client.key https://pi1:2379/status |
    grep -o 'pi3 <span class=.badge.>arbiter'"
}

laptop_before() { joined 2 3; wait_for_slow_members; }
laptop_after() { on pi3 "cd / && kvctl get greeting | grep hello"; }

program_before() { joined 1 3; }
program_after() { on pi1 "kvctl history /sensors/hall | grep 'sensor (10.0.0.3)'"; }

users_before() { joined 1; wait_for_slow_members; }
users_after() { on pi1 "kvctl get /shop/open | grep yes && ! kvctl --user shop:other-secret get greeting"; }

from_etcd_before() {
  local n all=pi1=http://10.0.0.1:2380,pi2=http://10.0.0.2:2380,pi3=http://10.0.0.3:2380
  new_machines 3
  for n in 1 2 3; do
    printf 'ETCD_%s\n' "INITIAL_CLUSTER=$all" {LISTEN,INITIAL_ADVERTISE}_PEER_URLS=http://10.0.0.$n:2380 \
      LISTEN_CLIENT_URLS=http://0.0.0.0:2379 ADVERTISE_CLIENT_URLS=http://10.0.0.$n:2379 >"$lan/pi$n/root/etc/default/etcd"
    printf '%s\n' '[Service]' Type=notify User=etcd StateDirectory=etcd 'Environment=ETCD_NAME=%H ETCD_DATA_DIR=/var/lib/etcd/default' \
      EnvironmentFile=/etc/default/etcd ExecStart=etcd '[Install]' WantedBy=multi-user.target >"$lan/pi$n/root/etc/systemd/system/etcd.service"
    on pi$n "useradd --system etcd && systemctl daemon-reload && systemctl start --no-block etcd"
  done
  until_true pi2 "etcdctl put greeting hello"
  on pi2 "etcdctl get greeting -w fields | grep Revision >before"
}

from_etcd_after() {
  all_three_work
  on pi2 "kvctl get greeting -w fields | grep Revision | diff - before"
}

trial_before() { from_etcd_before; }
trial_after() { on pi1 'etcdctl get --prefix "" --keys-only | grep . | diff - <(echo greeting)'; }

# A client uses a name that only the old certificates have.
own_ca_before() {
  local n pki=/etc/kvd jobs= all=pi1=https://10.0.0.1:2380,pi2=https://10.0.0.2:2380,pi3=https://10.0.0.3:2380
  new_machines 3
  copy_to pi1 ca.pem /root/ca/ca.crt
  copy_to pi1 ca-key.pem /root/ca/ca.key
  for n in 1 2 3; do
    copy_to pi$n pki-pi$n $pki
    echo "FLAGS=\"--name=pi$n --data-dir=/var/lib/kvd --initial-cluster=$all --listen-client-urls=https://0.0.0.0:2379 \
--advertise-client-urls=https://10.0.0.$n:2379 --listen-peer-urls=https://10.0.0.$n:2380 \
--initial-advertise-peer-urls=https://10.0.0.$n:2380 --cert-file=$pki/server.crt --key-file=$pki/server.key \
--trusted-ca-file=$pki/ca.crt --peer-cert-file=$pki/peer.crt --peer-key-file=$pki/peer.key \
--peer-trusted-ca-file=$pki/ca.crt\"" >"$lan/pi$n/root/etc/default/kvd"
    on pi$n "systemctl start kvd" & jobs+=" $!"
  done
  for n in $jobs; do wait "$n"; done
  old_client="etcdctl --endpoints https://etcd.lan:2379 --cacert $pki/ca.crt --cert $pki/healthcheck-client.crt \
    --key $pki/healthcheck-client.key"
  on pi1 "echo 10.0.0.2 etcd.lan >>/etc/hosts"
  until_true pi1 "$old_client put greeting hello"
  on pi1 "$old_client member list >before; { kvd init 2>&1 || true; } | grep 'run kvd init with --ca-cert and --ca-key'"
}

own_ca_after() {
  all_three_work
  on pi1 "$old_client member list | diff - before"
  on pi1 "kvctl cert issue phone && kvctl --cert phone.crt --key phone.key --cacert /etc/kvd/ca.crt --endpoints https://pi3:2379 get greeting"
  new_card pi3
  on pi1 "kvctl member replace pi3"
  on pi3 "kvd join pi1 --token K1…"
  all_three_work
}

# The same for a cluster without TLS, whose peer URLs change.
plain_to_ca_before() {
  members
  copy_to pi1 ca.pem /root/ca/ca.crt
  copy_to pi1 ca-key.pem /root/ca/ca.key
  on pi1 "kvctl put greeting hello"
}

plain_to_ca_after() {
  all_three_work
  until_true pi1 "kvctl member list | grep -c 'https://10.0.0..:2380, https' | grep -x 3"
}

one_to_three_before() {
  new_machines 3
  on pi1 "echo 'FLAGS=\"--name=first --data-dir=/var/lib/kvd --max-txn-ops=7\"' >/etc/default/kvd
    echo AWS_SECRET_ACCESS_KEY=secret >>/etc/default/kvd; chmod 600 /etc/default/kvd
    systemctl start kvd; kvctl put greeting hello -w fields | grep 'ID\|Revision' >before"
}

one_to_three_after() {
  all_three_work
  on pi1 "kvctl get none -w fields | grep 'ID\|Revision' | diff - before"
  on pi1 "kvctl member list | grep 'first, https://10.0.0.1:2380'"
  on pi1 "kvd config show | grep 'max-txn-ops  *7' && grep max-txn-ops /etc/default/kvd.before-init"
  on pi1 "grep AWS_SECRET /etc/default/kvd && stat -c %a /etc/default/kvd{,.before-init} | xargs | grep -x '600 600'"
}

one_more_machine_before() { joined 2 3; }

one_more_machine_after() { all_three_work; }

dead_card_before() {
  joined 3
  new_card pi3
}

dead_card_after() { all_three_work; }

# Restarts a member that finds no leader, and waits until it has its ports.
restart_without_leader() { # MACHINE
  on "$1" "systemctl restart --no-block kvd"
  until_true "$1" "ss -Hltn | grep :2380"
  on "$1" "{ systemctl is-active kvd || true; } | grep -x activating"
}

new_address_before() {
  joined 3
  on pi3 "ip addr del 10.0.0.3/24 dev eth0; ip addr add 10.0.0.9/24 dev eth0"
  restart_without_leader pi3
  until_true pi3 "journalctl -u kvd | grep 'does not have the advertised address 10.0.0.3; .* run kvd init'"
}

new_address_after() {
  all_three_work
  on pi1 "kvctl member list | grep 'pi3, https://10.0.0.9:2380, https://10.0.0.9:2379'"
}

# The first member lacks the last write, so a new cluster from its data would lose that.
all_addresses_before() {
  local n
  joined 3
  on pi1 "kvctl member list | cut -d, -f1 >ids; systemctl stop kvd"
  until_true pi2 "kvctl put last acknowledged"
  for n in 1 2 3; do on pi$n "ip addr del 10.0.0.$n/24 dev eth0; ip addr add 10.0.1.$n/24 dev eth0"; done
  for n in 1 2 3; do restart_without_leader pi$n; done
  # The command prints the steps before it waits for a leader.
  on pi1 "pid_of_service >old.pid; env kvd init &>init.log & echo \$! >init.pid"
  until_true pi1 "grep -x '  sudo kvd init --peers ADDRESS,ADDRESS,ADDRESS' init.log"
  until_true pi1 "pid_of_service | grep -vxf old.pid | grep -vx 0"
  on pi1 "end \$(cat init.pid)"
}

all_addresses_after() {
  local n
  all_three_work
  on pi1 "kvctl get last | grep acknowledged && kvctl member list | cut -d, -f1 | diff - ids"
  for n in 1 2 3; do
    on pi1 "kvctl member list | grep 'pi$n, https://10.0.1.$n:2380, https://10.0.1.$n:2379'"
    until_true pi$n "! test -e /var/lib/kvd/member/PEER-URLS"
  done
}

restore_without_leader_before() {
  joined 2
  on pi1 "kvctl snapshot save backup.db"
  new_card pi2
  restart_without_leader pi1
}

restore_without_leader_after() {
  on pi2 "mkdir /var/lib/kvd && mount -t tmpfs -o size=1m small /var/lib/kvd"
  on pi1 "scp backup.db pi2:backup.db"
  on pi2 "{ kvd restore backup.db --check 2>&1 || true; } | grep 'not enough disk space'"
  on pi1 "kvd restore backup.db --check && kvd restore backup.db && kvctl get greeting | grep hello"
}

scheduled_backups_before() {
  joined 2 3
  on pi2 "mkdir -p /mnt/usb && mount -t tmpfs -o size=2m usb /mnt/usb && echo 'backup-every: 1s' >>/etc/kvd/kvd.yaml"
}

scheduled_backups_after() {
  until_true pi1 "kvctl backups | grep 'pi2  */mnt/usb/kvd/kvd-'"
  # Fills the USB stick. The loop fills it again if the removal of a backup frees space.
  until_true pi2 "cat /dev/zero >>/mnt/usb/other || true; { kvctl status || true; } | grep 'its disk is full'" 2>/dev/null
  on pi2 "ls /mnt/usb/kvd/*.db | xargs -n1 kvutl snapshot status && ! ls /mnt/usb/kvd/*.unfinished"
  # Unmounts the USB stick. The backup directory also exists in the empty mount point.
  on pi2 "systemctl stop kvd && umount /mnt/usb && mkdir /mnt/usb/kvd && systemctl start kvd"
  until_true pi1 "{ kvctl status || true; } | grep 'no disk is mounted at /mnt/usb'"
  # pi2 gets a new SD card, whose fstab has no line for the USB stick.
  on pi1 "kvctl member token create"
  on pi3 "kvd join pi1 --token K1…"
  until_voters 3
  new_card pi2
  on pi2 "install -d -o kvd /mnt/usb/kvd"
  on pi1 "kvctl member replace pi2"
  on pi2 "kvd join pi1 --token K1…"
  until_voters 3
  until_true pi1 "{ kvctl status || true; } | grep 'no disk is mounted at /mnt/usb'"
  on pi2 "rmdir /mnt/usb/kvd"
}

new_machine_before() {
  new_machines 1
  plug_in_stick pi1
  on pi1 "install -d -o kvd /mnt/usb/kvd && kvd init --backup-to /mnt/usb/kvd && kvctl backups now"
  on pi1 "kvctl put greeting hello && systemctl stop kvd"
  # The user kvd gets another ID on the new card.
  destroy pi1
  machine pi1
  on pi1 "adduser --quiet --system --group other && dpkg -i /opt/release/apt/pool/kvd_*.deb"
  plug_in_stick pi1
}

# The restored member makes backups, and they are restored in turn, with the data and the WAL on another disk.
new_machine_after() {
  on pi1 "kvctl get greeting | grep hello && ps -o user= -p \$(pid_of_service) | grep -x kvd"
  on pi1 "kvctl put greeting again && systemctl stop kvd"
  new_card pi1
  plug_in_stick pi1
  on pi1 "kvd restore /mnt/usb/kvd --data-dir /srv/data --wal-dir /srv/wal && kvctl get greeting | grep again"
  on pi1 "kvctl get greeting -w fields | grep '\"Revision\" : 2000000'"
}

fire_drill_before() {
  joined 1 3
  on pi1 "install -d -o kvd /lan/stick/kvd && echo 'backup-to: /lan/stick/kvd' >>/etc/kvd/kvd.yaml"
  on pi1 "systemctl restart kvd && kvctl backups now"
  on pi3 "mkdir /mnt/nas && mount --bind -o ro /lan/stick /mnt/nas"
}

fire_drill_after() {
  on pi3 "systemctl list-timers | grep kvd-drill && test ! -e /var/lib/kvd"
  destroy pi1
  on pi3 "sed -i 's/--max-age [0-9a-z]*/--max-age 1s/' /etc/systemd/system/kvd-drill.service && systemctl daemon-reload"
  until_true pi3 "! systemctl start kvd-drill && journalctl -u kvd-drill | grep 'more than --max-age allows'"
}

to_a_second_before() {
  joined 2
  on pi2 "install -d -o kvd /mnt/usb/kvd && printf 'backup-to: /mnt/usb/kvd\nbackup-log-every: 1s\n' >>/etc/kvd/kvd.yaml && systemctl restart kvd"
  until_true pi1 "kvctl backups | grep /mnt/usb"
  on pi1 "kvctl put /app/a one && kvctl put /app/b two && kvctl put /app/c three && kvctl del --prefix /app/"
  until_true pi2 "kvd restore /mnt/usb/kvd --revision 6 --check"
}

to_a_second_after() {
  on pi1 "kvctl get --prefix /app/ | grep three"
}

undo_deletion_before() {
  joined 1
  on pi1 "kvctl put /app/a 1 && kvctl put /app/db/password 2 && kvctl put /app/db/url 3 && kvctl del --prefix /app/"
}

undo_deletion_after() {
  on pi1 "kvctl get /app/db/url | grep 3"
}

looking_back_before() {
  undo_deletion_before
}

looking_back_after() {
  on pi1 "kvctl get /app/db/url --at 5 | grep 3"
}

purge_secret_before() {
  joined 1
  on pi1 "kvctl put /app/db/password hunter2"
}

purge_secret_after() {
  on pi1 "kvctl history --values >listed && grep hello listed && ! grep hunter2 listed"
}

encrypted_backups_before() {
  joined 2
  on pi2 "install -d -o kvd /mnt/kvd && printf 'backup-to: /mnt/kvd\nbackup-every: 2s\n' >>/etc/kvd/kvd.yaml"
}

encrypted_backups_after() {
  until_true pi1 "kvctl backups | grep '/mnt/kvd/kvd-.*db.age'"
  # The member would remove the backup that the restore has chosen, because it makes one every 2 s.
  on pi2 "systemctl stop kvd; kvd restore /mnt/kvd --identity key.txt"
  until_true pi2 "kvctl get greeting | grep hello"
}

status_page_before() {
  joined 3
  until_true pi1 "kvctl status"
}

status_page_after() {
  local curl='curl -sf --cacert /var/lib/kvd/pki/ca.crt https://10.0.0.1:2379/status'
  on pi1 "! $curl"
  on pi1 "$curl --cert phone.crt --key phone.key | grep -o 'Certificate ends</dt><dd>20' | wc -l | grep -x 3"
}

prometheus_before() { status_page_before; }
prometheus_after() { on pi2 "kvctl cert list | grep 'prometheus  valid  status-only'"; }

# The host name of the notification target resolves to the member's own machine, which refuses the connection.
notifications_before() {
  local n
  joined 3
  for n in 1 2 3; do on pi$n "echo '127.0.0.1 ntfy.example.org' >>/etc/hosts"; done
}

notifications_after() {
  until_true pi1 "{ kvctl doctor || true; } | grep -c 'cannot send a notification: connection refused' | grep -x 3"
}

wear_before() {
  joined 1
  wait_for_slow_members
}

wear_after() { on pi1 "kvctl status | grep 'wear of pi1: .* of 10 TB are used'"; }
