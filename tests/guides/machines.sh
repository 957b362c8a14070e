# shellcheck shell=bash
# Boots the machines for the guides: Debian 12 with systemd, each in a container of systemd-nspawn.
#
# Run this script as PID 1 of new mount, network and PID namespaces. Its argument is the folder that guides.rs has filled;
# tests/guides/run sets the variables. The machine that runs the tests stays as it is:
# - The bridge of the machines is the only link in its namespace, so no packet leaves.
# - Each machine sees only its own cgroups, which are below those of the caller.
# - /proc/sys is read-only there, except for the machine's own network.
set -euo pipefail
given=$1

# On a real disk, which container engines and the kubelet need. All other files that the machines write stay in memory.
disks=$given/disks
lan=$given/lan
mkdir "$disks" "$lan"
mount -t tmpfs lan "$lan"
mount -t tmpfs run /run
mkdir "$lan/shared"
cp "$given/shell.sh" "$lan/shared"
printf '%s\n' 'link add lan type bridge' 'address add 10.0.0.254/24 dev lan' 'link set lan up' | ip -batch -

retry() { # SECONDS COMMAND...
  local end=$((SECONDS + $1))
  until "${@:2}" &>"$lan/retry.$BASHPID"; do
    if ((SECONDS >= end)); then
      echo "no success in $1 s: ${*:2}" >&2
      cat "$lan/retry.$BASHPID" >&2
      return 1
    fi
    sleep 0.3
  done
}

# Moves this shell to a new cgroup below its present one in each hierarchy, so that all limits on it still apply.
enter_cgroups() { # NAME
  local name path dir file
  while IFS=: read -r _ name path; do
    [[ -n $name || ! -d /sys/fs/cgroup/unified ]] || name=unified
    dir=/sys/fs/cgroup/${name#name=}${path%/}/kvd-$(basename "$given")-$1
    mkdir "$dir"
    echo "$dir" >>"$lan/$1/cgroups"
    [[ $name != cpuset ]] || for file in cpuset.{cpus,mems}; do cat "$dir/../$file" >"$dir/$file"; done
    echo $BASHPID >"$dir/cgroup.procs"
  done <<<"$(cat /proc/self/cgroup)"
}

connect() { # NAME
  ip netns add "$1"
  ip link add "to-$1" up master lan type veth peer name eth0 address "02:00:00:00:00:0${1#pi}" netns "$1"
  printf '%s\n' 'link set lo up' 'link set eth0 up' "address add 10.0.0.${1#pi}/24 dev eth0" \
    'route add default via 10.0.0.254' | ip -n "$1" -batch -
}

make_card() { # NAME
  local card=$lan/$1 root=$lan/$1/root
  mkdir -p "$card"/{written,work,root} "$disks/$1"/{containerd,kubelet,docker,containers}
  mount -t overlay overlay -o "lowerdir=$KVD_HOST_ROOT,upperdir=$card/written,workdir=$card/work" "$root"
  echo "$1" >"$root/etc/hostname"
  tr -d - </proc/sys/kernel/random/uuid >"$root/etc/machine-id"
  printf '127.0.0.1 localhost\n10.0.0.1 pi1\n10.0.0.2 pi2\n10.0.0.3 pi3\n' >"$root/etc/hosts"
  echo nameserver 10.0.0.254 >"$root/etc/resolv.conf"
  ln -s /opt/bin/{etcd,etcdctl,etcdutl,kine,external-datastore,image} "$root/usr/local/bin"
}

# machine NAME: boots pi1 at 10.0.0.1, and so on, with a new card. /lan is a disk that all machines share.
machine() {
  make_card "$1"
  connect "$1"
  boot "$1"
  retry 120 on "$1" 'systemctl is-active multi-user.target'
}

# boot NAME: does not wait for the services, because a member's start ends only when it has a quorum.
boot() {
  local name binds=("--bind=$lan/shared:/lan" "--bind-ro=$given/bin:/opt/bin" "--bind-ro=$KVD_RELEASE:/opt/release")
  for name in containerd kubelet docker containers; do binds+=("--bind=$disks/$1/$name:/var/lib/$name"); done
  [[ ! -d $KVD_TOOLS ]] || binds+=("--bind-ro=$KVD_TOOLS:/opt/tools")
  [[ ! -d $KVD_KUBERNETES ]] || binds+=("--bind-ro=$KVD_KUBERNETES:/opt/kubernetes")
  (
    enter_cgroups "$1"
    SYSTEMD_NSPAWN_API_VFS_WRITABLE=network exec systemd-nspawn --quiet --boot --directory "$lan/$1/root" \
      --machine "$1" --register=no --keep-unit --console=pipe --resolv-conf=off --link-journal=no \
      --network-namespace-path "/run/netns/$1" --capability=CAP_NET_ADMIN --system-call-filter='@keyring bpf' "${binds[@]}"
  ) &>"$lan/$1/console" </dev/null &
  echo $! >"$lan/$1/nspawn"
  disown
  retry 120 on "$1" 'systemctl is-active basic.target' || { cat "$lan/$1/console" >&2 && return 1; }
  on "$1" 'test ! -w /proc/sys/kernel/panic'
}

init_of() { pgrep -x systemd -P "$(cat "$lan/$1/nspawn")"; } # NAME

# on NAME COMMANDS: runs the commands as root in a new shell on the machine.
on() {
  local pid
  pid=$(init_of "$1") || return
  timeout --foreground --verbose 600 nsenter --target "$pid" --all \
    env -C /root -i HOME=/root PATH=/usr/local/bin:/usr/sbin:/usr/bin TERM=dumb KUBECONFIG=/etc/kubernetes/admin.conf \
    ${kvctl_timeout:+"KVCTL_COMMAND_TIMEOUT=$kvctl_timeout"} bash -euo pipefail -c "source /lan/shell.sh; $2"
}

remove_cgroups() { # NAME
  local dir
  while read -r dir; do retry 60 find "$dir" -depth -type d -delete; done <"$lan/$1/cgroups"
  : >"$lan/$1/cgroups"
}

# power_off NAME: shuts the machine down, and keeps its card for `boot`.
power_off() {
  local pid
  pid=$(cat "$lan/$1/nspawn")
  kill "$pid"
  retry 120 test ! -e "/proc/$pid"
  remove_cgroups "$1"
}

# destroy NAME: kills all processes of the machine at once, and throws its card away.
destroy() {
  local pid
  if pid=$(init_of "$1"); then kill -KILL "$pid"; fi
  remove_cgroups "$1"
  ip link delete "to-$1"
  ip netns delete "$1"
  umount --lazy "$lan/$1/root"
  rm -rf "${lan:?}/$1" "${disks:?}/$1"
}

clean_up() {
  local code=$? card
  for card in "$lan"/pi?; do
    [[ -e $card/cgroups ]] || continue
    # shellcheck disable=SC2016 # For the machine's shell.
    [[ $code == 0 ]] || on "${card##*/}" 'journalctl -n 25 -u kvd -u etcd -u kubelet; tail -n 15 /var/log/pods/*{etcd,kvd}*/*/*' |& cut -c1-300 || true
    destroy "${card##*/}"
  done
}
trap clean_up EXIT

# For steps in which every member runs. `kvctl status` leaves out what a member has not sent within 2 s, and the load
# of other tests must not decide the result.
wait_for_slow_members() { kvctl_timeout=60s; }

# copy_to NAME FILE PATH: copies a file from the folder `$given` to PATH on the machine.
copy_to() {
  mkdir -p "$(dirname "$lan/$1/root$3")"
  cp -r "$given/$2" "$lan/$1/root$3"
}
