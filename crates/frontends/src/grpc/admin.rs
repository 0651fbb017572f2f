//! The interface to the administrative services, which are in `duramen-admin`. Their calls pass the same dispatcher and
//! the same table of permissions (`methods.rs`) as all others.

use super::RpcLimits;
use crate::backend::Backend;
use crate::net::drain::Drain;
use http::{Request, Response};
use std::convert::Infallible;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::Service;
use tower::util::BoxCloneSyncService;

/// Builds the administrative services of a port.
pub trait AdminServices: Send + Sync {
    /// Returns the services that this node has. Their endless streams end when `drain` begins.
    fn services(&self, backend: &Backend, limits: &RpcLimits, drain: &Drain) -> Vec<BoxedService>;
}

/// A gRPC service without its type. Its code, including tonic's, is compiled in the crate that boxes it.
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
