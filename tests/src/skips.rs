//! Reports skipped tests. It uses only `std`, so tests of other crates include this file by its path.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write as _;
use std::sync::Mutex;

/// Reports that the running test, or a part of it, is skipped: on stderr, and in the file that
/// `KVD_SKIPS` names. Call it from the test's own thread, which has the name of the test.
///
/// # Panics
/// If that file cannot be written, because CI would miss the skip.
pub fn skip(reason: &str) {
    static REPORTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");
    let line = format!("{test}: {}\n", reason.replace('\n', " "));
    let is_new = REPORTED.lock().unwrap().insert(line.clone());
    if !is_new {
        return;
    }

    // The test runner would capture `eprintln`.
    let _ = std::io::stderr().write_all(format!("SKIPPED in {line}").as_bytes());

    if let Some(path) = std::env::var_os("KVD_SKIPS") {
        // A single write keeps the lines of concurrent tests apart.
        let file = File::options().create(true).append(true).open(&path);
        if let Err(error) = file.and_then(|mut file| file.write_all(line.as_bytes())) {
            panic!(
                "cannot append to {}: {error}; set KVD_SKIPS to a writable file",
                path.display()
            );
        }
    }
}
