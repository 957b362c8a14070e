# shellcheck shell=bash disable=SC2016,SC2154 # Commands in quotes are for the machine's shell; see machines.sh for the variables.
# Setup and checks, as in setup.sh, for the guides about kubeadm. containerd, the kubelet, kubeadm and the control plane are
# real. kube-proxy and DNS do not run as pods, because a privileged one could write to /proc/sys.

install_containerd() { # MACHINE
  local root=$lan/$1/root
  mkdir -p "$root"/etc/{cni/net.d,systemd/system/containerd.service.d}
  cat >"$root/etc/systemd/system/containerd.service.d/machine.conf" <<'END'
[Service]
OOMScoreAdjust=0
ExecStartPre=
ExecStartPre=sh -c 'findmnt -nlt cgroup -o TARGET | xargs -rn1 mount -o remount,bind,rw'
ExecStartPre=sysctl -q net.ipv4.ip_forward=1
END
  cat >"$root/etc/containerd/config.toml" <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "$(cat "$KVD_KUBERNETES/pause")"
restrict_oom_score_adj = true
cni.bin_dir = "/usr/lib/cni"
END
  cat >"$root/etc/cni/net.d/pods.conflist" <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "ptp", "ipam": {"type": "host-local", "subnet": "10.244.${1#pi}.0/24",
  "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
}

install_kubelet() { # MACHINE
  local root=$lan/$1/root
  ln -s /opt/kubernetes/bin/{kubeadm,kubelet,kubectl} "$root/usr/local/bin"
  # The kubelet insists on these values and on a kernel log. It reads plain files, and the kernel keeps its own settings.
  cat >"$root/etc/before-kubelet" <<'END'
ln -sf null /dev/kmsg
for pair in vm/overcommit_memory=1 kernel/panic=10 kernel/panic_on_oops=1; do
  file=/run/kubelet-${pair#*/}
  [ -e $file ] || { echo ${pair#*=} >$file && mount --bind -o ro $file /proc/sys/${pair%=*}; }
done
END
  cat >"$root/etc/systemd/system/kubelet.service" <<'END'
[Unit]
After=containerd.service
StartLimitIntervalSec=0
ConditionPathExists=/var/lib/kubelet/config.yaml
[Service]
EnvironmentFile=-/var/lib/kubelet/kubeadm-flags.env
ExecStartPre=sh -e /etc/before-kubelet
ExecStart=kubelet --config=/var/lib/kubelet/config.yaml --kubeconfig=/etc/kubernetes/kubelet.conf \
  --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf $KUBELET_KUBEADM_ARGS
Restart=always
RestartSec=3
[Install]
WantedBy=multi-user.target
END
  # It continues the ClusterConfiguration of a guide; see shell.sh.
  cat >"$root/etc/kubeadm-machine.yaml" <<END
kubernetesVersion: $("$KVD_KUBERNETES/bin/kubeadm" version -o short)
imageRepository: localhost/k8s
controlPlaneEndpoint: pi1:6443
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
nodeRegistration: {taints: []}
skipPhases: [addon]
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
protectKernelDefaults: true
oomScoreAdj: 0
imageGCHighThresholdPercent: 100
evictionHard: {nodefs.available: 100Mi}
END
}

# A machine that is ready for kubeadm. It has kvd's package for the commands, and the archive of the image.
node() { # MACHINE
  with_package "$1"
  install_containerd "$1"
  install_kubelet "$1"
  on "$1" 'systemctl daemon-reload && systemctl start containerd && systemctl -q enable kubelet
    ln -s /opt/release/kvd-etcd-*.tar .
    ctr --namespace k8s.io images import /opt/kubernetes/images.tar'
}

# Starts one or three control plane nodes with etcd, or with kvd under the given tag, and a Pod.
cluster() { # HOW-MANY [TAG]
  local n
  for ((n = 1; n <= $1; n++)); do
    node "pi$n"
    [[ $# == 1 ]] || on "pi$n" "ctr --namespace k8s.io images import kvd-etcd-$tag.tar
      [ $2 = $tag ] || ctr --namespace k8s.io images tag localhost/kvd/etcd:{$tag,$2}"
  done
  on pi1 "printf '%s\n' 'apiVersion: kubeadm.k8s.io/v1beta4' 'kind: ClusterConfiguration' \
    '${2:+"etcd: {local: {imageRepository: localhost/kvd, imageTag: $2\}\}"}' >kubeadm.yaml
    kubeadm init --config kubeadm.yaml"
  for ((n = 2; n <= $1; n++)); do join_control_plane "pi$n"; done
  start_pod
  for ((n = 1; n <= $1; n++)); do start_writer "pi$n"; done
}

join_control_plane() { # MACHINE
  on pi1 "tar -C /etc/kubernetes -c pki/{,front-proxy-,etcd/}ca.{crt,key} pki/sa.{key,pub} |
    ssh $1 'mkdir -p /etc/kubernetes && tar -C /etc/kubernetes -x'"
  on "$1" "$(on pi1 'kubeadm token create --print-join-command') --control-plane"
}

start_pod() {
  until_true pi1 'kubectl get serviceaccount default'
  on pi1 'kubectl run web --image localhost/k8s/busybox:1 --overrides "{\"spec\": {\"nodeName\": \"pi1\"}}" -- sleep 99999
    kubectl wait pod/web --for condition=Ready --timeout=3m
    pgrep -fx "sleep 99999" >web.pid'
}

# Creates ConfigMaps through the node's own API server, and notes each one that was acknowledged.
start_writer() { # MACHINE
  cat >"$lan/$1/root/root/writer" <<'END'
cd /etc/kubernetes/pki
# A restarted writer must not repeat a name.
for ((n = EPOCHSECONDS * 10; ; n++)); do
  curl -sf -m 5 -o /dev/null --cacert ca.crt --cert apiserver-kubelet-client.crt --key apiserver-kubelet-client.key \
    --json "{\"metadata\": {\"name\": \"$HOSTNAME-$n\"}}" "https://$HOSTNAME:6443/api/v1/namespaces/default/configmaps" &&
    echo "configmap/$HOSTNAME-$n" >>"/lan/acknowledged-$HOSTNAME" && date +%s >>"/lan/times-$HOSTNAME"
  sleep 0.5
done
END
  on "$1" 'systemd-run --quiet --unit writer bash /root/writer'
  until_true "$1" "test -s /lan/acknowledged-$1"
}

has_all_writes() {
  on pi1 'sort /lan/acknowledged-* >expected; kubectl get configmaps -o name | sort | comm -23 expected - | diff - /dev/null'
}

# Checks that each API server writes again, that no acknowledged write is lost, and that the Pod was never restarted.
cluster_works() { # HOW-MANY
  local n
  for ((n = 1; n <= $1; n++)); do
    until_true "pi$n" "[ \$(wc -l </lan/acknowledged-pi$n) -gt $(wc -l <"$lan/shared/acknowledged-pi$n") ]"
  done
  retry 120 has_all_writes
  on pi1 'kubectl get pod web && pgrep -fx "sleep 99999" | diff - web.pid'
}

# For the figures in the guide.
report_pause() {
  cat "$lan"/shared/times-* | sort -n |
    awk 'NR > 1 && $1 - last > pause { pause = $1 - last } { last = $1 } END { print "measured: " pause " s without writes" }'
}

is_kvd() { on "$1" 'curl -s http://127.0.0.1:2381/metrics | grep -c ^kvd_'; }

on_kvd() { # HOW-MANY
  local n
  for ((n = 1; n <= $1; n++)); do is_kvd "pi$n"; done
  cluster_works "$1"
}

# The revision is bumped, so that clients notice the restore.
back_on_etcd() { # HOW-MANY
  local n
  cluster_works "$1"
  for ((n = 1; n <= $1; n++)); do
    on "pi$n" "curl -sf http://127.0.0.1:2381/metrics >metrics && ! grep ^kvd_ metrics"
    on "pi$n" "kvctl get none -w fields" | grep -E '"Revision" : 1000[0-9]{6}$'
  done
}

# Kills the etcd pod, and damages a recent record of its WAL before the kubelet can start it again.
damage_pod() { # MACHINE
  local marker=marker-$RANDOM-$RANDOM
  # The trailer of a sector may split one copy of the marker, but not both.
  until_true "$1" "kvctl put /damaged $marker$marker && kvctl put /later value"
  on "$1" "pkill -STOP -x kubelet; pkill -KILL -x etcd; while pgrep -x etcd; do sleep 0.1; done
    IFS=: read -r file offset _ < <(grep -abHo $marker /var/lib/etcd/member/wal/*.wal)
    printf rot | dd of=\$file bs=1 seek=\$offset conv=notrunc,fsync status=none
    pkill -CONT -x kubelet"
}

until_repaired() { # MACHINE
  until_true "$1" '{ kvctl doctor || true; } | grep "$HOSTNAME has repaired itself"'
}

# With nothing but its unchanged manifest, the pod returns as a voter with a new ID.
pod_replaces_itself() { # MACHINE
  local old_id
  old_id=$(header_field "$1" MemberID)
  damage_pod "$1"
  until_repaired "$1"
  until_voters 3
  until_true "$1" 'kvctl get /damaged | grep marker'
  [[ $(header_field "$1" MemberID) != "$old_id" ]]
  on "$1" 'test -d /var/lib/etcd/before-repair'
  on_kvd 3
}

# A single pod drops the damaged end of its WAL, and the API server carries on.
pod_repairs_itself() {
  damage_pod pi1
  until_repaired pi1
  (($(header_field pi1 Revision) > 1000000000))
  until_true pi1 'kubectl create configmap "after-repair-$RANDOM"'
  until_true pi1 'kubectl get configmaps | grep after-repair && kubectl get pod web'
}

kubeadm_new_before() { node pi1; }

# The package on such a node must not start a service on the pod's port, nor advise that.
kubeadm_new_after() {
  start_pod
  is_kvd pi1
  pod_repairs_itself
  on pi1 'kvctl snapshot save backup.db; kvd restore backup.db --check
    { kvd restore backup.db 2>&1 || true; } | grep "etcd pod must not run"
    mv /etc/kubernetes/manifests/etcd.yaml .; while pgrep -x etcd; do sleep 1; done
    { kvd init 2>&1 || true; } | grep "belongs to its etcd pod"
    kvd restore backup.db
    test ! -e /etc/kvd && { systemctl is-active kvd || true; } | grep -x inactive'
}

kubeadm_one_node_before() { cluster 1; }
kubeadm_one_node_after() {
  on_kvd 1
  report_pause
}

kubeadm_one_node_back() { back_on_etcd 1; }

kubeadm_three_nodes_before() { cluster 3; }
kubeadm_three_nodes_after() {
  on_kvd 3
  report_pause
  # The manifest of pi1 founds a cluster of one, and that of pi3 joins an existing one.
  pod_replaces_itself pi1
  pod_replaces_itself pi3
}

kubeadm_three_nodes_back() { back_on_etcd 3; }

kubeadm_upgrade_before() {
  cluster 3 3.7.4-kvd.0.1.0
  on pi1 'pgrep -x etcd >old.pid'
}

kubeadm_upgrade_after() {
  on pi1 "grep etcd:$tag /etc/kubernetes/manifests/etcd.yaml && pgrep -x etcd | grep -vxf old.pid"
  on_kvd 3
}

# Stops the writers, and waits until the backups have all acknowledged writes.
finish_writes() { # HOW-MANY
  local n second
  until_true pi1 'kvctl backups 2>&1 | grep "Any second from"'
  for ((n = 1; n <= $1; n++)); do on "pi$n" 'systemctl stop writer'; done
  second=$(date +%s)
  until_true pi1 "[ \$(kvctl backups -w json | grep -o 'log_until.:[0-9]*' | head -1 | cut -d: -f2) -gt $second ]"
}

# Removes the data under the running pod.
lose_data() {
  on pi1 'rm -rf /var/lib/etcd/*; pkill -KILL -x etcd || true'
  # The kubelet starts the pod again, which must not found an empty cluster.
  until_true pi1 'grep -h "has lost its data" /var/log/pods/*etcd*/etcd/*.log'
  on pi1 'test ! -e /var/lib/etcd/member/wal'
}

is_restored() { # HOW-MANY
  local n
  retry 300 has_all_writes
  for ((n = 1; n <= $1; n++)); do start_writer "pi$n"; done
  on_kvd "$1"
  is_new_cluster pi1
  on pi1 'kvctl backups now'
}

restore_node='kubeadm-backups#Restore one control plane node'
recover_node() { follow "$restore_node" 'restore /mnt/usb/kvd' recover; }

kubeadm_backups_before() { cluster 1 "$tag"; plug_in_stick pi1; }

kubeadm_backups_after() {
  is_new_cluster pi1
  finish_writes 1
}

# After the restore come a recovery, a restore into an empty directory, and a new card.
kubeadm_backups_back() {
  is_restored 1

  finish_writes 1
  recover_node
  is_restored 1

  finish_writes 1
  lose_data
  follow "$restore_node"
  is_restored 1

  on pi1 'systemctl stop writer; kvctl backups now; kvctl get none -w fields | sed -n "s/.Revision. : //p" >/lan/revision'
  destroy pi1
  node pi1
  plug_in_stick pi1
}

kubeadm_backups_again() {
  has_all_writes
  on pi1 '[ "$(kvctl get none -w fields | sed -n "s/.Revision. : //p")" -gt "$(cat /lan/revision)" ]'
  until_true pi1 'pgrep -fx "sleep 99999"'
}

kubeadm_backups_last() {
  is_new_cluster pi1
  on pi1 "kvd restore /mnt/usb/kvd --max-age 5m --output last.db | grep 'revision $(($(header_field pi1 Revision) / 1000000))'"
}

stop_other_control_planes() {
  finish_writes 3
  on_each 'pi2 pi3' "$(head -2 <<<"${commands_of[$restore_node]}")"
}

rejoin_other_nodes() {
  join_control_plane pi2
  join_control_plane pi3
  until_voters 3
  is_restored 3
}

kubeadm_backups_of_three_before() { cluster 3 "$tag"; plug_in_stick pi1; }

kubeadm_backups_of_three_after() {
  is_new_cluster pi1
  stop_other_control_planes
}

kubeadm_backups_of_three_back() { until_voters 1; }

# The second time, the cluster is rebuilt from the data of pi1.
kubeadm_backups_of_three_again() {
  rejoin_other_nodes

  stop_other_control_planes
  recover_node
  follow 'kubeadm-backups#Restore three control plane nodes'
  rejoin_other_nodes
}
