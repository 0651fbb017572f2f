//! Runs the requests whose cost grows with the cluster on blocking threads.
//!
//! The HTTP port shares the control thread with the controller, and on a small node with the group coordinators. With
//! thousands of partitions, one such request would delay them for hundreds of milliseconds.

use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use tokio::sync::{Notify, Semaphore};

/// The maximum number of requests that one [`RequestOffloader`] computes at the same time.
const THREADS_MAX: usize = 2;

pub(super) struct RequestOffloader {
    threads: Arc<Semaphore>,
}

impl RequestOffloader {
    pub fn new() -> Self {
        Self { threads: Arc::new(Semaphore::new(THREADS_MAX)) }
    }

    /// Runs `request` to completion, polling it only on blocking threads. It occupies no thread while it waits, so a
    /// slow client or peer delays no other request.
    pub async fn run<T: Send + 'static>(&self, mut request: BoxFuture<'static, T>) -> T {
        let wakeup = Arc::new(Wakeup(Notify::new()));
        loop {
            let permit = Arc::clone(&self.threads).acquire_owned().await;
            let waker = Waker::from(Arc::clone(&wakeup));
            let polling = tokio::task::spawn_blocking(move || {
                // The thread holds the permit, because it keeps working if the client disconnects.
                let _permit = permit;
                let poll = request.as_mut().poll(&mut Context::from_waker(&waker));
                (poll, request)
            });
            request = match polling.await {
                Ok((Poll::Ready(response), _)) => return response,
                Ok((Poll::Pending, unfinished)) => unfinished,
                Err(error) => std::panic::resume_unwind(error.into_panic()),
            };
            wakeup.0.notified().await;
        }
    }
}

struct Wakeup(Notify);

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use futures_util::future::join_all;
    use tokio::sync::Barrier;

    #[tokio::test]
    async fn requests_run_on_other_threads_and_occupy_none_while_they_wait() {
        let offloader = RequestOffloader::new();
        let all_begun = Arc::new(Barrier::new(THREADS_MAX + 1));
        let requests = (0..=THREADS_MAX).map(|_| {
            let all_begun = Arc::clone(&all_begun);
            let request = async move {
                all_begun.wait().await;
                std::thread::current().id()
            };
            offloader.run(request.boxed())
        });
        assert!(!join_all(requests).await.contains(&std::thread::current().id()));
    }
}
