//! How many messages wait in the mailbox of an actor or a worker.
//!
//! Each start has its own count. An abandoned thread keeps its mailbox
//! forever, and the messages in it must not count for the actor's next start.

use super::Recorder;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

/// The mailbox of an actor from one start to its end, with its count. Every sender has a reference.
pub struct Mailbox {
    recorder: Arc<Recorder>,
    waiting: Arc<AtomicI64>,
}

impl Mailbox {
    /// The mailbox of an actor that starts. From now on the recorder reports the count of this one.
    pub fn of_new_life(recorder: &Arc<Recorder>) -> Arc<Self> {
        let waiting = Arc::<AtomicI64>::default();
        recorder.count_in(&waiting);
        Arc::new(Self { recorder: Arc::clone(recorder), waiting })
    }

    /// The recorder of the actor.
    pub fn recorder(&self) -> &Arc<Recorder> {
        &self.recorder
    }

    /// Counts a message that is being put into the mailbox, until the guard is dropped.
    pub fn post(self: &Arc<Self>) -> Posted {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        Posted(Some(Arc::clone(self)))
    }
}

/// Counts a message as waiting. Dropped with the message, whether that is handled, rejected or lost.
#[derive(Debug)]
#[must_use = "the message counts as waiting until this is dropped"]
pub struct Posted(Option<Arc<Mailbox>>);

impl Posted {
    /// Ends the wait of a message that is taken out. Returns its mailbox.
    pub fn leave(mut self) -> Arc<Mailbox> {
        self.end().expect("only this method and the drop end the wait")
    }

    fn end(&mut self) -> Option<Arc<Mailbox>> {
        self.0.take().inspect(|mailbox| {
            mailbox.waiting.fetch_sub(1, Ordering::Relaxed);
        })
    }
}

impl Drop for Posted {
    fn drop(&mut self) {
        self.end();
    }
}

impl fmt::Debug for Mailbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Mailbox({})", self.recorder.path_text())
    }
}
