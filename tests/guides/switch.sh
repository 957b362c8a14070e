# shellcheck shell=bash disable=SC2016,SC2154 # The machines expand the commands; machines.sh and guides.rs set the variables.
# Setup and checks for the switch from Debian's etcd package, up to its purge, and for the ways back.

# Runs Debian's etcdctl, which stays installed throughout, as a user with a password.
etcdctl='etcdctl --user app:secret --command-timeout 60s'
writes=0

install_debian_etcd() { # MACHINE
  local root=$lan/$1/root address=10.0.0.${1#pi}
  rm "$root"/usr/local/bin/etcd{,ctl,utl}
  cp -r "$KVD_ETCD_PACKAGES" "$root/srv/etcd"
  echo 'deb [trusted=yes] file:/srv/etcd ./' >"$root/etc/apt/sources.list"
  # The package starts a cluster of one.
  on "$1" 'apt-get update -qq && apt-get install -qq etcd-server etcd-client >/dev/null
    systemctl stop etcd'
  cat >>"$root/etc/default/etcd" <<END
ETCD_INITIAL_CLUSTER="pi1=http://10.0.0.1:2380,pi2=http://10.0.0.2:2380,pi3=http://10.0.0.3:2380"
ETCD_INITIAL_ADVERTISE_PEER_URLS=http://$address:2380
ETCD_LISTEN_PEER_URLS=http://$address:2380
ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379
DAEMON_ARGS="--advertise-client-urls http://$address:2379 --bcrypt-cost 4"
END
}

debian_cluster() {
  local n
  new_machines 3
  wait_for_slow_members
  for n in 1 2 3; do install_debian_etcd pi$n; done
  # Only pi1 uses the unit's directory. On the others, it keeps the cluster that the package has started.
  on pi1 'rm -r /var/lib/etcd/default'
  on pi2 'printf "%s\n" ETCD_NAME=pi2 ETCD_DATA_DIR=/var/lib/etcd >>/etc/default/etcd'
  on pi3 'echo ETCD_CONFIG_FILE=/etc/etcd.yaml >/etc/default/etcd'
  cat >"$lan/pi3/root/etc/etcd.yaml" <<END
name: pi3
data-dir: /var/lib/etcd/main
initial-cluster: pi1=http://10.0.0.1:2380,pi2=http://10.0.0.2:2380,pi3=http://10.0.0.3:2380
initial-advertise-peer-urls: http://10.0.0.3:2380
listen-peer-urls: http://10.0.0.3:2380
listen-client-urls: http://0.0.0.0:2379
advertise-client-urls: http://10.0.0.3:2379
bcrypt-cost: 4
END
  for n in 1 2 3; do on pi$n 'systemctl start --no-block etcd'; done
  until_true pi1 'etcdctl endpoint health --cluster'

  on pi1 'etcdctl put leased value --lease "$(etcdctl lease grant 86400 | cut -d" " -f2)"
    etcdctl user add root:secret && etcdctl user add app:secret && etcdctl role add app
    etcdctl role grant-permission app readwrite "" --prefix && etcdctl user grant-role app app && etcdctl auth enable'
  echo 'export KVCTL_USER=root:secret' >>"$lan/shared/shell.sh"
  write_and_record

  refused pi3 'from-etcd#Rehearse the switch' 'set ETCD_DATA_DIR=/var/lib/etcd/main'
  on pi3 'echo ETCD_DATA_DIR=/var/lib/etcd/main >>/etc/default/etcd'
  refused pi2 'from-etcd#Move to kvd.service' '/var/lib/etcd/member/VERSION.*No such file'
}

# Prints the keys with their revisions and leases, and the members.
dump() { # MACHINE
  on "$1" "$etcdctl get '' --prefix -w fields | grep -v 'MemberID\|RaftTerm'; $etcdctl lease list; $etcdctl member list"
}

# Each stage adds a key, so that the data of an earlier stage does not pass for the current data.
write_and_record() {
  writes=$((writes + 1))
  on pi1 "$etcdctl put key$writes value"
  dump pi1 >"$lan/expected"
}

unit_runs() { # MACHINE UNIT PROGRAM
  until_true "$1" "systemctl is-active $2"
  on "$1" "ps -o user=,comm= \$(systemctl show -P MainPID $2) | xargs | diff - <(echo $2 $3)"
  on "$1" 'pgrep -cx "etcd|kvd" | grep -x 1'
}

data_is_intact() {
  local n
  for n in 1 2 3; do
    until_true pi$n "$etcdctl endpoint health"
    dump pi$n | diff "$lan/expected" -
  done
  on pi1 '! etcdctl get leased'
  write_and_record
}

cluster_runs() { # UNIT PROGRAM
  local n
  for n in 1 2 3; do unit_runs pi$n "$@"; done
  data_is_intact
}

survives_reboot() { # UNIT PROGRAM
  local n
  cluster_runs "$@"
  for n in 1 2 3; do power_off pi$n; done
  for n in 1 2 3; do boot pi$n; done
  cluster_runs "$@"
}

# refused MACHINE GUIDE TEXT: the commands of the guide fail with this text.
refused() {
  if on "$1" "${commands_of[$2]}" &>"$lan/output" || ! grep "$3" "$lan/output"; then
    echo "$2: expected a failure with '$3'" | cat - "$lan/output" >&2
    return 1
  fi
}

# The check names a member for which kvd would wait.
after_rehearsal() {
  on pi3 'systemctl stop etcd'
  { on pi1 "${commands_of[from-etcd#Rehearse the switch]}" 2>&1 || true; } | grep 'would wait for the member .pi3'
  on pi3 'systemctl start etcd'

  # One member switches, and returns to etcd.
  on pi3 "$(grep -v kvctl <<<"${commands_of[from-etcd#Switch in place]}")"
  until_true pi3 'pgrep -x kvd && curl -sf 127.0.0.1:2379/livez'
  on pi3 'rm /etc/systemd/system/etcd.service.d/kvd.conf && systemctl daemon-reload && systemctl restart etcd'
  cluster_runs etcd etcd
}

after_switch() {
  survives_reboot etcd kvd
  on pi1 '{ kvd init 2>&1 || true; } | grep "^/var/lib/etcd/default has the data of a kvd member"'
}

# The guide shows the commands for pi1.
after_first_move() {
  local n move='from-etcd#Move to kvd.service'
  unit_runs pi1 kvd kvd
  refused pi2 "from-etcd#Remove etcd's package" 'Directory not empty'

  on pi1 'systemctl stop kvd'
  kvctl_timeout=5s refused pi2 "$move" unhealthy
  on pi1 'systemctl start kvd'
  unit_runs pi2 etcd kvd

  for n in 2 3; do
    data_is_intact
    on pi$n "${commands_of[$move]}"
  done
  refused pi1 "$move" 'No such file'
  on pi3 'mv /var/lib/etcd/default ~/leftover'
  cluster_runs kvd kvd
}

after_purge() {
  local n
  for n in 1 2 3; do
    on pi$n '! id etcd && test ! -e /usr/bin/etcd && test ! -e /etc/default/etcd && kvd config check'
  done
  survives_reboot kvd kvd
}

# The package must not have started an empty etcd.
after_reinstall() {
  on pi1 'test ! -e /var/lib/etcd/default'
  cluster_runs kvd kvd
}

after_going_back() { survives_reboot etcd etcd; }
