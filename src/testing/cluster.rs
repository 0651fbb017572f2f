//! A cluster of nodes in the process of a test, over real sockets.
//! Nodes can be cut off from each other, crashed and started again.

use super::address::GossipAddresses;
use super::builder::TestNodeBuilder;
use super::load::{Load, LoadGeneratorTarget, LoadPlan};
use super::node::TestNode;
use super::settle;
use super::stopped::Stopped;
use super::wait::{PATIENCE, block_on, until_or};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Admin, Client, ClientOptions};
use duramen_model::{GroupId, NodeId, TopicName};
use duramen_ops::settings::{HostPort, Settings};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, PoisonError, RwLock};

/// A cluster of nodes under test, numbered from 1 in the order in which they joined. Node 2 is named `n2` and has id 2
/// in the cluster.
///
/// Stopped nodes can be restarted, and then use different ports. Dropping the cluster stops all nodes immediately,
/// without further checks.
pub struct Cluster {
    members: Vec<TestClusterMember>,
    gossip_addresses: GossipAddresses,
    load_addresses: Arc<RwLock<Vec<String>>>,
    settings: Box<dyn Fn(&mut Settings)>,
    /// The pairs of nodes whose link is cut, the lower number first.
    cut_links: RefCell<BTreeSet<(usize, usize)>>,
}

enum TestClusterMember {
    Up(Box<TestNode>),
    Down(Box<Stopped>),
    Gone,
}

impl Cluster {
    /// Starts `nodes` nodes with default settings, and returns once the cluster is healthy and settled.
    ///
    /// # Panics
    /// Panics if the nodes do not form a cluster in time.
    pub fn start(nodes: usize) -> Self {
        Self::start_with(nodes, |_| {})
    }

    /// Like [`Cluster::start`], but applies `settings` to each node's settings.
    ///
    /// # Panics
    /// See [`Cluster::start`].
    pub fn start_with(nodes: usize, settings: impl Fn(&mut Settings) + 'static) -> Self {
        let mut cluster = Self {
            members: Vec::new(),
            gossip_addresses: GossipAddresses::allocate(),
            load_addresses: Arc::default(),
            settings: Box::new(settings),
            cut_links: RefCell::default(),
        };
        for _ in 0..nodes {
            cluster.add();
        }
        cluster.until_healthy();
        cluster.until_settled();
        cluster
    }

    /// Returns a builder for an additional node, which joins through the first node.
    pub fn builder(&self) -> TestNodeBuilder {
        let number = self.members.len() + 1;
        let own = self.gossip_addresses.of(number);
        let first = self.gossip_addresses.of(1);
        TestNode::builder().settings(|settings| {
            settings.gossip.addr = own;
            settings.node.name = Some(format!("n{number}"));
            if number > 1 {
                settings.gossip.join = vec![first.into()];
            }
            (self.settings)(settings);
        })
    }

    /// Starts an additional node and waits until it is a member and settled. Returns its number.
    ///
    /// # Panics
    /// Panics if the node does not become a member in time.
    pub fn add(&mut self) -> usize {
        let node = self.builder().start();
        self.admit(node)
    }

    /// Adds a node that the test has started by hand to this `Cluster`, after waiting for it to become a member.
    /// Returns the node's number.
    ///
    /// # Panics
    /// See [`Cluster::add`].
    pub fn admit(&mut self, node: TestNode) -> usize {
        node.until("it is a member of the cluster", |node| node.cluster().control.node().is_some());
        self.members.push(TestClusterMember::Up(Box::new(node)));
        self.update_load_addresses();
        self.until_settled();
        self.members.len()
    }

    /// Returns a node's gossip address, through which other nodes can join the cluster.
    pub fn join_addr(&self, number: usize) -> HostPort {
        self.gossip_addresses.of(number).into()
    }

    /// Returns the running node with the given number, starting at 1.
    ///
    /// # Panics
    /// Panics if the node is not running.
    pub fn node(&self, number: usize) -> &TestNode {
        match &self.members[number - 1] {
            TestClusterMember::Up(node) => node,
            TestClusterMember::Down(_) | TestClusterMember::Gone => {
                panic!("node {number} does not run")
            }
        }
    }

    /// Returns the running nodes with their numbers.
    pub fn nodes(&self) -> impl Iterator<Item = (usize, &TestNode)> {
        (1..).zip(&self.members).filter_map(|(number, member)| match member {
            TestClusterMember::Up(node) => Some((number, &**node)),
            TestClusterMember::Down(_) | TestClusterMember::Gone => None,
        })
    }

    // Waiting

    /// Blocks until a condition holds.
    ///
    /// # Panics
    /// Panics on timeout, with a message that shows the state of each node.
    pub fn until(&self, what: &str, mut holds: impl FnMut(&Self) -> bool) {
        self.until_some(what, |cluster| holds(cluster).then_some(()));
    }

    /// Like [`Cluster::until`], but waits for `find` to return a value.
    ///
    /// # Panics
    /// See [`Cluster::until`].
    pub fn until_some<T>(&self, what: &str, mut find: impl FnMut(&Self) -> Option<T>) -> T {
        until_or(PATIENCE, || find(self), || format!("{what}\n{}", self.sight()))
    }

    /// Waits until every running node sees all others as members, the controller's Raft group has all its voters, and
    /// each partition has its replicas and one leader.
    ///
    /// # Panics
    /// Panics on timeout.
    pub fn until_healthy(&self) {
        self.until("every node sees a healthy cluster", |cluster| {
            cluster.nodes().all(|(_, node)| {
                let catalogue = node.cluster().control.catalogue();
                let goal = duramen_metadata::cluster::controller_group(&catalogue).len();
                let count = cluster.nodes().count();
                node.cluster().status().healthy
                    && catalogue.controller.voters.len() == goal
                    && catalogue.active_nodes().count() == count
            })
        });
    }

    /// Like [`TestNode::until_settled`], but for all running nodes. Every start and restart calls this.
    ///
    /// Partitions without a majority of running replicas are skipped. The call returns at once if a link is cut, or if
    /// no majority of the nodes is running.
    pub fn until_settled(&self) {
        let running: Vec<_> = self.nodes().map(|(_, node)| node).collect();
        if self.cut_links.borrow().is_empty() && 2 * running.len() > self.members.len() {
            settle::until_settled(&running);
        }
    }

    /// Waits until some node knows the topic, and returns the id of the partition's Raft group.
    ///
    /// # Panics
    /// Panics on timeout.
    pub fn group(&self, topic: &str, partition: u32) -> GroupId {
        let name = TopicName::new(topic).expect("a valid name");
        self.until_some(&format!("topic {topic} is known"), |cluster| {
            cluster.nodes().find_map(|(_, node)| {
                let catalogue = node.cluster().control.catalogue();
                let topic = catalogue.topics.get(&name)?;
                Some(GroupId::partition_of(topic.id, partition))
            })
        })
    }

    /// Waits until a partition has a leader, and returns that node's number.
    ///
    /// # Panics
    /// Panics if no leader is elected in time.
    pub fn leader_of(&self, topic: &str, partition: u32) -> usize {
        let group = self.group(topic, partition);
        self.until_some(&format!("{topic}/{partition} has a leader"), |cluster| {
            cluster.leader_now(group)
        })
    }

    /// Returns the number of the node that leads a Raft group. If several nodes claim leadership, returns the one with
    /// the highest term.
    pub fn leader_now(&self, group: GroupId) -> Option<usize> {
        let led = self.nodes().filter_map(|(number, node)| {
            let known = node.cluster().live.leaders.of(group)?;
            known.led_here.map(|_| (known.term, number))
        });
        led.max().map(|(_, number)| number)
    }

    /// Returns a human-readable description of each running node's state.
    pub fn sight(&self) -> String {
        self.nodes().map(|(number, node)| format!("n{number}: {}\n", node.sight())).collect()
    }

    // Clients

    /// Opens an administrative connection to a node.
    ///
    /// # Panics
    /// Panics if the node is unreachable.
    pub fn admin(&self, number: usize) -> Admin {
        self.client(number).admin()
    }

    /// Opens a client connection to a node.
    ///
    /// # Panics
    /// See [`Cluster::admin`].
    pub fn client(&self, number: usize) -> Client {
        let address = self.node(number).rpc_addr().to_string();
        block_on(Client::connect(&address, ClientOptions::default())).expect("the node responds")
    }

    /// Creates a topic and waits until all its replicas and leaders are up.
    ///
    /// # Panics
    /// Panics if the request is rejected, or the topic is not ready in time.
    pub fn create_topic(&self, name: &str, partitions: u32, replication_factor: u32) {
        let (number, _) = self.nodes().next().expect("a node runs");
        let request = pb::CreateTopicRequest {
            name: name.into(),
            partitions,
            replication_factor,
            settings: None,
        };
        block_on(self.admin(number).create_topic(request)).expect("the topic is created");
        let name = TopicName::new(name).expect("it was created");
        self.until("every node knows the topic, and has its replicas", |cluster| {
            cluster.nodes().all(|(_, node)| {
                let catalogue = node.cluster().control.catalogue();
                let mut hosted = catalogue.hosted_by(id(node)).filter(|one| *one.topic == name);
                catalogue.topics.contains_key(&name)
                    && hosted
                        .all(|one| node.partitions().get(name.as_str(), one.partition).is_some())
            })
        });
        self.until_healthy();
    }

    /// Starts producing to and consuming from partition 0 of a topic, rotating through the nodes.
    pub fn load(&self, topic: &str, plan: LoadPlan) -> Load {
        let aim = LoadGeneratorTarget {
            addresses: Arc::clone(&self.load_addresses),
            topic: topic.into(),
        };
        Load::start(aim, plan, PATIENCE)
    }

    /// Gives the load generator's clients the addresses of the nodes that are currently running.
    fn update_load_addresses(&self) {
        let all = self.nodes().map(|(_, node)| node.rpc_addr().to_string()).collect();
        *self.load_addresses.write().unwrap_or_else(PoisonError::into_inner) = all;
    }

    // Fault injection

    /// Crashes a node as if its process had been killed.
    ///
    /// # Panics
    /// See [`TestNode::crash`].
    pub fn crash(&mut self, number: usize) {
        let stopped = self.take(number).crash();
        self.members[number - 1] = TestClusterMember::Down(Box::new(stopped));
    }

    /// Stops a node gracefully.
    ///
    /// # Panics
    /// See [`TestNode::stop`].
    pub fn stop_node(&mut self, number: usize) {
        let stopped = self.take(number).stop();
        self.members[number - 1] = TestClusterMember::Down(Box::new(stopped));
    }

    /// Starts a crashed or stopped node again from its stored data, on other ports. Then calls
    /// [`Cluster::until_settled`].
    ///
    /// # Panics
    /// Panics if the node is running or does not start.
    pub fn restart(&mut self, number: usize) {
        self.restart_unsettled(number);
        self.until_settled();
    }

    /// Like [`Cluster::restart`], but returns as soon as recovery has finished. Use this to test a node's behaviour
    /// right after startup.
    ///
    /// # Panics
    /// See [`Cluster::restart`].
    pub fn restart_unsettled(&mut self, number: usize) {
        let node = self.stopped(number).start_unsettled();
        self.members[number - 1] = TestClusterMember::Up(Box::new(node));
        self.update_load_addresses();
    }

    /// Removes a crashed or stopped node from this `Cluster`, so that the test can inspect it or start it manually.
    ///
    /// # Panics
    /// Panics if the node is running.
    pub fn stopped(&mut self, number: usize) -> Stopped {
        match std::mem::replace(&mut self.members[number - 1], TestClusterMember::Gone) {
            TestClusterMember::Down(stopped) => *stopped,
            TestClusterMember::Up(_) | TestClusterMember::Gone => {
                panic!("node {number} was not stopped")
            }
        }
    }

    /// Removes a running node from this `Cluster` and returns it.
    ///
    /// # Panics
    /// Panics if the node is not running.
    pub fn take(&mut self, number: usize) -> TestNode {
        let TestClusterMember::Up(node) =
            std::mem::replace(&mut self.members[number - 1], TestClusterMember::Gone)
        else {
            panic!("node {number} does not run");
        };
        self.update_load_addresses();
        *node
    }

    /// Cuts the link between two nodes, so that their Raft messages are dropped. Gossip and other RPCs still work.
    pub fn cut(&self, one: usize, other: usize) {
        self.set_link_cut(one, other, true);
    }

    /// Restores the link between two nodes.
    pub fn mend(&self, one: usize, other: usize) {
        self.set_link_cut(one, other, false);
    }

    /// Cuts the links between a node and all other running nodes.
    pub fn isolate(&self, number: usize) {
        let others = self.nodes().filter(|(other, _)| *other != number);
        others.for_each(|(other, _)| self.cut(number, other));
    }

    /// Restores all links between running nodes.
    pub fn heal(&self) {
        for (one, _) in self.nodes() {
            for (other, _) in self.nodes().filter(|(other, _)| *other > one) {
                self.mend(one, other);
            }
        }
    }

    fn set_link_cut(&self, one: usize, other: usize, is_cut: bool) {
        let pair = (one.min(other), one.max(other));
        if is_cut {
            self.cut_links.borrow_mut().insert(pair);
        } else {
            self.cut_links.borrow_mut().remove(&pair);
        }
        self.node(one).peers().cut(id(self.node(other)), is_cut);
        self.node(other).peers().cut(id(self.node(one)), is_cut);
    }
}

fn id(node: &TestNode) -> NodeId {
    node.cluster().control.node().expect("a member")
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.nodes()).finish()
    }
}
