//! Producers that register a new schema for each record. No id means two schemas, no node denies an id that was given,
//! and each restored record has its schema.

use super::access::{NEVER_DENIED, oldest_policy_time};
use super::{Kind, Restored, Step, Workload};
use crate::cluster::{ANSWER_MAX, Cluster, connect};
use crate::node::{self, Port};
use crate::rights::{application_options, client_options, stale_after};
use crate::{connection, story};
use duramen::log::batch::BatchBuilder;
use duramen::testing::Chance;
use duramen_api::schemas::SERVICE;
use duramen_client::{ClientOptions, Target};
use duramen_model::{Record, Timestamp};
use duramen_sim::elapsed;
use futures_util::future::join_all;
use serde_json::{Value, json};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::timeout;

pub const KIND: Kind = Kind {
    name: "schemas",
    fits: |_| true,
    needs_fixed_members: false,
    counters: &[REGISTERED, DELETED, RESTORED],
    create: |cluster, mut chance| {
        Box::new(Schemas {
            cluster,
            seed: chance.next_u64(),
            given: RefCell::default(),
            served_at: Cell::default(),
            admitted_at: Cell::default(),
        })
    },
};

const REGISTERED: &str = "schemas registered";
const DELETED: &str = "schemas deleted for good";
const RESTORED: &str = "restored records with their schema";
const TOPIC: &str = "typed";
const FORBIDDEN: u16 = 403;
const PRODUCERS: u64 = 2;
const DELETE_ONE_IN: u64 = 5;

struct Given {
    /// The name of its only type.
    name: String,
    /// From the first request to the response.
    request: Range<Duration>,
    is_deleted: bool,
}

struct Schemas {
    cluster: Rc<Cluster>,
    seed: u64,
    given: RefCell<BTreeMap<u64, Given>>,
    /// When the last registration began that has succeeded.
    served_at: Cell<Duration>,
    /// When the application's ACL was acknowledged.
    admitted_at: Cell<Duration>,
}

impl Workload for Schemas {
    fn prepare(&self) -> Step<'_> {
        Box::pin(async {
            self.cluster.admit_application().await;
            self.admitted_at.set(elapsed().saturating_sub(stale_after()));
            self.cluster.create_topic(TOPIC, 1, &[]).await;
        })
    }

    fn load(&self) -> Step<'_> {
        Box::pin(async {
            join_all((0..PRODUCERS).map(|producer| self.produce(producer))).await;
        })
    }

    fn progress(&self) -> Step<'_> {
        self.cluster.served_after_now("a schema is registered", &self.served_at)
    }

    fn check(&self) -> Step<'_> {
        Box::pin(async {
            let listed = self.listed(|| self.cluster.next_node()).await;
            self.expect_all(&listed, Duration::MAX, "an id that was given stays");
        })
    }

    fn check_restored<'a>(&'a self, restored: &'a Restored) -> Step<'a> {
        Box::pin(async {
            let listed = self.listed(|| restored.node).await;
            self.expect_all(&listed, restored.began, "a backup has the earlier schemas");
            for (id, name) in self.records(restored.node).await {
                story::count(RESTORED, 1);
                if !self.is_allowed(id, &name, listed.get(&id)) {
                    story::broken(
                        "a restored record has its schema",
                        format!("{name} with the id {id}"),
                    );
                }
            }
            let id = self.register(|| restored.node, "restored", "AfterRestore").await;
            if let Some(old) = self.given.borrow().get(&id) {
                story::broken(
                    "an id means one schema",
                    format!("n{} gives {id}, that of {}", restored.node, old.name),
                );
            }
        })
    }
}

/// Sends a request as the administrator. Returns an error if the request should be retried.
pub async fn send(node: usize, request: &str, body: &str) -> Result<Value, String> {
    let (status, body) = exchange(node, &client_options(), request, body).await?;
    parse(node, status, &body)
}

async fn exchange(
    node: usize,
    options: &ClientOptions,
    request: &str,
    body: &str,
) -> Result<(u16, String), String> {
    let exchange = async {
        let connection = connection::open(node::address(node, Port::Http), options).await?;
        connection::http(connection, request, body).await
    };
    let response =
        timeout(ANSWER_MAX, exchange).await.map_err(|_| format!("n{node}: no response"))?;
    response.map_err(|error| format!("n{node}: {error}"))
}

fn parse(node: usize, status: u16, body: &str) -> Result<Value, String> {
    if status == FORBIDDEN {
        story::broken(NEVER_DENIED, format!("n{node}: {body}"));
    }
    match status {
        FORBIDDEN | 429 | 503 | 504 => Err(format!("n{node}: {body}")),
        _ => serde_json::from_str(body).map_err(|_| format!("n{node}: the response is truncated")),
    }
}

fn name_in(response: &Value) -> Option<String> {
    let schema: Value = serde_json::from_str(response["schema"].as_str()?).ok()?;
    schema["name"].as_str().map(str::to_owned)
}

impl Schemas {
    /// Like [`send`], as a client whose permissions come from an ACL.
    async fn send_as_application(
        &self,
        node: usize,
        request: &str,
        body: &str,
    ) -> Result<Value, String> {
        let began = elapsed();
        let (status, body) = exchange(node, &application_options(), request, body).await?;
        if status == FORBIDDEN
            && oldest_policy_time(&self.cluster, node, began) < self.admitted_at.get()
        {
            return Err(format!("n{node} does not have the ACL yet"));
        }
        parse(node, status, &body)
    }

    async fn produce(&self, producer: u64) {
        let chance = &mut Chance::new(self.seed ^ producer);
        let any = || self.cluster.any_node();
        for number in 0.. {
            let name = format!("P{producer}N{number}");
            let began = elapsed();
            let id = self.register(any, &name, &name).await;
            story::count(REGISTERED, 1);
            self.served_at.set(began);
            let is_deleted = chance.below(DELETE_ONE_IN) == 0;
            let given = Given { name: name.clone(), request: began..elapsed(), is_deleted };
            let may_be_replaced = self.may_be_replaced(id);
            if let Some(other) = self.given.borrow_mut().insert(id, given)
                && !may_be_replaced
            {
                story::broken(
                    "an id means one schema",
                    format!("{id} is {} and {name}", other.name),
                );
            }
            if !is_deleted {
                self.append(id, &name).await;
            }
            if let Ok(found) =
                self.send_as_application(any(), &format!("GET /schemas/ids/{id}"), "").await
                && !self.is_allowed(id, &name, name_in(&found).as_ref())
            {
                story::broken("no node denies an id", format!("{id} of {name}: {found}"));
            }
            if is_deleted {
                for query in ["", "?permanent=true"] {
                    let _ = self
                        .send_as_application(any(), &format!("DELETE /subjects/{name}{query}"), "")
                        .await;
                }
                story::count(DELETED, 1);
            }
            self.cluster.pause(chance).await;
        }
    }

    async fn register(&self, node: impl Fn() -> usize, subject: &str, name: &str) -> u64 {
        let body = json!({"schema": json!({"type": "fixed", "name": name, "size": 1}).to_string()})
            .to_string();
        let request = format!("POST /subjects/{subject}/versions");
        let attempt = async || self.send_as_application(node(), &request, &body).await;
        let response = self.cluster.retry("a schema is registered", attempt).await;
        response["id"].as_u64().unwrap_or_else(|| panic!("{name}: {response}"))
    }

    /// One attempt: the check needs no particular record.
    async fn append(&self, id: u64, name: &str) {
        let Ok(mut client) = connect(self.cluster.any_node(), client_options()).await else {
            return;
        };
        let mut batch = BatchBuilder::new();
        batch.push(&Record::of_value(format!("{id} {name}").into_bytes(), Timestamp(1))).unwrap();
        let target = Target::topic(TOPIC);
        let batch = batch.finish().unwrap().into_bytes();
        let _ = timeout(ANSWER_MAX, client.produce_once(&target, batch)).await;
    }

    /// The id and name that each record has.
    async fn records(&self, node: usize) -> Vec<(u64, String)> {
        let mut all = Vec::new();
        let mut next = 0;
        loop {
            let request = format!("GET /v1/topics/{TOPIC}/records?offset={next}");
            let page = self
                .cluster
                .retry("the records are read", async || send(node, &request, "").await)
                .await;
            // The backup may be older than the topic.
            let Some(records) = page["records"].as_array().filter(|it| !it.is_empty()) else {
                return all;
            };
            for record in records {
                let (id, name) = record["value"].as_str().unwrap().split_once(' ').unwrap();
                all.push((id.parse().unwrap(), name.to_owned()));
                next = record["offset"].as_u64().unwrap() + 1;
            }
        }
    }

    async fn listed(&self, node: impl Fn() -> usize) -> BTreeMap<u64, String> {
        let mut all = Vec::new();
        loop {
            let request = format!("GET /schemas?deleted=true&offset={}", all.len());
            let page = self
                .cluster
                .retry("the schemas are listed", async || send(node(), &request, "").await)
                .await;
            match page.as_array().unwrap_or_else(|| panic!("{page}"))[..] {
                [] => return all.into_iter().collect(),
                ref page => all.extend(
                    page.iter().map(|it| (it["id"].as_u64().unwrap(), name_in(it).unwrap())),
                ),
            }
        }
    }

    /// Returns whether only nodes that the seed has destroyed may have had the schema.
    fn may_be_lost(&self, id: u64) -> bool {
        let given = self.given.borrow();
        given.get(&id).is_some_and(|it| self.cluster.may_have_lost(SERVICE, 0, &it.request))
    }

    /// A surviving deposed leader may have an uncommitted schema with a lost id, which a recovery must keep.
    fn may_be_replaced(&self, id: u64) -> bool {
        self.may_be_lost(id)
            && self.cluster.loss.get().is_some_and(|loss| loss.has_diverged(SERVICE))
    }

    /// Returns whether the id that was given to `name` may now have the schema `found`.
    fn is_allowed(&self, id: u64, name: &str, found: Option<&String>) -> bool {
        match found {
            Some(found) => found == name || self.may_be_replaced(id),
            None => self.may_be_lost(id),
        }
    }

    fn expect_all(&self, listed: &BTreeMap<u64, String>, before: Duration, rule: &str) {
        for (id, Given { name, request, is_deleted }) in &*self.given.borrow() {
            let is_due = request.end < before && !is_deleted;
            if (is_due || listed.contains_key(id)) && !self.is_allowed(*id, name, listed.get(id)) {
                story::broken(rule, format!("{id} was {name}, and is {:?}", listed.get(id)));
            }
        }
    }
}
