# Setup and checks, as in setup.sh, for distributions of Kubernetes. Their programs are stand-ins.

# Installs a systemd unit that replaces a service in tests. The unit does only what the guide needs.
mock_service() { # MACHINE NAME DIRECTORY COMMAND
  printf '[Service]\nWorkingDirectory=%s\nExecStart=%s\n[Install]\nWantedBy=multi-user.target\n' "$3" "$4" \
    >"$lan/$1/root/etc/systemd/system/$2.service"
  on "$1" "mkdir -p $3 && systemctl daemon-reload"
}

# Creates a machine with a mock distribution, which writes to the datastore in its configuration file.
distribution() { # NAME FILE
  new_machines 1
  on pi1 "useradd kube-apiserver"
  mock_service pi1 "$1" / "external-datastore $2"
}

uses_kvd() {
  until_true pi1 "kvctl get /registry/started | grep yes"
}

k3s_before() { distribution k3s /etc/rancher/k3s/config.yaml; }
k3s_after() { uses_kvd; }

k0s_before() { distribution k0scontroller /etc/k0s/k0s.yaml; }
k0s_after() { uses_kvd; }

rke2_before() { distribution rke2-server /etc/rancher/rke2/config.yaml; }
rke2_after() { uses_kvd; }

k3s_sqlite_before() {
  new_machines 1
  on pi1 "mkdir -p /etc/rancher/k3s"
  # k3s runs kine if it has no configured datastore.
  mock_service pi1 k3s /var/lib/rancher/k3s/server "kine 127.0.0.1:2399"
  on pi1 "systemctl start k3s"
  until_true pi1 "etcdctl --endpoints http://127.0.0.1:2399 get /registry/health"
  on pi1 "for name in a b c; do etcdctl --endpoints http://127.0.0.1:2399 put /registry/\$name 'of k3s'; done"
  # In a terminal, `kvd init` names the database and asks.
  on pi1 "! script -qec 'kvd init' printed <<<n && grep 'state.db has the data of k3s' printed && test ! -e /var/lib/kvd"
}

k3s_sqlite_after() {
  on pi1 "kvctl get /registry/ --prefix" | grep -c 'of k3s' | grep -x 3
  on pi1 "grep -x 'datastore-endpoint: https://127.0.0.1:2379' /etc/rancher/k3s/config.yaml"
}

k3s_sqlite_back() {
  on pi1 "! pgrep -x kvd && ! grep datastore /etc/rancher/k3s/config.yaml"
  until_true pi1 "etcdctl --endpoints http://127.0.0.1:2399 get /registry/a | grep 'of k3s'"
}

# Runs etcd on the given data directory until the command succeeds.
with_etcd() { # NAME DIRECTORY COMMAND
  on pi1 "etcd --name $1 --data-dir $2 --listen-peer-urls http://10.0.0.1:2380 \
    --initial-advertise-peer-urls http://10.0.0.1:2380 --initial-cluster $1=http://10.0.0.1:2380 \
    >/var/log/etcd.log 2>&1 & pid=\$!; until $3 2>/dev/null; do :; done; end \$pid"
}

k3s_etcd_before() {
  new_machines 1
  on pi1 "mkdir -p /etc/rancher/k3s && echo 'cluster-init: true' >/etc/rancher/k3s/config.yaml"
  mock_service pi1 k3s / "sleep infinity"
  with_etcd pi1-1f2e3d4c /var/lib/rancher/k3s/server/db/etcd "etcdctl put /registry/a of-k3s"
}

k3s_etcd_after() {
  on pi1 "kvctl get /registry/a" | grep of-k3s
  on pi1 "! grep -v ^datastore- /etc/rancher/k3s/config.yaml && grep https /etc/rancher/k3s/config.yaml"
  on pi1 "! test -e /var/lib/rancher/k3s/server/db/etcd"
}

k3s_etcd_back() {
  on pi1 "cat /etc/rancher/k3s/config.yaml" | diff - <(echo 'cluster-init: true')
  on pi1 "etcdutl snapshot status ~/kvd.db"
  with_etcd pi1-1f2e3d4c /var/lib/rancher/k3s/server/db/etcd "etcdctl get /registry/a | grep of-k3s" | grep of-k3s
}

k3s_three_servers_before() {
  local n all=pi1-1f=http://10.0.0.1:2380,pi2-1f=http://10.0.0.2:2380,pi3-1f=http://10.0.0.3:2380
  new_machines 3
  for n in 1 2 3; do
    mock_service pi$n k3s /var/lib/rancher/k3s/server/db "etcd --name pi$n-1f --data-dir etcd --initial-cluster $all \
      --listen-peer-urls http://10.0.0.$n:2380 --initial-advertise-peer-urls http://10.0.0.$n:2380"
    on pi$n "mkdir -p /etc/rancher/k3s && touch /etc/rancher/k3s/config.yaml && systemctl start k3s"
  done
  until_true pi3 "etcdctl put greeting hello"
  until_true pi1 "etcdctl get greeting"
  for n in 3 2 1; do
    on pi$n "systemctl stop k3s"
    mock_service pi$n k3s / "sleep infinity"
  done
}

# The commands for a single server leave k3s as it was. They work with the changes that the guide describes.
k3s_three_servers_after() {
  local n commands=${commands_of[k3s#A server with its own etcd]}
  on pi1 "$commands" |& grep 'several members (pi1-1f, pi2-1f, pi3-1f)'
  on pi1 "test ! -s /etc/rancher/k3s/config.yaml && mv /var/lib/kvd ~/migrated"

  on pi1 "${commands/migrate/migrate --name pi1 --initial-cluster pi1=https://10.0.0.1:2380}"
  for n in 2 3; do on pi$n "${commands/kvutl migrate*kvd init/kvd join pi1 --token K1…}"; done
  all_three_work
}

k0s_etcd_before() {
  distribution k0scontroller /etc/k0s/k0s.yaml
  with_etcd pi1 /var/lib/k0s/etcd "etcdctl put /registry/a of-k0s"
}

k0s_etcd_after() {
  uses_kvd
  on pi1 "kvctl get /registry/a" | grep of-k0s
}

k0s_etcd_back() {
  on pi1 "! pgrep -x kvd"
  with_etcd pi1 /var/lib/k0s/etcd "etcdctl get /registry/a | grep of-k0s" | grep of-k0s
}

# Talos runs the image's etcd as user 60 without capabilities.
talos_etcd() { # MACHINE DIRECTORY-OF-PROGRAMS FLAGS
  local pki=/system/secrets/etcd address
  address=$(on "$1" "hostname -I | cut -d' ' -f1")
  on "$1" "exec setpriv --reuid 60 --regid 60 --clear-groups --bounding-set=-all --inh-caps=-all \
    prlimit --nofile=10240 $2/etcd --name=$1 --auto-tls=false --peer-auto-tls=false --data-dir=/var/lib/etcd \
    --listen-peer-urls=https://0.0.0.0:2380 --listen-client-urls=https://0.0.0.0:2379 \
    --listen-client-http-urls=https://0.0.0.0:2383 --client-cert-auth=true --cert-file=$pki/server.crt \
    --key-file=$pki/server.key --trusted-ca-file=$pki/ca.crt --peer-client-cert-auth=true \
    --peer-cert-file=$pki/peer.crt --peer-key-file=$pki/peer.key --peer-trusted-ca-file=$pki/ca.crt \
    --feature-gates=InitialCorruptCheck=true --feature-gates=CompactHashCheck=true --watch-progress-notify-interval=5s \
    --tls-min-version=TLS1.3 --initial-advertise-peer-urls=https://$address:2380 \
    --advertise-client-urls=https://$address:2379 $3 >>/var/log/etcd.log 2>&1" &
}

talos_before() {
  local n pki=/system/secrets/etcd
  for n in 1 2; do
    machine pi$n
    copy_to pi$n pki-pi$n $pki
    on pi$n "mkdir -p /var/lib/etcd && chown -R 60:60 /var/lib/etcd $pki"
  done
  talosctl="etcdctl --cacert $pki/ca.crt --cert $pki/healthcheck-client.crt --key $pki/healthcheck-client.key"
  talos_etcd pi1 /usr/local/bin "--initial-cluster-state=new --initial-cluster=pi1=https://10.0.0.1:2380"
  until_true pi1 "$talosctl put key of-etcd"
  on pi1 "end \$(pgrep -x etcd)"
}

# kvd takes over the data of etcd, although Talos passes no list of members. A second node joins as a learner.
talos_after() {
  local id
  talos_etcd pi1 /usr/local/bin/image ''
  until_true pi1 "$talosctl get key | grep of-etcd"
  on pi1 "test -d /var/lib/etcd/member.etcd-1"
  id=$(on pi1 "$talosctl member add pi2 --learner --peer-urls https://10.0.0.2:2380" | sed -n 's/^Member *\([0-9a-f]*\) .*/\1/p')
  talos_etcd pi2 /usr/local/bin/image "--initial-cluster-state=existing \
    --initial-cluster=pi1=https://10.0.0.1:2380,pi2=https://10.0.0.2:2380"
  until_true pi1 "$talosctl member promote $id"
  until_true pi2 "$talosctl get key | grep of-etcd"
}

# Writes the configuration file of etcd as RKE2 does, without TLS.
rke2_file() { # DIRECTORY PORT MORE
  on pi1 "mkdir -p $1 && cat >$1/config" <<END
name: pi1-1f2e3d4c
data-dir: $1
advertise-client-urls: http://127.0.0.1:$2
listen-client-urls: http://127.0.0.1:$2
listen-peer-urls: http://127.0.0.1:$(($2 + 1))
listen-client-http-urls: http://127.0.0.1:$(($2 + 3))
initial-advertise-peer-urls: http://127.0.0.1:$(($2 + 1))
election-timeout: 5000
heartbeat-interval: 500
logger: zap
log-outputs: [stderr]
snapshot-count: 10000
$3
END
}

rke2_image_before() {
  machine pi1
  rke2_file /db/etcd 2379 'initial-cluster: pi1-1f2e3d4c=http://127.0.0.1:2380'
}

# kvd runs with RKE2's configuration file, also when RKE2 resets the cluster.
# The etcd that RKE2 starts on a copy of the data fails.
rke2_image_after() {
  local image=/usr/local/bin/image/etcd
  on pi1 "$image --config-file=/db/etcd/config >/var/log/etcd.log 2>&1 & pid=\$!
    until etcdctl put key value; do :; done; end \$pid; cp -r /db/etcd /db/etcd-tmp"
  rke2_file /db/etcd 2379 'force-new-cluster: true'
  on pi1 "$image --config-file=/db/etcd/config >/var/log/etcd.log 2>&1 & pid=\$!
    until etcdctl get key | grep value; do :; done; end \$pid"
  rke2_file /db/etcd-tmp 2399 'force-new-cluster: true'
  on pi1 "! etcd --config-file=/db/etcd-tmp/config 2>&1" | grep 'wal: file not found'
}
