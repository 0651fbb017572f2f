//! Transfers leadership to other nodes before this one stops, so that a rolling restart costs no election timeout.

use duramen_actors::groups::Groups;
use duramen_actors::raft::Transfer;
use duramen_api::leadership::CONCURRENT_TRANSFERS_MAX;
use duramen_api::live::LiveCluster;
use duramen_model::GroupId;
use duramen_net::listener::ConnectionCounters;
use futures_util::{StreamExt, stream};
use slog::{Logger, info, warn};
use std::sync::Arc;
use std::time::Duration;

/// The maximum time to wait for another node to take over a leadership. After this time, the node stops anyway.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of leaderships that a node transfers all at once. More take turns, because a partition accepts no writes
/// during its transfer, and thousands of elections would slow each other down.
const UNPACED_TRANSFERS_MAX: usize = 64;
/// The delay before a leadership transfer is retried, in case the chosen successor did not respond.
const RETRY_DELAY: Duration = Duration::from_millis(300);
/// The time for which a stopping node keeps serving Kafka clients after it has transferred leadership. Its responses
/// redirect the clients to the new leaders, which they would otherwise find only at their next `Metadata` request.
const REDIRECT_PERIOD: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub struct ShutdownLeadershipTransfer {
    pub groups: Arc<Groups>,
    pub live: Arc<LiveCluster>,
    pub kafka_connections: Option<Arc<ConnectionCounters>>,
    pub logger: Logger,
}

impl ShutdownLeadershipTransfer {
    /// Returns the Raft groups that this node leads and in which another voter could take over.
    fn transferable_groups(&self) -> Vec<GroupId> {
        let has_others = |known: &duramen_api::leadership::KnownLeader| {
            known.led_here.as_ref().is_some_and(|members| members.voters.len() > 1)
        };
        let led = self.live.leaders.led_here().into_iter();
        led.filter(|(_, known)| has_others(known)).map(|(group, _)| group).collect()
    }

    /// Transfers every leadership that another node can take, giving up after `HAND_OVER_TIMEOUT`. Many leaderships first
    /// get up to `grace` to move in turn. Then gives clients time to learn the new leaders.
    pub async fn run(&self, grace: Duration) {
        let led = self.transferable_groups();
        let count = led.len();
        if count == 0 {
            return;
        }
        info!(self.logger, "transferring leadership to other nodes"; "groups" => count);
        if count > UNPACED_TRANSFERS_MAX {
            self.live.conditions.note_stopping();
            let _ = tokio::time::timeout(grace, self.transfer_in_turn(led.clone())).await;
        }
        let handed_over = async {
            self.until_nothing_is_led().await;
            // Wait for the new leaders to be elected before the node starts to drain. Responses to clients are delayed
            // until the new leaders are known, and a draining node would no longer learn of them.
            for group in led {
                self.live.leaders.until_elected(group).await;
            }
        };
        if tokio::time::timeout(HAND_OVER_TIMEOUT, handed_over).await.is_err()
            && !self.transferable_groups().is_empty()
        {
            warn!(self.logger, "the leadership transfer has not finished: the other nodes will \
                 hold an election"; "groups" => self.transferable_groups().len());
        }
        let has_clients = self.kafka_connections.as_ref().is_some_and(|them| them.open() > 0);
        if has_clients && self.transferable_groups().len() < count {
            // `keep_transferring` never returns, so this always times out.
            let _ = tokio::time::timeout(REDIRECT_PERIOD, self.keep_transferring()).await;
        }
    }

    /// Transfers each leadership once, idle ones last. Gives up if the other nodes take none.
    async fn transfer_in_turn(&self, mut led: Vec<GroupId>) {
        led.sort_by_cached_key(|group| !self.groups.heartbeats.lock().is_ticking(*group));
        let transfer = |group| tokio::time::timeout(HAND_OVER_TIMEOUT, self.transfer(group));
        let mut transfers =
            stream::iter(led).map(transfer).buffer_unordered(CONCURRENT_TRANSFERS_MAX);
        let mut failures_in_a_row = 0;
        while failures_in_a_row < CONCURRENT_TRANSFERS_MAX
            && let Some(outcome) = transfers.next().await
        {
            failures_in_a_row = if outcome.is_ok() { 0 } else { failures_in_a_row + 1 };
        }
    }

    /// Transfers a leadership, and waits until another node has it.
    async fn transfer(&self, group: GroupId) {
        self.request_transfer(group);
        let has_moved = |_: &u64| {
            self.live
                .leaders
                .of(group)
                .is_none_or(|it| it.leader.is_some() && it.led_here.is_none())
        };
        drop(self.live.leaders.changes().wait_for(has_moved).await);
    }

    fn request_transfer(&self, group: GroupId) {
        if let Some(here) = self.groups.get(group) {
            // Ignore a failure to send. A raft actor that accepts no messages will soon lose leadership anyway.
            let _ = here.raft.tell(Transfer { to: None });
        }
    }

    /// Transfers to other nodes any leadership that this node regains while it is shutting down.
    pub async fn keep_transferring(&self) {
        let mut changes = self.live.leaders.changes();
        // `changed` never fails, because `self` keeps the leader table alive.
        while changes.changed().await.is_ok() {
            self.until_nothing_is_led().await;
        }
    }

    async fn until_nothing_is_led(&self) {
        let mut changes = self.live.leaders.changes();
        loop {
            let led = self.transferable_groups();
            if led.is_empty() {
                return;
            }
            led.into_iter().for_each(|group| self.request_transfer(group));
            let gone = changes.wait_for(|_| self.transferable_groups().is_empty());
            if let Ok(seen) = tokio::time::timeout(RETRY_DELAY, gone).await {
                drop(seen);
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::{NodeId, ReplicaId, Term, TopicId};
    use duramen_raft::Membership;
    use slog::o;
    use std::collections::BTreeSet;

    fn replica(node: u32) -> ReplicaId {
        ReplicaId::new(NodeId(node), node)
    }

    #[test]
    fn a_hand_over_waits_only_for_groups_that_another_node_can_lead() {
        actix_rt::System::new().block_on(waits_for_what_others_can_lead());
    }

    fn new_hand_over() -> ShutdownLeadershipTransfer {
        ShutdownLeadershipTransfer {
            groups: Arc::default(),
            live: Arc::default(),
            kafka_connections: None,
            logger: Logger::root(slog::Discard, o!()),
        }
    }

    async fn waits_for_what_others_can_lead() {
        let hand_over = new_hand_over();
        let live = &hand_over.live;
        let lone = Arc::new(Membership::lone(replica(1)));
        live.leaders.leads_here(GroupId::CONTROLLER, Term(1), replica(1), lone);
        hand_over.until_nothing_is_led().await;
        let pair = Membership {
            voters: BTreeSet::from([replica(1), replica(2)]),
            ..Membership::lone(replica(1))
        };
        live.leaders.leads_here(GroupId::LOG, Term(1), replica(1), Arc::new(pair));
        let mut waiting = std::pin::pin!(hand_over.until_nothing_is_led());
        assert!(futures_util::poll!(&mut waiting).is_pending(), "another one could lead");
        live.leaders.learn(GroupId::LOG, Term(2), Some(replica(2)));
        waiting.await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_with_many_leaderships_gives_up_soon_if_nobody_takes_them() {
        let hand_over = new_hand_over();
        let voters = BTreeSet::from([replica(1), replica(2)]);
        let pair = Arc::new(Membership { voters, ..Membership::default() });
        for number in 0..3000 {
            let group = GroupId::partition_of(TopicId(2), number);
            hand_over.live.leaders.leads_here(group, Term(1), replica(1), Arc::clone(&pair));
        }
        let began = tokio::time::Instant::now();
        hand_over.run(Duration::from_secs(60)).await;
        assert_eq!(began.elapsed(), 2 * HAND_OVER_TIMEOUT);
    }
}
