//! `grpc.health.v1.Health`: whether the node serves, as a whole and by the names of its services.

use super::{Answer, Answers};
use crate::net::drain::Drain;
use duramen_api::readiness::Readiness;
use std::pin::pin;
use std::time::Duration;
use tokio_stream::StreamExt;
use tonic::{Code, Request, Response};
use tonic_health::ServingStatus;
use tonic_health::pb::health_check_response::ServingStatus as Serving;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use tonic_health::server::{HealthReporter, HealthService};

/// How often the health service checks the node's readiness.
const INTERVAL: Duration = Duration::from_millis(500);

/// Sets what the gRPC health service reports. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct HealthSwitch(HealthReporter);

impl HealthSwitch {
    /// Reports the node's readiness, for the node and for these services.
    /// A degraded node serves. Once the drain begins, they do not serve.
    pub(super) async fn follow(
        &self,
        services: &[&'static str],
        readiness: &dyn Readiness,
        drain: Drain,
    ) {
        let mut drained = pin!(drain.begun());
        let mut last_sent = None;
        loop {
            let serving = readiness.is_ready();
            // Only on a change: each call notifies the clients that watch.
            if last_sent != Some(serving) {
                self.set(services, serving).await;
                last_sent = Some(serving);
            }
            tokio::select! {
                () = &mut drained => return self.set(services, false).await,
                () = tokio::time::sleep(INTERVAL) => {}
            }
        }
    }

    async fn set(&self, services: &[&'static str], serving: bool) {
        let status = if serving { ServingStatus::Serving } else { ServingStatus::NotServing };
        // The empty name means the node as a whole.
        for service in services.iter().chain([&""]) {
            self.0.set_service_status(service, status).await;
        }
    }

    /// The gRPC health service.
    pub(super) fn service(&self) -> HealthServer<impl Health + use<>> {
        HealthServer::new(HealthWatch(HealthService::from_health_reporter(self.0.clone())))
    }
}

/// Wraps the library's service, which ends a watch of an unknown service. The protocol
/// requires the answer SERVICE_UNKNOWN and an open call: clients retry when a watch ends.
struct HealthWatch(HealthService);

#[tonic::async_trait]
impl Health for HealthWatch {
    type WatchStream = Answers<HealthCheckResponse>;

    async fn check(&self, request: Request<HealthCheckRequest>) -> Answer<HealthCheckResponse> {
        self.0.check(request).await
    }

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Answer<Self::WatchStream> {
        match self.0.watch(request).await {
            Ok(known) => Ok(known.map(|statuses| Box::pin(statuses) as Self::WatchStream)),
            Err(status) if status.code() == Code::NotFound => {
                let unknown = HealthCheckResponse { status: Serving::ServiceUnknown as i32 };
                let statuses = tokio_stream::once(Ok(unknown)).chain(tokio_stream::pending());
                Ok(Response::new(Box::pin(statuses)))
            }
            Err(status) => Err(status),
        }
    }
}
