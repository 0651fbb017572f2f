//! The two ends of a request's reply channel.

use super::shard::thread_is_abandoned;
use super::slot::{InFlightRequests, Permit};
use super::{ActorPath, Admission, AskError};
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::oneshot;

/// The sending end of a reply channel, which holds the request's permit. Dropping it without replying releases the
/// permit, and the caller gets [`AskError::Died`].
#[must_use = "a dropped reply reports an unknown outcome to the caller"]
pub struct Reply<R> {
    sender: oneshot::Sender<R>,
    permit: Permit,
}

impl<R> Reply<R> {
    pub(super) fn new(permit: Permit, path: ActorPath) -> (Self, Pending<R>) {
        let account = Arc::clone(permit.account());
        let (sender, receiver) = oneshot::channel();
        (Self { sender, permit }, Pending { path, account, receiver, waker_key: None })
    }

    /// Creates a reply channel that no admission limit applies to, for tests and for calls within one actor.
    pub fn detached(path: ActorPath) -> (Self, Pending<R>) {
        let unlimited = Admission { messages_max: usize::MAX, bytes_max: usize::MAX };
        let permit =
            InFlightRequests::open().admit(0, unlimited).expect("an unlimited account has room");
        Self::new(permit, path)
    }

    /// Sends the reply. It is not an error if the caller has stopped waiting.
    pub fn send(self, response: R) {
        if !thread_is_abandoned() {
            // The caller may have stopped waiting, but the work is done regardless.
            drop(self.sender.send(response));
        }
    }

    /// Returns whether the caller is still waiting. If not, the work may be skipped.
    pub fn is_awaited(&self) -> bool {
        !self.sender.is_closed()
    }

    /// Returns the number of bytes that the request counts towards the actor's admission limit.
    pub fn bytes(&self) -> usize {
        self.permit.bytes()
    }
}

impl<R> fmt::Debug for Reply<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reply")
    }
}

/// A future that waits for a reply, without a timeout. It resolves to [`AskError::Died`] if the actor dies, or its
/// thread is abandoned, before it replies.
#[must_use = "the reply is lost unless this future is awaited"]
pub struct Pending<R> {
    path: ActorPath,
    account: Arc<InFlightRequests>,
    receiver: oneshot::Receiver<R>,
    waker_key: Option<usize>,
}

impl<R> Pending<R> {
    /// Returns the path of the actor that is expected to reply.
    pub fn path(&self) -> &ActorPath {
        &self.path
    }
}

impl<R> Future for Pending<R> {
    type Output = Result<R, AskError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        if let Poll::Ready(response) = Pin::new(&mut self.receiver).poll(cx) {
            return Poll::Ready(response.map_err(|_| AskError::Died { path: self.path.clone() }));
        }
        // Register the waker before checking the flag. `InFlightRequests::end` sets the flag before it takes the wakers,
        // so no wake-up is lost.
        self.waker_key = Some(self.account.wait(self.waker_key, cx.waker()));
        if self.account.has_ended() {
            return Poll::Ready(Err(AskError::Died { path: self.path.clone() }));
        }
        Poll::Pending
    }
}

impl<R> Drop for Pending<R> {
    fn drop(&mut self) {
        if let Some(key) = self.waker_key {
            self.account.forget(key);
        }
    }
}

impl<R> fmt::Debug for Pending<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Pending({})", self.path)
    }
}
