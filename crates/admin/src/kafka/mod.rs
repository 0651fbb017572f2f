//! Kafka's administrative requests. Start with `serve`, which dispatches them. The supported versions and the required
//! permission of each request are in `kafka/table.rs` of `duramen-frontends`.

mod acls;
mod configs;
mod create;
mod delete_records;
mod describe;
mod group_settings;
mod operators;
mod topics;
mod users;

pub use configs::imported_settings;
pub(crate) use configs::{native_name, native_settings, show_age, show_size};

use duramen_frontends::kafka::admin::{
    FatalRequestError, KafkaApiSpec, KafkaRequest, KafkaResponseFuture, KafkaSession,
};
use kafka_protocol::messages::ApiKey;

/// Dispatches an administrative request to its handler. The handler is called only once the node knows all topics and
/// the access policy, because these responses have no retriable error code that means "not known yet".
pub fn serve<'s>(
    session: &'s mut KafkaSession,
    request: KafkaRequest,
    api: &'static KafkaApiSpec,
) -> KafkaResponseFuture<'s> {
    macro_rules! typed {
        ($handler:path) => {
            Box::pin(async move {
                let decoded = api.decode(&request)?;
                session.client = request.client_id()?;
                session.version = request.version;
                session.wait_for_metadata().await?;
                let response = $handler(session, decoded).await;
                api.encode(&request, &response)
            })
        };
    }

    match api.key {
        ApiKey::DescribeUserScramCredentials => typed!(users::describe),
        ApiKey::AlterUserScramCredentials => typed!(users::alter),
        ApiKey::CreateTopics => typed!(create::create_topics),
        ApiKey::DeleteTopics => typed!(topics::delete_topics),
        ApiKey::DeleteRecords => typed!(delete_records::handle_delete_records),
        ApiKey::CreatePartitions => typed!(create::create_partitions),
        ApiKey::DescribeConfigs => typed!(describe::describe_configs),
        ApiKey::AlterConfigs => typed!(describe::alter_configs),
        ApiKey::IncrementalAlterConfigs => typed!(describe::incremental_alter_configs),
        ApiKey::DescribeCluster => typed!(describe::describe_cluster),
        ApiKey::DescribeAcls => typed!(acls::describe),
        ApiKey::CreateAcls => typed!(acls::create),
        ApiKey::DeleteAcls => typed!(acls::delete),
        ApiKey::DescribeLogDirs => typed!(operators::describe_log_dirs),
        ApiKey::ElectLeaders => typed!(operators::elect_leaders),
        ApiKey::ListPartitionReassignments => typed!(operators::list_reassignments),
        ApiKey::AlterPartitionReassignments => typed!(operators::alter_reassignments),
        ApiKey::DescribeQuorum => typed!(operators::describe_quorum),
        ApiKey::UpdateFeatures => typed!(operators::update_features),
        ApiKey::DescribeClientQuotas => typed!(operators::describe_quotas),
        ApiKey::AlterClientQuotas => typed!(operators::alter_quotas),
        ApiKey::ListConfigResources => typed!(describe::list_config_resources),
        key => {
            let error =
                FatalRequestError::Invalid(format!("{key:?} is not an administrative request"));
            Box::pin(std::future::ready(Err(error)))
        }
    }
}
