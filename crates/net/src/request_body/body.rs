//! Applies the shared memory budget and the receive timeout to the body of an HTTP request or a gRPC call.

use super::framing::GrpcFrameTracker;
use super::{BodyMemoryBudget, LATE, RequestBodyReadError};
use bytes::Bytes;
use duramen_observe::metrics::Protocol;
use duramen_observe::metrics::catalogue as metric;
use http_body::{Body, Frame, SizeHint};
use std::error::Error;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::time::Sleep;

/// The maximum size of a gRPC message, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MessageSizeLimit {
    /// A limit that comes from a setting.
    Configured(usize),
    /// A fixed limit of the gRPC method.
    Fixed(usize),
    /// No limit is applied here, because the message's decoder enforces its own.
    Other,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BodyFramingKind {
    /// A body without message framing. Its bytes count against the memory budget until the body is dropped.
    Unframed,
    /// One gRPC message.
    Message,
    /// Any number of gRPC messages.
    Messages,
}

/// A wrapper around a request's body that enforces the memory budget and the receive timeout.
#[derive(Debug)]
pub struct RequestBody<B> {
    budget: BodyMemoryBudget,
    protocol: &'static Protocol,
    body: B,
    timeout: Duration,
    /// The deadline for receiving the current message or body. It is set the first time that a read has to wait.
    pub(super) deadline: Option<Pin<Box<Sleep>>>,
    framing_kind: BodyFramingKind,
    message_max: MessageSizeLimit,
    framing: GrpcFrameTracker,
    /// The id of this request's entry in the memory budget, or `None` while the request uses none of the budget.
    budget_id: Option<u64>,
}

impl BodyMemoryBudget {
    /// Wraps the body of a gRPC call. `is_stream` means that it may hold many messages.
    pub fn of_call<B>(
        &self,
        protocol: &'static Protocol,
        body: B,
        time: Duration,
        message_max: MessageSizeLimit,
        is_stream: bool,
    ) -> RequestBody<B> {
        let shape = if is_stream { BodyFramingKind::Messages } else { BodyFramingKind::Message };
        RequestBody::new(self, protocol, body, time, shape, message_max)
    }

    /// Wraps the body of an HTTP/1 request.
    pub fn of_request<B>(
        &self,
        protocol: &'static Protocol,
        body: B,
        time: Duration,
    ) -> RequestBody<B> {
        RequestBody::new(
            self,
            protocol,
            body,
            time,
            BodyFramingKind::Unframed,
            MessageSizeLimit::Other,
        )
    }
}

impl<B> RequestBody<B> {
    fn new(
        budget: &BodyMemoryBudget,
        protocol: &'static Protocol,
        body: B,
        time: Duration,
        shape: BodyFramingKind,
        message_max: MessageSizeLimit,
    ) -> Self {
        let budget = budget.clone();
        let framing = GrpcFrameTracker::default();
        Self {
            budget,
            protocol,
            body,
            timeout: time,
            deadline: None,
            framing_kind: shape,
            message_max,
            framing,
            budget_id: None,
        }
    }

    /// Counts bytes that have arrived. Fails if the request exceeds the message size limit or the memory budget.
    fn count(&mut self, bytes: &[u8], reader: &Waker) -> Result<(), RequestBodyReadError> {
        if self.framing_kind == BodyFramingKind::Unframed {
            self.framing.arrived += bytes.len();
        } else if self.framing.advance(bytes) {
            self.deadline = None;
        }
        let bytes = self.framing.longest;
        match self.message_max {
            MessageSizeLimit::Configured(bytes_max) | MessageSizeLimit::Fixed(bytes_max)
                if bytes > bytes_max =>
            {
                let is_setting = self.message_max == MessageSizeLimit::Configured(bytes_max);
                return Err(RequestBodyReadError::TooLarge { bytes, bytes_max, is_setting });
            }
            _ => {}
        }
        let is_accepted = self.budget.set(&mut self.budget_id, self.framing.arrived, reader);
        if is_accepted { Ok(()) } else { Err(self.budget.exceeded(self.protocol)) }
    }

    /// Returns an error if the body has timed out or the shared memory budget is exceeded, and `Pending` otherwise.
    /// Called whenever the body has no data ready.
    fn wait(&mut self, cx: &mut Context<'_>) -> Poll<RequestBodyReadError> {
        if self.budget_id.is_some_and(|number| !self.budget.register_waker(number, cx.waker())) {
            return Poll::Ready(self.budget.exceeded(self.protocol));
        }
        if self.framing_kind == BodyFramingKind::Messages && self.framing.arrived == 0 {
            return Poll::Pending;
        }
        let time = self.timeout;
        let until = self.deadline.get_or_insert_with(|| Box::pin(tokio::time::sleep(time)));
        std::task::ready!(until.as_mut().poll(cx));
        self.budget.0.rejected.increment(&metric::INCOMING_REFUSED, self.protocol, LATE);
        Poll::Ready(RequestBodyReadError::TimedOut(time))
    }
}

impl<B> Drop for RequestBody<B> {
    fn drop(&mut self) {
        if let Some(number) = self.budget_id {
            self.budget.release(number);
        }
    }
}

impl<B> Body for RequestBody<B>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    type Data = Bytes;
    type Error = RequestBodyReadError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, RequestBodyReadError>>> {
        let this = &mut *self;
        loop {
            let frame = match Pin::new(&mut this.body).poll_frame(cx) {
                Poll::Ready(Some(Ok(frame))) => frame,
                Poll::Ready(Some(Err(error))) => {
                    return Poll::Ready(Some(Err(RequestBodyReadError::Broken(error.into()))));
                }
                Poll::Ready(None)
                    if this.framing_kind != BodyFramingKind::Unframed
                        && this.framing.arrived > 0 =>
                {
                    let missing = this.framing.missing();
                    this.framing = GrpcFrameTracker::default();
                    return Poll::Ready(Some(Err(RequestBodyReadError::Truncated { missing })));
                }
                Poll::Ready(None) => return Poll::Ready(None),
                Poll::Pending => return this.wait(cx).map(|error| Some(Err(error))),
            };
            // Trailers of requests are ignored.
            if let Ok(bytes) = frame.into_data() {
                let counted = this.count(&bytes, cx.waker());
                return Poll::Ready(Some(counted.map(|()| Frame::data(bytes))));
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        (self.framing_kind == BodyFramingKind::Unframed || self.framing.arrived == 0)
            && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
