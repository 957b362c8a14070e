//! Hashes passwords with bcrypt as etcd does, a few at a time, on separate threads.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bcrypt::Version;
use tokio::sync::Semaphore;

use crate::limits;

/// bcrypt ignores all further bytes of a password.
const PASSWORD_BYTES_MAX: usize = 72;

pub struct Passwords {
    cost: u32,
    permits: Arc<Semaphore>,
    waiting: AtomicUsize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PasswordError {
    TooLong,
    /// Too many passwords wait to be hashed.
    Busy,
}

/// Counts a password as waiting until dropped.
struct QueuedPassword<'a>(&'a AtomicUsize);

impl Drop for QueuedPassword<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Passwords {
    pub fn new(cost: u32) -> Self {
        let permits = Arc::new(Semaphore::new(limits::PASSWORD_HASHES_MAX));
        Self { cost, permits, waiting: AtomicUsize::new(0) }
    }

    /// Returns the hash in the text form that etcd stores.
    pub async fn hash(&self, password: String) -> Result<Vec<u8>, PasswordError> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(PasswordError::TooLong);
        }
        let cost = self.cost;
        self.run_queued(move || {
            let hashed = bcrypt::hash_with_result(password, cost);
            let hashed = hashed.expect("the cost is a valid one, and there is randomness");
            hashed.format_for_version(Version::TwoA).into_bytes()
        })
        .await
    }

    /// Drops the bytes of a password that bcrypt ignores, so that they do not wait in memory.
    pub fn truncated(password: String) -> String {
        let end = password.char_indices().map(|(at, _)| at).find(|at| *at >= PASSWORD_BYTES_MAX);
        match end {
            Some(end) => password[..end].to_owned(),
            None => password,
        }
    }

    /// Returns true if the password matches the hash. An invalid hash matches no password.
    pub async fn matches(&self, password: String, hash: &[u8]) -> Result<bool, PasswordError> {
        let Ok(hash) = String::from_utf8(hash.to_vec()) else { return Ok(false) };
        self.run_queued(move || bcrypt::verify(password, &hash).unwrap_or(false)).await
    }

    /// Runs work that takes milliseconds of a core on another thread.
    pub async fn run_queued<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, PasswordError> {
        let before = self.waiting.fetch_add(1, Ordering::Relaxed);
        let _waiting = QueuedPassword(&self.waiting);
        if before >= limits::PASSWORDS_WAITING_MAX {
            return Err(PasswordError::Busy);
        }
        let permit =
            self.permits.clone().acquire_owned().await.expect("the semaphore is never closed");
        let done = tokio::task::spawn_blocking(move || {
            // Held until the work is done, even if the client has given up.
            let _permit = permit;
            work()
        });
        Ok(done.await.expect("a panic ends the process"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_password_hash_matches_only_its_password() {
        let passwords = Passwords::new(4);
        let hash = passwords.hash("pass".into()).await.unwrap();
        assert!(hash.starts_with(b"$2a$04$"), "{}", String::from_utf8_lossy(&hash));
        assert_eq!(passwords.matches("pass".into(), &hash).await, Ok(true));
        assert_eq!(passwords.matches("Pass".into(), &hash).await, Ok(false));
        assert_eq!(passwords.matches(String::new(), b"").await, Ok(false));
        let long = "x".repeat(PASSWORD_BYTES_MAX + 1);
        assert_eq!(passwords.hash(long).await, Err(PasswordError::TooLong));
    }

    #[tokio::test]
    async fn a_long_password_is_cut_to_the_bytes_that_count() {
        let long = format!("x{}", "\u{e9}".repeat(1000));
        let hash = bcrypt::hash(&long, 4).unwrap();
        let password = Passwords::truncated(long);
        assert_eq!(password.len(), PASSWORD_BYTES_MAX + 1);
        assert_eq!(Passwords::new(4).matches(password, hash.as_bytes()).await, Ok(true));
    }

    /// The runtime has one thread, on which the test has to continue.
    #[tokio::test]
    async fn passwords_are_hashed_on_other_threads_and_only_a_few_at_a_time() {
        let passwords = Arc::new(Passwords::new(4));
        let (started, mut starts) = tokio::sync::mpsc::unbounded_channel();
        let (mut hashes, mut releases) = (tokio::task::JoinSet::new(), Vec::new());
        for _ in 0..=limits::PASSWORD_HASHES_MAX {
            let (release, released) = std::sync::mpsc::channel::<()>();
            releases.push(release);
            let (passwords, started) = (passwords.clone(), started.clone());
            let work = move || {
                started.send(std::thread::current().id()).unwrap();
                released.recv_timeout(std::time::Duration::from_secs(60)).is_ok()
            };
            hashes.spawn(async move { passwords.run_queued(work).await });
        }
        for _ in 0..limits::PASSWORD_HASHES_MAX {
            assert_ne!(starts.recv().await.unwrap(), std::thread::current().id());
        }
        assert_eq!((passwords.permits.available_permits(), starts.len()), (0, 0));
        releases.iter().for_each(|release| release.send(()).unwrap());
        assert!(hashes.join_all().await.iter().all(|hashed| *hashed == Ok(true)));
    }

    #[tokio::test]
    async fn a_password_hash_of_etcd_is_accepted() {
        let passwords = Passwords::new(4);
        let hash = b"$2a$04$cPZluzOJHDVwCpsTNoHYaeQLVYHdzZjEK6R1nwrkMkUSwyBYsmVBi";
        assert_eq!(passwords.matches("secret".into(), hash).await, Ok(true));
        assert_eq!(passwords.matches("secret2".into(), hash).await, Ok(false));
        for password in ["", "pass\0word", &"x".repeat(PASSWORD_BYTES_MAX)] {
            let hash = passwords.hash(password.to_owned()).await.unwrap();
            assert_eq!(passwords.matches(password.to_owned(), &hash).await, Ok(true));
        }
    }
}
