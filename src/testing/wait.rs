//! Helpers that let tests wait for conditions and futures instead of sleeping for a fixed time.

use duramen_model::{Clock, SystemClock};
use std::fmt::Debug;
use std::future::Future;
use std::pin::pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;
use std::time::Duration;

/// The default time that a test waits for a condition. It is far longer than operations should take, because test
/// machines can be slow.
pub const PATIENCE: Duration = Duration::from_secs(30);
/// The shortest pause between two checks of a condition. The pause grows to an eighth of the time waited so far, so
/// that a short wait ends promptly and a long one leaves the CPU to the nodes, even if each check starts a process.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// The longest pause between two checks of a condition.
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// Blocks and polls until the condition holds.
///
/// # Panics
/// Panics after 30 seconds, with a message that contains `what`.
pub fn until(what: &str, mut holds: impl FnMut() -> bool) {
    until_or(PATIENCE, || holds().then_some(()), || what.to_owned());
}

/// Blocks the calling thread and retries `attempt` until it succeeds. Returns the value of the successful attempt.
///
/// # Panics
/// Panics like [`until`], with a message that also contains the last error.
pub fn until_ok<T, E: Debug>(what: &str, mut attempt: impl FnMut() -> Result<T, E>) -> T {
    let deadline = Deadline::after(PATIENCE);
    loop {
        match attempt() {
            Ok(found) => return found,
            Err(error) => deadline.assert_not_passed(what, &error),
        }
        std::thread::sleep(deadline.pause());
    }
}

/// Like [`until`], but asynchronous, so that other tasks of the tokio runtime keep running.
pub async fn until_async(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    until_ok_async(what, async || holds().await.then_some(()).ok_or(false)).await;
}

/// Like [`until_ok`], but asynchronous, so that other tasks of the tokio runtime keep running.
pub async fn until_ok_async<T, E: Debug>(
    what: &str,
    mut attempt: impl AsyncFnMut() -> Result<T, E>,
) -> T {
    let deadline = Deadline::after(PATIENCE);
    loop {
        match attempt().await {
            Ok(found) => return found,
            Err(error) => deadline.assert_not_passed(what, &error),
        }
        tokio::time::sleep(deadline.pause()).await;
    }
}

struct Deadline {
    clock: SystemClock,
    started_at: Duration,
    timeout: Duration,
}

impl Deadline {
    fn after(timeout: Duration) -> Self {
        let clock = SystemClock::new();
        Self { started_at: clock.monotonic(), clock, timeout }
    }

    fn pause(&self) -> Duration {
        ((self.clock.monotonic() - self.started_at) / 8).clamp(PAUSE_MIN, PAUSE_MAX)
    }

    fn has_passed(&self) -> bool {
        self.clock.monotonic() - self.started_at >= self.timeout
    }

    fn assert_not_passed(&self, what: &str, last: &dyn Debug) {
        let timeout = self.timeout;
        assert!(!self.has_passed(), "waited for {timeout:?} in vain: {what}; last: {last:?}");
    }
}

/// Like [`until`], but waits for a value. On timeout, `seen` provides the panic message.
pub(super) fn until_or<T>(
    timeout: Duration,
    mut find: impl FnMut() -> Option<T>,
    seen: impl FnOnce() -> String,
) -> T {
    match eventually(timeout, &mut find) {
        Some(found) => found,
        None => panic!("waited for {timeout:?} in vain: {}", seen()),
    }
}

/// Like [`until`], but waits for a value and takes a timeout. Returns `None` if the timeout expires.
pub fn eventually<T>(timeout: Duration, mut find: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Deadline::after(timeout);
    loop {
        if let Some(found) = find() {
            return Some(found);
        }
        if deadline.has_passed() {
            return None;
        }
        std::thread::sleep(deadline.pause());
    }
}

/// Returns the runtime that drives the sockets and timers of test clients, for [`block_on`].
pub fn runtime() -> tokio::runtime::Handle {
    static RUNTIME: LazyLock<tokio::runtime::Handle> = LazyLock::new(|| {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a test process can have a runtime");
        let handle = runtime.handle().clone();
        std::thread::Builder::new()
            .name("test-clients".into())
            .spawn(move || runtime.block_on(std::future::pending::<()>()))
            .expect("a test process can have a thread");
        handle
    });
    RUNTIME.clone()
}

struct UnparkingWaker(Thread);

impl Wake for UnparkingWaker {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Runs a future to completion on the calling thread, using the sockets and timers of [`runtime`]. Unlike a runtime's
/// own `block_on`, this also works inside another runtime.
pub fn block_on<F: Future>(future: F) -> F::Output {
    let runtime = runtime();
    let _entered = runtime.enter();
    let waker = Waker::from(Arc::new(UnparkingWaker(std::thread::current())));
    let mut context = Context::from_waker(&waker);
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut context) {
            return output;
        }
        std::thread::park();
    }
}
