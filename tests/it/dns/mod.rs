//! A node answers DNS queries: about the cluster, from a file, and with the answers of another server.

mod resolvers;

use crate::harness::binary::{Binary, EXE, http, run, serve};
use crate::harness::process::Process;
use crate::tls::{Pki, options};
use duramen::testing::{PATIENCE, until};
use duramen::testing::{Subnet, block_on};
use duramen_client::wire::pb::duramen::v1 as pb;
use hickory_proto::op::{Edns, Message, MessageType, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, SOA};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// Another DNS server. It knows `far.example.` for an hour and `brief.example.` for a second, no other name, and
/// counts its queries.
struct Upstream {
    address: SocketAddr,
    asked: Arc<AtomicUsize>,
}

impl Upstream {
    fn start() -> Self {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        let asked = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&asked);
        // It ends with the test's process.
        std::thread::spawn(move || {
            let mut buffer = [0; 512];
            loop {
                let (len, client) = socket.recv_from(&mut buffer).unwrap();
                count.fetch_add(1, Ordering::SeqCst);
                let query = Message::from_vec(&buffer[..len]).unwrap();
                socket.send_to(&far_answer(query).to_vec().unwrap(), client).unwrap();
            }
        });
        Self { address, asked }
    }

    fn asked(&self) -> usize {
        self.asked.load(Ordering::SeqCst)
    }
}

fn far_answer(query: Message) -> Message {
    let name = query.queries[0].name.clone();
    let mut answer = query.into_response();
    let ttl = match name.to_ascii().as_str() {
        "far.example." => 3600,
        "brief.example." => 1,
        _ => {
            let soa = SOA::new(Name::root(), Name::root(), 1, 1, 1, 1, 600);
            answer.metadata.response_code = ResponseCode::NXDomain;
            answer.add_authority(Record::from_rdata(Name::root(), 600, RData::SOA(soa)));
            return answer;
        }
    };
    let data = RData::A(A(Ipv4Addr::new(192, 0, 2, 1)));
    answer.add_answer(Record::from_rdata(name, ttl, data));
    answer
}

struct Client(SocketAddr);

impl Client {
    fn of(data_dir: &Path) -> Self {
        let ports = fs::read_to_string(data_dir.join("ports.json")).unwrap();
        let ports: serde_json::Value = serde_json::from_str(&ports).unwrap();
        let client = Self(ports["dns"].as_str().unwrap().parse().unwrap());
        let none = || client.ask("none.node.duramen.", RecordType::A).metadata.response_code;
        until("the node knows its cluster", || none() == ResponseCode::NXDomain);
        client
    }

    /// By UDP; `None` if there is no answer within `time`.
    fn ask_within(&self, time: Duration, query: &Message) -> Option<Message> {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.set_read_timeout(Some(time)).unwrap();
        socket.connect(self.0).unwrap();
        socket.send(&query.to_vec().unwrap()).unwrap();
        let mut buffer = [0; 4096];
        let len = socket.recv(&mut buffer).ok()?;
        let answer = Message::from_vec(&buffer[..len]).unwrap();
        assert_eq!((answer.metadata.id, &answer.queries), (query.metadata.id, &query.queries));
        Some(answer)
    }

    fn ask(&self, name: &str, kind: RecordType) -> Message {
        self.ask_within(PATIENCE, &query(name, kind)).expect("an answer")
    }

    fn ask_by_tcp(&self, query: &Message) -> Message {
        let mut stream = TcpStream::connect(self.0).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let packet = query.to_vec().unwrap();
        stream.write_all(&(packet.len() as u16).to_be_bytes()).unwrap();
        stream.write_all(&packet).unwrap();
        let mut len = [0; 2];
        stream.read_exact(&mut len).unwrap();
        let mut answer = vec![0; u16::from_be_bytes(len).into()];
        stream.read_exact(&mut answer).unwrap();
        Message::from_vec(&answer).unwrap()
    }

    fn data(&self, name: &str, kind: RecordType) -> Vec<String> {
        self.ask(name, kind).answers.iter().map(|record| record.data.to_string()).collect()
    }
}

fn query(name: &str, kind: RecordType) -> Message {
    let mut query = Message::query();
    query.metadata.recursion_desired = true;
    query.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    query
}

#[test]
fn records_of_a_file_are_answered_and_read_again_when_it_changes() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data");
    let file = directory.path().join("records");
    // As an editor on Windows saves it.
    let text = "\u{feff}blog.acme.com. 10.0.0.7\r\nwww.acme.com. CNAME blog.acme.com.\r\nads.example. BLOCK\r\n";
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(&file, utf16).unwrap();
    let flags = ["--dns-addr", "127.0.0.1:0", "--dns-records", file.to_str().unwrap()];
    let log = directory.path().join("log");
    let node = Binary::start_logging_to(&data_dir, &flags, fs::File::create(&log).unwrap());
    let client = Client::of(&data_dir);
    let blog = client.ask("Blog.acme.com.", RecordType::A);
    assert_eq!((blog.answers[0].data.to_string(), blog.answers[0].ttl), ("10.0.0.7".into(), 300));
    assert_eq!(client.data("www.acme.com.", RecordType::A), ["blog.acme.com.", "10.0.0.7"]);
    for (name, kind) in [("ads.example.", RecordType::A), ("blog.acme.com.", RecordType::AAAA)] {
        let empty = client.ask(name, kind);
        assert_eq!((empty.metadata.response_code, empty.answers.len()), (ResponseCode::NoError, 0));
    }
    let other = client.ask("example.com.", RecordType::A).metadata.response_code;
    assert_eq!(other, ResponseCode::Refused, "there is no other server");

    fs::write(&file, "blog.acme.com. 10.0.0.8\nblog.acme.com. 10.0.0.9\n").unwrap();
    until("the changed file", || client.data("blog.acme.com.", RecordType::A).len() == 2);
    fs::write(&file, "blog.acme.com. 10.0.0\n").unwrap();
    until("the mistake is logged", || fs::read_to_string(&log).unwrap().contains("line 1: "));
    let mut kept = client.data("blog.acme.com.", RecordType::A);
    kept.sort();
    assert_eq!(kept, ["10.0.0.8", "10.0.0.9"]);
    drop(node);

    let refused = serve(&data_dir, &flags).output().unwrap();
    let error = String::from_utf8(refused.stderr).unwrap();
    assert_eq!(refused.status.code(), Some(78), "{error}");
    assert!(error.contains("records") && error.contains("line 1: expected an address"), "{error}");
}

#[test]
fn nodes_topics_and_kafkas_ports_have_names() {
    let directory = tempfile::tempdir().unwrap();
    let flags = ["--dns-addr", "127.0.0.1:0", "--node-name", "n1"];
    let node = Binary::start_with(directory.path(), &flags);
    let created = run(&["topic", "create", "Orders", "--addr", &node.rpc], b"");
    assert!(created.status.success(), "{}", String::from_utf8_lossy(&created.stderr));
    let client = Client::of(directory.path());
    let address = client.ask("n1.node.duramen.", RecordType::A);
    assert_eq!(
        (address.answers[0].data.to_string(), address.answers[0].ttl),
        ("127.0.0.1".into(), 5)
    );

    let port = |address: &str| address.rsplit_once(':').unwrap().1.to_owned();
    let leader = format!("0 0 {} n1.node.duramen.", port(&node.rpc));
    until("the topic has a leader", || {
        client.data("orders.topic.duramen.", RecordType::SRV) == [leader.as_str()]
    });
    let brokers = client.ask("_kafka._tcp.duramen.", RecordType::SRV);
    let broker = format!("0 0 {} n1.kafka.duramen.", port(&node.kafka));
    assert_eq!(brokers.answers[0].data.to_string(), broker);
    assert_eq!(brokers.additionals[0].data.to_string(), "127.0.0.1");
    for unknown in ["n2.node.duramen.", "none.topic.duramen.", "x.duramen."] {
        let code = client.ask(unknown, RecordType::A).metadata.response_code;
        assert_eq!(code, ResponseCode::NXDomain, "{unknown}");
    }
}

#[test]
fn an_answer_too_large_for_udp_is_truncated_and_whole_by_tcp() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data");
    let file = directory.path().join("records");
    let lines: String = (1..=60).map(|host| format!("many.example. 10.0.0.{host}\n")).collect();
    fs::write(&file, lines).unwrap();
    let flags = ["--dns-addr", "127.0.0.1:0", "--dns-records", file.to_str().unwrap()];
    let _node = Binary::start_with(&data_dir, &flags);
    let client = Client::of(&data_dir);
    let mut many = query("many.example.", RecordType::A);
    let truncated = client.ask_within(PATIENCE, &many).unwrap();
    assert!(truncated.metadata.truncation && truncated.answers.is_empty());
    assert_eq!(client.ask_by_tcp(&many).answers.len(), 60);
    let mut edns = Edns::new();
    edns.set_max_payload(1232);
    many.set_edns(edns);
    let whole = client.ask_within(PATIENCE, &many).unwrap();
    assert!(whole.answers.len() == 60 && whole.edns.is_some(), "EDNS allows larger packets");

    // Whatever comes, the next query is answered.
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let packet = many.to_vec().unwrap();
    for len in 0..packet.len() {
        socket.send_to(&packet[..len], client.0).unwrap();
        let mut odd = packet.clone();
        odd[len] ^= 0xFF;
        socket.send_to(&odd, client.0).unwrap();
    }
    assert_eq!(client.ask_within(PATIENCE, &many).unwrap().answers.len(), 60);
}

#[test]
fn answers_of_another_server_are_kept_for_the_time_that_it_allows() {
    let directory = tempfile::tempdir().unwrap();
    let upstream = Upstream::start();
    let address = upstream.address.to_string();
    let flags = ["--dns-addr", "127.0.0.1:0", "--dns-upstream", &address];
    let _node = Binary::start_with(directory.path(), &flags);
    let client = Client::of(directory.path());
    let ttl = |name| client.ask(name, RecordType::A).answers[0].ttl;
    assert!(ttl("far.example.") <= 3600);
    until("the time that remains is smaller", || ttl("far.example.") < 3600);
    assert_eq!(upstream.asked(), 1);
    for _ in 0..2 {
        let none = client.ask("none.example.", RecordType::A);
        assert_eq!(none.metadata.response_code, ResponseCode::NXDomain);
    }
    assert_eq!(upstream.asked(), 2, "that there is no name is kept too");
    until("a second is over", || {
        ttl("brief.example.");
        upstream.asked() >= 4
    });

    let mut local = query("example.net.", RecordType::A);
    local.metadata.recursion_desired = false;
    let refused = client.ask_within(PATIENCE, &local).unwrap();
    assert_eq!(
        refused.metadata.response_code,
        ResponseCode::Refused,
        "it did not ask for recursion"
    );
    local.metadata.message_type = MessageType::Response;
    assert_eq!(client.ask_within(Duration::from_millis(100), &local), None);
}

#[test]
fn names_of_the_cluster_are_answered_while_the_other_server_is_away() {
    // It takes queries and answers none.
    let directory = tempfile::tempdir().unwrap();
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap().to_string();
    let flags = ["--dns-addr", "127.0.0.1:0", "--node-name", "n1", "--dns-upstream", &address];
    let _node = Binary::start_with(directory.path(), &flags);
    let client = Client::of(directory.path());
    std::thread::scope(|scope| {
        let far = scope.spawn(|| client.ask("far.example.", RecordType::A));
        silent.recv(&mut [0; 512]).unwrap();
        assert_eq!(client.data("n1.node.duramen.", RecordType::A), ["127.0.0.1"]);
        assert!(!far.is_finished(), "the other query still waits");
        assert_eq!(far.join().unwrap().metadata.response_code, ResponseCode::ServFail);
    });
}

#[test]
fn rules_spoil_answers_until_they_are_deleted() {
    let directory = tempfile::tempdir().unwrap();
    let flags = ["--dns-addr", "127.0.0.1:0", "--node-name", "n1"];
    let node = Binary::start_with(directory.path(), &flags);
    let client = Client::of(directory.path());
    let fault = |arguments: &[&str]| {
        let arguments = [&["dns", "fault"], arguments, &["--json", "--addr", &node.rpc]].concat();
        let output = run(&arguments, b"");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let faults: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        faults["faults"].as_array().unwrap().len()
    };
    let name = "n1.node.duramen.";
    let whole = query("n1.node.duramen.", RecordType::A);
    fault(&["add", "node.duramen", "--fail"]);
    assert_eq!(client.ask(name, RecordType::A).metadata.response_code, ResponseCode::ServFail);
    assert_eq!(fault(&["clear"]), 0);
    fault(&["add", name, "--truncate"]);
    assert!(client.ask(name, RecordType::A).metadata.truncation);
    assert_eq!(client.ask_by_tcp(&whole).answers.len(), 1);
    fault(&["clear"]);
    fault(&["add", ".", "--drop"]);
    assert_eq!(client.ask_within(Duration::from_millis(200), &whole), None);
    fault(&["clear"]);
    fault(&["add", name, "--delay", "300ms"]);
    let asked = Instant::now();
    assert_eq!(client.data(name, RecordType::A), ["127.0.0.1"]);
    assert!(asked.elapsed() >= Duration::from_millis(300), "{:?}", asked.elapsed());
    assert_eq!(fault(&["list"]), 1);
    let odd = ["dns", "fault", "add", name, "--drop", "--share", "2", "--addr", &node.rpc];
    let refused = run(&odd, b"");
    let error = String::from_utf8(refused.stderr).unwrap();
    assert!(error.contains("the share is 2; it must be more than 0 and at most 1"), "{error}");
}

#[test]
fn a_registered_service_is_found_until_its_time_ends() {
    let directory = tempfile::tempdir().unwrap();
    let node = Binary::start_with(directory.path(), &["--dns-addr", "127.0.0.1:0"]);
    let client = Client::of(directory.path());
    let register = |address, ttl| {
        let arguments = ["service", "register", "Web", address, "--ttl", ttl, "--table"];
        let output = run(&[&arguments[..], &["--addr", &node.rpc]].concat(), b"");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        assert_eq!(output.stdout, b"web.service.duramen.\n");
    };
    let name = "web.service.duramen.";
    assert_eq!(client.ask(name, RecordType::A).metadata.response_code, ResponseCode::NXDomain);
    register("10.0.0.7:8080", "1h");
    register("10.0.0.8:8081", "1s");
    until("one registration has ended", || client.data(name, RecordType::A) == ["10.0.0.7"]);
    let service = client.ask(name, RecordType::SRV);
    assert_eq!(service.answers[0].data.to_string(), "0 0 8080 10-0-0-7.host.duramen.");
    assert_eq!(service.additionals[0].data.to_string(), "10.0.0.7");

    register("10.0.0.7:8082", "1h");
    assert_eq!(client.data(name, RecordType::A), ["10.0.0.7"], "once for both ports");
    assert!(run(&["service", "deregister", "web", "--addr", &node.rpc], b"").status.success());
    assert_eq!(client.ask(name, RecordType::A).metadata.response_code, ResponseCode::NXDomain);

    let refused = run(&["service", "register", "web", "db:80", "--addr", &node.rpc], b"");
    let error = String::from_utf8(refused.stderr).unwrap();
    assert!(error.contains("use an IP address and a port"), "{error}");
}

#[test]
fn a_node_without_a_working_replica_of_the_registrations_resolves_services() {
    duramen_sim::simulate(|| {
        let pki = Pki::new();
        let root = options(&pki.client("root"));
        let cluster = duramen::testing::Cluster::start_with(8, move |settings| {
            settings.dns.addr = Some((settings.gossip.addr.ip(), 8600).into());
            settings.tls.dir = Some(pki.node(settings.node.name.as_ref().unwrap()));
        });
        let register = async |address: SocketAddr, name: &str| {
            let client =
                duramen_client::Client::connect(&address.to_string(), root.clone()).await?;
            let name = name.into();
            let address = "10.0.0.7:80".into();
            client
                .admin()
                .register_service(pb::RegisterServiceRequest { name, address, ttl_ms: 3_600_000 })
                .await
        };
        until("it is registered", || {
            cluster.nodes().any(|(_, node)| block_on(register(node.rpc_addr(), "web")).is_ok())
        });
        for (_, node) in cluster.nodes() {
            let client = Client(node.settings().dns.addr.unwrap());
            until("it is found", || {
                client.data("web.service.duramen.", RecordType::A) == ["10.0.0.7"]
            });
            let absent = client.ask("none.service.duramen.", RecordType::A);
            assert_eq!(absent.metadata.response_code, ResponseCode::NXDomain);
        }

        let node = cluster.node(cluster.leader_of("_services", 0));
        block_on(node.tree().quarantine(&node.path("partitions/_services/0"), "a test")).unwrap();
        until("another is registered", || {
            cluster.nodes().any(|(_, node)| block_on(register(node.rpc_addr(), "db")).is_ok())
        });
        let client = Client(node.settings().dns.addr.unwrap());
        until("it is found", || client.data("db.service.duramen.", RecordType::A) == ["10.0.0.7"]);

        let admin = async |address: SocketAddr| {
            let address = address.to_string();
            duramen_client::Client::connect(&address, root.clone()).await.unwrap().admin()
        };
        for (_, node) in cluster.nodes() {
            let mut admin = block_on(admin(node.rpc_addr()));
            until("each node lists both", || {
                let listed = block_on(admin.list_services(pb::ListServicesRequest::default()));
                listed.is_ok_and(|listed| listed.services.len() == 2)
            });
        }
        let request = pb::DeregisterServiceRequest { name: "web".into(), address: None };
        until("it is deregistered", || {
            cluster.nodes().any(|(_, node)| {
                let mut admin = block_on(admin(node.rpc_addr()));
                block_on(admin.deregister_service(request.clone())).is_ok()
            })
        });
        for (_, node) in cluster.nodes() {
            let client = Client(node.settings().dns.addr.unwrap());
            until("no node's copy has it", || {
                let response = client.ask("web.service.duramen.", RecordType::A);
                response.metadata.response_code == ResponseCode::NXDomain
            });
        }
    });
}

#[test]
fn every_node_takes_registrations_by_http() {
    let cluster = duramen::testing::Cluster::start(3);
    for (number, node) in cluster.nodes() {
        let post = |body: &str| http(&node.http_addr().to_string(), "POST", "/v1/services", body);
        let body = format!(r#"{{"name":"web","address":"10.0.0.{number}:80","ttl_ms":60000}}"#);
        let registered = (200, r#"{"dns_name":"web.service.duramen."}"#.to_owned());
        until("it is registered", || post(&body) == registered);
        for wrong in ["{}", &body.replace("web", "a.b"), &body.replace("60000", "0")] {
            assert_eq!(post(wrong).0, 400, "{wrong}");
        }
    }
}

#[test]
fn every_node_lists_and_deregisters_services() {
    let cluster = duramen::testing::Cluster::start(3);
    let service = |at: SocketAddr, arguments: &[&str]| {
        let at = at.to_string();
        let output = run(&[&["service"], arguments, &["--json", "--addr", &at]].concat(), b"");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let answer: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        let all = answer["services"].as_array().into_iter().flatten();
        all.map(|one| one["address"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    let [one, two, three, other] = ["10.0.0.1:80", "10.0.0.2:80", "10.0.0.3:80", "10.0.0.4:80"];
    for (_, node) in cluster.nodes() {
        let at = node.rpc_addr();
        assert!(service(at, &["list"]).is_empty());
        for (name, address) in [("web", one), ("web", two), ("web", three), ("web2", other)] {
            service(at, &["register", name, address, "--ttl=1h"]);
        }
        assert_eq!(service(at, &["list"]), [one, two, three, other]);
        assert_eq!(service(at, &["deregister", "Web", one]), [one]);
        assert!(service(at, &["deregister", "web", one]).is_empty());
        let port = node.http_addr().to_string();
        let body = r#"{"name":"web","address":"10.0.0.2:80"}"#;
        until("it is deregistered", || http(&port, "DELETE", "/v1/services", body).0 == 200);
        assert_eq!(service(at, &["list", "web"]), [three]);
        assert_eq!(service(at, &["deregister", "web"]), [three]);
        assert_eq!(service(at, &["deregister", "web2"]), [other]);
        for (_, node) in cluster.nodes() {
            let known = || http(&node.http_addr().to_string(), "GET", "/observe/services", "").1;
            until("each node's copy is empty", || known().trim() == r#"{"services":[]}"#);
        }
    }
}

#[test]
fn a_checked_service_is_found_while_it_accepts_connections() {
    let directory = tempfile::tempdir().unwrap();
    let node = Binary::start_with(directory.path(), &["--dns-addr", "127.0.0.1:0"]);
    let client = Client::of(directory.path());
    // An address of its own, at which no other test takes the port while it is closed.
    let host =
        Subnet::try_allocate().map_or(std::net::Ipv4Addr::LOCALHOST, |subnet| subnet.host(1));
    let host = host.to_string();
    let service = TcpListener::bind((&*host, duramen::testing::free_port())).unwrap();
    let address = service.local_addr().unwrap().to_string();
    let mut command = Command::new(EXE);
    command.args(["service", "register", "web", &address, "--ttl", "2s", "--check", "tcp"]);
    command.args(["--addr", &node.rpc]).stdout(Stdio::null()).stderr(Stdio::null());
    let _checker = Process::spawn(&mut command);
    let is_found = || client.data("web.service.duramen.", RecordType::A) == [host.as_str()];
    until("it is registered", is_found);
    drop(service);
    until("its registration has ended", || !is_found());
    let _service = TcpListener::bind(&address).unwrap();
    until("it is back", is_found);
}
