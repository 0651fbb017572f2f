//! The administrative routes of the HTTP port. Start with `AdminRouteDependencies`, which builds the router. Their OpenAPI
//! description is in `http/openapi/` of `duramen-frontends`.

mod directory;
mod faults;
mod observe;
mod reports;
mod schemas;

pub use reports::{NodeReportKind, NodeReportSource};

use crate::console;
use crate::schemas::SchemaRegistry;
use axum::Router;
use axum::extract::Request;
use axum::response::Response;
use axum::routing::{get, post};
use duramen_api::directory::DirectoryApi;
use duramen_frontends::backend::FrontendDependencies;
use duramen_frontends::http::{AdminRoutes, HttpLimits, RouteTable, router_of};
use std::sync::Arc;

/// The node components that the administrative routes are built from.
#[derive(Default)]
pub struct AdminRouteDependencies {
    /// The service directory, if the node has one.
    pub directory: Option<Arc<dyn DirectoryApi>>,
    /// The schema registry, if the node has one.
    pub schemas: Option<Arc<SchemaRegistry>>,
    /// Generates the reports on settings, crashes and registered services. `None` if the port does not serve them.
    pub reports: Option<Arc<dyn NodeReportSource>>,
}

/// The state that the handlers share.
struct AdminHttpState {
    backend: FrontendDependencies,
    limits: HttpLimits,
    directory: Option<Arc<dyn DirectoryApi>>,
    schemas: Option<Arc<SchemaRegistry>>,
    reports: Option<Arc<dyn NodeReportSource>>,
}

/// Returns the paths of the administrative routes.
pub fn route_paths() -> Vec<&'static str> {
    routes().into_iter().map(|(path, _)| path).collect()
}

fn routes() -> RouteTable<AdminHttpState> {
    vec![
        ("/v1/services", post(directory::register).delete(directory::deregister)),
        ("/v1/faults", get(faults::list).post(faults::add).delete(faults::clear)),
        ("/observe/tree", get(observe::tree)),
        ("/observe/explain", get(observe::explain)),
        ("/observe/alerts", get(observe::alerts)),
        ("/observe/{*report}", get(reports::serve)),
    ]
}

impl AdminRoutes for AdminRouteDependencies {
    fn router(&self, backend: &FrontendDependencies, limits: &HttpLimits) -> Router {
        let app = AdminHttpState {
            backend: backend.clone(),
            limits: limits.clone(),
            directory: self.directory.clone(),
            schemas: self.schemas.clone(),
            reports: self.reports.clone(),
        };
        router_of(routes()).fallback(schemas::serve_or_reject).with_state(Arc::new(app))
    }

    fn console_file(&self, request: &Request) -> Option<Response> {
        console::file(request)
    }
}

#[cfg(test)]
mod tests {
    use super::{directory, faults, observe};
    use duramen_frontends::http::fields::fields_of;
    use duramen_frontends::http::openapi::description;
    use std::collections::BTreeSet;

    #[test]
    fn described_bodies_have_the_fields_that_the_handlers_read() {
        let description = description();
        for (schema, fields) in [
            ("Registration", fields_of::<directory::RegisterServiceBody>()),
            ("Deregistration", fields_of::<directory::DeregisterServiceBody>()),
            ("NewFault", fields_of::<faults::AddFaultBody>()),
        ] {
            let described = description["components"]["schemas"][schema]["properties"].as_object();
            let described: BTreeSet<&str> = described.unwrap().keys().map(String::as_str).collect();
            let read: BTreeSet<&str> = fields.iter().copied().collect();
            assert_eq!(described, read, "{schema}");
        }
    }

    #[test]
    fn described_queries_have_the_parameters_that_the_handlers_read() {
        let description = description();
        for (path, fields) in [
            ("/observe/tree", fields_of::<observe::ActorTreeQueryParams>()),
            ("/observe/explain", fields_of::<observe::ExplainQueryParams>()),
        ] {
            let all = description["paths"][path]["get"]["parameters"].as_array().unwrap();
            let described = all.iter().filter(|one| one["in"] == "query");
            let described: BTreeSet<&str> =
                described.filter_map(|one| one["name"].as_str()).collect();
            let read: BTreeSet<&str> = fields.iter().copied().collect();
            assert_eq!(described, read, "{path}");
        }
    }
}
