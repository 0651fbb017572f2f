//! Ends the waits for a thread that hangs. Such a thread runs no destructors, so its reply channels never close.

use crate::waker_slab::WakerSlab;
use parking_lot::Mutex;
use std::cell::OnceCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Waker};

// The states of a signal.
const RESPONSIVE: u8 = 0;
const PROBED: u8 = 1;
const HUNG: u8 = 2;
const GONE: u8 = 3;

thread_local! {
    static CURRENT: OnceCell<Arc<HangSignal>> = const { OnceCell::new() };
}

/// Tells other threads whether one thread hangs.
#[derive(Debug, Default)]
pub struct HangSignal {
    state: AtomicU8,
    waiters: Mutex<WakerSlab>,
}

impl HangSignal {
    /// Returns the calling thread's signal, if it has one.
    pub fn current() -> Option<Arc<Self>> {
        CURRENT.with(|current| current.get().cloned())
    }

    /// Makes this the calling thread's signal.
    ///
    /// # Panics
    /// Panics if the thread already has one.
    pub fn attach(self: Arc<Self>) {
        CURRENT.with(|current| current.set(self)).expect("a new thread has no signal yet");
    }

    /// Returns whether the thread hangs or is gone. To the thread itself, it never does.
    pub fn is_raised(&self) -> bool {
        self.state.load(Ordering::Acquire) >= HUNG && !self.is_current()
    }

    /// Notes that the thread is being asked to call [`HangSignal::respond`]. Returns `false` if it still owes that call.
    pub fn begin_probe(&self) -> bool {
        self.transition(RESPONSIVE, PROBED)
    }

    /// Completes a probe, and lowers the signal unless the thread is gone.
    pub fn respond(&self) {
        if !self.transition(PROBED, RESPONSIVE) {
            self.transition(HUNG, RESPONSIVE);
        }
    }

    /// Raises the signal, unless the thread has responded to the probe meanwhile.
    pub fn mark_hung(&self) {
        if self.transition(PROBED, HUNG) {
            self.wake_all();
        }
    }

    /// Raises the signal for good.
    pub fn mark_gone(&self) {
        self.state.store(GONE, Ordering::Release);
        self.wake_all();
    }

    fn transition(&self, from: u8, to: u8) -> bool {
        self.state.compare_exchange(from, to, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }

    fn wake_all(&self) {
        let wakers = self.waiters.lock().take_all();
        wakers.into_iter().for_each(Waker::wake);
    }

    fn is_current(&self) -> bool {
        CURRENT.with(|current| current.get().is_some_and(|it| std::ptr::eq(Arc::as_ptr(it), self)))
    }
}

/// One request's subscription to a [`HangSignal`]. It takes a lock only if it has to wait for another thread.
#[derive(Debug, Default)]
pub struct HangWatch {
    signal: Option<Arc<HangSignal>>,
    waker_key: Option<usize>,
}

impl HangWatch {
    pub fn new(signal: Option<&Arc<HangSignal>>) -> Self {
        Self { signal: signal.filter(|signal| !signal.is_current()).cloned(), waker_key: None }
    }

    /// Waits for a reply. Returns `None` if its channel closes or the thread hangs, so the outcome is then unknown.
    pub async fn receive<T, E>(
        mut self,
        mut reply: impl Future<Output = Result<T, E>> + Unpin,
    ) -> Option<T> {
        poll_fn(|cx| self.poll_receive(&mut reply, cx)).await
    }

    /// The polling form of [`HangWatch::receive`].
    pub fn poll_receive<T, E>(
        &mut self,
        reply: &mut (impl Future<Output = Result<T, E>> + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<Option<T>> {
        if let Poll::Ready(received) = Pin::new(reply).poll(cx) {
            return Poll::Ready(received.ok());
        }
        let Some(signal) = &self.signal else { return Poll::Pending };
        // Register before the check, so that no wake-up is lost.
        self.waker_key = Some(signal.waiters.lock().put(self.waker_key, cx.waker()));
        if signal.is_raised() { Poll::Ready(None) } else { Poll::Pending }
    }
}

impl Drop for HangWatch {
    fn drop(&mut self) {
        if let (Some(signal), Some(key)) = (&self.signal, self.waker_key) {
            signal.waiters.lock().remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verdict_that_comes_after_the_response_is_ignored() {
        let signal = HangSignal::default();
        assert!(signal.begin_probe());
        signal.respond();
        signal.mark_hung();
        assert!(!signal.is_raised());
    }

    #[test]
    fn a_thread_that_resumes_lowers_its_signal_unless_it_was_abandoned() {
        let signal = HangSignal::default();
        assert!(signal.begin_probe());
        signal.mark_hung();
        assert!(signal.is_raised());
        signal.respond();
        assert!(!signal.is_raised());
        signal.mark_gone();
        signal.respond();
        assert!(signal.is_raised());
    }
}
