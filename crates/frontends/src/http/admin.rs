//! The interface to the administrative routes, which are in `duramen-admin`. Their requests go through the same
//! permission check (`auth.rs`) as all other requests.

use super::HttpLimits;
use crate::backend::FrontendDependencies;
use axum::Router;
use axum::extract::Request;
use axum::response::Response;

/// The administrative part of the HTTP port.
pub trait AdminRoutes: Send + Sync {
    /// Returns the routes. The router's fallback responds to all paths that the port has no route for.
    fn router(&self, backend: &FrontendDependencies, limits: &HttpLimits) -> Router;

    /// Returns the web console's static file for a request to `/` or below `/console/`, if there is one. These files
    /// are served without authentication.
    fn console_file(&self, request: &Request) -> Option<Response>;
}
