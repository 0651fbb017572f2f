//! A cluster under load, with what an episode needs to drive it.

use crate::checker::{self, Copy, Ledger};
use crate::cluster::{Cluster, Node, exe};
use crate::load::Load;
use crate::read::{replica_of, spans_of};
use duramen::testing::eventually;
use serde_json::Value;
use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

/// How long a condition may take to come true.
const PATIENCE: Duration = Duration::from_secs(60);
pub const TOPIC: &str = "storm";

pub struct Stage {
    pub cluster: Cluster,
    pub load: Option<Load>,
    pub partitions: u32,
}

impl Stage {
    pub fn wait(&self, time: Duration) {
        std::thread::sleep(time);
    }

    /// Waits until `holds` is true. If that takes too long, panics with the nodes' last log lines.
    pub fn until(&mut self, what: &str, mut holds: impl FnMut(&mut Self) -> bool) {
        if eventually(PATIENCE, || holds(self).then_some(())).is_some() {
            return;
        }
        for (number, node) in self.cluster.nodes.iter().enumerate() {
            eprintln!("--- {}\n{}", node.name, self.cluster.last_lines(number, 25));
        }
        let directory = self.cluster.directory.display();
        panic!("not within {PATIENCE:?}: {what}; the nodes' logs are in {directory}");
    }

    /// Waits until each partition acknowledges again.
    pub fn until_acknowledged(&mut self, when: &str) {
        let before = self.load.as_ref().expect("under load").acknowledged();
        self.until(&format!("every partition acknowledges, {when}"), |stage| {
            let now = stage.load.as_ref().expect("under load").acknowledged();
            now.iter().zip(&before).all(|(now, before)| now > before)
        });
    }

    /// Runs the program against the nodes that are up; returns its output.
    pub fn ask(&self, arguments: &[&str]) -> Result<String, String> {
        let up = (0..self.cluster.nodes.len()).filter(|number| self.cluster.is_up(*number));
        let addresses: Vec<String> = up.map(|n| self.cluster.nodes[n].rpc.clone()).collect();
        let output = Command::new(exe())
            .args(arguments)
            .args(["--rpc-addr", &addresses.join(",")])
            .output()
            .map_err(|error| error.to_string())?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        Err(String::from_utf8_lossy(&output.stderr).into_owned())
    }

    /// As [`Stage::ask`], but tries again until it works: a cluster without a leader refuses.
    pub fn admin(&mut self, arguments: &[&str]) -> String {
        let mut answer = Err(String::new());
        self.until(&format!("duramen {} works", arguments.join(" ")), |stage| {
            answer = stage.ask(arguments);
            if let Err(error) = &answer {
                std::thread::sleep(Duration::from_millis(200));
                if crate::is_verbose() {
                    eprintln!("duramen {}: {error}", arguments.join(" "));
                }
            }
            answer.is_ok()
        });
        answer.unwrap_or_default()
    }

    pub fn status(&self) -> Option<Value> {
        serde_json::from_str(&self.ask(&["cluster", "status", "--json"]).ok()?).ok()
    }

    /// The leader of partition 0, as an index into the list of nodes.
    pub fn leader(&mut self) -> usize {
        self.leader_of(0)
    }

    /// The leader of a partition.
    pub fn leader_of(&mut self, partition: u32) -> usize {
        let mut found = None;
        self.until(&format!("partition {partition} has a leader"), |stage| {
            found = stage.leader_now(partition);
            found.is_some()
        });
        found.expect("waited for")
    }

    fn leader_now(&self, partition: u32) -> Option<usize> {
        let status = self.status()?;
        let topics = status["topics"].as_array()?;
        let topic = topics.iter().find(|topic| topic["name"] == TOPIC)?;
        let leader =
            topic["partitions"][partition as usize]["leader"].as_u64().filter(|node| *node > 0)?;
        let nodes = status["nodes"].as_array()?;
        let node = nodes.iter().find(|node| node["id"] == leader)?;
        self.cluster.nodes.iter().position(|own| node["name"] == own.name)
    }

    /// Waits until all nodes are members and alive, and all partitions have all their replicas.
    pub fn until_whole(&mut self) {
        self.until("the cluster is whole and healthy", |stage| {
            let Some(status) = stage.status() else { return false };
            let count = stage.cluster.nodes.len();
            let is_member = |replica: &&Value| replica["state"] == "member";
            let is_complete = |partition: &Value, wanted: usize| {
                let replicas = partition["replicas"].as_array();
                replicas.is_some_and(|all| all.iter().filter(is_member).count() == wanted)
            };
            let topics = status["topics"].as_array();
            status["healthy"] == true
                && stage.members(&status) == count
                && topics.into_iter().flatten().all(|topic| {
                    let partitions = topic["partitions"].as_array();
                    let wanted = if topic["name"] == TOPIC { count } else { count.min(3) };
                    let is_complete = |partition: &Value| is_complete(partition, wanted);
                    partitions.is_some_and(|partitions| partitions.iter().all(is_complete))
                })
        });
    }

    /// How many nodes are active members and alive.
    pub fn members(&self, status: &Value) -> usize {
        let is_there = |node: &&Value| node["state"] == "active" && node["presence"] == "alive";
        status["nodes"].as_array().map_or(0, |nodes| nodes.iter().filter(is_there).count())
    }

    /// Ends the load, waits until all replicas have the same end, and reads them all.
    pub fn end(&mut self) -> (Ledger, BTreeMap<u32, Vec<Copy>>) {
        let ledger = self.load.take().expect("under load").finish();
        self.until("all replicas end alike", |stage| {
            let spans = |node: &Node| spans_of(&node.rpc, TOPIC).unwrap_or_default();
            let spans: Vec<_> = stage.cluster.nodes.iter().map(spans).collect();
            (0..stage.partitions).all(|partition| {
                let ends = spans.iter().map(|spans| spans.get(&partition).map(|(_, end)| *end));
                let ends: Vec<_> = ends.collect();
                ends[0].is_some() && ends.iter().all(|end| *end == ends[0])
            })
        });
        let mut copies = BTreeMap::new();
        for partition in 0..self.partitions {
            let of_partition: &mut Vec<Copy> = copies.entry(partition).or_default();
            for number in 0..self.cluster.nodes.len() {
                let node = &self.cluster.nodes[number];
                let name = node.name.clone();
                let rpc = node.rpc.clone();
                let mut read = None;
                self.until(&format!("{name} reads partition {partition}"), |_| {
                    read = replica_of(&rpc, TOPIC, partition);
                    read.is_some()
                });
                of_partition.push(Copy { node: name, ..read.expect("waited for") });
            }
        }
        (ledger, copies)
    }

    /// Ends the load and checks the replicas.
    pub fn judge(&mut self) -> (Ledger, Vec<String>) {
        let (ledger, copies) = self.end();
        let wrong = checker::check(&ledger, &copies);
        (ledger, wrong)
    }
}
