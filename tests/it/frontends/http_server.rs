//! An HTTP front end over the partition in memory, and a client that sends just the bytes given.

use super::limits::http_limits;
use super::memory::MemoryPartition;
use super::server::backend;
use super::topics::MemoryTopics;
use duramen_admin::http::AdminRouteDependencies;
use duramen_api::readiness::{ReadinessReporter, SubsystemReadiness, SubsystemStatus};
use duramen_frontends::backend::FrontendDependencies;
use duramen_frontends::http::{HttpFrontend, HttpLimits, PROTOCOL};
use duramen_net::drain::{GracefulShutdownSignal, GracefulShutdownTrigger};
use duramen_net::listener::ConnectionCounters;
use duramen_net::quota::ClientQuotaEnforcer;
use duramen_observe::metrics::{MetricsSource, Outcome, ProtocolMetrics, Snapshot};
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};
use std::thread::ThreadId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

/// A node whose condition the test chooses.
#[derive(Default)]
pub struct ReportedReadiness(Mutex<Vec<SubsystemStatus>>);

impl ReportedReadiness {
    pub fn report(&self, subsystem: &str, condition: SubsystemReadiness, reason: &str) {
        let subsystem = subsystem.to_owned();
        let reason = reason.to_owned();
        self.0.lock().unwrap().push(SubsystemStatus { subsystem, condition, reason });
    }
}

impl ReadinessReporter for ReportedReadiness {
    fn readiness(&self) -> Vec<SubsystemStatus> {
        self.0.lock().unwrap().clone()
    }
}

/// A source without metrics that records the thread of each scrape.
#[derive(Default)]
pub struct ScrapeThreads(pub Mutex<Vec<ThreadId>>);

impl MetricsSource for ScrapeThreads {
    fn snapshot(&self) -> Snapshot {
        self.0.lock().unwrap().push(std::thread::current().id());
        Snapshot::default()
    }
}

pub struct HttpServer {
    pub partition: MemoryPartition,
    pub topics: MemoryTopics,
    pub address: SocketAddr,
    pub readiness: Arc<ReportedReadiness>,
    pub counters: Arc<ConnectionCounters>,
    pub metrics: Arc<ProtocolMetrics>,
    pub scrapes: Arc<ScrapeThreads>,
    pub drain: GracefulShutdownTrigger,
    pub serving: JoinHandle<std::io::Result<()>>,
}

/// A parsed response.
#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    pub head: String,
    pub body: String,
}

impl Answer {
    /// A header's value.
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut lines = self.head.lines().filter_map(|line| line.split_once(": "));
        lines.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }

    /// The body as JSON.
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.body).unwrap()
    }
}

impl HttpServer {
    pub async fn start() -> Self {
        Self::start_with(http_limits()).await
    }

    pub async fn start_with(limits: HttpLimits) -> Self {
        Self::start_as(limits, ClientQuotaEnforcer::default())
    }

    pub async fn start_with_quotas(quotas: ClientQuotaEnforcer) -> Self {
        Self::start_as(http_limits(), quotas)
    }

    fn start_as(limits: HttpLimits, quotas: ClientQuotaEnforcer) -> Self {
        let partition = MemoryPartition::new();
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        let (backend, topics) = backend(&partition, address);
        let counters = Arc::clone(&backend.counters);
        let metrics = backend.instruments.metrics.protocol(&PROTOCOL);
        let readiness = Arc::<ReportedReadiness>::default();
        let reported = Arc::clone(&readiness) as Arc<dyn ReadinessReporter>;
        let backend = FrontendDependencies { readiness: reported, quotas, ..backend };
        let (drain_switch, drain) = GracefulShutdownSignal::channel();
        let scrapes = Arc::<ScrapeThreads>::default();
        let frontend = HttpFrontend {
            backend,
            limits,
            metrics_source: Arc::clone(&scrapes) as Arc<dyn MetricsSource>,
            queue: None,
            grpc: None,
            admin: Arc::new(AdminRouteDependencies::default()),
        };
        let serving = tokio::spawn(frontend.serve(socket, drain));
        let drain = drain_switch;
        Self { partition, topics, address, readiness, counters, metrics, scrapes, drain, serving }
    }

    /// How many requests of a method ended so.
    pub fn requests(&self, method: &str, outcome: Outcome) -> u64 {
        self.metrics.requests(PROTOCOL.method(method), outcome).get()
    }

    /// Sends a request as curl does with `-d`: with its content type, whatever the method.
    pub async fn send(&self, method: &str, path: &str, body: &str) -> Answer {
        let head = format!(
            "{method} {path} HTTP/1.1\r\nhost: {}\r\nconnection: close\r\ncontent-length: {}\r\n\
             content-type: application/x-www-form-urlencoded\r\n\r\n",
            self.address,
            body.len()
        );
        self.send_bytes(format!("{head}{body}").as_bytes()).await
    }

    /// Sends bytes and reads until the server closes.
    pub async fn send_bytes(&self, bytes: &[u8]) -> Answer {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        stream.write_all(bytes).await.unwrap();
        read_answer(stream).await
    }
}

/// Reads an answer until the server closes.
pub async fn read_answer(mut stream: TcpStream) -> Answer {
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.unwrap();
    let answer = String::from_utf8(answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    Answer { status, head: head.to_owned(), body: body.to_owned() }
}
