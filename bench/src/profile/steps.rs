//! Attributes a sample to a step of a request, by its thread and the modules in its call stack.
//!
//! Code that no rule names, such as copying, allocation and most of the kernel, counts for its
//! caller. So does a function that the compiler has inlined.

/// Steps in the order of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    Network,
    Tls,
    Http2,
    Decode,
    Raft,
    PeerTraffic,
    Log,
    Apply,
    Index,
    ReadValues,
    Encode,
    Watch,
    Checkpoint,
    Compaction,
    Snapshot,
    Startup,
    Metrics,
    Scheduling,
    Other,
}

impl Step {
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Network => "network (clients)",
            Self::Tls => "TLS (clients)",
            Self::Http2 => "HTTP/2 (clients)",
            Self::Decode => "decode, checks, API",
            Self::Raft => "raft",
            Self::PeerTraffic => "peer traffic",
            Self::Log => "log",
            Self::Apply => "apply",
            Self::Index => "index",
            Self::ReadValues => "reading values",
            Self::Encode => "encode",
            Self::Watch => "watch",
            Self::Checkpoint => "checkpoint",
            Self::Compaction => "compaction",
            Self::Snapshot => "snapshot",
            Self::Startup => "startup",
            Self::Metrics => "metrics",
            Self::Scheduling => "scheduling, wake-ups",
            Self::Other => "other",
        }
    }
}

/// A step, a module, and the beginnings of the names in that module that belong to the step.
type Rule = (Step, &'static str, &'static [&'static str]);

/// Modules that count with everything that they call.
const WITH_CALLEES: &[Rule] = &[
    (Step::Snapshot, "", &["store::snapshot", "server::storage::snapshots"]),
    (Step::Checkpoint, "store::mvcc::", &["checkpoint"]),
    (Step::Startup, "store::", &["boot", "mvcc::open"]),
    (Step::Watch, "", &["server::watch", "store::mvcc::history"]),
];

/// The same on the maintenance thread only, because reads pin their revision in these modules.
const OF_MAINTENANCE: &[Rule] = &[(
    Step::Compaction,
    "store::",
    &["mvcc::compact", "mvcc::backlog", "engine::value_files::merge"],
)];

/// Threads with one job.
const THREADS: &[Rule] = &[
    (Step::Log, "kvd-", &["log"]),
    (Step::Snapshot, "kvd-", &["snapshot"]),
    (Step::Checkpoint, "", &["kvd-keeper", "kvd-sled", "sled"]),
];

/// For all other samples the innermost frame that has a rule decides, by the first such rule.
const MODULES: &[Rule] = &[
    (Step::Network, "", &["tcp_", "sock_", "tokio::net", "mio::net", "std::net"]),
    (
        Step::Tls,
        "",
        &["rustls::", "tokio_rustls::", "ring::", "ring_core_", "_aesni_", "server::net::tls"],
    ),
    (Step::Http2, "", &["server::net", "h2::", "hyper::", "hyper_util::"]),
    (
        Step::PeerTraffic,
        "server::raft::",
        &["peer", "network", "replication", "service", "wire", "forward"],
    ),
    (Step::Log, "", &["store::wal", "server::raft::log::"]),
    (Step::Apply, "server::raft::", &["state_machine"]),
    (Step::Apply, "store::mvcc::", &["apply", "write", "txn", "compare", "leases"]),
    (Step::Index, "store::mvcc::", &["index", "leaf", "slot"]),
    (
        Step::ReadValues,
        "store::",
        &["engine", "mvcc::range", "mvcc::read", "mvcc::scan", "mvcc::stream"],
    ),
    (Step::Raft, "", &["openraft", "server::raft", "server::consensus"]),
    (Step::Watch, "server::api::", &["watch"]),
    (Step::Decode, "server::", &["api", "http", "auth", "replica"]),
    (Step::Decode, "", &["store::mvcc::check", "tonic::"]),
    (Step::Metrics, "server::", &["telemetry"]),
    (Step::Scheduling, "", &["tokio::runtime", "mio::", "do_futex", "do_epoll_wait", "eventfd_"]),
];

/// Returns the step of a sample. `stack` has the innermost function first.
pub(super) fn of_sample(thread: &str, stack: &[String]) -> Step {
    let of_thread = if thread == "kvd-keeper" { OF_MAINTENANCE } else { &[] };
    let with_callees =
        stack.iter().find_map(|name| find(WITH_CALLEES, name).or_else(|| find(of_thread, name)));
    if let Some(step) = with_callees.or_else(|| find(THREADS, thread)) {
        return step;
    }
    let step_at = |(depth, function): (usize, &String)| Some((depth, find(MODULES, function)?));
    let Some((depth, step)) = stack.iter().enumerate().find_map(step_at) else {
        return Step::Other;
    };
    let serves_peers = thread.starts_with("kvd-raft") || thread.starts_with("kvd-peer");
    let encodes = |function: &String| function.contains("prost::") && function.contains("::encode");
    match step {
        Step::Network | Step::Tls | Step::Http2 | Step::Decode if serves_peers => Step::PeerTraffic,
        Step::Http2 | Step::Decode if stack[..=depth].iter().any(encodes) => Step::Encode,
        step => step,
    }
}

fn find(rules: &[Rule], name: &str) -> Option<Step> {
    // A method of a trait, `<Type as Trait>::method`, belongs to the module of its type.
    let path = name.trim_start_matches("_$LT$").trim_start_matches(['<', '&']);
    let matches = |(_, module, names): &&Rule| {
        path.strip_prefix(module)
            .is_some_and(|rest| names.iter().any(|name| rest.starts_with(name)))
    };
    rules.iter().find(matches).map(|rule| rule.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(thread: &str, stack: &str) -> Step {
        of_sample(thread, &stack.split(';').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn the_innermost_known_module_decides() {
        let stack = "memcmp;<store::mvcc::leaf::A as B>::c;store::mvcc::apply::d";
        assert_eq!(step("kvd-raft", stack), Step::Index);
        assert_eq!(step("kvd-grpc", "alloc::string::a;server::api::b"), Step::Decode);
        assert_eq!(step("kvd-grpc", "prost::Message::encode;server::api::b"), Step::Encode);
        assert_eq!(step("kvd-grpc", "memcpy"), Step::Other);
    }

    #[test]
    fn background_work_counts_with_its_callees() {
        assert_eq!(
            step("kvd-keeper", "store::engine::a;store::mvcc::compact::b"),
            Step::Compaction
        );
        assert_eq!(step("kvd-keeper", "store::engine::a"), Step::Checkpoint);
        assert_eq!(step("kvd-grpc", "store::mvcc::compact::a;store::engine::b"), Step::ReadValues);
    }

    #[test]
    fn connections_of_the_raft_thread_are_peer_traffic() {
        assert_eq!(step("kvd-grpc", "tcp_sendmsg;rustls::a"), Step::Network);
        assert_eq!(step("kvd-raft", "tcp_sendmsg;rustls::a"), Step::PeerTraffic);
    }
}
