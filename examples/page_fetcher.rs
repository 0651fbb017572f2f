//! Fetches pages, several at a time, and gathers statistics. One task keeps the numbers, so they need no lock.

#![allow(clippy::disallowed_methods, reason = "plain tasks, outside a node")]

mod http;

use futures_util::{FutureExt, StreamExt, stream};
use std::error::Error;
use std::time::Duration;
use tokio::sync::mpsc::{self, error::SendError};
use tokio::task::{JoinError, JoinHandle};
use tokio_util::sync::CancellationToken;

#[derive(Debug, Default, PartialEq)]
struct Statistics {
    sizes: Vec<(String, usize)>,
    failures: usize,
}

struct Fetcher {
    paths: Option<mpsc::Sender<String>>,
    statistics: JoinHandle<Statistics>,
    stop: CancellationToken,
}

impl Fetcher {
    /// `get` is the client: it returns the page at a path, if it can. Cancelling `stop` ends all work.
    fn start<F: Future<Output = Option<String>> + Send + 'static>(
        at_once: usize,
        get: impl Fn(String) -> F + Send + 'static,
        stop: &CancellationToken,
    ) -> Self {
        let (paths, mut queue) = mpsc::channel(100);
        let stop = stop.child_token(); // `finish` may cancel it, but not what else its caller stops
        let stopped = stop.clone();
        let statistics = tokio::spawn(async move {
            let mut pages = stream::poll_fn(|context| queue.poll_recv(context))
                .map(move |path: String| get(path.clone()).map(|page| (path, page)))
                .buffer_unordered(at_once);
            let mut statistics = Statistics::default();
            while let Some(Some((path, page))) = stopped.run_until_cancelled(pages.next()).await {
                match page {
                    Some(page) => statistics.sizes.push((path, page.len())),
                    None => statistics.failures += 1,
                }
            }
            statistics
        });
        Self { paths: Some(paths), statistics, stop }
    }

    /// Waits while the queue is full. Fails if the fetcher is closed or cancelled.
    async fn add(&self, path: &str) -> Result<(), SendError<String>> {
        match &self.paths {
            Some(paths) if !self.stop.is_cancelled() => paths.send(path.to_owned()).await,
            _ => Err(SendError(path.to_owned())),
        }
    }

    /// Refuses new work.
    fn close(&mut self) {
        self.paths = None;
    }

    /// Waits for the work in hand. What takes longer than `patience` is cancelled.
    async fn finish(mut self, patience: Duration) -> Result<Statistics, JoinError> {
        self.close();
        tokio::select! {
            statistics = &mut self.statistics => return statistics,
            () = tokio::time::sleep(patience) => self.stop.cancel(),
        }
        self.statistics.await
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let server = http::serve(|path| if path == "/missing" { 404 } else { 200 }).await?;
    let get = move |path: String| async move { http::get(server, &path).await.ok() };
    let fetcher = Fetcher::start(4, get, &CancellationToken::new());
    for path in ["/", "/about", "/missing", "/contact"] {
        fetcher.add(path).await?;
    }
    println!("{:?}", fetcher.finish(Duration::from_secs(5)).await?);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A client without a network.
    async fn get(path: String) -> Option<String> {
        match path.as_str() {
            "/slow" => std::future::pending().await,
            "/missing" => None,
            _ => Some(path),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn all_pages_count_except_those_that_are_too_slow() {
        let mut fetcher = Fetcher::start(4, get, &CancellationToken::new());
        for path in ["/slow", "/a", "/missing", "/bc", "/missing"] {
            fetcher.add(path).await.unwrap();
        }
        fetcher.close();
        fetcher.add("/late").await.unwrap_err();
        let Statistics { sizes, failures } = fetcher.finish(Duration::from_secs(5)).await.unwrap();
        assert_eq!((sizes, failures), (vec![("/a".into(), 2), ("/bc".into(), 3)], 2));
    }

    #[tokio::test]
    async fn cancelling_ends_it() {
        let stop = CancellationToken::new();
        let fetcher = Fetcher::start(4, get, &stop);
        fetcher.add("/slow").await.unwrap();
        stop.cancel();
        fetcher.add("/late").await.unwrap_err();
        assert_eq!(fetcher.finish(Duration::MAX).await.unwrap(), Statistics::default());
    }
}
