//! What resolvers and caches need from answers, and what other servers send.

use super::{Client, query};
use crate::harness::binary::{Binary, run};
use duramen::testing::until;
use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::rdata::{A, NULL};
use hickory_proto::rr::{RData, Record, RecordType};
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::{fs, thread};
use tempfile::TempDir;

/// A node `n1` with this record file.
fn node(records: &str, flags: &[&str]) -> (Binary, Client, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data");
    let file = directory.path().join("records");
    fs::write(&file, records).unwrap();
    let own = ["--dns-addr=127.0.0.1:0", "--node-name=n1", "--dns-records", file.to_str().unwrap()];
    let node = Binary::start_with(&data_dir, &[&own, flags].concat());
    (node, Client::of(&data_dir), directory)
}

/// The flag for another server, which ends with the test's process. It has `addresses` for each name, and for other
/// types a record with the type's number. `by_udp` changes its packets.
fn upstream(addresses: u32, by_udp: fn(&str, &mut Vec<u8>)) -> String {
    let answer = move |packet: &[u8]| {
        let mut answer = Message::from_vec(packet).unwrap().into_response();
        let name = answer.queries[0].name.clone();
        let code = answer.queries[0].query_type;
        let rdata = NULL::with(u16::from(code).to_be_bytes().to_vec());
        let data = match code {
            RecordType::A => (0..addresses).map(|n| RData::A(A(Ipv4Addr::from_bits(n)))).collect(),
            _ => vec![RData::Unknown { code, rdata }],
        };
        answer.add_answers(data.into_iter().map(|one| Record::from_rdata(name.clone(), 600, one)));
        (name.to_ascii(), answer.to_vec().unwrap())
    };
    let (tcp, udp) = std::iter::repeat_with(|| TcpListener::bind("127.0.0.1:0").unwrap())
        .find_map(|tcp| UdpSocket::bind(tcp.local_addr().unwrap()).ok().map(|udp| (tcp, udp)))
        .unwrap();
    let flag = format!("--dns-upstream={}", tcp.local_addr().unwrap());
    thread::spawn(move || {
        let mut buffer = [0; 512];
        while let Ok((len, client)) = udp.recv_from(&mut buffer) {
            let (name, mut packet) = answer(&buffer[..len]);
            by_udp(&name, &mut packet);
            udp.send_to(&packet, client).unwrap();
        }
    });
    thread::spawn(move || {
        for mut stream in tcp.incoming().flatten() {
            let mut len = [0; 2];
            stream.read_exact(&mut len).unwrap();
            let mut asked = vec![0; u16::from_be_bytes(len).into()];
            stream.read_exact(&mut asked).unwrap();
            let (_, packet) = answer(&asked);
            stream
                .write_all(&[&(packet.len() as u16).to_be_bytes(), &packet[..]].concat())
                .unwrap();
        }
    });
    flag
}

/// Each answer as `NAME VALUE`.
fn shown(answer: &Message) -> Vec<String> {
    answer.answers.iter().map(|record| format!("{} {}", record.name, record.data)).collect()
}

#[test]
fn the_cache_keeps_types_apart_that_have_no_name() {
    let (_node, client, _directory) = node("", &[&upstream(1, |_, _| {})]);
    for number in [99, 256, 65_280, 99] {
        let answer = client.ask("far.example.", number.into());
        assert_eq!(u16::from(answer.answers[0].record_type()), number);
    }
}

#[test]
fn a_large_answer_of_another_server_is_fetched_by_tcp() {
    let by_udp = |name: &str, packet: &mut Vec<u8>| {
        match name {
            "within-a-record.example." => packet.truncate(501),
            "only-the-header.example." => *packet = [&packet[..4], &[0; 8]].concat(),
            _ => return,
        }
        packet[2] |= 0x02;
    };
    let (_node, client, _directory) = node("", &[&upstream(100, by_udp)]);
    for name in ["within-a-record.example.", "only-the-header.example.", "too-long.example."] {
        assert_eq!(client.ask_by_tcp(&query(name, RecordType::A)).answers.len(), 100, "{name}");
    }
}

#[test]
fn the_cache_takes_about_as_much_memory_as_the_packets_that_it_counts() {
    let (node, client, _directory) = node("", &[&upstream(70, |_, _| {})]);
    let kib = || {
        let status = fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
        let line = status.lines().find(|line| line.starts_with("RssAnon:")).unwrap();
        line.split_whitespace().nth(1).unwrap().parse::<i64>().unwrap()
    };
    let before = kib();
    // As packets they are 0.5 MiB, as decoded records 14 MiB.
    for number in 0..400 {
        let answer = client.ask(&format!("n{number}.example."), RecordType::A);
        assert!(answer.metadata.truncation, "{answer}");
    }
    let grown = kib() - before;
    assert!(grown < 7 << 10, "{grown} KiB");
}

#[test]
fn negative_answers_are_authoritative_and_say_how_long_they_hold() {
    let records = "blog.acme.com. 10.0.0.7\na.b.duramen. 10.0.0.8\n*.dev.test. 10.0.0.9\n\
        office.test. SOA ns.office.test. admin.office.test. 1 1d 2h 4w 60\n";
    let (node, client, _directory) = node(records, &[]);
    assert!(run(&["topic", "create", "orders.v2", "--addr", &node.rpc], b"").status.success());
    let none = ResponseCode::NXDomain;
    let empty = ResponseCode::NoError;
    for (name, code, zone, ttl) in [
        ("absent.service.duramen.", none, "duramen.", 5),
        ("2.topic.duramen.", none, "duramen.", 5),
        ("V2.topic.duramen.", empty, "duramen.", 5),
        ("n1.node.duramen.", empty, "duramen.", 5),
        ("b.duramen.", empty, "duramen.", 5),
        ("blog.acme.com.", empty, "blog.acme.com.", 300),
        ("x.dev.test.", empty, "dev.test.", 300),
        ("absent.office.test.", none, "office.test.", 60),
    ] {
        let answer = client.ask(name, RecordType::AAAA);
        assert_eq!((answer.metadata.response_code, answer.answers.len()), (code, 0), "{name}");
        let [soa] = &answer.authorities[..] else { panic!("{answer}") };
        assert_eq!(
            (soa.record_type(), &*soa.name.to_ascii(), soa.ttl),
            (RecordType::SOA, zone, ttl)
        );
        assert!(answer.metadata.authoritative, "{name}");
    }
    assert_eq!(client.data("duramen.", RecordType::SOA).len(), 1);
    assert_eq!(shown(&client.ask("y.x.dev.test.", RecordType::A)), ["y.x.dev.test. 10.0.0.9"]);
}

#[test]
fn each_address_comes_first_now_and_then() {
    let records = "web.test. 10.0.0.1\nweb.test. 10.0.0.2\n";
    let (_node, client, _directory) = node(records, &[&upstream(2, |_, _| {})]);
    for name in ["web.test.", "far.example."] {
        // As resolvers ask.
        let first = |_| {
            client.ask("web.test.", RecordType::AAAA);
            client.data(name, RecordType::A).remove(0)
        };
        assert_eq!((0..40).map(first).collect::<BTreeSet<_>>().len(), 2, "{name}");
    }
}

#[test]
fn aliases_and_nodes_with_a_host_name_have_addresses_without_another_server() {
    let records = "www.test. CNAME localhost.\nlog.test. CNAME n1.node.duramen.\n";
    let (_node, client, _directory) = node(records, &["--peer-addr=localhost:1"]);
    let own = "n1.node.duramen. 127.0.0.1";
    for (name, wanted) in [
        ("www.test.", &["www.test. localhost.", "localhost. 127.0.0.1"][..]),
        ("n1.node.duramen.", &[own]),
        ("log.test.", &["log.test. n1.node.duramen.", own]),
    ] {
        until(name, || shown(&client.ask(name, RecordType::A)) == wanted);
    }
    assert_eq!(client.data("n1.node.duramen.", RecordType::TXT), [""; 0]);
    let other = client.ask("localhost.", RecordType::A).metadata.response_code;
    assert_eq!(other, ResponseCode::Refused, "clients cannot choose what is looked up");
}
