//! Shell completion of kvctl's command line, and the manual pages.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use harness::{Target, has_programs, workspace_binary};

use super::Session;

/// Starts a member with keys, and adds a context. Returns it with a `PATH` that begins with this
/// workspace's programs.
fn start_with_keys() -> (Session, String) {
    let kvctl = workspace_binary("kvctl").unwrap();
    let path = format!("{}:{}", dir_of(&kvctl).display(), std::env::var("PATH").unwrap());
    let session = Session::start(Target::from_env().unwrap(), kvctl).unwrap();
    let keys = "for key in /registry/pods/a/1 /registry/pods/a/2 /registry/nodes/n /registry/system:node \
                'two words'; do ctl put \"$key\" 1; done; ctl lease grant 600; ctl role add reader";
    assert!(session.run(keys).unwrap().status.success());
    let context = "ctl config set home --endpoints pi1:2379";
    let context = format!("XDG_CONFIG_HOME={} {context}", session.names.path().display());
    assert!(session.run(&context).unwrap().status.success());
    (session, path)
}

fn dir_of(program: &Path) -> PathBuf {
    program.parent().unwrap().to_owned()
}

fn shell(program: &str, session: &Session, path: &str, script: &str) -> String {
    let mut shell = Command::new(program);
    shell.arg("-c").arg(script).env("PATH", path);
    shell.env("KVCTL_ENDPOINTS", session.endpoint());
    shell.env("XDG_CONFIG_HOME", session.names.path());
    let output: Output = shell.output().unwrap();
    assert!(output.status.success() && output.stderr.is_empty(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the completions that bash offers for the last word. bash also splits words at colons.
fn in_bash(session: &Session, path: &str, line: &str) -> Vec<String> {
    let word = line.rsplit([' ', ':', '=']).next().unwrap();
    let script = format!(
        "source <(kvctl completion bash); COMP_LINE='{line}' COMP_POINT={}; _kvctl kvctl '{word}'; \
         printf '%s\\n' \"${{COMPREPLY[@]}}\"",
        line.len()
    );
    shell("bash", session, path, &script).lines().map(str::to_owned).collect()
}

#[test]
#[ignore = "slow"]
fn bash_completes_keys_members_and_commands() {
    let (session, path) = start_with_keys();
    let offered = |line: &str| in_bash(&session, &path, line);
    assert_eq!(offered("kvctl get /"), ["/registry/"]);
    assert_eq!(
        offered("kvctl get /registry/"),
        ["/registry/nodes/", "/registry/pods/", "/registry/system:node"]
    );
    assert_eq!(
        offered("kvctl del --prefix /registry/pods/a/"),
        ["/registry/pods/a/1", "/registry/pods/a/2"]
    );
    assert_eq!(offered("kvctl get /registry/system:n"), ["node"]);
    assert_eq!(offered("kvctl get t"), ["two\\ words"]);
    assert_eq!(offered("kvctl put /registry/nodes/n /"), [""]);
    assert_eq!(offered("kvctl member rem"), ["remove"]);
    let member = format!("{:x}", session.ids.member);
    assert_eq!(offered("kvctl member remove "), [member.as_str()]);
    assert_eq!(offered("kvctl move-leader n"), [member]);
    assert_eq!(offered("kvctl lease revoke ").len(), 1);
    assert_eq!(offered("kvctl role get "), ["reader"]);
    assert_eq!(offered("kvctl role grant-permission reader re"), ["read", "readwrite"]);
    assert_eq!(offered("kvctl get --keys"), ["--keys-only"]);
    assert_eq!(offered("kvctl -w "), ["simple", "fields", "json", "protobuf", "table"]);
    for line in ["kvctl config use ", "kvctl config show h", "kvctl --context "] {
        assert_eq!(offered(line), ["home"], "{line}");
    }
    // The endpoint in the line overrides the variable. No server runs there, and no error is
    // printed.
    assert_eq!(offered("kvctl --endpoints 127.0.0.1:1 get /"), [""]);
    assert!(offered("kvctl --cacert /et").contains(&"/etc/".to_owned()));
}

/// Under the name `etcdctl`, the completion has the commands of etcdctl.
#[test]
fn completion_supports_the_name_etcdctl() {
    let (session, path) = start_with_keys();
    let path = format!("{}:{path}", session.names.path().display());
    let offered = |line: &str| {
        let script = format!(
            "source <(etcdctl completion bash); COMP_LINE='{line}' COMP_POINT={}; \
             _etcdctl etcdctl '{}'; printf '%s\\n' \"${{COMPREPLY[@]}}\"; complete -p etcdctl",
            line.len(),
            line.rsplit(' ').next().unwrap()
        );
        let script = format!("export ETCDCTL_ENDPOINTS=$KVCTL_ENDPOINTS; {script}");
        let text = shell("bash", &session, &path, &script);
        let (offered, registration) = text.trim_end().rsplit_once('\n').unwrap();
        assert_eq!(registration, "complete -F _etcdctl etcdctl");
        offered.to_owned()
    };
    assert_eq!(offered("etcdctl l"), "lease\nlock");
    assert_eq!(offered("etcdctl del --dry"), "");
    assert_eq!(offered("etcdctl get /"), "/registry/");
    let script = shell("bash", &session, &path, "etcdctl completion powershell");
    assert!(script.contains("etcdctl;member;add") && !script.contains("exec-watch"), "{script}");
}

#[test]
fn fish_has_the_same_completions() {
    if !has_programs(&["fish"]) {
        return;
    }
    let (session, path) = start_with_keys();
    let offered = |line: &str| {
        let script = format!("kvctl completion fish | source; complete --do-complete '{line}'");
        let text = shell("fish", &session, &path, &script);
        text.lines().map(str::to_owned).collect::<Vec<_>>()
    };
    let members = format!("{:x}\tn1", session.ids.member);
    assert_eq!(offered("kvctl member remove "), [members]);
    assert_eq!(
        offered("kvctl get /registry/"),
        ["/registry/nodes/", "/registry/pods/", "/registry/system:node"]
    );
}

/// Presses the tab key in a pseudo-terminal of zsh. The script is found in `fpath`, or sourced.
#[test]
#[ignore = "slow"]
fn zsh_has_the_same_completions() {
    if !has_programs(&["zsh"]) {
        return;
    }
    let (session, path) = start_with_keys();
    let dir = tempfile::tempdir().unwrap();
    // The screen does not show the edited line reliably, so a separate key prints it.
    let script = r#"
        zmodload zsh/zpty
        kvctl completion zsh >$DIR/_kvctl
        for how in "fpath=($DIR \$fpath); autoload -Uz compinit; compinit -D -u" \
                   "autoload -Uz compinit; compinit -D -u; source $DIR/_kvctl"; do
            zpty shell zsh -f -i
            zpty -w shell "$how"
            zpty -w shell 'tell() { print -r -- "<$BUFFER>"; BUFFER=; }; zle -N tell; bindkey "^X" tell'
            zpty -w shell 'print -r rea""dy'
            zpty -r -m shell text '*ready*'
            zpty -w -n shell $'kvctl get /registry/p\t\x18'
            zpty -r -m shell text '*<kvctl*>*'
            print -r -- ${${text##*<}%%>*}
            zpty -d shell
        done"#;
    let script = format!("DIR={}; {script}", dir.path().display());
    let completed = "kvctl get /registry/pods/";
    assert_eq!(shell("zsh", &session, &path, &script), format!("{completed}\n{completed}\n"));
}

/// `man` can show every page without a warning.
#[test]
#[ignore = "slow"]
fn manual_pages_are_well_formed() {
    let dir = tempfile::tempdir().unwrap();
    let page = |program: &str, args: &[&str]| {
        let output = Command::new(workspace_binary(program).unwrap()).args(args).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    for program in ["kvctl", "kvutl"] {
        page(program, &["man", dir.path().to_str().unwrap()]);
        let first = std::fs::read_to_string(dir.path().join(format!("{program}.1"))).unwrap();
        assert_eq!(page(program, &["man"]), first);
        let completion = dir.path().join(format!("{program}-completion.1"));
        let one = page(program, &["man", "--command", "completion"]);
        assert_eq!(one, std::fs::read_to_string(completion).unwrap());
    }
    std::fs::write(dir.path().join("kvd.8"), page("kvd", &["man"])).unwrap();
    let mut files: Vec<PathBuf> =
        std::fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().path()).collect();
    files.sort();
    let names: Vec<_> =
        files.iter().map(|file| file.file_name().unwrap().to_str().unwrap()).collect();
    for name in
        ["kvctl.1", "kvctl-get.1", "kvctl-lease-grant.1", "kvutl-snapshot-status.1", "kvd.8"]
    {
        assert!(names.contains(&name), "no {name} in {names:?}");
    }
    if !has_programs(&["groff"]) {
        return;
    }
    for file in &files {
        let mut groff = Command::new("groff");
        groff.args(["-man", "-ww", "-Tutf8", "-P-cbou"]).arg(file);
        let output = groff.output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(
            output.stderr.is_empty(),
            "{}: {:?}",
            file.display(),
            String::from_utf8(output.stderr)
        );
        assert!(text.contains("NAME") && text.contains("SYNOPSIS"), "{}: {text}", file.display());
        if file.ends_with("kvctl-get.1") {
            assert!(text.contains("kvctl-get - Reads a key, or several"), "{text}");
            assert!(
                text.contains("kvctl get --prefix /app/ --keys-only  all keys below /app/"),
                "{text}"
            );
        }
    }
}

#[test]
fn each_shell_gets_a_script() {
    let kvctl = workspace_binary("kvctl").unwrap();
    for shell in ["bash", "zsh", "fish", "powershell", "elvish"] {
        let output = Command::new(&kvctl).args(["completion", shell]).output().unwrap();
        assert!(output.status.success() && !output.stdout.is_empty(), "{shell}");
    }
}
