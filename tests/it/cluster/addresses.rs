// Commands that have the addresses of several nodes, of which the first cannot serve.

use super::five_nodes;
use crate::harness::binary::run;
use duramen::testing::{Cluster, TestNode, until, until_ok};
use serde_json::Value;
use std::io::{Read, Write, copy};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread;

/// Runs a command. Returns its JSON, or its error.
fn attempt(line: &str, addresses: &str) -> Result<Value, String> {
    let output = five_nodes::command(addresses, &format!("{line} --json"))
        .map_err(|error| format!("{line}: {error}"))?;
    Ok(serde_json::from_str(&output).unwrap())
}

/// Runs a command that must succeed, and returns its JSON.
fn succeed(line: &str, addresses: &str) -> Value {
    attempt(line, addresses).unwrap()
}

#[test]
fn commands_pass_over_a_node_that_hangs_is_cut_off_or_was_removed() {
    let cluster = Cluster::start(3);
    let address = |node| cluster.node(node).rpc_addr();
    let hanging = TcpListener::bind("127.0.0.1:0").unwrap();
    let all = format!("{},{},{}", hanging.local_addr().unwrap(), address(3), address(1));
    cluster.isolate(3);
    until("the other nodes have a controller", || {
        let deleted = run(&["topic", "delete", "none", "--addr", &address(1).to_string()], b"");
        deleted.status.code() == Some(64)
    });
    // During an election the first node has no majority either, and then the earlier address wins.
    until("the first node is chosen", || {
        attempt("cluster status", &all).is_ok_and(|status| status["node"] == 1)
    });
    until_ok("the quota is set", || attempt("quota set reader --read-bytes 1MiB", &all));
    until("the quota is listed", || {
        attempt("quota list", &all).is_ok_and(|list| list["quotas"].as_array().unwrap().len() == 1)
    });

    cluster.heal();
    succeed("node remove n3", &address(1).to_string());
    let removed_first = format!("{},{}", address(3), address(1));
    until("`explain node` is about the removed node", || {
        succeed("explain node", &removed_first)["reason"] == "removed"
    });
    assert_eq!(succeed("cluster status", &removed_first)["node"], 1);
}

#[test]
fn alerts_come_from_the_next_address_if_the_first_returns_an_error() {
    let node = TestNode::builder().start();
    let addresses = format!("{},{}", node.http_addr(), node.rpc_addr());
    assert_eq!(succeed("alerts", &addresses)["node"]["id"], 1);
}

/// Returns the address of a proxy that breaks a connection in place of the response to a request with `marker`.
fn proxy_that_loses_responses(node: SocketAddr, marker: &'static [u8]) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let relay = move |mut near: TcpStream| -> std::io::Result<()> {
        let mut far = TcpStream::connect(node)?;
        let mut responses = far.try_clone()?;
        let mut to_client = near.try_clone()?;
        thread::spawn(move || copy(&mut responses, &mut to_client));
        let mut buffer = [0; 1 << 16];
        loop {
            let length = near.read(&mut buffer)?;
            let bytes = &buffer[..length];
            if bytes.is_empty() {
                return far.shutdown(Shutdown::Both);
            }
            if bytes.windows(marker.len()).any(|window| window == marker) {
                near.shutdown(Shutdown::Both)?;
                return far.write_all(bytes);
            }
            far.write_all(bytes)?;
        }
    };
    thread::spawn(move || {
        for near in listener.incoming().flatten() {
            thread::spawn(move || relay(near));
        }
    });
    address
}

#[test]
fn a_change_whose_response_is_lost_is_not_sent_to_another_address() {
    let node = TestNode::start();
    let direct = node.rpc_addr().to_string();
    succeed("queue namespace create mail", &direct);
    succeed("queue enqueue mail/other first", &direct);
    let proxy = || proxy_that_loses_responses(node.rpc_addr(), b"only-once");
    let both = format!("{},{}", proxy(), proxy());
    let output = run(&["queue", "enqueue", "mail/out", "only-once", "--addr", &both], b"");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("not known whether the request was carried out"), "{error}");
    let stats = succeed("queue stats mail", &direct);
    let queues = stats["queues"].as_array().unwrap();
    assert!(queues.iter().all(|queue| queue["ready"] == 1), "{stats}");
}
