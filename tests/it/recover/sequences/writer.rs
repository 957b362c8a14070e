//! A client with a device certificate that keeps writing, and records what was acknowledged.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use serde_json::Value;

use crate::join::wait;
use crate::recover::certificates::kvctl_as;

pub(super) const PREFIX: &str = "written/";
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Debug)]
pub(super) struct Write {
    pub(super) key: String,
    pub(super) cluster_id: u64,
    pub(super) revision: i64,
}

struct Shared {
    address: Mutex<String>,
    acknowledged: Mutex<Vec<Write>>,
    is_stopped: AtomicBool,
}

pub(super) struct Writer {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Writer {
    /// `files` is the path of a certificate and its key, without their extensions.
    pub(super) fn start(address: &str, authority: &Path, files: &Path) -> Self {
        let shared = Arc::new(Shared {
            address: Mutex::new(address.to_owned()),
            acknowledged: Mutex::default(),
            is_stopped: AtomicBool::new(false),
        });
        let thread = std::thread::spawn({
            let shared = Arc::clone(&shared);
            let authority = authority.to_owned();
            let files = files.to_owned();
            move || shared.keep_writing(&authority, &files)
        });
        Self { shared, thread: Some(thread) }
    }

    /// Changes the endpoint, as an operator does after a recovery.
    pub(super) fn point_at(&self, address: &str) {
        address.clone_into(&mut self.shared.address.lock().unwrap());
    }

    pub(super) fn acknowledged(&self) -> Vec<Write> {
        self.shared.acknowledged.lock().unwrap().clone()
    }

    /// Waits until this cluster has acknowledged another write, and returns that.
    pub(super) fn next_write(&self, cluster_id: u64) -> Write {
        let earlier = self.acknowledged().len();
        wait("the writer's certificate is accepted", || {
            self.acknowledged().into_iter().skip(earlier).find(|it| it.cluster_id == cluster_id)
        })
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl Shared {
    fn keep_writing(&self, authority: &Path, files: &Path) {
        for number in (0..u64::MAX).take_while(|_| !self.is_stopped.load(Ordering::Relaxed)) {
            let key = format!("{PREFIX}{number:06}");
            let address = self.address.lock().unwrap().clone();
            let mut put = kvctl_as(&address, authority, files);
            let output = put.args(["put", &key, "value", "-w", "json"]).output().unwrap();

            if output.status.success() {
                let response: Value = serde_json::from_slice(&output.stdout).unwrap();
                let cluster_id = response["header"]["cluster_id"].as_u64().unwrap();
                let revision = response["header"]["revision"].as_i64().unwrap();
                self.acknowledged.lock().unwrap().push(Write { key, cluster_id, revision });
            }
            std::thread::park_timeout(PAUSE);
        }
    }
}
