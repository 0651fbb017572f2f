//! Paces bulk transfers, so that they leave room for live traffic.
//!
//! A *copy* brings a new or lagging replica up to date, with log entries or cold files. Both count against the node's
//! rate limit (`rate.rs`). The replicator lets copied entries yield to live ones. Cold files travel on other connections,
//! so they have a window of their own for each peer (`window.rs`). Backups use only a rate limit.

mod rate;
mod window;

pub use rate::{ByteRateLimiter, RateDebt};

use duramen_model::NodeId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use window::{CopyAdmission, CopyWindow};

/// Paces all copies of one node.
#[derive(Debug, Default)]
pub struct CopyPacer {
    limiter: Arc<ByteRateLimiter>,
    peers: Mutex<BTreeMap<NodeId, Arc<PeerCopyPacer>>>,
}

impl CopyPacer {
    /// Returns the rate limit that all copies share.
    pub fn limiter(&self) -> &Arc<ByteRateLimiter> {
        &self.limiter
    }

    /// Returns the pacer for the cold files that this node fetches from `peer`.
    pub fn to(&self, peer: NodeId) -> Arc<PeerCopyPacer> {
        let new = || PeerCopyPacer {
            limiter: Arc::clone(&self.limiter),
            origin: Instant::now(),
            window: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
            released: Notify::new(),
        };
        Arc::clone(self.peers.lock().entry(peer).or_insert_with(|| Arc::new(new())))
    }
}

/// Paces the cold files that this node fetches from one peer.
#[derive(Debug)]
pub struct PeerCopyPacer {
    limiter: Arc<ByteRateLimiter>,
    origin: Instant,
    window: Mutex<CopyWindow>,
    /// Serves the waiting pieces in the order of their arrival.
    turn: tokio::sync::Mutex<()>,
    released: Notify,
}

impl PeerCopyPacer {
    /// Records how long the peer took to acknowledge a frame of control messages.
    pub fn record_round_trip(&self, round_trip: Duration) {
        self.window.lock().record_round_trip(round_trip, self.origin.elapsed());
    }

    /// Returns the largest size that the next piece should have.
    pub fn piece_bytes(&self) -> u64 {
        let bytes_per_second = self.limiter.rate().map_or(u64::MAX, NonZeroU64::get);
        self.window.lock().size_bytes().min(bytes_per_second)
    }

    /// Waits until a piece of a copy may start. Other pieces queue behind this one, so the caller must either keep
    /// polling the future or drop it.
    pub async fn admit(self: Arc<Self>, bytes: u64) -> CopyPermit {
        let _turn = self.turn.lock().await;
        self.limiter.acquire(bytes).await;
        loop {
            let now = self.origin.elapsed();
            let admission = self.window.lock().admit(bytes, now);
            match admission {
                CopyAdmission::Granted => {
                    return CopyPermit { pacer: Arc::clone(&self), bytes, admitted_at: now };
                }
                CopyAdmission::Full => self.released.notified().await,
                CopyAdmission::Paused(pause) => sleep(pause).await,
            }
        }
    }
}

/// A piece of a copy that is in flight. Drop the permit when the piece has arrived or is lost.
#[derive(Debug)]
pub struct CopyPermit {
    pacer: Arc<PeerCopyPacer>,
    bytes: u64,
    admitted_at: Duration,
}

impl Drop for CopyPermit {
    fn drop(&mut self) {
        let now = self.pacer.origin.elapsed();
        self.pacer.window.lock().release(self.bytes, self.admitted_at, now);
        self.pacer.released.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::pin::pin;

    #[tokio::test(start_paused = true)]
    async fn peers_have_a_window_each_and_share_the_rate() {
        let pacer = CopyPacer::default();
        let admit = |peer| pacer.to(NodeId(peer)).admit(1 << 20);
        let first = admit(2).await;
        let mut second = pin!(admit(2));
        assert!(second.as_mut().now_or_never().is_none());
        assert!(admit(3).now_or_never().is_some());
        drop(first);
        drop(second.await);

        pacer.limiter().set_rate(NonZeroU64::new(1000));
        assert_eq!(pacer.to(NodeId(2)).piece_bytes(), 1000);

        assert!(admit(3).now_or_never().is_none());
    }
}
