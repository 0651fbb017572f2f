//! The alarms of a host's instances. They share one timer of the runtime, and are handled by the host's task.

use super::inbox::InstanceKey;
use std::collections::BTreeMap;
use std::task::Waker;
use tokio::time::Instant;

/// An alarm that was replaced or cancelled stays here until its time. Its instance then ignores it.
#[derive(Debug, Default)]
pub(super) struct Alarms {
    by_time: BTreeMap<Instant, Vec<InstanceKey>>,
    /// Set while the host's task waits.
    waker: Option<Waker>,
}

impl Alarms {
    pub fn set(&mut self, at: Instant, instance: InstanceKey) {
        if self.earliest().is_none_or(|earliest| at < earliest) {
            self.waker.take().into_iter().for_each(Waker::wake);
        }
        self.by_time.entry(at).or_default().push(instance);
    }

    /// Removes the alarms that are due, and returns them with their times.
    pub fn take_due(&mut self) -> Vec<(Instant, Vec<InstanceKey>)> {
        self.waker = None;
        let mut due = Vec::new();
        while let Some(first) = self.by_time.first_entry().filter(|it| *it.key() <= Instant::now())
        {
            due.push(first.remove_entry());
        }
        due
    }

    /// Returns the time of the next alarm. An earlier one wakes `waker`.
    pub fn next(&mut self, waker: &Waker) -> Option<Instant> {
        self.waker.get_or_insert_with(|| waker.clone());
        self.earliest()
    }

    fn earliest(&self) -> Option<Instant> {
        self.by_time.keys().next().copied()
    }
}
