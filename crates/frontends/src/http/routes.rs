//! The table of the HTTP port's routes. A router cannot list its routes, so the tests of permissions and of the OpenAPI
//! description read this table, and that of `duramen-admin`.

use super::queue::{enqueue, inspect, namespaces, work};
use super::serve::HttpAppState;
use super::{error, health, keys, log_v1, openapi, records, request_metrics};
use axum::Router;
use axum::routing::{MethodRouter, any, get, post};
use std::sync::Arc;

/// Paths, each with its handlers, which share the state `S`.
pub type RouteTable<S> = Vec<(&'static str, MethodRouter<Arc<S>>)>;

/// Returns a router that serves a table's routes.
#[allow(clippy::disallowed_methods, reason = "the routes come from a table")]
pub fn router_of<S: Send + Sync + 'static>(table: RouteTable<S>) -> Router<Arc<S>> {
    table.into_iter().fold(Router::new(), |router, (path, handlers)| router.route(path, handlers))
}

/// Returns the paths of all routes but the administrative ones.
pub fn route_paths() -> Vec<&'static str> {
    table().into_iter().map(|(path, _)| path).collect()
}

pub(super) fn table() -> RouteTable<HttpAppState> {
    vec![
        ("/", any(log_v1::handle)),
        ("/metrics", get(request_metrics::metrics)),
        ("/livez", get(health::livez)),
        ("/readyz", get(health::readyz)),
        ("/openapi.json", get(openapi::serve)),
        ("/ns", get(namespaces::list).post(namespaces::create)),
        ("/ns/resize", post(namespaces::resize)),
        ("/ns/delete", post(namespaces::delete)),
        ("/message/enqueue", post(enqueue::enqueue)),
        ("/message/dequeue", post(work::dequeue)),
        ("/message/ack", post(work::ack)),
        ("/message/extend", post(work::extend)),
        ("/message/get", post(inspect::get_message)),
        ("/message/redrive", post(inspect::redrive_message)),
        ("/message/delete", post(inspect::delete_message)),
        ("/queue/stats", post(inspect::stats)),
        ("/queue/peek", post(inspect::peek)),
        ("/queue/list", post(inspect::list)),
        ("/queue/redrive", post(inspect::redrive)),
        ("/queue/purge", post(inspect::purge)),
        (
            "/v1/topics/{topic}/records",
            get(records::read).post(records::append).fallback(error::method_not_allowed),
        ),
        (
            "/v1/topics/{topic}/keys/{*key}",
            get(keys::get).put(keys::write).delete(keys::write).fallback(keys::method_not_allowed),
        ),
    ]
}
