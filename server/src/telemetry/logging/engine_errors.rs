//! Writes sled's errors to the member's log.
//!
//! sled aborts the process if its flush at closing fails, and reports the cause only through the
//! crate `log`. Its warnings are about routine events.

use log::{Level, Log, Metadata, Record};

struct EngineErrors;

pub(super) fn forward() {
    // This fails only if it was called before.
    let _ = log::set_logger(&EngineErrors);
    log::set_max_level(Level::Error.to_level_filter());
}

impl Log for EngineErrors {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.level() == Level::Error && metadata.target().starts_with(store::engine::LOG_TARGET)
    }

    fn log(&self, record: &Record<'_>) {
        if self.enabled(record.metadata()) {
            tracing::error!(error = %record.args(), "the engine reports an error");
        }
    }

    fn flush(&self) {}
}
