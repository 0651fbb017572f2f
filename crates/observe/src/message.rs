//! The metadata of every message between actors: its name, its size, and the stamp that it is sent with.

use super::{Call, PathId, current};
use duramen_model::Clock;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A message between actors. Its `Debug` is short and stable, and shows payloads only by length and
/// checksum.
pub trait Mail: fmt::Debug + Send + 'static {
    /// The name that is used in logs, taps and statistics.
    const NAME: &'static str;

    /// Returns the name of this message. Types that hold several kinds of message override it.
    fn name(&self) -> &'static str {
        Self::NAME
    }

    /// Returns the size of the message's payload.
    fn load(&self) -> MailLoad {
        MailLoad::default()
    }
}

/// The size of a message's payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MailLoad {
    /// The number of records, entries or other items.
    pub items: u32,
    /// Bytes of payload.
    pub bytes: u64,
}

/// The id of a message or of a client request. Ids increase in the order of sending, and are unique in the process,
/// even if it runs several nodes. 0 means none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct MessageId(pub u64);

impl MessageId {
    /// Allocates the next id.
    pub fn next() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

/// Metadata that each message gets when it is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stamp {
    /// The message's id.
    pub id: MessageId,
    /// The id of the message that the sender was handling when it sent this message.
    pub cause: MessageId,
    /// The sending actor.
    pub sender: PathId,
    /// The client request that the message belongs to.
    pub call: Call,
    /// The monotonic time at which the message was sent.
    pub sent_at: Duration,
}

impl Stamp {
    /// Creates the stamp for a message that the calling thread is sending now.
    pub fn now(clock: &dyn Clock) -> Self {
        let scope = current();
        Self {
            id: MessageId::next(),
            cause: scope.message,
            sender: scope.actor,
            call: scope.call,
            sent_at: clock.monotonic(),
        }
    }
}
