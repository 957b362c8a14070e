# Setup and checks, as in setup.sh, for kOps' etcd-manager and Bitnami's chart, which configure etcd with variables,
# and for clusters of k3s, RKE2 and k0s.

# with_variables MACHINE COMMANDS: runs the commands with the variables in ~/variables and the programs of the image.
with_variables() { on "$1" "set -a; source ~/variables; PATH=/usr/local/bin/image:\$PATH; $2"; }

# start_etcd MACHINE [VARIABLES] [FLAGS]
start_etcd() { with_variables "$1" ": >~/log; ${2-} setsid etcd ${3-} >>~/log 2>&1 </dev/null & echo \$! >~/pid"; }

etcd_is_ready() { on "$1" 'until_ready $(cat ~/pid) ~/log'; }

# stop_etcd MACHINE SIGNAL
stop_etcd() { on "$1" "kill -$2 \$(cat ~/pid); while kill -0 \$(cat ~/pid) 2>/dev/null; do sleep 0.05; done"; }

# etcd_logs MACHINE TEXT
etcd_logs() { on "$1" "timeout 60 sh -c \"until grep -q '$2' ~/log; do sleep 0.1; done\" || ! cat ~/log"; }

kops_before() {
  machine pi1
  copy_to pi1 pki-pi1 /pki
  on pi1 'cat >~/variables' <<END
ETCD_NAME=etcd-a ETCD_DATA_DIR=/data/token ETCD_LOGGER=zap ETCD_LOG_OUTPUTS=stdout ETCD_ENABLE_V2=false
ETCD_LISTEN_CLIENT_URLS=https://0.0.0.0:4001 ETCD_ADVERTISE_CLIENT_URLS=https://pi1:4001
ETCD_LISTEN_PEER_URLS=https://0.0.0.0:2380 ETCD_INITIAL_ADVERTISE_PEER_URLS=https://pi1:2380
ETCD_INITIAL_CLUSTER=etcd-a=https://pi1:2380 ETCD_INITIAL_CLUSTER_TOKEN=token ETCD_INITIAL_CLUSTER_STATE=new
ETCD_STRICT_RECONFIG_CHECK=true ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK=true
ETCD_LISTEN_METRICS_URLS=http://0.0.0.0:8081
ETCD_CLIENT_CERT_AUTH=true ETCD_TRUSTED_CA_FILE=/pki/ca.crt ETCD_CERT_FILE=/pki/server.crt ETCD_KEY_FILE=/pki/server.key
ETCD_PEER_CLIENT_CERT_AUTH=true ETCD_PEER_TRUSTED_CA_FILE=/pki/ca.crt
ETCD_PEER_CERT_FILE=/pki/peer.crt ETCD_PEER_KEY_FILE=/pki/peer.key
ETCDCTL_CACERT=/pki/ca.crt ETCDCTL_CERT=/pki/healthcheck-client.crt ETCDCTL_KEY=/pki/healthcheck-client.key
END
}

# etcd-manager starts a new member on a port that the API server does not use, and stops members with SIGKILL. It reads
# a backup through a second process, which listens on Unix sockets in its working directory.
kops_after() {
  local clients=unixs://127.0.0.1:8002 peers=unixs://127.0.0.1:8003
  start_etcd pi1 'ETCD_LISTEN_CLIENT_URLS=https://0.0.0.0:3994 ETCD_ADVERTISE_CLIENT_URLS=https://pi1:3994'
  etcd_is_ready pi1
  with_variables pi1 'etcdctl --endpoints https://pi1:3994 put key value'
  stop_etcd pi1 KILL
  start_etcd pi1 ETCD_INITIAL_CLUSTER_STATE=existing
  etcd_is_ready pi1
  with_variables pi1 'etcdctl --endpoints https://pi1:4001 member list' | grep https://pi1:4001
  with_variables pi1 "etcdctl --endpoints https://pi1:4001 snapshot save backup
    etcdutl snapshot restore backup --name restore --data-dir /restore --initial-cluster restore=$peers \
      --initial-cluster-token token --initial-advertise-peer-urls $peers"
  start_etcd pi1 "ETCD_NAME=restore ETCD_DATA_DIR=/restore ETCD_INITIAL_CLUSTER=restore=$peers \
    ETCD_LISTEN_CLIENT_URLS=$clients ETCD_ADVERTISE_CLIENT_URLS=$clients ETCD_LISTEN_METRICS_URLS= \
    ETCD_LISTEN_PEER_URLS=$peers ETCD_INITIAL_ADVERTISE_PEER_URLS=$peers" --force-new-cluster
  etcd_is_ready pi1
  # etcd-manager uses etcd's client library.
  with_variables pi1 "/usr/local/bin/etcdctl --endpoints $clients get key" | grep value
}

# Bitnami's scripts also export empty variables, and variables of their own with etcd's prefix.
bitnami_before() {
  local n
  for n in 1 2 3; do
    machine pi$n
    on pi$n 'cat >~/variables' <<END
ETCD_NAME=pi$n ETCD_DATA_DIR=/bitnami/etcd/data ETCD_LOG_LEVEL=info ETCD_INITIAL_CLUSTER_TOKEN=etcd-cluster-k8s
ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379 ETCD_ADVERTISE_CLIENT_URLS=http://pi$n:2379
ETCD_LISTEN_PEER_URLS=http://0.0.0.0:2380 ETCD_INITIAL_ADVERTISE_PEER_URLS=http://pi$n:2380
ETCD_INITIAL_CLUSTER=pi1=http://pi1:2380,pi2=http://pi2:2380,pi3=http://pi3:2380
ETCD_AUTO_TLS=false ETCD_PEER_AUTO_TLS=false ETCD_CLIENT_CERT_AUTH=false
ETCD_CERT_FILE= ETCD_KEY_FILE= ETCD_TRUSTED_CA_FILE=
ETCD_ON_K8S=yes ETCD_ROOT_PASSWORD=password-of-root ETCD_CONF_FILE=/opt/bitnami/etcd/conf/etcd.yaml
END
    start_etcd pi$n
  done
  for n in 1 2 3; do etcd_is_ready pi$n; done
}

# At a restart of a pod, the scripts wait for one of two lines in the log, to learn if the member was removed.
bitnami_after() {
  local id root='etcdctl --user root:password-of-root'
  local connected='established TCP streaming connection with remote peer'
  with_variables pi1 "etcdctl endpoint status --cluster
    etcdctl user add root --interactive=false <<<\$ETCD_ROOT_PASSWORD
    etcdctl user grant-role root root; etcdctl auth enable
    $root endpoint health; curl -sf http://pi1:2379/livez
    ! grep password-of-root ~/log"
  stop_etcd pi3 TERM
  start_etcd pi3
  etcd_logs pi3 "$connected"
  stop_etcd pi3 TERM
  id=$(with_variables pi1 "$root member list" | sed -n '/pi3/s/,.*//p')
  until with_variables pi1 "$root member remove $id"; do sleep 0.5; done
  for n in 1 2; do etcd_logs pi$n 'member removed'; done
  start_etcd pi3
  etcd_logs pi3 'the member has been permanently removed from the cluster'
  on pi3 "! grep '$connected' ~/log"
}

# k3s, RKE2 and k0s with several servers and on a new card. These functions choose one of them for the others.
use_k3s() { unit=k3s settings=/etc/rancher/k3s/config.yaml embedded=/var/lib/rancher/k3s/server/db/etcd; }
use_rke2() { unit=rke2-server settings=/etc/rancher/rke2/config.yaml embedded=/var/lib/rancher/rke2/server/db/etcd; }
use_k0s() { unit=k0scontroller settings=/etc/k0s/k0s.yaml embedded=/var/lib/k0s/etcd; }

install_stand_in() { # MACHINE
  on "$1" "useradd kube-apiserver"
  mock_service "$1" "$unit" / "external-datastore $settings"
}

new_servers() {
  local n
  new_machines 3
  for n in 1 2 3; do install_stand_in pi$n; done
}

server_starts() { # MACHINE
  until_true "$1" "test -e /run/datastore-ready || systemctl is-failed $unit"
  on "$1" "systemctl is-active $unit || ! journalctl -u $unit"
}

three_servers_work() {
  local n
  for n in 1 2 3; do server_starts pi$n; done
  all_three_work
}

first_server_works() {
  server_starts pi1
  on pi1 "kvctl put greeting hello"
}

is_refused() { on "$1" "! timeout 60 external-datastore $settings 2>&1" | grep "$2"; } # MACHINE REASON

# Only the backups and the archive from the guide survive.
lose_all_cards() {
  plug_in_stick pi1
  on pi1 "install -d -o kvd /mnt/usb/kvd && echo 'backup-to: /mnt/usb/kvd' >>/etc/kvd/kvd.yaml && systemctl restart kvd"
  on pi1 "kvctl backups now && cp ~/*.tar /lan"
  destroy pi2
  destroy pi3
  new_card pi1
  install_stand_in pi1
  plug_in_stick pi1
  on pi1 "cp /lan/*.tar ~"
}

# The restored server works, and would not without the secret from the archive.
restored_server_needs() { # FILE REASON
  server_starts pi1
  on pi1 "kvctl get greeting | grep hello && systemctl stop $unit && rm $1"
  is_refused pi1 "$2"
}

# Three servers that share their secrets. Each runs etcd until it is stopped, and the stand-in after that.
embedded_servers() { # SECRET-FILE...
  local n path all=pi1-1f=http://10.0.0.1:2380,pi2-1f=http://10.0.0.2:2380,pi3-1f=http://10.0.0.3:2380
  new_machines 3
  for n in 1 2 3; do
    mock_service pi$n "$unit" "${settings%/*}" "etcd --name pi$n-1f --data-dir $embedded --initial-cluster $all \
      --listen-peer-urls http://10.0.0.$n:2380 --initial-advertise-peer-urls http://10.0.0.$n:2380"
    on pi$n "systemctl start $unit"
    for path; do on pi$n "echo shared | install -D /dev/stdin $path"; done
  done
  until_true pi3 "etcdctl put greeting hello"
  until_true pi1 "etcdctl get greeting"
  for n in 1 2 3; do install_stand_in pi$n; done
}

k3s_servers_before() { use_k3s; new_servers; }
k3s_servers_after() { first_server_works; }
k3s_servers_again() { lose_all_cards; }
k3s_servers_last() { restored_server_needs /var/lib/rancher/k3s/server/token 'different token'; }

# A server that has started without the token needs the guide's remedy as well as the token.
k3s_servers_back() {
  three_servers_work
  on pi3 "systemctl stop k3s && rm -r /var/lib/rancher && sed -i.good /^token/d $settings"
  is_refused pi3 'different token'
  on pi3 "mv $settings.good $settings"
  is_refused pi3 'newer than the datastore'
  on pi3 "rm -rf /var/lib/rancher/k3s/server/{tls,cred} && systemctl start k3s"
  server_starts pi3
}

k3s_embedded_before() { use_k3s; embedded_servers /var/lib/rancher/k3s/server/{token,tls/server-ca.key}; }
k3s_embedded_after() { three_servers_work; }

# Runs a section of the guide for k3s with the names that the page for RKE2 gives.
as_for_k3s() { # MACHINE HEADING
  local commands=${commands_of[k3s#$2]//--now k3s/--now rke2-server}
  on "$1" "${commands//k3s/rke2}"
}

rke2_servers_before() { use_rke2; new_servers; }

rke2_servers_after() {
  local n
  first_server_works
  for n in 2 3; do as_for_k3s pi$n 'Add servers'; done
  three_servers_work

  as_for_k3s pi1 'Back up the token'
  lose_all_cards
  as_for_k3s pi1 'Restore on a new card'
  restored_server_needs /var/lib/rancher/rke2/server/token 'different token'
}

# Writes the k0s.yaml of the guide.
configure_k0s() { # MACHINE...
  local name
  for name; do on "$name" "${commands_of[k0s#A new cluster]%%kvd init*}"; done
}

k0s_controllers_before() { use_k0s; new_servers; }
k0s_controllers_after() { first_server_works; configure_k0s pi2 pi3; }
k0s_controllers_back() { three_servers_work; lose_all_cards; }
k0s_controllers_again() { restored_server_needs /var/lib/k0s/pki/ca.key 'different CA'; }

k0s_embedded_before() { use_k0s; embedded_servers /var/lib/k0s/pki/{ca.crt,ca.key,sa.key,sa.pub}; }

# The commands for one controller, with the changes that the guide describes.
k0s_embedded_after() {
  local n commands=${commands_of[k0s#A controller with its own etcd]}
  for n in 3 2; do on pi$n "systemctl stop k0scontroller"; done
  on pi1 "${commands/migrate/migrate --name pi1 --initial-cluster pi1=https://10.0.0.1:2380}"
  for n in 2 3; do on pi$n "${commands/kvutl migrate*kvd init/kvd join pi1 --token K1…}"; done
  three_servers_work
}
