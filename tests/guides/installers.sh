# Setup and checks, as in setup.sh, for kOps' etcd-manager and Bitnami's chart, which configure etcd with variables.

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
