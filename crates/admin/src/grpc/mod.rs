//! The administrative gRPC services of `duramen.v1`. Start with `GrpcServices`, which builds all of them for the gRPC
//! port.

mod admin;
mod directory;
mod observe;
mod schemas;
mod transactions;

pub use admin::{AdminService, BackupAndRestoreApis};

use admin::{RecoveriesService, RestoresService};
use duramen_api::groups::GroupsApi;
use duramen_client::wire::pb::duramen::v1::admin_server::AdminServer;
use duramen_client::wire::pb::duramen::v1::manifests_server::ManifestsServer;
use duramen_client::wire::pb::duramen::v1::observe_server::ObserveServer;
use duramen_client::wire::pb::duramen::v1::placement_server::PlacementServer;
use duramen_client::wire::pb::duramen::v1::recoveries_server::RecoveriesServer;
use duramen_client::wire::pb::duramen::v1::restores_server::RestoresServer;
use duramen_client::wire::pb::duramen::v1::schemas_server::SchemasServer;
use duramen_client::wire::pb::duramen::v1::transactions_server::TransactionsServer;
use duramen_frontends::backend::FrontendDependencies;
use duramen_frontends::dns::DnsFaults;
use duramen_frontends::grpc::{AdminServices, BoxedService, RpcLimits};
use duramen_net::drain::GracefulShutdownSignal;
use observe::ObserveService;
use schemas::SchemasService;
use std::sync::Arc;
use transactions::TransactionsService;

/// The node components that the administrative services are built from.
pub struct GrpcServices {
    /// Administers the cluster.
    pub admin: AdminService,
    /// Access to the consumer groups, which is needed to restore their committed offsets along with a topic.
    pub groups: Arc<dyn GroupsApi>,
    /// The faults that tests have injected into the DNS port, or `None` if the node has no DNS port.
    pub dns_faults: Option<DnsFaults>,
}

impl AdminServices for GrpcServices {
    fn services(
        &self,
        backend: &FrontendDependencies,
        limits: &RpcLimits,
        drain: &GracefulShutdownSignal,
    ) -> Vec<BoxedService> {
        let restores =
            RestoresService { admin: self.admin.clone(), groups: Arc::clone(&self.groups) };
        let mut services = vec![
            BoxedService::new(AdminServer::new(self.admin.clone().with_drain(drain))),
            BoxedService::new(ManifestsServer::new(self.admin.clone())),
            BoxedService::new(PlacementServer::new(self.admin.clone())),
            BoxedService::new(RestoresServer::new(restores)),
            BoxedService::new(RecoveriesServer::new(RecoveriesService(self.admin.clone()))),
            BoxedService::new(SchemasServer::new(SchemasService::of(&self.admin))),
        ];
        if let Some(transactions) = TransactionsService::of(&self.admin) {
            services.push(BoxedService::new(TransactionsServer::new(transactions)));
        }
        if let Some(observer) = &backend.observer {
            let observe = ObserveService {
                observer: Arc::clone(observer),
                node: Arc::clone(&backend.node),
                clock: Arc::clone(&backend.clock),
                wait_max: limits.request_deadline,
                drain: drain.clone(),
                dns_faults: self.dns_faults.clone(),
                kafka_faults: backend.kafka_faults.clone(),
                quotas: backend.quotas.clone(),
            };
            services.push(BoxedService::new(ObserveServer::new(observe)));
        }
        services
    }
}
