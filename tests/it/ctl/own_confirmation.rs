//! The confirmation before kvctl deletes many keys, and `--dry-run`.

use super::Session;
use super::own_key_commands::{command, start, text};
use super::terminal::Terminal;

fn put_five(session: &Session) {
    text(session, "for key in 1 2 3 4 5; do ctl put /app/$key x; done");
}

/// Answers the question on a terminal. Returns the screen and the exit code.
fn answered(session: &Session, args: &[&str], answer: &str) -> (String, Option<i32>) {
    let mut terminal = Terminal::start(command(session, args));
    terminal.wait_for("? [y/N] ");
    terminal.type_line(answer);
    let (screen, status) = terminal.end();
    (screen, status.code())
}

#[test]
fn deleting_many_keys_needs_a_confirmation() {
    let session = start();
    put_five(&session);
    let keys = "this deletes 5 keys:\n  /app/1\n  /app/2\n  /app/3\n  /app/4\n  /app/5\n";
    let question = format!("{keys}Delete them at {}? [y/N] ", session.endpoint());
    for args in
        [&["del", "--prefix", "/app/"][..], &["del", "/app/", "/app0"], &["rm", "-r", "/app"]]
    {
        let (screen, code) = answered(&session, args, "n");
        assert!(screen.starts_with(&question), "{args:?}: {screen}");
        assert!(screen.contains("kvctl: nothing was deleted; "), "{args:?}: {screen}");
        assert_eq!(code, Some(1), "{args:?}");
        assert_eq!(text(&session, "ctl ls /app").lines().count(), 5, "{args:?}");
    }
    let (screen, code) = answered(&session, &["del", "--prefix", "/app/"], "y");
    assert!(screen.contains("\n5\nTo take this back") && code == Some(0), "{screen}");
    assert_eq!(text(&session, "ctl get --prefix /app/"), "");
}

#[test]
fn scripts_and_single_keys_need_no_confirmation() {
    let session = start();
    let on_terminal = |args: &[&str]| {
        let (screen, _) = Terminal::start(command(&session, args)).end();
        screen.split("To take this back").next().unwrap().to_owned()
    };
    put_five(&session);
    assert_eq!(on_terminal(&["del", "--prefix", "/app/", "--yes"]), "5\n");
    put_five(&session);
    assert_eq!(on_terminal(&["del", "--prefix", "/app/1"]), "1\n");
    // In scripts, the input or the output is no terminal.
    assert_eq!(text(&session, "ctl del --prefix /app/"), "4\n");
    put_five(&session);
    let mut piped = command(&session, &["del", "--prefix", "/app/"]);
    assert_eq!(piped.output().unwrap().stdout, b"5\n");
}

/// `--dry-run` describes the effect of a command, and changes nothing.
#[test]
#[ignore = "slow"]
fn a_dry_run_changes_nothing() {
    let session = start();
    text(
        &session,
        "for key in $(seq 12); do ctl put k$key x; done
         ctl user add root:r && ctl user add alice:a && ctl role add reader
         ctl user grant-role alice reader",
    );
    let id = text(&session, "ctl lease grant 600 | cut -d' ' -f2");
    let id = id.trim();
    text(&session, &format!("ctl put leased x --lease {id}"));
    let member = format!("{:x}", session.ids.member);
    let all = "ctl get '' --prefix -w json; ctl user list; ctl role list; ctl lease list";
    let before = text(&session, all);
    let cases = [
        ("del --prefix k".to_owned(), "would delete 12 keys:\n  k1\n  k10\n".to_owned()),
        ("del k1".into(), "would delete 1 key:\n  k1\n".into()),
        ("del none".into(), "would delete nothing: there are no such keys\n".into()),
        ("del k1 k3".into(), "would delete 5 keys:\n".into()),
        ("rm -r k1".into(), "would delete 1 key:\n  k1\n".into()),
        ("rmdir k1".into(), "would delete 1 key:\n  k1\n".into()),
        (
            format!("lease revoke {id}"),
            format!("would revoke lease {id}, and delete 1 key:\n  leased\n"),
        ),
        ("compaction 5".into(), "would compact all revisions before 5; the newest".into()),
        (format!("member remove {member}"), format!("would remove member {member} (n1, http://")),
        (
            "user delete alice".into(),
            "would delete user alice; roles of that user: reader\n".into(),
        ),
        (
            "role delete reader".into(),
            "would delete role reader; users who have it: alice\n".into(),
        ),
        ("auth enable".into(), "would enable authentication for these users: alice, root\n".into()),
        ("auth disable".into(), "would change nothing: authentication".into()),
    ];
    for (line, expected) in &cases {
        let stdout = text(&session, &format!("ctl {line} --dry-run"));
        assert!(stdout.starts_with(expected), "{line}: {stdout}");
    }
    assert_eq!(before, text(&session, all));
    // A command that would be refused fails with the same error.
    text(&session, "ctl put dir/x 1");
    for line in [
        "rm none",
        "rm dir",
        "rmdir dir",
        "rm k1 --with-value y",
        "lease revoke 123",
        "compaction 999",
        "member remove 123",
        "user delete bob",
        "role delete writer",
    ] {
        let dry_run = session.run(&format!("ctl {line} --dry-run")).unwrap();
        let real_run = session.run(&format!("ctl {line}")).unwrap();
        assert_eq!(dry_run.stderr, real_run.stderr, "{line}");
        assert_eq!(dry_run.status, real_run.status, "{line}");
    }
    text(&session, "ctl del dir/x; ctl compaction 4");
    for line in ["compaction 1", "compaction 3", "compaction 4"] {
        let dry_run = session.run(&format!("ctl {line} --dry-run")).unwrap();
        assert_eq!(dry_run.stderr, session.run(&format!("ctl {line}")).unwrap().stderr, "{line}");
    }
}

#[test]
fn commands_that_are_easily_confused_name_each_other() {
    let session = start();
    let mut terminal = Terminal::start(command(&session, &["backup", "now"]));
    terminal.wait_for("Did you mean 'kvctl backups now'? [y/N] ");
    terminal.type_line("y");
    assert!(terminal.end().0.contains("--backup-to"));
    put_five(&session);
    assert!(text(&session, "ctl history /app/ 2>&1").contains("add --prefix"));
}
