//! An edge answers from memory what HTTP permits, and forgets what was purged.

mod forwarding;
mod visitors;

use crate::harness::binary::{Binary, EXE, run};
use crate::harness::free_addr;
use crate::harness::process::Process;
use duramen::testing::{PATIENCE, until};
use duramen_guards::tls::{Authority, CertificateOwner, Host};
use duramen_model::{Clock, SystemClock};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;
use tempfile::{NamedTempFile, TempDir};

trait Duplex: Read + Write + Send {}
impl<T: Read + Write + Send> Duplex for T {}

/// Gets a request and its number, and returns the answer.
type Handler = dyn Fn(&Message, usize) -> String + Send + Sync;

/// A server that counts its requests.
struct Origin {
    address: SocketAddr,
    asked: Arc<AtomicUsize>,
    is_over: Arc<AtomicBool>,
    accepting: Option<JoinHandle<()>>,
}

impl Origin {
    /// Answers each request with the count and the same headers; one that has its ETag with 304.
    fn start(headers: &'static str) -> Self {
        Self::start_with(headers, None)
    }

    fn start_with(headers: &'static str, tls: Option<Arc<ServerConfig>>) -> Self {
        let handler = move |request: &Message, number: usize| {
            if request.head.starts_with("get /slow") {
                std::thread::sleep(Duration::from_millis(200));
            }
            match request.header("if-none-match").as_deref() {
                Some("\"one\"") => reply(304, headers, ""),
                _ => reply(200, headers, &number.to_string()),
            }
        };
        Self::listen(Arc::new(handler), tls)
    }

    fn answering(handler: impl Fn(&Message, usize) -> String + Send + Sync + 'static) -> Self {
        Self::listen(Arc::new(handler), None)
    }

    fn listen(handler: Arc<Handler>, tls: Option<Arc<ServerConfig>>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let asked = Arc::new(AtomicUsize::new(0));
        let is_over = Arc::new(AtomicBool::new(false));
        let count = Arc::clone(&asked);
        let ends = Arc::clone(&is_over);
        let accepting = std::thread::spawn(move || {
            for tcp in listener.incoming() {
                if ends.load(Ordering::SeqCst) {
                    return;
                }
                let tcp = tcp.unwrap();
                let tls = tls.clone();
                let count = Arc::clone(&count);
                let handler = Arc::clone(&handler);
                std::thread::spawn(move || match tls {
                    None => answer(Box::new(tcp), &*handler, &count),
                    Some(tls) => {
                        let connection = ServerConnection::new(tls).unwrap();
                        answer(Box::new(StreamOwned::new(connection, tcp)), &*handler, &count);
                    }
                });
            }
        });
        Self { address, asked, is_over, accepting: Some(accepting) }
    }

    fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    fn asked(&self) -> usize {
        self.asked.load(Ordering::SeqCst)
    }
}

/// From then on, connections are refused.
impl Drop for Origin {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::SeqCst);
        drop(TcpStream::connect(self.address));
        self.accepting.take().unwrap().join().unwrap();
    }
}

fn answer(stream: Box<dyn Duplex>, handler: &Handler, count: &AtomicUsize) {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        // A client that only connects has nothing to ask.
        if stream.read_line(&mut head).unwrap_or(0) == 0 {
            return;
        }
    }
    let mut request = Message { head: head.to_lowercase(), body: String::new() };
    let is_chunked = request.header("transfer-encoding").is_some();
    while is_chunked && !request.body.ends_with("0\r\n\r\n") {
        if stream.read_line(&mut request.body).unwrap_or(0) == 0 {
            return;
        }
    }
    let answer = handler(&request, count.fetch_add(1, Ordering::SeqCst) + 1);
    let _ = stream.get_mut().write_all(answer.as_bytes());
    let _ = stream.get_mut().flush();
}

fn reply(status: u16, headers: &str, body: &str) -> String {
    let length =
        if status == 304 { String::new() } else { format!("content-length: {}\r\n", body.len()) };
    format!("HTTP/1.1 {status} Status\r\nconnection: close\r\n{length}{headers}\r\n{body}")
}

/// `duramen edge` as a process. Killed when dropped.
struct Edge {
    process: Process,
    address: String,
    log: NamedTempFile,
}

impl Edge {
    /// An edge that follows the purges of the node at `addr`; port 1 has none.
    fn start(origin: &str, addr: &str, flags: &[&str]) -> Self {
        let log = NamedTempFile::new().unwrap();
        let mut command = Command::new(EXE);
        command
            .args(["edge", "--origin", origin, "--listen", "127.0.0.1:0", "--addr", addr])
            .args(flags)
            .stdin(Stdio::null())
            .stderr(log.reopen().unwrap());
        let mut process = Process::spawn(&mut command);
        let address = process.until_logged(log.path(), "ready")["listen"].as_str().unwrap().into();
        Self { process, address, log }
    }

    fn alone(origin: &Origin) -> Self {
        Self::start(&origin.url(), "127.0.0.1:1", &[])
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.log.path()).unwrap()
    }

    /// Sends a request; returns the header `X-Cache` and the body.
    fn get(&self, target: &str) -> (String, String) {
        let answer = self.ask("GET", target, "");
        (answer.header("x-cache").unwrap_or_default(), answer.body)
    }

    fn ask(&self, method: &str, target: &str, headers: &str) -> Message {
        self.send(&format!("{method} {target} HTTP/1.1\r\nhost: edge\r\n{headers}"), "")
    }

    fn send(&self, head: &str, body: &str) -> Message {
        let mut stream = TcpStream::connect(&self.address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let request = format!("{head}connection: close\r\n\r\n{body}");
        stream.write_all(request.as_bytes()).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").expect("a whole answer");
        Message { head: head.to_lowercase(), body: body.to_owned() }
    }
}

/// A request or an answer. The head is in lower case.
#[derive(Debug, Clone)]
struct Message {
    head: String,
    body: String,
}

impl Message {
    fn status(&self) -> &str {
        self.head.split(' ').nth(1).unwrap()
    }

    /// All its lines, joined.
    fn header(&self, name: &str) -> Option<String> {
        let lines = self.head.lines().filter_map(|line| line.split_once(": "));
        let values: Vec<_> = lines.filter(|line| line.0 == name).map(|line| line.1).collect();
        (!values.is_empty()).then(|| values.join("\n"))
    }
}

fn pair(source: &str, body: &str) -> (String, String) {
    (source.into(), body.into())
}

#[test]
fn the_second_request_is_a_hit_however_it_is_asked() {
    let origin = Origin::start("cache-control: max-age=600\r\netag: \"one\"\r\nage: 7\r\n");
    let edge = Edge::alone(&origin);
    assert_eq!(edge.get("/a?b"), pair("miss", "1"));
    assert_eq!(edge.get("/a?b"), pair("hit", "1"));
    assert_eq!(edge.get("/a"), pair("miss", "2"), "another URL");
    let hit = edge.ask("GET", "/a?b", "");
    assert!(hit.header("age").unwrap().parse::<u64>().unwrap() >= 7, "{}", hit.head);
    let head = edge.ask("HEAD", "/a?b", "");
    assert_eq!((head.header("content-length").as_deref(), &*head.body), (Some("1"), ""));
    let known = edge.ask("GET", "/a?b", "if-none-match: \"one\"\r\n");
    assert_eq!((known.status(), &*known.body), ("304", ""));
    let range = edge.ask("GET", "/a?b", "range: bytes=0-0\r\n");
    assert_eq!(range.header("x-cache").as_deref(), Some("bypass"));
    let asked = origin.asked();
    let all: Vec<_> = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..8).map(|_| scope.spawn(|| edge.get("/slow").1)).collect();
        clients.into_iter().map(|client| client.join().unwrap()).collect()
    });
    assert_eq!((origin.asked() - asked, all.len()), (1, 8), "together they ask once");
    assert!(all.iter().all(|body| *body == all[0]), "{all:?}");
    let listed = run(&["edge", "ls", "--listen", &edge.address], b"");
    let listed: serde_json::Value = serde_json::from_slice(&listed.stdout).unwrap();
    let entry = &listed["entries"][1];
    assert_eq!(
        (&entry["url"], &entry["bytes"], &entry["hits"]),
        (&"/a?b".into(), &1.into(), &4.into())
    );
    let through_a_proxy = edge.ask("GET", "/.duramen/edge", "x-forwarded-for: 192.0.2.1\r\n");
    assert!(!through_a_proxy.body.contains("entries"), "that is for this machine only");
    let mut browser = TcpStream::connect(&edge.address).unwrap();
    let head = "host: site.example\r\nuser-agent: Mozilla/5.0\r\nconnection: close";
    write!(browser, "GET /.duramen/edge HTTP/1.1\r\n{head}\r\n\r\n").unwrap();
    let answer = std::io::read_to_string(browser).unwrap();
    assert!(answer.starts_with("HTTP/1.1 403"), "nor for a web site with its name here: {answer}");
}

#[test]
fn vary_keeps_answers_apart() {
    let origin = Origin::start("cache-control: max-age=600\r\nvary: accept-language\r\n");
    let edge = Edge::alone(&origin);
    let get = |language: &str| {
        let answer = edge.ask("GET", "/", &format!("accept-language: {language}\r\n"));
        (answer.header("x-cache").unwrap(), answer.body)
    };
    assert_eq!((get("de"), get("en")), (pair("miss", "1"), pair("miss", "2")));
    assert_eq!((get("de"), get("en")), (pair("hit", "1"), pair("hit", "2")));
}

#[test]
fn a_post_invalidates_its_url() {
    let origin = Origin::start("cache-control: max-age=600\r\n");
    let edge = Edge::alone(&origin);
    assert_eq!((edge.get("/a"), edge.get("/b")), (pair("miss", "1"), pair("miss", "2")));
    let posted = edge.ask("POST", "/a", "content-length: 0\r\n");
    assert_eq!((posted.header("x-cache").as_deref(), &*posted.body), (Some("bypass"), "3"));
    assert_eq!((edge.get("/a"), edge.get("/b")), (pair("miss", "4"), pair("hit", "2")));
}

#[test]
fn without_its_origin_an_edge_gives_what_the_headers_permit() {
    let origin = Origin::start("cache-control: max-age=0, stale-if-error=600\r\netag: \"one\"\r\n");
    let strict = Origin::start("cache-control: max-age=0\r\netag: \"one\"\r\n");
    let mut edge = Edge::alone(&origin);
    let edge_of_strict = Edge::alone(&strict);
    for edge in [&edge, &edge_of_strict] {
        assert_eq!(edge.get("/"), pair("miss", "1"));
        assert_eq!(edge.get("/"), pair("revalidated", "1"));
    }
    drop((origin, strict));
    assert_eq!(edge.get("/"), pair("stale", "1"));
    let failed = edge_of_strict.ask("GET", "/", "");
    assert_eq!(failed.status(), "502");
    assert_eq!(failed.body, "the origin cannot be reached; try again later\n");
    let warning = edge.process.until_logged(edge.log.path(), "no response from the origin");
    assert!(warning["error"].as_str().unwrap().contains("Connection refused"), "{warning}");
    until("the edge warns about purges", || edge.log().contains("purges do not arrive"));
    assert!(edge.process.stop("TERM").success());
}

#[test]
fn a_stale_answer_is_given_while_a_new_one_is_fetched() {
    let origin = Origin::start("cache-control: max-age=0, stale-while-revalidate=600\r\n");
    let edge = Edge::alone(&origin);
    assert_eq!((edge.get("/"), edge.get("/")), (pair("miss", "1"), pair("stale", "1")));
    until("a later request gets the new answer", || edge.get("/").1 != "1");
}

#[test]
fn an_origin_with_tls_must_have_a_certificate_of_the_given_ca() {
    let now = SystemClock::new().wall();
    let (authority, ca) = Authority::new("origin", now, 1).unwrap();
    let (_, other) = Authority::new("other", now, 1).unwrap();
    let hosts = vec![Host::Address([127, 0, 0, 1].into())];
    let wanted = CertificateOwner::Node { name: "origin".into(), hosts, also_client: false };
    let own = authority.issue(&wanted, now, 1).unwrap();
    let chain = vec![CertificateDer::from_pem_slice(own.certificate.as_bytes()).unwrap()];
    let key = PrivateKeyDer::from_pem_slice(own.key.as_bytes()).unwrap();
    let tls = ServerConfig::builder().with_no_client_auth().with_single_cert(chain, key).unwrap();
    let origin = Origin::start_with("cache-control: max-age=600\r\n", Some(Arc::new(tls)));
    let url = format!("https://{}", origin.address);
    let edge_with = |ca: &str| {
        let mut file = NamedTempFile::new().unwrap();
        file.write_all(ca.as_bytes()).unwrap();
        let file = file.path().to_str().unwrap().to_owned();
        Edge::start(&url, "127.0.0.1:1", &["--origin-ca", &file])
    };
    let edge = edge_with(&ca.certificate);
    assert_eq!((edge.get("/"), edge.get("/")), (pair("miss", "1"), pair("hit", "1")));
    assert_eq!(edge_with(&other.certificate).ask("GET", "/", "").status(), "502");
}

#[test]
fn a_purge_reaches_all_edges_also_after_their_node_was_away() {
    let origin = Origin::start("cache-control: max-age=600\r\n");
    let directory = TempDir::new().unwrap();
    let addr = free_addr();
    let node = Binary::start_with(directory.path(), &["--rpc-addr", &addr]);
    let edges = [(); 2].map(|()| Edge::start(&origin.url(), &addr, &[]));
    let fill = |target: &str| edges.each_ref().map(|edge| (edge.get(target).1, edge.get(target).0));
    let purge = |url: &str| {
        let purged = run(&["edge", "purge", url, "--addr", &addr], b"");
        assert!(purged.status.success(), "{}", String::from_utf8_lossy(&purged.stderr));
    };
    let arrives = |before: &[(String, String); 2], target: &str| {
        assert!(before.iter().all(|(_, second)| second == "hit"), "{before:?}");
        for (edge, (old, _)) in edges.iter().zip(before) {
            until("the purge arrives", || edge.get(target).1 != *old);
        }
    };
    let first = fill("/a?b");
    let other = fill("/other");
    purge("https://www.example.com/a?b");
    arrives(&first, "/a?b");
    node.kill();
    let second = fill("/a?b");
    for edge in &edges {
        until("the log says so", || edge.log().contains("purges do not arrive"));
    }
    let late = Edge::start(&origin.url(), &addr, &[]);
    let (_, of_late) = late.get("/other");
    let _node = Binary::start_with(directory.path(), &["--rpc-addr", &addr]);
    until("it forgets what it served before it knew of purges", || late.get("/other").1 != of_late);
    purge("/a?b");
    arrives(&second, "/a?b");
    for (edge, (old, _)) in edges.iter().zip(&other) {
        assert_eq!(edge.get("/other"), pair("hit", old), "everything else stays");
    }
}
