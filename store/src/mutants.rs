//! Injected bugs: known bugs that the fault runs must find. `kvjepsen mutants` and `kvsim --mutants`
//! inject them one after the other, with the environment variable `MUTANT`. Without the feature
//! `mutants` there are none: [`injected`] is always false, and the compiler removes the code that
//! depends on it.

/// A bug that can be injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    // The log.
    AcknowledgesBeforeSync,
    AcknowledgesBeforeWriting,
    SkipsSyncs,
    ForgetsTruncations,
    LosesNewestEntries,
    // The state.
    AppliesTwiceAfterRestart,
    LosesRowAtCheckpoint,
    CompactsLiveRow,
    ReadsCompactedRevision,
    IgnoresReadRevision,
    GuardsAlwaysHold,
    LeavesOperationOut,
    DeletesOneTooFew,
    VersionsOutliveDeletion,
    NestedTxnSkipsAuth,
    // Snapshot files.
    SnapshotWithoutLeases,
    SnapshotSkipsEntry,
    // Consensus.
    GrantsAllVotes,
    CountsAbsentVotes,
    LeaderReadsWithoutQuorum,
    FollowerReadsWithoutLeader,
    ResendsProposals,
    // Watches.
    SkipsRevisionCatchingUp,
    RepeatsRevisionCaughtUp,
    ProgressAheadOfEvents,
    SnapshotSkipsEvents,
    // Leases and locks.
    NewLeaderEndsLeases,
    ForgetsRenewals,
    LocksWithoutWaiting,
    // Disks that lose synced writes or sync slowly, and tiny thresholds. Only `kvsim` looks for these.
    IgnoresLostEntries,
    GivesUpSlowVotes,
    EmptiesLargeResponses,
}

impl Bug {
    pub const ALL: [Self; 32] = [
        Self::AcknowledgesBeforeSync,
        Self::AcknowledgesBeforeWriting,
        Self::SkipsSyncs,
        Self::ForgetsTruncations,
        Self::LosesNewestEntries,
        Self::AppliesTwiceAfterRestart,
        Self::LosesRowAtCheckpoint,
        Self::CompactsLiveRow,
        Self::ReadsCompactedRevision,
        Self::IgnoresReadRevision,
        Self::GuardsAlwaysHold,
        Self::LeavesOperationOut,
        Self::DeletesOneTooFew,
        Self::VersionsOutliveDeletion,
        Self::NestedTxnSkipsAuth,
        Self::SnapshotWithoutLeases,
        Self::SnapshotSkipsEntry,
        Self::GrantsAllVotes,
        Self::CountsAbsentVotes,
        Self::LeaderReadsWithoutQuorum,
        Self::FollowerReadsWithoutLeader,
        Self::ResendsProposals,
        Self::SkipsRevisionCatchingUp,
        Self::RepeatsRevisionCaughtUp,
        Self::ProgressAheadOfEvents,
        Self::SnapshotSkipsEvents,
        Self::NewLeaderEndsLeases,
        Self::ForgetsRenewals,
        Self::LocksWithoutWaiting,
        Self::IgnoresLostEntries,
        Self::GivesUpSlowVotes,
        Self::EmptiesLargeResponses,
    ];
}

/// True if the running program has this bug.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
pub const fn injected(_: Bug) -> bool {
    false
}

#[cfg(feature = "mutants")]
pub fn injected(bug: Bug) -> bool {
    static INJECTED: std::sync::LazyLock<Option<Bug>> = std::sync::LazyLock::new(|| {
        let name = std::env::var("MUTANT").ok()?;
        Bug::ALL.into_iter().find(|bug| format!("{bug:?}") == name)
    });
    *INJECTED == Some(bug)
}
