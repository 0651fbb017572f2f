//! Tracks the rolling median and deviation of one quantity, and detects sustained departures from that
//! baseline.

use std::collections::VecDeque;

/// The number of normal values that the baseline is computed from.
const HISTORY_LEN: usize = 128;
/// The number of new values after which the threshold is recomputed.
const LEARNING_LEN: usize = 8;
/// The number of consecutive measurements near the baseline after which a deviation is considered over.
const CALM_ROUNDS: u32 = 15;
/// The number of measurements after which a lasting deviation becomes the new baseline. It applies only to quantities
/// that can be healthy at any steady level.
const NEW_NORMAL_ROUNDS: u32 = 900;
/// The minimum distance from the median to the threshold, in median absolute deviations. It equals six standard
/// deviations of a normal distribution.
const DEVIATIONS: f32 = 9.0;
/// The maximum threshold for lag, in seconds. Without it, a slowly growing lag would keep raising its own threshold.
const LAG_USUAL_MAX: f32 = 10.0;

/// A monitored quantity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quantity {
    /// The mean duration of a flush, in seconds.
    FlushTime,
    /// The age of the oldest entry that a follower lacks, in seconds.
    Lag,
    /// Records appended, or requests received, per second.
    Records,
    /// Bytes appended or read per second.
    Bytes,
    /// Rejected or failed requests per second.
    Errors,
    /// The number of restarts since the previous measurement.
    Restarts,
}

/// The criteria by which the values of a quantity count as a deviation from its baseline.
struct AnomalyThresholds {
    /// The minimum ratio of a value to the baseline's median for the value to count as unusual.
    factor: f32,
    /// The minimum amount by which a value must exceed the median. `factor` alone would flag harmless values when the
    /// median is close to zero.
    margin: f32,
    /// How many of the last eight measurements must exceed the threshold.
    rounds: u32,
}

impl Quantity {
    fn rule(self) -> AnomalyThresholds {
        let (factor, margin, rounds) = match self {
            Self::FlushTime => (4.0, 0.02, 7),
            Self::Lag => (2.0, 1.0, 7),
            Self::Records => (10.0, 1000.0, 7),
            Self::Bytes => (10.0, 4_194_304.0, 7),
            Self::Errors => (4.0, 1.0, 7),
            Self::Restarts => (2.0, 0.5, 1),
        };
        AnomalyThresholds { factor, margin, rounds }
    }

    /// Returns whether this quantity can be healthy at any steady level, as throughput can. Other quantities, such as
    /// errors, start with a baseline of zero, and a lasting deviation never becomes their new baseline.
    fn has_any_level(self) -> bool {
        matches!(self, Self::FlushTime | Self::Records | Self::Bytes)
    }
}

/// A deviation of a quantity from its baseline.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Departure {
    pub quantity: Quantity,
    /// The latest value above the threshold.
    pub value: f32,
    /// Whether `value` comes from the latest measurement.
    pub is_current: bool,
    /// The median of the baseline.
    pub usual: f32,
    /// The threshold above which a value counts as unusual.
    pub threshold: f32,
}

#[derive(Debug)]
pub struct RollingBaseline {
    latest: Departure,
    history: VecDeque<f32>,
    learned: usize,
    /// A bit mask of the last eight measurements, in which a set bit means that the value exceeded the threshold.
    unusual: u8,
    /// The counters of an ongoing deviation: its total number of measurements, and the number of consecutive recent
    /// measurements near the baseline.
    rounds: Option<(u32, u32)>,
}

impl RollingBaseline {
    pub fn new(quantity: Quantity) -> Self {
        let threshold =
            if quantity.has_any_level() { f32::INFINITY } else { quantity.rule().margin };
        let latest = Departure { quantity, value: 0.0, is_current: false, usual: 0.0, threshold };
        Self { latest, history: VecDeque::new(), learned: 0, unusual: 0, rounds: None }
    }

    /// Records one measurement, with `None` if no value was available. Returns the current deviation from the baseline,
    /// if any.
    pub fn observe(&mut self, value: Option<f32>) -> Option<Departure> {
        let Departure { quantity, usual, threshold, .. } = self.latest;
        let unusual = value.filter(|value| *value > threshold);
        self.latest.value = unusual.unwrap_or(self.latest.value);
        self.latest.is_current = unusual.is_some();
        if let Some((all, calm)) = self.rounds {
            // Apply hysteresis, so that a value hovering around the threshold causes one deviation instead of many. The
            // value counts as normal again only once it has fallen halfway from the threshold to the median.
            let is_calm = value.is_none_or(|value| value <= usual.midpoint(threshold));
            let calm = if is_calm { calm + 1 } else { 0 };
            self.rounds = (calm < CALM_ROUNDS).then_some((all.saturating_add(1), calm));
            if all >= NEW_NORMAL_ROUNDS && quantity.has_any_level() {
                *self = Self::new(quantity);
            }
        } else if let Some(value) = value {
            self.unusual = self.unusual << 1 | u8::from(unusual.is_some());
            if self.unusual.count_ones() >= quantity.rule().rounds {
                self.rounds = Some((0, 0));
                self.unusual = 0;
            } else if unusual.is_none() {
                self.learn(value);
            }
        }
        self.rounds.map(|_| self.latest)
    }

    fn learn(&mut self, value: f32) {
        if self.history.len() == HISTORY_LEN {
            self.history.pop_front();
        }
        self.history.push_back(value);
        self.learned = (self.learned + 1) % LEARNING_LEN;
        if self.learned == 0 {
            let AnomalyThresholds { factor, margin, .. } = self.latest.quantity.rule();
            let usual = median(self.history.iter().copied());
            let deviation = median(self.history.iter().map(|value| (value - usual).abs()));
            self.latest.usual = usual;
            self.latest.threshold =
                (usual * factor).max(usual + margin.max(DEVIATIONS * deviation));
            if self.latest.quantity == Quantity::Lag {
                self.latest.threshold = self.latest.threshold.min(LAG_USUAL_MAX);
            }
        }
    }
}

fn median(values: impl Iterator<Item = f32>) -> f32 {
    let mut values: Vec<f32> = values.collect();
    let middle = values.len() / 2;
    *values.select_nth_unstable_by(middle, f32::total_cmp).1
}
