//! Request instrumentation shared by all front ends. Each request is assigned an id, counted, timed and linked to the
//! client's trace.

use duramen_client::wire::convert::CLIENT_ID_KEY;
use duramen_client::wire::peer::PeerProof;
use duramen_net::authenticator::{Credentials, is_basic};
use duramen_net::clients::ClientLabels;
use duramen_net::quota::ClientAccount;
use duramen_observe::metrics::{Outcome, Protocol, ProtocolMetrics};
use duramen_observe::{
    Begun, Call, CurrentActorMessage, CurrentActorMessageGuard, Instruments, PathId, TraceContext,
    enter as enter_scope,
};
use http::header::{AUTHORIZATION, USER_AGENT};
use http::{HeaderMap, HeaderValue};
use std::sync::Arc;

#[derive(Debug)]
pub struct RequestMetricsRecorder {
    instruments: Instruments,
    metrics: Arc<ProtocolMetrics>,
    frontend: PathId,
}

/// The method and trace context under which a request, or each request of a stream, is recorded.
#[derive(Debug, Clone, Copy, Default)]
pub struct CallMethodAndTraceContext {
    /// The index of the method in the protocol's method table.
    pub method: usize,
    /// The trace context that the client sent.
    pub trace: Option<TraceContext>,
}

impl CallMethodAndTraceContext {
    /// Reads the `traceparent` header; an invalid one is ignored.
    pub fn new(method: usize, headers: &HeaderMap) -> Self {
        let text = headers.get("traceparent").and_then(|value| value.to_str().ok());
        Self { method, trace: text.and_then(|text| text.parse().ok()) }
    }
}

/// Extracts the credentials from a request's headers.
pub fn credentials(headers: &HeaderMap) -> Credentials<'_> {
    let authorization = headers.get(AUTHORIZATION).map(HeaderValue::as_bytes);
    Credentials {
        authorization,
        node_proof: PeerProof::shown_in(headers),
        ..Credentials::default()
    }
}

/// Extracts the client id and the software from a request's headers.
pub fn client_labels(headers: &HeaderMap) -> ClientLabels<'_> {
    let [client_id, software] = [headers.get(CLIENT_ID_KEY), headers.get(USER_AGENT)]
        .map(|value| value.map(HeaderValue::as_bytes).unwrap_or_default());
    ClientLabels { client_id, software }
}

/// Returns the request's `authorization` header if it uses Basic authentication.
pub fn basic_auth_header(headers: &HeaderMap) -> Option<HeaderValue> {
    headers.get(AUTHORIZATION).filter(|value| is_basic(value.as_bytes())).cloned()
}

impl RequestMetricsRecorder {
    /// Creates the instrumentation for the front end of `protocol`.
    pub fn new(instruments: Instruments, protocol: &'static Protocol) -> Self {
        let frontend = PathId::of(&format!("node/frontends/{}", protocol.name));
        let metrics = instruments.metrics.protocol(protocol);
        Self { instruments, metrics, frontend }
    }

    /// Starts recording a request, and returns a guard for it. If the guard is dropped before `finish` is called, the
    /// request is recorded as cancelled.
    pub fn open(self: &Arc<Self>, head: CallMethodAndTraceContext) -> InFlightCallGuard {
        InFlightCallGuard {
            started_call: self.begin(head),
            recorder: Some(Arc::clone(self)),
            account: None,
        }
    }

    /// Starts recording a request for metrics and tracing.
    pub fn begin(
        &self,
        CallMethodAndTraceContext { method, trace }: CallMethodAndTraceContext,
    ) -> Begun {
        self.instruments.begin(method, trace)
    }

    /// Attributes the actor messages that this thread sends to the request `call`, until the returned guard is dropped.
    /// The guard is thread-local, so it must not be held across an `await`.
    pub fn enter(&self, call: Call) -> CurrentActorMessageGuard {
        enter_scope(CurrentActorMessage::of_call(self.frontend, call))
    }

    /// Records a completed request. `error_text` builds the error text, which is only needed if a traced request failed.
    pub fn finish(&self, begun: &Begun, outcome: Outcome, error_text: impl FnOnce() -> String) {
        self.instruments.finish(&self.metrics, begun, outcome, error_text);
    }

    /// Records a request as cancelled.
    pub fn cancel(&self, begun: &Begun) {
        self.finish(begun, Outcome::Cancelled, || {
            "the call was cancelled before the response was sent".to_owned()
        });
    }
}

/// A guard for a request in progress. If it is dropped unfinished, the request is recorded as cancelled.
#[derive(Debug)]
pub struct InFlightCallGuard {
    started_call: Begun,
    /// The recorder to which the outcome is reported, or `None` once the request has finished.
    recorder: Option<Arc<RequestMetricsRecorder>>,
    account: Option<ClientAccount>,
}

impl InFlightCallGuard {
    /// Returns the request's id and trace context.
    pub fn call(&self) -> Call {
        self.started_call.call
    }

    /// Counts the request, and later its outcome, for a client.
    pub fn count_for(&mut self, account: &ClientAccount) {
        account.record_request();
        self.account = Some(account.clone());
    }

    /// Records the request as completed.
    pub fn finish(mut self, outcome: Outcome, error_text: impl FnOnce() -> String) {
        if let Some(account) = &self.account {
            account.record_outcome(outcome);
        }
        if let Some(calls) = self.recorder.take() {
            calls.finish(&self.started_call, outcome, error_text);
        }
    }
}

impl Drop for InFlightCallGuard {
    fn drop(&mut self) {
        if let Some(calls) = self.recorder.take() {
            calls.cancel(&self.started_call);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_counts_once_whether_it_is_answered_or_dropped() {
        static MAIL: Protocol = Protocol { name: "mail", methods: &[("send", "SEND")] };
        let calls = Arc::new(RequestMetricsRecorder::new(Instruments::default(), &MAIL));
        drop(calls.open(CallMethodAndTraceContext::default()));
        calls.open(CallMethodAndTraceContext::default()).finish(Outcome::Ok, String::new);
        let count = |outcome| calls.metrics.requests(0, outcome).get();
        assert_eq!(Outcome::ALL.map(count), [1, 0, 0, 0, 1]);
    }
}
