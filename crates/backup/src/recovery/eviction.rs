//! Stops a node for good once it learns that it would otherwise act as a second cluster, and acknowledge records that
//! the real one never sees. A marker in its data directory keeps it from starting again.

use duramen_api::control::{ControlApi, until_catalogue};
use duramen_api::partition::PartitionApi;
use duramen_api::presence::{OtherClusters, PresenceBoard};
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_log::disk::Disk;
use duramen_log::{LogError, Priority};
use duramen_metadata::cluster::{Catalogue, Topic};
use duramen_model::{AUDIT_TOPIC, FIRST_TOPIC, TERM_STEP, TopicName};
use duramen_ops::data_dir::DataDirError;
use duramen_runtime::replicas::partition::SharedReplicaDeps;
use duramen_runtime::replicas::{Partitions, files};
use duramen_runtime::tree::{NodeError, task};
use duramen_supervision::Supervisor;
use futures_util::future::join;
use slog::warn;
use std::path::Path;
use std::sync::Arc;

/// The reason why a node must not run on its data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Eviction {
    /// A recovery has given the node up. Two such nodes could form the old majority of a partition.
    Lost,
    /// The node is the only member of its cluster, and stands in the place of another cluster's member.
    Displaced,
}

impl Eviction {
    const fn marker(self) -> &'static str {
        match self {
            Self::Lost => "LOST",
            Self::Displaced => "SECOND_CLUSTER",
        }
    }

    const fn reason(self) -> &'static str {
        match self {
            Self::Lost => {
                "this node was given up as lost by `duramen cluster recover`, and must never run on this \
                 data directory again: start it with an empty one to join as a new node; `duramen \
                 recover` can still read the old one"
            }
            Self::Displaced => {
                "this directory holds a cluster of one node, but the node's address or its join \
                 addresses belong to another cluster: mount the right disk, or start it with --join on \
                 an empty directory; if it is meant to be a separate cluster, change those addresses, \
                 and delete the file SECOND_CLUSTER"
            }
        }
    }
}

/// Fails if a node was evicted while it ran on this directory.
pub fn check_directory(disk: &dyn Disk, data_dir: &Path) -> Result<(), NodeError> {
    for eviction in [Eviction::Lost, Eviction::Displaced] {
        let marker = data_dir.join(eviction.marker());
        if disk.exists(&marker).map_err(|source| DataDirError::at(marker, source))? {
            let reason = eviction.reason().into();
            return Err(LogError::InvalidOption { field: "data_dir", reason }.into());
        }
    }
    Ok(())
}

/// Starts the task that waits for an eviction. `is_new` says whether the node has started on an empty directory.
pub fn spawn(
    root: &Supervisor,
    context: SharedReplicaDeps,
    partitions: Partitions,
    (control, presence): (Arc<dyn ControlApi>, PresenceBoard),
    is_new: bool,
) {
    task::spawn_fatal(root, "eviction", move || {
        run(context.clone(), partitions.clone(), Arc::clone(&control), presence.clone(), is_new)
    });
}

async fn run(
    context: SharedReplicaDeps,
    partitions: Partitions,
    control: Arc<dyn ControlApi>,
    presence: PresenceBoard,
    is_new: bool,
) -> String {
    let SharedReplicaDeps { disk, space, settings, logger, .. } = context.clone();
    // A node on an old disk keeps running without its replicas, so that it can report the problem.
    let watching_disk = async {
        super::stale_disk::until_proved(&context, &*control).await;
        context.rollback.set();
        std::future::pending().await
    };
    let has_records = || {
        let is_used = |(name, topic): (&TopicName, &Topic)| match name.as_str() {
            FIRST_TOPIC => {
                partitions.get(FIRST_TOPIC, 0).is_none_or(|log| log.high_watermark().0 > 0)
            }
            name => topic.internal().is_none() && name != AUDIT_TOPIC,
        };
        control.catalogue().topics.iter().any(is_used)
    };
    let mut others = presence.other_clusters();
    let eviction = tokio::select! {
        never = watching_disk => never,
        _ = until_catalogue(&*control, |image| image.is_given_up()) => Eviction::Lost,
        Ok(others) = others.wait_for(|others| {
            control.image().has_loaded() && is_displaced(&control.catalogue(), others, is_new, has_records())
        }) => {
            warn!(logger, "this node has met another cluster"; "clusters" => ?*others);
            Eviction::Displaced
        }
    };
    let write = move || files::create_empty(&*disk, &settings.data_dir, eviction.marker());
    let written = task::blocking(move || space.using_ballast(Priority::Freeing, write));
    // The replicas stop first, because the ports would keep serving their open requests for a grace period.
    if let (Err(error), ()) = join(written, partitions.stop_all()).await {
        warn!(logger, "the loss cannot be recorded: do not restart this node on its data directory";
            "file" => eviction.marker(), "error" => %error);
    }
    eviction.reason().into()
}

/// Returns whether a node's cluster has arisen by accident.
///
/// A stranger must not be able to stop a cluster. So a caller counts only against a cluster that was founded by this
/// process, and nothing counts against one that has had other members, or that an operator has restored. One that has
/// records yields only to a larger one.
fn is_displaced(
    catalogue: &Catalogue,
    others: &OtherClusters,
    is_new: bool,
    has_records: bool,
) -> bool {
    let is_alone = catalogue.nodes.len() == 1;
    let is_restored = catalogue.controller.term.0 >= TERM_STEP;
    !is_injected(InjectedBug::TrustOwnDisk)
        && is_alone
        && !is_restored
        && (others.at_seed.is_some() && (others.is_seed_larger || !has_records)
            || is_new && others.calling.is_some())
}
