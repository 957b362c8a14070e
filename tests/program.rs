//! A test of each package whose program the black-box tests start. `cargo test` builds the program of a
//! package only if that has a test like this.

use std::process::Command;

#[test]
fn the_program_has_the_version_of_the_workspace() {
    let program = env!(concat!("CARGO_BIN_EXE_", env!("CARGO_PKG_NAME")));
    let output = Command::new(program).arg("--version").output().unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    assert!(printed.lines().next().unwrap().ends_with(env!("CARGO_PKG_VERSION")), "{printed}");
}
