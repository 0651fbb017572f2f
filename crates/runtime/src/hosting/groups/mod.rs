//! Hosts the group coordinators on this node. Each group maps to a partition of an internal topic, and the leader of
//! that partition coordinates the group. The topic is created at the first request for a group.

pub mod metrics;
mod share;
mod stuck_group;

use super::hosts::{PerPartitionServiceActors, ServiceActorPlacement};
use crate::hosting::groups::metrics::GroupMetrics;
use crate::replicas::topics::NodeTopicService;
use crate::tree::task;
use duramen_api::confirmed_catalogue::ConfirmedCatalogue;
use duramen_api::end_offsets::EndOffsetsApi;
use duramen_api::groups::assigned::{ConsumerGroupRequest, ConsumerResponseFuture, GroupType};
use duramen_api::groups::share::{
    RelayedShareRequest, ShareGroupRequest, ShareRelayFuture, ShareResponseFuture,
};
use duramen_api::groups::{
    CallerPermissions, GroupError, GroupFuture, GroupRequest, GroupResponse, GroupsApi,
    ListedGroup, RestoredGroupOffsets, TopicPartition,
};
use duramen_api::partition::PartitionApi;
use duramen_api::topics::TopicsApi;
use duramen_api::transactions::{PendingOffsetsOwner, TxnOffsetsRequest};
use duramen_cluster::peers::connection_pool::PeerConnectionPool;
use duramen_cluster::peers::router::Route;
use duramen_metadata::access::{Action, Named};
use duramen_metadata::cluster::{Catalogue, Topic};
use duramen_model::{Clock, GroupId, NodeId, Term, TopicId, TopicName};
use duramen_services::groups::SERVICE;
use duramen_services::groups::{
    ClusterTopicsSnapshot, GroupCoordinatorOptions, GroupCoordinatorRequest,
    GroupCoordinatorResponse, GroupCoordinatorState, NAMES, PARTITIONS, TopicLookup,
    TopicMetadataVersion, TopicStatus, partition_of_group,
};
use duramen_services::host::ServiceHandle;
use duramen_supervision::Supervisor;
use futures_util::future::join_all;
use slog::Logger;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// The maximum time that a request waits for coordinators that are loading or being elected.
const LOADING_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval at which a group listing polls coordinators that are still loading.
const LOADING_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The delay before a failed attempt to discard the state of deleted topics is repeated.
const CLEAN_UP_RETRY_DELAY: Duration = Duration::from_secs(1);

/// A handle to this node's group coordinators. Cheap to clone.
#[derive(Clone)]
pub struct LocalGroupCoordinators(Arc<SharedGroupCoordinatorsState>);

struct SharedGroupCoordinatorsState {
    topics: NodeTopicService,
    links: PeerConnectionPool,
    logger: Logger,
    /// The actors that run this node's group coordinators, each for one partition of the internal topic.
    hosts: Arc<PerPartitionServiceActors<GroupCoordinatorState>>,
    /// Notified when a client requests a group while the internal topic does not exist.
    topic_requested: Notify,
    metrics: Arc<GroupMetrics>,
}

/// Whether a coordinator confirms its leadership before it responds.
#[derive(Clone, Copy)]
enum LeadershipCheckMode {
    Needed,
    /// The coordinator responds without confirming its leadership. Metrics use this mode, because a confirmation would
    /// wake the partition's idle Raft group.
    Skipped,
}

impl LeadershipCheckMode {
    async fn call<T: TryFrom<GroupCoordinatorResponse>>(
        self,
        host: &ServiceHandle<GroupCoordinatorState>,
        request: GroupCoordinatorRequest,
    ) -> Result<T, GroupError> {
        Ok(match self {
            Self::Needed => host.call(request).await?,
            Self::Skipped => host.call_hint(request).await?,
        })
    }
}

impl fmt::Debug for LocalGroupCoordinators {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LocalGroupCoordinators({} partitions)", self.0.hosts.all().len())
    }
}

impl LocalGroupCoordinators {
    pub fn new(
        topics: NodeTopicService,
        links: PeerConnectionPool,
        clock: Arc<dyn Clock>,
        seed: u64,
        options: GroupCoordinatorOptions,
        logger: Logger,
        metrics: Arc<GroupMetrics>,
    ) -> Self {
        let rebalances = Arc::clone(&metrics.rebalances);
        let known: Arc<dyn TopicLookup> = Arc::new(topics.clone());
        // Each successive coordinator needs a different seed, because member ids are derived from it.
        let create = move |_, partition: u32| {
            let seed = seed ^ u64::from(partition) ^ clock.wall().0 as u64;
            GroupCoordinatorState::new(options, Arc::clone(&known), seed, Arc::clone(&rebalances))
        };
        let hosts = PerPartitionServiceActors::new(SERVICE, topics.clone(), create);
        Self(Arc::new(SharedGroupCoordinatorsState {
            topics,
            links,
            logger,
            hosts,
            topic_requested: Notify::new(),
            metrics,
        }))
    }

    /// Starts the group coordinators under the supervisor `root`. `ends` provides the end offsets for lag metrics.
    pub fn spawn(
        &self,
        root: &Supervisor,
        place: ServiceActorPlacement,
        ends: Arc<dyn EndOffsetsApi>,
    ) {
        let groups = self.clone();
        task::spawn(root, "coordinator", move || {
            let groups = groups.clone();
            let place = place.clone();
            let ends = Arc::clone(&ends);
            async move {
                let metrics = groups.0.metrics.run(&groups, &*ends);
                tokio::select! {
                    () = Arc::clone(&groups.0.hosts).run(place) => {}
                    () = groups.clone().run() => {}
                    () = metrics => {}
                }
            }
        });
    }

    /// Creates the internal topic when a client first needs it. Also has the coordinators discard their state for
    /// deleted topics, whenever a topic is deleted or a coordinator takes over a partition.
    async fn run(self) {
        let SharedGroupCoordinatorsState { topics, hosts, topic_requested: wanted, logger, .. } =
            &*self.0;
        let mut catalogues = topics.control().watch();
        let mut leaders = topics.groups.view.live.leaders.changes();
        let mut cleaned = None;
        loop {
            let catalogue = catalogues.borrow_and_update().clone();
            leaders.mark_unchanged();
            let now = (self.locally_led_partitions(&catalogue), topics.version().deletions);
            let is_clean = cleaned.as_ref() == Some(&now) || self.clean_up(&now.0).await;
            cleaned = is_clean.then_some(now);
            tokio::select! {
                changed = catalogues.changed() => if changed.is_err() { return },
                changed = leaders.changed() => if changed.is_err() { return },
                () = wanted.notified() => hosts.create_missing(&NAMES, PARTITIONS, "consumer groups", logger).await,
                () = sleep(CLEAN_UP_RETRY_DELAY), if !is_clean => {}
            }
        }
    }

    /// Returns the partitions of the internal topic that this node leads, with their terms.
    fn locally_led_partitions(&self, catalogue: &Catalogue) -> Vec<(TopicId, u32, Term)> {
        let Some((_, topic)) = self.topic(catalogue) else { return Vec::new() };
        let live = &self.0.topics.groups.view.live;
        let led = (0..topic.partitions.len() as u32).filter_map(|partition| {
            let known = live.leaders.of(GroupId::partition_of(topic.id, partition))?;
            known.led_here.is_some().then_some((topic.id, partition, known.term))
        });
        led.collect()
    }

    /// Has the coordinators of the `led` partitions discard their state for deleted topics, after confirming that the
    /// catalogue is current. Returns whether all of them have started to do so.
    async fn clean_up(&self, led: &[(TopicId, u32, Term)]) -> bool {
        let SharedGroupCoordinatorsState { topics, hosts, .. } = &*self.0;
        if led.is_empty() {
            return true;
        }
        if ConfirmedCatalogue::wait(topics.control()).await.is_err() {
            return false;
        }
        let requests = led.iter().map(|&(topic, partition, _)| async move {
            hosts.get(topic, partition)?.request(GroupCoordinatorRequest::CleanUp).await.ok()
        });
        join_all(requests).await.iter().all(Option::is_some)
    }

    /// Returns the groups that this node coordinates, and whether the list is complete. It is complete if each local
    /// partition of the internal topic has either listed its groups or is led by another node.
    async fn list_local_groups(
        &self,
        confirmation: LeadershipCheckMode,
    ) -> (Vec<(ListedGroup, GroupType)>, bool) {
        let SharedGroupCoordinatorsState { topics, hosts, .. } = &*self.0;
        if topics.read_only.is_some() || !hosts.has_loaded_catalogue() {
            return (Vec::new(), topics.read_only.is_some());
        }
        let catalogue = topics.control().catalogue();
        let me = topics.control().node();
        let Some((_, topic)) = self.topic(&catalogue) else { return (Vec::new(), true) };
        let mut requests = Vec::new();
        for (partition, placement) in (0..).zip(&topic.partitions) {
            if me.is_some_and(|me| placement.on(me).is_some()) {
                requests.push(self.list_groups_in_partition(topic.id, partition, confirmation));
            }
        }
        let responses = join_all(requests).await;
        let is_whole = responses.iter().all(Option::is_some);
        (responses.into_iter().flatten().flatten().collect(), is_whole)
    }

    /// Returns the groups that this node coordinates in one partition of the internal topic. Returns `None` if that is
    /// not known yet, because this node may be about to become the partition's coordinator.
    async fn list_groups_in_partition(
        &self,
        topic: TopicId,
        partition: u32,
        confirmation: LeadershipCheckMode,
    ) -> Option<Vec<(ListedGroup, GroupType)>> {
        let SharedGroupCoordinatorsState { topics, hosts, .. } = &*self.0;
        if let Some(coordinator) = hosts.get(topic, partition)
            && let Ok(groups) = confirmation.call(&coordinator, GroupCoordinatorRequest::List).await
        {
            return Some(groups);
        }
        let route = topics.groups.view.route(GroupId::partition_of(topic, partition));
        matches!(route, Route::Remote(_)).then(Vec::new)
    }

    /// Returns the error to report if this node cannot find a group coordinator and retrying would not help. Returns
    /// `None` otherwise.
    fn permanent_error(&self) -> Option<GroupError> {
        let reason = "a mirror has no consumer groups: use those of its source";
        self.0.topics.read_only.is_some().then_some(GroupError::NoGroups { reason })
    }

    fn topic<'c>(&self, catalogue: &'c Catalogue) -> Option<(&'c TopicName, &'c Topic)> {
        self.0.hosts.topics_in(catalogue).next()
    }

    /// Returns the partition of the internal topic that the group maps to. If the topic does not exist, triggers its
    /// creation.
    fn partition_of(&self, group: &str) -> Option<(TopicName, TopicId, u32)> {
        let catalogue = self.0.topics.control().catalogue();
        let Some((name, topic)) = self.topic(&catalogue) else {
            self.0.topic_requested.notify_one();
            return None;
        };
        let partitions = topic.partitions.len().max(1) as u32;
        Some((name.clone(), topic.id, partition_of_group(group, partitions)))
    }

    fn route(&self, group: &str) -> Route {
        let Some((_, topic, partition)) = self.partition_of(group) else { return Route::NoLeader };
        self.0.topics.groups.view.route(GroupId::partition_of(topic, partition))
    }

    /// Returns a handle to the local coordinator for `group`. Fails if this node cannot currently coordinate the group.
    fn host_of(&self, group: &str) -> Result<ServiceHandle<GroupCoordinatorState>, GroupError> {
        let Some((_, topic, partition)) = self.partition_of(group) else {
            return Err(self.permanent_error().unwrap_or(GroupError::Loading));
        };
        let host = self.0.hosts.get(topic, partition).ok_or(GroupError::NotCoordinator)?;
        if self.0.hosts.has_loaded_catalogue() {
            return Ok(host);
        }
        // Reject the request until the catalogue is current, because the coordinator would treat new topics as deleted.
        Err(if self.route(group) == Route::Here {
            GroupError::Loading
        } else {
            GroupError::NotCoordinator
        })
    }

    /// Returns whether this node is advertised as the group's coordinator, but cannot serve requests for it yet.
    fn is_starting(&self, group: &str) -> bool {
        let SharedGroupCoordinatorsState { topics, hosts, .. } = &*self.0;
        let Some((name, topic, partition)) = self.partition_of(group) else { return false };
        let leads = topics.partitions.get(name.as_str(), partition).and_then(|here| here.leads());
        (leads.is_none() || hosts.get(topic, partition).is_none())
            && topics.groups.view.route(GroupId::partition_of(topic, partition)) == Route::Here
    }

    /// Like [`LocalGroupCoordinators::host_of`], but waits briefly if the coordinator is still starting. librdkafka's
    /// admin client would not retry after an error.
    async fn started_host_of(
        &self,
        group: &str,
    ) -> Result<ServiceHandle<GroupCoordinatorState>, GroupError> {
        if self.is_starting(group)
            && let Some((name, _, partition)) = self.partition_of(group)
        {
            let has_started = || !self.is_starting(group);
            tokio::select! {
                () = self.0.topics.wait_for_partition(name.as_str(), partition, &has_started) => {}
                () = self.0.hosts.wait_until(has_started) => {}
                () = sleep(LOADING_TIMEOUT) => {}
            }
        }
        self.host_of(group)
    }

    /// Delays `NotCoordinator` until the group's new coordinator is known, so that the client's next lookup finds it.
    async fn after_election<T>(
        &self,
        group: &str,
        called: Result<T, GroupError>,
    ) -> Result<T, GroupError> {
        if matches!(called, Err(GroupError::NotCoordinator))
            && let Some((_, topic, partition)) = self.partition_of(group)
        {
            self.0.hosts.until_elected(topic, partition).await;
        }
        called
    }

    fn call_coordinator(
        &self,
        group: &str,
        request: GroupRequest,
        by: CallerPermissions,
        confirmation: LeadershipCheckMode,
    ) -> GroupFuture<GroupResponse> {
        let this = self.clone();
        let group = group.to_owned();
        Box::pin(async move {
            let coordinator = this.started_host_of(&group).await?;
            // Confirm the catalogue before fetching committed offsets, because a topic may just have been recreated. If
            // the controller is unavailable, proceed anyway, since topics cannot be recreated without it.
            // A fetch of all offsets would lack those of a topic that has just been undeleted.
            let may_lack_topic = || {
                matches!(confirmation, LeadershipCheckMode::Needed)
                    && this
                        .0
                        .topics
                        .control()
                        .catalogue_with_hidden()
                        .deleted_topics()
                        .next()
                        .is_some()
            };
            if matches!(&request, GroupRequest::Fetch(named) if named.is_some() || may_lack_topic())
            {
                let _ =
                    ConfirmedCatalogue::wait_within(this.0.topics.control(), LOADING_TIMEOUT).await;
            }
            let request = GroupCoordinatorRequest::Group { group: group.clone(), request, by };
            this.after_election(&group, confirmation.call(&coordinator, request).await).await?
        })
    }
}

impl GroupsApi for LocalGroupCoordinators {
    fn send_group_request(
        &self,
        group: &str,
        request: GroupRequest,
        by: CallerPermissions,
    ) -> GroupFuture<GroupResponse> {
        let action = match request {
            GroupRequest::Fetch(_) | GroupRequest::Describe => Action::Describe,
            GroupRequest::Delete | GroupRequest::DeletePositions(_) => Action::Delete,
            _ => Action::Consume,
        };
        if let Some(Err(denied)) = by.as_ref().map(|by| by.check_named(action, Named::Group, group))
        {
            return Box::pin(std::future::ready(Err(denied)));
        }
        self.call_coordinator(group, request, by, LeadershipCheckMode::Needed)
    }

    fn send_txn_offsets_request(
        &self,
        group: &str,
        request: TxnOffsetsRequest,
        by: CallerPermissions,
    ) -> GroupFuture<Vec<TopicPartition>> {
        let reads = matches!(request, TxnOffsetsRequest::Pending);
        let action = if reads { Action::Describe } else { Action::Consume };
        let permitted =
            by.as_ref().map_or(Ok(()), |by| by.check_named(action, Named::Group, group));
        let coordinator = permitted.and_then(|()| self.host_of(group));
        let request = GroupCoordinatorRequest::Transactional(group.to_owned(), request, by);
        Box::pin(async move { coordinator?.call(request).await? })
    }

    fn highest_offset(
        &self,
        coordinator: u32,
        topic: TopicId,
        at: TopicPartition,
    ) -> GroupFuture<i64> {
        let catalogue = self.0.topics.control().catalogue();
        let host =
            self.topic(&catalogue).and_then(|(_, own)| self.0.hosts.get(own.id, coordinator));
        Box::pin(async move {
            let host = host.ok_or(GroupError::NotCoordinator)?;
            Ok(host.call(GroupCoordinatorRequest::HighestOffset(topic, at)).await?)
        })
    }

    fn pending_offsets_hint(&self) -> GroupFuture<Vec<PendingOffsetsOwner>> {
        let hosts = self.0.hosts.all();
        Box::pin(async move {
            let mut all = Vec::new();
            for host in hosts {
                let owners = host.call_hint::<Vec<_>>(GroupCoordinatorRequest::ListPending);
                if let Ok(Ok(mut owners)) = timeout(LOADING_TIMEOUT, owners).await {
                    all.append(&mut owners);
                }
            }
            Ok(all)
        })
    }

    fn restore(&self, group: &str, offsets: RestoredGroupOffsets) -> GroupFuture<()> {
        let coordinator = self.host_of(group);
        let request = GroupCoordinatorRequest::Restore(group.into(), offsets);
        Box::pin(async move {
            let response: Result<GroupResponse, GroupError> = coordinator?.call(request).await?;
            response.map(drop)
        })
    }

    fn committed_offsets_hint(&self, group: &str) -> GroupFuture<GroupResponse> {
        self.call_coordinator(group, GroupRequest::Fetch(None), None, LeadershipCheckMode::Skipped)
    }

    fn describe_hint(&self, group: &str) -> GroupFuture<GroupResponse> {
        self.call_coordinator(group, GroupRequest::Describe, None, LeadershipCheckMode::Skipped)
    }

    fn send_consumer_request(
        &self,
        group: &str,
        request: ConsumerGroupRequest,
        by: CallerPermissions,
    ) -> ConsumerResponseFuture {
        let is_heartbeat = matches!(request, ConsumerGroupRequest::Heartbeat(_));
        let action = if is_heartbeat { Action::Consume } else { Action::Describe };
        let permitted =
            by.as_ref().map_or(Ok(()), |by| by.check_named(action, Named::Group, group));
        let coordinator = permitted.and_then(|()| self.host_of(group));
        let this = self.clone();
        let group = group.to_owned();
        let request = GroupCoordinatorRequest::Consumer { group: group.clone(), request, by };
        Box::pin(async move {
            let called = LeadershipCheckMode::Needed.call(&coordinator?, request).await;
            this.after_election(&group, called).await?
        })
    }

    fn send_share_request(
        &self,
        group: &str,
        request: ShareGroupRequest,
        by: CallerPermissions,
    ) -> ShareResponseFuture {
        Box::pin(self.clone().handle_share_request(group.into(), request, by))
    }

    fn relay(&self, group: &str, request: RelayedShareRequest) -> ShareRelayFuture {
        Box::pin(self.clone().relay_request(group.into(), request))
    }

    fn handle_relayed(&self, group: &str, request: RelayedShareRequest) -> ShareRelayFuture {
        Box::pin(self.clone().handle_relayed_locally(group.into(), request))
    }

    fn list(&self) -> GroupFuture<Vec<ListedGroup>> {
        let listed = self.list_with_types();
        Box::pin(async move { Ok(without_types(listed.await?)) })
    }

    fn list_with_types(&self) -> GroupFuture<Vec<(ListedGroup, GroupType)>> {
        let available = self.list_available();
        Box::pin(async move {
            let (listed, is_complete) = available.await?;
            if is_complete { Ok(listed) } else { Err(GroupError::Loading) }
        })
    }

    fn list_available(&self) -> GroupFuture<(Vec<(ListedGroup, GroupType)>, bool)> {
        let groups = self.clone();
        Box::pin(async move {
            let until = Instant::now() + LOADING_TIMEOUT;
            loop {
                match groups.list_local_groups(LeadershipCheckMode::Needed).await {
                    (_, false) if Instant::now() < until => sleep(LOADING_POLL_INTERVAL).await,
                    available => return Ok(available),
                }
            }
        })
    }

    fn list_loaded(&self) -> GroupFuture<Vec<ListedGroup>> {
        let groups = self.clone();
        Box::pin(async move {
            Ok(without_types(groups.list_local_groups(LeadershipCheckMode::Skipped).await.0))
        })
    }

    fn coordinator(&self, group: &str) -> Option<NodeId> {
        let (_, topic, partition) = self.partition_of(group)?;
        self.0.topics.groups.view.leader(GroupId::partition_of(topic, partition)).node
    }
}

fn without_types(listed: Vec<(ListedGroup, GroupType)>) -> Vec<ListedGroup> {
    listed.into_iter().map(|(group, _)| group).collect()
}

impl TopicLookup for NodeTopicService {
    fn supports(&self, feature: duramen_model::Feature) -> bool {
        self.control().catalogue().supports(feature)
    }

    fn list(&self, known: &ClusterTopicsSnapshot) -> Option<ClusterTopicsSnapshot> {
        known.rebuild_if_changed(&self.control().catalogue_with_hidden())
    }

    fn id_of(&self, name: &TopicName) -> Option<TopicId> {
        self.control().catalogue_with_hidden().topics.get(name).map(|topic| topic.id)
    }

    fn status(&self, topic: TopicId) -> TopicStatus {
        let catalogue = self.control().catalogue_with_hidden();
        match catalogue.topic_name(topic) {
            Some(name) if name.is_of_deleted() => TopicStatus::Deleted,
            Some(name) => TopicStatus::Named(name.clone()),
            None if catalogue.is_purged(topic) => TopicStatus::Purged,
            None => TopicStatus::NotKnownYet,
        }
    }

    fn version(&self) -> TopicMetadataVersion {
        let catalogue = self.control().catalogue_with_hidden();
        let purged = (catalogue.last_topic as usize).saturating_sub(catalogue.topics.len());
        TopicMetadataVersion {
            newest: TopicId(catalogue.last_topic),
            deletions: catalogue.deletions.renames + purged as u64,
        }
    }
}
