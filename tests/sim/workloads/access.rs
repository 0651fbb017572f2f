//! Permissions. Nothing succeeds without a rule, or after a revocation's stated time. A node that does not know a rule
//! yet never says "no" after that time.

use super::{Kind, Step, Workload, pause};
use crate::cluster::{ANSWER_MAX, Cluster, connect};
use crate::plan::{FAULTS_FOR, pick, up_to};
use crate::rights::{STALE_AFTER, options_of};
use crate::story;
use duramen::log::batch::BatchBuilder;
use duramen::model::{Record, Timestamp};
use duramen::testing::Chance;
use duramen::wire::client::{Admin, ClientError, ClientOptions, Target};
use duramen::wire::pb::duramen::v1 as pb;
use duramen_sim::elapsed;
use pb::change_access_request::Change;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub const KIND: Kind = Kind {
    name: "access",
    fits: |shape| shape.is_secure,
    needs_fixed_members: false,
    counters: &[DENIED, REVOKED],
    create: |cluster, mut chance| {
        let (subjects, served_at) = Default::default();
        Box::new(Access { cluster, seed: chance.next_u64(), subjects, served_at })
    },
};

const DENIED: &str = "requests denied";
const REVOKED: &str = "requests denied after a revocation";
const TOPIC: &str = "guarded";
/// The subjects, by their places.
const STRANGER: usize = 0;
const PERMITTED: usize = 1;
const REVOKED_LATER: usize = 2;

struct Access {
    cluster: Rc<Cluster>,
    seed: u64,
    subjects: RefCell<Vec<Subject>>,
    /// When the last successful request of [`PERMITTED`] began.
    served_at: Cell<Duration>,
}

#[derive(Clone)]
struct Subject {
    name: String,
    options: ClientOptions,
    /// From when every node must know that it is permitted (true) or not (false).
    due: Option<(Duration, bool)>,
}

impl Workload for Access {
    fn prepare(&self) -> Step<'_> {
        Box::pin(async {
            self.cluster.create_topic(TOPIC, 1, &[]).await;
            self.add_subject("stranger".into(), (Duration::ZERO, false));
            for role in ["permitted", "revoked"] {
                // A grant without an answer may take effect after the revocation, so each attempt has its own subject.
                let attempts = Cell::new(0);
                let grant = async |mut admin: Admin| {
                    let name = format!("{role}-{}", attempts.replace(attempts.get() + 1));
                    let change = Some(Change::Add(rule(&name)));
                    admin.change_access(pb::ChangeAccessRequest { change }).await.map(|_| name)
                };
                let name = self.cluster.administer("a rule is added", grant).await;
                story::say(format!("{name} is permitted"));
                self.add_subject(name, (elapsed() + STALE_AFTER, true));
            }
        })
    }

    fn load(&self) -> Step<'_> {
        Box::pin(async {
            let mut chance = Chance::new(self.seed);
            let revoke = self.revoke(up_to(&mut chance, FAULTS_FOR));
            let [stranger, permitted, revoked] = [STRANGER, PERMITTED, REVOKED_LATER]
                .map(|place| self.keep_trying(place, Chance::new(chance.next_u64())));
            tokio::join!(revoke, stranger, permitted, revoked);
        })
    }

    fn progress(&self) -> Step<'_> {
        let since = elapsed();
        let attempt =
            async move || (self.served_at.get() > since).then_some(()).ok_or("not yet".into());
        Box::pin(self.cluster.retry("a permitted client is served", attempt))
    }

    /// Every node gives every subject a definite answer.
    fn check(&self) -> Step<'_> {
        Box::pin(async {
            self.revoke(Duration::ZERO).await;
            sleep(STALE_AFTER).await;
            for node in self.cluster.nodes() {
                for place in [STRANGER, PERMITTED, REVOKED_LATER] {
                    self.cluster
                        .retry("a node decides", async || self.try_once(place, node).await)
                        .await;
                }
            }
        })
    }
}

fn rule(subject: &str) -> String {
    format!("p, {subject}, {TOPIC}, produce")
}

impl Access {
    fn add_subject(&self, name: String, due: (Duration, bool)) {
        let options = options_of(&name);
        self.subjects.borrow_mut().push(Subject { name, options, due: Some(due) });
    }

    /// Does nothing if the revocation has been confirmed before.
    async fn revoke(&self, after: Duration) {
        sleep(after).await;
        let Subject { name, due, .. } = self.subjects.borrow()[REVOKED_LATER].clone();
        if matches!(due, Some((_, false))) {
            return;
        }
        self.subjects.borrow_mut()[REVOKED_LATER].due = None;
        // Unlike the removal of a rule, loading the others can be repeated.
        let change = Some(Change::Load(rule(&self.subjects.borrow()[PERMITTED].name)));
        let request = pb::ChangeAccessRequest { change };
        let load = async |mut admin: Admin| admin.change_access(request.clone()).await;
        self.cluster.administer("a rule is removed", load).await;
        story::say(format!("{name} is no longer permitted"));
        self.subjects.borrow_mut()[REVOKED_LATER].due = Some((elapsed() + STALE_AFTER, false));
    }

    async fn keep_trying(&self, place: usize, mut chance: Chance) {
        loop {
            // Each request costs a handshake, so there are fewer than in other workloads.
            sleep(Duration::from_millis(500)).await;
            pause(&mut chance).await;
            let node = pick(&mut chance, &self.cluster.nodes());
            let _ = timeout(ANSWER_MAX, self.try_once(place, node)).await;
        }
    }

    /// Appends a record, and judges the answer. An error is an answer that decides nothing.
    async fn try_once(&self, place: usize, node: usize) -> Result<(), String> {
        let Subject { name, options, due } = self.subjects.borrow()[place].clone();
        let mut builder = BatchBuilder::new();
        builder.push(&Record::of_value(name.clone().into_bytes(), Timestamp(1))).unwrap();
        let (began, batch) = (elapsed(), builder.finish().unwrap().into_bytes());
        let is_permitted =
            match connect(node, options).await?.produce_once(&Target::topic(TOPIC), batch).await {
                Ok(_) => true,
                Err(ClientError::Refused(refusal))
                    if refusal.code == tonic::Code::PermissionDenied =>
                {
                    false
                }
                Err(error) => return Err(format!("n{node}: {error}")),
            };
        let is_unchanged = self.subjects.borrow()[place].due == due;
        let wanted =
            due.filter(|(from, _)| is_unchanged && began >= *from).map(|(_, wanted)| wanted);
        let detail = format!("n{node} answered {name}, who asked at {began:.3?}");
        match (wanted, is_permitted) {
            (Some(false), true) => story::broken("nothing succeeds without a rule", detail),
            (Some(true), false) => story::broken("a permitted request is never denied", detail),
            (Some(false), false) => {
                story::count(if place == STRANGER { DENIED } else { REVOKED }, 1)
            }
            (_, true) if place == PERMITTED => self.served_at.set(began),
            _ => {}
        }
        Ok(())
    }
}
