//! The last minutes of a group: its positions and the ends of its partitions at each look, and its rebalances.

use super::Progress;
use crate::groups::{DescribedGroup, GroupState, TopicPartition};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// How often a node looks at its groups.
pub const LOOK_INTERVAL: Duration = Duration::from_secs(5);
/// So many looks at a partition are kept: two minutes.
const LOOKS_MAX: usize = 25;
/// A member may commit nothing for so long while records wait …
const PATIENCE_MIN: Duration = Duration::from_secs(30);
/// … or for so many times as long as it has lately needed …
const PATIENCE_FACTOR: u32 = 3;
/// … up to this.
const PATIENCE_MAX: Duration = Duration::from_secs(300);
/// Records that have waited so long are a backlog, and not just on their way.
const BACKLOG_AGE: Duration = Duration::from_secs(10);
/// A rebalance that takes longer waits for somebody.
pub(super) const REBALANCE_USUAL: Duration = Duration::from_secs(10);
/// For so long rebalances are remembered.
pub(super) const REBALANCES_KEPT: Duration = Duration::from_secs(180);

/// What was seen of a group.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// The node has no room for this group's history.
    pub(super) is_skipped: bool,
    generation: Option<i32>,
    /// The looks that found a new generation, and how many generations had begun.
    pub(super) rebalances: VecDeque<(Duration, u32)>,
    pub(super) trails: BTreeMap<TopicPartition, Trail>,
}

/// A partition at one moment.
#[derive(Debug, Clone, Copy)]
pub(super) struct Look {
    pub at: Duration,
    /// The position. Without one, the start of the log at the first look: retention is no progress.
    pub read: u64,
    pub end: u64,
}

/// What was seen of a group in one partition, without interruption.
#[derive(Debug, Clone, Default)]
pub(super) struct Trail {
    /// The newest last.
    pub looks: VecDeque<Look>,
    member: Option<String>,
    /// Since when records have waited for this member without a commit.
    waits: Option<Duration>,
    /// Since when those have waited that arrived during that wait.
    new_wait: Option<Duration>,
    /// How long records have lately waited for a commit.
    usual_wait: Duration,
}

impl History {
    /// The history of a group that is not watched, because the node watches too many.
    pub fn skipped() -> Self {
        Self { is_skipped: true, ..Self::default() }
    }

    /// Whether this member has never committed, and no record that was seen to arrive is overdue. A healthy member that
    /// began at the end of a quiet topic looks so.
    pub fn may_wait_at_the_end(
        &self,
        member: &str,
        partitions: &[Progress],
        now: Duration,
    ) -> bool {
        partitions.iter().filter(|one| one.member.as_deref() == Some(member)).all(|one| {
            let trail = self.trails.get(&one.at);
            one.committed().is_none() && trail.is_none_or(|trail| !trail.is_overdue_for_new(now))
        })
    }

    /// Adds a look. Forgets partitions that are not among these or have no leader: nobody can read them.
    pub fn observe(&mut self, group: &DescribedGroup, partitions: &[Progress], now: Duration) {
        let generation = group.generation;
        if let Some(before) = self.generation.replace(generation).filter(|old| *old < generation) {
            self.rebalances.push_back((now, generation.abs_diff(before)));
        }
        self.rebalances.retain(|(at, _)| now.saturating_sub(*at) <= REBALANCES_KEPT);
        let mut before = std::mem::take(&mut self.trails);
        // Members of a classic group cannot commit while it waits for one of them.
        let is_paused = group.state != GroupState::Stable;
        if is_paused && group.rebalances_for.is_some_and(|since| since >= REBALANCE_USUAL) {
            return;
        }
        for one in partitions.iter().filter(|one| one.is_led()) {
            let (Some(extent), Some(next)) = (one.extent, one.next()) else { continue };
            let mut trail = before.remove(&one.at).unwrap_or_default();
            let last = trail.looks.back().copied();
            let read = one.committed().or(last.map(|last| last.read)).unwrap_or(next);
            let look = Look { at: now, read, end: extent.end.0 };
            // The position was reset, or the topic was created anew.
            if last.is_some_and(|last| look.read < last.read || look.end < last.end) {
                trail = Trail::default();
            }
            trail.add(look, one);
            self.trails.insert(one.at.clone(), trail);
        }
    }
}

impl Trail {
    fn add(&mut self, look: Look, progress: &Progress) {
        let has_moved = self.looks.back().is_some_and(|last| last.read < look.read);
        if self.member != progress.member {
            self.member.clone_from(&progress.member);
            self.waits = None;
        } else if has_moved {
            // One long wait is forgotten after some short ones.
            self.usual_wait = self.waited(look.at).max(self.usual_wait * 3 / 4);
            self.waits = None;
        }
        let has_grown = self.looks.back().is_some_and(|last| last.end < look.end);
        self.new_wait = self.waits.and(self.new_wait).or(has_grown.then_some(look.at));
        self.waits = progress.has_unread().then(|| self.waits.unwrap_or(look.at));
        if self.looks.len() == LOOKS_MAX {
            self.looks.pop_front();
        }
        self.looks.push_back(look);
    }

    /// For how long records have waited without a commit.
    pub fn waited(&self, now: Duration) -> Duration {
        self.waits.map_or(Duration::ZERO, |since| now.saturating_sub(since))
    }

    fn patience(&self) -> Duration {
        (self.usual_wait * PATIENCE_FACTOR).clamp(PATIENCE_MIN, PATIENCE_MAX)
    }

    /// Whether a commit should have come by now.
    pub fn is_overdue(&self, now: Duration) -> bool {
        self.waited(now) >= self.patience()
    }

    /// The same for the records that were seen to arrive.
    pub fn is_overdue_for_new(&self, now: Duration) -> bool {
        self.new_wait.is_some_and(|since| since + self.patience() <= now)
    }

    /// The looks before and after each commit.
    fn commits(&self) -> impl Iterator<Item = (&Look, &Look)> {
        let pairs = self.looks.iter().zip(self.looks.iter().skip(1));
        pairs.filter(|(before, after)| before.read < after.read)
    }

    /// Whether the position has moved lately.
    pub fn advances(&self, now: Duration) -> bool {
        self.commits().any(|(_, after)| after.at + self.patience() > now)
    }

    fn has_backlog(&self, then: &Look) -> bool {
        self.looks.iter().any(|look| look.at + BACKLOG_AGE <= then.at && look.end > then.read)
    }

    /// Whether the member has lately worked on a backlog here. Its other partitions may have to wait for that.
    pub fn is_busy(&self, now: Duration) -> bool {
        let mut recent = self.commits().filter(|(_, after)| after.at + self.patience() > now);
        recent.any(|(before, _)| self.has_backlog(before))
    }

    /// Whether all that was there a short while ago is read, and the last commit has left no backlog.
    pub fn keeps_up(&self, now: Duration) -> bool {
        let Some(last) = self.looks.back() else { return false };
        let while_ago = now.saturating_sub(self.patience() * 2 / 3);
        self.looks.iter().any(|look| look.at >= while_ago && look.end <= last.read)
            && self.commits().last().is_none_or(|(_, after)| !self.has_backlog(after))
    }
}
