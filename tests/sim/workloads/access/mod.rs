//! Access control. Clients send requests of many kinds to all ports of all nodes, while an administrator changes a
//! random policy and revokes credentials. Every decision must agree with a model of the policy, as must those of
//! restored nodes.

mod credentials;
mod evaluation;
mod kafka_probes;
mod logins;
mod model;
mod policy;
mod probes;
#[path = "../../../it/access/raw.rs"]
#[allow(dead_code, reason = "the other user needs more")]
mod raw;
mod session;
mod stranger;

pub use model::prove;

use super::{Kind, Restored, Step, Workload};
use crate::cluster::{Cluster, connect, unless_it_exists};
use crate::operator::control_thread_stood_still;
use crate::plan::{chance_for, pick, up_to};
use crate::rights::{self, client_options};
use crate::state_machines::group_permissions::GroupPermissionsRun;
use crate::{kafka, state_machines, story};
use credentials::{Credential, Credentials, Proof};
use duramen::testing::Chance;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Admin, ClientError};
use duramen_sim::elapsed;
use evaluation::EvaluationRun;
use futures_util::future::join_all;
use logins::LoginsRun;
use model::{Requirement, Window};
use policy::Policy;
use probes::{Decision, Probe};
use session::Session;
use std::cell::OnceCell;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

pub const KIND: Kind = Kind {
    name: "access",
    fits: |shape| shape.is_secure,
    needs_fixed_members: false,
    counters: &[PERMITTED, DENIED, REVOKED],
    create: |cluster, mut chance| Box::new(Access::new(cluster, &mut chance)),
};

const PERMITTED: &str = "requests permitted by an ACL";
const DENIED: &str = "requests denied";
const REVOKED: &str = "requests denied after a revocation";
const NEEDS_PERMISSION: &str = "nothing succeeds without a permission";
pub const NEVER_DENIED: &str = "a permitted request is never denied";

/// One name is a prefix of another, as with the topics, so that inexact matching shows.
const SUBJECTS: [&str; 3] = ["ada", "adam", "carol"];
const TOPIC: &str = "guarded";
/// A table.
const OTHER_TOPIC: &str = "guarded-table";
const NAMESPACE: &str = "guarded-jobs";
const GROUP: &str = "guarded-offsets";
/// Nothing has this name.
const ABSENT: &str = "guarded-absent";

/// The time that a node may need to act on a timer, because its threads stall or its actors restart.
const REACTION_TIME: Duration = Duration::from_millis(500);
const CHANGE_INTERVAL_MAX: Duration = Duration::from_secs(3);
/// More changes would leave few permissions.
const CHANGES_MAX: u32 = 12;
/// Nodes account the user's requests against this quota, but the user never reaches it.
const QUOTA_BYTES_PER_SECOND: u64 = 1 << 30;
/// The number of probes that each client sends to a restored node.
const RESTORED_PROBES: usize = 3;

/// The parts of access control that a seed tests.
#[derive(Debug, Clone, Copy)]
struct Features {
    /// The topic that most probes use.
    topic: &'static str,
    administration: bool,
    groups: bool,
    transactions: bool,
    queue: bool,
    /// Some ACLs apply to every client.
    public_acls: bool,
    /// Access control is turned on by `acl on`, rather than by the nodes' settings.
    switched_on: bool,
}

struct Access {
    cluster: Rc<Cluster>,
    seed: u64,
    features: Features,
    policy: Policy,
    credentials: Credentials,
    sessions: Vec<Session>,
    root: Session,
    /// The id of a job that the probes finish.
    job_id: OnceCell<String>,
    /// Kafka's id of the topic that share groups read.
    topic_id: OnceCell<uuid::Uuid>,
}

/// Returns the time of the oldest policy that a node may have applied to a request that was sent at `sent`.
pub fn oldest_policy_time(cluster: &Cluster, node: usize, sent: Duration) -> Duration {
    if control_thread_stood_still(cluster, node, sent.saturating_sub(REACTION_TIME)) {
        return Duration::ZERO;
    }
    sent.saturating_sub(propagation_time())
}

/// Returns the time after which every node enforces a change, or rejects all requests.
fn propagation_time() -> Duration {
    rights::stale_after() + REACTION_TIME
}

pub fn check_state_machines(seed: u64) {
    state_machines::check::<EvaluationRun>(seed);
    state_machines::check::<GroupPermissionsRun>(seed);
    state_machines::check::<LoginsRun>(seed);
}

impl Workload for Access {
    fn prepare(&self) -> Step<'_> {
        check_state_machines(self.seed);
        Box::pin(async {
            let cluster = &*self.cluster;
            story::say(format!("access control is tested with {:?}", self.features));
            let chance = &mut chance_for(self.seed, "policy");
            self.policy.create(cluster, self.features.public_acls, chance).await;
            self.credentials.create_user(cluster).await;
            let pb::UserQuota { user, write_bytes_per_second, .. } = quota();
            let request =
                pb::SetQuotaRequest { user, write_bytes_per_second, ..Default::default() };
            let set = async |mut admin: Admin| admin.set_quota(request.clone()).await;
            cluster.administer("a quota is set", set).await;
            if self.features.switched_on {
                policy::send(cluster, pb::change_access_request::Change::Switch(true)).await;
                cluster.until_whole().await;
            }
            Box::pin(self.create_resources()).await;
            sleep(propagation_time()).await;
            if self.features.groups {
                let client = &mut kafka::Client::new(&self.cluster);
                self.topic_id
                    .set(kafka_probes::topic_id(client, self.features.topic).await)
                    .unwrap();
            }
        })
    }

    fn load(&self) -> Step<'_> {
        let mut seeds = Chance::new(self.seed);
        let mut chance = || Chance::new(seeds.next_u64());
        let mut clients: Vec<Step<'_>> = vec![Box::pin(self.administer(chance()))];
        for session in &self.sessions {
            clients.push(Box::pin(self.keep_probing(session, chance())));
        }
        if !self.features.public_acls {
            clients.push(Box::pin(stranger::run(&self.cluster, chance())));
        }
        Box::pin(async move { drop(join_all(clients).await) })
    }

    fn progress(&self) -> Step<'_> {
        Box::pin(async {
            let session = Session::new(Credential::certificate("application"));
            self.until_permitted(&session, &probes::produce(TOPIC)).await;
        })
    }

    /// Sends all probes, revokes many permissions, and repeats the permitted probes on the same connections.
    fn check(&self) -> Step<'_> {
        Box::pin(async {
            let chance = &mut chance_for(self.seed, "check");
            let permitted = join_all(self.sessions.iter().map(|it| self.send_all_probes(it))).await;
            self.policy.replace(&self.cluster, chance).await;
            if chance.coin() {
                self.credentials.revoke(&self.cluster).await;
            }
            sleep(propagation_time()).await;
            for (session, permitted) in self.sessions.iter().zip(permitted) {
                for (node, probe) in permitted {
                    let now = elapsed()..=elapsed();
                    if self.expectation(session, &probe, &now) == Some(false)
                        && self.probe(session, node, &probe).await == Some(false)
                    {
                        story::count(REVOKED, 1);
                    }
                }
            }
            for node in self.cluster.nodes() {
                self.check_listings(node, &(elapsed()..=elapsed())).await;
            }
        })
    }

    fn check_restored<'a>(&'a self, restored: &'a Restored) -> Step<'a> {
        Box::pin(async {
            let node = restored.node;
            let window = restored.began..=restored.ended;
            self.check_listings(node, &window).await;
            // The keys of tokens are not part of a backup.
            for session in
                self.sessions.iter().filter(|it| !matches!(it.credential.proof, Proof::Token(_)))
            {
                for probe in &self.probes(session)[..RESTORED_PROBES] {
                    let attempt = async || {
                        let decision = session.send(node, &probe.request, &self.root).await;
                        decision.ok_or_else(|| probe.name.clone())
                    };
                    let is_permitted = self.cluster.retry("a restored node decides", attempt).await;
                    self.check_decision(session, node, probe, &window, is_permitted);
                }
            }
        })
    }
}

impl Access {
    fn new(cluster: Rc<Cluster>, chance: &mut Chance) -> Self {
        let features = Features {
            topic: pick(chance, &[TOPIC, OTHER_TOPIC]),
            administration: chance.coin(),
            groups: chance.coin(),
            transactions: chance.below(3) == 0,
            queue: chance.coin(),
            public_acls: chance.below(3) == 0,
            // With faults during the preparation, a node could miss `acl on`, and may then serve everybody.
            switched_on: chance.coin() && !cluster.shape.changes_members,
        };
        if features.switched_on {
            rights::leave_enforcement_to_catalogue();
        }
        let credentials = Credentials::draw(chance);
        let sessions = credentials.all().cloned().map(Session::new).collect();
        Self {
            cluster,
            seed: chance.next_u64(),
            features,
            policy: Policy::default(),
            credentials,
            sessions,
            root: Session::new(Credential::certificate("root")),
            job_id: OnceCell::new(),
            topic_id: OnceCell::new(),
        }
    }

    async fn create_resources(&self) {
        let cluster = &self.cluster;
        cluster.create_topic(TOPIC, 1, &[]).await;
        cluster
            .create_topic(OTHER_TOPIC, 1, &[("cleanup", "compact"), ("key_index", "true")])
            .await;
        if self.features.groups {
            self.until_permitted(&self.root, &kafka_probes::commit(self.features.topic)).await;
        }
        if self.features.transactions {
            let claim =
                kafka_probes::init_producer(kafka_probes::OWNED_ID, Requirement::Impossible);
            // Looking for the coordinator creates its topic.
            let target = kafka::Target::Transaction(kafka_probes::OWNED_ID.into());
            kafka::Client::new(cluster).node_of(&target).await;
            self.until_permitted(&self.root, &claim).await;
        }
        if self.features.queue {
            let enqueue = async || {
                let failed = |error: ClientError| error.to_string();
                let mut queue = connect(cluster.any_node(), client_options()).await?.queue();
                let namespace = pb::CreateNamespaceRequest { name: NAMESPACE.into(), shards: 1 };
                unless_it_exists(queue.create_namespace(namespace).await).map_err(failed)?;
                queue.enqueue(probes::enqueue_request("settled", "job")).await.map_err(failed)
            };
            let mut response = cluster.retry("a guarded job is enqueued", enqueue).await;
            self.job_id.set(response.messages.remove(0).id).unwrap();
        }
    }

    async fn until_permitted(&self, session: &Session, probe: &Probe) {
        let attempt = async || {
            let send = |node| session.send(node, &probe.request, &self.root);
            let decisions = join_all(self.cluster.nodes().into_iter().map(send)).await;
            if decisions.contains(&Some(true)) {
                Ok(())
            } else {
                Err(format!("{}: {decisions:?}", probe.name))
            }
        };
        self.cluster.retry("a permitted client is served", attempt).await;
    }

    async fn administer(&self, mut chance: Chance) {
        for round in 0..CHANGES_MAX {
            // Later changes are rarer, so that some fall into the long faults at the end of a seed.
            sleep(up_to(&mut chance, CHANGE_INTERVAL_MAX * (1 + round / 3))).await;
            if chance.below(8) == 0 {
                self.credentials.revoke(&self.cluster).await;
            } else {
                self.policy.change(&self.cluster, &mut chance).await;
            }
        }
    }

    fn probes(&self, session: &Session) -> Vec<Probe> {
        let mut probes = probes::all(session.credential.subject, self.features);
        if let Some(id) = self.topic_id.get() {
            probes.push(kafka_probes::share_fetch(
                self.features.topic,
                *id,
                session.credential.subject,
            ));
        }
        if let Some(id) = self.job_id.get() {
            probes.extend(probes::by_job_id(id, self.features.topic));
        }
        probes
    }

    async fn keep_probing(&self, session: &Session, mut chance: Chance) {
        let all = self.probes(session);
        loop {
            self.cluster.pause(&mut chance).await;
            // Each attempt with a wrong password costs a node a hash.
            if !has_valid_credential(session) && chance.below(4) != 0 {
                continue;
            }
            // Prefer the requests that an outdated policy would decide differently.
            let now = elapsed();
            let has_changed = |probe: &&Probe| {
                self.expectation(session, probe, &(now.saturating_sub(propagation_time())..=now))
                    == Some(false)
                    && self
                        .expectation(
                            session,
                            probe,
                            &(now.saturating_sub(5 * propagation_time())..=now),
                        )
                        .is_none()
            };
            let mut candidates: Vec<&Probe> = match chance.below(3) {
                0 => all[..probes::DATA_PROBES].iter().collect(),
                1 => all.iter().filter(has_changed).collect(),
                _ => Vec::new(),
            };
            if candidates.is_empty() {
                candidates.extend(&all);
            }
            self.probe(session, self.cluster.any_node(), pick(&mut chance, &candidates)).await;
        }
    }

    /// Sends each probe to one node after the other until one decides. Returns the permitted probes with their nodes.
    async fn send_all_probes(&self, session: &Session) -> Vec<(usize, Probe)> {
        let mut all = self.probes(session);
        if !has_valid_credential(session) {
            all.truncate(probes::DATA_PROBES);
        }
        let mut nodes = self.cluster.nodes();
        let first = self.cluster.any_node();
        nodes.sort_by_key(|node| *node != first);
        let mut permitted = Vec::new();
        'probes: for probe in all {
            for &node in &nodes {
                if let Some(is_permitted) = self.probe(session, node, &probe).await {
                    if is_permitted {
                        permitted.push((node, probe));
                    }
                    continue 'probes;
                }
            }
            story::say(format!(
                "no node decides {} for {}",
                probe.name, session.credential.subject
            ));
        }
        permitted
    }

    async fn probe(&self, session: &Session, node: usize, probe: &Probe) -> Decision {
        let sent = elapsed();
        let is_permitted = session.send(node, &probe.request, &self.root).await?;
        // A node grants nothing under an expired policy, even while its control thread stands still.
        let mut oldest = sent.saturating_sub(propagation_time());
        if !is_permitted {
            oldest = oldest_policy_time(&self.cluster, node, sent);
            // The denial may come from the node to which the request was forwarded.
            for other in self.cluster.nodes() {
                oldest = oldest.min(oldest_policy_time(&self.cluster, other, sent));
            }
        }
        self.check_decision(session, node, probe, &(oldest..=elapsed()), is_permitted);
        Some(is_permitted)
    }

    /// Returns the only correct decision, if there is just one.
    fn expectation(&self, session: &Session, probe: &Probe, window: &Window) -> Decision {
        let Credential { subject, proof, lifetime } = &*session.credential;
        let clock_error = match proof {
            Proof::Token(_) => self.cluster.history.clock_error_max(),
            _ => Duration::ZERO,
        };
        let validity = window.start().saturating_sub(clock_error)..=*window.end() + clock_error;
        if !lifetime.get().is_possible(&validity) {
            return Some(false);
        }
        let is_permitted = self.policy.expectation(window, subject, &probe.requirement)?;
        (!is_permitted || lifetime.get().is_certain(&validity)).then_some(is_permitted)
    }

    fn check_decision(
        &self,
        session: &Session,
        node: usize,
        probe: &Probe,
        window: &Window,
        is_permitted: bool,
    ) {
        let Some(expected) = self.expectation(session, probe, window) else { return };
        if is_permitted == expected {
            return story::count(if expected { PERMITTED } else { DENIED }, 1);
        }
        let Credential { subject, proof, .. } = &*session.credential;
        let Probe { name, requirement, .. } = probe;
        let detail = format!(
            "{name} at n{node} in {window:.3?} needs {requirement:?}; sent by {subject} with {proof:?}"
        );
        story::broken(if expected { NEVER_DENIED } else { NEEDS_PERMISSION }, detail);
    }

    async fn check_listings(&self, node: usize, window: &Window) {
        let list = async || {
            let failed = |error: ClientError| format!("n{node}: {error}");
            let mut admin = connect(node, client_options()).await?.admin();
            let access = admin.get_access(pb::GetAccessRequest {}).await.map_err(failed)?;
            let quotas = admin.list_quotas(pb::ListQuotasRequest {}).await.map_err(failed)?;
            Ok((access.policy, quotas.quotas))
        };
        let (policy, quotas) = self.cluster.retry("a node lists its ACLs and quotas", list).await;
        self.policy.check_listing(node, window, &policy);
        if !quotas.contains(&quota()) {
            story::broken("a quota is kept", format!("n{node} has {quotas:?}"));
        }
    }
}

fn has_valid_credential(session: &Session) -> bool {
    session.credential.lifetime.get().is_possible(&(elapsed()..=elapsed()))
}

fn quota() -> pb::UserQuota {
    pb::UserQuota {
        user: SUBJECTS[0].into(),
        write_bytes_per_second: Some(QUOTA_BYTES_PER_SECOND),
        ..Default::default()
    }
}
