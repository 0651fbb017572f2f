//! Turns a stream of requests into a stream of acknowledgements, pipelined and in order.
//!
//! This is the hottest code in the front end, so it adds no task, channel, timer, lock or box per request. A single
//! stream reads requests, passes them to the partition, and waits for the oldest response. Its queue is bounded: when
//! it is full, reading stops, and HTTP/2 flow control holds the client back.

use super::pauses::{Lane, PartitionsInProduceBackoff, TooManyPartitionsInBackoff};
use crate::calls::{CallMethodAndTraceContext, RequestMetricsRecorder};
use duramen_api::partition::{Ack, PendingAck, ProduceError};
use duramen_cluster::peers::connection_pool::is_forwarded;
use duramen_cluster::peers::renewal::{ReconnectSignal, reconnect_status};
use duramen_cluster::refusal::Refusal;
use duramen_net::authenticator::CallerAuthorizer;
use duramen_net::drain::{GracefulShutdownPoller, GracefulShutdownSignal};
use duramen_net::quota::ClientAccount;
use duramen_observe::Begun;
use duramen_observe::metrics::Outcome;
use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::time::Instant;
use tokio_stream::Stream;
use tonic::{Request, Status, Streaming};

/// A future that must complete before a request is proposed.
pub type PrepareFuture = Pin<Box<dyn Future<Output = Result<(), Refusal>> + Send>>;

/// The behaviour that differs between the produce streams of `log.v1` and `duramen.v1`.
pub trait ProduceStreamProtocol: Send + Unpin + 'static {
    /// The request message.
    type Request: Send + Unpin + 'static;
    /// The response message, sent once for each request.
    type Response: Send + 'static;
    /// The data retained from a request until its response is sent.
    type Tag: Copy + Send + Unpin;

    /// Extracts the data that must be kept to build the request's response.
    fn tag(&self, request: &Self::Request) -> Self::Tag;

    /// Returns the lane in which a request must stay in order.
    fn lane(&self, request: &Self::Request) -> Lane;

    /// Returns a future to wait for in the rare case that a request cannot be proposed immediately. No later requests
    /// are read until it completes.
    fn prepare(&self, _request: &Self::Request) -> Option<PrepareFuture> {
        None
    }

    /// Proposes a request to its partition.
    fn propose(&mut self, request: Self::Request) -> Result<PendingAck, Refusal>;

    /// Converts a produce error into the error for the client.
    fn to_rejection(&self, error: ProduceError) -> Refusal;

    /// Builds the response. An error terminates the stream.
    fn build_response(
        &self,
        tag: Self::Tag,
        outcome: Result<Ack, Refusal>,
    ) -> Result<Self::Response, Status>;
}

enum OutstandingProduceAck {
    Ack(PendingAck),
    Done(Option<Result<Ack, Refusal>>),
}

enum RequestStreamState {
    Open,
    /// No more requests are read. After the outstanding responses, the stream ends with this status.
    Ended(Option<Status>),
}

/// The stream of responses to a stream of produce requests.
pub struct ProduceResponseStream<D: ProduceStreamProtocol> {
    protocol: D,
    requests: Streaming<D::Request>,
    input: RequestStreamState,
    preparing: Option<(D::Request, PrepareFuture)>,
    outstanding: VecDeque<(D::Tag, Lane, Begun, OutstandingProduceAck)>,
    outstanding_max: usize,
    pauses: PartitionsInProduceBackoff,
    drain: GracefulShutdownPoller,
    /// Set if another node forwards these requests over TLS.
    reconnect: Option<GracefulShutdownPoller>,
    calls: Arc<RequestMetricsRecorder>,
    /// The gRPC method and the trace context for each request's metrics and traces.
    labels: CallMethodAndTraceContext,
    account: Option<ClientAccount>,
}

impl<D: ProduceStreamProtocol> ProduceResponseStream<D> {
    /// Creates the response stream of a call, with at most `outstanding_max` requests in flight.
    pub fn new(
        protocol: D,
        call: Request<Streaming<D::Request>>,
        outstanding_max: usize,
        drain: &GracefulShutdownSignal,
        calls: &Arc<RequestMetricsRecorder>,
    ) -> Self {
        let labels = call.extensions().get().copied().unwrap_or_default();
        let account = call.extensions().get().and_then(CallerAuthorizer::account).cloned();
        let reconnect = if is_forwarded(call.metadata().as_ref()) {
            ReconnectSignal::of(call.extensions()).map(GracefulShutdownSignal::poller)
        } else {
            None
        };
        Self {
            protocol,
            requests: call.into_inner(),
            input: RequestStreamState::Open,
            preparing: None,
            outstanding: VecDeque::new(),
            outstanding_max: outstanding_max.max(1),
            pauses: PartitionsInProduceBackoff::default(),
            drain: drain.clone().poller(),
            reconnect,
            calls: Arc::clone(calls),
            labels,
            account,
        }
    }

    /// Reads incoming requests until no more are available or the queue of outstanding requests is full.
    fn read(&mut self, cx: &mut Context<'_>) {
        while matches!(self.input, RequestStreamState::Open)
            && self.outstanding.len() < self.outstanding_max
        {
            if let Some((request, mut preparing)) = self.preparing.take() {
                let Poll::Ready(prepared) = preparing.as_mut().poll(cx) else {
                    return self.preparing = Some((request, preparing));
                };
                self.propose_and_queue(request, prepared, cx);
                continue;
            }
            if self.drain.poll_begun(cx) {
                self.input = RequestStreamState::Ended(Some(Refusal::draining().into()));
                return;
            }
            if self.reconnect.as_mut().is_some_and(|reconnect| reconnect.poll_begun(cx)) {
                self.input = RequestStreamState::Ended(Some(reconnect_status()));
                return;
            }
            match Pin::new(&mut self.requests).poll_next(cx) {
                Poll::Pending => return,
                Poll::Ready(None) => self.input = RequestStreamState::Ended(None),
                Poll::Ready(Some(Err(status))) => {
                    self.input = RequestStreamState::Ended(Some(status))
                }
                Poll::Ready(Some(Ok(request))) => match self.prepare(&request) {
                    Some(preparing) => self.preparing = Some((request, preparing)),
                    None => self.propose_and_queue(request, Ok(()), cx),
                },
            }
        }
    }

    /// Returns the future that a request must wait for before it is proposed, if any.
    ///
    /// A request does not wait if its partition is paused after an earlier rejection, because it will be rejected too.
    /// Otherwise every request in a pipelined series would wait in turn.
    fn prepare(&mut self, request: &D::Request) -> Option<PrepareFuture> {
        let preparing = self.protocol.prepare(request)?;
        self.pauses
            .rejection_for(self.protocol.lane(request), Instant::now())
            .is_none()
            .then_some(preparing)
    }

    /// Proposes a request, and queues it among the outstanding requests.
    fn propose_and_queue(
        &mut self,
        request: D::Request,
        prepared: Result<(), Refusal>,
        cx: &mut Context<'_>,
    ) {
        let tag = self.protocol.tag(&request);
        let lane = self.protocol.lane(&request);
        let begun = self.calls.begin(self.labels);
        if let Some(account) = &self.account {
            account.record_request();
        }
        self.pause_if_newest_rejected(lane, cx);
        let waiting = match self.propose(prepared.map(|()| request), lane, &begun) {
            Ok(ack) => OutstandingProduceAck::Ack(ack),
            Err(refusal) => OutstandingProduceAck::Done(Some(Err(refusal))),
        };
        self.outstanding.push_back((tag, lane, begun, waiting));
    }

    /// Pauses a partition's lane if its newest outstanding request has already been rejected, for example by a plugin.
    /// Responses are processed oldest first, so without this check the rejection could go unnoticed until the next
    /// request had overtaken the rejected one.
    fn pause_if_newest_rejected(&mut self, lane: Lane, cx: &mut Context<'_>) {
        if let Some((.., waiting)) = self.outstanding.iter_mut().rfind(|(_, of, ..)| *of == lane)
            && let OutstandingProduceAck::Ack(ack) = waiting
            && let Poll::Ready(outcome) = Pin::new(ack).poll(cx)
        {
            let outcome = outcome.map_err(|error| self.protocol.to_rejection(error));
            let paused = match &outcome {
                Ok(_) => Ok(()),
                Err(refusal) => self.pauses.begin(lane, refusal, Instant::now()),
            };
            *waiting = OutstandingProduceAck::Done(Some(outcome));
            self.end_if_pause_failed(paused);
        }
    }

    /// Proposes a request to its partition. To preserve ordering, rejects the request instead if it would overtake an
    /// earlier one that failed.
    fn propose(
        &mut self,
        request: Result<D::Request, Refusal>,
        lane: Lane,
        begun: &Begun,
    ) -> Result<PendingAck, Refusal> {
        if !self.pauses.is_empty()
            && let Some(refusal) = self.pauses.rejection_for(lane, Instant::now())
        {
            return Err(refusal);
        }
        let proposed = {
            let _for_it = self.calls.enter(begun.call);
            request.and_then(|request| {
                self.account.as_ref().map_or(Ok(()), ClientAccount::admit_request)?;
                self.protocol.propose(request)
            })
        };
        if let Err(refusal) = &proposed {
            let paused = self.pauses.begin(lane, refusal, Instant::now());
            self.end_if_pause_failed(paused);
        }
        proposed
    }

    /// Drops the outstanding requests, and counts them as cancelled.
    fn cancel_outstanding(&mut self) {
        for (_, _, begun, _) in self.outstanding.drain(..) {
            self.calls.cancel(&begun);
        }
    }

    /// Ends the stream if a partition could not be paused because too many are paused already. Without the pause, the
    /// order of the partition's requests cannot be guaranteed.
    fn end_if_pause_failed(&mut self, paused: Result<(), TooManyPartitionsInBackoff>) {
        if let Err(too_many) = paused {
            self.input = RequestStreamState::Ended(Some(Refusal::from(too_many).into()));
        }
    }
}

impl<D: ProduceStreamProtocol> Drop for ProduceResponseStream<D> {
    fn drop(&mut self) {
        self.cancel_outstanding();
    }
}

impl<D: ProduceStreamProtocol> Stream for ProduceResponseStream<D> {
    type Item = Result<D::Response, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        this.read(cx);
        let Some((tag, lane, begun, waiting)) = this.outstanding.front_mut() else {
            return match &mut this.input {
                RequestStreamState::Open => Poll::Pending,
                RequestStreamState::Ended(status) => Poll::Ready(status.take().map(Err)),
            };
        };
        let outcome = match waiting {
            OutstandingProduceAck::Ack(ack) => match Pin::new(ack).poll(cx) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(outcome) => outcome.map_err(|error| this.protocol.to_rejection(error)),
            },
            OutstandingProduceAck::Done(outcome) => {
                outcome.take().expect("an outcome is taken once, then leaves the queue")
            }
        };
        let tag = *tag;
        let lane = *lane;
        let begun = *begun;
        this.outstanding.pop_front();
        let calls = &this.calls;
        match &outcome {
            Ok(_) => calls.finish(&begun, Outcome::Ok, String::new),
            Err(refusal) => {
                calls.finish(&begun, refusal.outcome(), || refusal.message().to_owned());
                if let Some(account) = &this.account {
                    account.record_outcome(refusal.outcome());
                }
                let paused = this.pauses.record_rejection_sent(lane, refusal, Instant::now());
                this.end_if_pause_failed(paused);
            }
        }
        let response = this.protocol.build_response(tag, outcome);
        if response.is_err() {
            this.input = RequestStreamState::Ended(None);
            this.cancel_outstanding();
        }
        Poll::Ready(Some(response))
    }
}
