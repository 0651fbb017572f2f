//! The context that links work inside a node to a client request: a process-local request id, and a trace span.

use std::fmt;
use std::str::FromStr;

/// Identifies the client request that an actor message belongs to. It is copied into every message sent on behalf of
/// that request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Call {
    /// The request id within this process, or 0 if there is no request.
    pub request: u64,
    /// The request's span, or `None` if it is not traced.
    pub trace: Option<TraceContext>,
}

impl Call {
    /// Starts a new request, with an optional trace context.
    pub fn begin(trace: Option<TraceContext>) -> Self {
        Self { request: super::MessageId::next().0, trace }
    }
}

/// A span in a distributed trace (W3C Trace Context, `traceparent`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceContext {
    /// The trace id, which is never 0.
    pub trace_id: u128,
    /// The span's id, which its child spans use as their parent id. It is never 0.
    pub span_id: u64,
    /// Whether spans are recorded.
    pub sampled: bool,
}

impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { trace_id, span_id, sampled } = self;
        write!(f, "00-{trace_id:032x}-{span_id:016x}-{:02x}", u8::from(*sampled))
    }
}

/// An invalid `traceparent`. As W3C Trace Context requires, it is ignored and the request is not rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("not a traceparent")]
pub struct InvalidTraceParent;

impl FromStr for TraceContext {
    type Err = InvalidTraceParent;

    fn from_str(text: &str) -> Result<Self, InvalidTraceParent> {
        let mut parts = text.split('-');
        let mut hex = |digits: usize| {
            let part = parts.next().ok_or(InvalidTraceParent)?;
            let is_hex = part.bytes().all(|c| matches!(c, b'0'..=b'9' | b'a'..=b'f'));
            if part.len() != digits || !is_hex {
                return Err(InvalidTraceParent);
            }
            u128::from_str_radix(part, 16).map_err(|_| InvalidTraceParent)
        };
        let version = hex(2)?;
        let trace_id = hex(32)?;
        let span_id = hex(16)? as u64;
        let flags = hex(2)?;
        let is_over = parts.next().is_none();
        // Version 0 of `traceparent` has exactly four fields, but later versions may append more.
        if version == 0xff || trace_id == 0 || span_id == 0 || (version == 0 && !is_over) {
            return Err(InvalidTraceParent);
        }
        Ok(Self { trace_id, span_id, sampled: flags & 1 == 1 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXAMPLE: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    #[test]
    fn the_recommendations_example_is_read_and_written_back() {
        let read: TraceContext = EXAMPLE.parse().unwrap();
        assert!(read.sampled && read.span_id == 0xb7ad_6b71_6920_3331);
        assert_eq!(read.to_string(), EXAMPLE);
    }

    #[test]
    fn a_later_version_may_say_more_and_this_one_may_not() {
        let later = format!("01{}-what-ever", &EXAMPLE[2..]);
        assert!(later.parse::<TraceContext>().is_ok());
        assert!(format!("{EXAMPLE}-more").parse::<TraceContext>().is_err());
    }

    #[test]
    fn anything_else_is_no_trace() {
        let zero_trace = EXAMPLE.replace("0af7651916cd43dd8448eb211c80319c", &"0".repeat(32));
        let zero_span = EXAMPLE.replace("b7ad6b7169203331", &"0".repeat(16));
        let upper = EXAMPLE.to_uppercase();
        let ff = format!("ff{}", &EXAMPLE[2..]);
        for text in ["", "00", "00-1-2-3", "é", &zero_trace, &zero_span, &upper, &ff] {
            assert_eq!(text.parse::<TraceContext>(), Err(InvalidTraceParent), "{text}");
        }
    }
}
