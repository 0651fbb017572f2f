//! The output of a failing test: the seeds, and the last messages of all its nodes in the order in which they were
//! sent. Message ids are unique within the process, so the flight recorders of several nodes can be merged.

use duramen_observe::{Entry, Hub};
use std::cell::{Cell, RefCell};
use std::fmt::Write;
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// The maximum number of messages that are printed, across all nodes.
const LINES_MAX: usize = 200;

thread_local! {
    /// The recorded actor messages of each node that this thread has started, in starting order.
    static STORIES: RefCell<Vec<Weak<RecordedActorMessages>>> = const { RefCell::new(Vec::new()) };
    static IS_TOLD: Cell<bool> = const { Cell::new(false) };
}

/// The recorded actor messages of one node, across all its restarts.
#[derive(Debug)]
pub(super) struct RecordedActorMessages {
    /// The node's position, counting from 1, in the order in which the test's thread started its nodes.
    number: usize,
    name: String,
    seed: u64,
    hub: Mutex<Option<Arc<Hub>>>,
    /// The last messages that were recorded before the node's latest restart.
    past: Mutex<Vec<(Arc<str>, Entry)>>,
}

impl RecordedActorMessages {
    /// Creates the message log of a node that the calling thread is starting.
    pub(super) fn begin(seed: u64) -> Arc<Self> {
        // Allow the messages to be printed again, because this thread may now be running another test.
        IS_TOLD.set(std::thread::panicking());
        STORIES.with_borrow_mut(|stories| {
            stories.retain(|story| story.strong_count() > 0);
            let last = stories.last().and_then(Weak::upgrade).map_or(0, |story| story.number);
            let number = last + 1;
            let name = format!("node {number}");
            let hub = Mutex::default();
            let past = Mutex::default();
            let story = Arc::new(Self { number, name, seed, hub, past });
            stories.push(Arc::downgrade(&story));
            story
        })
    }

    pub(super) fn attach_hub(&self, hub: &Arc<Hub>) {
        *self.hub.lock().unwrap_or_else(PoisonError::into_inner) = Some(Arc::clone(hub));
    }

    /// Saves the actor messages in the node's flight recorders, so that they can be printed after the node is dropped.
    pub(super) fn save_entries(&self) {
        let hub = self.hub.lock().unwrap_or_else(PoisonError::into_inner).take();
        let mut past = self.past.lock().unwrap_or_else(PoisonError::into_inner);
        past.extend(hub.iter().flat_map(|hub| entries(hub)));
        past.sort_by_key(|(_, entry)| entry.id);
        let surplus = past.len().saturating_sub(LINES_MAX);
        past.drain(..surplus);
    }

    fn entries(&self) -> Vec<(Arc<str>, Entry)> {
        let mut all = self.past.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let hub = self.hub.lock().unwrap_or_else(PoisonError::into_inner);
        all.extend(hub.iter().flat_map(|hub| entries(hub)));
        all
    }
}

fn entries(hub: &Hub) -> Vec<(Arc<str>, Entry)> {
    let of_one = |recorder: Arc<duramen_observe::Recorder>| {
        let path = Arc::clone(recorder.path_text());
        recorder.ring().into_iter().map(move |entry| (Arc::clone(&path), entry))
    };
    hub.recorders().into_iter().flat_map(of_one).collect()
}

/// If this thread is panicking, prints the actor messages of the nodes that it started. Repeated calls print nothing.
#[allow(clippy::print_stderr, reason = "what a failing test has to say goes where panics go")]
pub(super) fn print_if_panicking() {
    if std::thread::panicking() && !IS_TOLD.replace(true) {
        eprintln!("{}", format_merged_messages());
    }
}

/// Formats the actor messages of all nodes that this thread has started, merged in the order in which they were sent.
pub(super) fn format_merged_messages() -> String {
    let stories: Vec<Arc<RecordedActorMessages>> =
        STORIES.with_borrow(|stories| stories.iter().filter_map(Weak::upgrade).collect());
    let mut lines: Vec<(usize, Arc<str>, Entry)> = Vec::new();
    let mut text = String::new();
    let variable = super::SEED_VARIABLE;
    for (number, story) in stories.iter().enumerate() {
        let RecordedActorMessages { name, seed, .. } = &**story;
        writeln!(text, "{name}: seed {seed}; the same again with {variable}={seed}")
            .expect("writing to a String cannot fail");
        lines.extend(story.entries().into_iter().map(|(path, entry)| (number, path, entry)));
    }
    lines.sort_by_key(|(_, _, entry)| (entry.id, entry.taken_ns));
    let surplus = lines.len().saturating_sub(LINES_MAX);
    if surplus > 0 {
        writeln!(text, "({surplus} earlier messages are left out)")
            .expect("writing to a String cannot fail");
    }
    for (number, path, entry) in &lines[surplus..] {
        let Entry { id, cause, sender, message, request, items, bytes, .. } = entry;
        let sender = sender.path();
        let from = if sender.is_empty() { "outside" } else { &*sender };
        writeln!(
            text,
            "{:>8} {} {path} {message} {} ({items} items, {bytes}B) from {from}, cause {}, \
             request {request}, waited {}us, took {}us",
            id.0,
            stories[*number].name,
            entry.outcome_name(),
            cause.0,
            entry.waited_ns() / 1000,
            entry.took_ns() / 1000,
        )
        .expect("writing to a String cannot fail");
    }
    text
}
