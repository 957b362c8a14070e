//! Server of the peer port: the gRPC services for consensus, and the HTTP pages that members read
//! before they take part in it.

use std::sync::Arc;

use http::{Request, StatusCode};
use proto::peer::peer_server::PeerServer;
use proto::peer::reads_server::ReadsServer;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tonic::codegen::Service;

use super::channel::member_of;
use super::pages::PeerPages;
use super::service::PeerService;
use crate::limits;
use crate::net::browser;
use crate::net::connection::{
    self, AcceptedConnection, ConnectionHandler, ConnectionInfo, ConnectionOptions,
};
use crate::net::incoming::Incoming;
use crate::net::metered::TrafficMeter;
use crate::net::page::{Answer, page};
use crate::raft::read::ReadService;
use crate::storage::store_handle::StoreHandle;
use crate::telemetry::metrics::METRICS;

/// Services on the peer port. Clones share them.
#[derive(Clone)]
pub struct PeerServices {
    peer: PeerServer<PeerService>,
    reads: ReadsServer<ReadService>,
    pages: PeerPages,
    store_handle: Arc<StoreHandle>,
}

impl PeerServices {
    pub fn new(service: PeerService, reads: ReadService, pages: PeerPages) -> PeerServices {
        let store_handle = service.store_handle();
        let peer = PeerServer::new(service)
            .max_decoding_message_size(limits::PEER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(usize::MAX);
        PeerServices { peer, reads: ReadsServer::new(reads), pages, store_handle }
    }
}

impl ConnectionHandler for PeerServices {
    fn serve(&self, request: Request<Incoming>, info: &ConnectionInfo) -> Answer {
        if browser::is_from_page(request.headers()) {
            let text = "this port is for members, and serves no web page\n".to_owned();
            let refused = page(StatusCode::FORBIDDEN, "text/plain; charset=utf-8", text);
            return Box::pin(std::future::ready(Ok(refused)));
        }
        if !info.meter.is_known()
            && let Some(member) = member_of(request.headers())
            && self.store_handle.load().is_member(member)
        {
            info.meter.set_counter(|| &METRICS.raft.peer(member).traffic);
        }
        match request.uri().path().rsplit_once('/') {
            Some(("/kvd.peer.Peer", _)) => self.peer.clone().call(request),
            Some(("/kvd.peer.Reads", _)) => self.reads.clone().call(request),
            _ => self.pages.answer(&request),
        }
    }

    fn meter() -> TrafficMeter {
        TrafficMeter::default()
    }
}

/// Serves accepted connections of peers until `stop` is set.
pub fn open(
    services: PeerServices,
    connections: mpsc::UnboundedReceiver<AcceptedConnection>,
    options: ConnectionOptions,
    stop: watch::Receiver<bool>,
) -> JoinHandle<()> {
    tokio::spawn(connection::serve(connections, services, options, stop))
}
