//! The table of the Kafka requests that the node serves. A new request type needs a handler and a row here.
//! `ApiVersions` lists the rows. The handlers of the rows with `admin::dispatch_admin` are in `duramen-admin`.

use super::decode::decode;
use super::fields::FatalRequestError;
use super::frame::{KafkaRequest, ResponseFrame};
use super::session::KafkaSession;
use super::{
    admin, faults, fetch, groups, metadata, offsets, produce, producer_id, sasl, share,
    topic_partitions, transactions, versions,
};
use bytes::BytesMut;
use duramen_metadata::access::Action;
use duramen_net::authenticator::RequiredAccess;
use duramen_observe::metrics::Protocol;
use kafka_protocol::messages::ApiKey;
use kafka_protocol::protocol::{Decodable, Encodable};
use std::future::ready;
use std::pin::Pin;

use KafkaApiHandler::{Pipelined, Sequential};
use RequiredAccess::{Authenticated, Nothing, Topic};

/// The future of a response. It yields `None` if the client expects no response.
pub type KafkaResponseFuture<'s> =
    Pin<Box<dyn Future<Output = Result<Option<ResponseFrame>, FatalRequestError>> + Send + 's>>;

/// The part of a request's work that must be done before the next request is read.
pub type RequestStartFuture<'s> =
    Pin<Box<dyn Future<Output = KafkaResponseFuture<'static>> + Send + 's>>;

/// A supported request type.
pub struct KafkaApiSpec {
    pub key: ApiKey,
    /// The oldest and the newest supported version.
    pub versions: (i16, i16),
    /// The first version that uses Kafka's flexible encoding, with compact lengths and tagged fields. See `fields.rs`.
    pub flexible_from: i16,
    /// The permission that the caller needs, checked before anything else is done.
    pub needed: RequiredAccess,
    pub serve: KafkaApiHandler,
}

/// The handler of a Kafka request type. The variant determines whether it waits for earlier requests.
pub enum KafkaApiHandler {
    /// The request starts immediately, without waiting for the responses to earlier requests.
    Pipelined(
        for<'s> fn(
            &'s mut KafkaSession,
            KafkaRequest,
            &'static KafkaApiSpec,
        ) -> RequestStartFuture<'s>,
    ),
    /// The request starts once all earlier requests have their responses.
    Sequential(
        for<'s> fn(
            &'s mut KafkaSession,
            KafkaRequest,
            &'static KafkaApiSpec,
        ) -> KafkaResponseFuture<'s>,
    ),
}

/// Serves a request that `kafka-protocol` decodes, with a handler from request to response. A word before the handler
/// changes how it is called:
///
/// - `try`: the handler returns a `Result`, whose error closes the connection.
/// - `informed`: the handler is called only once the node knows all topics and the policy, because the response has no
///   error code for "not known yet" after which clients retry.
/// - `faults`: while a test has armed a fault, the call passes through [`faults::wrap`].
macro_rules! typed {
    (@ $session:ident, $decoded:ident, $response:expr) => {
        Sequential(|$session, request, api| {
            Box::pin(async move {
                let $decoded = api.decode(&request)?;
                $session.client = request.client_id()?;
                $session.version = request.version;
                let response = $response;
                api.encode(&request, &response)
            })
        })
    };
    (try, $handler:path) => {
        typed!(@ session, decoded, $handler(session, decoded).await?)
    };
    (informed, $handler:path) => {
        typed!(@ session, decoded, {
            session.wait_for_metadata().await?;
            $handler(session, decoded).await
        })
    };
    (faults, $handler:path) => {
        typed!(@ session, decoded, if !session.app.faults.is_armed() {
            $handler(session, decoded).await
        } else {
            faults::wrap(session, decoded, |session, rest| Box::pin($handler(session, rest))).await?
        })
    };
    ($handler:path) => {
        typed!(@ session, decoded, $handler(session, decoded).await)
    };
}

/// Declares the protocol and its requests. Each row has the metric label, the oldest and newest version, the first
/// flexible version, the required permission, and the handler.
macro_rules! apis {
    ($($key:ident $label:literal $versions:expr, $flexible:literal, $needed:expr => $serve:expr;)+) => {
        /// The metric labels and span names of the Kafka requests.
        pub static PROTOCOL: Protocol = Protocol {
            name: "kafka",
            methods: &[$(($label, concat!("Kafka/", stringify!($key))),)+ ("other", "other")],
        };

        impl KafkaApiSpec {
            /// All supported requests, in the same order as `PROTOCOL.methods`.
            pub const ALL: &'static [Self] = &[$(Self {
                key: ApiKey::$key,
                versions: $versions,
                flexible_from: $flexible,
                needed: $needed,
                serve: $serve,
            }),+];
        }
    };
}

apis! {
    // As in Kafka 4, versions 0 to 2 are rejected but still advertised, because older clients take them as a sign that
    // compression works.
    Produce "produce" (0, 13), 9, Topic(Action::Produce) => Pipelined(produce::propose);
    Fetch "fetch" (4, 18), 12, Topic(Action::Consume)
        => Sequential(|session, request, api| Box::pin(fetch::handle_fetch(session, request, api)));
    ListOffsets "list_offsets" (1, 10), 6, Topic(Action::Consume) => typed!(offsets::handle_list_offsets);
    OffsetForLeaderEpoch "offset_for_leader_epoch" (2, 4), 4, Topic(Action::Consume)
        => typed!(offsets::handle_offset_for_leader_epoch);
    Metadata "metadata" (0, 13), 9, Authenticated => typed!(try, metadata::handle_metadata);
    ApiVersions "api_versions" (0, 4), 3, Nothing
        => Sequential(|session, request, _| Box::pin(ready(versions::handle_api_versions(session, &request))));
    // `SaslHandshake` has no flexible version, so its first flexible version is set beyond its newest one.
    SaslHandshake "sasl_handshake" (0, 1), 2, Nothing => typed!(sasl::handshake);
    SaslAuthenticate "sasl_authenticate" (0, 2), 2, Nothing => typed!(try, sasl::authenticate);
    DescribeUserScramCredentials "describe_user_scram_credentials" (0, 0), 0, Authenticated
        => Sequential(admin::dispatch_admin);
    AlterUserScramCredentials "alter_user_scram_credentials" (0, 0), 0, Authenticated
        => Sequential(admin::dispatch_admin);
    InitProducerId "init_producer_id" (0, 5), 2, Authenticated => typed!(producer_id::handle_init_producer_id);
    FindCoordinator "find_coordinator" (0, 4), 3, Authenticated => typed!(transactions::find_coordinator);
    // Versions of `AddPartitionsToTxn` above 3 are only sent by brokers.
    AddPartitionsToTxn "add_partitions_to_txn" (0, 3), 3, Authenticated
        => typed!(transactions::add_partitions);
    AddOffsetsToTxn "add_offsets_to_txn" (0, 4), 3, Authenticated => typed!(transactions::add_group);
    TxnOffsetCommit "txn_offset_commit" (0, 5), 3, Authenticated
        => typed!(faults, transactions::commit_offsets);
    EndTxn "end_txn" (0, 5), 3, Authenticated => typed!(faults, transactions::end);
    ListTransactions "list_transactions" (0, 1), 0, Authenticated
        => typed!(transactions::list_transactions);
    DescribeTransactions "describe_transactions" (0, 0), 0, Authenticated
        => typed!(transactions::describe_transactions);
    WriteTxnMarkers "write_txn_markers" (1, 1), 1, Authenticated
        => typed!(informed, transactions::write_markers);
    JoinGroup "join_group" (0, 9), 6, Authenticated => typed!(groups::join);
    SyncGroup "sync_group" (0, 5), 4, Authenticated => typed!(groups::sync);
    Heartbeat "heartbeat" (0, 4), 4, Authenticated => typed!(faults, groups::heartbeat);
    LeaveGroup "leave_group" (0, 5), 4, Authenticated => typed!(groups::leave);
    ConsumerGroupHeartbeat "consumer_group_heartbeat" (0, 1), 0, Authenticated
        => typed!(faults, groups::consumer_heartbeat);
    ConsumerGroupDescribe "consumer_group_describe" (0, 1), 0, Authenticated
        => typed!(groups::consumer_describe);
    OffsetCommit "offset_commit" (2, 9), 8, Authenticated => typed!(faults, groups::commit);
    OffsetFetch "offset_fetch" (1, 9), 6, Authenticated => typed!(groups::fetch);
    ListGroups "list_groups" (0, 5), 3, Authenticated => typed!(groups::list_groups);
    DescribeGroups "describe_groups" (0, 5), 5, Authenticated => typed!(groups::describe_groups);
    DeleteGroups "delete_groups" (0, 2), 2, Authenticated => typed!(groups::delete_groups);
    OffsetDelete "offset_delete" (0, 0), 1, Authenticated => typed!(groups::delete_committed_offsets);
    CreateTopics "create_topics" (2, 7), 5, Topic(Action::Create)
        => Sequential(admin::dispatch_admin);
    DeleteTopics "delete_topics" (1, 6), 4, Topic(Action::Delete)
        => Sequential(admin::dispatch_admin);
    DeleteRecords "delete_records" (0, 2), 2, Topic(Action::Delete)
        => Sequential(admin::dispatch_admin);
    CreatePartitions "create_partitions" (0, 3), 2, Topic(Action::Alter)
        => Sequential(admin::dispatch_admin);
    DescribeConfigs "describe_configs" (1, 4), 4, Authenticated
        => Sequential(admin::dispatch_admin);
    AlterConfigs "alter_configs" (0, 2), 2, Topic(Action::AlterConfigs)
        => Sequential(admin::dispatch_admin);
    IncrementalAlterConfigs "incremental_alter_configs" (0, 1), 1, Topic(Action::AlterConfigs)
        => Sequential(admin::dispatch_admin);
    DescribeProducers "describe_producers" (0, 0), 0, Topic(Action::Consume)
        => typed!(super::producers::describe);
    DescribeCluster "describe_cluster" (0, 2), 0, Authenticated
        => Sequential(admin::dispatch_admin);
    DescribeTopicPartitions "describe_topic_partitions" (0, 0), 0, Authenticated
        => typed!(try, topic_partitions::describe_topic_partitions);
    // These handlers check `describe` or `admin` on the cluster themselves, so that a denial is reported with an error
    // code.
    DescribeAcls "describe_acls" (1, 3), 2, Authenticated => Sequential(admin::dispatch_admin);
    CreateAcls "create_acls" (1, 3), 2, Authenticated => Sequential(admin::dispatch_admin);
    DeleteAcls "delete_acls" (1, 3), 2, Authenticated => Sequential(admin::dispatch_admin);
    DescribeLogDirs "describe_log_dirs" (1, 4), 2, Authenticated
        => Sequential(admin::dispatch_admin);
    ElectLeaders "elect_leaders" (0, 2), 2, Authenticated => Sequential(admin::dispatch_admin);
    ListPartitionReassignments "list_partition_reassignments" (0, 0), 0, Authenticated
        => Sequential(admin::dispatch_admin);
    AlterPartitionReassignments "alter_partition_reassignments" (0, 1), 0, Authenticated
        => Sequential(admin::dispatch_admin);
    DescribeQuorum "describe_quorum" (0, 2), 0, Authenticated
        => Sequential(admin::dispatch_admin);
    UpdateFeatures "update_features" (0, 2), 0, Authenticated => Sequential(admin::dispatch_admin);
    DescribeClientQuotas "describe_client_quotas" (0, 1), 1, Authenticated
        => Sequential(admin::dispatch_admin);
    AlterClientQuotas "alter_client_quotas" (0, 1), 1, Authenticated
        => Sequential(admin::dispatch_admin);
    ListConfigResources "list_config_resources" (0, 1), 0, Authenticated
        => Sequential(admin::dispatch_admin);
    ShareGroupHeartbeat "share_group_heartbeat" (1, 1), 0, Authenticated => typed!(share::heartbeat);
    ShareGroupDescribe "share_group_describe" (1, 1), 0, Authenticated => typed!(share::describe);
    ShareFetch "share_fetch" (1, 2), 0, Authenticated
        => Sequential(|session, request, _| Box::pin(share::handle_share_request(session, request)));
    ShareAcknowledge "share_acknowledge" (1, 2), 0, Authenticated
        => Sequential(|session, request, _| Box::pin(share::handle_share_request(session, request)));
    DescribeShareGroupOffsets "describe_share_group_offsets" (0, 1), 0, Authenticated
        => typed!(try, share::describe_offsets);
    AlterShareGroupOffsets "alter_share_group_offsets" (0, 0), 0, Authenticated
        => typed!(share::alter_offsets);
    DeleteShareGroupOffsets "delete_share_group_offsets" (0, 0), 0, Authenticated
        => typed!(share::delete_offsets);
}

impl KafkaApiSpec {
    /// Returns the table row for an API key, together with its index, which identifies the request type in metrics.
    pub fn find(key: i16) -> Option<(usize, &'static Self)> {
        Self::ALL.iter().enumerate().find(|(_, api)| api.key as i16 == key)
    }

    /// Returns whether this version is supported.
    pub fn supports_version(&self, version: i16) -> bool {
        (self.versions.0..=self.versions.1).contains(&version)
    }

    /// Returns whether this version uses Kafka's flexible encoding, with compact lengths and tagged fields.
    pub fn is_flexible(&self, version: i16) -> bool {
        version >= self.flexible_from
    }

    /// Decodes a request.
    pub fn decode<Q: Decodable>(&self, request: &KafkaRequest) -> Result<Q, FatalRequestError> {
        let message = request.message(self.is_flexible(request.version))?;
        decode(self.key, request.version, message.rest().clone())
    }

    /// Encodes the response to a request.
    pub fn encode<A: Encodable>(
        &self,
        request: &KafkaRequest,
        response: &A,
    ) -> Result<Option<ResponseFrame>, FatalRequestError> {
        let mut message = BytesMut::new();
        let encoded = response.encode(&mut message, request.version);
        encoded.map_err(|error| {
            FatalRequestError::Invalid(format!(
                "cannot encode the response to {:?}: {error}",
                self.key
            ))
        })?;
        let has_tags = self.is_flexible(request.version);
        Ok(Some(ResponseFrame::new(request, has_tags, vec![message.freeze()])))
    }
}
