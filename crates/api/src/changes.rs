//! Tells a reader of many partitions which of them have changed, so that it need not poll the others.

use parking_lot::Mutex;
use std::task::{Context, Poll, Waker};

/// The set of partitions that have changed, identified by the slot numbers that their reader assigned. Any thread may
/// mark a slot, and a single task takes the marks.
#[derive(Debug, Default)]
pub struct ChangeSet(Mutex<ChangeSetState>);

#[derive(Debug, Default)]
struct ChangeSetState {
    slots: Vec<u32>,
    waker: Option<Waker>,
}

impl ChangeSet {
    /// Marks a slot as changed. Each mark consumes one [`super::readers::Reader::mark_at_change`] registration, which
    /// bounds the number of marks.
    pub(super) fn mark(&self, slot: u32) {
        let waker = {
            let mut marked = self.0.lock();
            marked.slots.push(slot);
            marked.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Moves the marked slots into `slots`. A slot may appear twice.
    pub fn take(&self, slots: &mut Vec<u32>) {
        slots.append(&mut self.0.lock().slots);
    }

    /// Returns `Ready` if any slot is marked, and otherwise registers the waker.
    pub fn poll_marked(&self, cx: &Context<'_>) -> Poll<()> {
        let mut marked = self.0.lock();
        if !marked.slots.is_empty() {
            return Poll::Ready(());
        }
        marked.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}
