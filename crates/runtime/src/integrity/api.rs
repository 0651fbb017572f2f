//! Serves requests from clients and other nodes to start integrity checks and to report their results.

use super::tiered::TieredCheckState;
use super::{IntegrityCheckRequestState, IntegrityChecker, ReplicaToCheckForDamage};
use crate::replicas::topics::NodeTopicService;
use duramen_actors::handle::PartitionHandle;
use duramen_api::partition::{PartitionApi, PartitionState};
use duramen_api::topics::TopicsApi;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::peers::connection_pool::{ON_OWN_BEHALF, PeerConnectionPool};
use duramen_cluster::storage::integrity::{CheckScope, IntegrityApi};
use duramen_model::NodeId;
use futures_util::future::BoxFuture;
use pb::peer_client::PeerClient;
use prost::Message;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

/// The timeout for another node's report on its replicas.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub struct IntegrityCheckService {
    checker: Arc<IntegrityChecker>,
    topics: NodeTopicService,
    links: PeerConnectionPool,
}

impl IntegrityCheckService {
    pub fn new(
        checker: Arc<IntegrityChecker>,
        topics: NodeTopicService,
        links: PeerConnectionPool,
    ) -> Self {
        Self { checker, topics, links }
    }

    fn report(&self, target: &ReplicaToCheckForDamage) -> pb::ReplicaCheck {
        let request = self.checker.requests.lock().get(&target.key).cloned();
        let status = target.handle.as_ref().map(PartitionApi::describe);
        let size_bytes = status.as_ref().map_or(0, |status| status.size_bytes);
        let (check, checked_bytes, check_error) = match request {
            None => ("", 0, String::new()),
            Some(IntegrityCheckRequestState::Waiting) => ("running", 0, String::new()),
            Some(IntegrityCheckRequestState::Running { done_bytes }) => {
                ("running", done_bytes, String::new())
            }
            Some(IntegrityCheckRequestState::Finished(Ok(()))) => {
                ("done", size_bytes, String::new())
            }
            Some(IntegrityCheckRequestState::Finished(Err(reason))) => ("failed", 0, reason),
        };
        let (tiered_checked, tiered_damage) =
            match self.checker.tiered_checks.lock().get(&target.key) {
                None | Some(TieredCheckState::Requested) => (false, String::new()),
                Some(TieredCheckState::Intact) => (true, String::new()),
                Some(TieredCheckState::Damaged(reason)) => (true, reason.clone()),
            };
        let copying = target.handle.as_ref().and_then(|handle| handle.compaction());
        pb::ReplicaCheck {
            group: target.key.0,
            node: self.topics.control().node().map_or(0, |node| node.0),
            incarnation: target.key.1,
            serving: target.state().0 == PartitionState::Serving,
            high_watermark: status.map_or(0, |status| status.high_watermark.0),
            size_bytes: size_bytes.max(copying.map_or(0, |it| it.done_bytes)),
            check: check.into(),
            checked_bytes: checked_bytes.min(size_bytes),
            check_error,
            tiered_checked,
            tiered_damage,
            damage: self.checker.damage_of(target),
            quarantined: target.state().0 == PartitionState::Quarantined,
            ..target.handle.as_ref().map(raft_state).unwrap_or_default()
        }
    }

    fn request_and_report(
        &self,
        groups: RangeInclusive<u64>,
        start: Option<CheckScope>,
    ) -> Vec<pb::ReplicaCheck> {
        let mut targets = self.checker.targets();
        let mut requests = self.checker.requests.lock();
        requests.retain(|key, _| targets.binary_search_by_key(key, |target| target.key).is_ok());
        let mut tiered_checks = self.checker.tiered_checks.lock();
        tiered_checks.retain(|key, _| requests.contains_key(key));
        targets.retain(|target| groups.contains(&target.key.0));
        if start == Some(CheckScope::FilesAndTiered) {
            tiered_checks
                .extend(targets.iter().map(|target| (target.key, TieredCheckState::Requested)));
        }
        drop(tiered_checks);
        if start.is_some() {
            requests.extend(
                targets.iter().map(|target| (target.key, IntegrityCheckRequestState::Waiting)),
            );
            self.checker.requested.notify_one();
        }
        drop(requests);
        self.checker.fail_unserved();
        targets.iter().map(|target| self.report(target)).collect()
    }

    async fn request_remote_check(
        &self,
        address: &str,
        request: pb::CheckRequest,
    ) -> Result<pb::ReplicaChecks, String> {
        let response = self.links.call_idempotent(
            address,
            REPORT_TIMEOUT,
            ON_OWN_BEHALF,
            request,
            |to, request| async {
                PeerClient::new(to).max_decoding_message_size(usize::MAX).check(request).await
            },
        );
        let response = response.await.map_err(|error| error.to_string())?;
        pb::ReplicaChecks::decode(response.replicas).map_err(|error| error.to_string())
    }
}

/// Returns the fields from which a recovery is planned.
fn raft_state(handle: &PartitionHandle) -> pb::ReplicaCheck {
    let published = handle.published();
    let log = published.view();
    let replica = published.replica();
    pb::ReplicaCheck {
        end_offset: log.as_ref().map_or(0, |log| log.next_offset().0),
        last_index: log.map_or(0, |log| log.last_index().0),
        applied_index: published.committed_index().0,
        voters: replica.members.voters.iter().map(|id| id.raw()).collect(),
        outgoing_voters: replica.members.outgoing.iter().map(|id| id.raw()).collect(),
        ..Default::default()
    }
}

impl IntegrityApi for IntegrityCheckService {
    fn local_status(
        &self,
        groups: RangeInclusive<u64>,
        start: Option<CheckScope>,
    ) -> BoxFuture<'_, Vec<pb::ReplicaCheck>> {
        Box::pin(async move {
            if start.is_some() {
                self.topics.until_replicas_are_current().await;
            }
            self.request_and_report(groups, start)
        })
    }

    fn node_status(
        &self,
        node: NodeId,
        groups: RangeInclusive<u64>,
        start: Option<CheckScope>,
    ) -> BoxFuture<'_, Result<Vec<pb::ReplicaCheck>, String>> {
        Box::pin(async move {
            if self.topics.control().node() == Some(node) {
                return Ok(self.local_status(groups, start).await);
            }
            let cluster_id = self.topics.control().catalogue().cluster_id.clone();
            let (first_group, last_group) = groups.into_inner();
            let request = pb::CheckRequest {
                cluster_id,
                first_group,
                last_group,
                start: start.is_some(),
                tiered: start == Some(CheckScope::FilesAndTiered),
            };
            let address = self.topics.address_of(node);
            let response = self.request_remote_check(&address, request).await;
            let failed =
                |reason| format!("{} cannot be queried: {reason}", self.topics.name_of(node));
            Ok(response.map_err(failed)?.replicas)
        })
    }
}
