//! The context fields of a log line: the actor that wrote it, the message being handled, and the client request. A line
//! either sets these fields explicitly, or inherits them from its thread.

use duramen_observe::{CurrentActorMessage, PathId};
use slog::{KV, Key, OwnedKVList, Record, Serializer};
use std::cell::Cell;
use std::fmt::{self, Write};

/// The key for the path of the actor that wrote a line. The
/// patterns of a [`super::LevelSpec`] are matched against it.
pub const ACTOR_KEY: &str = "actor";
/// The key for the name of the message that was being handled. Level patterns match that name as the last segment of
/// the actor's path.
pub const MESSAGE_KEY: &str = "message";
/// The log field key for the id of the actor message that was being handled.
pub const ID_KEY: &str = "id";
/// The log field key for the id of the client request that caused the actor message.
pub const REQUEST_KEY: &str = "request";

/// Buffers up to this size are kept for reuse.
const REUSED_BUFFER_BYTES_MAX: usize = 1024;

thread_local! {
    /// Reusable buffers for a log line's actor path and message name, so that filtering a line needs no allocation.
    static ROOM: Cell<(String, String)> = const { Cell::new((String::new(), String::new())) };
}

/// The context fields, such as the actor's path, that a log line or its logger sets explicitly.
#[derive(Debug, Default)]
pub struct ExplicitLogFields {
    /// The actor's path, or an empty string if the log line does not set it.
    pub actor: String,
    /// The name of the actor message, or an empty string if the log line does not set it.
    pub message: String,
    has_id: bool,
    has_request: bool,
}

impl ExplicitLogFields {
    /// Finds the context fields that a slog record or its logger already sets.
    pub fn from_record(record: &Record<'_>, values: &OwnedKVList) -> Self {
        // Fall back to new buffers if the thread is exiting and has already destroyed its thread-locals.
        let (actor, message) = ROOM.try_with(Cell::take).unwrap_or_default();
        let mut found = Self { actor, message, has_id: false, has_request: false };
        // The line's own fields take precedence over those of its logger. Neither call can fail.
        let _ = record.kv().serialize(record, &mut found);
        let _ = values.serialize(record, &mut found);
        found
    }
}

impl Drop for ExplicitLogFields {
    fn drop(&mut self) {
        let mut actor = std::mem::take(&mut self.actor);
        let mut message = std::mem::take(&mut self.message);
        if actor.capacity() <= REUSED_BUFFER_BYTES_MAX
            && message.capacity() <= REUSED_BUFFER_BYTES_MAX
        {
            actor.clear();
            message.clear();
            // This fails only in a thread that is exiting.
            let _ = ROOM.try_with(|room| room.set((actor, message)));
        }
    }
}

impl Serializer for ExplicitLogFields {
    fn emit_arguments(&mut self, key: Key, value: &fmt::Arguments<'_>) -> slog::Result {
        // The innermost logger's value comes first, and takes precedence.
        let buffer = match key {
            ACTOR_KEY => &mut self.actor,
            MESSAGE_KEY => &mut self.message,
            ID_KEY => {
                self.has_id = true;
                return Ok(());
            }
            REQUEST_KEY => {
                self.has_request = true;
                return Ok(());
            }
            _ => return Ok(()),
        };
        if buffer.is_empty() {
            buffer.write_fmt(*value)?;
        }
        Ok(())
    }

    fn emit_str(&mut self, key: Key, value: &str) -> slog::Result {
        match key {
            ACTOR_KEY if self.actor.is_empty() => self.actor.push_str(value),
            MESSAGE_KEY if self.message.is_empty() => self.message.push_str(value),
            ID_KEY => self.has_id = true,
            REQUEST_KEY => self.has_request = true,
            _ => {}
        }
        Ok(())
    }
}

/// The context fields that a log line inherits from its thread if it does not set them explicitly. A line with its own
/// `message` field inherits none of them, because it may be about a different message than the one being handled.
pub struct InheritedLogFields<'a> {
    /// The actor message that the logging thread is currently handling.
    pub scope: &'a CurrentActorMessage,
    /// The fields that the line sets itself.
    pub named: &'a ExplicitLogFields,
}

impl KV for InheritedLogFields<'_> {
    /// Emits the fields in reverse order, like slog's own lists.
    fn serialize(&self, _: &Record<'_>, serializer: &mut dyn Serializer) -> slog::Result {
        let Self { scope, named } = self;
        if !named.message.is_empty() {
            return Ok(());
        }
        if scope.call.request != 0 && !named.has_request {
            serializer.emit_u64(REQUEST_KEY, scope.call.request)?;
        }
        if !scope.name.is_empty() {
            if !named.has_id {
                serializer.emit_u64(ID_KEY, scope.message.0)?;
            }
            serializer.emit_str(MESSAGE_KEY, scope.name)?;
        }
        if scope.actor != PathId::NOBODY && named.actor.is_empty() {
            serializer.emit_str(ACTOR_KEY, &scope.actor.path())?;
        }
        Ok(())
    }
}
