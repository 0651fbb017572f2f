//! Closes gRPC connections that have had no calls for a while, because the number of connections to the port is
//! limited.

use duramen_net::connections::ConnectionActivityTracker;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Sleep, sleep};

/// Watches one connection for idleness.
#[derive(Debug)]
pub struct IdleConnectionTimer {
    slot: ConnectionActivityTracker,
    idle_timeout: Duration,
    grace: Duration,
    next_check: Pin<Box<Sleep>>,
    /// The number of calls that had begun at the last check.
    calls_started: u64,
    has_sent_goaway: bool,
}

/// The action to take on an idle connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IdleConnectionAction {
    /// Send GOAWAY, which asks the client to close the connection.
    SendGoaway,
    /// Close the connection, because the client has ignored the GOAWAY.
    Close,
}

impl IdleConnectionTimer {
    /// Starts watching a connection. Activity is checked once every `max`, so an idle connection is detected between
    /// `max` and twice `max` after its last call. The client then has the time `grace` to close the connection.
    pub fn new(slot: ConnectionActivityTracker, max: Duration, grace: Duration) -> Self {
        let next_check = Box::pin(sleep(max));
        Self {
            slot,
            idle_timeout: max,
            grace,
            next_check,
            calls_started: 0,
            has_sent_goaway: false,
        }
    }

    /// Polls for the next action. After `SendGoaway`, poll again to register the next wake-up. `Close` is final.
    pub fn poll_action(&mut self, cx: &mut Context<'_>) -> Poll<IdleConnectionAction> {
        loop {
            ready!(self.next_check.as_mut().poll(cx));
            let begun = self.slot.calls_started();
            let is_used = begun != self.calls_started || self.slot.is_in_use();
            self.calls_started = begun;
            // Close only once the connection is unused, so that calls sent before the client saw GOAWAY can finish.
            if !is_used && self.has_sent_goaway {
                return Poll::Ready(IdleConnectionAction::Close);
            }
            let asks_to_close = !is_used;
            self.has_sent_goaway |= asks_to_close;
            self.next_check.set(sleep(if self.has_sent_goaway {
                self.grace
            } else {
                self.idle_timeout
            }));
            if asks_to_close {
                return Poll::Ready(IdleConnectionAction::SendGoaway);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;

    const SHORT: Duration = Duration::from_millis(20);
    const LONG: Duration = Duration::from_secs(3_600);

    fn idle(max: Duration, grace: Duration) -> (IdleConnectionTimer, ConnectionActivityTracker) {
        let slot = ConnectionActivityTracker::default();
        (IdleConnectionTimer::new(slot.clone(), max, grace), slot)
    }

    async fn action(idle: &mut IdleConnectionTimer) -> IdleConnectionAction {
        poll_fn(|cx| idle.poll_action(cx)).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_without_calls_is_asked_to_close_and_then_closed() {
        let (mut idle, _slot) = idle(SHORT, SHORT);
        assert_eq!(action(&mut idle).await, IdleConnectionAction::SendGoaway);
        assert_eq!(action(&mut idle).await, IdleConnectionAction::Close);
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_with_a_call_that_is_open_or_was_is_not_idle() {
        let (mut idle, slot) = idle(SHORT, LONG);
        for _ in 0..3 {
            let open = slot.call();
            assert!(tokio::time::timeout(5 * SHORT, action(&mut idle)).await.is_err());
            drop(open);
        }
        // A call that began and ended since the last check keeps the connection open until the next check.
        drop(slot.call());
        idle.next_check.set(sleep(Duration::ZERO));
        assert!(tokio::time::timeout(SHORT / 2, action(&mut idle)).await.is_err());
        assert_eq!(action(&mut idle).await, IdleConnectionAction::SendGoaway);
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_crosses_the_request_to_close_keeps_its_connection_open() {
        let (mut idle, slot) = idle(SHORT, SHORT);
        let mut open = None;
        assert_eq!(action(&mut idle).await, IdleConnectionAction::SendGoaway);
        open.replace(slot.call());
        assert!(tokio::time::timeout(5 * SHORT, action(&mut idle)).await.is_err());
        drop(open);
        assert_eq!(action(&mut idle).await, IdleConnectionAction::Close);
    }
}
