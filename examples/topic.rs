//! Publishes events within a process. A topic keeps the newest ones; a subscriber that is too slow misses the others,
//! and never holds up the publisher.

#![allow(clippy::disallowed_methods, reason = "plain tasks, outside a node")]

use futures_util::future::join_all;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

#[derive(Debug, Clone)]
struct Event {
    number: u64,
    at: Instant,
    text: String,
}

#[derive(Default)]
struct Events {
    kept: VecDeque<Event>,
    published: u64,
}

/// Dropping it ends all subscriptions, after the events that it still keeps.
struct Topic {
    events: watch::Sender<Events>,
    kept_max: usize,
}

impl Topic {
    fn new(kept_max: usize) -> Self {
        Self { events: watch::Sender::default(), kept_max }
    }

    fn publish(&self, text: impl Into<String>) {
        self.events.send_modify(|events| {
            let event = Event { number: events.published, at: Instant::now(), text: text.into() };
            events.kept.push_back(event);
            events.published += 1;
            if events.kept.len() > self.kept_max {
                events.kept.pop_front();
            }
        });
    }

    /// Receives what is published from now on.
    fn subscribe(&self) -> Subscription {
        let events = self.events.subscribe();
        let next = events.borrow().published;
        Subscription { events, next }
    }
}

struct Subscription {
    events: watch::Receiver<Events>,
    next: u64,
}

impl Subscription {
    /// Waits for the next event that the topic still keeps. A gap in the numbers tells how many were missed.
    async fn next(&mut self) -> Option<Event> {
        let events = self.events.wait_for(|events| events.published > self.next).await.ok()?;
        let event = events.kept.iter().find(|event| event.number >= self.next)?.clone();
        self.next = event.number + 1;
        Some(event)
    }
}

#[tokio::main]
async fn main() {
    let topic = Topic::new(3);
    let started = Instant::now();
    let readers = [("fast", 0), ("slow", 250)].map(|(name, pause)| {
        let mut events = topic.subscribe();
        tokio::spawn(async move {
            while let Some(event) = events.next().await {
                println!("{name}: {} of {:.0?}", event.text, event.at - started);
                sleep(Duration::from_millis(pause)).await;
            }
        })
    });
    for number in 1..=10 {
        topic.publish(format!("event {number}"));
        sleep(Duration::from_millis(50)).await;
    }
    drop(topic);
    join_all(readers).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_slow_subscriber_gets_the_newest_hundred_in_order_and_then_the_end() {
        let topic = Topic::new(100);
        topic.publish("before");
        let mut slow = topic.subscribe();
        drop(topic.subscribe());
        for number in 1..=250 {
            topic.publish(number.to_string());
        }
        drop(topic);
        for number in 151..=250 {
            assert_eq!(slow.next().await.unwrap().text, number.to_string());
        }
        assert!(slow.next().await.is_none());
    }

    #[tokio::test]
    async fn an_event_wakes_all_subscribers() {
        let topic = Topic::new(100);
        let mut subscriptions = [topic.subscribe(), topic.subscribe()];
        let waiting = join_all(subscriptions.iter_mut().map(Subscription::next));
        let (events, ()) = tokio::join!(waiting, async { topic.publish("hello") });
        assert!(events.into_iter().all(|event| event.unwrap().text == "hello"));
    }
}
