//! Tests of the steps of a recovery in place.

use super::{founded, node_self, topic};
use crate::cluster::recovery::*;
use crate::cluster::{Catalogue, Command, Rejection, TopicSettings};
use duramen_model::{GroupId, Membership, NodeId, Offset, RaftIndex, ReplicaId, TERM_STEP, Term};

/// Seven nodes, and a partition with replicas on the first five.
#[derive(Debug, Clone, PartialEq)]
struct Fixture {
    catalogue: Catalogue,
    recoveries: Recoveries,
    group: GroupId,
    replicas: Vec<ReplicaId>,
}

impl Fixture {
    fn new() -> Self {
        let mut catalogue = founded();
        for number in 2..=7 {
            catalogue.apply(&Command::Register(node_self(number, None))).unwrap();
        }
        let nodes = vec![(1..=5).map(NodeId).collect()];
        let settings = TopicSettings::default();
        catalogue.apply(&Command::CreateTopicOn { name: topic("t"), nodes, settings }).unwrap();
        let group = GroupId::partition_of(catalogue.topics["t"].id, 0);
        let replicas = catalogue.placement(group).unwrap().wanted();
        Self { catalogue, recoveries: Recoveries::default(), group, replicas }
    }

    /// Loses nodes 3 to 5. Node 1 has the longer log, and node 2 the newer one.
    fn surveyed() -> Self {
        let mut fixture = Self::new();
        fixture.begin(&[3, 4, 5]);
        for (replica, survey) in fixture.replicas.clone().into_iter().zip([log(2, 9), log(3, 7)]) {
            assert_eq!(fixture.partition().source(), Source::AwaitsSurveys);
            fixture
                .apply(&RecoveryStep::Survey { group: fixture.group.raw(), replica, survey })
                .unwrap();
        }
        fixture
    }

    fn apply(&mut self, step: &RecoveryStep) -> Result<(), Rejection> {
        let outcome = self.recoveries.apply(&mut self.catalogue, step);
        assert_eq!(self.catalogue.fault(), None);
        let stored = serde_json::to_string(&self.recoveries).unwrap();
        assert_eq!(serde_json::from_str::<Recoveries>(&stored).unwrap(), self.recoveries);
        outcome
    }

    fn begin(&mut self, lost: &[u32]) {
        let step = RecoveryStep::Begin {
            recovery: self.recoveries.count + 1,
            lost: lost.iter().copied().map(NodeId).collect(),
            groups: [self.group.raw()].into(),
            consent: Consent::default(),
        };
        self.apply(&step).unwrap();
        assert!(self.apply(&step).is_err(), "a plan is carried out once");
    }

    fn partition(&self) -> &PartitionRecovery {
        &self.recoveries.partitions[&self.group.raw()]
    }

    fn reopen_from(&self, node: usize) -> RecoveryStep {
        let source = self.replicas[node - 1];
        RecoveryStep::Reopen(RebuiltPartition {
            group: self.group.raw(),
            recovery: self.recoveries.count,
            node: source.node(),
            source: Some(source),
            term: self.partition().new_term(Term(0)),
            gap: Offset(7)..Offset(100),
        })
    }
}

fn log(term: u64, index: u64) -> Survey {
    Survey {
        last_term: Term(term),
        last_index: RaftIndex(index),
        end: Offset(index),
        ..Survey::default()
    }
}

#[test]
fn a_partition_reopens_once_from_its_newest_log() {
    let mut fixture = Fixture::surveyed();
    assert_eq!(fixture.partition().known_end(), Offset(9));
    fixture.apply(&RecoveryStep::Finish { recovery: 1 }).unwrap();
    assert!(fixture.apply(&RecoveryStep::Release).is_err());
    assert!(fixture.apply(&fixture.reopen_from(1)).is_err());

    fixture.apply(&fixture.reopen_from(2)).unwrap();
    let reopened = fixture.clone();
    fixture.apply(&fixture.reopen_from(2)).unwrap();
    assert_eq!(fixture, reopened);
    let placement = fixture.catalogue.placement(fixture.group).unwrap();
    assert_eq!(placement.wanted(), placement.founders);
    assert!(!fixture.replicas.contains(&placement.founders[0]));
    assert_eq!(placement.term, Term(TERM_STEP));

    fixture.apply(&RecoveryStep::Finish { recovery: 1 }).unwrap();
    let retained = fixture.recoveries.retained.clone();
    assert_eq!((retained.len(), fixture.recoveries.released.len()), (2, 0));
    fixture.apply(&RecoveryStep::Release).unwrap();
    assert!(fixture.recoveries.retained.is_empty());
    assert_eq!(fixture.recoveries.gaps(fixture.group).pop(), Some(Offset(7)..Offset(100)));
    assert_eq!(fixture.recoveries.released, retained);
}

#[test]
fn the_other_survivor_takes_over_if_the_chosen_one_is_lost_next() {
    for is_reopened in [false, true] {
        let mut fixture = Fixture::surveyed();
        let reopen = fixture.reopen_from(2);
        if is_reopened {
            fixture.apply(&reopen).unwrap();
        }
        fixture.begin(&[2]);
        fixture.apply(&reopen).unwrap();
        assert!(fixture.partition().is_frozen());
        assert_eq!(fixture.partition().source(), Source::Survivor(fixture.replicas[0]));
        assert_eq!(fixture.partition().known_end(), Offset(if is_reopened { 100 } else { 9 }));
    }
}

#[test]
fn a_survivors_node_cannot_be_removed_while_its_partition_is_frozen() {
    let Fixture { catalogue, recoveries, .. } = Fixture::surveyed();
    let remove =
        |node| recoveries.check_command(&catalogue, &Command::Remove { node: NodeId(node) });
    assert!(remove(1).is_err());
    assert!(remove(6).is_ok());
}

#[test]
fn a_leaving_node_stays_for_the_sake_of_its_survivor() {
    let mut fixture = Fixture::new();
    fixture.catalogue.apply(&Command::Leave { node: NodeId(2) }).unwrap();
    fixture.begin(&[3, 4, 5]);
    let active: Vec<_> = fixture.catalogue.active_nodes().map(|(node, _)| node.0).collect();
    assert_eq!(active, [1, 2, 6, 7]);
}

#[test]
fn damage_and_the_lack_of_survivors_need_consent() {
    let id = |node| ReplicaId::new(NodeId(node), node);
    let damaged = |survey: Survey| Survey { damage: Some("checksum".into()), ..survey };
    let source = |surveys: &[Survey], if_damaged, allows_empty| {
        let survivors = (1..).map(id).zip(surveys.iter().cloned().map(Some)).collect();
        let consent = Consent { allows_empty, if_damaged };
        PartitionRecovery { survivors, consent, ..PartitionRecovery::default() }.source()
    };
    let ahead = [log(1, 5), damaged(log(1, 6))];
    assert_eq!(source(&ahead, None, true), Source::AwaitsDamagePolicy);
    assert_eq!(source(&ahead, Some(DamagePolicy::Skip), false), Source::Survivor(id(1)));
    assert_eq!(source(&ahead, Some(DamagePolicy::Salvage), false), Source::Survivor(id(2)));
    assert_eq!(source(&ahead[1..], Some(DamagePolicy::Skip), false), Source::AwaitsConsentToEmpty);
    assert_eq!(source(&[log(1, 5), damaged(log(1, 5))], None, false), Source::Survivor(id(1)));
    assert_eq!(source(&[log(1, 5), damaged(log(0, 0))], None, false), Source::AwaitsDamagePolicy);
    assert_eq!(source(&[log(0, 0)], None, false), Source::AwaitsConsentToEmpty);
    assert_eq!(source(&[], None, true), Source::Empty);
}

#[test]
fn majorities_are_judged_by_the_newest_configuration_of_a_survivor() {
    let Fixture { catalogue, group, replicas, .. } = Fixture::new();
    let placement = catalogue.placement(group).unwrap();
    let survivor = |index: usize, applied, voters: usize| SurvivingReplica {
        id: replicas[index],
        applied: RaftIndex(applied),
        members: Membership::of(replicas[..voters].iter().copied()),
    };
    let is_lost = |node: NodeId| node.0 > 2;
    assert!(needs_recovery(placement, &[survivor(0, 8, 3), survivor(1, 9, 4)], is_lost));
    assert!(!needs_recovery(placement, &[survivor(0, 9, 3), survivor(1, 8, 4)], is_lost));
    assert!(needs_recovery(placement, &[], is_lost));
    assert!(!needs_recovery(placement, &[], |_| false), "other outages are left alone");
}

#[test]
fn the_reported_transactions_have_a_limit() {
    let mut fixture = Fixture::surveyed();
    let broken = (0..=REPORTED_TRANSACTIONS_MAX as i64).map(|producer_id| BrokenTransaction {
        producer_id,
        transactional_id: String::new(),
        partition: "t/0".into(),
    });
    fixture.apply(&RecoveryStep::ReportTransactions(broken.collect())).unwrap();
    assert_eq!(fixture.recoveries.transactions[&1].len(), REPORTED_TRANSACTIONS_MAX);
}

#[test]
fn a_recovered_topic_does_not_count_as_restored() {
    let mut fixture = Fixture::surveyed();
    fixture.apply(&fixture.reopen_from(2)).unwrap();
    fixture.begin(&[2]);
    let Fixture { mut catalogue, recoveries, .. } = fixture;
    catalogue.recoveries = recoveries.into();
    assert_eq!(catalogue.is_upgraded_topic(catalogue.topics["t"].id), Some(false));
}
