//! The kinds of action, and how each is taken.

use super::tracked_topic::{self, TrackedTopic};
use super::{
    apply_change, certificates, eventually, limits, maintenance, moves, nodes, unless_it_is_gone,
};
use crate::cluster::{ANSWER_MAX, Cluster};
use crate::plan::{Shape, pick};
use crate::workloads::Kind;
use crate::{settings_changes, story};
use duramen::testing::Chance;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Admin, ClientError};
use futures_util::future::join_all;
use tokio::time::timeout;

/// The workloads' topics whose checks allow for new partitions.
pub const GROWING_TOPICS: [&str; 6] =
    ["records", "tiered", "pipelined", "shared", "work", "job-results"];
/// The topics with these prefixes must keep the shape that their owners gave them.
const RESERVED_PREFIXES: [&str; 3] = ["probe", tracked_topic::PREFIX, limits::PREFIX];
const USUAL_FACTOR: u32 = 3;
/// Nodes account every request against this quota, but no client reaches it.
const QUOTA_BYTES_PER_SECOND: u64 = 1 << 30;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    ChangeSettings,
    ChangeQuotas,
    RenewCertificates,
    RevokeCertificate,
    RotateCa,
    AddPartitions,
    DeleteRecords,
    RecreateTopic,
    TransferLeaders,
    ChangeReplication,
    AddAndRemoveNode,
    MovePartitions,
    CancelLeave,
    Maintenance,
    LimitPrefix,
}

impl Action {
    pub const ALL: [Self; 15] = [
        Self::ChangeSettings,
        Self::ChangeQuotas,
        Self::RenewCertificates,
        Self::RevokeCertificate,
        Self::RotateCa,
        Self::AddPartitions,
        Self::DeleteRecords,
        Self::RecreateTopic,
        Self::TransferLeaders,
        Self::ChangeReplication,
        Self::AddAndRemoveNode,
        Self::MovePartitions,
        Self::CancelLeave,
        Self::Maintenance,
        Self::LimitPrefix,
    ];

    pub fn name(self) -> String {
        format!("{self:?}")
    }

    pub fn named(name: &str) -> Self {
        let found = Self::ALL.into_iter().find(|action| action.name() == name);
        found.unwrap_or_else(|| panic!("the actions are {:?}", Self::ALL))
    }

    /// Returns whether the action must cause neither an error nor an election.
    pub fn is_routine(self) -> bool {
        matches!(self, Self::ChangeSettings | Self::ChangeQuotas) || self.needs_tls()
    }

    pub fn controls_placement(self) -> bool {
        matches!(self, Self::MovePartitions | Self::CancelLeave | Self::Maintenance)
    }

    fn needs_tls(self) -> bool {
        matches!(self, Self::RenewCertificates | Self::RevokeCertificate | Self::RotateCa)
    }

    pub fn fits(self, shape: &Shape, workloads: &[&Kind]) -> bool {
        let may_move_replicas =
            !shape.changes_members && workloads.iter().all(|kind| !kind.needs_fixed_members);
        match self {
            Self::TransferLeaders => shape.nodes > 1,
            Self::ChangeReplication => shape.nodes > 1 && may_move_replicas,
            Self::AddAndRemoveNode | Self::CancelLeave => may_move_replicas,
            Self::MovePartitions | Self::Maintenance => shape.nodes >= 3 && may_move_replicas,
            _ => shape.is_secure || !self.needs_tls(),
        }
    }

    pub async fn take(self, cluster: &Cluster, topic: &TrackedTopic, chance: &mut Chance) {
        match self {
            Self::ChangeSettings => change_settings(cluster, topic, chance).await,
            Self::ChangeQuotas => change_quotas(cluster).await,
            Self::RenewCertificates => certificates::renew_all(cluster, chance).await,
            Self::RevokeCertificate => certificates::revoke_client(cluster).await,
            Self::RotateCa => certificates::rotate_ca(cluster).await,
            Self::AddPartitions => add_partitions(cluster, topic).await,
            Self::DeleteRecords => topic.delete_records(cluster, chance).await,
            Self::RecreateTopic => topic.recreate(cluster, chance).await,
            Self::TransferLeaders => transfer_leaders(cluster, chance).await,
            Self::ChangeReplication => change_replication(cluster, topic, chance).await,
            Self::MovePartitions => moves::move_partitions(cluster, &topic.name(), chance).await,
            Self::CancelLeave => moves::cancel_leave(cluster, chance).await,
            Self::Maintenance => maintenance::restart_one_node(cluster, chance).await,
            Self::LimitPrefix => {
                limits::limit_client_id(cluster).await;
                limits::race_for_topics(cluster).await;
            }
            Self::AddAndRemoveNode => {
                let _topology = cluster.topology.lock().await;
                let node = nodes::join(cluster).await;
                nodes::decommission(cluster, node).await;
                cluster.until_whole().await;
            }
        }
    }
}

/// Lists the workloads' topics, including the internal ones.
async fn workload_topics(cluster: &Cluster) -> Vec<pb::TopicDescription> {
    let status = async |mut admin: Admin| admin.cluster_status(pb::ClusterStatusRequest {}).await;
    let mut topics = cluster.administer("the topics are listed", status).await.topics;
    topics.retain(|topic| !RESERVED_PREFIXES.iter().any(|prefix| topic.name.starts_with(prefix)));
    topics
}

/// Sends each request once, and ignores the outcome: a workload may have deleted the topic, or it may be internal.
async fn try_all<Q: std::fmt::Debug, R>(
    cluster: &Cluster,
    requests: Vec<Q>,
    call: impl AsyncFn(Admin, Q) -> Result<R, ClientError>,
) {
    let admin = cluster.retry("the operator connects", async || cluster.admin().await).await;
    let calls = requests.into_iter().map(|request| {
        story::say(format!("the operator sends {request:?}"));
        call(admin.clone(), request)
    });
    let _ = timeout(ANSWER_MAX, join_all(calls)).await;
}

async fn try_altering(cluster: &Cluster, requests: Vec<pb::AlterTopicRequest>) {
    try_all(cluster, requests, async |mut admin, request| admin.alter_topic(request).await).await;
}

async fn change_settings(cluster: &Cluster, topic: &TrackedTopic, chance: &mut Chance) {
    let mut requests = Vec::new();
    for other in workload_topics(cluster).await {
        let change = pick(chance, settings_changes::HARMLESS);
        requests.push(settings_changes::request(&other.name, change));
    }
    try_altering(cluster, requests).await;
    topic.change_size_limit(cluster, chance).await;
    topic.verify_size_limit(cluster).await;
}

async fn add_partitions(cluster: &Cluster, topic: &TrackedTopic) {
    let mut others = workload_topics(cluster).await;
    others.retain(|other| GROWING_TOPICS.contains(&other.name.as_str()));
    let requests = others.into_iter().map(|other| pb::AlterTopicRequest {
        name: other.name,
        partitions: other.partitions.len() as u32 + 1,
        ..Default::default()
    });
    try_altering(cluster, requests.collect()).await;
    topic.add_partition(cluster).await;
}

async fn transfer_leaders(cluster: &Cluster, chance: &mut Chance) {
    let mut requests = Vec::new();
    for topic in workload_topics(cluster).await {
        for placement in topic.partitions {
            if chance.coin() {
                requests.push(pb::TransferLeaderRequest {
                    topic: topic.name.clone(),
                    partition: placement.partition,
                    to: String::new(),
                });
            }
        }
    }
    cluster.hurry();
    try_all(cluster, requests, async |mut admin, request| admin.transfer_leader(request).await)
        .await;
}

/// Changes the replication factor, and changes it back. The workloads' topics never get fewer replicas than usual.
async fn change_replication(cluster: &Cluster, topic: &TrackedTopic, chance: &mut Chance) {
    let _topology = cluster.topology.lock().await;
    let nodes = cluster.nodes().len() as u32;
    let mut others = Vec::new();
    let factor = if nodes > USUAL_FACTOR {
        others = workload_topics(cluster).await;
        others.retain(|other| other.replication_factor == USUAL_FACTOR && chance.coin());
        nodes
    } else {
        cluster.note_few_replicas();
        pick(chance, &[1, nodes - 1])
    };
    for replication_factor in [factor, USUAL_FACTOR] {
        let requests = others.iter().map(|other| pb::AlterTopicRequest {
            name: other.name.clone(),
            replication_factor,
            ..Default::default()
        });
        try_altering(cluster, requests.collect()).await;
        topic.set_replication_factor(cluster, replication_factor).await;
        // Sometimes the second change overtakes the first.
        if replication_factor == USUAL_FACTOR || chance.below(4) != 0 {
            cluster.until_whole().await;
        }
    }
}

/// Sets the rates of the default quota one after the other, and then deletes the quota.
async fn change_quotas(cluster: &Cluster) {
    let write = Some(QUOTA_BYTES_PER_SECOND);
    let read = Some(2 * QUOTA_BYTES_PER_SECOND);
    let default = pb::SetQuotaRequest { is_default: true, ..Default::default() };
    let mut is_final = true;
    for request in [
        pb::SetQuotaRequest { write_bytes_per_second: write, ..default.clone() },
        pb::SetQuotaRequest { read_bytes_per_second: read, ..default },
    ] {
        let set = async |mut admin: Admin| admin.set_quota(request.clone()).await;
        is_final &= apply_change(cluster, "a quota is set", set).await;
    }
    cluster.hurry();
    let quota = pb::UserQuota {
        is_default: true,
        write_bytes_per_second: write,
        read_bytes_per_second: read,
        ..Default::default()
    };
    expect_default_quota(cluster, Some(quota)).await;
    let request = pb::DeleteQuotaRequest { is_default: true, ..Default::default() };
    let delete =
        async |mut admin: Admin| unless_it_is_gone(admin.delete_quota(request.clone()).await);
    cluster.administer("a quota is deleted", delete).await;
    if is_final {
        expect_default_quota(cluster, None).await;
    }
}

async fn expect_default_quota(cluster: &Cluster, expected: Option<pb::UserQuota>) {
    eventually(cluster, "a changed quota is listed", async || {
        let listed = cluster.admin().await?.list_quotas(pb::ListQuotasRequest {}).await;
        let quotas = listed.map_err(|error| error.to_string())?.quotas;
        let found = quotas.into_iter().find(|quota| quota.is_default);
        Ok((found != expected).then(|| format!("{found:?} instead of {expected:?}")))
    })
    .await;
}
