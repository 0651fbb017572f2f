//! Counters of exits and restarts for each kind of actor.

use super::{ActorPath, ExitReason};
use std::collections::BTreeMap;

/// Exit and restart counts by kind of actor. The kind is the last segment of an actor's path, such as `raft`, so the
/// number of counters does not grow with the number of partitions.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Tally {
    exits: BTreeMap<String, [u64; ExitReason::KINDS.len()]>,
    restarts: BTreeMap<String, u64>,
}

impl Tally {
    /// Returns the number of times that actors of this kind exited for this reason ([`ExitReason::kind`]).
    pub fn exits(&self, actor: &str, reason: &str) -> u64 {
        let at = ExitReason::KINDS.iter().position(|known| *known == reason);
        at.and_then(|at| Some(self.exits.get(actor)?[at])).unwrap_or(0)
    }

    /// Returns the number of times that actors of this kind were restarted.
    pub fn restarts(&self, actor: &str) -> u64 {
        self.restarts.get(actor).copied().unwrap_or(0)
    }

    pub(super) fn exited(&mut self, path: &ActorPath, reason: &ExitReason) {
        let counts = self.exits.entry(path.name().to_owned()).or_default();
        let at = ExitReason::KINDS.iter().position(|known| *known == reason.kind());
        counts[at.expect("every kind is in the list")] += 1;
    }

    pub(super) fn restarted(&mut self, path: &ActorPath) {
        *self.restarts.entry(path.name().to_owned()).or_default() += 1;
    }
}
