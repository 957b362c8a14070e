//! Sends a notification when a problem has lasted for a while, and another when it is over.
//!
//! Each member with `--notify` surveys the cluster. Of those that answer and can deliver, the one with
//! the lowest ID sends. A member shows that it can deliver by a test message, at first and after a
//! failure. The reports say what was sent, so that the next sender continues where the last one ended.
//! The log cannot carry that, because a lost quorum is one of the problems.
//!
//! A notification counts as sent only after the target has accepted it. It is repeated if its sender
//! stops before another member has seen that, or if a partition has a sender on each side.

mod deletions;
mod delivery;
mod sent;
mod tracker;

use std::sync::Arc;

use base::panics::lock;

use self::deletions::Announcer;
use self::delivery::{Message, NOTIFY_SURVEY_INTERVAL_MAX};
use self::tracker::Tracker;
use super::Monitor;
use crate::config::NotifyConfig;
use crate::history::History;

pub(super) use self::sent::{SentNotification, SentNotifications};

/// Sends notifications for as long as the member runs.
pub async fn run(monitor: Monitor, config: NotifyConfig, history: Arc<History>) {
    let Some(sent) = &monitor.state.sent else { return };
    let interval = (config.delay / 10).min(NOTIFY_SURVEY_INTERVAL_MAX);
    let mut tracker = Tracker::new(config.delay);
    let mut announcer = Announcer { history, searched: 0, burst: Default::default() };
    loop {
        let result = send_due(&monitor, &config, sent, &mut tracker, &mut announcer).await;
        let before =
            std::mem::replace(&mut *lock(&monitor.state.notify_error), result.clone().err());
        if let (Err(reason), None) = (result, before) {
            tracing::warn!("cannot send a notification: {reason}; check the URL in --notify");
        }
        sent.save_in_background();
        tokio::time::sleep(interval).await;
    }
}

/// Makes a survey, and sends what follows from it. Ends at the first error.
async fn send_due(
    monitor: &Monitor,
    config: &NotifyConfig,
    sent: &SentNotifications,
    tracker: &mut Tracker,
    announcer: &mut Announcer,
) -> Result<(), String> {
    let survey = monitor.survey().await;
    survey.notifications.iter().for_each(|other| sent.merge(other.clone()));
    let changes = tracker.update(&survey.health, &sent.all(), survey.at);
    let (sender, cluster_id) = (monitor.state.name.as_str(), monitor.identity.cluster_id);
    if !sent.can_deliver() {
        delivery::send(config, &Message::test(cluster_id, sender)).await?;
        sent.set_can_deliver(true);
        // The others learn of it before this member sends for them.
        return Ok(());
    }
    if survey.sender != Some(monitor.identity.member_id) {
        return Ok(());
    }
    for change in changes {
        let message = Message::of(&change, cluster_id, sender);
        delivery::send(config, &message).await.inspect_err(|_| sent.set_can_deliver(false))?;
        tracing::info!(state = ?message.state, what = message.what, "sent a notification");
        sent.merge(change.after);
    }
    announcer.send_due(monitor, config).await.inspect_err(|_| sent.set_can_deliver(false))
}
