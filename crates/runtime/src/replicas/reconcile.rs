//! The supervised task that keeps the node's replicas in line with the catalogue. It runs on the control thread.

use super::Partitions;
use crate::tree::task;
use duramen_api::confirmed_catalogue::ConfirmedCatalogue;
use duramen_api::control::{ControlApi, until_complete};
use duramen_metadata::cluster::Catalogue;
use duramen_model::with_causes;
use duramen_supervision::Supervisor;
use slog::{Logger, warn};
use std::sync::Arc;
use std::time::Duration;

/// The delay before retrying a failed attempt to bring this node's replicas in line with the catalogue.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Spawns the task that reconciles the node's replicas with the catalogue, as a child of `root`.
pub fn spawn(
    root: &Supervisor,
    partitions: Partitions,
    control: Arc<dyn ControlApi>,
    logger: Logger,
) {
    // The task is vital: without it the node would serve deleted topics, and never start the replicas that the cluster
    // counts on.
    task::spawn(&root.vital(), "planter", move || {
        follow(partitions.clone(), Arc::clone(&control), logger.clone())
    });
}

async fn follow(partitions: Partitions, control: Arc<dyn ControlApi>, logger: Logger) {
    while let Err(error) = partitions.migrate(&*control).await {
        warn!(logger, "the data directory is not migrated yet"; "error" => with_causes(&error));
        tokio::time::sleep(RETRY_DELAY).await;
    }
    let mut catalogues = control.watch();
    let mut before: Option<Arc<Catalogue>> = None;
    let targets = &partitions.0.context.live.target_confirmations;
    let mut served_request = None;
    let mut has_loaded = false;
    loop {
        let image = catalogues.borrow_and_update().clone();
        if !has_loaded && image.has_loaded() {
            has_loaded = true;
            // Compare all topics again, because settings were not applied while the catalogue was stale.
            before = None;
        }
        let catalogue = Arc::clone(image.with_hidden());
        // A node that was given up keeps its files, because they may hold the only copy of the lost records.
        let me = image.node.filter(|_| !image.is_given_up());
        let step = task::TracedTaskStep::named("FollowCatalogue");
        let followed = match me {
            Some(me) => {
                partitions.follow_since(before.as_deref(), &catalogue, has_loaded, me).await
            }
            None => Ok(()),
        };
        step.end(followed.is_ok());
        // The replicas' settings count as current even if reconciliation failed, because one replica's problem must not
        // stop retention for all others.
        if let Some(request) = served_request.take() {
            targets.confirm(request);
        }
        before = (me.is_some() && followed.is_ok()).then_some(catalogue);
        let again = async {
            match &followed {
                Ok(()) => std::future::pending().await,
                Err(error) => {
                    warn!(logger, "the node's replicas do not match the catalogue yet";
                        "error" => with_causes(error));
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        };
        let targets_confirmed = async {
            targets.until_requested().await;
            let request = targets.latest_request();
            until_confirmed(&*control).await;
            request
        };
        tokio::select! {
            changed = catalogues.changed() => if changed.is_err() { return },
            () = again => {}
            request = targets_confirmed, if served_request.is_none() => served_request = Some(request),
        }
    }
}

/// Resolves once the node's catalogue has all changes that were made before the call.
async fn until_confirmed(control: &dyn ControlApi) {
    until_complete(control).await;
    while ConfirmedCatalogue::wait(control).await.is_err() {
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
