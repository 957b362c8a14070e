//! `grpc.health.v1.Health`: reports that this member serves, for tools that support gRPC and not etcd.
//!
//! As in etcd there is one service, without a name. It is healthy as long as the process accepts calls,
//! but with the gate `StopGRPCServiceOnDefrag` not during a defragmentation.

use std::pin::Pin;

use proto::healthpb::health_check_response::ServingStatus;
use proto::healthpb::health_server;
use proto::healthpb::{
    HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse,
};
use tokio::sync::watch;
use tokio_stream::{Stream, StreamExt};
use tonic::{Request, Response, Status};

use super::status;
use crate::consensus::Unavailable;

pub struct Health {
    /// True while clients should prefer other members. None: never.
    is_busy: Option<watch::Receiver<bool>>,
    stop: watch::Receiver<bool>,
}

impl Health {
    pub fn new(is_busy: Option<watch::Receiver<bool>>, stop: watch::Receiver<bool>) -> Self {
        Self { is_busy, stop }
    }

    fn current(&self) -> HealthCheckResponse {
        response(serving_status(self.is_busy.as_ref().is_some_and(|is_busy| *is_busy.borrow())))
    }

    /// Returns the status of a service, and then each change of it.
    fn statuses(&self, service: &str) -> Pin<Box<dyn Stream<Item = ServingStatus> + Send>> {
        let constant = |status| Box::pin(tokio_stream::once(status).chain(tokio_stream::pending()));
        match (service, &self.is_busy) {
            (ALL, Some(is_busy)) => Box::pin(values(is_busy.clone()).map(serving_status)),
            (ALL, None) => constant(ServingStatus::Serving),
            _ => constant(ServingStatus::ServiceUnknown),
        }
    }
}

/// Returns the value of a channel, and then the newest value after each change.
fn values(mut channel: watch::Receiver<bool>) -> impl Stream<Item = bool> {
    channel.mark_changed();
    futures_util::stream::unfold(channel, async |mut channel| {
        channel.changed().await.ok()?;
        let value = *channel.borrow_and_update();
        Some((value, channel))
    })
}

fn serving_status(is_busy: bool) -> ServingStatus {
    if is_busy { ServingStatus::NotServing } else { ServingStatus::Serving }
}

/// Name that stands for all services.
const ALL: &str = "";

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

#[tonic::async_trait]
impl health_server::Health for Health {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        match request.get_ref().service.as_str() {
            ALL => Ok(Response::new(self.current())),
            _ => Err(Status::not_found("unknown service")),
        }
    }

    async fn list(
        &self,
        _: Request<HealthListRequest>,
    ) -> Result<Response<HealthListResponse>, Status> {
        let statuses = [(ALL.to_owned(), self.current())].into();
        Ok(Response::new(HealthListResponse { statuses }))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    /// Sends the status and its changes, until this member stops.
    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let mut stop = self.stop.clone();
        let stopped = async move {
            // The sender is gone only when the process stops.
            let _ = stop.wait_for(|stop| *stop).await;
        };
        let statuses = self.statuses(&request.get_ref().service);
        let responses = futures_util::StreamExt::take_until(statuses, stopped);
        let last = tokio_stream::once(Err(status::unavailable(Unavailable::Stopped)));
        Ok(Response::new(Box::pin(responses.map(|status| Ok(response(status))).chain(last))))
    }
}
