//! `duramen.v1.Admin`: administers a cluster. Any node accepts these calls; the controller's leader makes the changes.

mod arguments;
mod backup;
mod check;
mod compaction;
mod deletion_preview;
mod deletions;
mod enforcement;
mod hidden_topics;
mod leaders;
mod limits;
mod manifests;
mod new_table;
mod nodes;
mod placement;
mod quotas;
mod recoveries;
mod repair;
mod replica_extents;
mod restores;
mod topics;
mod upgrade;
mod users;

pub use backup::BackupAndRestoreApis;
pub(super) use hidden_topics::hidden_name;
pub(super) use recoveries::RecoveriesService;
pub(super) use restores::RestoresService;

use super::directory;
use super::observe::{check_local_caller, check_text_length};
use crate::directory as services;
use arguments::{
    AdminCaller, check_internal_change, check_not_locked_out, new_policy, removed_policy, settings,
    split_request, test_resource_access, topic_name,
};
use duramen_api::blocking::blocking;
use duramen_api::control::ControlError;
use duramen_api::directory::DirectoryApi;
use duramen_api::end_offsets::EndOffsetsApi;
use duramen_api::groups::GroupsApi;
use duramen_api::replicas::ReplicaControl;
use duramen_api::transactions::TransactionsApi;
use duramen_client::wire::notes::replica_shortage;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::peers::connection_pool::PeerConnectionPool;
use duramen_cluster::refusal::Refusal;
use duramen_cluster::storage::compaction::CompactionApi;
use duramen_cluster::storage::integrity::IntegrityApi;
use duramen_cluster::view::health::{self, HealthApi};
use duramen_cluster::view::{self as cluster, ClusterView, join_names};
use duramen_frontends::grpc::{GrpcResponseStream, GrpcResult, deadline};
use duramen_frontends::kafka::TopicDefaults;
use duramen_metadata::access::{ANYONE, Action, Effect, Named, read_subject};
use duramen_metadata::cluster::NodeState;
use duramen_metadata::cluster::{AccessChange, Command, Outcome};
use duramen_model::DetailedReason;
use duramen_net::authenticator::CallerAuthorizer;
use hidden_topics::HiddenTopics;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Response, Streaming};

/// The maximum time that a response waits for an access control change to take effect on this node.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);

type SettingNormalizer = fn(&str, &str) -> Result<String, String>;

/// Serves `duramen.v1.Admin`.
#[derive(Debug, Clone)]
pub struct AdminService {
    /// This node's view of the cluster.
    pub view: ClusterView,
    /// Detects unhealthy nodes and replicas.
    pub health: Arc<dyn HealthApi>,
    /// Controls the Raft groups that have a replica on this node, for example to transfer leadership.
    pub replica_control: Arc<dyn ReplicaControl>,
    /// Whether clients on other machines may make changes without authentication (the setting `insecure_listen`).
    pub allows_anonymous_admin: bool,
    /// The maximum time that a call waits for its change to complete.
    pub wait_max: Duration,
    /// The replication factor of a new topic, if the client does not specify one.
    pub replication_default: u32,
    /// Checks the name and value of a topic's setting, and returns the value as it is stored.
    pub setting_to_store: SettingNormalizer,
    /// The node's settings that apply unless a topic has its own.
    pub topic_defaults: TopicDefaults,
    /// The names of the plugins that this node declares.
    pub plugins: Arc<BTreeSet<String>>,
    /// This node's replicas, or `None` in tests.
    pub topics: Option<duramen_api::topics::Topics>,
    /// Looks up partitions' offsets at their leaders.
    pub end_offsets: Arc<dyn EndOffsetsApi>,
    /// The service directory, or `None` if this node does not register services.
    pub directory: Option<Arc<dyn DirectoryApi>>,
    /// The schema registry, which is served by a separate gRPC service. `None` on a mirror.
    pub schemas: Option<Arc<crate::schemas::SchemaRegistry>>,
    /// The transaction coordinator, which is served by a separate gRPC service. `None` if the node has no coordinator.
    pub transactions: Option<Arc<dyn TransactionsApi>>,
    /// The group coordinator. `None` if the node has none.
    pub groups: Option<Arc<dyn GroupsApi>>,
    /// The connections to the other nodes.
    pub links: PeerConnectionPool,
    /// Starts compaction runs and reports their status. `None` if the node does not compact.
    pub compaction: Option<Arc<dyn CompactionApi>>,
    /// Checks files for damage. `None` if the node does not check files.
    pub integrity: Option<Arc<dyn IntegrityApi>>,
    /// Serves backups and restores. `None` on a mirror.
    pub backups: Option<BackupAndRestoreApis>,
}

impl AdminService {
    /// Splits a request that changes the cluster into the information about its caller and the request message. Fails
    /// if the caller may not make changes from its network address.
    fn split_mutating_request<T>(&self, request: Request<T>) -> Result<(AdminCaller, T), Refusal> {
        if !self.allows_anonymous_admin {
            check_local_caller(request.extensions())?;
        }
        Ok(split_request(request))
    }

    /// Changes the catalogue, and records the caller in the audit log.
    async fn change(&self, caller: &AdminCaller, command: Command) -> Result<Outcome, Refusal> {
        // Reject the change if this node's disk has stalled. The response is built from this node's copy of the
        // catalogue, and the node cannot update that copy during the stall.
        if self.view.live.conditions.is_own_disk_stalled()
            && self.view.control.leader() != self.view.control.node()
        {
            return Err(Refusal::unavailable(
                "this node's disk has stalled; nothing was changed: send the request to another node",
            ));
        }
        let time = deadline::at_most(self.wait_max, &caller.metadata);
        cluster::change(&*self.view.control, &caller.auth, command, time, Refusal::action_deadline)
            .await
    }

    /// Creates the error for a committed change that this node's catalogue does not show. `command` is the subcommand
    /// that displays the result.
    fn not_applied(&self, change: &str, command: &str) -> Refusal {
        let reason = if self.view.live.conditions.is_own_disk_stalled() {
            "disk has stalled"
        } else {
            "catalogue does not show it"
        };
        let message =
            format!("{change}, but this node's {reason}: run `duramen {command}` at another node");
        Refusal::effect_not_seen(message).with_detailed_reason(DetailedReason::NotApplied)
    }

    /// Checks that adding `more` partitions would not exceed the partition limit. This rejects an oversized request
    /// before its command is appended to the controller's log.
    fn check_partition_limit(&self, more: u32) -> Result<(), Refusal> {
        let checked = self.view.control.catalogue().check_room(more);
        checked.map_err(|rejection| ControlError::Rejected(rejection).into())
    }

    /// Returns whether access control is on, and the current policy.
    async fn access(&self, auth: &CallerAuthorizer) -> pb::AccessState {
        let catalogue = self.view.control.catalogue();
        let access = &catalogue.access;
        let on = access.is_on;
        let generation = access.generation;
        let here = auth.describe_policy_source(on, generation);
        let listed = Arc::clone(&catalogue);
        let policy = blocking(move || listed.access.policy.to_string()).await;
        pb::AccessState { on, generation, policy, here, is_confirmed: None }
    }
}

#[tonic::async_trait]
impl pb::admin_server::Admin for AdminService {
    type HoldStream = GrpcResponseStream<pb::HoldResponse>;
    type ReadCutStream = GrpcResponseStream<pb::FetchResponse>;

    async fn hold(
        &self,
        request: Request<Streaming<pb::HoldRequest>>,
    ) -> GrpcResult<Self::HoldStream> {
        backup::hold(self, request).await
    }

    async fn read_cut(
        &self,
        request: Request<pb::ReadCutRequest>,
    ) -> GrpcResult<Self::ReadCutStream> {
        backup::read_cut(self, request)
    }

    async fn create_topic(
        &self,
        request: Request<pb::CreateTopicRequest>,
    ) -> GrpcResult<pb::TopicDescription> {
        let (caller, args) = self.split_mutating_request(request)?;
        let name = topic_name(&args.name)?;
        caller.auth.check(Action::Create, name.as_str()).map_err(Refusal::from)?;
        let or = |args: u32, default: u32| if args == 0 { default } else { args };
        let partitions = or(args.partitions, 1);
        self.check_partition_limit(partitions)?;
        let settings = settings(args.settings, self.setting_to_store)?;
        self.check_plugins(&settings, None)?;
        let command = Command::CreateTopic {
            name: name.clone(),
            partitions,
            replication_factor: or(args.replication_factor, self.replication_default),
            settings,
        };
        self.change(&caller, command).await?;
        Ok(Response::new(self.describe_new(&caller, &name).await?))
    }

    async fn alter_topic(
        &self,
        request: Request<pb::AlterTopicRequest>,
    ) -> GrpcResult<pb::TopicDescription> {
        let (caller, args) = self.split_mutating_request(request)?;
        let name = topic_name(&args.name)?;
        let non_zero = |args: u32| (args != 0).then_some(args);
        let alters_shape = args.partitions != 0 || args.replication_factor != 0;
        let alters_settings = args.settings.as_ref().is_some_and(|it| !it.values.is_empty());
        for action in Action::alterations(alters_shape, alters_settings) {
            caller.auth.check(action, name.as_str()).map_err(Refusal::from)?;
        }
        let catalogue = self.view.whole_catalogue().await.map_err(Refusal::from)?;
        check_internal_change(&caller.auth, &catalogue, &name, &args)?;
        let has = catalogue.topics.get(&name).map(|topic| topic.partitions.len() as u32);
        if let Some(more) =
            has.and_then(|has| args.partitions.checked_sub(has)).filter(|more| *more > 0)
        {
            self.check_partition_limit(more)?;
        }
        let changes = settings(args.settings, self.setting_to_store)?;
        self.check_plugins(&changes, catalogue.topics.get(&name))?;
        if alters_settings && !args.force {
            self.check_keeps_records(&name, &changes).await?;
        }
        self.prepare_table(&caller, &name, &changes).await?;
        let command = Command::AlterTopic {
            name: name.clone(),
            partitions: non_zero(args.partitions),
            replication_factor: non_zero(args.replication_factor),
            settings: changes,
        };
        self.change(&caller, command).await?;
        Ok(Response::new(self.describe_changed(&name, "altered").await?))
    }

    async fn delete_topic(
        &self,
        request: Request<pb::DeleteTopicRequest>,
    ) -> GrpcResult<pb::DeleteTopicResponse> {
        deletions::delete(self, request).await
    }

    async fn purge_topic(
        &self,
        request: Request<pb::PurgeTopicRequest>,
    ) -> GrpcResult<pb::PurgeTopicResponse> {
        deletions::purge(self, request).await
    }

    async fn undelete_topic(
        &self,
        request: Request<pb::UndeleteTopicRequest>,
    ) -> GrpcResult<pb::TopicDescription> {
        deletions::undelete(self, request).await
    }

    async fn list_deleted_topics(
        &self,
        request: Request<pb::ListDeletedTopicsRequest>,
    ) -> GrpcResult<pb::ListDeletedTopicsResponse> {
        deletions::list(self, request).await
    }

    async fn set_deletion_grace(
        &self,
        request: Request<pb::DeletionGrace>,
    ) -> GrpcResult<pb::DeletionGrace> {
        deletions::set_grace(self, request).await
    }

    async fn describe_topic(
        &self,
        request: Request<pb::DescribeTopicRequest>,
    ) -> GrpcResult<pb::TopicDescription> {
        let (caller, args) = split_request(request);
        let name = topic_name(&args.name)?;
        caller.auth.check(Action::Describe, name.as_str()).map_err(Refusal::from)?;
        Ok(Response::new(self.describe(&name).await?))
    }

    async fn list_topics(
        &self,
        request: Request<pb::ListTopicsRequest>,
    ) -> GrpcResult<pb::ListTopicsResponse> {
        let auth = CallerAuthorizer::of(request.extensions());
        let catalogue = self.view.whole_catalogue().await.map_err(Refusal::from)?;
        let visible = auth
            .filter_permitted(&[Action::Describe], &catalogue.topics, |(name, _)| name.as_str());
        let topics = visible
            .map_err(Refusal::from)?
            .into_iter()
            .map(|(name, topic)| self.view.topic(name, topic));
        Ok(Response::new(pb::ListTopicsResponse { topics: topics.collect() }))
    }

    async fn compact_topic(
        &self,
        request: Request<pb::CompactTopicRequest>,
    ) -> GrpcResult<pb::TopicCompaction> {
        let (caller, args) = self.split_mutating_request(request)?;
        let name = topic_name(&args.name)?;
        caller.auth.check(Action::Alter, name.as_str()).map_err(Refusal::from)?;
        let started = self.compaction_of(&name, true).await?;
        caller.auth.audit_admin_action(format!("compact the topic {name}"), "requested".into());
        Ok(Response::new(started))
    }

    async fn describe_compaction(
        &self,
        request: Request<pb::DescribeCompactionRequest>,
    ) -> GrpcResult<pb::TopicCompaction> {
        let (caller, args) = split_request(request);
        let name = topic_name(&args.name)?;
        // A client that may alter the topic needs no `Describe` permission here. It already gets the same report from
        // `CompactTopic`, and must poll this method to wait for the compaction runs that it has started.
        if !caller.auth.may(Action::Alter, name.as_str()) {
            caller.auth.check(Action::Describe, name.as_str()).map_err(Refusal::from)?;
        }
        Ok(Response::new(self.compaction_of(&name, false).await?))
    }

    async fn cluster_status(
        &self,
        request: Request<pb::ClusterStatusRequest>,
    ) -> GrpcResult<pb::ClusterStatus> {
        let auth = CallerAuthorizer::of(request.extensions());
        let before = self.view.control.catalogue_with_hidden();
        let mut status = health::status(&self.view, &*self.health);
        // A topic may have been created or deleted meanwhile.
        let after = self.view.control.catalogue_with_hidden();
        for catalogue in
            [&after].into_iter().chain((!Arc::ptr_eq(&before, &after)).then_some(&before))
        {
            HiddenTopics::of(catalogue, &auth).map_err(Refusal::from)?.hide_in_status(&mut status);
        }
        status.backup_age_ms = self.backups.as_ref().and_then(|backups| backups.api.age_ms());
        Ok(Response::new(status))
    }

    async fn leave_node(
        &self,
        request: Request<pb::LeaveNodeRequest>,
    ) -> GrpcResult<pb::NodeActionResponse> {
        let (caller, args) = self.split_mutating_request(request)?;
        let (node, name) = self.member(args.node, self.view.control.node()).await?;
        let shortage = replica_shortage(&self.view.status(), &[node.0]);
        let is_active = self.view.control.catalogue().node_state(node) == NodeState::Active;
        if let Some(shortage) = shortage.as_ref().filter(|_| is_active && !args.force) {
            return Err(Refusal::failed_precondition(format!(
                "{name} stays, because {shortage}: first start another node with --join, or run \
                 `duramen topic alter NAME --replication-factor N`; --force accepts fewer replicas"
            ))
            .into());
        }
        self.change(&caller, Command::Leave { node }).await?;
        let mut warnings = Vec::new();
        if !self.is_alive(node) {
            warnings.push(format!(
                "{name} is unreachable: its replicas are reassigned to other nodes where possible"
            ));
        }
        if let Some(shortage) = shortage {
            warnings.push(format!("{shortage}: start another node with --join to restore them"));
        }
        let message = format!(
            "{name} hands over its replicas and is then removed: `duramen cluster status` shows \
             the progress"
        );
        Ok(Response::new(pb::NodeActionResponse { node: node.0, message, warnings }))
    }

    async fn replace_node(
        &self,
        request: Request<pb::ReplaceNodeRequest>,
    ) -> GrpcResult<pb::NodeActionResponse> {
        let (caller, args) = self.split_mutating_request(request)?;
        let (dead, name) = self.member(args.dead, None).await?;
        let replacement = match args.replacement {
            none if none.is_empty() => None,
            args => Some(self.member(args, None).await?),
        };
        if let Some((to, _)) = &replacement {
            self.check_replacement(dead, *to)?;
        }
        if self.is_alive(dead) && self.view.control.catalogue().nodes.len() > 1 {
            return Err(Refusal::failed_precondition(format!(
                "{name} is still running: `duramen node leave {}` hands over its replicas",
                self.view.control.catalogue().node_argument(dead)
            ))
            .into());
        }
        let lost = self.groups_losing_majority(dead);
        self.change(&caller, Command::Leave { node: dead }).await?;
        let mut warnings = Vec::new();
        if !lost.is_empty() {
            warnings.push(format!(
                "these Raft groups have no majority, and stay unchanged until another member is \
                 back: {}",
                join_names(&lost)
            ));
        }
        let reassignment = match replacement {
            Some((to, its_name)) => {
                let count = self.add_replicas(&caller, dead, to).await?;
                format!("{count} of its replicas go to {its_name}")
            }
            None => "its replicas go to nodes with free capacity".into(),
        };
        let message = format!("{name} is replaced: {reassignment}; it is then removed");
        Ok(Response::new(pb::NodeActionResponse { node: dead.0, message, warnings }))
    }

    async fn remove_node(
        &self,
        request: Request<pb::RemoveNodeRequest>,
    ) -> GrpcResult<pb::NodeActionResponse> {
        let (caller, args) = self.split_mutating_request(request)?;
        let (node, name) = self.member(args.node, None).await?;
        let lost = self.groups_losing_majority(node);
        let mut warnings = Vec::new();
        if !lost.is_empty() {
            let which = join_names(&lost);
            if !args.force {
                let advice = if self.is_alive(node) {
                    format!(
                        "bring other members back first, or `duramen node leave {}`",
                        self.view.control.catalogue().node_argument(node)
                    )
                } else {
                    "bring it or other members of these groups back first, or give them up with \
                     `duramen cluster recover --lost NODES`"
                        .to_owned()
                };
                return Err(Refusal::failed_precondition(format!(
                    "without {name} these Raft groups are left without a majority: {which}; \
                     {advice}; --force removes it anyway"
                ))
                .into());
            }
            warnings.push(format!(
                "these Raft groups are left without a majority, and cannot store anything: {which}"
            ));
        } else if let Some(risk) = self.removal_risk(node) {
            if !args.force {
                let advice =
                    "`duramen cluster health` shows what to fix first; --force removes it anyway";
                return Err(Refusal::failed_precondition(format!("{risk}; {advice}")).into());
            }
            warnings.push(risk);
        }
        // Gossip takes a few seconds to notice that a node was killed.
        if self.is_alive(node) {
            warnings.push(format!(
                "{name} may still be running: if so, stop it, because it is no longer a member"
            ));
        }
        self.change(&caller, Command::Remove { node }).await?;
        warnings.extend(deletions::purged_with(&self.view.control.catalogue(), node));
        let message = format!("{name} is no longer a member");
        Ok(Response::new(pb::NodeActionResponse { node: node.0, message, warnings }))
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferLeaderRequest>,
    ) -> GrpcResult<pb::TransferLeaderResponse> {
        let (caller, args) = self.split_mutating_request(request)?;
        let leader = self.move_leader(&caller, args).await?;
        Ok(Response::new(pb::TransferLeaderResponse { leader: leader.0 }))
    }

    async fn check_replicas(
        &self,
        request: Request<pb::CheckReplicasRequest>,
    ) -> GrpcResult<pb::ReplicaChecks> {
        Ok(Response::new(self.check(request).await?))
    }

    async fn repair_replica(
        &self,
        request: Request<pb::RepairReplicaRequest>,
    ) -> GrpcResult<pb::RepairReplicaResponse> {
        Ok(Response::new(self.repair(request).await?))
    }

    async fn finish_upgrade(
        &self,
        request: Request<pb::FinishUpgradeRequest>,
    ) -> GrpcResult<pb::FinishUpgradeResponse> {
        Ok(Response::new(self.finish(request).await?))
    }

    async fn check_upgrade(
        &self,
        request: Request<pb::CheckUpgradeRequest>,
    ) -> GrpcResult<pb::UpgradeCheck> {
        let auth = CallerAuthorizer::of(request.extensions());
        Ok(Response::new(self.check_upgrade_obstacles(&auth).await?))
    }

    async fn list_access_uses(
        &self,
        _: Request<pb::ListAccessUsesRequest>,
    ) -> GrpcResult<pb::AccessUses> {
        Ok(Response::new(self.local_uses().await?))
    }

    async fn list_replica_extents(
        &self,
        request: Request<pb::DescribeTopicRequest>,
    ) -> GrpcResult<pb::ReplicaExtents> {
        Ok(Response::new(self.local_extents(&request.into_inner().name).await?))
    }

    async fn get_access(
        &self,
        request: Request<pb::GetAccessRequest>,
    ) -> GrpcResult<pb::AccessState> {
        let auth = CallerAuthorizer::of(request.extensions());
        self.view.whole_catalogue().await.map_err(Refusal::from)?;
        Ok(Response::new(self.access(&auth).await))
    }

    async fn change_access(
        &self,
        request: Request<pb::ChangeAccessRequest>,
    ) -> GrpcResult<pb::AccessState> {
        use pb::change_access_request::Change;
        let (caller, args) = self.split_mutating_request(request)?;
        let needs_confirmation = args.change == Some(Change::Switch(true)) && !args.force;
        let change = match args.change {
            Some(Change::Add(text)) => {
                AccessChange::Add(blocking(move || new_policy(&text)).await?)
            }
            Some(Change::Remove(text)) => {
                let catalogue = self.view.control.catalogue();
                let reading = move || removed_policy(&text, &catalogue.access.policy);
                AccessChange::Remove(blocking(reading).await?)
            }
            Some(Change::Load(text)) => {
                AccessChange::Load(blocking(move || new_policy(&text)).await?)
            }
            Some(Change::Switch(on)) => {
                if on {
                    self.check_nodes_have_proof(&caller.auth)?;
                    check_not_locked_out(
                        &caller.auth,
                        &self.view.control.catalogue().access.policy,
                    )?;
                }
                AccessChange::Switch { on }
            }
            None => return Err(Refusal::invalid("the request specifies no change").into()),
        };
        self.change(&caller, Command::Access(change)).await?;
        if !self.view.control.has_applied_own_changes() {
            return Err(self.not_applied("access control was changed", "acl list").into());
        }
        // The change should be in effect, at least on this node, by the time the client gets its response.
        let generation = self.view.control.catalogue().access.generation;
        caller.auth.wait_for_policy(generation, APPLY_TIMEOUT).await;
        if needs_confirmation {
            self.confirm_enforcement().await?;
        }
        let is_confirmed = needs_confirmation.then_some(true);
        Ok(Response::new(pb::AccessState { is_confirmed, ..self.access(&caller.auth).await }))
    }

    async fn test_access(
        &self,
        request: Request<pb::TestAccessRequest>,
    ) -> GrpcResult<pb::TestAccessResponse> {
        let (caller, pb::TestAccessRequest { subject, action, object }) = split_request(request);
        let subject = check_text_length(subject, "subject")?;
        let subject =
            read_subject(&subject).map_err(|error| Refusal::invalid(error.to_string()))?;
        let action: Action = action.parse().map_err(|()| {
            let known = Action::ALL.map(Action::name).join(", ");
            Refusal::invalid(format!("there is no such action; the actions are {known}"))
        })?;
        let object = if object.is_empty() {
            ANYONE.to_owned()
        } else {
            check_text_length(object, "object")?
        };
        let catalogue = self.view.whole_catalogue().await.map_err(Refusal::from)?;
        if let Some((named, name)) = Named::split(&object) {
            let policy = &catalogue.access.policy;
            return Ok(Response::new(test_resource_access(
                &caller.auth,
                policy,
                subject,
                action,
                named,
                name,
            )?));
        }
        let speaking = catalogue.access.policy.speaking(subject, action, &object);
        let is_taken = speaking.iter().any(|rule| rule.effect == Effect::Deny);
        let decision = match caller.auth.check_as(subject, action, &object) {
            Err(denied @ duramen_metadata::access::Denied::NotKnownYet { .. }) => {
                return Err(Refusal::from(denied).into());
            }
            decision => decision,
        };
        Ok(Response::new(pb::TestAccessResponse {
            permitted: !speaking.is_empty() && !is_taken,
            passes: decision.is_ok(),
            refusal: decision.err().map_or_else(String::new, |denied| denied.to_string()),
            rules: speaking.into_iter().map(ToString::to_string).collect(),
            why: caller.auth.explain_decision(subject, action, &object),
        }))
    }

    async fn set_user(
        &self,
        request: Request<pb::SetUserRequest>,
    ) -> GrpcResult<pb::SetUserResponse> {
        users::set(self, request).await
    }

    async fn delete_user(
        &self,
        request: Request<pb::DeleteUserRequest>,
    ) -> GrpcResult<pb::DeleteUserResponse> {
        users::delete(self, request).await
    }

    async fn list_users(
        &self,
        request: Request<pb::ListUsersRequest>,
    ) -> GrpcResult<pb::ListUsersResponse> {
        users::list(self, request).await
    }

    async fn set_quota(&self, request: Request<pb::SetQuotaRequest>) -> GrpcResult<pb::UserQuota> {
        quotas::set(self, request).await
    }

    async fn delete_quota(
        &self,
        request: Request<pb::DeleteQuotaRequest>,
    ) -> GrpcResult<pb::DeleteQuotaResponse> {
        quotas::delete(self, request).await
    }

    async fn list_quotas(
        &self,
        request: Request<pb::ListQuotasRequest>,
    ) -> GrpcResult<pb::ListQuotasResponse> {
        quotas::list(self, request).await
    }

    async fn set_limits(&self, request: Request<pb::PrefixLimits>) -> GrpcResult<pb::PrefixLimits> {
        limits::set(self, request).await
    }

    async fn delete_limits(
        &self,
        request: Request<pb::DeleteLimitsRequest>,
    ) -> GrpcResult<pb::DeleteLimitsResponse> {
        limits::delete(self, request).await
    }

    async fn list_limits(
        &self,
        request: Request<pb::ListLimitsRequest>,
    ) -> GrpcResult<pb::ListLimitsResponse> {
        limits::list(self, request).await
    }

    async fn register_service(
        &self,
        request: Request<pb::RegisterServiceRequest>,
    ) -> GrpcResult<pb::RegisterServiceResponse> {
        let (AdminCaller { auth, metadata }, args) = self.split_mutating_request(request)?;
        let response = services::register(self.directory.as_deref(), args);
        directory::run_if_authorized(&auth, &metadata, Action::Produce, self.wait_max, response)
            .await
    }

    async fn deregister_service(
        &self,
        request: Request<pb::DeregisterServiceRequest>,
    ) -> GrpcResult<pb::ServiceRegistrations> {
        let (AdminCaller { auth, metadata }, args) = self.split_mutating_request(request)?;
        let response = services::deregister(self.directory.as_deref(), args);
        directory::run_if_authorized(&auth, &metadata, Action::Produce, self.wait_max, response)
            .await
    }

    async fn list_services(
        &self,
        request: Request<pb::ListServicesRequest>,
    ) -> GrpcResult<pb::ServiceRegistrations> {
        let (AdminCaller { auth, metadata }, args) = self.split_mutating_request(request)?;
        directory::list(self, &auth, &metadata, args).await
    }
}

#[cfg(test)]
mod tests;
