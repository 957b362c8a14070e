//! Wakes and stops the maintenance thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

/// Interval at which the maintenance thread checks sizes and free space. The check writes nothing.
pub const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(500);

/// Sending side, which wakes the maintenance thread.
#[derive(Clone)]
pub struct MaintenanceWaker {
    sender: Sender<MaintenanceSignal>,
    /// True while a signal is pending, so that no second one is sent.
    is_pending: Arc<AtomicBool>,
}

enum MaintenanceSignal {
    Wake,
    Stop,
}

impl MaintenanceWaker {
    pub fn new() -> (Self, MaintenanceSignals) {
        let (sender, receiver) = channel();
        let is_pending = Arc::new(AtomicBool::new(false));
        (
            Self { sender, is_pending: is_pending.clone() },
            MaintenanceSignals { receiver, is_pending },
        )
    }

    pub fn wake(&self) {
        if !self.is_pending.swap(true, Ordering::AcqRel) {
            // The thread ends only when the process stops.
            let _ = self.sender.send(MaintenanceSignal::Wake);
        }
    }

    pub fn stop(&self) {
        let _ = self.sender.send(MaintenanceSignal::Stop);
    }
}

/// Receiving side, in the maintenance thread.
pub struct MaintenanceSignals {
    receiver: Receiver<MaintenanceSignal>,
    is_pending: Arc<AtomicBool>,
}

impl MaintenanceSignals {
    /// Waits for a signal, but not longer than `timeout`. Returns false if the thread must end.
    pub fn wait(&self, timeout: Duration) -> bool {
        let signal = self.receiver.recv_timeout(timeout);
        self.is_pending.store(false, Ordering::Release);
        !matches!(signal, Ok(MaintenanceSignal::Stop) | Err(RecvTimeoutError::Disconnected))
    }
}
