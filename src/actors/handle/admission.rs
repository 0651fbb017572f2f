//! Admits proposals to the raft actor, and turns its refusals into errors for producers.

use super::{PartitionHandle, RETRY_AFTER};
use crate::partition::facts::OverloadFacts;
use crate::raft::{ProposalPermit, RaftActor};
use duramen_api::partition::{LeaderHint, ProduceError};
use duramen_api::readers::Gone;
use duramen_model::ReplicaId;
use duramen_observe::Mail;
use duramen_observe::metrics::RefusedFor;
use duramen_supervision::{Load, Receives, Refused};
use slog::warn;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The minimum interval between log messages about requests refused due to overload.
const OVERLOAD_LOG_INTERVAL: Duration = Duration::from_secs(1);
/// The retry delay while the node's memory for entries is short. A commit or two usually make room.
const MEMORY_RETRY_AFTER: Duration = Duration::from_millis(20);

impl PartitionHandle {
    pub(super) fn admit(&self, bytes: usize) -> Result<ProposalPermit, ProduceError> {
        let admission =
            self.inner.raft.admit(bytes).map_err(|refused| self.rejection_error(refused))?;
        let memory = self.inner.published.entry_memory().pool.charge(bytes);
        Ok(ProposalPermit { _admission: admission, memory })
    }

    /// Rejects a client's append while the node's memory for entries is short. This comes before validation, so that
    /// retries are cheap. The controller, the services and transaction markers are never rejected.
    pub(super) fn check_memory(&self, bytes: impl FnOnce() -> usize) -> Result<(), ProduceError> {
        let published = &self.inner.published;
        let memory = published.entry_memory();
        if memory.admits_append(self.inner.raft.in_flight_bytes(), bytes)
            || published.uses_reserve()
        {
            return Ok(());
        }
        self.check_writable()?;
        memory.pool.count_shortage();
        self.count_rejection(RefusedFor::Bytes);
        let message = format!(
            "the node is overloaded: appends in progress fill their share of node.memory_bytes; \
             nothing was done, slow down and try again in {MEMORY_RETRY_AFTER:?}"
        );
        Err(ProduceError::Overloaded { message, retry_after: MEMORY_RETRY_AFTER })
    }

    pub(super) fn check_writable(&self) -> Result<(), ProduceError> {
        if let Some(reason) = &self.read_only {
            return Err(ProduceError::ReadOnly { message: reason.to_string() });
        }
        if self.inner.published.is_follower() {
            return Err(self.not_leader());
        }
        if self.is_thread_hung() {
            self.count_rejection(RefusedFor::Restarting);
            let message = "the partition's thread hangs; nothing was stored: try again".into();
            return Err(ProduceError::Restarting { message, retry_after: RETRY_AFTER });
        }
        Ok(())
    }

    pub(super) fn send_proposal<M: Mail>(&self, proposal: M) -> Result<(), ProduceError>
    where
        RaftActor: Receives<M>,
    {
        self.inner.raft.tell(proposal).map_err(|refused| self.rejection_error(refused))
    }

    /// Builds the `NotLeader` error. The front end that forwards the request adds the leader's name and address.
    pub(super) fn not_leader(&self) -> ProduceError {
        let view = self.inner.published.replica();
        let term = self.inner.published.term();
        let node = view.leader.map(ReplicaId::node);
        let message = match node {
            Some(_) => "this replica does not lead; another one does",
            None => "this replica does not lead, and no leader is known at present",
        };
        let hint = |node| LeaderHint { node, rpc_addr: String::new(), term };
        ProduceError::NotLeader { message: message.into(), leader: node.map(hint) }
    }

    fn rejection_error(&self, refused: Refused) -> ProduceError {
        // A replaced replica's actors stop permanently, but other actors will serve the partition, so the producer
        // should retry.
        let is_replaced = self.inner.published.readers().gone() == Some(Gone::Replaced);
        let refused = match refused {
            Refused::Stopped { path } if is_replaced => {
                Refused::Restarting { path, retry_after: RETRY_AFTER }
            }
            refused => refused,
        };
        self.count_rejection(rejection_reason(&refused));
        let message = refused.to_string();
        match refused {
            Refused::Restarting { retry_after, .. } => {
                ProduceError::Restarting { message, retry_after }
            }
            Refused::Overloaded { retry_after, what, .. } => {
                self.note_overload(&message, what);
                ProduceError::Overloaded { message, retry_after }
            }
            Refused::Stopped { .. } => ProduceError::Stopped { message },
            Refused::Quarantined { .. } => ProduceError::Quarantined { message },
        }
    }

    fn count_rejection(&self, reason: RefusedFor) {
        self.inner.rejected_requests.fetch_add(1, Ordering::Relaxed);
        self.inner.instruments.metrics.refused(reason).one();
    }

    /// Records that a request was rejected due to overload. Such rejections are logged at most once a second.
    fn note_overload(&self, message: &str, what: Load) {
        let now = self.inner.clock.monotonic();
        let mut overload = self.inner.overload.lock();
        let streak = overload.streak.filter(|streak| streak.is_recent(now));
        let since = streak.map_or(now, |streak| streak.since);
        overload.streak = Some(OverloadFacts { what, since, last: now });
        overload.unlogged += 1;
        if overload.last_logged.take(now, OVERLOAD_LOG_INTERVAL) {
            warn!(self.inner.logger, "overloaded; rejecting requests"; "requests" => overload.unlogged,
                "in_flight" => self.inner.raft.in_flight(), "last" => message);
            overload.unlogged = 0;
        }
    }
}

fn rejection_reason(refused: &Refused) -> RefusedFor {
    match refused {
        Refused::Overloaded { what: Load::Messages, .. } => RefusedFor::Messages,
        Refused::Overloaded { what: Load::Bytes, .. } => RefusedFor::Bytes,
        Refused::Overloaded { what: Load::Mailbox, .. } => RefusedFor::Mailbox,
        Refused::Restarting { .. } => RefusedFor::Restarting,
        Refused::Quarantined { .. } => RefusedFor::Quarantined,
        Refused::Stopped { .. } => RefusedFor::Stopped,
    }
}
