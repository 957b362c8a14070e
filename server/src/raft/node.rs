//! The handle of the running openraft.

use openraft::{Raft, RaftState};
use tokio::sync::oneshot;

use super::state_machine::StateMachine;
use super::types::Types;

pub type RaftNode = Raft<Types, StateMachine>;

/// Reads openraft's state after it has processed all earlier calls. Returns `None` if it has stopped.
/// The future may be dropped, for which openraft's own function logs an error.
pub async fn read_state<T: Send + 'static>(
    raft: &RaftNode,
    read: impl FnOnce(&RaftState<Types>) -> T + Send + 'static,
) -> Option<T> {
    let (sender, result) = oneshot::channel();
    raft.external_request(move |state| drop(sender.send(read(state)))).await.ok()?;
    result.await.ok()
}
