//! Tests of reading request bodies. The tests supply each body through a channel.

use super::framing::PREFIX_BYTES;
use super::*;
use bytes::Bytes;
use http_body::{Body, Frame};
use http_body_util::{BodyExt, StreamBody};
use tokio::sync::mpsc::{Sender, channel};
use tokio_stream::wrappers::ReceiverStream;

const LONG: Duration = Duration::from_secs(600);
const AMPLE_BYTES: usize = 1 << 20;
static MAIL: Protocol = Protocol { name: "mail", methods: &[] };

fn rejected(budget: &BodyMemoryBudget, reason: &'static str) -> u64 {
    budget.0.rejected.get(&metric::INCOMING_REFUSED, &MAIL, reason)
}

fn message(bytes: usize) -> Vec<u8> {
    let mut framed = vec![0];
    framed.extend((bytes as u32).to_be_bytes());
    framed.resize(PREFIX_BYTES + bytes, 7);
    framed
}

type BodyFrameResult = Result<Frame<Bytes>, std::io::Error>;

fn pipe() -> (Sender<BodyFrameResult>, StreamBody<ReceiverStream<BodyFrameResult>>) {
    let (sender, receiver) = channel(8);
    (sender, StreamBody::new(ReceiverStream::new(receiver)))
}

async fn send(sender: &Sender<BodyFrameResult>, bytes: &[u8]) {
    sender.send(Ok(Frame::data(Bytes::copy_from_slice(bytes)))).await.unwrap();
}

fn held(budget: &BodyMemoryBudget) -> usize {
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
async fn over_the_budget_the_oldest_incomplete_request_is_rejected_and_complete_ones_use_none() {
    let budget = BodyMemoryBudget::new(100);
    let (one, first) = pipe();
    let (other, second) = pipe();
    let mut first = budget.of_call(&MAIL, first, LONG, MessageSizeLimit::Other, true);
    let mut second = budget.of_call(&MAIL, second, LONG, MessageSizeLimit::Other, true);
    send(&one, &message(500)).await;
    send(&one, &message(80)[..60]).await;
    assert_eq!(bytes_of(&mut first).await, PREFIX_BYTES + 500);
    assert_eq!(held(&budget), 0, "the message is complete");
    assert_eq!((bytes_of(&mut first).await, held(&budget)), (60, 60));
    send(&other, &message(80)[..50]).await;
    assert_eq!(bytes_of(&mut second).await, 50);
    assert_eq!(held(&budget), 50, "the older one uses nothing any more");
    let refused = first.frame().await.unwrap().unwrap_err();
    assert!(matches!(refused, RequestBodyReadError::OverBudget { bytes_max: 100 }), "{refused}");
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
#[allow(clippy::disallowed_methods, reason = "a task of a test")]
async fn bodies_are_passed_on_as_they_arrive_and_a_message_that_is_cut_off_is_an_error() {
    let all = [message(3), message(0), message(5_000), message(90), message(700)].concat();
    let cut_off = all.len() - 1;
    for piece in [1, 2, 7, 100, 4_999, 10_000] {
        let (sender, body) = pipe();
        let mut call = BodyMemoryBudget::new(AMPLE_BYTES).of_call(
            &MAIL,
            body,
            LONG,
            MessageSizeLimit::Other,
            true,
        );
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
        assert!(matches!(broken, RequestBodyReadError::Truncated { missing: 1 }), "{broken}");
        assert!(call.frame().await.is_none());
    }
}

#[tokio::test]
#[allow(clippy::disallowed_methods, reason = "a task of a test")]
async fn a_waiting_request_is_woken_when_it_is_rejected_for_the_budget() {
    let budget = BodyMemoryBudget::new(100);
    let (old, first) = pipe();
    let (young, second) = pipe();
    let mut first = budget.of_request(&MAIL, first, LONG);
    send(&old, &[0; 90]).await;
    first.frame().await.unwrap().unwrap();
    let waiting = tokio::spawn(async move { first.frame().await });
    tokio::task::yield_now().await;
    let mut second = budget.of_request(&MAIL, second, LONG);
    send(&young, &[0; 50]).await;
    second.frame().await.unwrap().unwrap();
    let outcome = waiting.await.unwrap().unwrap();
    assert!(matches!(outcome, Err(RequestBodyReadError::OverBudget { .. })));
}

#[tokio::test]
async fn a_request_that_does_not_come_is_given_up_and_a_stream_may_rest_between_two() {
    let budget = BodyMemoryBudget::new(AMPLE_BYTES);
    let soon = Duration::from_millis(1);
    let silent = |is_stream| {
        let (sender, body) = pipe();
        (sender, budget.of_call(&MAIL, body, soon, MessageSizeLimit::Other, is_stream))
    };
    let (_open, mut call) = silent(false);
    assert!(matches!(call.frame().await, Some(Err(RequestBodyReadError::TimedOut(_)))));
    let (open, mut call) = silent(true);
    send(&open, b"\0").await;
    assert_eq!(bytes_of(&mut call).await, 1);
    assert!(matches!(call.frame().await, Some(Err(RequestBodyReadError::TimedOut(_)))));
    assert_eq!(rejected(&budget, LATE), 2);
    drop(call);
    assert_eq!(held(&budget), 0);
    let (open, mut call) = silent(true);
    send(&open, &message(3)).await;
    call.frame().await.unwrap().unwrap();
    let rests = std::future::poll_fn(|cx| {
        Poll::Ready(Pin::new(&mut call).poll_frame(cx).is_pending() && call.deadline.is_none())
    });
    assert!(rests.await, "it waits without a time");
}

#[tokio::test]
async fn a_message_is_refused_by_what_it_says_of_its_length() {
    for (bytes_max, word) in [
        (MessageSizeLimit::Configured(9), "rpc.message_bytes_max"),
        (MessageSizeLimit::Fixed(9), "this method"),
    ] {
        let (sender, body) = pipe();
        let mut call =
            BodyMemoryBudget::new(AMPLE_BYTES).of_call(&MAIL, body, LONG, bytes_max, true);
        send(&sender, &message(9)).await;
        call.frame().await.unwrap().unwrap();
        send(&sender, &message(10)[..PREFIX_BYTES]).await;
        let refused = call.frame().await.unwrap().unwrap_err();
        assert!(matches!(refused, RequestBodyReadError::TooLarge { bytes: 10, .. }), "{refused}");
        assert!(refused.to_string().contains(word), "{refused}");
    }
}
