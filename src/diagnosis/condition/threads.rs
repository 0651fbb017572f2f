//! Probes the shard threads, so that requests stop waiting for one that hangs. The whole node depends on thread 0 and on
//! those of the replicators. If one of them hangs, the others keep sending heartbeats, so Raft would keep the leaders.

use duramen_ops::settings::Settings;
use duramen_runtime::replicas::shards::NodeShardThreads;
use duramen_supervision::ShardProbe;
use std::collections::BTreeMap;
use std::time::Duration;

/// Telling a hung thread from a slow one takes two measurements.
const BLOCKED_AFTER_MIN: Duration = super::MEASURE_INTERVAL.saturating_mul(2);

/// The pause before an overdue probe is checked again. It spans one period of a CPU quota.
const RECHECK_AFTER: Duration = Duration::from_millis(100);
/// Roughly how long a thread has already hung when its probe is sent. Followers count that time too.
const HUNG_BEFORE_PROBE: Duration = super::MEASURE_INTERVAL.saturating_sub(RECHECK_AFTER);
/// A blocked thread's connections are closed after this many election timeouts. Its partitions have new leaders by
/// then, and a short pause disconnects nobody.
const TIMEOUTS_UNTIL_DISCONNECT: u32 = 4;

/// The duties of the node whose thread is blocked.
#[derive(Debug, Default)]
pub(super) struct BlockedDuties {
    /// Thread 0 accepts connections, and runs the controller's replica.
    pub serving: bool,
    pub replication: bool,
}

#[derive(Debug)]
pub(super) struct ShardProbes {
    blocked_after: Duration,
    /// The latest probe of each shard thread, by its number.
    latest: BTreeMap<usize, ShardProbe>,
}

impl ShardProbes {
    /// A thread counts as blocked after the time in which followers would replace a silent leader.
    pub fn new(settings: &Settings) -> Self {
        let election_timeout = settings.cluster.tick * settings.cluster.election_ticks;
        Self { blocked_after: BLOCKED_AFTER_MIN.max(election_timeout), latest: BTreeMap::new() }
    }

    /// Checks all threads. Takes [`RECHECK_AFTER`] if one of them may be about to count as blocked.
    pub async fn observe(
        &mut self,
        shards: &NodeShardThreads,
        is_starved: bool,
        now: Duration,
    ) -> BlockedDuties {
        let blocked = self.check(shards, is_starved, now);
        if is_starved || !self.latest.values().any(ShardProbe::is_overdue) {
            return blocked;
        }
        tokio::time::sleep(RECHECK_AFTER).await;
        self.check(shards, is_starved, now + RECHECK_AFTER)
    }

    fn check(
        &mut self,
        shards: &NodeShardThreads,
        is_starved: bool,
        now: Duration,
    ) -> BlockedDuties {
        let mut blocked = BlockedDuties::default();
        // A single thread takes the connections and the heartbeats with it.
        if shards.count() == 1 {
            return blocked;
        }
        // A thread may be sleeping on a lock whose holder waits for a CPU. Starved followers wait twice as long too.
        let timeout = if is_starved {
            2 * self.blocked_after
        } else {
            self.blocked_after - HUNG_BEFORE_PROBE
        };
        let replicators = shards.replicator_shards();
        for (number, shard) in shards.iter().enumerate() {
            let probe = self.latest.entry(number).or_default();
            if probe.check(shard, timeout, now) {
                blocked.serving |= number == 0 && !replicators.is_empty();
                blocked.replication |= number != 0 && replicators.contains(&number);
                // Without thread 0, only another node can accept the clients again.
                let can_reconnect = number != 0 || !replicators.is_empty();
                let disconnect_after = self.blocked_after * TIMEOUTS_UNTIL_DISCONNECT;
                if can_reconnect && !is_starved && probe.blocked_for(now) >= disconnect_after {
                    shards.view.pool.close_connections(number);
                }
            }
        }
        blocked
    }
}
