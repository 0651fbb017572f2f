//! Chooses the survivor from which a frozen partition is rebuilt.

use super::{DamagePolicy, PartitionRecovery, Survey};
use duramen_model::{ReplicaId, Term};

/// The origin of a recovered partition's records, or the reason why it is not known yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    Survivor(ReplicaId),
    Empty,
    AwaitsSurveys,
    /// A damaged survivor may have the newest records, and the operator has not chosen a [`DamagePolicy`].
    AwaitsDamagePolicy,
    /// No survivor can be used, and the operator has not allowed an empty partition.
    AwaitsConsentToEmpty,
}

impl Survey {
    fn has_entries(&self) -> bool {
        self.last_index.0 > 0
    }
}

impl PartitionRecovery {
    /// Chooses the most up-to-date log, as a Raft election does. That log has every committed entry of any survivor.
    pub fn source(&self) -> Source {
        if self.survivors.values().any(Option::is_none) {
            return Source::AwaitsSurveys;
        }
        let skips_damage = self.consent.if_damaged == Some(DamagePolicy::Skip);
        let best = self
            .surveys()
            .filter(|(_, it)| it.has_entries() && (it.damage.is_none() || !skips_damage))
            .max_by_key(|(_, it)| (it.last_term, it.last_index, it.damage.is_none()));
        let best = best.map(|(id, _)| id);
        // A log that cannot be opened shows no entries, but may have been ahead of all others.
        let mut contenders =
            self.surveys().filter(|(id, it)| best == Some(*id) || !it.has_entries());
        if self.consent.if_damaged.is_none() && contenders.any(|(_, it)| it.damage.is_some()) {
            return Source::AwaitsDamagePolicy;
        }
        match best {
            Some(id) => Source::Survivor(id),
            None if self.consent.allows_empty => Source::Empty,
            None => Source::AwaitsConsentToEmpty,
        }
    }

    pub fn awaits_operator(&self) -> bool {
        self.is_frozen()
            && matches!(self.source(), Source::AwaitsDamagePolicy | Source::AwaitsConsentToEmpty)
    }

    /// Returns the surveys that are stored so far.
    pub fn surveys(&self) -> impl Iterator<Item = (ReplicaId, &Survey)> {
        self.survivors.iter().filter_map(|(id, survey)| Some((*id, survey.as_ref()?)))
    }

    pub fn survey_of(&self, replica: ReplicaId) -> Option<&Survey> {
        self.survivors.get(&replica)?.as_ref()
    }

    /// Returns the first term of the new Raft group, which is far above `known` and the terms of all survivors.
    pub fn new_term(&self, known: Term) -> Term {
        self.surveys()
            .map(|(_, it)| it.term.max(it.last_term))
            .fold(known, Term::max)
            .after_restore()
    }
}
