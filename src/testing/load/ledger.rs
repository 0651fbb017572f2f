//! Records the responses that clients received during a test workload, and checks them against the contents of the log.

use std::collections::{BTreeMap, HashMap};
use std::fmt;

/// Identifies a record of the test workload by its producer and its sequence number.
pub(super) type LoadRecordId = (u32, u64);

/// The maximum number of violations that a failure message lists.
const SHOWN_MAX: usize = 20;

/// A delivery guarantee that the cluster broke during a test workload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Violation {
    /// An acknowledged record is not at the offset that its acknowledgement reported.
    Lost {
        /// The record's producer.
        producer: u32,
        /// The record's sequence number.
        number: u64,
        /// The acknowledged offset.
        offset: u64,
        /// The record's actual offset, if it is in the log.
        found: Option<u64>,
    },
    /// A record is in the log more than once.
    Twice {
        /// The record's producer.
        producer: u32,
        /// The record's sequence number.
        number: u64,
        /// Two of the offsets at which the record appears.
        offsets: (u64, u64),
    },
    /// A record is stored after a record that its producer sent later.
    OutOfOrder {
        /// The record's producer.
        producer: u32,
        /// The record's sequence number.
        number: u64,
        /// The record's offset.
        offset: u64,
    },
    /// A record is in the log although the node reported that it was not stored.
    Refused {
        /// The record's producer.
        producer: u32,
        /// The record's sequence number.
        number: u64,
        /// The record's offset.
        offset: u64,
    },
    /// An offset of the log has no record.
    Gap {
        /// The offset.
        offset: u64,
    },
    /// A consumer read something other than what the log contains.
    Misread {
        /// The index of the consumer.
        consumer: usize,
    },
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost { producer, number, offset, found } => {
                write!(f, "record {producer}:{number} was acknowledged at offset {offset}; ")?;
                match found {
                    Some(found) => write!(f, "it is at {found}"),
                    None => f.write_str("it is not there"),
                }
            }
            Self::Twice { producer, number, offsets: (one, other) } => {
                write!(f, "record {producer}:{number} is at offsets {one} and {other}")
            }
            Self::OutOfOrder { producer, number, offset } => {
                write!(f, "record {producer}:{number}, at {offset}, is behind a later one")
            }
            Self::Refused { producer, number, offset } => write!(
                f,
                "record {producer}:{number} is at {offset}, though \"nothing was done\" was said"
            ),
            Self::Gap { offset } => write!(f, "there is nothing at offset {offset}"),
            Self::Misread { consumer } => write!(f, "consumer {consumer} read something else"),
        }
    }
}

/// The responses that clients received, and the records that were read back.
#[derive(Debug, Clone, Default)]
pub struct Ledger {
    /// Acknowledged records with their offsets.
    pub(super) acknowledged: Vec<(LoadRecordId, u64)>,
    /// The records that the node definitely rejected.
    pub(super) refused: Vec<LoadRecordId>,
    /// The number of records with an unknown outcome.
    pub(super) unknown: u64,
    pub(super) errors: BTreeMap<String, u64>,
    pub(super) consumer_errors: BTreeMap<String, u64>,
    /// The workload's records that were found in the log, with their offsets, in log order.
    pub(super) found: Vec<(u64, LoadRecordId)>,
    /// The number of records that other clients appended while the load was running.
    pub(super) others: u64,
    /// The first offset at which the log lacks a record, or `None` if the log has no gap.
    pub(super) gap: Option<u64>,
    /// The consumers that read something other than what the log contains.
    pub(super) misread: Vec<usize>,
}

impl Ledger {
    /// Returns the number of acknowledged records.
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged.len() as u64
    }

    /// Returns the number of records that were definitely rejected.
    pub fn refused(&self) -> u64 {
        self.refused.len() as u64
    }

    /// Returns the number of records that may or may not have been stored.
    pub fn unknown(&self) -> u64 {
        self.unknown
    }

    /// Returns the number of this workload's records that were found in the log.
    pub fn stored(&self) -> u64 {
        self.found.len() as u64
    }

    /// Returns the number of records that other clients appended since the load began.
    pub fn others(&self) -> u64 {
        self.others
    }

    /// Returns the producers' error counts by kind of error. If an error mentions an actor or partition, its key
    /// includes that path.
    pub fn errors(&self) -> &BTreeMap<String, u64> {
        &self.errors
    }

    /// Returns the consumers' error counts, with keys in the same form as those of `errors`.
    pub fn consumer_errors(&self) -> &BTreeMap<String, u64> {
        &self.consumer_errors
    }

    /// Returns all delivery guarantees that were broken.
    pub fn violations(&self) -> Vec<Violation> {
        let mut violations = Vec::new();
        let mut places: HashMap<LoadRecordId, u64> = HashMap::with_capacity(self.found.len());
        let mut newest: HashMap<u32, u64> = HashMap::new();
        violations.extend(self.gap.map(|offset| Violation::Gap { offset }));
        for &(offset, name @ (producer, number)) in &self.found {
            if let Some(other) = places.insert(name, offset) {
                violations.push(Violation::Twice { producer, number, offsets: (other, offset) });
            }
            let newest = newest.entry(producer).or_default();
            if number < *newest {
                violations.push(Violation::OutOfOrder { producer, number, offset });
            }
            *newest = number.max(*newest);
        }
        for &(name @ (producer, number), offset) in &self.acknowledged {
            let found = places.get(&name).copied();
            if found != Some(offset) {
                violations.push(Violation::Lost { producer, number, offset, found });
            }
        }
        for name @ (producer, number) in &self.refused {
            if let Some(&offset) = places.get(name) {
                let producer = *producer;
                let number = *number;
                violations.push(Violation::Refused { producer, number, offset });
            }
        }
        let misread = self.misread.iter();
        violations.extend(misread.map(|&consumer| Violation::Misread { consumer }));
        violations
    }

    /// Checks that every acknowledged record is in the log once, in its producer's order;
    /// that no refused record is there; and that every consumer has read exactly the log.
    ///
    /// # Panics
    /// Panics if a guarantee is broken, with a message that lists the first violations.
    pub fn assert_kept(&self) {
        let violations = self.violations();
        let listed: String =
            violations.iter().take(SHOWN_MAX).map(|one| format!("  {one}\n")).collect();
        assert!(violations.is_empty(), "{} violations, among them:\n{listed}", violations.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sound() -> Ledger {
        Ledger {
            acknowledged: vec![((0, 0), 0), ((1, 0), 1), ((0, 1), 2)],
            refused: vec![(1, 1)],
            found: vec![(0, (0, 0)), (1, (1, 0)), (2, (0, 1)), (3, (1, 2))],
            ..Ledger::default()
        }
    }

    #[test]
    fn a_log_that_holds_what_was_acknowledged_and_what_was_unknown_is_sound() {
        sound().assert_kept();
    }

    #[test]
    fn whatever_must_not_be_is_found() {
        let only = |change: fn(&mut Ledger)| {
            let mut ledger = sound();
            change(&mut ledger);
            let violations = ledger.violations();
            assert_eq!(violations.len(), 1, "{violations:?}");
            violations[0].to_string()
        };
        let lost = only(|ledger| ledger.acknowledged.push(((0, 2), 4)));
        assert!(lost.contains("0:2") && lost.contains("not there"), "{lost}");
        let moved = only(|ledger| ledger.acknowledged[1].1 = 7);
        assert!(moved.contains("at offset 7; it is at 1"), "{moved}");
        let twice = only(|ledger| ledger.found.push((4, (1, 2))));
        assert!(twice.contains("3 and 4"), "{twice}");
        let behind = only(|ledger| {
            ledger.refused.clear();
            ledger.found.push((4, (1, 1)));
        });
        assert!(behind.contains("behind a later"), "{behind}");
        let refused = only(|ledger| ledger.found[3] = (3, (1, 1)));
        assert!(refused.contains("nothing was done"), "{refused}");
        let gap = only(|ledger| ledger.gap = Some(9));
        assert!(gap.contains("nothing at offset 9"), "{gap}");
        let misread = only(|ledger| ledger.misread.push(5));
        assert!(misread.contains("consumer 5"), "{misread}");
    }
}
