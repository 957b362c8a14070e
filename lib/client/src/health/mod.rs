//! The health of a cluster, for `kvctl status`, `kvctl doctor`, the status page and notifications.
//!
//! ```text
//!   kvctl, at the client URLs ─┐            ┌─▶ findings: problems with their remedies
//!                              ├─▶ Survey ──┤
//!   a member, at the peer URLs ┘            └─▶ summary: a table of the members
//! ```
//! This crate makes no requests. A new check is a function in `findings`, and a line in its list.

mod damage;
mod findings;
mod lost_writes;
mod metrics;
mod repairs;
mod sighting;
mod summary;
mod survey;
mod vacancies;

pub use damage::{Damage, Extent, KnownMember};
pub use findings::{FSYNC_S_MAX, Finding, Remedy, Severity, State, Step, Topic};
pub use lost_writes::LostWrites;
pub use metrics::{Backups, Disk, MemberMetrics, OldCopy, Wear, fsync_quantile};
pub use repairs::{LastRepair, REPAIR_MEMORY_DAYS, Repairs};
pub use sighting::{Age, Sighting};
pub use summary::COLUMNS;
pub use survey::{
    ClockOffset, Contact, Diagnosis, Member, MemberAnswer, OwnMachine, Stranger, Survey,
    TakeoverWait, UnreachableEndpoint, without_scheme,
};
pub use vacancies::{AwaitedMachine, Successor};

/// File in a member's data directory with the client URLs of all members, one in each line.
pub const MEMBER_ENDPOINTS_FILE: &str = "member/endpoints";

/// Path of the [`TakeoverWait`] on the client port. Only a waiting member has this page.
pub const TAKEOVER_WAIT_PATH: &str = "/kvd/waiting";

/// Header with which a learner answers `MemberList`. Without it, a learner refuses that call, as in etcd.
pub const ALLOW_LEARNER_HEADER: &str = "kvd-allow-learner";

/// True on a control plane node whose store runs in kubeadm's pod, also while that is stopped.
#[must_use]
pub fn is_kubeadm_node() -> bool {
    std::path::Path::new("/etc/kubernetes/pki/etcd/server.crt").exists()
}
