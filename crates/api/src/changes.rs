//! Tells a reader of many partitions which of them have changed, so that it need not poll the others.

use parking_lot::Mutex;
use std::task::{Context, Poll, Waker};

/// The set of partitions that have changed. The reader identifies each of its partitions by a slot number of its
/// choice. Any thread may mark a slot as changed, but only one task collects the marked slots.
#[derive(Debug, Default)]
pub struct ChangeSet(Mutex<ChangeSetState>);

#[derive(Debug, Default)]
struct ChangeSetState {
    slots: Vec<u32>,
    waker: Option<Waker>,
}

impl ChangeSet {
    /// Marks the partition in `slot` as changed, and wakes the reader. The list of marked slots stays bounded, because
    /// each call to [`super::readers::Reader::mark_at_change`] causes at most one mark.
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

    /// Moves the slot numbers of the changed partitions into `slots`. A slot number may appear twice.
    pub fn take(&self, slots: &mut Vec<u32>) {
        slots.append(&mut self.0.lock().slots);
    }

    /// Returns `Ready` if any partition is marked as changed, and otherwise registers the waker.
    pub fn poll_marked(&self, cx: &Context<'_>) -> Poll<()> {
        let mut marked = self.0.lock();
        if !marked.slots.is_empty() {
            return Poll::Ready(());
        }
        marked.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}
