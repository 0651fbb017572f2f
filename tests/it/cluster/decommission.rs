// Decommissioning a node that a topic needs for its replication factor.

use crate::harness::binary::run;
use duramen::testing::Cluster;

#[test]
fn leaving_too_few_nodes_needs_force() {
    let cluster = Cluster::start(4);
    let address = cluster.node(1).rpc_addr().to_string();
    let node_command = |arguments: &str| {
        let line = format!("node {arguments} --yes --addr {address}");
        let output = run(&line.split(' ').collect::<Vec<_>>(), b"");
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    };
    let (succeeded, errors) = node_command("leave n4 --require-replicas");
    assert!(succeeded && !errors.contains("remaining nodes"), "{errors}");

    let shortage = "the remaining nodes can hold only 2 of the 3 replicas of the topic log";
    for arguments in ["leave n3", "leave n3 --require-replicas", "keep n1 n2"] {
        let (succeeded, errors) = node_command(arguments);
        assert!(!succeeded && errors.contains(shortage), "{errors}");
    }
    assert_eq!(super::status(&mut cluster.admin(1)).nodes[2].state, "active");

    let (succeeded, errors) = node_command("leave n3 --force");
    assert!(succeeded && errors.contains(&format!("warning: {shortage}")), "{errors}");
}
