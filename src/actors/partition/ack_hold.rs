//! Holds back the acknowledgements of all partitions on a node while a backup collects end offsets.
//!
//! A client may write a record because another one was acknowledged, such as a connector's progress after its data.
//! While no node acknowledges, a backup that has the later record therefore has the earlier one too.

use duramen_api::partition::{Ack, AckSender};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

#[derive(Debug, Default)]
pub struct AckHold {
    /// The number of guards. It changes only while `waiting` is locked.
    guards: AtomicUsize,
    /// Bounded by the clients' limits on requests in flight.
    waiting: Mutex<Vec<(AckSender, Ack)>>,
}

/// Acknowledgements are held back until all guards are dropped.
#[derive(Debug)]
pub struct AckHoldGuard(Arc<AckHold>);

impl AckHold {
    pub fn begin(self: &Arc<Self>) -> AckHoldGuard {
        let _waiting = self.waiting.lock();
        self.guards.fetch_add(1, Ordering::SeqCst);
        AckHoldGuard(Arc::clone(self))
    }

    /// Acknowledges committed records, now or when the hold ends.
    pub fn send(&self, reply: AckSender, ack: Ack) {
        if self.guards.load(Ordering::SeqCst) > 0 {
            let mut waiting = self.waiting.lock();
            if self.guards.load(Ordering::SeqCst) > 0 {
                return waiting.push((reply, ack));
            }
        }
        reply.send(Ok(ack));
    }
}

impl Drop for AckHoldGuard {
    fn drop(&mut self) {
        let mut waiting = self.0.waiting.lock();
        if self.0.guards.fetch_sub(1, Ordering::SeqCst) == 1 {
            std::mem::take(&mut *waiting).into_iter().for_each(|(reply, ack)| reply.send(Ok(ack)));
        }
    }
}
