//! What `undelete --apply` does while deletions are under way: it waits, and keeps looking for endangered volumes.

use std::time::{Duration, Instant};

use kube::Detail;
use kube::resources::counted;
use kube::undelete::{Terminating, name_some};
use proto::KeyValue;

use super::findings::read_present;
use super::show::name_of;
use super::volume_guard::VolumeGuard;
use crate::failure::Failure;
use crate::operations::kube::store::{Decoder, Source};
use crate::print;

const UID: &str = "/metadata/uid";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Returns when the objects are gone, when a deletion is called off, or at the deadline.
pub(super) async fn until_gone(
    terminating: &[Terminating],
    guard: &mut VolumeGuard<'_>,
    deadline: Instant,
    source: &mut Source,
    decoder: &Decoder,
) -> Result<(), Failure> {
    for Terminating { object, .. } in terminating {
        let reasons = object.waits_for();
        if !reasons.is_empty() {
            print::kvctl_note(&format!("{} waits: {reasons}", name_of(object)));
        }
    }

    let mut left: Vec<_> = terminating.iter().collect();
    let mut next_progress = Instant::now();
    while !left.is_empty() && Instant::now() < deadline {
        if Instant::now() >= next_progress {
            next_progress = Instant::now() + PROGRESS_INTERVAL;
            let names: Vec<_> = left.iter().map(|it| it.object.full_name()).collect();
            print::kvctl_note(&format!(
                "waiting up to {:.0} s for {} to terminate: {}",
                deadline.saturating_duration_since(Instant::now()).as_secs_f64(),
                counted(left.len(), "object"),
                name_some(&names)
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        guard.check(source).await?;
        left = remaining(left, source, decoder).await?;
    }
    Ok(())
}

async fn remaining<'t>(
    objects: Vec<&'t Terminating>,
    source: &mut Source,
    decoder: &Decoder,
) -> Result<Vec<&'t Terminating>, Failure> {
    let key_of = |it: &&Terminating| KeyValue {
        key: decoder.key(&it.path).key.into(),
        ..KeyValue::default()
    };
    let present = read_present(source, objects.iter().map(key_of)).await?;

    let mut remaining = Vec::new();
    for (awaited, kv) in objects.into_iter().zip(present) {
        let Some(kv) = kv else { continue };
        let present = decoder.require(&kv, Detail::Metadata)?;
        // A controller may have created another object of this name since the last look.
        if present.text(UID) != awaited.object.text(UID) {
            continue;
        }
        if awaited.object.is_terminating() && !present.is_terminating() {
            // Its deletion was called off, so its dependents may stay as well. The next plan will tell.
            return Ok(Vec::new());
        }
        remaining.push(awaited);
    }
    Ok(remaining)
}
