//! Workers that wait for a message lock nobody out.

use crate::harness::PATIENCE;
use crate::harness::binary::{Binary, http};
use duramen::testing::{Cluster, block_on, runtime, until};
use duramen::wire::pb::duramen::v1 as pb;
use pb::queue_client::QueueClient;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;
use tonic::transport::Channel;

/// More than one connection between nodes carries.
const WORKERS: usize = 140;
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
    until("it is created", || block_on(client.create_namespace(request.clone())).is_ok());
    until("it has a message", || enqueue(client, 1, 3_600_000));
}

fn until_waiting(client: &mut QueueClient<Channel>, workers: usize) {
    let request = pb::DescribeQueuesRequest { namespace: "work".into() };
    until("all workers wait", || {
        let described = block_on(client.describe_queues(request.clone()));
        described.is_ok_and(|all| all.get_ref().queues[0].waiting_workers as usize >= workers)
    });
}

#[test]
fn workers_at_a_node_that_forwards_all_wait_at_the_leader_beyond_its_limit_of_calls() {
    let cluster = Cluster::start_with(2, |settings| {
        settings.rpc.calls_max = 20;
        // An election would end all waits.
        settings.cluster.election_ticks = 60;
        settings.rpc.request_deadline = Duration::from_secs(600);
    });
    create_queue(&mut connect(cluster.node(1).rpc_addr()));
    cluster.until_healthy();
    let follower = cluster.node(3 - cluster.leader_of("work", 0)).rpc_addr();
    let mut client = connect(follower);
    until_waiting(&mut client, 0);
    let channels = [(); 2].map(|()| connect(follower));
    let workers: Vec<_> = (0..WORKERS)
        .map(|number| {
            let mut worker = channels[number % channels.len()].clone();
            let (namespace, queue) = ("work".into(), "q".into());
            let request =
                pb::DequeueRequest { namespace, queue, limit: 1, wait_ms: 600_000, lease_ms: 0 };
            runtime().spawn(async move {
                // A change of the leader ends a wait.
                loop {
                    match worker.dequeue(request.clone()).await {
                        Ok(answer) if !answer.get_ref().messages.is_empty() => return,
                        Ok(_) => {}
                        Err(status) => assert_eq!(status.code(), tonic::Code::Unavailable),
                    }
                    tokio::time::sleep(Duration::from_millis(200)).await;
                }
            })
        })
        .collect();
    until_waiting(&mut client, WORKERS);
    until("they are enqueued", || enqueue(&mut client, WORKERS, 0));
    for worker in workers {
        block_on(worker).unwrap();
    }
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
    until_waiting(&mut client, HTTP_WORKERS);
    assert_eq!(status(&mut http_workers(&node, 1)[0]), "429");
    assert_eq!(http(&node.http, "GET", "/livez", "").0, 200);
    let message = r#"{"namespace": "work", "topic": "q"}"#;
    assert_eq!(http(&node.http, "POST", "/message/enqueue", message).0, 201);
    assert!(enqueue(&mut client, HTTP_WORKERS - 1, 0));
    assert!(workers.iter_mut().all(|worker| status(worker) == "200"));
}
