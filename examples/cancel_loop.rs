//! Stops a task that loops. It looks for the signal between two turns, so no turn is left half done.

#![allow(clippy::disallowed_methods, reason = "plain tasks, outside a node")]

use std::time::Duration;
use tokio::time::{interval, sleep};
use tokio_util::sync::CancellationToken;

/// Does one turn every 100 ms, and returns how many there were.
async fn repeat(stop: CancellationToken, mut turn: impl AsyncFnMut()) -> u32 {
    let mut ticks = interval(Duration::from_millis(100));
    let mut turns = 0;
    while stop.run_until_cancelled(ticks.tick()).await.is_some() {
        turn().await;
        turns += 1;
    }
    turns
}

#[tokio::main]
async fn main() -> Result<(), tokio::task::JoinError> {
    let stop = CancellationToken::new();
    let task = tokio::spawn(repeat(stop.clone(), async || {
        println!("saving …");
        sleep(Duration::from_millis(50)).await;
        println!("saved");
    }));
    sleep(Duration::from_millis(320)).await;
    println!("stop");
    stop.cancel();
    println!("{} turns", task.await?);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_turn_in_progress_is_the_last_one_and_ends() {
        let stop = CancellationToken::new();
        let mut saved = 0;
        let turns = repeat(stop.clone(), async || {
            if saved == 2 {
                stop.cancel();
            }
            sleep(Duration::from_secs(1)).await;
            saved += 1;
        });
        assert_eq!(turns.await, 3);
        assert_eq!(saved, 3);
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_between_turns_ends_at_once() {
        let stop = CancellationToken::new();
        let task = tokio::spawn(repeat(stop.clone(), async || {}));
        sleep(Duration::from_millis(250)).await;
        stop.cancel();
        assert_eq!(task.await.unwrap(), 3);
    }
}
