//! Sets a new password for root by a file in the data directory of a member.

use std::fs;

use harness::{Client, Node, NodeOptions, Target};

use super::{enable, populate, start};

/// Restarts a member with this content of the file; returns the log lines about the file.
fn restart_with(node: &mut Node, content: &str) -> String {
    let file = node.data_dir().join("ROOT-PASSWORD");
    node.stop().unwrap();
    let before = node.log().len();
    fs::write(&file, content).unwrap();
    node.start_again().unwrap();
    let log = node.log().split_off(before);
    assert!(!file.exists(), "{log}");
    log.lines().filter(|line| line.contains("ROOT-PASSWORD")).collect()
}

#[tokio::test]
async fn a_file_in_the_data_directory_sets_the_password_of_root() {
    let mut node = start(NodeOptions::new(Target::Kvd));
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    populate(&mut client).await;
    enable(&mut client).await;
    let log_in = async |node: &Node, name: &str, password: &str| {
        let client = Client::connect(&node.endpoint()).await.unwrap();
        client.log_in(name, password).await.is_ok()
    };

    // The file as an editor on Windows saves it, with a byte order mark and CRLF.
    let log = restart_with(&mut node, "\u{feff}a new one\r\nand a second line\r\n");
    assert!(log.contains("WARN the password of root was set from"), "{log}");
    assert!(log_in(&node, "root", "a new one").await);
    assert!(!log_in(&node, "root", "root").await);
    assert!(log_in(&node, "reader", "reader").await, "other users keep their passwords");

    // An invalid password changes nothing.
    for (content, reason) in
        [("\n", "its first line is empty"), (&*"x".repeat(73), "than 72 bytes")]
    {
        let log = restart_with(&mut node, content);
        assert!(log.contains("ERROR") && log.contains(reason), "{log}");
        assert!(log_in(&node, "root", "a new one").await);
    }
}
