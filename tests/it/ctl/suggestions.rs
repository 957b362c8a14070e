//! The hints of kvctl, and the commands that it suggests.

use harness::{Node, NodeOptions, Target};

use super::key_files::Shell;

/// Both clusters have the same revisions, so a command for one would also work on the other.
#[test]
fn suggested_commands_act_on_the_cluster_that_they_came_from() {
    let nodes = [(); 2].map(|()| Node::start_one(Target::Kvd).unwrap());
    let [production, test] = nodes.each_ref().map(Shell::new);
    let endpoint = nodes[1].endpoint();
    let elsewhere = nodes[0].endpoint();
    let with_login = endpoint.replace("://", "://ada:secret@");
    production.ok(&format!("kvctl config set test --endpoints {endpoint}"));

    for kvctl in [
        "kvctl --context test".to_owned(),
        "KVCTL_CONTEXT=test kvctl".to_owned(),
        "kvctl config use test; kvctl".to_owned(),
        format!("kvctl --endpoints {endpoint} --user ada:secret --insecure-transport"),
        format!("kvctl --endpoints {endpoint} --user ada --password secret"),
        format!("kvctl --endpoints {with_login}"),
        format!("KVCTL_ENDPOINTS={with_login} kvctl"),
        format!("ETCDCTL_ENDPOINTS={endpoint} ETCDCTL_USER=ada:secret kvctl"),
    ] {
        test.ok("kvctl put key value");
        production.ok("kvctl put key value; kvctl del key; kvctl put a 1; kvctl put a 2");
        let before = production.ok("kvctl get --prefix '' -w json");

        // The deletion suggests an undo, and that suggests its own undo.
        let mut output = production.terminal(&format!("{kvctl} del key")).end().0;
        production.ok("kvctl config use home");
        for expected in ["key\nvalue\n", ""] {
            assert!(!output.contains("secret"), "{output}");
            let (_, suggested) = output.trim_end().split_once("take this back: ").expect(&output);
            assert_eq!(suggested.contains("=ada "), kvctl.contains("ada"), "{suggested}");
            output = production.ok(&format!(
                "export KVCTL_ENDPOINTS={elsewhere}; {suggested} --yes 2>&1 <<<secret"
            ));
            assert_eq!(test.ok("kvctl get key"), expected, "{kvctl}");
        }
        assert_eq!(production.ok("kvctl get --prefix '' -w json"), before, "{kvctl}");
    }
}

#[test]
fn doctor_names_the_largest_prefix_and_its_fix_reaches_the_full_cluster() {
    let other = Node::start_one(Target::Kvd).unwrap();
    let options = NodeOptions::new(Target::Kvd).arg("--quota-backend-bytes=2000000");
    let full = Node::start(options).unwrap();
    let shell = Shell::new(&other);
    let kvctl = format!("kvctl --endpoints {}", full.endpoint());
    shell.ok(&format!("for key in pods events events; do head -c 600000 /dev/zero | {kvctl} put /registry/$key/a; done"));

    let report = shell.run(&format!("{kvctl} doctor")).out;
    assert!(report.contains("the largest prefix is /registry/events/, with 1.2 MB"), "{report}");
    shell.run(&format!("head -c 600000 /dev/zero | {kvctl} put more")).fails_with("space exceeded");
    let alarmed = shell.run(&format!("{kvctl} doctor")).out;
    assert!(alarmed.contains("the largest prefix is /registry/events/"), "{alarmed}");

    let fix = report.lines().find(|line| line.contains(" compaction ")).expect(&report);
    shell.ok(fix.trim_start_matches("   fix: ").split(',').next().unwrap());
    shell.run(&format!("{kvctl} get a --rev 2")).fails_with("has been compacted");
}

#[test]
fn prefix_is_suggested_only_if_it_would_match() {
    let node = Node::start_one(Target::Kvd).unwrap();
    let shell = Shell::new(&node);
    shell
        .ok("kvctl put /app/a 1; kvctl put /app/b 1; kvctl snapshot save old.db; kvctl del /app/a");

    for command in [
        "get",
        "get --at 2",
        "diff --from 3",
        "undo 4 --dry-run",
        "undo --to 3 --dry-run",
        "undo --from-backup old.db --dry-run",
    ] {
        for (keys, is_suggested) in [("/app/", true), ("/app/ --prefix", false), ("/app/b", false)]
        {
            let (screen, status) = shell.terminal(&format!("kvctl {command} {keys}")).end();
            assert!(status.success(), "{screen}");
            assert_eq!(screen.contains("add --prefix"), is_suggested, "{command} {keys}: {screen}");
        }
    }
    assert_eq!(shell.ok("kvctl get /app/ 2>&1"), "");
}

#[test]
fn put_says_when_it_waits_for_a_terminal() {
    let node = Node::start_one(Target::Kvd).unwrap();
    let shell = Shell::new(&node);
    let mut terminal = shell.terminal("kvctl put key");
    terminal.type_line("typed\n\x04");
    assert!(terminal.end().0.contains("Ctrl-D"));
    assert_eq!(shell.ok("kvctl get key; echo piped | kvctl put key 2>&1"), "key\ntyped\n\nOK\n");
}
