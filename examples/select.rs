//! Waits for whichever comes first: a message from one of several channels, a time limit, or the end.

#![allow(clippy::disallowed_methods, reason = "plain tasks, outside a node")]

use std::time::Duration;
use tokio::sync::mpsc::{self, Receiver};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

const PATIENCE: Duration = Duration::from_millis(300);

#[derive(Debug, PartialEq)]
enum Event {
    Order(u32),
    Payment(u32),
    Silence,
    Stopped,
}

/// Takes a message from one channel and none from the other. A channel that is closed is left out.
async fn next(
    orders: &mut Receiver<u32>,
    payments: &mut Receiver<u32>,
    stop: &CancellationToken,
) -> Event {
    tokio::select! {
        biased; // looks from top to bottom, so a flood of orders cannot hide the stop
        () = stop.cancelled() => Event::Stopped,
        Some(payment) = payments.recv() => Event::Payment(payment),
        Some(order) = orders.recv() => Event::Order(order),
        () = sleep(PATIENCE) => Event::Silence,
    }
}

#[tokio::main]
async fn main() {
    let (order, mut orders) = mpsc::channel(8);
    let (payment, mut payments) = mpsc::channel(8);
    let stop = CancellationToken::new();
    let stopper = stop.clone();
    tokio::spawn(async move {
        let _ = order.send(1).await;
        sleep(PATIENCE / 2).await;
        let _ = payment.send(1).await;
        sleep(PATIENCE * 3 / 2).await;
        stopper.cancel();
    });
    loop {
        let event = next(&mut orders, &mut payments, &stop).await;
        println!("{event:?}");
        if event == Event::Stopped {
            break;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_message_arrives_once_and_a_closed_channel_does_not_hide_the_other() {
        let (order, mut orders) = mpsc::channel(8);
        let (payment, mut payments) = mpsc::channel(8);
        let stop = CancellationToken::new();
        order.send(1).await.unwrap();
        payment.send(2).await.unwrap();
        drop(payment);
        assert_eq!(next(&mut orders, &mut payments, &stop).await, Event::Payment(2));
        assert_eq!(next(&mut orders, &mut payments, &stop).await, Event::Order(1));
        assert_eq!(next(&mut orders, &mut payments, &stop).await, Event::Silence);
        order.send(3).await.unwrap();
        stop.cancel();
        assert_eq!(next(&mut orders, &mut payments, &stop).await, Event::Stopped);
        assert_eq!(orders.recv().await, Some(3), "still there");
    }
}
