//! Counts exits and restarts for each kind of actor. Counted where they happen, read by anyone.

use super::{ActorPath, ExitReason};
use std::collections::BTreeMap;

/// Exits and restarts by kind of actor. A kind is the last part of an actor's path; the program has a fixed number of them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Tally {
    exits: BTreeMap<String, [u64; ExitReason::KINDS.len()]>,
    restarts: BTreeMap<String, u64>,
}

impl Tally {
    /// How often actors of this kind ended for this reason ([`ExitReason::kind`]).
    pub fn exits(&self, actor: &str, reason: &str) -> u64 {
        let at = ExitReason::KINDS.iter().position(|known| *known == reason);
        at.and_then(|at| Some(self.exits.get(actor)?[at])).unwrap_or(0)
    }

    /// How often actors of this kind were restarted.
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
