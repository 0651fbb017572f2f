// A cluster that an earlier release created with three nodes grows to five.

use super::storage::store;
use super::{GOSSIP_KEY, fixture, start_cluster_at};
use crate::cluster::five_nodes::{
    NAMESPACE, TOPIC, assert_services_work, command, until_five_voters,
};
use crate::harness::binary::{Binary, serve};
use duramen::testing::{GossipAddresses, until_ok};
use serde_json::Value;
use std::process::Stdio;

#[test]
fn a_cluster_of_f550718c_that_grows_to_five_nodes_survives_the_loss_of_two() {
    let fixture = fixture("f550718c/cluster");
    let store = store(fixture.path());
    // With a slow tick, five processes on a loaded machine do not keep electing.
    let variables = [("DURAMEN_STORE_URL", store.as_str()), ("DURAMEN_CLUSTER_TICK", "300ms")];
    let network = GossipAddresses::allocate();
    let seeds = [1, 2, 3].map(|number| network.of(number).to_string());
    let mut nodes = start_cluster_at(fixture.path(), &variables, &network);
    let rpc = nodes[2].rpc.clone();
    // The catalogue has the fixture's addresses until the nodes have registered again.
    let seed = until_ok("the first node's new address is known", || {
        let text = command(&rpc, "cluster status --json")?;
        let status: Value = serde_json::from_str(&text).unwrap();
        let address = status["nodes"][0]["gossip_addr"].as_str().unwrap();
        if seeds.iter().any(|seed| seed == address) { Ok(address.to_owned()) } else { Err(text) }
    });
    for number in 3..5 {
        let name = format!("node-{number}");
        let gossip = network.of(number + 1).to_string();
        let flags = ["--node-name", &name, "--gossip-addr", &gossip, "--join", &seed];
        let directory = fixture.path().join(format!("n{number}"));
        let mut program = serve(&directory, &flags);
        program.env("DURAMEN_GOSSIP_KEY", GOSSIP_KEY);
        nodes.push(Binary::start_as(&directory, program.envs(variables).stderr(Stdio::null())));
    }
    command(&rpc, &format!("queue namespace create {NAMESPACE}")).unwrap();
    for topic in [TOPIC, NAMESPACE] {
        until_ok("it is raised", || {
            command(&rpc, &format!("topic alter {topic} --replication-factor 5"))
        });
    }
    until_five_voters(&rpc);
    // These were the majority of every internal topic.
    nodes.drain(..2).for_each(Binary::kill);
    assert_services_work(&rpc, nodes[0].kafka.parse().unwrap());
}
