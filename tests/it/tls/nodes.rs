// Nodes that authenticate each other.

use super::{LoggedNode, Pki, Port, issued, knock, options, replace};
use crate::harness::binary::run;
use bytes::Bytes;
use duramen::log::batch::BatchBuilder;
use duramen::testing::{Cluster, block_on};
use duramen_api::partition::PartitionApi;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{
    Client, ClientOptions, ClusterClient, ClusterOptions, Partitioning, ProducerOptions, Target,
};
use duramen_guards::tls::{Tls, TlsFiles};
use duramen_model::{GroupId, Record, Timestamp};
use duramen_observe::Outcome;
use duramen_sim::{LatencyAndFaultConfig, set_timing, simulate};
use std::rc::Rc;
use std::time::Duration;

fn cluster(pki: &Rc<Pki>, nodes: usize) -> Cluster {
    let pki = Rc::clone(pki);
    Cluster::start_with(nodes, move |settings| {
        let name = settings.node.name.clone().unwrap();
        settings.tls.dir = Some(pki.node(&name));
    })
}

pub fn batch(value: &'static [u8]) -> Bytes {
    let mut builder = BatchBuilder::new();
    builder.push(&Record::of_value(value.to_vec(), Timestamp(0))).unwrap();
    builder.finish().unwrap().into_bytes()
}

/// Creates the topic `orders`, with one partition and a replica on all three nodes.
fn create_orders(cluster: &Cluster, client: &ClientOptions) {
    block_on(async {
        let mut admin =
            Client::connect(&addresses(cluster)[0], client.clone()).await.unwrap().admin();
        let asked = pb::CreateTopicRequest {
            name: "orders".into(),
            partitions: 1,
            replication_factor: 3,
            settings: None,
        };
        admin.create_topic(asked).await.unwrap();
    });
    cluster.until_healthy();
}

/// Appends at the leader, which is found from these addresses.
fn append(addresses: &[String], client: &ClientOptions, value: &'static [u8]) -> u64 {
    let options = ClusterOptions { client: client.clone(), ..ClusterOptions::default() };
    block_on(async {
        let cluster = ClusterClient::connect(addresses, options, None).await.unwrap();
        let mut producer = cluster.producer("orders", ProducerOptions::default());
        let receipt = producer.send(Partitioning::Partition(0), batch(value)).await.unwrap();
        receipt.await.unwrap().ack.base_offset.0
    })
}

fn addresses(cluster: &Cluster) -> Vec<String> {
    cluster.nodes().map(|(_, node)| node.rpc_addr().to_string()).collect()
}

#[test]
fn three_nodes_agree_and_pass_on_within_tls_and_survive_a_leader() {
    let pki = Rc::new(Pki::new());
    let mut cluster = cluster(&pki, 3);
    let ada = options(&pki.client("ada"));
    create_orders(&cluster, &ada);
    let leader = cluster.leader_of("orders", 0);
    assert_eq!(append(&addresses(&cluster), &ada, b"one"), 0);
    // A follower forwards to the leader: as a node, on behalf of a client.
    let (_, follower) = cluster.nodes().find(|(number, _)| *number != leader).unwrap();
    let follower = follower.rpc_addr().to_string();
    block_on(async {
        let mut client = Client::connect(&follower, ada.clone()).await.unwrap();
        let ack = client.produce_once(&Target::topic("orders"), batch(b"two")).await.unwrap();
        assert_eq!(ack.base_offset.0, 1);
    });
    cluster.crash(leader);
    assert_eq!(append(&addresses(&cluster), &ada, b"three"), 2);
}

#[test]
fn a_follower_keeps_its_leader_while_it_reconnects_with_a_new_certificate() {
    simulate(|| {
        let pki = Rc::new(Pki::new());
        let cluster = cluster(&pki, 3);
        let ada = options(&pki.client("ada"));
        create_orders(&cluster, &ada);
        let leader = cluster.leader_of("orders", 0);
        let leader_id = cluster.node(leader).cluster().control.node().unwrap();
        let (_, follower) = cluster.nodes().find(|(number, _)| *number != leader).unwrap();
        let view = follower.cluster();
        let group =
            GroupId::partition_of(view.control.catalogue().topics.get("orders").unwrap().id, 0);
        // The handshakes must take longer than the interval at which the test looks.
        let latency_max = Duration::from_millis(30);
        set_timing(LatencyAndFaultConfig { latency_max, ..Default::default() });
        pki.node(&view.control.catalogue().nodes[&view.control.node().unwrap()].name);
        cluster.until("the follower reconnects", |_| follower.peers().misses(leader_id));
        assert_eq!(view.leader(group).node, Some(leader_id));
    });
}

#[test]
fn a_node_that_is_revoked_gets_nothing_more() {
    simulate(|| {
        let pki = Rc::new(Pki::new());
        let cluster = cluster(&pki, 3);
        let ada = options(&pki.client("ada"));
        create_orders(&cluster, &ada);
        let leader = cluster.leader_of("orders", 0);
        let revoked = (1..=3).find(|number| *number != leader).unwrap();
        let end = |number: usize| cluster.node(number).partition("orders", 0).high_watermark().0;
        append(&addresses(&cluster), &ada, b"before");
        cluster.until("it has what the others have", |_| end(revoked) == 1);

        let dir_of = |number: usize| cluster.node(number).settings().tls.dir.clone().unwrap();
        let certificate = dir_of(revoked).join("node.pem");
        let others: Vec<usize> = (1..=3).filter(|number| *number != revoked).collect();
        for number in &others {
            pki.revoke_file(&certificate, &dir_of(*number));
        }
        for number in &others {
            let path = format!("replicators/n{revoked}");
            cluster.node(*number).await_message(&path, "ConnectionLost", Outcome::Done);
        }
        // The other nodes are still a majority. The revoked one must not get what they store.
        let with_others: Vec<_> =
            others.iter().map(|number| cluster.node(*number).rpc_addr().to_string()).collect();
        for value in [&b"secret"[..], b"later"] {
            append(&with_others, &ada, value);
        }
        // The leader's next attempt to connect would have brought it the records.
        let replicator = cluster.node(leader).recorder(&format!("replicators/n{revoked}"));
        let last_failure = || {
            let ring = replicator.ring();
            ring.iter().rfind(|entry| entry.message == "ConnectionLost").map(|entry| entry.id)
        };
        let before = last_failure();
        cluster.until("the leader has tried to connect again", |_| {
            last_failure().is_some_and(|failure| Some(failure) != before)
        });
        cluster.until("the leader has both records", |_| end(leader) >= 3);
        assert_eq!((end(leader), end(revoked)), (3, 1));
    });
}

#[test]
fn a_node_with_the_certificate_of_another_becomes_no_member_until_it_has_its_own() {
    let pki = Rc::new(Pki::new());
    let cluster = cluster(&pki, 1);
    let join = cluster.join_addr(1);
    let dir = pki.node("n7");
    let told = LoggedNode::start(&dir, |settings| {
        settings.node.name = Some("n2".into());
        settings.gossip.join = vec![join];
    });
    block_on(async {
        told.until_logged("its certificate does not say that it is this node", 0).await;
        told.until_logged("the certificate is that of the node n7", 0).await;
    });
    assert!(told.node.cluster().control.node().is_none(), "it is no member");
    let n2 = pki.node("n2");
    for file in ["node-key.pem", "node.pem"] {
        super::replace(&dir.join(file), &std::fs::read_to_string(n2.join(file)).unwrap());
    }
    told.node.until("it is a member", |node| node.cluster().control.node().is_some());
}

#[test]
fn a_member_keeps_its_certificate_if_the_new_one_is_that_of_another_node() {
    let pki = Rc::new(Pki::new());
    let cluster = cluster(&pki, 1);
    let join = cluster.join_addr(1);
    let logged = LoggedNode::start(&pki.node("n2"), |settings| {
        settings.node.name = Some("n2".into());
        settings.gossip.join = vec![join];
    });
    logged
        .node
        .until("it knows both members", |node| node.cluster().control.catalogue().nodes.len() == 2);
    pki.put("n2", "node", &super::issued(&pki.node("n7"), "node"));
    block_on(logged.until_logged("it is not the certificate of the node n2", 0));
    assert_eq!(logged.count("certificates are in force"), 1);
}

#[test]
fn a_list_at_one_node_holds_at_all_nodes_and_after_a_restore() {
    let pki = Rc::new(Pki::new());
    let mut cluster = cluster(&pki, 3);
    let [ada, former] = ["ada", "former"].map(|name| pki.client(name));
    let admits = |address, client: &std::path::Path| {
        let config = pki.config(Some(&issued(client, "client")), Port::Http.protocol());
        block_on(knock(Port::Http, address, config)).is_ok()
    };
    let address = cluster.node(3).http_addr();
    assert!(admits(address, &former));
    let first = cluster.node(1).settings().tls.dir.clone().unwrap();
    pki.revoke(&former, &first);
    cluster.until("the third node rejects it", |_| !admits(address, &former));
    assert!(admits(address, &ada));

    let root = tempfile::tempdir().unwrap();
    let path = |name: &str| root.path().join(name).display().to_string();
    let rpc = cluster.node(3).rpc_addr().to_string();
    let tls = ada.display().to_string();
    for line in [
        &["backup", "create", &path("backups"), "--addr", &rpc, "--tls-dir", &tls][..],
        &["restore", &path("backups"), "--data-dir", &path("new")],
    ] {
        let output = run(line, b"");
        assert!(output.status.success(), "{output:?}");
    }
    let saved = std::fs::read(root.path().join("new/REVOKED")).unwrap();
    assert_eq!(saved, std::fs::read(first.join("crl.pem")).unwrap());

    cluster.stop_node(3);
    cluster.restart(3);
    assert!(!admits(cluster.node(3).http_addr(), &former));
}

#[test]
fn a_list_that_its_ca_has_not_signed_is_neither_shared_nor_adopted() {
    let pki = Pki::new();
    let impostor = pki.impostor();
    let owner = duramen_guards::tls::CertificateOwner::Client { name: "x".into() };
    let victim = impostor.issue(&owner, super::now(), 1).unwrap().certificate;
    let file = std::path::Path::new("victim.pem");
    let (forged, _) = impostor.revoke(&[], &[(file, victim.as_bytes())], super::now()).unwrap();
    let directory = pki.node("n1");
    let tls = Tls::open(TlsFiles::in_dir(&directory, "node"), None).unwrap();
    tls.set_shared_lists(&forged).unwrap();
    tls.reload_node(true, super::now(), None).unwrap();
    assert!(!tls.now().served().has_crl());
    replace(&directory.join("crl.pem"), &forged);
    let tls = Tls::open(TlsFiles::in_dir(&directory, "node"), None).unwrap();
    assert_eq!(tls.now().lists_to_share(), []);
}
