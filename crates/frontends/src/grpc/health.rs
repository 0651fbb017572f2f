//! The `grpc.health.v1.Health` service, which reports the serving status of the node and of each named service.

use super::{GrpcResponseStream, GrpcResult};
use duramen_api::readiness::ReadinessReporter;
use duramen_client::wire::CAUGHT_UP_SERVICE;
use duramen_net::drain::GracefulShutdownSignal;
use futures_util::StreamExt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Code, Request, Response};
use tonic_health::ServingStatus;
use tonic_health::pb::health_check_response::ServingStatus as Serving;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use tonic_health::server::{HealthReporter, HealthService};

/// How often the health service checks the node's readiness.
const INTERVAL: Duration = Duration::from_millis(500);

/// A handle that sets the status that the gRPC health service reports. Clones share the status.
#[derive(Debug, Clone, Default)]
pub struct HealthStatusHandle(HealthReporter);

impl HealthStatusHandle {
    /// Keeps the status of the node and of `services` in sync with the node's readiness. A degraded node counts as
    /// serving. Once graceful shutdown begins, everything is reported as not serving.
    pub(super) async fn follow(
        &self,
        services: &[&'static str],
        readiness: &dyn ReadinessReporter,
        drain: GracefulShutdownSignal,
    ) {
        let mut drained = pin!(drain.begun());
        let mut last_sent = None;
        loop {
            let serving = readiness.is_ready();
            // Only update on a change, because each update notifies the watching clients.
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

    /// Returns the gRPC health service.
    pub(super) fn service(
        &self,
        readiness: Arc<dyn ReadinessReporter>,
        drain: GracefulShutdownSignal,
    ) -> HealthServer<impl Health + use<>> {
        let inner = HealthService::from_health_reporter(self.0.clone());
        HealthServer::new(SpecCompliantHealthService { inner, readiness, drain })
    }
}

/// Corrects how tonic's health service handles a `Watch` call for an unknown service. tonic ends the call, which makes
/// clients retry. The health protocol instead requires sending `SERVICE_UNKNOWN` and keeping the call open.
struct SpecCompliantHealthService {
    inner: HealthService,
    readiness: Arc<dyn ReadinessReporter>,
    drain: GracefulShutdownSignal,
}

#[tonic::async_trait]
impl Health for SpecCompliantHealthService {
    type WatchStream = GrpcResponseStream<HealthCheckResponse>;

    async fn check(&self, request: Request<HealthCheckRequest>) -> GrpcResult<HealthCheckResponse> {
        if request.get_ref().service != CAUGHT_UP_SERVICE {
            return self.inner.check(request).await;
        }
        let mut response = self.inner.check(Request::new(HealthCheckRequest::default())).await?;
        if self.readiness.check_caught_up().await.is_err() {
            response.get_mut().status = Serving::NotServing as i32;
        }
        Ok(response)
    }

    async fn watch(&self, request: Request<HealthCheckRequest>) -> GrpcResult<Self::WatchStream> {
        let only =
            |status: Serving| tokio_stream::once(Ok(HealthCheckResponse { status: status as i32 }));
        let statuses: Self::WatchStream = match self.inner.watch(request).await {
            Ok(known) => Box::pin(known.into_inner()),
            Err(status) if status.code() == Code::NotFound => {
                Box::pin(only(Serving::ServiceUnknown).chain(tokio_stream::pending()))
            }
            Err(status) => return Err(status),
        };
        // Graceful shutdown waits for open calls, so this one has to end.
        let statuses = statuses.take_until(self.drain.clone().begun());
        Ok(Response::new(Box::pin(statuses.chain(only(Serving::NotServing)))))
    }
}
