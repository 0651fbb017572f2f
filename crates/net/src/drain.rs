//! The one-time signal that starts the graceful shutdown of connections, also called the drain. Once the signal has
//! fired, connections close and long-lived streams end.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use tokio::sync::watch;

/// Starts the graceful shutdown of connections, either when `begin` is called or when this value is dropped.
#[derive(Debug)]
pub struct GracefulShutdownTrigger {
    begun: Arc<AtomicBool>,
    signal: watch::Sender<bool>,
}

impl GracefulShutdownTrigger {
    /// Starts the graceful shutdown of connections. The shutdown cannot be cancelled.
    pub fn begin(&self) {
        self.begun.store(true, Ordering::Release);
        self.signal.send_replace(true);
    }
}

impl Drop for GracefulShutdownTrigger {
    fn drop(&mut self) {
        self.begin();
    }
}

/// A signal that tells connections and streams whether graceful shutdown has begun.
#[derive(Debug, Clone)]
pub struct GracefulShutdownSignal {
    /// A copy of the signal for the hot path. Reading it is a single load, whereas the channel would take a lock.
    begun: Arc<AtomicBool>,
    signal: watch::Receiver<bool>,
}

impl GracefulShutdownSignal {
    /// Creates a connected pair: the switch that starts graceful shutdown, and the signal through which tasks see it.
    #[must_use]
    pub fn channel() -> (GracefulShutdownTrigger, Self) {
        let begun = Arc::new(AtomicBool::new(false));
        let (sender, signal) = watch::channel(false);
        (
            GracefulShutdownTrigger { begun: Arc::clone(&begun), signal: sender },
            Self { begun, signal },
        )
    }

    /// Returns whether graceful shutdown has begun.
    #[must_use]
    pub fn has_begun(&self) -> bool {
        self.begun.load(Ordering::Acquire)
    }

    /// Waits until graceful shutdown begins.
    pub async fn begun(mut self) {
        // An error means that the trigger was dropped, which also starts graceful shutdown.
        let _ = self.signal.wait_for(|begun| *begun).await;
    }

    /// Converts this signal into a poller, with which a manual `Future` implementation can check for shutdown.
    #[must_use]
    pub fn poller(self) -> GracefulShutdownPoller {
        GracefulShutdownPoller {
            signal: self.clone(),
            begun: Some(Box::pin(self.begun())),
            waker: None,
        }
    }
}

/// Lets a manual `Future` implementation check whether graceful shutdown has begun. It is used on the hot path, so it
/// registers a task's waker only once, and later polls cost one comparison.
pub struct GracefulShutdownPoller {
    signal: GracefulShutdownSignal,
    /// The future that waits for graceful shutdown to begin, or `None` once it has begun.
    begun: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    /// The waker that is registered with the `begun` future.
    waker: Option<Waker>,
}

impl GracefulShutdownPoller {
    /// Returns whether graceful shutdown has begun. If it has not, the calling task is woken when it begins.
    pub fn poll_begun(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(begun) = &mut self.begun else { return true };
        let registered = self.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker()));
        if registered && !self.signal.has_begun() {
            return false;
        }
        if begun.as_mut().poll(cx) == Poll::Ready(()) {
            self.begun = None;
            return true;
        }
        self.waker = Some(cx.waker().clone());
        false
    }
}

impl std::fmt::Debug for GracefulShutdownPoller {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GracefulShutdownPoller").field("begun", &self.begun.is_none()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;

    #[tokio::test(flavor = "current_thread")]
    #[allow(clippy::disallowed_methods, reason = "a task of a test")]
    async fn a_waiting_task_is_woken_by_the_drain_and_a_later_one_sees_it_at_once() {
        let (switch, drain) = GracefulShutdownSignal::channel();
        let mut poller = drain.clone().poller();
        let waiting = tokio::spawn(poll_fn(move |cx| {
            if poller.poll_begun(cx) { Poll::Ready(()) } else { Poll::Pending }
        }));
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished() && !drain.has_begun());
        switch.begin();
        waiting.await.unwrap();
        assert!(drain.has_begun());
        drain.begun().await;
    }

    #[tokio::test(flavor = "current_thread")]
    async fn a_dropped_switch_counts_as_a_drain() {
        let (switch, drain) = GracefulShutdownSignal::channel();
        drop(switch);
        assert!(drain.has_begun());
        drain.begun().await;
    }
}
