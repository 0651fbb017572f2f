//! Tracks which of a partition's batches are so recent that their producers may still retry them.

use duramen_model::Offset;
use std::collections::VecDeque;
use std::time::Duration;

/// By default, Kafka's clients give up on a batch after at most this time.
pub(super) const RETRY_AGE_MAX: Duration = Duration::from_secs(5 * 60);
/// The batches of each period of this length share one mark.
const PERIOD_SECONDS: u64 = 30;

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
        let start = self.start.get_or_insert(end);
        if end > self.marks.back().map_or(*start, |(known, _)| *known) {
            let period = now.as_secs() / PERIOD_SECONDS;
            self.marks.pop_back_if(|(_, at)| at.as_secs() / PERIOD_SECONDS == period);
            self.marks.push_back((end, now));
        }
        while let Some((old, _)) = self.marks.pop_front_if(|(_, at)| *at + RETRY_AGE_MAX <= now) {
            *start = old;
        }
        *start
    }
}
