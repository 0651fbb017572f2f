//! Topics that are deleted and created again. No node denies a topic once it is created, and a group's position ends
//! with its topic.

use super::{Kind, Step, Workload};
use crate::cluster::{Cluster, connect, is_not_found, unless_it_exists};
use crate::kafka::{Answered, Client};
use crate::rights::client_options;
use crate::{read, story};
use duramen::log::batch::BatchBuilder;
use duramen::testing::Chance;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Admin, Target};
use duramen_model::{Record, Timestamp};
use duramen_sim::elapsed;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::timeout;

pub const KIND: Kind = Kind {
    name: "topics",
    fits: |_| true,
    needs_fixed_members: false,
    counters: &[CREATED_AGAIN],
    create: |cluster, mut chance| {
        Box::new(Topics { cluster, seed: chance.next_u64(), served_at: Cell::default() })
    },
};

const CREATED_AGAIN: &str = "topics created again";
const GROUP: &str = "of-deleted-topics";
const NO_MEMBER: (i32, &str) = (-1, "");
/// A deletion without an answer may come after the next creation. The round then waits for a topic that is gone.
const ROUND_MAX: Duration = Duration::from_secs(25);

struct Topics {
    cluster: Rc<Cluster>,
    seed: u64,
    /// When the last creation began.
    served_at: Cell<Duration>,
}

impl Workload for Topics {
    fn prepare(&self) -> Step<'_> {
        Box::pin(self.cluster.admit_application())
    }

    fn load(&self) -> Step<'_> {
        Box::pin(async {
            let chance = &mut Chance::new(self.seed);
            for round in 0.. {
                let name = format!("short-lived-{round}");
                match timeout(ROUND_MAX, self.round(&name, chance)).await {
                    Ok(Ok(())) => {}
                    Ok(Err(code)) => {
                        story::broken("no client is denied", format!("{name}: {code}"))
                    }
                    Err(_) => story::say(format!("{name} is given up")),
                }
                tokio::time::sleep(Duration::from_secs(1)).await;
                self.cluster.pause(chance).await;
            }
        })
    }

    fn progress(&self) -> Step<'_> {
        self.cluster.served_after_now("a topic is created", &self.served_at)
    }

    fn check(&self) -> Step<'_> {
        Box::pin(async {})
    }
}

impl Topics {
    async fn round(&self, name: &str, chance: &mut Chance) -> Answered {
        let mut client = Client::new(&self.cluster);
        let partition = (name, 0);
        self.create(name).await;
        self.use_at_once(name, chance).await;
        client.commit(GROUP, NO_MEMBER, partition, 1).await?;
        let describe = async |mut admin: Admin| admin.describe_topic(describing(name)).await;
        let old = self.cluster.administer("a topic is described", describe).await.id;
        let is_deleted_once = self.cluster.delete_topic(name).await;
        if chance.coin() {
            self.cluster.pause(chance).await;
        }
        self.create(name).await;
        story::count(CREATED_AGAIN, 1);
        let coordinator = self.until_coordinator_knows(&mut client, name, old).await;
        let (found, _) = client.position(GROUP, partition, false).await?;
        client.commit(GROUP, NO_MEMBER, partition, 2).await?;
        let is_sure = !client.has_lost && client.node_of(&group()).await == coordinator;
        if found != -1 && is_sure {
            story::broken("a position ends with its topic", format!("{name} is at {found}"));
        }
        self.cluster.pause(chance).await;
        let (found, _) = client.position(GROUP, partition, false).await?;
        if found != 2 && is_sure && is_deleted_once {
            story::broken("a confirmed position stays", format!("{name} is at {found}"));
        }
        self.cluster.delete_topic(name).await;
        Ok(())
    }

    /// Returns the coordinator, once its node has a newer topic of this name.
    async fn until_coordinator_knows(&self, client: &mut Client, name: &str, old: u32) -> usize {
        let attempt = async || {
            let node = Client::new(&self.cluster).node_of(&group()).await;
            let mut admin = connect(node, client_options()).await?.admin();
            let known =
                admin.describe_topic(describing(name)).await.map_err(|it| it.to_string())?;
            (known.id > old).then_some(node).ok_or(format!("n{node} has the old one"))
        };
        let node = self.cluster.retry("the coordinator knows the new topic", attempt).await;
        client.route(group(), node);
        node
    }

    async fn create(&self, name: &str) {
        let began = elapsed();
        let request =
            pb::CreateTopicRequest { name: name.into(), partitions: 1, ..Default::default() };
        let create =
            async |mut admin: Admin| unless_it_exists(admin.create_topic(request.clone()).await);
        self.cluster.beginnings.send_replace(self.cluster.any_node());
        self.cluster.administer("a topic is created", create).await;
        story::say(format!("topic {name} exists"));
        self.served_at.set(began);
    }

    /// Asks any node for a topic that has never been deleted.
    async fn use_at_once(&self, name: &str, chance: &mut Chance) {
        let node = self.cluster.any_node();
        let Ok(mut client) = connect(node, client_options()).await else { return };
        let target = Target::topic(name);
        let mut batch = BatchBuilder::new();
        batch.push(&Record::of_value("first", Timestamp(1))).unwrap();
        let batch = batch.finish().unwrap().into_bytes();
        let asked = async {
            match chance.below(4) {
                0 => client.produce_once(&target, batch).await.err(),
                1 => client.describe(name).await.err(),
                2 => client.fetch(&target, read::from_start()).await.err(),
                _ => client.admin().describe_topic(describing(name)).await.err(),
            }
        };
        if let Ok(Some(error)) = timeout(crate::cluster::ANSWER_MAX, asked).await
            && is_not_found(&error)
        {
            story::broken("no node denies a new topic", format!("n{node}: {error}"));
        }
    }
}

fn group() -> crate::kafka::Target {
    crate::kafka::Target::Group(GROUP.into())
}

fn describing(name: &str) -> pb::DescribeTopicRequest {
    pb::DescribeTopicRequest { name: name.into() }
}
