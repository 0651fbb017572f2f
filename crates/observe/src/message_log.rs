//! Logs the messages of actors in batches, on a thread that starts when the first message is logged. With thousands of
//! lines a second, waking the logger for each line would cost the actors more than the lines themselves.

use super::{Entry, TappedMessage};
use slog::{Logger, trace};
use std::io;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

/// The maximum number of messages queued for the logging thread.
const WAITING_MAX: usize = 4096;
/// The batching interval, which is also the maximum delay of a line.
const BATCH_INTERVAL: Duration = Duration::from_millis(10);

/// The queue that feeds the logging thread. Dropping it waits until the queued messages have been logged.
#[derive(Debug)]
pub(super) struct ActorMessageLogger {
    messages: Option<SyncSender<TappedMessage>>,
    thread: Option<JoinHandle<()>>,
}

impl ActorMessageLogger {
    pub fn start(logger: Logger) -> io::Result<Self> {
        let (messages, waiting) = sync_channel(WAITING_MAX);
        let write = move || write_all(&logger, &waiting);
        let thread = std::thread::Builder::new().name("duramen-scribe".into()).spawn(write)?;
        Ok(Self { messages: Some(messages), thread: Some(thread) })
    }

    /// Queues a message. Returns false if the queue is full.
    pub fn try_enqueue(&self, tapped: TappedMessage) -> bool {
        self.messages.as_ref().is_some_and(|messages| messages.try_send(tapped).is_ok())
    }
}

impl Drop for ActorMessageLogger {
    fn drop(&mut self) {
        self.messages = None;
        // The queue is now closed, so the logging thread exits soon. Ignore a panic there, which loses only log lines.
        drop(self.thread.take().map(JoinHandle::join));
    }
}

fn write_all(logger: &Logger, waiting: &Receiver<TappedMessage>) {
    while let Ok(first) = waiting.recv() {
        write(logger, &first);
        let mut wrote = true;
        while wrote {
            std::thread::sleep(BATCH_INTERVAL);
            wrote = waiting.try_iter().inspect(|tapped| write(logger, tapped)).count() > 0;
        }
    }
}

fn write(logger: &Logger, tapped: &TappedMessage) {
    let Entry { id, cause, request, sender, message, .. } = tapped.entry;
    let elapsed_us = tapped.entry.took_ns() / 1000;
    let outcome = tapped.entry.outcome_name();
    trace!(logger, "{}", if tapped.shown.is_empty() { "answer" } else { "message" };
        "actor" => &*tapped.path, "message" => message, "id" => id.0, "cause" => cause.0,
        "request" => request, "from" => &*sender.path(), "elapsed_us" => elapsed_us,
        "outcome" => outcome, "shown" => &tapped.shown);
}
