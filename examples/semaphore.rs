//! At most three callers use something at a time. The others wait for their turn, but not for ever.

use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

const PATIENCE: Duration = Duration::from_millis(500);

#[derive(Debug, PartialEq)]
struct Busy;

/// Prints on one of the printers. The permit goes back when it is dropped, also after an error or a cancellation.
async fn print(printers: &Semaphore, page: u32) -> Result<(), Busy> {
    let Ok(Ok(_permit)) = timeout(PATIENCE, printers.acquire()).await else { return Err(Busy) };
    println!("page {page}, {} printers are free", printers.available_permits());
    sleep(Duration::from_millis(200)).await;
    Ok(())
}

#[tokio::main]
async fn main() {
    let printers = Semaphore::new(3);
    let pages = futures_util::future::join_all((1..=12).map(|page| print(&printers, page))).await;
    println!("{} pages gave up", pages.iter().filter(|result| result.is_err()).count());
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::poll;
    use std::pin::pin;

    #[tokio::test(start_paused = true)]
    async fn the_fourth_waits_until_one_of_three_is_free() {
        let printers = Semaphore::new(3);
        let mut permits: Vec<_> = (0..3).map(|_| printers.try_acquire().unwrap()).collect();
        assert!(printers.try_acquire().is_err());
        let mut fourth = pin!(print(&printers, 4));
        assert!(poll!(fourth.as_mut()).is_pending());
        permits.pop();
        assert_eq!(fourth.await, Ok(()));
        assert_eq!(printers.available_permits(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_that_gives_up_takes_no_permit() {
        let printers = Semaphore::new(1);
        let permit = printers.try_acquire().unwrap();
        assert_eq!(print(&printers, 1).await, Err(Busy));
        drop(permit);
        assert_eq!(printers.available_permits(), 1);
    }
}
