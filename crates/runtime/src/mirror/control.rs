//! A mirror's catalogue, which is derived from its source and cannot be changed locally.

use super::{MIRROR_NODE_ID, MirrorPlan};
use bytes::Bytes;
use duramen_api::control::{
    Answered, Answering, ControlApi, ControlError, Joined, NodeJoinRequest,
};
use duramen_api::image::ImageChannel;
use duramen_metadata::cluster::{
    Access, Catalogue, Command, Node, NodeState, OnBehalf, Outcome, PROTOCOL, Placement, Rejection,
    RejectionKind, Replica, ReplicaState, Topic, TopicSettings,
};
use duramen_model::{NodeId, PREVIOUS_PROTOCOL, ReplicaId, TopicId};
use duramen_ops::data_dir::MirrorOf;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A mirror's read-only catalogue. It must not hold a reference to the shard thread, because the front ends on that
/// thread hold a reference to this value, which would form a cycle.
pub struct ReadOnlyMirrorCatalogue {
    me: Node,
    read_only: Arc<str>,
    images: ImageChannel,
}

impl std::fmt::Debug for ReadOnlyMirrorCatalogue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ReadOnlyMirrorCatalogue({})", self.read_only)
    }
}

impl ReadOnlyMirrorCatalogue {
    /// Creates an empty catalogue for a node that has not contacted its source yet.
    pub fn new(
        plan: &MirrorPlan,
        uuid: &str,
        name: String,
        rpc_addr: String,
        images: ImageChannel,
    ) -> Self {
        let me = Node {
            uuid: uuid.to_owned(),
            name,
            rpc_addr,
            gossip_addr: String::new(),
            version: env!("CARGO_PKG_VERSION").into(),
            protocol_max: PROTOCOL,
            labels: BTreeMap::new(),
            state: NodeState::Active,
        };
        images.publish_own(Catalogue::default(), MIRROR_NODE_ID);
        Self { me, read_only: plan.read_only(), images }
    }

    /// Builds a catalogue that contains the mirrored topic with `partitions` partitions, all on this node. The
    /// source's ACLs are not copied, so a protected topic needs a policy of the mirror's own.
    pub fn build_catalogue(
        &self,
        source: &MirrorOf,
        partitions: u32,
        is_protected: bool,
    ) -> Catalogue {
        let replica = |partition: u32| Replica {
            id: ReplicaId::new(MIRROR_NODE_ID, partition + 1),
            state: ReplicaState::Member,
        };
        let placement =
            |partition| Placement { replicas: vec![replica(partition)], ..Placement::default() };
        let topic = Topic {
            id: TopicId(source.topic_id),
            replication_factor: 1,
            settings: TopicSettings::default(),
            partitions: (0..partitions).map(placement).collect(),
            resized: None,
            deletion: None,
            undeleted_at: None,
        };
        Catalogue {
            cluster_id: source.cluster_id.clone(),
            protocol: PREVIOUS_PROTOCOL,
            nodes: BTreeMap::from([(MIRROR_NODE_ID, self.me.clone())]),
            topics: [(source.topic.clone(), topic)].into_iter().collect(),
            access: Arc::new(Access {
                generation: is_protected.into(),
                needs_policy: is_protected,
                ..Access::default()
            }),
            last_topic: source.topic_id,
            last_incarnation: partitions,
            ..Catalogue::default()
        }
    }

    /// Replaces the catalogue.
    pub fn publish(&self, catalogue: Catalogue) {
        if **self.images.now().catalogue() != catalogue {
            self.images.publish_own(catalogue, MIRROR_NODE_ID);
        }
    }

    fn reject_as_read_only<T: Send + 'static>(&self) -> Answering<T> {
        let message = format!("a mirror has no catalogue of its own: {}", self.read_only);
        let rejection = Rejection::new(RejectionKind::Foreign, message);
        Box::pin(std::future::ready(Err(ControlError::Rejected(rejection))))
    }
}

impl ControlApi for ReadOnlyMirrorCatalogue {
    fn images(&self) -> &ImageChannel {
        &self.images
    }

    fn leader(&self) -> Option<NodeId> {
        None
    }

    fn change_for(&self, _: Option<OnBehalf>, _: Command) -> Answering<Outcome> {
        self.reject_as_read_only()
    }

    fn change_here(&self, _: Bytes) -> Answering<Answered<Bytes>> {
        self.reject_as_read_only()
    }

    fn join_here(&self, _: NodeJoinRequest) -> Answering<Answered<Joined>> {
        self.reject_as_read_only()
    }
}
