//! The node's actors. Each has one file or folder, with its messages, handlers and restart policy. Actors contain
//! little logic: pure state machines such as [`duramen_raft`] make the decisions, and a thread pool does blocking work.
//!
//! Start with the two actors of a partition, [`raft`] and [`log`]. Front ends use them through [`handle`], and
//! peers through [`groups`]. What they publish is in [`crate::partition`].

/// Like `mail!`, for a message whose name in taps, metrics and fault injection differs from its type name. Also
/// implements `Debug` under that name, because taps show it.
macro_rules! mail_named {
    ($name:literal, $message:ident $({ $($field:ident),+ })?) => {
        impl duramen_observe::Mail for $message {
            const NAME: &'static str = $name;
        }

        impl std::fmt::Debug for $message {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_struct($name)$($(.field(stringify!($field), &self.$field))+)?.finish()
            }
        }
    };
}

pub mod compactor;
pub mod controller;
pub mod groups;
pub mod handle;
pub mod housekeeping;
pub mod indexer;
pub mod inspection;
pub mod journal;
pub mod log;
pub mod membership;
pub mod partition;
pub mod placeholder;
pub mod plugins;
pub mod raft;
pub mod replicator;
pub mod task;
pub mod tiering;
