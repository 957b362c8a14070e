//! Notifies systemd that the member is ready, is alive or stops. Other supervisors set no
//! `NOTIFY_SOCKET`, and then nothing is sent.

use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// Time by which systemd's start timeout is extended at a time.
const START_EXTENSION: Duration = Duration::from_secs(30);

/// Sends notifications to the service manager, if there is one.
pub struct ServiceManager {
    socket: Option<(UnixDatagram, SocketAddr)>,
    /// Interval of the watchdog notifications. `None`: the watchdog is off.
    watchdog_interval: Option<Duration>,
}

impl ServiceManager {
    /// Reads the socket and the watchdog interval from the environment.
    pub fn from_environment() -> ServiceManager {
        let socket = std::env::var("NOTIFY_SOCKET").ok().and_then(|path| match open(&path) {
            Ok(socket) => Some(socket),
            Err(error) => {
                tracing::warn!(
                    "cannot use NOTIFY_SOCKET {path} ({error}): systemd is not notified"
                );
                None
            }
        });
        let number = |name| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
        let is_for_this_process =
            number("WATCHDOG_PID").is_none_or(|pid| pid == u64::from(std::process::id()));
        let timeout =
            number("WATCHDOG_USEC").filter(|_| is_for_this_process).map(Duration::from_micros);
        ServiceManager { socket, watchdog_interval: timeout.map(|timeout| timeout / 3) }
    }

    /// Waits until `done` is sent or dropped, without a time limit. Extends systemd's
    /// start timeout meanwhile, so that the start does not count as failed.
    pub async fn wait_for(&self, status: &str, mut done: oneshot::Receiver<()>) {
        loop {
            let microseconds = START_EXTENSION.as_micros();
            self.notify(&format!("EXTEND_TIMEOUT_USEC={microseconds}\nSTATUS={status}"));
            if tokio::time::timeout(START_EXTENSION / 3, &mut done).await.is_ok() {
                return;
            }
        }
    }

    pub fn ready(&self) {
        self.notify("READY=1\nSTATUS=serving clients");
    }

    pub fn stopping(&self) {
        self.notify("STOPPING=1");
    }

    /// Sends watchdog notifications as long as all `runtimes` run tasks: the raft runtime and those
    /// that serve clients. Disks are not checked, because a restart does not help against a slow disk.
    pub async fn watch(&self, runtimes: &[Handle]) {
        let Some(pause) = self.watchdog_interval.filter(|_| self.socket.is_some()) else {
            return std::future::pending().await;
        };
        loop {
            for runtime in runtimes {
                // This fails only on a runtime that is shutting down, which is not stuck.
                let _ = runtime.spawn(async {}).await;
            }
            self.notify("WATCHDOG=1");
            tokio::time::sleep(pause).await;
        }
    }

    fn notify(&self, what: &str) {
        if let Some((socket, manager)) = &self.socket
            && let Err(error) = socket.send_to_addr(what.as_bytes(), manager)
        {
            tracing::debug!("cannot notify systemd of {what:?}: {error}");
        }
    }
}

fn open(path: &str) -> std::io::Result<(UnixDatagram, SocketAddr)> {
    let manager = match path.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(path)?,
    };
    Ok((UnixDatagram::unbound()?, manager))
}
