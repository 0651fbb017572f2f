//! `duramen.v1.Restores`: the steps that restore topics from a backup into a running cluster.

use super::AdminService;
use super::arguments::topic_name;
use duramen_api::confirmed_catalogue::ConfirmedCatalogue;
use duramen_api::groups::share::ShareSettingOverrides;
use duramen_api::groups::{CommittedOffset, GroupError, GroupsApi, RestoredGroupOffsets};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_cluster::view::CATALOGUE_BEHIND;
use duramen_frontends::grpc::{GrpcResult, deadline};
use duramen_metadata::cluster::options::OptionChange;
use duramen_metadata::cluster::{
    Catalogue, Command, LOCAL_RETENTION, PARTITIONS_MAX, Placement, RestoreStep, Topic,
    TopicSettings,
};
use duramen_model::{Feature, NodeId, Offset, Term, TopicId, TopicName};
use std::collections::BTreeSet;
use std::sync::Arc;
use tonic::{Request, Response};

/// The maximum total size of one topic's settings.
const SETTINGS_BYTES_MAX: usize = 64 << 10;
const GROUP_TYPE_CONFLICT: &str =
    "a consumer group and a share group cannot have one name, and the other has it here";

/// Serves `duramen.v1.Restores`.
#[derive(Debug, Clone)]
pub struct RestoresService {
    pub admin: AdminService,
    pub groups: Arc<dyn GroupsApi>,
}

fn done() -> GrpcResult<pb::RestoreStepDone> {
    Ok(Response::new(pb::RestoreStepDone {}))
}

/// Returns the Raft term of a partition that is waiting for its records. The term rises with each loss of its replicas.
fn unfilled_term(catalogue: &Catalogue, topic: TopicId, partition: u32) -> Option<Term> {
    let (_, topic, _) = catalogue.restoring().find(|(_, it, _)| it.id == topic)?;
    let placement = topic.partitions.get(partition as usize)?;
    (!placement.is_filled()).then_some(placement.term)
}

fn describe_restoring_topic(
    catalogue: &Catalogue,
    alive: &BTreeSet<NodeId>,
    name: &TopicName,
    topic: &Topic,
) -> pb::RestoringTopic {
    let origin = topic.settings.restoring();
    let lacking = |has: &dyn Fn(&Placement) -> bool| {
        let numbered = (0..).zip(&topic.partitions);
        numbered.filter(|(_, it)| origin.is_some() && !has(it)).map(|(number, _)| number).collect()
    };
    pb::RestoringTopic {
        name: name.to_string(),
        id: topic.id.0,
        origin: origin.unwrap_or_default().into(),
        unfilled: lacking(&Placement::is_filled),
        unreplicated: lacking(&|placement| catalogue.has_all_replicas(topic, placement, alive)),
    }
}

#[tonic::async_trait]
impl pb::restores_server::Restores for RestoresService {
    async fn describe_restore(
        &self,
        request: Request<pb::DescribeRestoreRequest>,
    ) -> GrpcResult<pb::RestoreState> {
        let (_, args) = self.admin.split_mutating_request(request)?;
        self.admin.backups()?;
        let confirmed = ConfirmedCatalogue::read(&*self.admin.view.control).await;
        let Some(confirmed) = confirmed.ok().filter(|catalogue| catalogue.is_founded()) else {
            return Err(Refusal::unavailable(CATALOGUE_BEHIND).into());
        };
        let catalogue = confirmed.with_hidden();
        let alive = self.admin.view.alive(catalogue);
        let found = args.topics.iter().filter_map(|name| catalogue.topics.get_key_value(&**name));
        Ok(Response::new(pb::RestoreState {
            rpc_addrs: catalogue.active_nodes().map(|(_, node)| node.rpc_addr.clone()).collect(),
            topics: found
                .map(|(name, topic)| describe_restoring_topic(catalogue, &alive, name, topic))
                .collect(),
            retention_age_ms: Some(
                self.admin.topic_defaults.retention_age.map_or(0, |age| age.as_millis() as u64),
            ),
        }))
    }

    async fn begin_restore(
        &self,
        request: Request<pb::BeginRestoreRequest>,
    ) -> GrpcResult<pb::RestoreStepDone> {
        let (caller, args) = self.admin.split_mutating_request(request)?;
        let pb::BeginRestoreRequest { origin, partitions, replication_factor, .. } = args;
        let name = topic_name(&args.topic)?;
        let term = Term(args.term);
        let settings = TopicSettings(args.settings.into_iter().collect());
        let bytes: usize = settings.0.iter().map(|(key, value)| key.len() + value.len()).sum();
        if bytes + origin.len() > SETTINGS_BYTES_MAX {
            let message =
                format!("the settings of a topic have at most {SETTINGS_BYTES_MAX} bytes");
            return Err(Refusal::invalid(message).into());
        }
        if settings.is_tiered() {
            (self.admin.setting_to_store)(LOCAL_RETENTION, "none").map_err(Refusal::invalid)?;
        }
        let step =
            RestoreStep::Begin { name, origin, partitions, replication_factor, settings, term };
        self.admin.change(&caller, Command::Restore(step)).await?;
        done()
    }

    async fn fill_partition(
        &self,
        request: Request<pb::FillPartitionRequest>,
    ) -> GrpcResult<pb::FillPartitionResponse> {
        let (caller, args) = self.admin.split_mutating_request(request)?;
        let topic = TopicId(args.topic_id);
        let partition = args.partition;
        let start = Offset(args.deleted_before);
        let gaps = args
            .earlier_gaps
            .clone()
            .into_iter()
            .chain([(args.end.saturating_sub(args.gap), args.end)]);
        let mut gaps: Vec<_> = gaps.map(|(start, end)| Offset(start)..Offset(end)).collect();
        gaps.retain(|gap| !gap.is_empty());
        gaps.sort_by_key(|gap| gap.end);
        let control = &self.admin.view.control;
        let term = || unfilled_term(&control.catalogue_with_hidden(), topic, partition);
        let term_before = term();
        let missing = self.admin.backups()?.restores.seal(args).await?;
        // Nothing was sealed if this node saw the partition as filled. It may have lost its replicas by now, so `Fill`
        // could create a replica without files. The client checks again which partitions are unfilled.
        if missing.is_empty()
            && term() == term_before
            && let Some(term) = term_before
        {
            let node = control.node().ok_or_else(|| Refusal::unavailable(CATALOGUE_BEHIND))?;
            let step =
                Command::Restore(RestoreStep::FillAtTerm { topic, partition, node, start, term });
            // This step gets no audit log entry, because the entries for the start and the end of the restore already
            // cover all its partitions.
            let filled = async {
                if !gaps.is_empty() && control.catalogue().supports(Feature::RestoredGaps) {
                    let change = OptionChange::RestoredGaps { topic, partition, gaps };
                    control.change_option(None, change).await?;
                }
                Ok::<_, Refusal>(control.change_for(caller.auth.on_behalf(), step).await?)
            };
            let time = deadline::at_most(self.admin.wait_max, &caller.metadata);
            deadline::within(time, filled, Refusal::action_deadline).await?;
        }
        Ok(Response::new(pb::FillPartitionResponse { missing }))
    }

    async fn upload_part(
        &self,
        request: Request<pb::UploadPartRequest>,
    ) -> GrpcResult<pb::RestoreStepDone> {
        let (_, args) = self.admin.split_mutating_request(request)?;
        self.admin.backups()?.restores.upload(args).await?;
        done()
    }

    async fn restore_positions(
        &self,
        request: Request<pb::RestorePositionsRequest>,
    ) -> GrpcResult<pb::RestoreStepDone> {
        let (caller, args) = self.admin.split_mutating_request(request)?;
        let catalogue = self.admin.view.control.catalogue_with_hidden();
        let found = catalogue.restoring().find(|(_, topic, _)| topic.id.0 == args.topic_id);
        let (name, topic, _) = found
            .ok_or_else(|| Refusal::unavailable("this node knows of no restore of the topic"))?;
        if args.positions.iter().any(|it| it.partition as usize >= topic.partitions.len()) {
            return Err(Refusal::invalid(format!("{name} has no such partition")).into());
        }
        let offsets = args.positions.into_iter().map(|it| {
            (it.partition, CommittedOffset { offset: it.offset, leader_epoch: -1, text: it.text })
        });
        let topic = (name.clone(), topic.id);
        let is_share = args.is_share_group;
        let settings = ShareSettingOverrides(args.share_settings.into_iter().collect());
        settings.to_config().map_err(Refusal::invalid)?;
        let restored =
            RestoredGroupOffsets { topic, is_share, offsets: offsets.collect(), settings };
        let stored = async {
            self.groups.restore(&args.group, restored).await.map_err(|error| match error {
                GroupError::InconsistentProtocol => Refusal::invalid(GROUP_TYPE_CONFLICT),
                error => error.into(),
            })
        };
        let time = deadline::at_most(self.admin.wait_max, &caller.metadata);
        deadline::within(time, stored, Refusal::action_deadline).await?;
        done()
    }

    async fn finish_restore(
        &self,
        request: Request<pb::FinishRestoreRequest>,
    ) -> GrpcResult<pb::RestoreStepDone> {
        let (caller, args) = self.admin.split_mutating_request(request)?;
        let topics: Vec<_> = args.topic_ids.into_iter().map(TopicId).collect();
        if !(1..=PARTITIONS_MAX as usize).contains(&topics.len()) {
            return Err(Refusal::invalid(format!("name 1 to {PARTITIONS_MAX} topics")).into());
        }
        self.admin.change(&caller, Command::Restore(RestoreStep::Finish { topics })).await?;
        done()
    }
}
