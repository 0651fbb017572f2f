//! The interface to the administrative services, which are in `duramen-admin`. Their calls go through the same
//! dispatcher and permission table (`methods.rs`) as all other calls.

use super::RpcLimits;
use crate::backend::FrontendDependencies;
use duramen_net::drain::GracefulShutdownSignal;
use http::{Request, Response};
use std::convert::Infallible;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::Service;
use tower::util::BoxCloneSyncService;

/// Builds the administrative services of a port.
pub trait AdminServices: Send + Sync {
    /// Returns this node's administrative services. Their long-lived streams end when `drain` signals shutdown.
    fn services(
        &self,
        backend: &FrontendDependencies,
        limits: &RpcLimits,
        drain: &GracefulShutdownSignal,
    ) -> Vec<BoxedService>;
}

/// A type-erased gRPC service. Its code, including tonic's, is compiled in the crate that boxes it.
pub struct BoxedService {
    pub(super) name: &'static str,
    pub(super) service: BoxCloneSyncService<Request<Body>, Response<Body>, Infallible>,
}

impl BoxedService {
    /// Boxes a generated server.
    pub fn new<S>(service: S) -> Self
    where
        S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + NamedService,
        S: Clone + Send + Sync + 'static,
        S::Future: Send + 'static,
    {
        Self { name: S::NAME, service: BoxCloneSyncService::new(service) }
    }
}
