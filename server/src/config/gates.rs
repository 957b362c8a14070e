//! etcd's feature gates: most of them switch something that kvd always or never does.

use std::net::IpAddr;

use super::{Url, suggest, value};

/// Effect of switching a gate on.
enum Effect {
    /// No effect, for this reason.
    None(&'static str),
    /// The gate is read by its name, through [`is_switched`].
    Used,
}

pub(super) const LEASE_CHECKPOINTS: &str = "kvd always replicates the remaining TTL of long leases";
pub(super) const NO_READ_BUFFER: &str = "kvd's reads do not copy a buffer";

const GATES: &[(&str, Effect)] = &[
    ("AllAlpha", Effect::None("kvd has no alpha features")),
    ("AllBeta", Effect::None("kvd has no beta features")),
    ("CompactHashCheck", Effect::Used),
    ("FastLeaseKeepAlive", Effect::None("a keepalive always waits for committed entries")),
    ("InitialCorruptCheck", Effect::Used),
    ("LeaseCheckpoint", Effect::None(LEASE_CHECKPOINTS)),
    ("LeaseCheckpointPersist", Effect::None(LEASE_CHECKPOINTS)),
    ("PriorityRequest", Effect::None("lease revocations never wait behind large writes")),
    ("SetMemberLocalAddr", Effect::Used),
    ("StopGRPCServiceOnDefrag", Effect::Used),
    ("TxnModeWriteWithSharedBuffer", Effect::None(NO_READ_BUFFER)),
];

/// Former options that etcd replaced by gates, each with its gate.
pub const FORMER_OPTIONS: &[(&str, &str)] = &[
    ("experimental-compact-hash-check-enabled", "CompactHashCheck"),
    ("experimental-enable-lease-checkpoint", "LeaseCheckpoint"),
    ("experimental-enable-lease-checkpoint-persist", "LeaseCheckpointPersist"),
    ("experimental-initial-corrupt-check", "InitialCorruptCheck"),
    ("experimental-stop-grpc-service-on-defrag", "StopGRPCServiceOnDefrag"),
    ("experimental-txn-mode-write-with-shared-buffer", "TxnModeWriteWithSharedBuffer"),
];

/// True if the text switches this gate on or off.
pub fn sets_gate(text: &str, gate: &str) -> bool {
    value::list(text).any(|word| word.split('=').next().is_some_and(|name| name.trim() == gate))
}

/// Checks the text. Returns a note for each gate that is switched on without effect.
pub fn parse(text: &str) -> Result<Vec<String>, String> {
    let mut notes = Vec::new();
    for word in value::list(text) {
        let (name, on) = word
            .split_once('=')
            .ok_or_else(|| format!("\"{word}\" must have the form Gate=true or Gate=false"))?;
        let on = value::boolean(on.trim()).map_err(|why| format!("the gate {name} {why}"))?;
        let name = name.trim();
        let known = GATES.iter().find(|(gate, _)| *gate == name);
        match known.map(|(_, effect)| effect) {
            Some(Effect::None(why)) if on => {
                notes.push(format!("the feature gate {name} has no effect: {why}"));
            }
            Some(_) => {}
            None => return Err(unknown(name)),
        }
    }
    Ok(notes)
}

/// True if the text, which must be valid, sets the gate to `on`. Of several settings the last one
/// counts.
pub fn is_switched(text: &str, gate: &str, on: bool) -> bool {
    let words = value::list(text).filter_map(|word| word.split_once('='));
    let switched = words.filter(|(name, _)| name.trim() == gate).last();
    switched.is_some_and(|(_, value)| value::boolean(value.trim()) == Ok(on))
}

/// True if this member is to connect to the others from an address that it advertises.
pub(super) fn wants_local_ip(text: &str) -> bool {
    is_switched(text, "SetMemberLocalAddr", true)
}

/// Returns the address from which this member is to connect to the others: as in etcd, the first
/// advertised one that other machines can reach.
pub(super) fn local_ip(text: &str, advertised: &[Url]) -> Option<IpAddr> {
    let mut ips = advertised.iter().filter_map(|url| url.host().parse::<IpAddr>().ok());
    ips.find(|ip| !ip.is_loopback() && !ip.is_unspecified()).filter(|_| wants_local_ip(text))
}

/// Warning if there is no such address.
pub(super) const NO_LOCAL_IP: &str = "--feature-gates: SetMemberLocalAddr has no effect, because no URL \
    of --initial-advertise-peer-urls has an IP address that other machines can reach";

fn unknown(name: &str) -> String {
    match suggest::nearest(name, GATES.iter().map(|(gate, _)| *gate)) {
        Some(gate) => format!("there is no gate \"{name}\", did you mean {gate}?"),
        None => format!("there is no gate \"{name}\""),
    }
}
