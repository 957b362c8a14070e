//! `export`, `import` and `edit`, against kvd and etcd.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use harness::{Node, NodeOptions, Target, go_binary, has_etcd, workspace_binary};

use super::terminal::Terminal;
use crate::history::{Ran, run};

/// A user's shell, in a directory of its own, with kvctl on its path.
pub(crate) struct Shell {
    home: tempfile::TempDir,
}

impl Shell {
    /// Its selected context leads to this member.
    pub(crate) fn new(node: &Node) -> Self {
        let shell = Self { home: tempfile::tempdir().unwrap() };
        let endpoint = node.endpoint();
        shell.ok(&format!("kvctl config set home --endpoints {endpoint}; kvctl config use home"));
        shell
    }

    pub(crate) fn command(&self, line: &str) -> Command {
        let kvctl = workspace_binary("kvctl").unwrap();
        let path =
            format!("{}:{}", kvctl.parent().unwrap().display(), std::env::var("PATH").unwrap());
        let home = self.home.path();
        let mut command = Command::new("bash");
        command.args(["-ec", line]).current_dir(home).env_clear().env("PATH", path);
        command.env("HOME", home).env("TMPDIR", home).env("KVCTL_COMMAND_TIMEOUT", "60s");
        command
    }

    pub(crate) fn run(&self, line: &str) -> Ran {
        run(self.command(line))
    }

    #[track_caller]
    pub(crate) fn ok(&self, line: &str) -> String {
        self.run(line).ok()
    }

    pub(super) fn terminal(&self, line: &str) -> Terminal {
        Terminal::start(self.command(line))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn write_key_file(&self, entries: impl Iterator<Item = (String, String)>) {
        let entries: serde_json::Value =
            entries.map(|(key, value)| serde_json::json!({ "key": key, "value": value })).collect();
        fs::write(self.path("file"), entries.to_string()).unwrap();
    }

    fn value(&self, key: &str) -> String {
        let line = self.ok(&format!("kvctl get {key} --print-value-only"));
        line.strip_suffix('\n').unwrap_or("(missing)").to_owned()
    }

    fn field(&self, key: &str, pointer: &str) -> i64 {
        let json: serde_json::Value = self.ok(&format!("kvctl get {key} -w json")).parse().unwrap();
        json.pointer(pointer).and_then(|it| it.as_i64()).unwrap_or(0)
    }

    fn revision(&self) -> i64 {
        self.field("none", "/header/revision")
    }

    /// Edits a key with a script as the editor, which gets the file as `$1`.
    fn edit(&self, arguments: &str, script: &str) -> Ran {
        fs::write(self.path("editor"), script).unwrap();
        self.run(&format!("EDITOR='sh editor' kvctl edit {arguments}"))
    }
}

fn with_each_server(test: impl Fn(&Shell, &Node)) {
    for target in [Target::Kvd].into_iter().chain(has_etcd().then_some(Target::Etcd)) {
        let node = Node::start_one(target).unwrap();
        test(&Shell::new(&node), &node);
    }
}

const FILL: &str = r#"kvctl put /app/text $'größe "1"\r\n'; kvctl put /app/empty ''; kvctl put /apq outside
    printf '\0\377' | kvctl put $'/app/\xff'; kvctl put /app/lock held --ttl 1h"#;
const EXPORTED: &str = r#"[
  {"key": "/app/empty", "value": ""},
  {"key": "/app/text", "value": "größe \"1\"\r\n"},
  {"key_base64": "L2FwcC//", "value_base64": "AP8="}
]
"#;

#[test]
fn an_export_is_the_same_from_the_present_the_past_and_a_backup() {
    with_each_server(|shell, node| {
        shell.ok(FILL);
        let exported = shell.run("kvctl export /app/");
        assert!(exported.err.contains("Left out 1 key with a lease"), "{}", exported.err);
        assert_eq!(exported.ok(), EXPORTED);

        let earlier = format!("kvctl export /app/ --at {}", shell.revision());
        shell.ok("kvctl snapshot save old.db; kvctl del --prefix /app/");
        assert_eq!(shell.ok("kvctl export /app/"), "[]\n");
        assert_eq!(shell.ok("kvctl export /app/ --from-backup old.db"), EXPORTED);
        assert_eq!(shell.ok(&earlier), EXPORTED);

        shell.ok(&format!("kvctl compaction {} --physical", shell.revision()));
        match node.options().target {
            Target::Kvd => assert_eq!(shell.ok(&earlier), EXPORTED),
            Target::Etcd => shell.run(&earlier).fails_with("is compacted"),
        }
    });
}

#[test]
fn an_import_writes_only_what_differs_and_can_be_taken_back() {
    with_each_server(|shell, node| {
        shell.ok(FILL);
        shell.ok("kvctl export /app/ >app.json; kvctl put /app/text newer; kvctl put /app/more x");
        shell.ok(r"kvctl del $'/app/\xff'");
        let before = shell.ok("kvctl export ''");
        let revision = shell.revision();

        let preview = shell.ok("kvctl import app.json --dry-run 2>&1");
        assert!(preview.contains("creates 1 key, changes 1, and leaves 1 unchanged"), "{preview}");
        shell.run("kvctl import app.json").fails_with("pass --yes");
        assert_eq!(shell.revision(), revision);

        let report = shell.ok("cat app.json | kvctl import --yes 2>&1");
        assert!(shell.ok("kvctl import app.json 2>&1").contains("already matches"));
        assert_eq!(shell.ok("kvctl export /app/ | grep -v /app/more"), EXPORTED);
        assert_eq!(shell.field("/app/empty", "/kvs/0/version"), 1);
        assert_eq!(shell.value("/app/more"), "x");

        let (_, way_back) = report.trim_end().rsplit_once(": ").unwrap();
        shell.ok(&format!("kvctl put /app/more later; {way_back} --yes"));
        assert_eq!(shell.value("/app/more"), "later");
        assert_eq!(shell.value("/app/text"), "newer");
        if node.options().target == Target::Kvd {
            assert_eq!(shell.ok("kvctl export ''"), before.replace("\"x\"", "\"later\""));
        }
    });
}

#[test]
fn a_preview_begins_with_what_is_overwritten() {
    let node = Node::start_one(Target::Kvd).unwrap();
    let shell = Shell::new(&node);
    let long = "ä".repeat(500);
    shell.ok(&format!("kvctl put /z {long}prod{long}"));
    let new_keys = (0..30).map(|number| (format!("/new/{number}"), "sample".to_owned()));
    shell.write_key_file(new_keys.chain([("/z".to_owned(), format!("{long}test{long}"))]));

    let asked = shell.run("kvctl import file");
    assert!(asked.out.lines().nth(1).unwrap().contains("/z"), "{}", asked.out);
    assert!(asked.err.starts_with("Overwrites /z:") && asked.err.len() < 1000, "{}", asked.err);
    assert!(
        ["äprodä", "ätestä", "/new/0: \"sample\""].iter().all(|it| asked.err.contains(it)),
        "{}",
        asked.err
    );

    assert!(!shell.ok("kvctl import file --yes 2>&1").contains('ä'));
    let asked = shell.run(&format!("kvctl undo {}", shell.revision())).err;
    assert!(asked.starts_with("Overwrites /z:") && asked.contains("-sample"), "{asked}");
}

#[test]
fn what_exceeds_a_limit_of_the_server_is_refused_before_any_write() {
    for target in [Target::Kvd].into_iter().chain(has_etcd().then_some(Target::Etcd)) {
        let options = NodeOptions::new(target)
            .arg("--quota-backend-bytes=2500000")
            .arg("--max-request-bytes=200000");
        let node = Node::start(options).unwrap();
        let shell = Shell::new(&node);
        let keys = |count: usize, letter: &'static str| {
            (0..count).map(move |number| (format!("/{number}"), letter.repeat(100_000)))
        };

        shell.write_key_file(keys(3, "a").chain([("/large".to_owned(), "x".repeat(199_990))]));
        shell.run("kvctl import file --yes").fails_with("/large is too large");
        shell.write_key_file(keys(26, "a"));
        shell.run("kvctl import file --yes").fails_with("of the quota");
        assert_eq!(shell.revision(), 1);
        if target == Target::Etcd {
            continue;
        }

        shell.write_key_file(keys(15, "a"));
        shell.ok("kvctl import file --yes; kvctl del --prefix /");
        let undo = format!("kvctl undo {} --yes", shell.revision());
        let refusal = shell.run(&undo).err;
        shell.ok("kvctl put other accepted");
        shell.ok(refusal.split('\'').nth(1).expect(&refusal));
        shell.ok(&undo);
    }
}

#[test]
fn a_piped_import_asks_and_leaves_a_concurrent_change_alone() {
    with_each_server(|shell, _| {
        shell.ok("for key in a b c d; do kvctl put $key file; done; kvctl export '' >all.json");
        shell.ok("kvctl put a old; kvctl del b; kvctl put c old; kvctl put d old --ttl 1h");
        let mut terminal =
            shell.terminal("setsid --ctty --wait sh -c 'cat all.json | kvctl import -'");
        terminal.wait_for("[y/N]");
        shell.ok("kvctl put a theirs; kvctl put b theirs; kvctl del c");
        terminal.type_line("y");

        let (screen, status) = terminal.end();
        assert!(status.code() == Some(1) && screen.contains("Skipped 3 keys"), "{screen}");
        let values = ["a", "b", "c", "d"].map(|key| shell.value(key));
        assert_eq!(values, ["theirs", "theirs", "(missing)", "file"]);
        assert_ne!(shell.field("d", "/kvs/0/lease"), 0);
    });
}

#[test]
fn an_import_saves_the_values_that_no_history_has() {
    for (flag, is_known_beforehand) in
        [("--history-exclude=/app/b", false), ("--history-retention=0", true)]
    {
        let node = Node::start(NodeOptions::new(Target::Kvd).arg(flag)).unwrap();
        let shell = Shell::new(&node);
        shell.ok(
            "kvctl put /app/a old; kvctl put /app/b old; kvctl export /app/ | sed s/old/new/ >file",
        );
        if is_known_beforehand {
            shell
                .run("TMPDIR=missing kvctl import file --yes")
                .fails_with("cannot save the old values");
            assert_eq!(shell.value("/app/b"), "old");
        }

        shell.ok("kvctl import file --yes");
        assert_eq!(shell.value("/app/b"), "new");
        shell.ok("kvctl import kvctl-replaced-* --yes");
        assert_eq!(shell.value("/app/b"), "old");
    }
}

#[test]
fn an_interrupted_import_can_be_taken_back() {
    let node = Node::start_one(Target::Kvd).unwrap();
    let shell = Shell::new(&node);
    // Each key below /registry/ gets a transaction of its own.
    let entry = |number| serde_json::json!({"key": format!("/registry/{number}"), "value": "x"});
    let entries: serde_json::Value = (0..10_000).map(entry).collect();
    fs::write(shell.path("file"), entries.to_string()).unwrap();

    let terminal = shell.terminal("exec kvctl import file --yes");
    shell.ok("timeout 120 sh -c 'until kvctl get /registry/0 | grep x; do :; done'");
    terminal.signal(rustix::process::Signal::INT);

    let (screen, _) = terminal.end();
    let (_, way_back) = screen.lines().find_map(|it| it.split_once("this back: ")).expect(&screen);
    shell.ok(&format!("{way_back} --yes"));
    assert_eq!(shell.ok("kvctl export ''"), "[]\n");
}

#[test]
fn files_are_imported_as_people_save_them_or_not_at_all() {
    let node = Node::start_one(Target::Kvd).unwrap();
    let shell = Shell::new(&node);
    let import = |bytes: &[u8]| {
        fs::write(shell.path("file"), bytes).unwrap();
        shell.run("kvctl del --prefix /app/; kvctl import file --yes")
    };
    shell.ok(FILL);
    let etcdctl = if has_etcd() { go_binary("etcdctl") } else { workspace_binary("kvctl") };
    let get = format!(
        "{} --endpoints {} get --prefix /app/ -w json",
        etcdctl.unwrap().display(),
        node.endpoint()
    );
    let of_etcdctl = shell.ok(&get);
    shell.run(&format!("{get} --keys-only | kvctl import --yes")).fails_with("--keys-only");

    let keys_only = shell.ok(&format!("{get} --keys-only"));
    assert!(import(keys_only.as_bytes()).err.contains("warning: the file has no values"));
    assert!(import(br#"{"/app/a": "c2VjcmV0"}"#).err.contains("/app/a looks like base64"));
    assert_eq!(shell.value("/app/a"), "c2VjcmV0");

    let windows = format!("\u{feff}{}", EXPORTED.replace('\n', "\r\n"));
    let utf_16 = |bytes: fn(u16) -> [u8; 2]| windows.encode_utf16().flat_map(bytes).collect();
    for file in [
        of_etcdctl.into_bytes(),
        windows.clone().into_bytes(),
        utf_16(u16::to_le_bytes),
        utf_16(u16::to_be_bytes),
    ] {
        import(&file).ok();
        assert_eq!(shell.ok("kvctl export /app/"), EXPORTED);
    }

    for (file, error) in [
        (windows.replace("/text", "/empty"), "/app/empty appears a second time at line 3"),
        (EXPORTED.replace("=\"}", "=\"},"), "trailing comma at line 5"),
        (EXPORTED.replace("\n]\n", ""), "at line 4"),
        ("/app/a\n1\n".to_owned(), "line 1 is not JSON"),
        (r#"{"/app/a": 1}"#.to_owned(), r#"{"/app/db": "pi1","#),
    ] {
        import(file.as_bytes()).fails_with(error);
        assert_eq!(shell.ok("kvctl export /app/"), "[]\n");
    }
    shell.run("truncate -s 1025M file; kvctl import file").fails_with("larger than 1 GiB");
}

#[test]
fn an_edit_keeps_the_lease_and_adds_no_newline() {
    with_each_server(|shell, _| {
        shell.ok("kvctl put key old --ttl 1h; echo old | kvctl put lines");
        let lease = shell.field("key", "/kvs/0/lease");
        for (key, expected) in [("key", "new"), ("lines", "new\n"), ("missing", "new")] {
            shell.edit(key, "echo \u{feff}new >other; mv other $1").ok();
            assert_eq!(shell.value(key), expected);
        }
        assert_eq!(shell.field("key", "/kvs/0/lease"), lease);

        let revision = shell.revision();
        shell.edit("key", "echo >>$1").ok();
        shell.edit("misspelled", "true").ok();
        assert_eq!(shell.revision(), revision);
        assert_eq!(shell.ok("ls"), "editor\n");
    });
}

#[test]
fn a_refused_edit_keeps_the_draft() {
    let node = Node::start_one(Target::Kvd).unwrap();
    let shell = Shell::new(&node);
    for (old, meanwhile, error, result) in [
        ("old", "kvctl put key theirs", "has changed since", "theirs"),
        ("old", "kvctl del key", "was deleted or has expired", "(missing)"),
        ("old", "exit 1", "failed", "old"),
        ("{}", "true", "valid JSON, but yours is not", "{}"),
    ] {
        shell.ok(&format!("kvctl put key {old}"));
        let refused = shell.edit("key", &format!("echo mine >$1; {meanwhile}"));
        let draft = refused.err.lines().find_map(|it| it.split_once("kept in ")).unwrap().1;
        assert_eq!(fs::read_to_string(draft).unwrap(), "mine\n");
        refused.fails_with(error);
        assert_eq!(shell.value("key"), result);
    }
    shell.edit("key --yes", "echo mine >$1").ok();
    assert_eq!(shell.value("key"), "mine");

    shell.ok(r"printf '\377' | kvctl put binary; printf 'k8s\0' | kvctl put object");
    shell.edit("binary", "true").fails_with("is not text");
    shell.edit("object", "true").fails_with("belongs to Kubernetes");
}

#[test]
fn ctrl_c_belongs_to_the_editor_and_afterwards_keeps_the_draft() {
    let node = Node::start_one(Target::Kvd).unwrap();
    let shell = Shell::new(&node);
    shell.ok("kvctl put key {}");
    fs::write(shell.path("editor"), "trap '' INT; echo editing; head -n 1 >$1").unwrap();
    let mut terminal =
        shell.terminal("EDITOR='sh editor' exec setsid --ctty --wait kvctl edit key");
    terminal.wait_for("editing");
    terminal.type_line("\x03mine");
    terminal.wait_for("Save it anyway?");
    terminal.signal(rustix::process::Signal::INT);

    assert!(terminal.end().0.contains("your text is kept in"));
    assert_eq!(shell.ok("cat kvctl-*.json"), "mine\n");
}
