// A stopping node refuses new connections, so that clients try another node at once.

use crate::harness::binary::{Binary, signal_to};
use duramen::testing::until;
use std::io::{Read, Write};
use std::net::TcpStream;

#[test]
fn a_draining_node_refuses_connections_on_all_ports() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let listener = format!("--kafka-listener=other={}", crate::harness::free_addr());
    let mut node = Binary::start_in(&data, &[&listener], ("DURAMEN_SHUTDOWN_GRACE", "5m"));
    let ports: serde_json::Value =
        serde_json::from_slice(&std::fs::read(data.join("ports.json")).unwrap()).unwrap();

    // An unfinished request keeps the node from exiting.
    let mut request = TcpStream::connect(&node.http).unwrap();
    let head = "POST /v1/topics/log/records HTTP/1.1\r\nhost: localhost\r\n\
                content-type: application/json\r\ncontent-length: 100\r\n\
                expect: 100-continue\r\n\r\n";
    request.write_all(head.as_bytes()).unwrap();
    let mut status = [0; 12];
    request.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 100");

    signal_to(node.pid(), "TERM");
    for port in ["rpc", "http", "kafka", "kafka.other"] {
        let address = ports[port].as_str().unwrap();
        until(&format!("{port} is closed"), || TcpStream::connect(address).is_err());
    }
    assert!(node.is_running());
}
