//! Permissions. Nothing succeeds without a rule, or after a revocation's stated time. A node that does not know a rule
//! yet never says "no" after that time. A quota that was acknowledged is at every node, also after a restore.

#[path = "../../it/access/raw.rs"]
#[allow(dead_code, reason = "the other user needs more")]
mod raw;

use super::{Kind, Restored, Step, Workload};
use crate::cluster::{ANSWER_MAX, Cluster, connect};
use crate::node::{self, Port};
use crate::plan::{pick, up_to};
use crate::rights::{APPLICATION_RULE, STALE_AFTER, client_options, options_of};
use crate::{connection, read, story};
use duramen::log::batch::{self, BatchBuilder, BatchLimits};
use duramen::model::{Record, Timestamp};
use duramen::testing::Chance;
use duramen::wire::client::{Admin, ClientError, ClientOptions, FetchOptions, Target};
use duramen::wire::pb::duramen::v1 as pb;
use duramen_sim::elapsed;
use pb::change_access_request::Change;
use prost::Message;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub const KIND: Kind = Kind {
    name: "access",
    fits: |shape| shape.is_secure,
    needs_fixed_members: false,
    counters: &[DENIED, REVOKED, QUOTAS_CHECKED],
    create: |cluster, mut chance| {
        let (subjects, served_at) = Default::default();
        Box::new(Access { cluster, seed: chance.next_u64(), subjects, served_at })
    },
};

const DENIED: &str = "requests denied";
const REVOKED: &str = "requests denied after a revocation";
const QUOTAS_CHECKED: &str = "lists of quotas checked";
const WITHOUT_A_RULE: &str = "nothing succeeds without a rule";
const TOPIC: &str = "guarded";
/// Counted for every request of [`PERMITTED`], and never reached.
const QUOTA_BYTES_PER_SECOND: u64 = 1 << 30;
const REVOKE_AFTER_MAX: Duration = Duration::from_secs(5);
const HTTP_REQUESTS: [(&str, &str); 5] = [
    ("POST /", r#"{"record":{"value":"MA=="}}"#),
    ("POST /v1/topics/guarded/records", r#"{"records":[{"value":"MA=="}]}"#),
    ("GET /v1/topics/guarded/records", ""),
    ("GET /metrics", ""),
    ("GET /observe/tree", ""),
];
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
            let pb::UserQuota { user, write_bytes_per_second, .. } = self.quota();
            let request =
                pb::SetQuotaRequest { user, write_bytes_per_second, ..Default::default() };
            let set = async |mut admin: Admin| admin.set_quota(request.clone()).await;
            self.cluster.administer("a quota is set", set).await;
        })
    }

    fn load(&self) -> Step<'_> {
        Box::pin(async {
            let mut chance = Chance::new(self.seed);
            let revoke = self.revoke(up_to(&mut chance, REVOKE_AFTER_MAX));
            let [stranger, permitted, revoked] = [STRANGER, PERMITTED, REVOKED_LATER]
                .map(|place| self.keep_trying(place, Chance::new(chance.next_u64())));
            tokio::join!(
                revoke,
                stranger,
                permitted,
                revoked,
                self.follow(),
                self.try_everything(chance)
            );
        })
    }

    fn progress(&self) -> Step<'_> {
        self.cluster.served_after_now("a permitted client is served", &self.served_at)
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
                self.check_quota(node).await;
            }
        })
    }

    fn check_restored<'a>(&'a self, restored: &'a Restored) -> Step<'a> {
        Box::pin(async {
            for place in [STRANGER, PERMITTED] {
                let attempt = async || self.try_once(place, restored.node).await;
                self.cluster.retry("a restored node decides", attempt).await;
            }
            self.check_quota(restored.node).await;
        })
    }
}

impl Access {
    fn quota(&self) -> pb::UserQuota {
        let user = self.subjects.borrow()[PERMITTED].name.clone();
        pb::UserQuota {
            user,
            write_bytes_per_second: Some(QUOTA_BYTES_PER_SECOND),
            ..Default::default()
        }
    }

    async fn check_quota(&self, node: usize) {
        let list = async || {
            let mut admin = connect(node, client_options()).await?.admin();
            admin
                .list_quotas(pb::ListQuotasRequest {})
                .await
                .map_err(|error| format!("n{node}: {error}"))
        };
        let quotas = self.cluster.retry("a node lists the quotas", list).await.quotas;
        if quotas != [self.quota()] {
            story::broken("a quota is kept", format!("n{node} has {quotas:?}"));
        }
        story::count(QUOTAS_CHECKED, 1);
    }
}

fn rule(subject: &str) -> String {
    format!("p, {subject}, {TOPIC}, *")
}

/// The first of these calls that the node answers without an error.
async fn succeeded(
    node: usize,
    options: &ClientOptions,
    paths: [String; 6],
    (request, body): (&str, &str),
) -> Option<String> {
    let address = crate::cluster::rpc_address(node);
    let tls = options.tls.as_ref();
    let channel = duramen::wire::dial::to_node(&address, tls, ANSWER_MAX, ANSWER_MAX).await.ok()?;
    for path in paths {
        if let Ok(Some(_)) = raw::call(channel.clone(), &path, &[], message(&path).into()).await {
            return Some(path);
        }
    }
    let connection = connection::open(node::address(node, Port::Http), options).await.ok()?;
    (connection::http(connection, request, body).await.ok()?.0 == 200).then(|| request.into())
}

/// A valid request for something that exists, so that only access control rejects it.
fn message(path: &str) -> Vec<u8> {
    let topic = String::from(TOPIC);
    match path {
        "/duramen.v1.Groups/CommitPositions" => {
            let positions = vec![pb::PartitionPosition { topic, partition: 0, offset: Some(0) }];
            pb::CommitPositionsRequest { group: "stranger".into(), positions }.encode_to_vec()
        }
        "/duramen.v1.Admin/ChangeAccess" => {
            pb::ChangeAccessRequest { change: Some(Change::Add(rule("stranger"))) }.encode_to_vec()
        }
        // The topic is the first field of all these messages.
        path if path.starts_with("/duramen.v1.Log/") || path.ends_with("Topic") => {
            pb::FetchRequest { topic, ..Default::default() }.encode_to_vec()
        }
        _ => Vec::new(),
    }
}

impl Access {
    /// A node whose control thread hangs keeps its policy.
    fn follows_policy(&self, node: usize) -> bool {
        self.cluster.process(node).is_none_or(|process| !process.state().has_hung)
    }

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
        let change = Some(Change::Load(format!(
            "{APPLICATION_RULE}\n{}",
            rule(&self.subjects.borrow()[PERMITTED].name)
        )));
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
            self.cluster.pause(&mut chance).await;
            let node = pick(&mut chance, &self.cluster.nodes());
            let _ = timeout(ANSWER_MAX, self.try_once(place, node)).await;
        }
    }

    /// A stream that was opened with a permission gives no record that was sent after its revocation's time.
    async fn follow(&self) {
        let options = self.subjects.borrow()[REVOKED_LATER].options.clone();
        let follow = async |node| {
            let mut client = connect(node, options.clone()).await.ok()?;
            let options = FetchOptions { follow: true, ..read::from_start() };
            let mut chunks = client.fetch(&Target::topic(TOPIC), options).await.ok()?;
            loop {
                let batches = chunks.next().await.ok()??.batches;
                let Some((due, false)) = self.subjects.borrow()[REVOKED_LATER].due else {
                    continue;
                };
                for (_, record) in
                    batch::records(batches, BatchLimits::default()).map(Result::unwrap)
                {
                    let sent = String::from_utf8_lossy(&record.value.unwrap()).parse().unwrap();
                    if Duration::from_micros(sent) >= due && self.follows_policy(node) {
                        story::broken(WITHOUT_A_RULE, format!("n{node} goes on with a stream"));
                    }
                }
            }
        };
        loop {
            let _: Option<()> = follow(self.cluster.any_node()).await;
            sleep(Duration::from_secs(1)).await;
        }
    }

    /// The stranger calls the other methods and routes.
    async fn try_everything(&self, mut chance: Chance) {
        let options = self.subjects.borrow()[STRANGER].options.clone();
        let mut paths = raw::methods();
        paths.retain(|path| {
            !raw::OPEN_TO_THE_KNOWN.contains(&&**path) && !path.ends_with("/Produce")
        });
        loop {
            sleep(Duration::from_secs(1)).await;
            let node = self.cluster.any_node();
            let request = pick(&mut chance, &HTTP_REQUESTS);
            let paths = [(); 6].map(|()| pick(&mut chance, &Vec::from_iter(&paths)).clone());
            if let Ok(Some(call)) =
                timeout(ANSWER_MAX, succeeded(node, &options, paths, request)).await
            {
                story::broken(WITHOUT_A_RULE, format!("n{node} answered {call}"));
            }
        }
    }

    /// Appends a record with the time, and judges the answer. An error is an answer that decides nothing.
    async fn try_once(&self, place: usize, node: usize) -> Result<(), String> {
        let Subject { name, options, due } = self.subjects.borrow()[place].clone();
        let mut builder = BatchBuilder::new();
        builder
            .push(&Record::of_value(elapsed().as_micros().to_string().into_bytes(), Timestamp(1)))
            .unwrap();
        let began = elapsed();
        let batch = builder.finish().unwrap().into_bytes();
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
            (Some(false), true) if place == REVOKED_LATER && !self.follows_policy(node) => {}
            (Some(false), true) => story::broken(WITHOUT_A_RULE, detail),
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
