//! Compares how fast a member reads with how fast records arrive.

use super::GroupDiagnosisKind;
use super::history::{LOOK_INTERVAL, OffsetSample, OffsetSampleSeries};
use std::time::Duration;

/// The minimum time span over which rates are measured.
const SPAN_MIN: Duration = Duration::from_secs(15);
/// The preferred time span over which rates are measured, if the history is long enough.
const SPAN_USUAL: Duration = Duration::from_secs(30);

/// The rates at which records are consumed and produced, in records per second.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ConsumeAndProduceRates {
    pub read: f64,
    pub arriving: f64,
}

/// Returns whether a member is falling behind or catching up in its partitions, with the measured rates. Returns `None`
/// if too few of its commits were observed.
pub(super) fn trend(
    all_series: &[&OffsetSampleSeries],
) -> Option<(GroupDiagnosisKind, ConsumeAndProduceRates)> {
    // Measure from commit to commit, because between commits the committed offset says nothing about how much was read.
    let sums = sums(all_series);
    let commits = sums.windows(2).filter(|pair| pair[0].committed > pair[1].committed);
    let commits: Vec<OffsetSample> = commits.map(|pair| pair[0]).collect();
    let last = commits.first()?;
    let first = commits.last()?;
    let whole = last.at.saturating_sub(first.at);
    if whole < SPAN_MIN {
        return None;
    }
    let mut rates = ConsumeAndProduceRates::default();
    // Use the shortest time span in which the read rate clearly differs from the arrival rate, because a short span
    // reveals a change of trend soonest.
    for from in commits.iter().filter(|from| from.at + whole.min(SPAN_USUAL) <= last.at) {
        let span = last.at.saturating_sub(from.at).as_secs_f64();
        let rate = |to: u64, from: u64| to.saturating_sub(from) as f64 / span;
        rates = ConsumeAndProduceRates {
            read: rate(last.committed, from.committed),
            arriving: rate(last.end, from.end),
        };
        // The rate has a margin of error, because a commit is observed up to one sampling interval late.
        let error = rates.read * LOOK_INTERVAL.as_secs_f64() / span;
        if rates.arriving > rates.read + error {
            return Some((GroupDiagnosisKind::FallingBehind, rates));
        }
        if rates.arriving < rates.read - error {
            return Some((GroupDiagnosisKind::CatchingUp, rates));
        }
    }
    Some((GroupDiagnosisKind::Behind, rates))
}

/// Sums the committed offsets and the end offsets across partitions, for each sampling time that all series cover.
/// Returns the newest sum first.
fn sums(all_series: &[&OffsetSampleSeries]) -> Vec<OffsetSample> {
    let shared = all_series.iter().map(|series| series.samples.len()).min().unwrap_or(0);
    let mut sums = vec![OffsetSample { at: Duration::ZERO, committed: 0, end: 0 }; shared];
    for series in all_series {
        for (sum, sample) in sums.iter_mut().zip(series.samples.iter().rev()) {
            sum.at = sample.at;
            sum.committed = sum.committed.saturating_add(sample.committed);
            sum.end = sum.end.saturating_add(sample.end);
        }
    }
    sums
}
