//! Revisions that readers use. A compaction does not remove their rows.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

/// While a pin exists, compactions above its revision do not remove rows. It is taken under the
/// state's lock, so that no row is removed between the look-up in the index and the pin.
#[derive(Debug)]
pub struct Pin {
    revision: i64,
    pins: Arc<Pins>,
}

/// Pins keep compactions from removing rows that a reader still needs.
#[derive(Debug, Default)]
pub(crate) struct Pins(Mutex<BTreeMap<i64, usize>>);

impl Pins {
    pub(crate) fn pin(self: &Arc<Self>, revision: i64) -> Pin {
        *self.pins().entry(revision).or_default() += 1;
        Pin { revision, pins: self.clone() }
    }

    /// True if a compaction at `main` must wait.
    pub(super) fn any_below(&self, main: i64) -> bool {
        self.pins().first_key_value().is_some_and(|(pinned, _)| *pinned < main)
    }

    fn pins(&self) -> MutexGuard<'_, BTreeMap<i64, usize>> {
        self.0.lock().expect("no code panics while it holds this lock")
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut pins = self.pins.pins();
        if let Some(count) = pins.get_mut(&self.revision) {
            *count -= 1;
            if *count == 0 {
                pins.remove(&self.revision);
            }
        }
    }
}
