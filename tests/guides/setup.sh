# Setup and checks for the guides. NAME_before runs before the commands of a guide, and NAME_after checks their result.

until_true() { retry 300 on "$1" "$2"; } # MACHINE COMMAND

# Runs the commands on all the machines at once.
on_each() { # 'MACHINE...' COMMANDS
  local name job jobs=()
  for name in $1; do on "$name" "$2" & jobs+=($!); done
  # Only with its number does `wait` return the exit status of a job.
  for job in "${jobs[@]}"; do wait "$job"; done
}

# Runs the commands of a guide, optionally with one text in them replaced.
follow() { # PAGE#HEADING [TEXT REPLACEMENT]
  local script=${script_of[$1]}
  [[ $script == *"${2-}"* ]] || { echo "$1 does not contain: $2" >&2 && return 1; }
  eval "${script/"${2-}"/"${3-}"}"
}

with_package() { # MACHINE
  machine "$1"
  on "$1" 'dpkg -i /opt/release/apt/pool/kvd_*.deb >/dev/null'
}

without_package() { # MACHINE
  machine "$1"
  copy_to "$1" kvd.service /etc/systemd/system/kvd.service
  on "$1" 'install /opt/bin/kv{d,ctl,utl} /usr/local/bin && systemctl daemon-reload'
}

# Creates machines with kvd installed.
new_machines() { # HOW-MANY [without_package]
  local n
  for ((n = 1; n <= $1; n++)); do "${2-with_package}" pi$n; done
}

new_card() { # MACHINE
  destroy "$1"
  with_package "$1"
}

# Mounts the same disk at /mnt/usb, on whichever machine and card.
plug_in_stick() { on "$1" 'mkdir -p /lan/stick /mnt/usb && mount --bind /lan/stick /mnt/usb'; }

one_by_hand_before() { new_machines 1; }

one_by_hand_after() {
  on pi1 "kvctl get greeting" | grep hello
  wait_for_slow_members
  on pi1 "kvctl doctor"
}

other_machines_before() {
  new_machines 2
  on pi1 "echo 'FLAGS=--data-dir=/var/lib/kvd' >/etc/default/kvd; systemctl start kvd; kvctl put greeting hello"
}

other_machines_after() {
  on pi2 "kvctl --endpoints https://10.0.0.1:2379 --cacert ~/pi1.crt get greeting" | grep hello
  on pi2 "! kvctl --endpoints https://10.0.0.1:2379 get greeting"
}

three_pis_tls_before() {
  new_machines 3
  wait_for_slow_members
}

three_pis_tls_after() {
  local client="--cert /etc/kvd/client.crt --key /etc/kvd/client.key" n
  for n in 1 2 3; do
    on pi1 "kvctl --endpoints https://10.0.0.$n:2379 --cacert /etc/kvd/ca.crt $client get greeting" | grep hello
    on pi1 "! curl -s --cacert /etc/kvd/ca.crt https://10.0.0.$n:2379/version"
    on pi1 "! curl -s --cacert /etc/kvd/ca.crt https://10.0.0.$n:2380/members"
  done
}

three_pis_before() {
  new_machines 3
  wait_for_slow_members
}

three_pis_after() {
  [ "$(on pi2 "kvctl member list" | grep -c started)" = 3 ]
  on pi3 "kvctl put key value"
  on pi1 "kvctl get key" | grep value
}

upgrade_before() {
  members without_package
  for n in 1 2 3; do on pi$n "cp /usr/local/bin/kvd ~/kvd; pid_of_service >~/old.pid"; done
}

upgrade_after() {
  keys '' | grep -x 5
  for n in 1 2 3; do on pi$n "! pid_of_service | cmp -s - ~/old.pid"; done
}

# The followers start no election within 50 s.
stopped_leader_before() {
  members
  leader=1
  until on pi$leader "curl -s http://127.0.0.1:2379/metrics | grep -x 'etcd_server_is_leader 1'"; do
    leader=$((leader % 3 + 1))
  done
  for n in $((leader % 3 + 1)) $(((leader + 1) % 3 + 1)); do
    on pi$n "sed -i 's/--name/--election-timeout=50000 &/' /etc/default/kvd; systemctl restart kvd"
  done
}

stopped_leader_after() {
  on pi$leader 'systemctl stop kvd'
  on pi$((leader % 3 + 1)) 'kvctl --endpoints http://127.0.0.1:2379 --command-timeout 30s put key value'
}

# KVD_RELEASE_BEFORE is the server of an older release. If it is not set, the test uses this release.
release_before_before() {
  members without_package
  cp "${KVD_RELEASE_BEFORE:-$given/bin/kvd}" "$lan/pi1/root/root/kvd"
  on pi1 "pid_of_service >~/old.pid"
}

release_before_after() {
  keys '' | grep -x 5
  on pi1 "! pid_of_service | cmp -s - ~/old.pid"
}

choose_card_before() { new_machines 1; }
choose_card_after() { on pi1 "! ls /var/lib | grep kv"; }

# Starts a cluster of three kvd members, and writes five keys.
members() { # [without_package]
  local all=pi1=http://10.0.0.1:2380,pi2=http://10.0.0.2:2380,pi3=http://10.0.0.3:2380 n jobs=
  new_machines 3 "$@"
  for n in 1 2 3; do
    echo "FLAGS=\"--name=pi$n --data-dir=/var/lib/kvd --listen-client-urls=http://0.0.0.0:2379 \
--advertise-client-urls=http://10.0.0.$n:2379 --listen-peer-urls=http://10.0.0.$n:2380 \
--initial-advertise-peer-urls=http://10.0.0.$n:2380 --initial-cluster=$all\"" \
      >"$lan/pi$n/root/etc/default/kvd"
  done
  for n in 1 2 3; do on pi$n "systemctl enable --now kvd" & jobs+=" $!"; done
  for n in $jobs; do wait "$n"; done
  on pi1 "for n in 1 2 3 4 5; do $kvctl put key\$n of-kvd; done"
}

kvctl='kvctl --endpoints http://10.0.0.1:2379'

keys() { # COMMAND
  on pi1 "$kvctl $1 get key --prefix --print-value-only" | grep -c of-kvd
}

forgotten_password_before() {
  members
  on pi1 "$kvctl user add root:forgotten && $kvctl auth enable"
}

forgotten_password_after() {
  keys "--user 'root:a new secret'" | grep -x 5
  on pi2 "kvctl --endpoints http://10.0.0.2:2379 --user 'root:a new secret' put key6 of-kvd"
  on pi1 "! $kvctl --user root:forgotten get key1"
  on pi1 "! test -e /var/lib/kvd/ROOT-PASSWORD"
}

dead_member_before() {
  members
  on pi3 "systemctl kill --signal KILL kvd; systemctl stop kvd; rm -rf /var/lib/kvd"
}

dead_member_after() {
  until_true pi1 "$kvctl endpoint health --cluster"
  [ "$(on pi1 "$kvctl member list" | grep -c started)" = 3 ]
  on pi1 "kvctl --endpoints http://10.0.0.3:2379 get key5" | grep of-kvd
}
