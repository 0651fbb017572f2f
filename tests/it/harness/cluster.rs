//! A cluster of the real binary, with a process for each node.

use super::binary::{Binary, serve};
use super::free_addr;
use super::settle::until_settled;
use duramen::testing::GossipAddresses;
use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

/// Nodes are numbered from 1, in the order in which they joined. They keep their gRPC addresses over restarts.
pub struct BinaryCluster {
    directory: PathBuf,
    network: GossipAddresses,
    flags: Vec<String>,
    addresses: Vec<String>,
    running: BTreeMap<usize, Binary>,
}

impl BinaryCluster {
    /// Starts the nodes `n1`, `n2` and so on with these further flags, and waits until they are settled.
    pub fn start(directory: &Path, nodes: usize, flags: &[&str]) -> Self {
        let mut cluster = Self {
            directory: directory.to_owned(),
            network: GossipAddresses::allocate(),
            flags: flags.iter().map(|flag| (*flag).to_owned()).collect(),
            addresses: (0..nodes).map(|_| free_addr()).collect(),
            running: BTreeMap::new(),
        };
        for number in 1..=nodes {
            cluster.restart(number);
        }
        cluster
    }

    /// Starts a node while those with lower numbers run, or all others. Waits until all are settled.
    pub fn restart(&mut self, number: usize) {
        self.restart_unsettled(number);
        until_settled(&self.nodes().map(|node| node.rpc.as_str()).collect::<Vec<_>>());
    }

    /// Starts a node, and waits only until it is ready.
    pub fn restart_unsettled(&mut self, number: usize) {
        let gossip = |number| self.network.of(number).to_string();
        let name = format!("n{number}");
        let own = gossip(number);
        let data_dir = self.directory.join(&name);
        let rpc = &self.addresses[number - 1];
        let mut command =
            serve(&data_dir, &["--node-name", &name, "--gossip-addr", &own, "--rpc-addr", rpc]);
        if number > 1 {
            command.args(["--join", &gossip(1)]);
        }
        let log = File::options().create(true).append(true).open(self.log(number)).unwrap();
        let node = Binary::start_unsettled_as(&data_dir, command.args(&self.flags).stderr(log));
        self.running.insert(number, node);
    }

    /// Takes a running node out, to stop or kill it.
    pub fn take(&mut self, number: usize) -> Binary {
        self.running.remove(&number).expect("the node runs")
    }

    /// The nodes that run.
    pub fn nodes(&self) -> impl Iterator<Item = &Binary> {
        self.running.values()
    }

    /// The gRPC addresses of all nodes.
    pub fn addresses(&self) -> Vec<String> {
        self.addresses.clone()
    }

    /// The file with a node's log.
    pub fn log(&self, number: usize) -> PathBuf {
        self.directory.join(format!("n{number}.log"))
    }
}
