//! Runs a service on this node: one host for each replica of the internal topics that hold the service's state.

use crate::api::control::ControlError;
use crate::cluster::{
    Catalogue, Command, INTERNAL, INTERNAL_SINCE, OnBehalf, RejectionKind, Topic, TopicSettings,
};
use crate::model::{Clock, TopicId, TopicName};
use crate::node::partitions::topics::NodeTopics;
use crate::services::fold::Service;
use crate::services::host::{self, ServiceHandle};
use arc_swap::ArcSwap;
use std::collections::BTreeMap;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// Pause before a replica that was not there is looked for again.
const AGAIN_AFTER: Duration = Duration::from_millis(50);

/// Pause before a new topic is looked for again.
pub(crate) const LOOK_INTERVAL: Duration = Duration::from_millis(5);

/// Why there is no topic for a service.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotCreated {
    /// Some nodes do not know internal topics yet.
    #[error("upgrade all nodes, then type `duramen cluster finish-upgrade`")]
    TooEarly,
    /// Users or another service have a topic of this name.
    #[error("there is another topic of this name")]
    NameTaken,
    /// The catalogue was not changed.
    #[error(transparent)]
    Refused(#[from] ControlError),
}

/// A partition of an internal topic.
type HostedPartition = (TopicId, u32);
type Running<S> = BTreeMap<HostedPartition, ServiceHandle<S>>;

pub(crate) struct Hosts<S: Service> {
    /// Marks the topics of the service.
    service: &'static str,
    topics: NodeTopics,
    clock: Arc<dyn Clock>,
    /// Makes the empty service for a partition, at each start.
    create: Box<dyn Fn(TopicId, u32) -> S + Send + Sync>,
    running: ArcSwap<Running<S>>,
}

impl<S: Service> Hosts<S> {
    pub fn new(
        service: &'static str,
        topics: NodeTopics,
        clock: Arc<dyn Clock>,
        create: impl Fn(TopicId, u32) -> S + Send + Sync + 'static,
    ) -> Arc<Self> {
        let (create, running) = (Box::new(create), ArcSwap::default());
        Arc::new(Self { service, topics, clock, create, running })
    }

    /// The service on a partition, if a replica is here.
    pub fn get(&self, topic: TopicId, partition: u32) -> Option<ServiceHandle<S>> {
        self.running.load().get(&(topic, partition)).cloned()
    }

    /// The service on all partitions that have a replica here.
    pub fn all(&self) -> Vec<ServiceHandle<S>> {
        self.running.load().values().cloned().collect()
    }

    /// The topics of the service.
    pub fn topics_in<'c>(
        &self,
        catalogue: &'c Catalogue,
    ) -> impl Iterator<Item = (&'c TopicName, &'c Topic)> + use<'c, S> {
        let service = self.service;
        catalogue.topics.iter().filter(move |(_, topic)| topic.internal() == Some(service))
    }

    /// Whether this node knows all topics.
    pub fn knows_all(&self) -> bool {
        let control = self.topics.control();
        control.is_current() && control.catalogue().is_founded()
    }

    /// Creates a topic of the service on behalf of a client, or finds the one of this name. Returns its number. Waits
    /// until this node knows all topics, the new one included; the caller limits the time.
    pub async fn create_topic(
        &self,
        name: TopicName,
        partitions: u32,
        replication_factor: u32,
        by: Option<OnBehalf>,
    ) -> Result<TopicId, NotCreated> {
        while !self.knows_all() {
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
        let control = self.topics.control();
        if control.catalogue().protocol < INTERNAL_SINCE {
            return Err(NotCreated::TooEarly);
        }
        let settings = TopicSettings([(INTERNAL.to_owned(), self.service.to_owned())].into());
        let command =
            Command::CreateTopic { name: name.clone(), partitions, replication_factor, settings };
        match control.change_for(by, command).await {
            Err(ControlError::Rejected(known)) if known.kind == RejectionKind::Exists => {}
            created => {
                created?;
            }
        }
        loop {
            if let Some(topic) = control.catalogue().topics.get(&name) {
                let is_ours = topic.internal() == Some(self.service);
                return is_ours.then_some(topic.id).ok_or(NotCreated::NameTaken);
            }
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }

    /// Follows the catalogue until the node stops.
    pub async fn run(self: Arc<Self>) {
        self.running.store(Arc::default());
        let (mut catalogues, mut hosts) = (self.topics.control().watch(), JoinSet::new());
        loop {
            let catalogue = catalogues.borrow_and_update().clone();
            let is_complete = self.start_missing(&catalogue, &mut hosts);
            tokio::select! {
                changed = catalogues.changed() => if changed.is_err() { return },
                // A replica left this node, or was started again with other settings.
                Some(ended) = hosts.join_next() => {
                    let hosted = match ended {
                        Ok(hosted) => hosted,
                        // The supervisor reports the panic, and starts the service on all partitions again.
                        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
                        Err(_) => return,
                    };
                    self.update(|running| drop(running.remove(&hosted)));
                    tokio::time::sleep(AGAIN_AFTER).await;
                }
                () = tokio::time::sleep(AGAIN_AFTER), if !is_complete => {}
            }
        }
    }

    fn update(&self, change: impl FnOnce(&mut Running<S>)) {
        let mut running = Running::clone(&self.running.load());
        change(&mut running);
        self.running.store(Arc::new(running));
    }

    /// Starts the service on each replica that has none. Returns false if replicas are still missing.
    fn start_missing(
        self: &Arc<Self>,
        catalogue: &Catalogue,
        hosts: &mut JoinSet<HostedPartition>,
    ) -> bool {
        let me = self.topics.control().node();
        let mut is_complete = true;
        for (name, topic) in self.topics_in(catalogue) {
            for (partition, placement) in (0..).zip(&topic.partitions) {
                let hosted = (topic.id, partition);
                let mut replicas = placement.replicas.iter();
                let is_here = replicas.any(|replica| Some(replica.id.node()) == me);
                if !is_here || self.running.load().contains_key(&hosted) {
                    continue;
                }
                let Some(replica) = self.topics.partitions.get(name.as_str(), partition) else {
                    is_complete = false;
                    continue;
                };
                let (handle, requests) = host::channel();
                let (this, clock) = (Arc::clone(self), Arc::clone(&self.clock));
                hosts.spawn(async move {
                    let create = || (this.create)(hosted.0, hosted.1);
                    host::run(replica, create, requests, clock).await;
                    hosted
                });
                self.update(|running| drop(running.insert(hosted, handle)));
            }
        }
        is_complete
    }
}
