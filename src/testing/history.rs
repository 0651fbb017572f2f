//! Records all events of a node's supervision tree in order.

use duramen_supervision::{ActorPath, Event, EventKind};
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::TryRecvError;

/// The maximum number of events that are kept. Further events are only counted.
const EVENTS_MAX: usize = 200_000;

/// The kind of an event in a node's supervision tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum What {
    /// An actor or supervisor was started.
    Started,
    /// An actor or supervisor exited.
    Exited,
    /// An actor or supervisor is waiting to be restarted.
    Restarting,
    /// A supervisor stopped restarting its children, and escalated the failure.
    Escalated,
    /// An actor or supervisor was quarantined.
    Quarantined,
    /// An actor's hung thread was abandoned.
    Abandoned,
    /// An actor or supervisor was released from quarantine.
    Released,
}

impl What {
    /// Returns the kind of a supervision event, without its details.
    pub fn of(kind: &EventKind) -> Self {
        match kind {
            EventKind::Started => Self::Started,
            EventKind::Exited { .. } => Self::Exited,
            EventKind::Restarting { .. } => Self::Restarting,
            EventKind::Escalated { .. } => Self::Escalated,
            EventKind::Quarantined { .. } => Self::Quarantined,
            EventKind::Abandoned => Self::Abandoned,
            EventKind::Released => Self::Released,
        }
    }
}

/// A position in the recorded sequence of supervision events. Tests use it to examine only the events that follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Mark(usize);

impl Mark {
    /// The point before the first event.
    pub const START: Self = Self(0);
}

/// Records the events of a test node's supervision tree. At most `EVENTS_MAX` events are kept.
#[derive(Debug)]
pub(super) struct SupervisionEventHistory {
    recorded: Mutex<SupervisionEventBuffer>,
}

#[derive(Debug)]
struct SupervisionEventBuffer {
    /// The subscription to the tree's events. It is drained on every access, so that each access sees all events
    /// emitted before it.
    subscription: broadcast::Receiver<Event>,
    events: Vec<Event>,
    missed: u64,
}

impl SupervisionEventBuffer {
    fn catch_up(&mut self) {
        loop {
            match self.subscription.try_recv() {
                Ok(event) if self.events.len() < EVENTS_MAX => self.events.push(event),
                Ok(_) => self.missed += 1,
                Err(TryRecvError::Lagged(missed)) => self.missed += missed,
                Err(TryRecvError::Empty | TryRecvError::Closed) => return,
            }
        }
    }
}

impl SupervisionEventHistory {
    pub(super) fn of(subscription: broadcast::Receiver<Event>) -> Self {
        Self {
            recorded: Mutex::new(SupervisionEventBuffer {
                subscription,
                events: Vec::new(),
                missed: 0,
            }),
        }
    }

    /// Records events until the supervision tree is dropped. `wakeups` only signals that new events have arrived. The
    /// events themselves are read from the buffer's own subscription.
    pub(super) async fn follow(&self, mut wakeups: broadcast::Receiver<Event>) {
        while !matches!(wakeups.recv().await, Err(broadcast::error::RecvError::Closed)) {
            drop(self.recorded());
        }
    }

    pub(super) fn mark(&self) -> Mark {
        Mark(self.recorded().events.len())
    }

    /// Returns all supervision events that were recorded after `mark`.
    ///
    /// # Panics
    /// Panics if events were missed, because the absence of an event then proves nothing.
    pub(super) fn since(&self, mark: Mark) -> Vec<Event> {
        let recorded = self.recorded();
        assert!(
            recorded.missed == 0,
            "{} events were missed: nothing can be ruled out",
            recorded.missed
        );
        recorded.events.get(mark.0..).unwrap_or_default().to_vec()
    }

    /// Returns up to `events_max` of the latest recorded events, and the number of events that were not recorded.
    pub(super) fn recent_events(&self, events_max: usize) -> (Vec<Event>, u64) {
        let recorded = self.recorded();
        let from = recorded.events.len().saturating_sub(events_max);
        (recorded.events[from..].to_vec(), recorded.missed)
    }

    pub(super) fn find(&self, mark: Mark, path: &ActorPath, what: What) -> Option<Event> {
        let recorded = self.recorded();
        let since = recorded.events.get(mark.0..).unwrap_or_default();
        since.iter().find(|event| event.path == *path && What::of(&event.kind) == what).cloned()
    }

    fn recorded(&self) -> MutexGuard<'_, SupervisionEventBuffer> {
        let mut recorded = self.recorded.lock().unwrap_or_else(PoisonError::into_inner);
        recorded.catch_up();
        recorded
    }
}

/// Formats an event for the output of a failing test.
pub(super) struct SupervisionEventDisplay<'a>(pub(super) &'a Event);

impl fmt::Display for SupervisionEventDisplay<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Event { path, generation, at, kind } = self.0;
        write!(f, "{:>10.3} ms  {path} (generation {generation}) ", at.as_secs_f64() * 1e3)?;
        match kind {
            EventKind::Exited { reason } => write!(f, "exited: {reason}"),
            EventKind::Escalated { reason } => write!(f, "escalated: {reason}"),
            EventKind::Quarantined { reason } => write!(f, "quarantined: {reason}"),
            other => write!(f, "{}", format!("{:?}", What::of(other)).to_lowercase()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn event(generation: u64) -> Event {
        Event { path: "node/x".into(), generation, at: Duration::ZERO, kind: EventKind::Started }
    }

    #[test]
    fn a_look_sees_what_was_emitted_before_it() {
        let (tree, subscription) = broadcast::channel(8);
        let history = SupervisionEventHistory::of(subscription);
        tree.send(event(1)).unwrap();
        let mark = history.mark();
        assert_eq!(mark, Mark(1), "nobody had to follow first");
        tree.send(event(2)).unwrap();
        assert_eq!(history.since(mark), [event(2)]);
    }

    #[test]
    fn where_events_were_missed_nothing_is_ruled_out() {
        let (tree, subscription) = broadcast::channel(2);
        let history = SupervisionEventHistory::of(subscription);
        for generation in 0..5 {
            tree.send(event(generation)).unwrap();
        }
        assert_eq!(history.recent_events(8), (vec![event(3), event(4)], 3));
        let refused = std::panic::catch_unwind(|| history.since(Mark::START)).unwrap_err();
        assert!(refused.downcast::<String>().unwrap().contains("3 events were missed"));
    }
}
