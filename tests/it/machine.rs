//! Runs a shell script as root of a machine of its own: with its own network, processes, `/etc`, `/var/lib`
//! and `/mnt`, and without systemd. No packet leaves it.

use std::process::Command;

use harness::{WAIT_TIMEOUT, can_unshare, has_programs, has_root, workspace_binary};

const NAMESPACES: [&str; 6] =
    ["--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"];

/// Sets the machine up, and defines the functions for scripts. Any command that fails ends the script.
const PRELUDE: &str = r#"
set -eEu
trap 'echo "failed: $BASH_COMMAND"; tail -n 20 output *.log; exit 1' ERR
ip link set lo up
for dir in /run /var/lib /mnt; do mount -t tmpfs -o mode=755 tmpfs $dir; done
mkdir /run/upper /run/work
mount -t overlay overlay -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work /etc
rm -rf /etc/{kvd,default/kvd,kubernetes,rancher,fstab,resolv.conf,hosts}
echo '127.0.0.1 localhost' >/etc/hosts

# COMMAND: repeats it until it succeeds.
eventually() {
  local end=$((SECONDS + WAIT_SECONDS))
  until "$@"; do ((SECONDS < end)) || { echo "timeout: $*"; return 1; }; sleep 0.2; done
}
# TEXT COMMAND: its output has the text, whatever its exit code and its line breaks.
prints() {
  "${@:2}" &>output || true
  tr -s ' \n' ' ' <output | grep -qF -- "$1"
}
# TEXT COMMAND: it ends with exit code 1 and the text.
refused() {
  local code=0
  timeout "$WAIT_SECONDS" "${@:2}" &>output || code=$?
  ((code == 1)) && grep -qF -- "$1" output || { echo "exit code $code: $*"; return 1; }
}

# The member that kvd init has set up, as kvd.service would run it.
mkdir /run/bin; PATH=/run/bin:$PATH
printf '#!/bin/sh\nexec kvd --config-file /etc/kvd/kvd.yaml\n' >/run/bin/member; chmod +x /run/bin/member
# COMMAND: starts a member, and waits until it serves clients.
start() {
  : >member.log
  "$@" &>>member.log & pid=$!
  eventually grep -q 'ready to serve' member.log
}
stop() { kill $pid; wait $pid; }
has_ended() { ! kill -0 $pid 2>/dev/null; }
# CODE TEXT: the member ends by itself, with the text in its log.
ends() {
  local code=0
  eventually has_ended
  wait $pid || code=$?
  ((code == $1)) && grep -qF -- "$2" member.log
}
"#;

/// Panics if the script fails. Skips the test if this machine cannot run it.
pub(crate) fn run_on_own_machine(script: &str) {
    if !has_root() || !has_programs(&["ip"]) || !can_unshare(&NAMESPACES) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let kvd = workspace_binary("kvd").unwrap();
    let path = format!("{}:{}", kvd.parent().unwrap().display(), std::env::var("PATH").unwrap());

    let mut command = Command::new("unshare");
    command.args(NAMESPACES).args(["bash", "-c", &format!("{PRELUDE}{script}")]);
    command.current_dir(dir.path()).env("HOME", dir.path()).env("PATH", path);
    let output = command.env("WAIT_SECONDS", WAIT_TIMEOUT.as_secs().to_string()).output().unwrap();

    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{stdout}{}", String::from_utf8_lossy(&output.stderr));
}
