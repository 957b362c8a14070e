//! Answers liveness probes, kvctl and the other members while a member waits for a takeover or for its
//! replacement.
//!
//! gRPC connections are accepted and left unanswered. Clients then prefer the members that do serve,
//! and do not lengthen their backoff as they would after many refusals.

use std::convert::Infallible;
use std::future::ready;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use base::panics::lock;
use client::health::{TAKEOVER_WAIT_PATH, TakeoverWait};
use http::{Request, Response, StatusCode, Uri};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use signal_hook::consts::{SIGINT, SIGTERM};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, oneshot};
use tonic::body::Body;

use crate::config::Config;
use crate::http::client_runtime::runtime;
use crate::http::request_filter::RequestFilter;
use crate::limits;
use crate::net::browser;
use crate::net::connection::{ConnectionInfo, ListenerConfig, ServedProtocols};
use crate::net::listen::Listener;
use crate::net::listeners::{BoundListeners, max_client_connections};
use crate::net::metered::TrafficMeter;
use crate::net::page::{TEXT, page};
use crate::net::tls::device::Fingerprint;
use crate::net::tls::{Stream, TlsContexts};
use crate::process::systemd::ServiceManager;

/// Time after which a connection is closed. gRPC clients give up after 20 s by default.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(30);

/// Serves on a thread of its own until it is dropped.
pub struct Lobby {
    pages: Arc<Pages>,
    thread: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
    exits_on_signal: Arc<AtomicBool>,
}

/// The contents that all listeners serve from.
struct Pages {
    /// One line for systemd and for `/health`.
    status: &'static str,
    for_peers: PeerPage,
    wait: Mutex<TakeoverWait>,
    filter: RequestFilter,
    valid_devices: Vec<Fingerprint>,
}

/// Returns the page at a URI of the peer port, if there is one.
pub type PeerPage = Box<dyn Fn(&Uri) -> Option<Response<Body>> + Send + Sync>;

/// A listener's settings.
#[derive(Clone)]
struct Door {
    config: Arc<ListenerConfig>,
    pages: Arc<Pages>,
    is_for_peers: bool,
}

impl Lobby {
    /// Of the certificates from `kvctl cert issue`, only `valid_devices` are served.
    pub fn open(
        status: &'static str,
        wait: TakeoverWait,
        for_peers: PeerPage,
        valid_devices: Vec<Fingerprint>,
        config: &Config,
        listeners: &BoundListeners,
        tls: &TlsContexts,
    ) -> io::Result<Self> {
        let filter = RequestFilter {
            hosts: config.http.host_whitelist.clone(),
            origins: config.http.cors.clone(),
        };
        let pages =
            Arc::new(Pages { status, for_peers, wait: Mutex::new(wait), filter, valid_devices });
        let runtime = runtime()?;
        let open = listeners.duplicate()?.configure(config, tls);
        for (sockets, is_for_peers, connections_max) in [
            (open.peers, true, limits::METRICS_CONNECTIONS_MAX),
            (open.metrics, false, limits::METRICS_CONNECTIONS_MAX),
            (open.clients, false, max_client_connections()),
        ] {
            let permits = Arc::new(Semaphore::new(connections_max));
            for (socket, config) in sockets {
                let _in_runtime = runtime.enter();
                let door = Door { config, pages: pages.clone(), is_for_peers };
                tokio::spawn(door.accept(socket.listen()?, permits.clone()));
            }
        }
        // The first process of a container ignores signals that it does not handle.
        let exits_on_signal = Arc::new(AtomicBool::new(true));
        for signal in [SIGTERM, SIGINT].into_iter().filter(|_| std::process::id() == 1) {
            signal_hook::flag::register_conditional_shutdown(signal, 0, exits_on_signal.clone())?;
        }
        let (stop, stopped) = oneshot::channel();
        let serve =
            move || runtime.block_on(ServiceManager::from_environment().wait_for(status, stopped));
        let thread = std::thread::Builder::new().name("kvd-lobby".into()).spawn(serve)?;
        Ok(Self { pages, thread: Some((stop, thread)), exits_on_signal })
    }

    pub fn set_wait(&self, wait: TakeoverWait) {
        *lock(&self.pages.wait) = wait;
    }
}

impl Drop for Lobby {
    fn drop(&mut self) {
        self.exits_on_signal.store(false, Ordering::Relaxed);
        if let Some((stop, thread)) = self.thread.take() {
            drop(stop);
            // A panic aborts the process.
            let _ = thread.join();
        }
    }
}

impl Door {
    async fn accept(self, listener: Listener, permits: Arc<Semaphore>) {
        while let Ok(permit) = permits.clone().acquire_owned().await {
            let Ok(stream) = listener.accept().await.and_then(TcpStream::from_std) else {
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            };
            let serving = tokio::time::timeout(CONNECTION_TIME_MAX, self.clone().serve(stream));
            tokio::spawn(async move { drop((serving.await, permit)) });
        }
    }

    async fn serve(self, stream: TcpStream) -> Option<()> {
        let from = stream.peer_addr().ok().map(crate::net::connection::canonical);
        let (mut stream, certificate) = match &self.config.tls {
            Some(tls) => {
                tls.accept_preferring_http1(stream, from, self.config.allows_plaintext).await?
            }
            None => (Stream::Plain(stream), None),
        };
        let info = ConnectionInfo {
            listener_config: self.config.clone(),
            is_tls: !matches!(stream, Stream::Plain(_)),
            certificate,
            remote_address: from.map(|address| address.ip()),
            meter: TrafficMeter::default(),
            local_address: None,
        };
        let service = service_fn(|request| {
            let response =
                self.refusal(&request, &info).unwrap_or_else(|| self.answer(request.uri()));
            ready(Ok::<_, Infallible>(response))
        });
        let mut http1 = http1::Builder::new();
        let served =
            http1.keep_alive(false).serve_connection(TokioIo::new(&mut stream), service).await;
        if served.is_err_and(|error| error.is_parse()) {
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.ok()?;
        }
        Some(())
    }

    /// Makes the checks of a running member.
    fn refusal<B>(&self, request: &Request<B>, info: &ConnectionInfo) -> Option<Response<Body>> {
        let forbidden = |text: &str| Some(page(StatusCode::FORBIDDEN, TEXT, format!("{text}\n")));
        if self.is_for_peers {
            let is_stranger = browser::is_from_page(request.headers()) || info.device().is_some();
            return if is_stranger { forbidden("this port is for members") } else { None };
        }
        if info
            .device()
            .is_some_and(|device| !self.pages.valid_devices.contains(&device.fingerprint))
        {
            return forbidden("this certificate is revoked, or this member does not know it");
        }
        let filter = &self.pages.filter;
        filter.check_origin(request, info).or_else(|| filter.check_host(request, info))
    }

    fn answer(&self, uri: &Uri) -> Response<Body> {
        if self.is_for_peers
            && let Some(page) = (self.pages.for_peers)(uri)
        {
            return page;
        }
        let waiting = self.pages.status;
        let is_serializable =
            uri.query().is_some_and(|it| it.split('&').any(|it| it == "serializable=true"));
        let json = |status, text: String| page(status, "application/json", text);
        match (uri.path(), self.is_for_peers) {
            (TAKEOVER_WAIT_PATH, false) if self.config.protocols != ServedProtocols::Metrics => {
                let wait = serde_json::to_string(&*lock(&self.pages.wait));
                json(StatusCode::OK, wait.expect("it is plain text"))
            }
            ("/livez", false) => page(StatusCode::OK, TEXT, "ok\n".to_owned()),
            ("/health", false) if is_serializable => {
                json(StatusCode::OK, r#"{"health":"true","reason":""}"#.to_owned())
            }
            ("/health", false) => json(
                StatusCode::SERVICE_UNAVAILABLE,
                format!(r#"{{"health":"false","reason":"{waiting}"}}"#),
            ),
            _ => page(StatusCode::SERVICE_UNAVAILABLE, TEXT, format!("{waiting}\n")),
        }
    }
}
