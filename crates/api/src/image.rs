//! What a node knows of its cluster, and how sure it is of that. Both are published as one immutable value, so a reader
//! never combines the catalogue of one moment with the standing of another.

use super::control::Joining;
use duramen_metadata::cluster::Catalogue;
use duramen_model::NodeId;
use std::sync::Arc;
use tokio::sync::watch;

/// A subscription to the image. [`TopicTable::changed_since`] tells a subscriber which topics differ from an earlier one.
///
/// [`TopicTable::changed_since`]: duramen_metadata::cluster::TopicTable::changed_since
pub type ImageReceiver = watch::Receiver<Arc<ClusterImage>>;

/// The catalogue as this node has applied it, and the node's place in it. It dereferences to the catalogue that clients
/// see.
#[derive(Debug, Clone, Default)]
pub struct ClusterImage {
    catalogue: Arc<Catalogue>,
    with_hidden: Arc<Catalogue>,
    /// This node's id, or `None` until it is a member.
    pub node: Option<NodeId>,
    pub standing: Standing,
    /// Whether a member has reported that a recovery has given this node up. The record of that may never arrive.
    pub is_reported_lost: bool,
}

/// How far a node can trust its image.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Standing {
    /// The node is asking to be admitted to a cluster, and has no catalogue.
    Joining(Joining),
    /// The catalogue may be empty or arbitrarily old.
    #[default]
    Loading,
    /// The catalogue has every change that was committed before the node started. That stays true on an isolated node,
    /// so it is no substitute for a `ConfirmedCatalogue`.
    Loaded,
}

impl ClusterImage {
    /// Creates the image of a catalogue that is not replicated, and so cannot be stale.
    pub fn of_own(catalogue: Catalogue, node: NodeId) -> Self {
        let standing = if catalogue.is_founded() { Standing::Loaded } else { Standing::Loading };
        let mut image = Self { node: Some(node), standing, ..Self::default() };
        image.set_catalogue(Arc::new(catalogue));
        image
    }

    /// Returns the catalogue without the topics that are deleted or being restored.
    pub fn catalogue(&self) -> &Arc<Catalogue> {
        &self.catalogue
    }

    /// Returns the catalogue with those topics too, for the components that place and run replicas.
    pub fn with_hidden(&self) -> &Arc<Catalogue> {
        &self.with_hidden
    }

    pub fn set_catalogue(&mut self, all: Arc<Catalogue>) {
        let visible = all.without_hidden((&self.with_hidden, &self.catalogue));
        self.catalogue = visible.map_or_else(|| Arc::clone(&all), Arc::new);
        self.with_hidden = all;
    }

    pub fn has_loaded(&self) -> bool {
        self.standing == Standing::Loaded
    }

    pub fn joining(&self) -> Option<&Joining> {
        match &self.standing {
            Standing::Joining(attempt) => Some(attempt),
            Standing::Loading | Standing::Loaded => None,
        }
    }

    /// Returns whether a recovery has given this node up.
    pub fn is_given_up(&self) -> bool {
        self.is_reported_lost || self.node.is_some_and(|me| self.recoveries.lost.contains_key(&me))
    }

    fn is_same_as(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.with_hidden, &other.with_hidden)
            && (self.node, &self.standing, self.is_reported_lost)
                == (other.node, &other.standing, other.is_reported_lost)
    }
}

impl std::ops::Deref for ClusterImage {
    type Target = Catalogue;

    fn deref(&self) -> &Catalogue {
        &self.catalogue
    }
}

/// The one place where a node's image is published. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct ImageChannel(watch::Sender<Arc<ClusterImage>>);

impl ImageChannel {
    pub fn now(&self) -> Arc<ClusterImage> {
        Arc::clone(&self.0.borrow())
    }

    pub fn watch(&self) -> ImageReceiver {
        self.0.subscribe()
    }

    /// Publishes a changed copy of the image. `change` must not use this channel.
    pub fn update(&self, change: impl FnOnce(&mut ClusterImage)) {
        self.0.send_if_modified(|published| {
            let mut image = ClusterImage::clone(published);
            change(&mut image);
            let is_new = !image.is_same_as(published);
            if is_new {
                *published = Arc::new(image);
            }
            is_new
        });
    }

    /// Publishes [`ClusterImage::of_own`].
    pub fn publish_own(&self, catalogue: Catalogue, node: NodeId) {
        self.update(|image| *image = ClusterImage::of_own(catalogue, node));
    }
}
