# shellcheck shell=bash disable=SC2154 # machines.sh sets the variables.
# The machines of the obedient operator in tests/it/recover/sequences. They stay booted from one story to the next:
# a machine without power has neither a member nor a network, and its card holds only what concerns kvd.

cards=$lan/shared/cards
images=$lan/shared/images

# Runs the commands from stdin, and prints the exit code and the output of each. Both end with a zero byte.
serve_operator() {
  local name request output code
  # Global, because the clean-up at the exit needs it too.
  declare -gA inits
  for name in pi1 pi2 pi3; do
    mkdir -p "$cards/$name"
    mount -t tmpfs -o size=900M card "$cards/$name"
    mkdir "$cards/$name"/{data,settings,journal}
    with_package $name
    on $name "mkdir -p /var/lib/kvd /etc/kvd /run/systemd/journald.conf.d /var/log/journal/\$(cat /etc/machine-id)
      printf '[Journal]\nStorage=volatile\n' >/run/systemd/journald.conf.d/volatile.conf
      systemctl restart systemd-journald
      mount --bind /lan/cards/$name/data /var/lib/kvd
      mount --bind /lan/cards/$name/settings /etc/kvd
      mount --bind /lan/cards/$name/journal /var/log/journal/\$(cat /etc/machine-id)"
    inits[$name]=$(init_of $name)
  done </dev/null >&2
  # They do not change, and searching for them at every command is slow.
  # shellcheck disable=SC2317 # `on` calls it.
  init_of() { echo "${inits[$1]}"; }

  while read -rd '' request; do
    output=$(eval "$request" 2>&1 </dev/null) && code=0 || code=$?
    printf '%s\0' "$code" "$output"
  done
}

# As `on`, but like a person who presses Ctrl-C after a while.
impatiently() { on "$2" "timeout $1 bash -c ${3@Q}"; } # SECONDS MACHINE COMMAND

# Runs a command in a terminal, and agrees to its questions.
agreeing() { impatiently 60 "$1" "script --quiet --return --command ${2@Q} /dev/null <<<y" | tr -d '\r'; } # MACHINE COMMAND

lose_power() { # MACHINE...
  local name
  for name; do ip link set "to-$name" down; done
  for name; do on "$name" 'systemctl kill --signal KILL kvd || true; systemctl stop kvd; systemctl reset-failed'; done
}

regain_power() { # MACHINE...
  local name
  for name; do
    ip link set "to-$name" up
    on "$name" '! systemctl is-enabled --quiet kvd || systemctl start --no-block kvd'
  done
}

# Leaves the machine as after a new installation on its old data disk.
lose_settings() { # MACHINE
  find "$cards/$1/settings" -mindepth 1 -delete
  on "$1" 'systemctl disable kvd'
}

blank_card() { # MACHINE
  lose_settings "$1" && find "$cards/$1" -mindepth 2 -delete
}

# Old files of the journal take up all the space.
fill_card() { # MACHINE
  local free
  free=$(df --output=avail -B1 "$cards/$1" | tail -n 1)
  ((free < 1 << 20)) || fallocate -l $((free - 65536)) "$cards/$1/journal/system@0005000000000000-0000000000000000.journal~"
}

take_image() { cp -a "$cards/$1" "$images"; } # MACHINE

flash_image() { # MACHINE
  find "$cards/$1" -mindepth 2 -delete && cp -a "$images/$1" "$cards" && on "$1" 'systemctl enable kvd'
}

clear_site() {
  local name
  lose_power pi1 pi2 pi3
  for name in pi1 pi2 pi3; do
    blank_card $name
    on $name 'journalctl --rotate --vacuum-size=1'
  done
  rm -rf "$lan"/shared/{backups,files,images} && mkdir -m 777 "$lan"/shared/{backups,files,files/{lost,new},images}
}
