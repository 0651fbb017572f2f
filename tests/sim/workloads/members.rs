//! An operator who follows the manual. Founding, joining, leaving and replacing survive a crash at any point, and a
//! node that fails to join stops nobody.

use super::{Kind, MEMBERS, Step, Workload};
use crate::cluster::{self, Cluster};
use crate::node::Port;
use crate::operator::{nodes, wrong_disks};
use crate::plan::{pick, up_to};
use crate::story;
use duramen::testing::Chance;
use duramen_client::wire::pb::duramen::v1 as pb;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

pub const KIND: Kind = Kind {
    name: MEMBERS,
    fits: |_| true,
    needs_fixed_members: false,
    counters: &[JOINS, FAILED_JOINS, LEAVES, REPLACEMENTS, wrong_disks::STOPPED],
    create: |cluster, mut chance| {
        Box::new(Members { cluster, seed: chance.next_u64(), is_done: Cell::new(false) })
    },
};

const JOINS: &str = "nodes joined";
const FAILED_JOINS: &str = "nodes failed to join";
const LEAVES: &str = "nodes left";
const REPLACEMENTS: &str = "nodes replaced";
const CHANGES: usize = 2;
const PAUSE_MAX: Duration = Duration::from_secs(3);

struct Members {
    cluster: Rc<Cluster>,
    seed: u64,
    is_done: Cell<bool>,
}

impl Workload for Members {
    fn prepare(&self) -> Step<'_> {
        Box::pin(async {})
    }

    fn load(&self) -> Step<'_> {
        Box::pin(async {
            let chance = &mut Chance::new(self.seed);
            for _ in 0..CHANGES {
                tokio::time::sleep(up_to(chance, PAUSE_MAX)).await;
                let nodes = self.cluster.nodes();
                let node = pick(chance, &nodes);
                match chance.below(4) {
                    0 if nodes.len() >= 2 => self.leave(node).await,
                    1 if nodes.len() >= 3 => self.replace(node, chance).await,
                    2 => self.fail_to_join().await,
                    _ => self.join().await,
                }
            }
            self.is_done.set(true);
        })
    }

    fn progress(&self) -> Step<'_> {
        let attempt = async || self.is_done.get().then_some(()).ok_or("not yet".into());
        Box::pin(self.cluster.retry("the operator is done", attempt))
    }

    /// Each node has said by now that the cluster is whole. They must mean the same one.
    fn check(&self) -> Step<'_> {
        Box::pin(async {
            let mut views = Vec::new();
            for node in self.cluster.nodes() {
                let status =
                    self.cluster.retry("a status", async || cluster::status(node).await).await;
                let active = status.nodes.into_iter().filter(|node| node.state == "active");
                views.push((
                    status.cluster_id,
                    active.map(|it| (it.id, it.uuid)).collect::<Vec<_>>(),
                ));
            }
            if views.iter().any(|view| *view != views[0]) {
                story::broken("all nodes agree on the members", format!("{views:?}"));
            }
        })
    }
}

impl Members {
    async fn join(&self) {
        nodes::join(&self.cluster).await;
        story::count(JOINS, 1);
    }

    /// The others cannot reach the new node. They must go on, and be able to remove it.
    async fn fail_to_join(&self) {
        story::say("the next node has a wrong address");
        let node = self.cluster.add(|settings| {
            let mut wrong = settings.rpc.addr;
            wrong.set_port(Port::Closed as u16);
            settings.cluster.advertise_rpc = Some(wrong.into());
        });
        nodes::until_state(&self.cluster, node, "active").await;
        self.cluster.create_topic(&format!("beside-n{node}"), 1, &[]).await;
        self.cluster.retire(node);
        let request = pb::RemoveNodeRequest { node: format!("n{node}"), force: false };
        nodes::take_out(&self.cluster, node, async |mut admin| {
            admin.remove_node(request.clone()).await
        })
        .await;
        story::count(FAILED_JOINS, 1);
    }

    async fn leave(&self, node: usize) {
        nodes::decommission(&self.cluster, node).await;
        story::count(LEAVES, 1);
    }

    /// A disk is lost only while each group has three voters: the cluster promises to survive no more.
    async fn replace(&self, node: usize, chance: &mut Chance) {
        if chance.below(4) == 0 {
            self.cluster.until_whole().await;
            self.cluster.retire(node);
        } else {
            wrong_disks::start_in_place_of(&self.cluster, node, chance).await;
        }
        self.join().await;
        let request =
            pb::ReplaceNodeRequest { dead: format!("n{node}"), replacement: String::new() };
        nodes::take_out(&self.cluster, node, async |mut admin| {
            admin.replace_node(request.clone()).await
        })
        .await;
        story::count(REPLACEMENTS, 1);
    }
}
