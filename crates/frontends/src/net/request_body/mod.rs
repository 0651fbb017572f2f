//! The bodies of requests that are still arriving. All incomplete requests share one memory budget: when it is
//! exceeded, the oldest is rejected. Each request has a time limit, and so has each message of a stream, but
//! not the pause between two messages.

mod framing;

use bytes::Bytes;
use duramen_observe::metrics::catalogue as of;
use duramen_observe::metrics::{Protocol, Snapshot, Tally};
use framing::Framing;
use http_body::{Body, Frame, SizeHint};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::time::Sleep;

/// The default budget (unit: bytes).
const BYTES_MAX: usize = 18 << 20;
/// When a client should retry after its request was over the budget.
pub const RETRY_AFTER: Duration = Duration::from_secs(1);
/// Why a request was rejected, in the metrics.
const OVER_BUDGET: &str = "bytes";
const LATE: &str = "time";

/// Why the rest of a request is not read.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    /// The budget is exceeded, and this was the oldest request.
    #[error(
        "incomplete requests exceed {bytes_max} bytes (admission.incoming_bytes_max), and this one was the \
         oldest: retry, or send less at once"
    )]
    OverBudget {
        /// The budget.
        bytes_max: usize,
    },
    /// A message is longer than this method accepts.
    #[error(
        "the message has {bytes} bytes, over the limit of {bytes_max}{}; send less at once",
        if *is_setting { " (rpc.message_bytes_max)" } else { " of this method" }
    )]
    TooLarge {
        /// Its length.
        bytes: usize,
        /// The limit …
        bytes_max: usize,
        /// … and whether it is a setting.
        is_setting: bool,
    },
    /// The time limit has passed.
    #[error("the request did not arrive within {0:?}; nothing was changed")]
    Late(Duration),
    /// The request ended within a message.
    #[error("the call ended {missing} bytes before its message did; nothing of that was done")]
    CutOff {
        /// How many bytes are missing; of the prefix, if that is incomplete.
        missing: usize,
    },
    /// The connection or the stream broke.
    #[error(transparent)]
    Broken(Box<dyn Error + Send + Sync>),
}

/// The memory that all incomplete requests share. Clones are the same budget.
#[derive(Debug, Clone)]
pub struct RequestBudget(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    bytes_max: usize,
    incomplete: Mutex<Incomplete>,
    rejected: Tally,
}

#[derive(Debug, Default)]
struct Incomplete {
    bytes: usize,
    /// Numbers only grow, so the first entry is the oldest request.
    next: u64,
    by_age: BTreeMap<u64, Share>,
}

/// What one request uses.
#[derive(Debug)]
struct Share {
    bytes: usize,
    /// The task that waits for more of the request.
    reader: Waker,
}

impl Default for RequestBudget {
    fn default() -> Self {
        Self::new(BYTES_MAX)
    }
}

impl RequestBudget {
    /// A budget of `bytes_max`, which must have room for the largest request.
    pub fn new(bytes_max: usize) -> Self {
        let (incomplete, rejected) = (Mutex::default(), Tally::default());
        Self(Arc::new(Shared { bytes_max, incomplete, rejected }))
    }

    /// Adds the budget's metrics to a snapshot.
    pub fn read(&self, snapshot: &mut Snapshot, protocols: &[&'static Protocol]) {
        let bytes = self.incomplete().bytes;
        snapshot.number(&of::INCOMING_BYTES, &[], bytes as f64);
        let reasons = [OVER_BUDGET, LATE];
        self.0.rejected.read(snapshot, &of::INCOMING_REFUSED, protocols, &reasons);
    }

    fn incomplete(&self) -> MutexGuard<'_, Incomplete> {
        self.0.incomplete.lock()
    }

    /// Sets how many bytes a request uses; 0: it is complete. False: the request is rejected.
    fn set(&self, number: &mut Option<u64>, bytes: usize, reader: &Waker) -> bool {
        if number.is_none() && bytes == 0 {
            return true;
        }
        let mut incomplete = self.incomplete();
        let own = *number.get_or_insert_with(|| {
            let own = incomplete.next;
            incomplete.next += 1;
            incomplete.by_age.insert(own, Share { bytes: 0, reader: reader.clone() });
            own
        });
        let Some(share) = incomplete.by_age.get_mut(&own) else { return false };
        let before = std::mem::replace(&mut share.bytes, bytes);
        incomplete.bytes = incomplete.bytes - before + bytes;
        if bytes == 0 {
            incomplete.by_age.remove(&own);
            *number = None;
            return true;
        }
        while incomplete.bytes > self.0.bytes_max
            && let Some((_, oldest)) = incomplete.by_age.pop_first()
        {
            incomplete.bytes -= oldest.bytes;
            oldest.reader.wake();
        }
        incomplete.by_age.contains_key(&own)
    }

    /// Registers the task that waits for the rest of a request. False: the request was rejected.
    fn wait(&self, number: u64, reader: &Waker) -> bool {
        let mut incomplete = self.incomplete();
        let share = incomplete.by_age.get_mut(&number);
        share.map(|share| share.reader.clone_from(reader)).is_some()
    }

    fn release(&self, number: u64) {
        let mut incomplete = self.incomplete();
        if let Some(share) = incomplete.by_age.remove(&number) {
            incomplete.bytes -= share.bytes;
        }
    }

    /// The body of a gRPC call. `is_stream`: it may hold many messages.
    pub fn of_call<B>(
        &self,
        protocol: &'static Protocol,
        body: B,
        time: Duration,
        message_max: MessageMax,
        is_stream: bool,
    ) -> RequestBody<B> {
        let shape = if is_stream { Shape::Messages } else { Shape::Message };
        RequestBody::new((self, protocol), body, time, shape, message_max)
    }

    /// The body of a request over HTTP/1.
    pub fn of_request<B>(
        &self,
        protocol: &'static Protocol,
        body: B,
        time: Duration,
    ) -> RequestBody<B> {
        RequestBody::new((self, protocol), body, time, Shape::Whole, MessageMax::Other)
    }

    /// The requests of a connection without HTTP.
    pub fn of_frames(&self, protocol: &'static Protocol, time: Duration) -> Arriving {
        Arriving { budget: self.clone(), protocol, time, until: None, number: None }
    }

    fn exceeded(&self, protocol: &Protocol) -> BodyError {
        self.0.rejected.one(&of::INCOMING_REFUSED, protocol, OVER_BUDGET);
        BodyError::OverBudget { bytes_max: self.0.bytes_max }
    }
}

/// The requests that arrive on a connection without HTTP, one after another.
#[derive(Debug)]
pub struct Arriving {
    budget: RequestBudget,
    protocol: &'static Protocol,
    time: Duration,
    /// When the current request must be complete; set at the first wait.
    until: Option<Pin<Box<Sleep>>>,
    number: Option<u64>,
}

impl Arriving {
    /// More of the current request is waited for, of which `bytes` are there. Resolves when it is given up.
    pub fn poll(&mut self, bytes: usize, cx: &mut Context<'_>) -> Poll<BodyError> {
        if !self.budget.set(&mut self.number, bytes, cx.waker())
            || self.number.is_some_and(|number| !self.budget.wait(number, cx.waker()))
        {
            return Poll::Ready(self.budget.exceeded(self.protocol));
        }
        let time = self.time;
        let until = self.until.get_or_insert_with(|| Box::pin(tokio::time::sleep(time)));
        std::task::ready!(until.as_mut().poll(cx));
        self.budget.0.rejected.one(&of::INCOMING_REFUSED, self.protocol, LATE);
        Poll::Ready(BodyError::Late(time))
    }

    /// The current request is complete.
    pub fn complete(&mut self) {
        self.until = None;
        if let Some(number) = self.number.take() {
            self.budget.release(number);
        }
    }
}

impl Drop for Arriving {
    fn drop(&mut self) {
        self.complete();
    }
}

/// How long a gRPC message may be (unit: bytes).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MessageMax {
    /// Limited by a setting.
    Set(usize),
    /// Limited by the method.
    Fixed(usize),
    /// The message's decoder decides.
    Other,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Shape {
    /// Any body: its bytes count until it is dropped.
    Whole,
    /// One gRPC message.
    Message,
    /// Any number of gRPC messages.
    Messages,
}

/// A request's body. See the module.
#[derive(Debug)]
pub struct RequestBody<B> {
    budget: RequestBudget,
    protocol: &'static Protocol,
    body: B,
    time: Duration,
    /// When the current message or body must be complete; set at the first wait.
    until: Option<Pin<Box<Sleep>>>,
    shape: Shape,
    message_max: MessageMax,
    framing: Framing,
    /// The request's number in the budget, while it uses some of it.
    number: Option<u64>,
}

impl<B> RequestBody<B> {
    fn new(
        (budget, protocol): (&RequestBudget, &'static Protocol),
        body: B,
        time: Duration,
        shape: Shape,
        message_max: MessageMax,
    ) -> Self {
        let (budget, framing) = (budget.clone(), Framing::default());
        Self {
            budget,
            protocol,
            body,
            time,
            until: None,
            shape,
            message_max,
            framing,
            number: None,
        }
    }

    /// Counts bytes that have arrived, and rejects the request if they are too many.
    fn count(&mut self, bytes: &[u8], reader: &Waker) -> Result<(), BodyError> {
        if self.shape == Shape::Whole {
            self.framing.arrived += bytes.len();
        } else if self.framing.pass(bytes) {
            self.until = None;
        }
        let bytes = self.framing.longest;
        match self.message_max {
            MessageMax::Set(bytes_max) | MessageMax::Fixed(bytes_max) if bytes > bytes_max => {
                let is_setting = self.message_max == MessageMax::Set(bytes_max);
                return Err(BodyError::TooLarge { bytes, bytes_max, is_setting });
            }
            _ => {}
        }
        let is_accepted = self.budget.set(&mut self.number, self.framing.arrived, reader);
        if is_accepted { Ok(()) } else { Err(self.budget.exceeded(self.protocol)) }
    }

    /// No data has arrived: checks the time limit and the budget.
    fn wait(&mut self, cx: &mut Context<'_>) -> Poll<BodyError> {
        if self.number.is_some_and(|number| !self.budget.wait(number, cx.waker())) {
            return Poll::Ready(self.budget.exceeded(self.protocol));
        }
        if self.shape == Shape::Messages && self.framing.arrived == 0 {
            return Poll::Pending;
        }
        let time = self.time;
        let until = self.until.get_or_insert_with(|| Box::pin(tokio::time::sleep(time)));
        std::task::ready!(until.as_mut().poll(cx));
        self.budget.0.rejected.one(&of::INCOMING_REFUSED, self.protocol, LATE);
        Poll::Ready(BodyError::Late(time))
    }
}

impl<B> Drop for RequestBody<B> {
    fn drop(&mut self) {
        if let Some(number) = self.number {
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
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = &mut *self;
        loop {
            let frame = match Pin::new(&mut this.body).poll_frame(cx) {
                Poll::Ready(Some(Ok(frame))) => frame,
                Poll::Ready(Some(Err(error))) => {
                    return Poll::Ready(Some(Err(BodyError::Broken(error.into()))));
                }
                Poll::Ready(None) if this.shape != Shape::Whole && this.framing.arrived > 0 => {
                    let missing = this.framing.missing();
                    this.framing = Framing::default();
                    return Poll::Ready(Some(Err(BodyError::CutOff { missing })));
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
        (self.shape == Shape::Whole || self.framing.arrived == 0) && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::framing::PREFIX_BYTES;
    use super::*;
    use http_body_util::{BodyExt, StreamBody};
    use tokio::sync::mpsc::{Sender, channel};
    use tokio_stream::wrappers::ReceiverStream;

    const LONG: Duration = Duration::from_secs(600);
    static MAIL: Protocol = Protocol { name: "mail", methods: &[] };

    fn rejected(budget: &RequestBudget, reason: &'static str) -> u64 {
        budget.0.rejected.get(&of::INCOMING_REFUSED, &MAIL, reason)
    }

    fn message(bytes: usize) -> Vec<u8> {
        let mut framed = vec![0];
        framed.extend((bytes as u32).to_be_bytes());
        framed.resize(PREFIX_BYTES + bytes, 7);
        framed
    }

    type Sent = Result<Frame<Bytes>, std::io::Error>;

    fn pipe() -> (Sender<Sent>, StreamBody<ReceiverStream<Sent>>) {
        let (sender, receiver) = channel(8);
        (sender, StreamBody::new(ReceiverStream::new(receiver)))
    }

    async fn send(sender: &Sender<Sent>, bytes: &[u8]) {
        sender.send(Ok(Frame::data(Bytes::copy_from_slice(bytes)))).await.unwrap();
    }

    fn held(budget: &RequestBudget) -> usize {
        budget.incomplete().bytes
    }

    async fn bytes_of<B>(call: &mut RequestBody<B>) -> usize
    where
        B: Body<Data = Bytes> + Unpin,
        B::Error: Into<Box<dyn Error + Send + Sync>>,
    {
        call.frame().await.unwrap().unwrap().into_data().unwrap().len()
    }

    #[tokio::test]
    async fn over_the_budget_the_oldest_incomplete_request_is_rejected_and_complete_ones_use_none()
    {
        let budget = RequestBudget::new(100);
        let (one, first) = pipe();
        let (other, second) = pipe();
        let mut first = budget.of_call(&MAIL, first, LONG, MessageMax::Other, true);
        let mut second = budget.of_call(&MAIL, second, LONG, MessageMax::Other, true);
        send(&one, &message(500)).await;
        send(&one, &message(80)[..60]).await;
        assert_eq!(bytes_of(&mut first).await, PREFIX_BYTES + 500);
        assert_eq!(held(&budget), 0, "the message is complete");
        assert_eq!((bytes_of(&mut first).await, held(&budget)), (60, 60));
        send(&other, &message(80)[..50]).await;
        assert_eq!(bytes_of(&mut second).await, 50);
        assert_eq!(held(&budget), 50, "the older one uses nothing any more");
        let refused = first.frame().await.unwrap().unwrap_err();
        assert!(matches!(refused, BodyError::OverBudget { bytes_max: 100 }), "{refused}");
        assert_eq!(rejected(&budget, OVER_BUDGET), 1);
        send(&other, &message(80)[50..]).await;
        assert_eq!((bytes_of(&mut second).await, held(&budget)), (PREFIX_BYTES + 30, 0));
        send(&other, &message(300)[..101]).await;
        assert!(second.frame().await.unwrap().is_err(), "too much by itself");
        send(&one, &message(80)[..60]).await;
        drop((first, second));
        assert_eq!(held(&budget), 0, "what is gone holds nothing");
    }

    #[tokio::test]
    async fn bodies_are_passed_on_as_they_arrive_and_a_message_that_is_cut_off_is_an_error() {
        let all = [message(3), message(0), message(5_000), message(90), message(700)].concat();
        let cut_off = all.len() - 1;
        for piece in [1, 2, 7, 100, 4_999, 10_000] {
            let (sender, body) = pipe();
            let mut call =
                RequestBudget::default().of_call(&MAIL, body, LONG, MessageMax::Other, true);
            let sent = all[..cut_off].to_vec();
            tokio::spawn(async move {
                for part in sent.chunks(piece) {
                    send(&sender, part).await;
                }
            });
            let mut come = Vec::new();
            let broken = loop {
                match call.frame().await.unwrap() {
                    Ok(frame) => come.extend(frame.into_data().unwrap()),
                    Err(broken) => break broken,
                }
            };
            assert!(come == all[..cut_off], "in pieces of {piece}");
            assert!(matches!(broken, BodyError::CutOff { missing: 1 }), "{broken}");
            assert!(call.frame().await.is_none());
        }
    }

    #[tokio::test]
    async fn whoever_waits_for_more_hears_that_it_gave_way() {
        let budget = RequestBudget::new(100);
        let ((old, first), (young, second)) = (pipe(), pipe());
        let mut first = budget.of_request(&MAIL, first, LONG);
        send(&old, &[0; 90]).await;
        first.frame().await.unwrap().unwrap();
        let waiting = tokio::spawn(async move { first.frame().await });
        tokio::task::yield_now().await;
        let mut second = budget.of_request(&MAIL, second, LONG);
        send(&young, &[0; 50]).await;
        second.frame().await.unwrap().unwrap();
        let outcome = waiting.await.unwrap().unwrap();
        assert!(matches!(outcome, Err(BodyError::OverBudget { .. })));
    }

    #[tokio::test]
    async fn a_request_that_does_not_come_is_given_up_and_a_stream_may_rest_between_two() {
        let budget = RequestBudget::default();
        let soon = Duration::from_millis(1);
        let silent = |is_stream| {
            let (sender, body) = pipe();
            (sender, budget.of_call(&MAIL, body, soon, MessageMax::Other, is_stream))
        };
        let (_open, mut call) = silent(false);
        assert!(matches!(call.frame().await, Some(Err(BodyError::Late(_)))));
        let (open, mut call) = silent(true);
        send(&open, b"\0").await;
        assert_eq!(bytes_of(&mut call).await, 1);
        assert!(matches!(call.frame().await, Some(Err(BodyError::Late(_)))));
        assert_eq!(rejected(&budget, LATE), 2);
        drop(call);
        assert_eq!(held(&budget), 0);
        let (open, mut call) = silent(true);
        send(&open, &message(3)).await;
        call.frame().await.unwrap().unwrap();
        let rests = std::future::poll_fn(|cx| {
            Poll::Ready(Pin::new(&mut call).poll_frame(cx).is_pending() && call.until.is_none())
        });
        assert!(rests.await, "it waits without a time");
    }

    #[tokio::test]
    async fn a_message_is_refused_by_what_it_says_of_its_length() {
        for (bytes_max, word) in
            [(MessageMax::Set(9), "rpc.message_bytes_max"), (MessageMax::Fixed(9), "this method")]
        {
            let (sender, body) = pipe();
            let mut call = RequestBudget::default().of_call(&MAIL, body, LONG, bytes_max, true);
            send(&sender, &message(9)).await;
            call.frame().await.unwrap().unwrap();
            send(&sender, &message(10)[..PREFIX_BYTES]).await;
            let refused = call.frame().await.unwrap().unwrap_err();
            assert!(matches!(refused, BodyError::TooLarge { bytes: 10, .. }), "{refused}");
            assert!(refused.to_string().contains(word), "{refused}");
        }
    }
}
