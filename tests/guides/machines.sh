# Creates the machines for the guides. Each has its own network and disk, in namespaces that end with this script.
# Written files stay in memory. Only systemd and the kubelet are simulated: `mock_services.sh` starts the commands
# of unit files and manifests.
#
# Run this script as PID 1 of new namespaces. Its argument is the folder with `bin/` and `mock_services.sh`.
set -euo pipefail
given=$1

lan=$(mktemp -d)
mount -t tmpfs lan "$lan"
ip link add lan type bridge
ip link set lan up

# machine NAME ADDRESS
machine() {
  local disk=$lan/$1 pid
  mkdir -p "$disk"/{written,work,root}
  mount -t overlay overlay -o "lowerdir=/,upperdir=$disk/written,workdir=$disk/work" "$disk/root"
  mkdir -p "$disk/root"/{lan,etc/default,etc/systemd/system,usr/local/bin}
  mount --rbind /dev "$disk/root/dev"
  mount --bind /proc "$disk/root/proc"
  mount --bind "$lan" "$disk/root/lan"
  mount --bind "$given/bin" "$disk/root/usr/local/bin"
  cp "$given/mock_services.sh" "$disk/root/mock_services.sh"
  printf '127.0.0.1 localhost\n10.0.0.1 pi1\n10.0.0.2 pi2\n10.0.0.3 pi3\n' >"$disk/root/etc/hosts"
  unshare --mount --net --uts chroot "$disk/root" sleep infinity &
  pid=$!
  echo "$pid" >"$disk/pid"
  until [[ $(readlink "/proc/$pid/exe") == */sleep ]]; do kill -0 "$pid"; done
  ip link add "to-$1" type veth peer name eth0 netns "$pid"
  ip link set "to-$1" master lan up
  on "$1" "hostname $1; ip link set lo up; ip addr add $2/24 dev eth0; ip link set eth0 up"
}

# on NAME COMMANDS: runs the commands as root in a new shell on the machine.
on() {
  nsenter --target "$(cat "$lan/$1/pid")" --mount --net --uts --root \
    env -C /root -i HOME=/root "PATH=$PATH" TERM=dumb ${kvctl_timeout:+"KVCTL_COMMAND_TIMEOUT=$kvctl_timeout"} \
    bash -euo pipefail -c "source /mock_services.sh; $2"
}

# For steps in which every member runs. `kvctl status` leaves out what a member has not sent within 2 s, and the load
# of other tests must not decide the result.
wait_for_slow_members() { kvctl_timeout=60s; }

# copy_to NAME FILE PATH: copies a file from the folder `$given` to PATH on the machine.
copy_to() {
  mkdir -p "$(dirname "$lan/$1/root$3")"
  cp -r "$given/$2" "$lan/$1/root$3"
}
