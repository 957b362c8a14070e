//! Makes every panic abort the process, in every build.
//!
//! In a release, `panic = "abort"` in the profile does that. Tests can only be built with panics that
//! unwind, so with that setting the dev profile would compile every dependency twice: once for the
//! programs and once for their tests. Instead each program calls [`abort_on_panic`] first.

use std::panic::{set_hook, take_hook};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Sets a panic hook that prints the message and then aborts the process, whatever thread panics.
pub fn abort_on_panic() {
    let default_hook = take_hook();
    set_hook(Box::new(move |panic| {
        default_hook(panic);
        std::process::abort()
    }));
}

/// Locks a mutex. A poisoned lock means a panic in another thread, which aborts the process.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::env;
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::Command;

    const IS_CHILD: &str = "KVD_PANICS_CHILD";

    #[test]
    fn a_panic_in_another_thread_aborts_the_process() {
        if env::var_os(IS_CHILD).is_some() {
            super::abort_on_panic();
            let result = std::thread::spawn(|| panic!("as tested")).join();
            unreachable!("the thread unwound: {result:?}");
        }
        let test = "panics::tests::a_panic_in_another_thread_aborts_the_process";
        let mut child = Command::new(env::current_exe().unwrap());
        let output = child.args(["--exact", test, "--nocapture"]).env(IS_CHILD, "1").output();
        let output = output.unwrap();
        assert_eq!(output.status.signal(), Some(6), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("as tested"), "{output:?}");
    }
}
