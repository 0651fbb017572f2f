//! Runs the expiry of idempotent producers. Only a replica that remembers more than a few producers has a timer for it.

use super::RaftActor;
use super::RaftContext;
use crate::inspection::ReplicaStateEvent;
use crate::partition::sequences::ProducerExpiry;

impl RaftActor {
    /// Charges the producer table to the node's memory budget. Call this after the table has changed.
    pub(super) fn charge_producers(&mut self) {
        self.protect_retries();
        let before = self.producer_expiry.forgotten_before();
        self.producer_expiry.charge(&mut self.sequences);
        if self.producer_expiry.forgotten_before() > before {
            self.report_forgotten_producers();
        }
    }

    /// Updates which producers may be evicted. Call this before admitting batches.
    pub(super) fn protect_retries(&mut self) {
        let is_leader = self.is_published_leader();
        let now = self.env.clock().monotonic();
        self.producer_expiry.protect_retries(&mut self.sequences, is_leader, now);
    }

    /// Starts the timer if any producer can expire. Housekeeping calls this, and follows every write to the log.
    pub(super) fn start_producer_expiry(&mut self, context: &mut RaftContext) {
        if !self.is_expiry_scheduled && ProducerExpiry::has_work(&self.sequences) {
            self.expire_producers(context);
        }
    }

    fn expire_producers(&mut self, context: &mut RaftContext) {
        self.is_expiry_scheduled = false;
        // A snapshot's table must not be saved before the log is reset. The next housekeeping restarts the timer.
        if self.resets.is_pending() {
            return;
        }
        let now = self.env.clock().monotonic();
        if let Some(delay) = self.producer_expiry.step(&mut self.sequences, now) {
            self.is_expiry_scheduled = true;
            context.run_later(delay, Self::expire_producers);
        }
        self.report_forgotten_producers();
        if self.sequences.needs_housekeeping() {
            self.plan.published.transactions().set_needs_housekeeping(true);
        }
    }

    fn report_forgotten_producers(&self) {
        let before = self.producer_expiry.forgotten_before();
        self.report_state(ReplicaStateEvent::ProducersForgotten { before });
    }
}
