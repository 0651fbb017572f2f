//! Observability of a node: the stamp of every message, the recorder of every
//! actor, taps, metrics, spans, and the closed list of what a worker can wait for.
//!
//! All of this is cheap while nobody uses it: a message costs three clock
//! readings and two uncontended locks (`benches/observe.rs`).

pub mod alerts;
mod book;
mod call;
mod complaints;
mod crash;
mod mailbox;
mod message;
pub mod metrics;
mod path;
mod pattern;
mod recorder;
mod scope;
mod scribe;
mod span;
mod tap;
#[cfg(test)]
mod tests;
mod wait;

pub use call::{Call, TraceContext};
pub use complaints::{Complaint, Complaints};
pub use crash::{
    CrashEvent, CrashReason, CrashReport, CrashSink, Frames, InHand, PastExit, REPORT_EXITS_MAX,
    REPORT_MESSAGES_MAX, REPORT_RECORDERS_MAX, RecorderDump,
};
pub use mailbox::{Mailbox, Posted};
pub use message::{Mail, MailLoad, MessageId, Stamp};
pub use path::PathId;
pub use pattern::Pattern;
pub use recorder::{
    Answer, Entry, Handled, KindStats, Mishap, Outcome, Reading, Receipt, Recorder,
};
pub use scope::{Scope, ScopeGuard, current, enter};
pub use span::{Attribute, Begun, Instruments, SpanKind, SpanRecord, SpanSink, Tracer};
pub use tap::{Attention, Hub, HubLimits, MessageFilter, Seen, Tap, TapFilter, TooManyTaps};
pub use wait::{Wait, WaitCell};
