//! Compares the state of each replica with its own files and with the other replicas, while the cluster runs.
//! `duramen_actors::inspection` has the events.
//!
//! Clients notice a wrong state on one replica only if further faults make them depend on it. These checks need no
//! such luck.

use crate::agreement::{self, Violation};
use crate::story;
use duramen::log::Log;
use duramen::log::disk::RealDisk;
use duramen::log::producers::ProducerTable;
use duramen_actors::inspection::{self, ReplicaInspector, ReplicaStateEvent};
use duramen_model::{GroupId, Offset, RaftIndex, ReplicaId};
use duramen_raft::{HardState, Membership};
use duramen_sim::{Machine, unobserved};
use std::collections::BTreeMap;
use std::hash::RandomState;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

const RECOVERABLE_LOG: &str = "recovery would restore a log as it is in memory";
const DURABLE_HARD_STATE: &str = "a restarted replica has the hard state that it has written";
const SAME_MEMBERS: &str = "replicas have the same members after each change";
const SAME_OFFSETS: &str = "an entry ends at the same offset on all replicas";
const HIGH_WATERMARK: &str = "the high watermark is the end of the committed entries";
const SAME_PRODUCERS: &str = "replicas have the same producer table after each batch";
const ENCODED_PRODUCERS: &str = "a producer table is decoded as it was encoded";

/// The state of each group, by its id and its founder.
static GROUPS: Mutex<BTreeMap<(GroupId, ReplicaId), GroupState>> = Mutex::new(BTreeMap::new());
static IS_FILE_DAMAGED: AtomicBool = AtomicBool::new(false);

pub fn install() {
    inspection::install(&Inspector);
}

/// Forgets all groups, because the next node founds a new cluster that reuses their ids.
pub fn forget_cluster() {
    unobserved(|| GROUPS.lock().unwrap().clear());
}

/// Ends the checks of files and of producer tables, because a fault is about to damage a segment.
pub fn expect_damage() {
    IS_FILE_DAMAGED.store(true, Ordering::Relaxed);
}

/// Returns the highest end offset that was published for the committed entries up to `index`.
pub fn known_end(group: GroupId, founder: ReplicaId, index: RaftIndex) -> Offset {
    let end = unobserved(|| {
        let groups = GROUPS.lock().unwrap();
        groups.get(&(group, founder))?.ends.range(..=index).next_back().map(|(_, end)| *end)
    });
    end.unwrap_or_default()
}

/// Returns the memberships that each group's replicas have stored, oldest first.
pub fn membership_histories() -> Vec<(GroupId, Vec<Membership>)> {
    unobserved(|| {
        let groups = GROUPS.lock().unwrap();
        groups.iter().map(|((id, _), it)| (*id, it.members.values().cloned().collect())).collect()
    })
}

struct Inspector;

impl ReplicaInspector for Inspector {
    fn inspect_log(&self, log: &Log) {
        if IS_FILE_DAMAGED.load(Ordering::Relaxed) {
            return;
        }
        // A thread's first hash map draws the keys for all later ones, and must get them from the simulated kernel.
        let _ = RandomState::new();
        // On the real kernel, no fault hits the reads, and no other thread runs between them.
        if let Err(difference) = unobserved(|| log.compare_with_files(&RealDisk, real_path)) {
            story::broken(RECOVERABLE_LOG, difference);
        }
    }

    fn inspect_replica(
        &self,
        group: GroupId,
        founder: ReplicaId,
        replica: ReplicaId,
        event: ReplicaStateEvent<'_>,
    ) {
        let node = Machine::current().number();
        if agreement::is_unchecked(node) || agreement::may_have_lost_entries(group, founder) {
            return;
        }
        let result = check_encoding(event).and_then(|()| {
            unobserved(|| {
                GROUPS.lock().unwrap().entry((group, founder)).or_default().record(replica, event)
            })
        });
        if let Err(Violation { rule, detail }) = result {
            story::broken(rule, format_args!("n{node}, replica {replica} of {group}: {detail}"));
        }
    }
}

/// Translates a path for the real kernel, which has the machines' directories in the working directory.
pub fn real_path(simulated: &Path) -> &Path {
    simulated.strip_prefix(Machine::TEST.directory().parent().unwrap()).unwrap()
}

/// Checks that a restart or a snapshot would preserve the producer table.
fn check_encoding(event: ReplicaStateEvent<'_>) -> Result<(), Violation> {
    let ReplicaStateEvent::ProducersUpdated { producers, .. } = event else { return Ok(()) };
    let decoded = ProducerTable::decode(&producers.encode());
    ensure(decoded.as_ref().is_ok_and(|decoded| decoded == producers), ENCODED_PRODUCERS, || {
        format!("{producers:?} becomes {decoded:?}")
    })
}

#[derive(Default)]
struct GroupState {
    hard_states: BTreeMap<ReplicaId, HardStateWrites>,
    /// The members after the change at each index.
    members: BTreeMap<RaftIndex, Membership>,
    /// The end offsets of committed entries.
    ends: BTreeMap<RaftIndex, Offset>,
    committed_end: Offset,
    /// The producer table after each batch, with the log start of the replica that reported it first.
    producers: BTreeMap<Offset, (ProducerTable, Offset)>,
    /// Whether a replica has restarted without a saved producer table. It has then forgotten the batches that retention
    /// had removed, and its snapshots can pass that on.
    may_have_forgotten_producers: bool,
    /// The offset below which some replica has expired producers. The others do so a little later.
    forgotten_before: Offset,
}

#[derive(Default)]
struct HardStateWrites {
    /// The hard states that may be on disk, oldest first.
    candidates: Vec<HardState>,
    is_any_durable: bool,
}

impl GroupState {
    fn record(
        &mut self,
        replica: ReplicaId,
        event: ReplicaStateEvent<'_>,
    ) -> Result<(), Violation> {
        let writes = self.hard_states.entry(replica).or_default();
        match event {
            ReplicaStateEvent::Recovered { hard_state, producers, log_start } => {
                self.may_have_forgotten_producers |=
                    producers.applied_end() == Offset(0) && log_start > Offset(0);
                // Checkpoints raise the commit index. It is checked against the committed entries when Raft starts.
                let was_written = hard_state.is_some_and(|state| {
                    writes.candidates.iter().any(|written| {
                        let commit = written.commit.max(state.commit);
                        *state == HardState { commit, ..written.clone() }
                    })
                });
                ensure(was_written || !writes.is_any_durable, DURABLE_HARD_STATE, || {
                    format!("it has {hard_state:?} instead of one of {:?}", writes.candidates)
                })
            }
            ReplicaStateEvent::WritingHardState(state) => {
                writes.candidates.push(state.clone());
                self.check_members(state)
            }
            ReplicaStateEvent::HardStatePersisted(state) => {
                if let Some(position) =
                    writes.candidates.iter().position(|written| written == state)
                {
                    writes.candidates.drain(..position);
                    writes.is_any_durable = true;
                }
                Ok(())
            }
            ReplicaStateEvent::Published { index, end: Some(end), high_watermark } => {
                self.check_offsets(index, end, high_watermark)
            }
            ReplicaStateEvent::Published { end: None, high_watermark, .. } => {
                self.committed_end = self.committed_end.max(high_watermark);
                Ok(())
            }
            ReplicaStateEvent::ProducersUpdated { producers, log_start } => {
                self.check_producers(producers, log_start)
            }
            ReplicaStateEvent::ProducersForgotten { before } => {
                self.forgotten_before = self.forgotten_before.max(before);
                Ok(())
            }
        }
    }

    fn check_members(&mut self, state: &HardState) -> Result<(), Violation> {
        let index = state.membership_index;
        let known = self.members.entry(index).or_insert_with(|| state.membership.clone());
        // A replica that joins a group may know no members before the first change.
        ensure(*known == state.membership || index == RaftIndex(0), SAME_MEMBERS, || {
            format!("after entry {index}, it has {:?} instead of {known:?}", state.membership)
        })
    }

    fn check_offsets(
        &mut self,
        index: RaftIndex,
        end: Offset,
        high_watermark: Offset,
    ) -> Result<(), Violation> {
        let known = *self.ends.entry(index).or_insert(end);
        ensure(known == end, SAME_OFFSETS, || {
            format!("entry {index} ends at {end} instead of {known}")
        })?;
        self.committed_end = self.committed_end.max(end);
        // A restarted actor keeps the high watermark while it applies earlier entries again.
        let allowed = end..=self.committed_end;
        ensure(allowed.contains(&high_watermark), HIGH_WATERMARK, || {
            format!("after entry {index}, it is {high_watermark}, and not in {allowed:?}")
        })
    }

    fn check_producers(
        &mut self,
        table: &ProducerTable,
        log_start: Offset,
    ) -> Result<(), Violation> {
        if self.may_have_forgotten_producers || IS_FILE_DAMAGED.load(Ordering::Relaxed) {
            return Ok(());
        }
        let (known, known_start) =
            self.producers.entry(table.applied_end()).or_insert_with(|| (table.clone(), log_start));
        let agrees = table.agrees_with(known, log_start.max(*known_start), self.forgotten_before);
        ensure(agrees, SAME_PRODUCERS, || format!("it has {table:?} instead of {known:?}"))
    }
}

fn ensure(
    holds: bool,
    rule: &'static str,
    detail: impl FnOnce() -> String,
) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation { rule, detail: detail() }) }
}
