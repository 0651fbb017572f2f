//! Compares the product's evaluators with the model, without a cluster. A seed's cluster sees only one policy and its
//! changes, so it would take many seeds to meet each combination of ACLs there.

use super::model::{self, ANY, Entry, Lifetime, Line, Requirement, Resource};
use super::policy::{draw_line, text};
use super::{ABSENT, GROUP, OTHER_TOPIC, SUBJECTS, TOPIC};
use crate::plan::pick;
use crate::state_machines::{ModelRun, expect};
use duramen::testing::Chance;
use duramen_metadata::access::{
    Action, AuthorizationCache, Evaluator, Gate, Named, Policies, Policy, PolicyDoubt, PolicyState,
};
use duramen_metadata::cluster::{
    AccessChange, CatalogueLogReplayer, CatalogueRecord, Command, NodeReport, OnBehalf, PROTOCOL,
    PROTOCOL_MIN, RecordReplayOutcome, RejectionKind, UserChange,
};
use duramen_model::{Caller, Offset, TopicName};
use std::time::Duration;

const LINES: usize = 12;
const DECISIONS_PER_POLICY: u32 = 20;
const TOPIC_ACTIONS: [&str; 6] = ["produce", "consume", "create", "delete", "alter", "describe"];
const DECISIONS: &str = "a policy is evaluated as the manual says";

/// Each step puts a new policy in force.
pub struct EvaluationRun {
    chance: Chance,
    cache: AuthorizationCache,
    controller: CatalogueLogReplayer,
}

impl ModelRun for EvaluationRun {
    fn new(chance: Chance) -> Self {
        let cache = AuthorizationCache::new(Gate::default());
        let mut run = Self { chance, cache, controller: CatalogueLogReplayer::from(Offset(0)) };
        let node = NodeReport {
            uuid: "uuid".into(),
            name: "n1".into(),
            rpc_addr: "127.0.0.1:8400".into(),
            gossip_addr: String::new(),
            version: "1.0.0".into(),
            protocol_min: PROTOCOL_MIN,
            protocol_max: PROTOCOL,
            labels: Default::default(),
        };
        assert_eq!(
            run.apply(&command(Command::Found { cluster_id: "cluster".into(), node }, None)),
            None
        );
        run
    }

    fn step(&mut self) {
        let mut lines: Vec<_> = (0..LINES).map(|_| draw_line(&mut self.chance)).collect();
        if let Line::Acl(acl) = &mut lines[0] {
            acl.subject = ANY;
        }
        let text = text(&lines);
        let policy: Policy = text.parse().unwrap();
        let cluster = PolicyState::InForce(Evaluator::of(&policy).unwrap());
        self.cache.gate().set(Policies { cluster, ..Policies::default() });
        let entry = |line| Entry { line, lifetime: Lifetime::ALWAYS, is_removable: false };
        let entries: Vec<_> = lines.into_iter().map(entry).collect();
        for _ in 0..DECISIONS_PER_POLICY {
            let subject = pick(&mut self.chance, &SUBJECTS);
            let (action, resource) = draw_permission(&mut self.chance);
            let found = self.decide(&policy, subject, action.parse().unwrap(), &resource);
            let requirement = Requirement::Permission(action, resource);
            let expected = model::expectation(
                &entries,
                &(Duration::ZERO..=Duration::ZERO),
                subject,
                &requirement,
            );
            expect(DECISIONS, expected == Some(found), (subject, requirement, found, &text));
        }
        self.check_controller(&policy);
    }

    /// A node that does not know the policy permits nothing.
    fn finish(&mut self) {
        let cluster = PolicyState::Unknown(PolicyDoubt::Stale);
        self.cache.gate().set(Policies { cluster, ..Policies::default() });
        for _ in 0..DECISIONS_PER_POLICY {
            let (action, resource) = draw_permission(&mut self.chance);
            let is_permitted =
                self.decide(&Policy::default(), SUBJECTS[0], action.parse().unwrap(), &resource);
            expect(DECISIONS, !is_permitted, (action, resource));
        }
    }
}

impl EvaluationRun {
    /// The controller authorizes each change again, because the node that received it may have had an old policy.
    fn check_controller(&mut self, policy: &Policy) {
        assert_eq!(
            self.apply(&command(Command::Access(AccessChange::Load(policy.clone())), None)),
            None
        );
        let subject = pick(&mut self.chance, &SUBJECTS);
        let by = Some(OnBehalf { subject: Some(subject.into()), always: true });
        let may_administer = policy.permits(subject, Action::Admin, ANY);
        let (record, is_permitted) = match self.chance.below(3) {
            0 => (command(Command::Access(AccessChange::Switch { on: false }), by), may_administer),
            1 => {
                let change = UserChange::Delete { name: ABSENT.into() };
                (CatalogueRecord::Users { change, by }, may_administer)
            }
            _ => {
                let delete = Command::DeleteTopic { name: TopicName::new(ABSENT).unwrap() };
                (command(delete, by), policy.permits(subject, Action::Delete, ABSENT))
            }
        };
        let is_denied = self.apply(&record) == Some(RejectionKind::Denied);
        expect(
            "the controller authorizes each change",
            is_denied != is_permitted,
            (record, policy),
        );
    }

    /// Returns why the controller has rejected the record, if it has.
    fn apply(&mut self, record: &CatalogueRecord) -> Option<RejectionKind> {
        match self.controller.apply_record(self.controller.next(), &record.encode()).unwrap() {
            RecordReplayOutcome::Applied(outcome) => outcome.err().map(|rejection| rejection.kind),
            RecordReplayOutcome::Skipped => panic!("{record:?} is skipped"),
        }
    }

    fn decide(
        &mut self,
        policy: &Policy,
        subject: &str,
        action: Action,
        resource: &Resource,
    ) -> bool {
        let caller = Caller { subject: Some(subject.into()), ..Caller::nobody() };
        let decide_named =
            |kind, name| self.cache.gate().check_named(&caller, action, kind, name).is_ok();
        let object = match resource {
            Resource::Group(name) => return decide_named(Named::Group, name),
            Resource::Transaction(name) => return decide_named(Named::Transaction, name),
            Resource::Topic(name) => *name,
            Resource::Cluster => ANY,
        };
        let is_permitted = self.cache.check(&caller, action, object).is_ok();
        let agrees = policy.permits(subject, action, object) == is_permitted;
        expect(
            "the controller and the ports evaluate a policy alike",
            agrees,
            (subject, action, object, policy),
        );
        is_permitted
    }
}

fn command(command: Command, by: Option<OnBehalf>) -> CatalogueRecord {
    CatalogueRecord::Command { command, absent: Vec::new(), by }
}

fn draw_permission(chance: &mut Chance) -> (&'static str, Resource) {
    let name = pick(chance, &[GROUP, ABSENT, "guarded-ada"]);
    match chance.below(7) {
        0 => (pick(chance, &["admin", "observe", "describe"]), Resource::Cluster),
        1 | 2 => (pick(chance, &["consume", "delete", "describe"]), Resource::Group(name.into())),
        3 => (pick(chance, &["produce", "describe"]), Resource::Transaction(name.into())),
        _ => (pick(chance, &TOPIC_ACTIONS), Resource::Topic(pick(chance, &[TOPIC, OTHER_TOPIC]))),
    }
}
