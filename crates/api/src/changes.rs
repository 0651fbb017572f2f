//! Tells a reader of many partitions which of them have changed, so that it need not look at the others.

use parking_lot::Mutex;
use std::task::{Context, Poll, Waker};

/// The partitions that have changed, by the numbers that their reader gave them. Any thread marks, one task takes.
#[derive(Debug, Default)]
pub struct ChangeSet(Mutex<Marked>);

#[derive(Debug, Default)]
struct Marked {
    slots: Vec<u32>,
    waker: Option<Waker>,
}

impl ChangeSet {
    /// Each mark uses up one [`super::readers::Reader::mark_at_change`], which bounds their number.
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

    /// Moves the marks to `slots`. A number may come twice.
    pub fn take(&self, slots: &mut Vec<u32>) {
        slots.append(&mut self.0.lock().slots);
    }

    /// Ready while there are marks.
    pub fn poll_marked(&self, cx: &Context<'_>) -> Poll<()> {
        let mut marked = self.0.lock();
        if !marked.slots.is_empty() {
            return Poll::Ready(());
        }
        marked.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}
