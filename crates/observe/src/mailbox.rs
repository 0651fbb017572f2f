//! Counts the messages that wait in the mailbox of an actor or a worker.
//!
//! Each restart of an actor begins a new count. A hung thread that the supervisor has abandoned keeps its mailbox
//! forever, and the messages in it must not count towards the restarted actor.

use super::Recorder;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Counts the messages in an actor's mailbox. Every sender holds a reference, and a restarted actor gets a new counter.
pub struct MailboxLengthCounter {
    recorder: Arc<Recorder>,
    waiting: AtomicUsize,
}

impl MailboxLengthCounter {
    /// Creates the counter for an actor that is starting or restarting. From now on, `recorder` reports this counter.
    pub fn for_new_incarnation(recorder: &Arc<Recorder>) -> Arc<Self> {
        let mailbox = Arc::new(Self { recorder: Arc::clone(recorder), waiting: 0.into() });
        recorder.set_mailbox_counter(&mailbox);
        mailbox
    }

    /// Returns the number of messages in the mailbox.
    pub fn waiting(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }

    /// Returns the flight recorder of the actor that owns this mailbox.
    pub fn recorder(&self) -> &Arc<Recorder> {
        &self.recorder
    }

    /// Counts a new message as waiting in the mailbox, until the returned guard is dropped.
    pub fn post(self: &Arc<Self>) -> MailboxDepthGuard {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        MailboxDepthGuard(Some(Arc::clone(self)))
    }
}

/// A guard that keeps a message counted as waiting in a mailbox. It travels with the message, so the count stays
/// correct whether the message is handled, rejected or lost.
#[derive(Debug)]
#[must_use = "the message counts as waiting until this is dropped"]
pub struct MailboxDepthGuard(Option<Arc<MailboxLengthCounter>>);

impl MailboxDepthGuard {
    /// Stops counting a message that was dequeued, and returns its mailbox.
    pub fn dequeue(mut self) -> Arc<MailboxLengthCounter> {
        self.end().expect("only this method and the drop end the wait")
    }

    fn end(&mut self) -> Option<Arc<MailboxLengthCounter>> {
        self.0.take().inspect(|mailbox| {
            mailbox.waiting.fetch_sub(1, Ordering::Relaxed);
        })
    }
}

impl Drop for MailboxDepthGuard {
    fn drop(&mut self) {
        self.end();
    }
}

impl fmt::Debug for MailboxLengthCounter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MailboxLengthCounter({})", self.recorder.path_text())
    }
}
