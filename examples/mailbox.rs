//! A task that owns its state. Others send it requests, so the state needs no lock.

#![allow(clippy::disallowed_methods, reason = "plain tasks, outside a node")]

use std::collections::BTreeMap;
use std::error::Error;
use tokio::sync::{mpsc, oneshot};

enum Request {
    Add { item: &'static str, count: u32 },
    Count { item: &'static str, answer: oneshot::Sender<u32> },
}

/// Ends when the last sender of requests is dropped.
async fn stock(mut requests: mpsc::Receiver<Request>) {
    let mut counts = BTreeMap::new();
    while let Some(request) = requests.recv().await {
        match request {
            Request::Add { item, count } => *counts.entry(item).or_default() += count,
            Request::Count { item, answer } => {
                // An error means that nobody waits for the answer any more.
                let _ = answer.send(counts.get(item).copied().unwrap_or_default());
            }
        }
    }
}

async fn count(stock: &mpsc::Sender<Request>, item: &'static str) -> Result<u32, Box<dyn Error>> {
    let (answer, answered) = oneshot::channel();
    stock.send(Request::Count { item, answer }).await?;
    Ok(answered.await?)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let (requests, mailbox) = mpsc::channel(16);
    let task = tokio::spawn(stock(mailbox));
    requests.send(Request::Add { item: "apples", count: 3 }).await?;
    requests.send(Request::Add { item: "apples", count: 4 }).await?;
    println!("{} apples", count(&requests, "apples").await?);
    drop(requests);
    Ok(task.await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn no_update_is_lost_and_the_task_ends_with_its_last_sender() {
        let (requests, mailbox) = mpsc::channel(1);
        let task = tokio::spawn(stock(mailbox));
        let add = async || requests.send(Request::Add { item: "apples", count: 1 }).await.unwrap();
        futures_util::future::join_all((0..100).map(|_| add())).await;
        assert_eq!(count(&requests, "apples").await.unwrap(), 100);
        assert_eq!(count(&requests, "pears").await.unwrap(), 0);
        drop(requests);
        task.await.unwrap();
    }
}
