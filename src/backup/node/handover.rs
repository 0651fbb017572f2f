//! Moves partition leaderships away from a full disk, so that a backup can do without the node. A replica does that by
//! itself only once an append has failed, which never happens in an idle partition.

use crate::replicas::topics::NodeTopicService;
use duramen_model::{GroupId, Membership, ReplicaId};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The maximum time to wait for other nodes to take over.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay before a transfer is requested again, in case the successor was behind or did not respond.
const RETRY_DELAY: Duration = Duration::from_millis(300);

/// Hands over this node's partitions if its disk is full, and returns whether it then leads none. It may keep the
/// controller, because a backup can read the catalogue at any node.
pub(super) async fn give_up_partitions(topics: &NodeTopicService) -> bool {
    let leadership = &topics.groups.view.leadership;
    let deadline = Instant::now() + HAND_OVER_TIMEOUT;
    let mut attempt = 0;
    loop {
        let mut led = leadership.led_here();
        led.retain(|(group, _)| *group != GroupId::CONTROLLER);
        if led.is_empty() {
            return true;
        }
        // Leaderships would return to a node that still has room for records.
        if !leadership.conditions().own().is_disk_full || Instant::now() >= deadline {
            return false;
        }
        for (number, (group, known)) in led.into_iter().enumerate() {
            let candidates = successors(topics, group, &known.led_here.unwrap_or_default());
            if candidates.is_empty() {
                return false;
            }
            // Take turns, to spread the partitions and to get past a voter that is behind.
            let successor = candidates[(number + attempt) % candidates.len()];
            if let Some(local) = topics.partitions.of_group(group)
                && let Some(replica) = local.started()
            {
                replica.handle.hand_over(successor);
            }
        }
        attempt += 1;
        sleep(RETRY_DELAY).await;
    }
}

/// Returns the reachable voters on other nodes that are fit to lead.
fn successors(topics: &NodeTopicService, group: GroupId, members: &Membership) -> Vec<ReplicaId> {
    let view = &topics.groups.view;
    let fit = members.voters.iter().copied().filter(|voter| {
        let node = voter.node();
        Some(node) != view.control.node()
            && view.is_there(node)
            && view.leadership.conditions().of(node).why_not_leader(group).is_none()
    });
    fit.collect()
}
