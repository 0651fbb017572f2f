//! The thread-local context of the current work: the actor, the message and the client request. Outgoing messages and
//! log lines are annotated with it.

use super::{Call, MessageId, PathId};
use std::cell::Cell;

/// A thread's scope: the actor that it is running, and the message and client request that it is handling.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CurrentActorMessage {
    /// The actor that the thread is currently running.
    pub actor: PathId,
    /// The id of the message that the actor is handling.
    pub message: MessageId,
    /// The name of the message; empty if there is none.
    pub name: &'static str,
    /// The message's slot in the recorder of `actor`.
    pub(super) slot: u32,
    /// The client request on whose behalf the work is done.
    pub call: Call,
}

impl CurrentActorMessage {
    /// Returns the scope for an actor's work outside any message, such as its start, its timers and its futures.
    pub fn of_actor(actor: PathId) -> Self {
        Self { actor, ..Self::default() }
    }

    /// Returns the scope for work on a client's request outside any message.
    pub fn of_call(actor: PathId, call: Call) -> Self {
        Self { actor, call, ..Self::default() }
    }
}

thread_local! {
    static CURRENT: Cell<CurrentActorMessage> = const {
        Cell::new(CurrentActorMessage {
            actor: PathId::NOBODY,
            message: MessageId(0),
            name: "",
            slot: 0,
            call: Call { request: 0, trace: None },
        })
    };
}

/// Returns the actor, message and client request that the calling thread is working on.
pub fn current() -> CurrentActorMessage {
    CURRENT.get()
}

/// Makes `scope` the calling thread's scope until the guard is dropped. Do not hold the guard across an `await`,
/// because the work of the thread's other tasks would be attributed to this scope.
#[must_use = "the scope ends when the guard is dropped"]
pub fn enter(scope: CurrentActorMessage) -> CurrentActorMessageGuard {
    CurrentActorMessageGuard { before: CURRENT.replace(scope), _here: std::marker::PhantomData }
}

/// A guard that restores the thread's previous scope when it is dropped; see [`enter`].
#[derive(Debug)]
pub struct CurrentActorMessageGuard {
    before: CurrentActorMessage,
    /// Makes the guard `!Send`, because it must be dropped on the thread whose scope it restores.
    _here: std::marker::PhantomData<*const ()>,
}

impl Drop for CurrentActorMessageGuard {
    fn drop(&mut self) {
        CURRENT.set(self.before);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scopes_nest_and_end_with_their_guard() {
        assert_eq!(current(), CurrentActorMessage::default());
        let call = Call { request: 7, trace: None };
        let outer = enter(CurrentActorMessage::of_call(PathId::of("node/frontends/grpc"), call));
        {
            let _inner = enter(CurrentActorMessage { name: "Append", ..current() });
            assert_eq!((current().name, current().call.request), ("Append", 7));
        }
        assert_eq!(current().name, "");
        drop(outer);
        assert_eq!(current(), CurrentActorMessage::default());
    }
}
