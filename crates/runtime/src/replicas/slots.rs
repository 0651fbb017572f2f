//! Starts a replica, or a placeholder actor that reports why the replica was not started.

use super::files::{self, ReplicaIdentityFile};
use super::partition::{ReplicaStartSpec, RunningReplica, SharedReplicaDeps};
use super::{LocalReplica, RunningOrAbsentReplica, retained};
use crate::tree::supervisor;
use duramen_actors::placeholder::{self, ReplicaPlaceholderActor};
use duramen_supervision::{ActorThread, Exhausted, Strategy, Supervisor};
use slog::warn;
use std::sync::Arc;

const DROPPED_REASON: &str =
    "it has left this node, which records that as soon as the disk has room";

/// Starts a replica that `replicas.json` lists, or a placeholder if its files are missing. Blocks on disk I/O.
pub(super) fn recover(
    parent: &Supervisor,
    context: &SharedReplicaDeps,
    plan: ReplicaStartSpec,
) -> Arc<LocalReplica> {
    let directory = plan.directory(&context.settings);
    let wanted = ReplicaIdentityFile::new(plan.group, plan.replica_id);
    let links = files::reject_symlinks(&context.settings.data_dir, &directory);
    let reason = match links.and_then(|()| ReplicaIdentityFile::read(&*context.disk, &directory)) {
        Ok(Some(mark)) if mark == wanted => return start(parent, context, plan),
        Ok(Some(_)) => format!(
            "{} holds the files of another replica (if the file system ignores case, and another \
             topic's name differs only in case, delete this topic and choose another name)",
            directory.display()
        ),
        Ok(None) if plan.is_dropped(context) || retained::is_set_aside(&plan, context) => {
            return absent(parent, context, plan, DROPPED_REASON.into());
        }
        Ok(None) => format!("its files are gone ({})", directory.display()),
        Err(error) => format!("{} cannot be read: {error}", directory.display()),
    };
    let name = plan.name();
    let reason = format!(
        "{reason}: a replica without its vote must not vote; put the files back, or run `duramen \
         partition repair {name}`"
    );
    warn!(context.logger, "a replica is not started"; "partition" => plan.name(), "reason" => &reason);
    spawn_absent(parent, context, &plan, reason.clone());
    absent(parent, context, plan, reason)
}

/// Returns the registry's entry for a replica that is not started.
pub(super) fn absent(
    parent: &Supervisor,
    context: &SharedReplicaDeps,
    plan: ReplicaStartSpec,
    reason: String,
) -> Arc<LocalReplica> {
    let path = parent.path().child(&plan.name());
    let slot = RunningOrAbsentReplica::Absent(path, reason, context.shards.assign(&plan));
    Arc::new(LocalReplica { plan, slot })
}

fn spawn_absent(
    parent: &Supervisor,
    context: &SharedReplicaDeps,
    plan: &ReplicaStartSpec,
    reason: String,
) {
    let spec = supervisor("", Strategy::OneForAll, Exhausted::Quarantine, &context.settings);
    if let Ok(supervisor) = parent.try_supervisor(spec.named(plan.name())) {
        let _ = supervisor.child(placeholder::spec(), ActorThread::Control, move |_, env| {
            ReplicaPlaceholderActor::new(env, reason.clone())
        });
    }
}

pub(super) fn start(
    parent: &Supervisor,
    context: &SharedReplicaDeps,
    plan: ReplicaStartSpec,
) -> Arc<LocalReplica> {
    match RunningReplica::start(parent, context, &plan) {
        Ok(started) => {
            Arc::new(LocalReplica { plan, slot: RunningOrAbsentReplica::Started(started) })
        }
        Err(error) => {
            warn!(context.logger, "a replica is not started"; "partition" => plan.name(),
                "error" => %error);
            let reason = format!("it cannot be added to the supervision tree: {error}");
            absent(parent, context, plan, reason)
        }
    }
}
