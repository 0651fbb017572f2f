//! Workers that wait for a message lock nobody out.

use crate::harness::binary::{Binary, http};
use duramen::testing::{Cluster, PATIENCE, block_on, runtime, until};
use duramen_client::wire::pb::duramen::v1 as pb;
use pb::queue_client::QueueClient;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;
use tokio::task::JoinHandle;
use tonic::transport::Channel;

/// Workers on one connection of the test.
const WORKERS_PER_CONNECTION: usize = 10;
/// More than the HTTP port has connections for other clients.
const HTTP_WORKERS: usize = 300;

fn connect(address: SocketAddr) -> QueueClient<Channel> {
    block_on(QueueClient::connect(format!("http://{address}"))).unwrap()
}

/// Enqueues messages for `work/q`. Only queues with a message have statistics.
fn enqueue(client: &mut QueueClient<Channel>, count: usize, delay_ms: u64) -> bool {
    let message = pb::QueueMessage { queue: "q".into(), delay_ms, ..Default::default() };
    let request = pb::EnqueueRequest { namespace: "work".into(), messages: vec![message; count] };
    block_on(client.enqueue(request)).is_ok()
}

fn create_queue(client: &mut QueueClient<Channel>) {
    let request = pb::CreateNamespaceRequest { name: "work".into(), shards: 1 };
    until("the queue has a message", || {
        // An attempt that timed out may have created it.
        let _ = block_on(client.create_namespace(request.clone()));
        enqueue(client, 1, 3_600_000)
    });
}

/// How many workers wait at the leader; `None` while it does not answer.
fn waiting(client: &mut QueueClient<Channel>) -> Option<usize> {
    let request = pb::DescribeQueuesRequest { namespace: "work".into() };
    let described = block_on(client.describe_queues(request)).ok()?;
    Some(described.get_ref().queues.first()?.waiting_workers as usize)
}

/// Asks for a message once, and tells whether it got one.
fn dequeue(mut client: QueueClient<Channel>) -> JoinHandle<bool> {
    let namespace = "work".into();
    let queue = "q".into();
    let request = pb::DequeueRequest {
        namespace,
        queue,
        limit: 1,
        wait_ms: 600_000,
        lease_ms: 0,
        ..Default::default()
    };
    runtime().spawn(async move {
        client.dequeue(request).await.is_ok_and(|answer| !answer.get_ref().messages.is_empty())
    })
}

/// Workers at the node that forwards all wait at the leader, beyond its limit of calls, and each gets a message.
fn forwarded_workers_are_served(count: usize, streams_max: u32) {
    let cluster = Cluster::start_with(2, move |settings| {
        settings.rpc.calls_max = 20;
        settings.rpc.streams_max = streams_max;
        // Elections end all waits, so they should be rare.
        settings.cluster.election_ticks = 60;
        settings.rpc.request_deadline = Duration::from_secs(600);
    });
    let addresses = [1, 2].map(|number| cluster.node(number).rpc_addr());
    let mut client = connect(addresses[0]);
    create_queue(&mut client);
    let connections: Vec<_> =
        (0..count.div_ceil(WORKERS_PER_CONNECTION)).map(|_| addresses.map(connect)).collect();
    let mut workers: Vec<(usize, Option<JoinHandle<bool>>)> =
        (0..count).map(|number| (number, None)).collect();
    // Lets each worker without a message ask, again if its wait has ended. Returns how many these are.
    let mut unserved = || {
        let follower = 2 - cluster.leader_of("work", 0);
        workers.retain_mut(|(number, call)| {
            if call.take_if(|call| call.is_finished()).is_some_and(|call| block_on(call).unwrap()) {
                return false;
            }
            let connection = &connections[*number / WORKERS_PER_CONNECTION][follower];
            call.get_or_insert_with(|| dequeue(connection.clone()));
            true
        });
        workers.len()
    };
    until("all workers wait", || {
        waiting(&mut client).is_some_and(|waiting| unserved() == count && waiting >= count)
    });
    until("each worker has a message", || {
        // As many as wait, each time: an election may lose a message's answer.
        waiting(&mut client).is_some_and(|waiting| {
            if waiting > 0 {
                enqueue(&mut client, waiting, 0);
            }
            unserved() == 0
        })
    });
}

#[test]
fn more_workers_than_one_connection_between_nodes_carries_wait_at_the_leader() {
    forwarded_workers_are_served(140, 128);
}

#[test]
fn a_node_that_forwards_keeps_to_a_low_limit_of_streams() {
    forwarded_workers_are_served(40, 16);
}

/// Workers that all connect before the first one sends its request.
fn http_workers(node: &Binary, count: usize) -> Vec<TcpStream> {
    let body = r#"{"namespace": "work", "topic": "q", "limit": 1, "timeoutSeconds": 600}"#;
    let request = format!(
        "POST /message/dequeue HTTP/1.1\r\nhost: x\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut workers: Vec<_> = (0..count).map(|_| TcpStream::connect(&node.http).unwrap()).collect();
    for worker in &mut workers {
        worker.set_read_timeout(Some(PATIENCE)).unwrap();
        worker.write_all(request.as_bytes()).unwrap();
    }
    workers
}

fn status(worker: &mut TcpStream) -> String {
    let mut line = [0; 12];
    worker.read_exact(&mut line).unwrap();
    String::from_utf8_lossy(&line[9..]).into_owned()
}

#[test]
fn http_workers_wait_up_to_their_limit_and_leave_room_for_producers_and_probes() {
    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("node.toml");
    // With three quarters of the 256 other connections, that is HTTP_WORKERS.
    std::fs::write(&config, "[admission]\nworkers_max = 108\n[rpc]\nrequest_deadline = \"600s\"\n")
        .unwrap();
    let node =
        Binary::start_with(&directory.path().join("data"), &["--config", config.to_str().unwrap()]);
    let mut client = connect(node.rpc.parse().unwrap());
    create_queue(&mut client);
    let mut workers = http_workers(&node, HTTP_WORKERS);
    until("all workers wait", || waiting(&mut client) >= Some(HTTP_WORKERS));
    assert_eq!(status(&mut http_workers(&node, 1)[0]), "429");
    assert_eq!(http(&node.http, "GET", "/livez", "").0, 200);
    let message = r#"{"namespace": "work", "topic": "q"}"#;
    assert_eq!(http(&node.http, "POST", "/message/enqueue", message).0, 201);
    assert!(enqueue(&mut client, HTTP_WORKERS - 1, 0));
    assert!(workers.iter_mut().all(|worker| status(worker) == "200"));
}
