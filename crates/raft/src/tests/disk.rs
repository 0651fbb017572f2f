//! A simulated disk for one replica in the Raft tests.

use super::world::InjectedRaftBug;
use super::*;
use duramen_model::PeerPayload;
use std::collections::VecDeque;

#[derive(Clone)]
pub enum SimulatedRaftWrite {
    Hard(HardState),
    Start(LogStartAfterSnapshot),
    Entry(RaftIndex, Term, PeerPayload),
    Done(u64),
}

/// The Raft state that a simulated replica has persisted, and that therefore survives a crash.
#[derive(Default)]
pub struct SimulatedRaftDisk {
    pub hard: Option<HardState>,
    /// The index and term of the entry just before the first one in `log`.
    pub before: (u64, u64),
    pub log: VecDeque<(u64, PeerPayload)>,
}

impl SimulatedRaftDisk {
    fn last(&self) -> u64 {
        self.before.0 + self.log.len() as u64
    }

    pub fn entry(&self, index: u64) -> Option<&(u64, PeerPayload)> {
        self.log.get(usize::try_from(index.checked_sub(self.before.0 + 1)?).ok()?)
    }

    pub fn terms(&self) -> RunLengthEncodedRaftTerms {
        let mut runs: Vec<(RaftIndex, Term)> = Vec::new();
        for (index, (term, _)) in (self.before.0 + 1..).zip(&self.log) {
            if runs.last().is_none_or(|run| run.1.0 != *term) {
                runs.push((RaftIndex(index), Term(*term)));
            }
        }
        RunLengthEncodedRaftTerms::recovered(runs, RaftIndex(self.last()))
            .with_previous_term(Term(self.before.1))
    }

    pub fn write(&mut self, write: SimulatedRaftWrite, bug: InjectedRaftBug) -> Option<u64> {
        match write {
            SimulatedRaftWrite::Hard(mut hard) => {
                if bug == InjectedRaftBug::ForgottenVotes {
                    hard.term = self.hard.as_ref().map_or(Term(0), |known| known.term);
                    hard.vote = self.hard.as_ref().and_then(|known| known.vote);
                }
                self.hard = Some(hard);
            }
            SimulatedRaftWrite::Start(start) => {
                self.before = (start.index.0, start.term.0);
                self.log.clear();
            }
            SimulatedRaftWrite::Entry(index, term, payload) => {
                assert!(index.0 > self.before.0 && index.0 <= self.last() + 1, "no gap in a log");
                self.log.truncate(usize::try_from(index.0 - self.before.0 - 1).expect("short"));
                self.log.push_back((term.0, payload));
            }
            SimulatedRaftWrite::Done(number) => return Some(number),
        }
        None
    }
}
