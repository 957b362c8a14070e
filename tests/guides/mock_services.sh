# Shell functions that replace systemd and the kubelet on a test machine.
# They start the commands of unit files and manifests.

is_ready() { grep -q 'ready to serve client requests' "$1"; } # LOG

# Waits until a process logs that it serves clients. If the process exits first, prints its log and fails.
until_ready() { # PID LOG
  until is_ready "$2"; do
    kill -0 "$1" 2>/dev/null || { cat "$2" >&2; return 1; }
    sleep 0.05
  done
}

end() { # PID
  kill "$1" 2>/dev/null || return 0
  while kill -0 "$1" 2>/dev/null; do sleep 0.05; done
}

systemctl() {
  local verb=$1 name=${*: -1} FLAGS='' command
  local log=/var/log/$name.log pid=/run/$name.pid unit=/etc/systemd/system/$name.service
  case $verb in
    daemon-reload | show) return 0 ;;
    is-active)
      kill -0 "$(cat "$pid" 2>/dev/null)" 2>/dev/null || { echo inactive; return 3; }
      ! grep -q '^Type=notify' "$unit" || is_ready "$log" || { echo activating; return 3; }
      echo active
      return
      ;;
    enable | disable) [ "$2" = --now ] || return 0 ;;
  esac
  [ -e "$unit" ] || { echo "Unit $name.service not found." >&2; return 5; }
  case $verb in
    stop | disable | restart) [ ! -e "$pid" ] || { end "$(cat "$pid")"; rm "$pid"; } ;;
  esac
  case $verb in
    start | enable | restart)
      [ ! -e "/etc/default/$name" ] || source "/etc/default/$name"
      command=$(sed -n 's/^ExecStart=//p' "$unit")
      : >"$log"
      # Like systemd, this only splits $FLAGS into words.
      (cd "$(sed -n 's/^WorkingDirectory=//p' "$unit")" && eval "exec setsid ${command/\$FLAGS/$FLAGS}") \
        >>"$log" 2>&1 </dev/null &
      echo $! >"$pid"
      [ "$2" = --no-block ] || ! grep -q '^Type=notify' "$unit" || until_ready $! "$log"
      ;;
  esac
}

# Runs the command of a static pod while its manifest exists, and restarts it when the manifest changes or the process
# exits. The image of kvd has programs with etcd's names, and must be imported first.
kubelet() { # NAME
  local manifest=/etc/kubernetes/manifests/$1.yaml seen image programs pid
  while :; do
    until seen=$(cat "$manifest" 2>/dev/null) && [ -n "$seen" ]; do sleep 0.1; done
    image=$(sed -n 's/^ *image: //p' <<<"$seen") programs=/usr/local/bin
    case $image in
      */kvd/etcd:*)
        programs=/usr/local/bin/image
        until grep -qsx "$image" /run/images; do sleep 0.1; done
        ;;
    esac
    # shellcheck disable=SC2046
    PATH=$programs:$PATH setsid $(sed -n '/command:$/,/^    [^-]/s/^    - //p' <<<"$seen") >>"/var/log/$1.log" 2>&1 </dev/null &
    pid=$!
    while kill -0 $pid 2>/dev/null && [ "$(cat "$manifest" 2>/dev/null)" = "$seen" ]; do sleep 0.1; done
    end $pid
  done
}

# ctr --namespace k8s.io images import FILE
ctr() { echo "localhost/kvd/etcd:$(sed -n 's/^kvd-etcd-\(.*\)\.tar$/\1/p' <<<"$5")" >>/run/images; }

# kubeadm init --config FILE: writes the files in ~/kubernetes with the image that the configuration names.
kubeadm() {
  local repository tag
  repository=$(sed -n 's/^ *imageRepository: //p' "$3") tag=$(sed -n 's/^ *imageTag: //p' "$3")
  sed -i "s#image: .*#image: $repository/etcd:$tag#" ~/kubernetes/manifests/etcd.yaml
  mv ~/kubernetes /etc/kubernetes
}

# Finds only processes of this machine. The machines share a PID namespace, but each has its own mount namespace.
pgrep() { command pgrep --ns $$ --nslist mnt "$@"; }

# scp [-r] FROM NAME:PATH
scp() {
  local from=${*: -2:1} to=${*: -1}
  local path=${to#*:} there=(nsenter --target "$(cat "/lan/${to%%:*}/pid")" --mount --root env -C /root)
  if [ -d "$from" ]; then
    tar -C "$from" -c . | "${there[@]}" sh -c "mkdir '$path' && tar -C '$path' -x"
  else
    "${there[@]}" tee "$path" <"$from" >/dev/null
  fi
}
