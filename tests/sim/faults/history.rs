//! Records when each node was impaired, so that a check can excuse exactly what the manual allows.

use duramen::testing::Chance;
use duramen_sim::elapsed;
use std::cell::{Cell, RefCell};
use std::ops::RangeInclusive;
use std::time::Duration;

const CLOCK_OFFSET_MS_MAX: u64 = 60_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Impairment {
    DiskFull,
    DiskFailing,
    /// The disk is slow or has stalled.
    DiskSlow,
    FileDamaged,
    Paused,
    /// Any thread hangs, including the control thread.
    ThreadHung,
    ControlThreadHung,
    StoresAway,
    /// A fault has hit the node because it reached a coverage point.
    HitAtPoint,
}

#[derive(Default)]
pub struct FaultHistory {
    /// `None` stands for an episode that was retracted.
    episodes: RefCell<Vec<Option<Episode>>>,
    clock_error_max: Cell<Duration>,
}

struct Episode {
    /// `None` if all nodes are affected.
    node: Option<usize>,
    impairment: Impairment,
    began: Duration,
    /// `Duration::MAX` while the episode lasts.
    ended: Duration,
}

/// Ends an episode when it is dropped.
#[must_use]
pub struct EpisodeGuard<'a> {
    history: &'a FaultHistory,
    index: usize,
}

impl FaultHistory {
    pub fn begin(&self, node: usize, impairment: Impairment) -> EpisodeGuard<'_> {
        self.push(Some(node), impairment)
    }

    pub fn begin_everywhere(&self, impairment: Impairment) -> EpisodeGuard<'_> {
        self.push(None, impairment)
    }

    fn push(&self, node: Option<usize>, impairment: Impairment) -> EpisodeGuard<'_> {
        let mut episodes = self.episodes.borrow_mut();
        episodes.push(Some(Episode { node, impairment, began: elapsed(), ended: Duration::MAX }));
        EpisodeGuard { history: self, index: episodes.len() - 1 }
    }

    /// Returns whether the node had the impairment at any time in the interval.
    pub fn affected(
        &self,
        node: usize,
        impairment: Impairment,
        interval: RangeInclusive<Duration>,
    ) -> bool {
        self.episodes.borrow().iter().flatten().any(|episode| {
            episode.node.is_none_or(|own| own == node) && episode.matches(impairment, &interval)
        })
    }

    /// Returns whether any node had the impairment at any time in the interval.
    pub fn affected_any(&self, impairment: Impairment, interval: RangeInclusive<Duration>) -> bool {
        self.episodes
            .borrow()
            .iter()
            .flatten()
            .any(|episode| episode.matches(impairment, &interval))
    }

    /// Returns the largest difference so far between a node's wall clock and the true time.
    pub fn clock_error_max(&self) -> Duration {
        self.clock_error_max.get()
    }

    /// Draws an offset for a wall clock, in milliseconds, and records it.
    pub fn draw_clock_offset(&self, chance: &mut Chance) -> i64 {
        let error_ms = chance.below(CLOCK_OFFSET_MS_MAX);
        self.clock_error_max.set(self.clock_error_max().max(Duration::from_millis(error_ms)));
        if chance.coin() { error_ms as i64 } else { -(error_ms as i64) }
    }
}

impl Episode {
    fn matches(&self, impairment: Impairment, interval: &RangeInclusive<Duration>) -> bool {
        self.impairment == impairment
            && self.began <= *interval.end()
            && *interval.start() <= self.ended
    }
}

impl EpisodeGuard<'_> {
    /// Removes the episode, because the node has turned out not to be impaired.
    pub fn retract(self) {
        self.history.episodes.borrow_mut()[self.index] = None;
    }
}

impl Drop for EpisodeGuard<'_> {
    fn drop(&mut self) {
        if let Some(episode) = &mut self.history.episodes.borrow_mut()[self.index] {
            episode.ended = elapsed();
        }
    }
}
