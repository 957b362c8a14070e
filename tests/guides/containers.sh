# shellcheck shell=bash disable=SC2016,SC2154 # Commands in quotes are for the machine's shell; see machines.sh for the variables.
# Setup and checks, as in setup.sh, for the guides about Docker, podman and Helm.

with_engines() {
  machine pi1
  install_containerd pi1
  on pi1 'systemctl daemon-reload && systemctl start docker
    mkdir -p /usr/local/lib/docker/cli-plugins && ln -s /opt/tools/bin/docker-compose /usr/local/lib/docker/cli-plugins
    ln -s /opt/release/kvd-*.tar . && cp /opt/release/compose-*.yaml .'
}

compose_one_before() { with_engines; }
compose_one_after() { on pi1 "docker image inspect localhost/kvd/etcd:$tag >/dev/null"; }

compose_one_back() {
  on pi1 'docker compose -f compose-one.yaml up -d --wait --force-recreate
    etcdctl get greeting | grep hello
    etcdctl snapshot save backup.db && gzip backup.db
    docker compose -f compose-one.yaml cp backup.db.gz kvd:/tmp
    docker compose -f compose-one.yaml exec kvd kvutl snapshot status /tmp/backup.db.gz'
}

compose_three_before() { with_engines; }
compose_three_after() { :; }

# A member returns with an empty volume. The certificates pass the strict checks that Python 3.13 has by default.
compose_three_back() {
  local compose='docker compose -f compose-three.yaml'
  on pi1 "openssl verify -x509_strict -CAfile ca.crt client.crt
    $compose exec kvd1 kvctl put greeting hello
    $compose rm -sf kvd1 && docker volume rm kvd_data1 && $compose up -d"
  until_true pi1 "$compose exec kvd1 kvctl get greeting | grep hello"
  until_true pi1 "$compose exec kvd1 kvctl member list | grep -c 'started.*false' | grep -x 3"
}

podman_before() { with_engines; }

podman_after() {
  on pi1 "podman load --input kvd-etcd-$tag.tar
    podman run -d --network host --cgroups disabled localhost/kvd/etcd:$tag kvd"
  until_true pi1 'etcdctl put greeting hello'
}

# One node with Services, DNS and local volumes. Its own store is etcd.
chart_cluster() {
  node pi1
  on pi1 "ctr --namespace k8s.io images import kvd-etcd-$tag.tar
    ctr --namespace k8s.io images tag localhost/kvd/etcd:{$tag,NEWER}
    ln -s /opt/tools/bin/helm /usr/local/bin && ln -s /opt/release/kvd-*.tgz ."
  on pi1 'printf "%s\n" "apiVersion: kubeadm.k8s.io/v1beta4" "kind: ClusterConfiguration" >kubeadm.yaml
    kubeadm init --config kubeadm.yaml
    systemd-run -q /opt/kubernetes/bin/kube-proxy --kubeconfig=$KUBECONFIG --conntrack-max-per-core=0 --oom-score-adj=0
    ip address add 10.96.0.10/32 dev lo
    printf ".:53 {\n bind 10.96.0.10\n kubernetes cluster.local {\n kubeconfig $KUBECONFIG\n }\n}\n" >Corefile
    systemd-run -q /opt/tools/bin/coredns -conf /root/Corefile
    kubectl label namespace default pod-security.kubernetes.io/enforce=restricted'
  local n
  for n in {1..12}; do volume "$n" ReadWriteOnce; done | on pi1 'kubectl apply -f -'
  until_true pi1 'kubectl get serviceaccount default'
}

volume() { # NAME MODE
  mkdir -p "$lan/pi1/root/srv/$1"
  cat <<END
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: "$1"},
 spec: {capacity: {storage: 8Gi}, accessModes: [$2], local: {path: /srv/$1}, nodeAffinity: {required:
   {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [pi1]}]}]}}}}
END
}

chart_has_voters() { # HOW-MANY
  until_true pi1 "kubectl exec kvd-0 -- kvctl member list >members
    [ \$(wc -l <members) = $1 ] && [ \$(grep -c ' started.*false' members) = $1 ]"
}

chart_has_all_writes() {
  until_true pi1 'kubectl exec kvd-0 -- kvctl get --prefix "" --keys-only | sort | comm -23 <(sort acknowledged) - | diff - /dev/null'
}

helm_before() { chart_cluster; }

# Writes through the Service, with the certificate of the chart.
helm_after() {
  cat >"$lan/pi1/root/root/writer" <<'END'
for ((n = 1; ; n++)); do
  curl -sf -m 5 -o /dev/null --cacert ca.crt --cert tls.crt --key tls.key --connect-to "::$1" \
    --data "{\"key\": \"$(printf key-$n | base64)\"}" https://kvd.default.svc:2379/v3/kv/put && echo key-$n >>acknowledged
  echo $n >sent
  sleep 0.2
done
END
  on pi1 'for file in ca.crt tls.crt tls.key; do
      kubectl get secret kvd-client -o "jsonpath={.data.${file/./\\.}}" | base64 -d >$file
    done
    systemd-run -q --unit writer -d bash writer $(kubectl get service kvd -o "jsonpath={.spec.clusterIP}")
    helm lint --strict kvd-*.tgz'
  until_true pi1 'test -s acknowledged'
}

helm_back() {
  on pi1 'kubectl get pods -o "jsonpath={.items[*].spec.containers[0].image}" | grep -o :NEWER | wc -l | grep -x 3
    echo "measured: $(wc -l <acknowledged) of $(cat sent) writes were acknowledged during the upgrade"'
  chart_has_all_writes
}

helm_again() {
  chart_has_voters 5
  on pi1 'systemctl stop writer'
}

# The first member loses its volume, and then all do.
helm_last() {
  local backups='--set backup.to=/mnt/backups,backup.claim=backups,serviceMonitor.enabled=true'
  chart_has_voters 4
  on pi1 'kubectl delete --wait=false pvc/data-kvd-0 && kubectl delete pod/kvd-0'
  chart_has_all_writes
  chart_has_voters 4
  {
    cat "$(dirname "${BASH_SOURCE[0]}")/service-monitors.yaml"
    volume backups ReadWriteMany
    echo '---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: backups},
 spec: {accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}}}'
  } | on pi1 'kubectl apply -f -'
  on pi1 "helm upgrade kvd kvd-*.tgz --reuse-values --wait $backups && kubectl get servicemonitor/kvd"
  until_true pi1 'kubectl exec kvd-0 -- kvctl backups now'
  on pi1 "helm uninstall kvd --wait && kubectl delete pvc data-kvd-{0..3}
    helm install kvd kvd-*.tgz --wait $backups,backup.restore=true"
  chart_has_voters 3
  chart_has_all_writes
}

# etcd with the user, the paths and the name of the claim that Bitnami's chart has.
helm_from_bitnami_before() {
  chart_cluster
  on pi1 'kubectl apply -f -' <<'END'
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: etcd}
spec:
  selector: {matchLabels: {app: etcd}}
  template:
    metadata: {labels: {app: etcd}}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 1001, fsGroup: 1001, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: etcd
          image: localhost/k8s/busybox:1
          command: [etcd, --name=etcd-0, --data-dir=/bitnami/etcd/data, "--listen-client-urls=http://0.0.0.0:2379",
            "--advertise-client-urls=http://etcd:2379"]
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: data, mountPath: /bitnami/etcd}]
  volumeClaimTemplates:
    - {metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 8Gi}}}}
END
  local etcdctl='etcdctl --endpoints $(kubectl get pod etcd-0 -o "jsonpath={.status.podIP}"):2379'
  until_true pi1 "$etcdctl put greeting hello"
  on pi1 "echo greeting >acknowledged && $etcdctl user add root:secret && $etcdctl auth enable"
}

helm_from_bitnami_after() {
  chart_has_voters 3
  chart_has_all_writes
  on pi1 'kubectl exec kvd-2 -- kvctl --user root:secret get greeting | grep hello'
}
