# shellcheck shell=bash
# Functions that each shell on a test machine has.

# In arguments of kvd, `K1…` stands for the last token that a command on any machine has printed.
copy_token() {
  local printed
  printed=$(cat)
  echo "$printed"
  ! [[ $printed =~ K1[0-9a-f]{64} ]] || echo "${BASH_REMATCH[0]}" >/lan/token
}
kvd() {
  set -- "${@/K1…/$(cat /lan/token 2>/dev/null)}"
  case ${1-} in
  # These ask for confirmation, so they get a terminal on which the user agrees.
  recover | join) script --quiet --return --command "kvd ${*@Q}" /dev/null <<<y | tr -d '\r' ;;
  *) command kvd "$@" ;;
  esac | copy_token
}
kvctl() { command kvctl "$@" | copy_token; }

# `kubeadm init --config FILE` also gets the settings that a test machine needs.
kubeadm() {
  [[ "$1 ${2-}" == 'init --config' ]] || { command kubeadm "$@"; return; }
  cat "$3" /etc/kubeadm-machine.yaml >/run/kubeadm.yaml
  command kubeadm init --config /run/kubeadm.yaml "${@:4}"
}

pid_of_service() { systemctl show --property MainPID --value kvd; }

# Waits until a process logs that it serves clients. If the process exits first, prints its log and fails.
until_ready() { # PID LOG
  until grep -q 'ready to serve client requests' "$2"; do
    kill -0 "$1" 2>/dev/null || { cat "$2" >&2; return 1; }
    sleep 0.05
  done
}

end() { # PID
  kill "$1" 2>/dev/null || return 0
  while kill -0 "$1" 2>/dev/null; do sleep 0.05; done
}
