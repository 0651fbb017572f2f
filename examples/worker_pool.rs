//! A fixed number of workers take jobs from one queue. While the queue is full, `submit` waits.

use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinSet;

/// Dropping it cancels all jobs.
struct WorkerPool<J> {
    jobs: Option<mpsc::Sender<J>>,
    _workers: JoinSet<()>,
}

#[derive(Debug, PartialEq)]
struct Closed;

impl<J: Send + 'static> WorkerPool<J> {
    /// Also returns the results, in the order in which they are ready. While nobody reads them, the workers wait.
    fn start<R: Send + 'static, F: Future<Output = R> + Send + 'static>(
        workers: usize,
        queue_length: usize,
        work: impl Fn(J) -> F + Clone + Send + 'static,
    ) -> (Self, mpsc::Receiver<R>) {
        let (jobs, queue) = mpsc::channel(queue_length);
        let (results, finished) = mpsc::channel(queue_length);
        let queue = Arc::new(Mutex::new(queue));
        let mut tasks = JoinSet::new();
        for _ in 0..workers {
            let queue = queue.clone();
            let results = results.clone();
            let work = work.clone();
            tasks.spawn(async move {
                while let Some(job) = next(&queue).await {
                    if results.send(work(job).await).await.is_err() {
                        break; // nobody wants results any more
                    }
                }
            });
        }
        (Self { jobs: Some(jobs), _workers: tasks }, finished)
    }

    async fn submit(&self, job: J) -> Result<(), Closed> {
        let jobs = self.jobs.as_ref().ok_or(Closed)?;
        jobs.send(job).await.map_err(|_| Closed)
    }

    /// Refuses new jobs. The results end after those of all jobs in the queue.
    fn close(&mut self) {
        self.jobs = None;
    }
}

/// Holds the lock only until there is a job, not while it is done.
async fn next<J>(queue: &Mutex<mpsc::Receiver<J>>) -> Option<J> {
    queue.lock().await.recv().await
}

async fn square(number: u64) -> u64 {
    tokio::time::sleep(Duration::from_millis(100)).await; // a slow server, say
    number * number
}

#[tokio::main]
async fn main() {
    let (mut pool, mut results) = WorkerPool::start(5, 100, square);
    for number in 1..=20 {
        assert_eq!(pool.submit(number).await, Ok(()));
    }
    pool.close();
    while let Some(square) = results.recv().await {
        println!("{square}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    #[tokio::test(start_paused = true)]
    async fn a_hundred_jobs_give_a_hundred_results_and_never_more_than_five_run() {
        static RUNNING: AtomicUsize = AtomicUsize::new(0);
        static MOST: AtomicUsize = AtomicUsize::new(0);
        let (mut pool, mut results) = WorkerPool::start(5, 100, async |number| {
            MOST.fetch_max(RUNNING.fetch_add(1, SeqCst) + 1, SeqCst);
            let square = square(number).await;
            RUNNING.fetch_sub(1, SeqCst);
            square
        });
        for number in 0..100 {
            pool.submit(number).await.unwrap();
        }
        pool.close();
        assert_eq!(pool.submit(100).await, Err(Closed));

        let mut squares = Vec::new();
        while let Some(square) = results.recv().await {
            squares.push(square);
        }
        squares.sort_unstable();
        assert_eq!(squares, (0..100).map(|number| number * number).collect::<Vec<u64>>());
        assert_eq!(MOST.load(SeqCst), 5);
    }

    #[tokio::test(start_paused = true)]
    async fn dropping_the_pool_cancels_its_jobs() {
        let (pool, mut results) = WorkerPool::start(1, 1, |()| std::future::pending::<()>());
        pool.submit(()).await.unwrap();
        drop(pool);
        assert_eq!(results.recv().await, None);
    }
}
