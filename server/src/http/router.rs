//! Sends each request of a client to a gRPC service or to a page.
//!
//! One port serves gRPC over HTTP/2 and plain HTTP/1. The content type of the request decides.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::{HeaderMap, Request};

use super::deadline;
use super::pages::Pages;
use super::services::{Services, error_response};
use crate::api::status;
use crate::limits;
use crate::memory::{self, TooManyRequests};
use crate::net::connection::{
    AboveStreamLimit, ConnectionHandler, ConnectionInfo, ServedProtocols,
};
use crate::net::incoming::Incoming;
use crate::net::metered::TrafficMeter;
use crate::net::page::{Answer, ready};
use crate::net::tls::Device;
use crate::telemetry::metrics::METRICS;

/// The services and pages of one runtime. Cloning shares them.
#[derive(Clone)]
pub struct Router {
    pub services: Services,
    pub pages: Arc<Pages>,
}

impl ConnectionHandler for Router {
    fn serve(&self, mut request: Request<Incoming>, info: &ConnectionInfo) -> Answer {
        if let Some(refused) = self.pages.access.check_origin(&request, info) {
            return ready(refused);
        }
        if let Some(device) = info.device() {
            request.extensions_mut().insert(device.clone());
        }
        request.extensions_mut().insert(info.origin());
        let serves_grpc =
            matches!(info.listener_config.protocols, ServedProtocols::All | ServedProtocols::Grpc);
        if !serves_grpc || !is_grpc(request.headers()) {
            return self.pages.respond(&self.services, request, info);
        }
        info.meter.set_counter(|| &METRICS.clients);
        if request.extensions().get::<AboveStreamLimit>().is_some() {
            return error_response(TooManyRequests.into());
        }
        if request.method() != http::Method::POST {
            let mut refusal = status::not_post(request.method()).into_http();
            *refusal.status_mut() = http::StatusCode::METHOD_NOT_ALLOWED;
            return ready(refusal);
        }
        if deadline::is_over(request.headers()) {
            return error_response(deadline::deadline_exceeded());
        }
        if let Err(exhausted) = count_headers(&mut request) {
            return error_response(exhausted.into());
        }
        if let Some(name) = self.services.common_name(info) {
            request.extensions_mut().insert(name);
        }
        if let Some(address) = info.local_address {
            request.extensions_mut().insert(address);
        }
        self.services.call_from_connection(request)
    }

    fn look_up_device(&self, device: Arc<Device>) -> BoxFuture<'static, ()> {
        let replica = self.services.replica.clone();
        Box::pin(async move {
            if replica.wait_replayed().await
                && replica.authorizer().device_record(&device).is_none()
            {
                // Another member may have issued it a moment ago. Without a leader, it stays unknown.
                let _ = replica.read_barrier().await;
            }
        })
    }

    fn wait_revoked(&self, device: Arc<Device>) -> BoxFuture<'static, ()> {
        let replica = self.services.replica.clone();
        Box::pin(async move {
            if !replica.authorizer().is_valid(&device) {
                tokio::time::sleep(limits::REFUSED_DEVICE_TIMEOUT).await;
            }
            replica.authorizer().wait_revoked(&device).await;
        })
    }

    /// A connection counts as a client's from its first gRPC call on, not if it only requests pages.
    fn meter() -> TrafficMeter {
        TrafficMeter::default()
    }
}

fn is_grpc(headers: &HeaderMap) -> bool {
    headers
        .get(http::header::CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

/// Counts a large request head, such as one with a long token, until its call ends.
fn count_headers(request: &mut Request<Incoming>) -> Result<(), TooManyRequests> {
    /// Memory of a field in the map, without its name and value.
    const FIELD_BYTES: usize = 128;
    let fields = request.headers().iter();
    let bytes: usize =
        fields.map(|(name, value)| FIELD_BYTES + name.as_str().len() + value.len()).sum();
    if memory::counted(bytes) > 0 {
        let reservation = memory::WATCHERS.reservation();
        reservation.try_grow(bytes)?;
        request.extensions_mut().insert(reservation);
    }
    Ok(())
}
