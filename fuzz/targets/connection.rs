//! Filter for the bytes of a connection before the HTTP library reads them. It may only change
//! authorities that are invalid.
//!
//! The input is `size of the reads | bytes`.
#![no_main]

use libfuzzer_sys::fuzz_target;
use server::fuzzing::connection;

fuzz_target!(|input: &[u8]| {
    let Some((piece, sent)) = input.split_first() else { return };
    let given = connection::read(sent, usize::from(*piece), false);
    assert!(given.len() <= sent.len());
    assert_eq!(
        given,
        connection::read(sent, sent.len(), false),
        "the size of the reads makes no difference"
    );
    let polite = connection::read(sent, usize::from(*piece), true);
    assert!(given.starts_with(&polite), "a limit only ends the connection");
});
