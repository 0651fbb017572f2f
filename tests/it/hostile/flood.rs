// Many clients that read no responses, never finish a request, or send a byte now and
// then. What they can use up is limited, and other clients are served meanwhile.

use super::{Unread, framed, metric, resident, start};
use crate::harness::binary::{Binary, run};
use duramen::testing::until;
use duramen_client::wire::pb::duramen::v1 as pb;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Runs an attack, and asserts that another client can append all the time.
fn while_others_are_served(node: &Binary, attack: impl FnOnce()) {
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let healthy = scope.spawn(|| {
            // On a busy machine one or two appends may time out.
            let mut served = 0;
            let mut late = 0;
            while served < 3 || !is_over.load(Ordering::Acquire) {
                let out = run(&["produce", "log", "--rpc-addr", &node.rpc], b"healthy\n");
                if out.status.success() {
                    served += 1;
                    continue;
                }
                late += 1;
                assert!(late < 3, "{}", String::from_utf8_lossy(&out.stderr));
            }
        });
        let attacked = std::panic::catch_unwind(AssertUnwindSafe(attack));
        is_over.store(true, Ordering::Release);
        healthy.join().unwrap();
        if let Err(panic) = attacked {
            std::panic::resume_unwind(panic);
        }
    });
}

/// The most memory that a node uses until a counter of bytes stops growing (unit: bytes).
fn highest_until_stalled(node: &Binary, counter: &str) -> u64 {
    let mut highest = resident(node.pid());
    let mut last = (metric(node, counter), 0);
    until("all buffers are full", || {
        highest = highest.max(resident(node.pid()));
        let now = metric(node, counter);
        // The healthy client still causes a few bytes.
        last = if now - last.0 < 65_536.0 { (now, last.1 + 1) } else { (now, 0) };
        last.1 > 40
    });
    highest
}

#[test]
fn ten_thousand_unfinished_calls_are_ended_by_the_node() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(
        directory.path(),
        "[rpc]\nrequest_deadline = \"2s\"\ncalls_max = 20000\n\
        streams_max = 1000\n",
    );
    // The control: a stream may pause between two requests.
    let mut resting = Unread::connect(&node.rpc);
    resting.begin(1, "/duramen.v1.Log/Produce");
    let record = pb::Record { value: Some("rests".into()), ..pb::Record::default() };
    let request = pb::ProduceRequest {
        topic: "log".into(),
        records: vec![record],
        ..pb::ProduceRequest::default()
    };
    resting.data(1, &framed(&request), false);
    until("it is stored", || node.high_watermark() == 1);
    let late = || metric(&node, "duramen_incoming_refused_total{protocol=\"grpc\",reason=\"time\"");
    let before = resident(node.pid());
    let mut highest = before;
    let mut open = Vec::new();
    while_others_are_served(&node, || {
        for _ in 0..10 {
            let mut client = Unread::connect(&node.rpc);
            for number in 0..1_000 {
                client.begin(2 * number + 1, "/duramen.v1.Log/ProduceOnce");
                client.data(2 * number + 1, b"\0\0\0", false);
            }
            open.push(client);
        }
        until("each has had its time", || {
            highest = highest.max(resident(node.pid()));
            late() >= 10_000.0
        });
    });
    let grown = (highest - before) >> 20;
    println!("ten thousand half-open calls: {grown} MiB more at most");
    assert!(grown < 192, "{grown} MiB more");
    let end = node.high_watermark();
    resting.data(1, &framed(&request), false);
    until("the paused stream goes on", || node.high_watermark() == end + 1);
    assert_eq!(late(), 10_000.0);
}

#[test]
fn an_unfinished_frame_takes_little_memory_whatever_length_it_declares() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(directory.path(), "");
    let before = resident(node.pid());
    let mut highest = before;
    let mut open = Vec::new();
    while_others_are_served(&node, || {
        for length in [16 << 10, 256 << 10] {
            for _ in 0..200 {
                let mut client = Unread::connect(&node.rpc);
                client.begin(1, "/duramen.v1.Log/Produce");
                client.unfinished(1, length);
                open.push(client);
            }
            highest = highest.max(resident(node.pid()));
        }
        let received = "duramen_network_received_bytes_total{protocol=\"grpc\"}";
        highest = highest.max(highest_until_stalled(&node, received));
    });
    let grown = (highest - before) >> 20;
    println!("frames that are never whole: {grown} MiB more at most");
    // The memory for 400 connections, and for 200 frames of 256 KiB.
    assert!(grown < 24 + 50, "{grown} MiB more");
}

#[test]
fn a_byte_now_and_then_holds_neither_port_longer_than_its_time() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(directory.path(), "[rpc]\nrequest_deadline = \"1s\"\n");
    while_others_are_served(&node, || {
        // A body over HTTP.
        let mut http = TcpStream::connect(&node.http).unwrap();
        let head =
            "POST /v1/topics/log/records HTTP/1.1\r\nhost: x\r\ncontent-length: 1000\r\n\r\n";
        http.write_all(head.as_bytes()).unwrap();
        http.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
        let mut answer = Vec::new();
        until("the node responds or closes the connection", || {
            let is_closed = http.write_all(b" ").is_err();
            let mut part = [0; 512];
            if let Ok(read) = http.read(&mut part) {
                answer.extend(&part[..read]);
            }
            is_closed || answer.starts_with(b"HTTP/1.1 408")
        });
        assert!(answer.starts_with(b"HTTP/1.1 408"), "{}", String::from_utf8_lossy(&answer));
        // A message over gRPC, alone and within a stream.
        let late =
            || metric(&node, "duramen_incoming_refused_total{protocol=\"grpc\",reason=\"time\"");
        for (path, count) in
            [("/duramen.v1.Log/ProduceOnce", 1.0), ("/duramen.v1.Log/Produce", 2.0)]
        {
            let mut client = Unread::connect(&node.rpc);
            client.begin(1, path);
            client.data(1, b"\0\0\0\x03\xe8", false);
            until("it is given up", || {
                if late() < count {
                    client.data(1, b"x", false);
                }
                late() == count
            });
        }
    });
}

#[test]
fn stalled_readers_take_bounded_memory_and_block_no_other_client() {
    const READERS: usize = 100;
    let directory = tempfile::tempdir().unwrap();
    let node = start(directory.path(), "");
    let value = "v".repeat(1000);
    let lines = vec![value; 16 << 10].join("\n");
    let out = run(&["produce", "log", "--rpc-addr", &node.rpc], lines.as_bytes());
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
    let before = resident(node.pid());
    let mut highest = before;
    let mut readers = Vec::new();
    while_others_are_served(&node, || {
        for _ in 0..READERS {
            let mut reader = Unread::connect(&node.rpc);
            reader.begin(1, "/duramen.v1.Log/Fetch");
            let request = pb::FetchRequest {
                topic: "log".into(),
                max_bytes: u32::MAX,
                follow: true,
                ..pb::FetchRequest::default()
            };
            reader.data(1, &framed(&request), true);
            readers.push(reader);
        }
        let sent = "duramen_network_sent_bytes_total{protocol=\"grpc\"}";
        highest = highest.max(highest_until_stalled(&node, sent));
    });
    let grown = (highest - before) >> 20;
    println!("{READERS} readers that do not read: {grown} MiB more at most");
    // For each reader one or two responses of 2 MiB, and the data in its connection's buffers.
    assert!(grown < 6 * READERS as u64, "{grown} MiB more");
    let open = || metric(&node, "duramen_connections_open{protocol=\"grpc\"}");
    assert!(open() >= READERS as f64);
    drop(readers);
    until("their places are free", || open() < 3.0);
}
