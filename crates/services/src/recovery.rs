//! The records that keep a recovered service from reusing the numbers that it gave out in the lost end of its log.
//!
//! Groups need none, because a member whose generation or epoch was lost is rejected and rejoins. Schema ids follow the
//! partition's term.

use crate::state_machine::KeyValueUpdate;
use crate::{queue, transactions};
use bytes::Bytes;
use duramen_metadata::cluster::{QUEUE_SERVICE, TRANSACTIONS_SERVICE};
use duramen_model::{Record, Term, Timestamp};
use std::collections::BTreeMap;

/// Collects the records to append to one rebuilt partition of an internal topic, even if no replica has survived.
#[derive(Debug)]
pub struct RecoveryCorrections {
    is_transaction_state: bool,
    /// The new value of each corrected key. `None` removes the key.
    values: BTreeMap<Bytes, Option<Bytes>>,
}

impl RecoveryCorrections {
    /// Starts the corrections for a partition of `service` that reopens at `term`.
    pub fn new(service: &str, term: Term) -> Self {
        let mut values = BTreeMap::new();
        if service == QUEUE_SERVICE {
            let KeyValueUpdate { key, value } = queue::new_producer_generation(term);
            values.insert(key, value);
        }
        Self { is_transaction_state: service == TRANSACTIONS_SERVICE, values }
    }

    /// Returns whether the surviving records must be passed to [`RecoveryCorrections::scan`].
    pub fn needs_records(&self) -> bool {
        self.is_transaction_state
    }

    /// Examines the next surviving record, in log order.
    pub fn scan(&mut self, key: &[u8], value: Option<&[u8]>) {
        if !self.is_transaction_state {
            return;
        }
        match value {
            Some(value) => {
                self.values.insert(Bytes::copy_from_slice(key), transactions::after_recovery(value))
            }
            None => self.values.remove(key),
        };
    }

    /// Returns the records to append after the surviving ones.
    pub fn finish(self, now: Timestamp) -> Vec<Record> {
        self.into_updates().map(|update| update.record(now)).collect()
    }

    pub(crate) fn into_updates(self) -> impl Iterator<Item = KeyValueUpdate> {
        self.values.into_iter().map(|(key, value)| KeyValueUpdate { key, value })
    }
}
