//! Tests a joining node's request against a running node. `clustering` itself must not use [`TestNode`].

use super::{TestNode, block_on};
use duramen_actors::controller::PeerCalls;
use duramen_api::control::{Answered, NodeJoinRequest};
use duramen_client::wire::dial::FallbackAddresses;
use duramen_client::wire::peer::PeerProof;
use duramen_metadata::cluster::NodeReport;
use duramen_model::NodeId;
use duramen_runtime::clustering::calls::ControllerPeerClient;
use std::collections::BTreeMap;

#[test]
fn a_joining_node_learns_the_names_that_its_peers_certificates_must_have() {
    let first = TestNode::builder().settings(|settings| settings.node.name = Some("first".into()));
    let first = first.start();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap().to_string();
    let node = NodeReport {
        uuid: uuid::Uuid::new_v4().to_string(),
        name: "second".into(),
        rpc_addr: address.clone(),
        gossip_addr: address,
        version: env!("CARGO_PKG_VERSION").into(),
        protocol_min: duramen_model::PROTOCOL_MIN,
        protocol_max: duramen_model::PROTOCOL,
        labels: BTreeMap::new(),
    };
    let calls = ControllerPeerClient::new(None, PeerProof::default(), FallbackAddresses::default());
    first.until("it accepts the second node", |first| {
        let request = NodeJoinRequest { node: node.clone(), cluster_id: String::new() };
        let response = block_on(calls.join(first.rpc_addr().to_string(), request));
        let Ok(Answered::Here(joined)) = response else { return false };
        assert_eq!((joined.members[0].node, &*joined.members[0].name), (NodeId(1), "first"));
        true
    });
}
