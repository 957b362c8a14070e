//! A seed gives the same run each time, and the commands say what they promise.

#![cfg(all(target_os = "linux", target_arch = "x86_64"))]

use std::process::{Command, Output};

fn kvsim(arguments: &str) -> Output {
    Command::new(env!("CARGO_BIN_EXE_kvsim")).args(arguments.split(' ')).output().unwrap()
}

/// Returns the output of a command that finds no fault.
fn stdout(arguments: &str) -> String {
    let output = kvsim(arguments);
    assert!(output.status.success(), "kvsim {arguments}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Each process has other addresses, so this also shows that no address decides anything.
#[test]
#[ignore = "slow"]
fn a_seed_gives_the_same_trace_and_hash_twice() {
    let mut hashes = Vec::new();
    for seed in [3, 6] {
        let [first, second] = [(); 2].map(|()| stdout(&format!("--seed {seed}")));
        assert!(first == second, "seed {seed} differs between two runs");
        assert!(first.contains("leader elected") && first.contains("== fault 1 begins"), "{first}");
        let verdict = first.lines().last().unwrap().strip_prefix(&format!("seed {seed}: ok "));
        hashes.push(verdict.unwrap().to_owned());
    }
    assert_ne!(hashes[0], hashes[1]);
}

#[test]
#[ignore = "slow"]
fn the_trace_does_not_change_a_run_and_the_faults_do() {
    let (quiet, verbose) = (stdout("--seed 10 --quiet"), stdout("--seed 10 --verbose"));
    assert!(verbose.contains("-- applied ") && verbose.ends_with(&quiet), "{quiet}");
    let without_faults = stdout("--seed 10 --only 0");
    assert!(!without_faults.contains("== fault") && !without_faults.ends_with(&quiet));
}

#[test]
fn wrong_arguments_exit_with_2() {
    for (arguments, text) in [
        ("--seed x", "invalid value 'x'"),
        ("--seeds 1 --only 2", "cannot be used with"),
        ("--seed 10 --only 99", "seed 10 has no fault 99"),
        ("--seed 1 --bug Unknown", "--bug"),
    ] {
        let output = kvsim(arguments);
        assert_eq!(output.status.code(), Some(2), "{arguments}: {output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(text), "{arguments}: {output:?}");
    }
}
