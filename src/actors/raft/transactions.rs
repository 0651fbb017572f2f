//! The raft actor's handling of transactions. The actor publishes the open and aborted transactions for readers, prunes
//! and saves the producer table, and accepts transaction markers even when the disk is full.

use super::RaftContext;
use super::{AppendRejection, ListProducers, RaftActor};
use actix::prelude::*;
use duramen_api::partition::ProduceError;
use duramen_api::producers::ProducerState;
use duramen_hooks::coverage_point;
use duramen_log::producers::ProducerTable;
use duramen_model::{Clock, Disposition, RaftIndex, Timestamp};

impl RaftActor {
    /// Applies the committed entries up to `index` to the producer table. Call this before advancing the high watermark
    /// past those entries.
    pub(super) fn apply_producers(&mut self, index: RaftIndex) {
        let (commits, aborts) = self.sequences.commit(index);
        self.charge_producers();
        self.plan.published.transactions().count_markers(commits, aborts);
        self.publish_transactions();
    }

    fn publish_transactions(&mut self) {
        if let Some(view) = self.sequences.take_unpublished(|| self.plan.live.time.wall()) {
            self.plan.published.transactions().publish(view);
        }
    }

    /// Returns whether the producer table is ahead of the log, and must therefore be neither published nor saved. This
    /// is so while a Raft snapshot with transactions is being installed. The table then already comes from the
    /// snapshot, and may lack aborted transactions whose records are still in the old log.
    pub(super) fn is_table_ahead(&self) -> bool {
        let is_in_flight =
            self.in_flight_append.as_ref().is_some_and(|one| one.snapshot_index.is_some());
        (is_in_flight || self.writes.install.is_some())
            && self.sequences.committed().has_transactions()
    }

    /// Restarts the actor after a snapshot install has failed. The log may or may not have been reset, and only
    /// recovery can tell which producer table matches it.
    pub(super) fn restart_for_table(&self, refusal: &AppendRejection, context: &mut RaftContext) {
        let reason = format!("the leader's snapshot was not stored: {}", refusal.reason);
        self.env.fail(reason, Disposition::RebuildActor);
        context.stop();
    }

    /// Returns the producer table and its Raft index for housekeeping to write to disk, or `None` if the table should
    /// not be saved now.
    pub(super) fn table_to_save(&mut self) -> Option<(RaftIndex, ProducerTable)> {
        if self.is_table_ahead() {
            return None;
        }
        if self.is_retention_waiting_for_table() {
            coverage_point!("producers.saved-for-retention", self.sequences.may_defer_save());
            self.sequences.mark_unsaved();
        }
        let unsaved = self.sequences.take_unsaved();
        self.plan.published.transactions().set_replay_from(self.sequences.replay_from());
        unsaved
    }

    /// Returns whether the records that would be removed next must stay until the producer table is saved again.
    fn is_retention_waiting_for_table(&self) -> bool {
        let published = &self.plan.published;
        let oldest_segment = self.view.as_ref().and_then(|view| view.oldest_closed_end());
        let (last_index, end) = oldest_segment.unwrap_or_default();
        let end = end.max(published.needed_from()).max(published.deleted_before());
        let is_covered =
            end.min(published.high_watermark()) <= published.transactions().saved_end();
        self.sequences.would_replay(last_index)
            || self.sequences.committed().has_transactions() && !is_covered
    }

    /// Prunes the producer table after retention has run, and decides whether housekeeping must run again.
    pub(super) fn after_retention(&mut self) {
        if self.is_table_ahead() {
            return;
        }
        if self.sequences.committed().has_transactions() {
            self.prune_transactions();
        }
        let is_due = self.sequences.needs_housekeeping() || self.is_retention_waiting_for_table();
        self.plan.published.transactions().set_needs_housekeeping(is_due);
    }

    /// Drops idle transactional producers, and the aborted transactions whose records are no longer in the log.
    fn prune_transactions(&mut self) {
        let Some(view) = &self.view else { return };
        let time = &self.plan.live.time;
        // At the time 0, no producer has been idle.
        let now = if time.is_confirmed() { time.wall() } else { Timestamp(0) };
        self.sequences.forget_old(view.start(), now);
        self.charge_producers();
        self.publish_transactions();
        let published = &self.plan.published;
        // Have the producer table saved again if the saved copy is behind, because an outdated copy blocks retention.
        // This happens if the last save failed, or if entries were committed after it.
        if published.transactions().saved_end() < published.high_watermark()
            && !self.sequences.may_defer_save()
        {
            self.sequences.mark_unsaved();
        }
    }

    /// Handles the pending proposals while the disk is full. Records are rejected, but a leader still stores
    /// transaction markers, using the disk's reserve. Otherwise an open transaction would block retention, and the
    /// disk would stay full.
    pub(super) fn propose_while_full(&mut self, full: &ProduceError, context: &mut RaftContext) {
        let responses = self.proposals.reject_pending_records(full);
        self.record_outcomes(responses);
        if self.proposals.is_empty() {
            return;
        }
        let result = if self.needs_rebuild { self.rebuild_raft() } else { Ok(()) };
        self.finish_handling(result, context);
        self.queue_pump(context);
    }
}

impl Handler<ListProducers> for RaftActor {
    type Result = ();

    fn handle(&mut self, ListProducers { answer: response }: ListProducers, _: &mut Self::Context) {
        if self.raft.is_none() {
            return;
        }
        let table = self.sequences.committed();
        let open = table.transaction_view().open;
        let mut all = Vec::new();
        table.each_producer(|producer_id, epoch, sequence, last_timestamp, last_marker| {
            let found = open.binary_search_by_key(&producer_id, |one| one.producer_id);
            let open_from = found.ok().map(|at| open[at].first_offset);
            let last_sequence = sequence.unwrap_or(-1);
            all.push(ProducerState {
                producer_id,
                epoch,
                last_sequence,
                last_timestamp,
                last_marker,
                open_from,
            });
        });
        // The caller may have stopped waiting, which is not an error.
        let _ = response.send(all);
    }
}
