//! The last notification of each topic. A file keeps them over a restart. There are at most seven
//! topics for the cluster, and eight for each member that it has had.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use base::panics::lock;
use client::health::{Severity, Topic};
use http::Uri;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use crate::atomic_file::replace_file;

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct SentNotification {
    pub(super) topic: Topic,
    /// Counts the notifications of the topic. Of two members' entries, the higher one is the newer.
    pub(super) number: u64,
    /// False if the notification said that the problem is over.
    pub(super) is_open: bool,
    pub(super) severity: Severity,
    pub(super) what: String,
}

#[derive(Default, Deserialize, Serialize)]
struct Stored {
    notifications: Vec<SentNotification>,
    /// Hash of the URL that has accepted the last message.
    tested_url: Option<Vec<u8>>,
}

#[derive(Default)]
struct State {
    by_topic: BTreeMap<Topic, SentNotification>,
    can_deliver: bool,
    is_changed: bool,
    /// The thread that writes the file, or wrote it last.
    writer: Option<JoinHandle<()>>,
}

pub struct SentNotifications {
    file: Arc<PathBuf>,
    url_hash: Vec<u8>,
    state: Mutex<State>,
}

impl SentNotifications {
    /// Begins empty if the file is missing or damaged.
    pub fn load(file: PathBuf, url: &Uri) -> Self {
        let bytes = std::fs::read(&file).unwrap_or_default();
        let Stored { notifications, tested_url } =
            serde_json::from_slice(&bytes).unwrap_or_default();
        let by_topic = notifications.into_iter().map(|sent| (sent.topic.clone(), sent)).collect();
        let url_hash = digest(&SHA256, url.to_string().as_bytes()).as_ref().to_vec();
        let state = State {
            by_topic,
            can_deliver: tested_url == Some(url_hash.clone()),
            ..State::default()
        };
        Self { file: Arc::new(file), url_hash, state: Mutex::new(state) }
    }

    pub fn all(&self) -> Vec<SentNotification> {
        lock(&self.state).by_topic.values().cloned().collect()
    }

    /// Records a notification, unless a newer one of its topic is known.
    pub(super) fn merge(&self, sent: SentNotification) {
        let mut state = lock(&self.state);
        let order = |it: &SentNotification| (it.number, it.is_open);
        if state.by_topic.get(&sent.topic).is_some_and(|known| order(known) >= order(&sent)) {
            return;
        }
        state.by_topic.insert(sent.topic.clone(), sent);
        state.is_changed = true;
    }

    /// True if the target has accepted this member's last message.
    pub fn can_deliver(&self) -> bool {
        lock(&self.state).can_deliver
    }

    pub(super) fn set_can_deliver(&self, can_deliver: bool) {
        let mut state = lock(&self.state);
        (state.can_deliver, state.is_changed) = (can_deliver, true);
    }

    /// Begins to write the file if something has changed. A disk that hangs delays no notification.
    pub(super) fn save_in_background(&self) {
        let mut state = lock(&self.state);
        if !state.is_changed || state.writer.as_ref().is_some_and(|it| !it.is_finished()) {
            return;
        }
        let notifications = state.by_topic.values().cloned().collect();
        let stored =
            Stored { notifications, tested_url: state.can_deliver.then(|| self.url_hash.clone()) };
        let json = serde_json::to_string(&stored).expect("texts and numbers can be encoded");
        let file = self.file.clone();
        let write = move || {
            if let Err(error) = replace_file(&file, &json, 0o600) {
                tracing::warn!("{error:#}; after a restart, notifications may be repeated");
            }
        };
        state.writer = std::thread::Builder::new().name("kvd-notify".into()).spawn(write).ok();
        state.is_changed = state.writer.is_none();
    }
}
