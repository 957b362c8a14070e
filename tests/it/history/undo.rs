//! `kvctl undo`.

use super::*;
use crate::ctl::terminal::Terminal;

/// Returns the arguments of the command that a text proposes.
fn proposed(text: &str) -> &str {
    let (_, rest) = text.split_once("To take this back: kvctl --endpoints=").expect(text);
    rest.lines().next().unwrap().split_once(' ').unwrap().1
}

fn all_keys(at: &str) -> String {
    kvctl(at, "get --prefix / --hex").ok()
}

#[tokio::test]
async fn a_deletion_in_a_terminal_names_its_undo_which_asks_and_can_be_undone() {
    let cluster = start(1, &[]);
    let (at, mut client) = (&cluster.endpoint(0), cluster.client(0).await.unwrap());
    put_many(&mut client, "/app/", 30, 10).await;
    let before = all_keys(at);
    let (screen, _) = Terminal::start(command(at, "del --prefix /app/ --yes")).end();
    assert_eq!(proposed(&screen), "undo 32");
    compact(&mut client, 32).await;

    assert_eq!(kvctl(at, "undo 32 --dry-run").ok().lines().count(), 31);
    kvctl(at, "undo 32").fails_with("pass --yes");
    assert_eq!(all_keys(at), "");
    let mut terminal = Terminal::start(command(at, "undo 32"));
    terminal.wait_for("This puts back 30 keys.");
    terminal.wait_for("[y/N]");
    // A change after the plan is not overwritten.
    write(at, "put /app/0007 newer");
    terminal.type_line("y");
    let (screen, status) = terminal.end();
    assert!(
        screen.contains("skip: changed since  /app/0007") && status.code() == Some(1),
        "{screen}"
    );
    assert_eq!(kvctl(at, "get /app/0007 --print-value-only").ok(), "newer\n");

    kvctl(at, &format!("{} --yes", proposed(&screen))).ok();
    assert_eq!(kvctl(at, "get --prefix / --keys-only").ok(), "/app/0007\n\n");
    kvctl(at, "undo 32 --yes").fails_with("1 key changed since; --force");
    kvctl(at, "undo 32 --yes --force").ok();
    assert_eq!(all_keys(at), before);
    assert!(kvctl(at, "undo 32").err.contains("nothing to undo"));
}

#[tokio::test]
async fn keys_get_their_leases_back_unless_these_have_ended() {
    let cluster = start(1, &[]);
    let at = &cluster.endpoint(0);
    let [lasting, ended] = ["/lasting", "/ended"].map(|key| {
        let lease = kvctl(at, "lease grant 600").ok().split(' ').nth(1).unwrap().to_owned();
        write(at, &format!("put {key} x --lease {lease}"));
        lease
    });
    let deletion = write(at, "del --prefix /");
    kvctl(at, &format!("lease revoke {ended}")).ok();
    assert!(
        kvctl(at, &format!("undo {deletion} --yes --force"))
            .ok()
            .contains("skip: lease ended  /ended")
    );
    assert_eq!(kvctl(at, "get --prefix / --keys-only").ok(), "/lasting\n\n");
    assert!(kvctl(at, &format!("lease timetolive {lasting} --keys")).ok().contains("/lasting"));
}

/// The keys have several pages, and the server takes fewer operations than usual.
#[tokio::test]
#[ignore = "slow"]
async fn a_large_undo_is_refused_beyond_the_quota_and_goes_on_from_a_part() {
    let mut cluster = start(1, &["--max-txn-ops=20"]);
    let (at, mut client) = (&cluster.endpoint(0), cluster.client(0).await.unwrap());
    put_many(&mut client, "/app/", 300, 20_000).await;
    let (before, deletion) = (all_keys(at), write(at, "del --prefix /app/"));
    compact(&mut client, deletion).await;
    let mut restart_with_quota = |quota: &str| {
        cluster.stop(0).unwrap();
        cluster.node_mut(0).options_mut().args =
            vec!["--max-txn-ops=20".into(), format!("--quota-backend-bytes={quota}")];
        cluster.start_again(0).unwrap();
    };
    restart_with_quota("3MB");
    let undo = format!("undo {deletion} --yes");
    kvctl(at, &undo).fails_with("of the quota");
    assert!(all_keys(at).is_empty());
    kvctl(at, &format!("{undo} --prefix /app/00")).ok();
    assert!(!all_keys(at).is_empty() && all_keys(at) != before);
    restart_with_quota("1GB");
    kvctl(at, &undo).ok();
    assert!(all_keys(at) == before);
}

#[tokio::test]
async fn a_prefix_goes_back_to_a_moment_or_a_backup_and_other_keys_stay() {
    let (cluster, dir) = (start(1, &[]), tempfile::tempdir().unwrap());
    let (at, file) = (&cluster.endpoint(0), dir.path().join("backup.db").display().to_string());
    let lines =
        ["put /app/gone 0", "del /app/gone", "put /app/a 1", "put /app/b 1", "put /other 1"];
    let moment = lines.map(|line| write(at, line))[4];
    kvctl(at, &format!("snapshot save {file}")).ok();
    for source in [format!("--to {moment}"), format!("--from-backup {file}")] {
        for line in ["put /app/a 2", "del /app/b", "put /app/c 2", "put /other 2"] {
            write(at, line);
        }
        let undone = kvctl(at, &format!("undo --prefix /app/ {source} --yes"));
        assert!(undone.err.contains("This puts back 2 keys and deletes 1 key."), "{}", undone.err);
        assert_eq!(kvctl(at, "get --prefix /").ok(), "/app/a\n1\n/app/b\n1\n/other\n2\n");
    }
    kvctl(at, "undo --to 2").fails_with("takes one key or prefix");
    kvctl(at, "undo /app/a").fails_with("for a key, add --to");
    kvctl(at, "undo --prefix / --from-backup /dev/null").fails_with("it is empty");
}
