//! Shows the simulation the state of each replica, which it compares with the replica's files and with other replicas.
//!
//! This complements `duramen_hooks::raft_events` for the types of this crate. Without the feature `injected-bugs`,
//! which only tests enable, no inspector is ever called.

use duramen_hooks::injected::IS_OWN_TEST_BUILD;
use duramen_log::Log;
use duramen_log::producers::ProducerTable;
use duramen_model::{GroupId, Offset, RaftIndex, ReplicaId};
use duramen_raft::HardState;
use std::sync::OnceLock;

/// Inspects all replicas in this process. Each call is made on the thread that owns the state.
pub trait ReplicaInspector: Sync {
    /// Inspects a log after its recovery, a truncation, a reset, a roll or housekeeping.
    fn inspect_log(&self, log: &Log);

    /// Inspects a raft actor. `founder` is the first of the group's initial voters.
    fn inspect_replica(
        &self,
        group: GroupId,
        founder: ReplicaId,
        replica: ReplicaId,
        event: ReplicaStateEvent<'_>,
    );
}

/// A change in the state of a raft actor.
#[derive(Debug, Clone, Copy)]
pub enum ReplicaStateEvent<'a> {
    /// The replica has read this state from its disk.
    Recovered { hard_state: Option<&'a HardState>, producers: &'a ProducerTable, log_start: Offset },
    /// The replica passes its hard state to the log. The write may still fail.
    WritingHardState(&'a HardState),
    /// The log has confirmed that this hard state is durable.
    HardStatePersisted(&'a HardState),
    /// The replica has made the entries up to `index` readable. `end` is their end offset in the log, if that is known.
    Published { index: RaftIndex, end: Option<Offset>, high_watermark: Offset },
    /// The replica has applied committed entries to its producer table.
    ProducersUpdated { producers: &'a ProducerTable, log_start: Offset },
    /// The replica may have forgotten the producers whose last batches begin below this offset.
    ProducersForgotten { before: Offset },
}

static INSPECTOR: OnceLock<&'static dyn ReplicaInspector> = OnceLock::new();

/// Calls `inspector` from now on.
///
/// # Panics
/// Panics if the process already has an inspector.
pub fn install(inspector: &'static dyn ReplicaInspector) {
    assert!(INSPECTOR.set(inspector).is_ok(), "a process can have only one replica inspector");
}

#[inline]
pub(super) fn inspector() -> Option<&'static dyn ReplicaInspector> {
    if IS_OWN_TEST_BUILD { INSPECTOR.get().copied() } else { None }
}

pub(super) fn inspect_log(log: &Log) {
    if let Some(inspector) = inspector() {
        inspector.inspect_log(log);
    }
}
