//! Detects a blocked shard thread on which the whole node depends: thread 0, or the thread of a replicator. The
//! replicators on other threads keep sending heartbeats, so Raft would leave the node's leaders in office.

use crate::replicas::shards::NodeShardThreads;
use duramen_ops::settings::Settings;
use duramen_supervision::{ActorThread, Shard};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// A thread that leaves a probe waiting for less than this may just be busy.
const BLOCKED_AFTER_MIN: Duration = Duration::from_secs(1);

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
        Self { blocked_after: BLOCKED_AFTER_MIN.max(2 * election_timeout), latest: BTreeMap::new() }
    }

    pub fn observe(&mut self, shards: &NodeShardThreads, now: Duration) -> BlockedDuties {
        let mut probed = shards.replicator_shards();
        let mut blocked = BlockedDuties::default();
        // If thread 0 runs all replicators, the heartbeats stop with it.
        if probed.iter().all(|number| *number == 0) {
            return blocked;
        }
        probed.insert(0);
        for number in probed {
            if let ActorThread::Shard(shard) = shards.thread(number)
                && self.latest.entry(number).or_default().observe(&shard, now) >= self.blocked_after
            {
                blocked.serving |= number == 0;
                blocked.replication |= number != 0;
            }
        }
        blocked
    }
}

/// An empty task on a shard thread.
#[derive(Debug, Default)]
struct ShardProbe {
    thread_generation: u64,
    sent_at: Duration,
    /// Alive until the task has run.
    pending: Weak<()>,
}

impl ShardProbe {
    /// Returns how long the probe has been waiting. Sends the next one once it has run, or its thread was replaced.
    fn observe(&mut self, shard: &Shard, now: Duration) -> Duration {
        let (thread_generation, thread) = shard.current();
        if self.pending.strong_count() == 0 || self.thread_generation != thread_generation {
            let token = Arc::new(());
            *self = Self { thread_generation, sent_at: now, pending: Arc::downgrade(&token) };
            thread.spawn_fn(move || drop(token));
        }
        now.saturating_sub(self.sent_at)
    }
}
