//! What `duramen ps` and `duramen explain` get from a node in the test's process.

use duramen::testing::{TestNode, block_on};
use duramen_client::wire::pb::duramen::v1::explain_request::Subject;
use duramen_client::{Client, ClientOptions};

fn connect(node: &TestNode) -> Client {
    block_on(Client::connect(&node.rpc_addr().to_string(), ClientOptions::default())).unwrap()
}

/// The line that `duramen ps` prints about an actor's current work.
pub fn activity(node: &TestNode, actor: &str) -> Option<String> {
    let tree = block_on(connect(node).observer().tree("")).unwrap();
    tree.places.into_iter().find(|place| place.path == actor).unwrap().content
}

/// The whole explanation of a partition, as text.
pub fn explain_partition(node: &TestNode, partition: &str) -> String {
    let subject = Subject::Partition(partition.into());
    format!("{:?}", block_on(connect(node).observer().explain(subject)).unwrap())
}

/// The paths of the actors that have restarted since the node started.
pub fn restarted_actors(node: &TestNode) -> Vec<String> {
    let paths = node.actors().into_iter().map(|path| path.to_string());
    paths.filter(|path| node.place(path).restarts > 0).collect()
}
