//! The observability of a node: message stamps, a flight recorder for every actor, taps, metrics, spans, alerts, and
//! the wait states of workers. Start reading at `Recorder` and `Hub`.
//!
//! The overhead is low while nobody is watching. Recording a message then costs three clock readings and two
//! uncontended locks, as measured by `benches/observe.rs`.

pub mod alerts;
mod call;
mod crash;
pub mod hang;
mod invalid_requests;
mod mailbox;
mod message;
mod message_log;
pub mod metrics;
mod path;
mod pattern;
pub mod problem;
mod recorder;
mod ring;
mod scope;
mod span;
mod tap;
#[cfg(test)]
mod tests;
mod wait;
pub mod waker_slab;

pub use call::{Call, TraceContext};
pub use crash::{
    CrashEvent, CrashReason, CrashReport, CrashSink, Frames, InHand, PastExit, REPORT_EXITS_MAX,
    REPORT_MESSAGES_MAX, REPORT_RECORDERS_MAX, RecorderDump,
};
pub use invalid_requests::{ClientInvalidRequestStats, InvalidRequestLog};
pub use mailbox::{MailboxDepthGuard, MailboxLengthCounter};
pub use message::{Mail, MailLoad, MessageId, Stamp};
pub use path::PathId;
pub use pattern::Pattern;
pub use recorder::{
    Answer, Entry, Handled, KindStats, MessageFault, Outcome, Reading, Receipt, Recorder,
};
pub use scope::{CurrentActorMessage, CurrentActorMessageGuard, current, enter};
pub use span::{Attribute, Begun, Instruments, SpanKind, SpanRecord, SpanSink, Tracer};
pub use tap::{
    Attention, Hub, HubLimits, MessageFilter, Tap, TapFilter, TappedMessage, TooManyTaps,
};
pub use wait::{Wait, WaitCell};
