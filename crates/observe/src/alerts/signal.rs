//! One quantity of one partition over time: its rolling median and deviation, and whether it has left them.

use std::collections::VecDeque;

/// So many usual values are remembered.
const HISTORY_LEN: usize = 128;
/// The threshold is computed each time that this many new values were learned.
const LEARNING_LEN: usize = 8;
/// A departure ends after so many calm rounds in a row.
const CALM_ROUNDS: u32 = 15;
/// A departure of so many rounds is the new normal, for quantities that can have one.
const NEW_NORMAL_ROUNDS: u32 = 900;
/// Median absolute deviations between the median and the threshold: six standard deviations of a normal distribution.
const DEVIATIONS: f32 = 9.0;
/// A lag above this is never usual (unit: seconds). Else one that grows slowly would take its threshold with it.
const LAG_USUAL_MAX: f32 = 10.0;

/// What is watched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quantity {
    /// The mean time of a flush (unit: seconds).
    FlushTime,
    /// The age of the oldest entry that a follower lacks (unit: seconds).
    Lag,
    /// Records appended in a second.
    Records,
    /// Bytes appended in a second.
    Bytes,
    /// Requests rejected or failed in a second.
    Errors,
    /// Restarts in a round.
    Restarts,
}

/// When the values of a quantity are a departure.
struct Rule {
    /// A value must be so many times the median …
    factor: f32,
    /// … and so much above it, as many times almost nothing is still no trouble …
    margin: f32,
    /// … in so many of the last eight rounds.
    rounds: u32,
}

impl Quantity {
    fn rule(self) -> Rule {
        let (factor, margin, rounds) = match self {
            Self::FlushTime => (4.0, 0.02, 7),
            Self::Lag => (2.0, 1.0, 7),
            Self::Records => (10.0, 1000.0, 7),
            Self::Bytes => (10.0, 4_194_304.0, 7),
            Self::Errors => (4.0, 1.0, 7),
            Self::Restarts => (2.0, 0.5, 1),
        };
        Rule { factor, margin, rounds }
    }

    /// Whether any level can be healthy. The other quantities start from zero, and no departure becomes usual.
    fn has_any_level(self) -> bool {
        matches!(self, Self::FlushTime | Self::Records | Self::Bytes)
    }
}

/// A quantity that has left its usual values.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Departure {
    pub quantity: Quantity,
    /// Its latest unusual value.
    pub value: f32,
    /// Whether that is the value of this round.
    pub is_current: bool,
    /// Its median.
    pub usual: f32,
    /// Values above this are unusual.
    pub threshold: f32,
}

#[derive(Debug)]
pub(super) struct Signal {
    latest: Departure,
    history: VecDeque<f32>,
    learned: usize,
    /// A bit for each of the last eight values: whether it was unusual.
    unusual: u8,
    /// During a departure: all its rounds, and the calm ones at its end.
    rounds: Option<(u32, u32)>,
}

impl Signal {
    pub fn new(quantity: Quantity) -> Self {
        let threshold =
            if quantity.has_any_level() { f32::INFINITY } else { quantity.rule().margin };
        let latest = Departure { quantity, value: 0.0, is_current: false, usual: 0.0, threshold };
        Self { latest, history: VecDeque::new(), learned: 0, unusual: 0, rounds: None }
    }

    /// Takes the value of a round, if it had one. Returns the departure while there is one.
    pub fn observe(&mut self, value: Option<f32>) -> Option<Departure> {
        let Departure { quantity, usual, threshold, .. } = self.latest;
        let unusual = value.filter(|value| *value > threshold);
        self.latest.value = unusual.unwrap_or(self.latest.value);
        self.latest.is_current = unusual.is_some();
        if let Some((all, calm)) = self.rounds {
            // Half-way back, so that a value around the threshold is one departure and not many.
            let is_calm = value.is_none_or(|value| value <= usual.midpoint(threshold));
            let calm = if is_calm { calm + 1 } else { 0 };
            self.rounds = (calm < CALM_ROUNDS).then_some((all.saturating_add(1), calm));
            if all >= NEW_NORMAL_ROUNDS && quantity.has_any_level() {
                *self = Self::new(quantity);
            }
        } else if let Some(value) = value {
            self.unusual = self.unusual << 1 | u8::from(unusual.is_some());
            if self.unusual.count_ones() >= quantity.rule().rounds {
                (self.rounds, self.unusual) = (Some((0, 0)), 0);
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
            let Rule { factor, margin, .. } = self.latest.quantity.rule();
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
