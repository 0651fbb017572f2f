//! Tracks which of a partition's batches are so recent that their producers may still retry them.

use duramen_hooks::knob;
use duramen_model::Offset;
use std::collections::VecDeque;
use std::time::Duration;

/// By default, Kafka's clients give up on a batch after at most this time.
pub(super) const RETRY_AGE_MAX: Duration = Duration::from_secs(5 * 60);
/// The window is divided into this many periods, and the batches of each period share one mark.
const PERIODS: u64 = 10;

pub(super) fn retry_age_max() -> Duration {
    knob!("churn.retry-age", RETRY_AGE_MAX, [Duration::from_secs(3)])
}

#[derive(Debug, Default)]
pub(super) struct RetryWindow {
    start: Option<Offset>,
    /// The end offset and the time of the last batch in each period, oldest first.
    marks: VecDeque<(Offset, Duration)>,
}

impl RetryWindow {
    /// Records that all batches below `end` are applied, and returns the offset at which the recent ones begin.
    ///
    /// The batches before the first call count as old. Otherwise every restart would lock new producers out.
    pub fn advance(&mut self, end: Offset, now: Duration) -> Offset {
        let age_max = retry_age_max();
        let start = self.start.get_or_insert(end);
        if end > self.marks.back().map_or(*start, |(known, _)| *known) {
            let period = |time: Duration| time.as_secs() / age_max.as_secs().div_ceil(PERIODS);
            self.marks.pop_back_if(|(_, at)| period(*at) == period(now));
            self.marks.push_back((end, now));
        }
        while let Some((old, _)) = self.marks.pop_front_if(|(_, at)| *at + age_max <= now) {
            *start = old;
        }
        *start
    }
}
