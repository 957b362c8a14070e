//! Names of the rows, and their properties.

use clap::ValueEnum;
use serde::Serialize;

/// Workload that is run on new servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Row {
    /// Put 256 B, 1 client
    #[value(name = "put-1")]
    Put1,
    /// Put 256 B, 100 clients over 10 connections
    #[value(name = "put-100")]
    Put100,
    /// Put 256 B, 1000 clients over 100 connections
    #[value(name = "put-1000")]
    Put1000,
    /// Linearizable read of one key, 100 clients
    Range,
    /// Read of 1000 keys with 256 B each
    List,
    /// Read of 1000 neighbours out of 100,000 keys with 1 KiB, which were written in another order
    Page,
    /// Read of 1000 neighbours out of 45,000 keys with 256 B
    SmallPage,
    /// Linearizable read of one of 100,000 keys with 1 KiB, 1536 streams on 6 connections
    StreamsRange,
    /// Put 1 KiB, 1536 streams on 6 connections
    StreamsPut,
    /// Reads of one key and of 1000 neighbours, out of 1M keys with 1 KiB
    LargeReads,
    /// Requests, 50 watchers and compactions of Kubernetes: 200 per second, then as many as possible
    Kubernetes,
    /// 100 watchers of every put: as many puts as possible, then 500 per second
    Watch,
    /// 5000 puts per second, alone and beside 100 streams that watch other keys and ask for the progress
    Progress,
    /// 1000 watchers of keys, then of prefixes, start 100,000 revisions back; then without page cache
    Resume,
    /// Every fsync takes 20 ms longer: puts, and reads at the same time
    SlowDisk,
    /// 1M keys with 256 B: memory, restart, snapshot
    Keys,
    /// 200 small puts per second, while others overwrite 1M keys and delete them with one call
    Bulk,
    /// Small puts and reads, while 1M versions of 100,000 keys are compacted
    Compaction,
    /// Small puts and reads, while a lease with 1M keys is revoked
    LeaseEnd,
    /// Small puts and reads, while 1M keys are listed, returned by a transaction that deletes them, and sent to a watcher
    LargeResponses,
    /// Small puts and reads, while 1M keys with 1 KiB are defragmented and others write 16 MB a second
    Defragment,
    /// Small puts and reads, while 250,000 keys with 1 KiB are overwritten and compacted until snapshot files are removed
    Snapshots,
    /// Memory of an empty server
    Idle,
    /// Writes to the disk under an idle Kubernetes control plane; needs --kubernetes and root
    Wear,
    /// Put 256 B to several members, 1 client at the leader
    #[value(name = "cluster-put-1")]
    ClusterPut1,
    /// The load of a control plane on several members: none, then one request of 1 KiB at a time
    ClusterLone,
    /// Put 256 B to several members, 100 clients at the leader
    #[value(name = "cluster-put-100")]
    ClusterPut100,
    /// Put 256 B to several members, 100 clients at a follower
    #[value(name = "follower-put-100")]
    FollowerPut100,
    /// Linearizable read of one key, 1 client at the leader of several members
    #[value(name = "cluster-range-1")]
    ClusterRange1,
    /// Linearizable read of one key, 1 client at a follower
    #[value(name = "follower-range-1")]
    FollowerRange1,
    /// Linearizable read of one key, 100 clients at the leader of several members
    ClusterRange,
    /// Linearizable read of one key, 100 clients at a follower
    FollowerRange,
    /// Put 1 KiB, 1536 streams on 6 connections at the leader, TLS with client certificates everywhere
    ClusterStreamsPut,
    /// Linearizable read of one of 100,000 keys with 1 KiB, with the same connections
    ClusterStreamsRange,
    /// Put 1 KiB, 1000 clients over 100 connections at the leader, TLS
    #[value(name = "cluster-tls-put-1000")]
    ClusterTlsPut1000,
    /// Linearizable read of the same key with 1 KiB, 1000 clients over 100 connections, TLS
    #[value(name = "cluster-tls-range-1000")]
    ClusterTlsRange1000,
    /// Put 1 KiB, 1 client at the leader, TLS
    #[value(name = "cluster-tls-put-1")]
    ClusterTlsPut1,
    /// The row kubernetes at the leader of several members
    ClusterKubernetes,
    /// Every fsync of every member takes 20 ms longer: put, 1 client
    ClusterSlowDisk,
}

impl Row {
    /// Returns the name that the command line has for the row.
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
    }

    /// True if the row needs several members.
    pub(crate) fn needs_cluster(self) -> bool {
        let name = self.name();
        name.starts_with("cluster-") || name.starts_with("follower-")
    }

    pub(crate) fn always_has_tls(self) -> bool {
        matches!(
            self,
            Self::ClusterStreamsPut
                | Self::ClusterStreamsRange
                | Self::ClusterTlsPut1
                | Self::ClusterTlsPut1000
                | Self::ClusterTlsRange1000
        )
    }

    /// True if a quick run has a tenth of the row's data, or does not reach its steady state.
    pub(crate) fn is_large(self) -> bool {
        matches!(
            self,
            Self::Keys
                | Self::Bulk
                | Self::LargeReads
                | Self::Resume
                | Self::Compaction
                | Self::LeaseEnd
                | Self::LargeResponses
                | Self::Defragment
                | Self::Snapshots
                | Self::Wear
        )
    }
}
