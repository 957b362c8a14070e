//! Refuses every target but 64-bit Linux. The storage engine would overflow with 32 bits, and the log
//! relies on system calls of Linux. The package `kvd` runs this script, too.

use std::env;

fn main() {
    // Without any such line, cargo would run the script again whenever a file of the package changes.
    println!("cargo::rerun-if-env-changed=CARGO_CFG_TARGET_OS");

    let is_linux = env::var("CARGO_CFG_TARGET_OS").is_ok_and(|os| os == "linux");
    let has_64_bits = env::var("CARGO_CFG_TARGET_POINTER_WIDTH").is_ok_and(|width| width == "64");
    if !is_linux || !has_64_bits {
        println!(
            "cargo::error=kvd needs 64-bit Linux; install the 64-bit OS on a Raspberry Pi, \
             and use a Linux virtual machine or container on other systems"
        );
    }
}
