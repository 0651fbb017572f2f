//! The network baseline: a bare tonic server without a log. It uses the same gRPC messages and transport settings as a
//! node (one thread, equal flow control windows). It acknowledges produce requests at once, and serves fetches from
//! memory.

use bytes::Bytes;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_data_commands::bench::BenchError;
use duramen_data_commands::bench::case::{BenchCase, BenchTrafficPattern};
use duramen_data_commands::bench::load::{self, LoadGeneratorStats};
use duramen_data_commands::bench::measure::{BenchSettings, connect_lock_step_producers, produce};
use duramen_data_commands::bench::process::{ServerAddressAndCredentials, own_program};
use duramen_data_commands::bench::route::BenchTopicLeaders;
use pb::fetch_request::Position;
use pb::log_server::{Log, LogServer};
use std::io::{BufRead, BufReader, Write};
use std::pin::Pin;
use std::process::{Child, Command, Stdio};
use tokio_stream::{Stream, StreamExt};
use tonic::{Request, Response, Status, Streaming};

/// An echo server in another process. Dropping it kills the process.
#[derive(Debug)]
pub struct EchoServer {
    pub access: ServerAddressAndCredentials,
    child: Child,
}

impl EchoServer {
    pub fn start() -> Result<Self, BenchError> {
        let mut child = Command::new(own_program()?)
            .arg("echo-server")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(BenchError::io("cannot start the echo server"))?;
        let stdout = child.stdout.take().expect("stdout is piped");
        let mut server = Self { access: ServerAddressAndCredentials::default(), child };
        let mut line = String::new();
        let read = BufReader::new(stdout).read_line(&mut line);
        read.map_err(BenchError::io("cannot read the echo server's address"))?;
        server.access.addr = line.trim().to_owned();
        if server.access.addr.is_empty() {
            let reason = "it exited without reporting its address".into();
            return Err(BenchError::NotReady { what: "echo server", reason });
        }
        Ok(server)
    }

    /// Runs a case against the echo server, if the case can run without a log. `node` is the node's result.
    pub async fn measure(
        &self,
        case: &BenchCase,
        plan: &BenchSettings,
        node: &LoadGeneratorStats,
    ) -> Result<Option<LoadGeneratorStats>, BenchError> {
        match case.load {
            BenchTrafficPattern::Tail | BenchTrafficPattern::Steady(_) => Ok(None),
            BenchTrafficPattern::CatchUp { .. } => {
                // Have the echo server send as many gRPC messages as the node did, with the same average size.
                let message_bytes = node.received_bytes / node.messages.max(1);
                let request = pb::FetchRequest {
                    position: Some(Position::BeforeEnd(node.messages)),
                    max_bytes: u32::try_from(message_bytes).unwrap_or(u32::MAX),
                    ..Default::default()
                };
                let mut sample = load::read(&self.access, request).await?;
                // The echo server sends bytes without records, so use the record count that the node returned for
                // the same number of bytes.
                sample.records = node.records;
                Ok(Some(sample))
            }
            _ => {
                let route = BenchTopicLeaders::to(&self.access, case);
                let producers = connect_lock_step_producers(case, &route).await?;
                Ok(Some(Box::pin(produce(case, plan, &route, producers)).await?))
            }
        }
    }
}

impl Drop for EchoServer {
    fn drop(&mut self) {
        // Killing and waiting fail only if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

struct EchoLogService;

fn echo_response(request: &pb::ProduceRequest) -> pb::ProduceResponse {
    pb::ProduceResponse {
        correlation_id: request.correlation_id,
        base_offset: 1 << 20,
        record_count: 1,
        timestamp_ms: 1_700_000_000_000,
        durability: pb::Durability::Os as i32,
        error: None,
    }
}

#[tonic::async_trait]
impl Log for EchoLogService {
    type ProduceStream =
        Pin<Box<dyn Stream<Item = Result<pb::ProduceResponse, Status>> + Send + 'static>>;

    async fn produce(
        &self,
        request: Request<Streaming<pb::ProduceRequest>>,
    ) -> Result<Response<Self::ProduceStream>, Status> {
        let requests = request.into_inner();
        Ok(Response::new(Box::pin(requests.map(|request| Ok(echo_response(&request?))))))
    }

    async fn produce_once(
        &self,
        request: Request<pb::ProduceRequest>,
    ) -> Result<Response<pb::ProduceResponse>, Status> {
        Ok(Response::new(echo_response(&request.into_inner())))
    }

    type FetchStream =
        Pin<Box<dyn Stream<Item = Result<pb::FetchResponse, Status>> + Send + 'static>>;

    /// Streams dummy responses. The request's `before_end` field is reused as the number of responses, and `max_bytes`
    /// as the size of each.
    async fn fetch(
        &self,
        request: Request<pb::FetchRequest>,
    ) -> Result<Response<Self::FetchStream>, Status> {
        let request = request.into_inner();
        let Some(Position::BeforeEnd(messages)) = request.position else {
            return Err(Status::invalid_argument("the echo server counts messages by before_end"));
        };
        let batches = Bytes::from(vec![7; request.max_bytes as usize]);
        let message = move |at: u64| {
            let batches = batches.clone();
            let base_offset = at;
            let next_offset = at + 1;
            Ok(pb::FetchResponse { base_offset, next_offset, batches, ..Default::default() })
        };
        Ok(Response::new(Box::pin(tokio_stream::iter((0..messages).map(message)))))
    }

    async fn fetch_once(
        &self,
        _request: Request<pb::FetchRequest>,
    ) -> Result<Response<pb::FetchResponse>, Status> {
        Ok(Response::new(pb::FetchResponse::default()))
    }

    async fn describe(
        &self,
        _request: Request<pb::DescribeRequest>,
    ) -> Result<Response<pb::DescribeResponse>, Status> {
        Ok(Response::new(pb::DescribeResponse::default()))
    }

    async fn metadata(
        &self,
        _request: Request<pb::MetadataRequest>,
    ) -> Result<Response<pb::MetadataResponse>, Status> {
        Ok(Response::new(pb::MetadataResponse::default()))
    }
}

/// Runs the echo server on a free port until the process is killed. Prints the server's address as the first line of
/// standard output.
pub async fn serve() -> Result<(), BenchError> {
    let listening = BenchError::io("the echo server cannot listen");
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.map_err(listening)?;
    let addr = listener.local_addr().map_err(BenchError::io("the echo server has no address"))?;
    let mut stdout = std::io::stdout();
    let written = writeln!(stdout, "{addr}").and_then(|()| stdout.flush());
    written.map_err(BenchError::io("the echo server cannot report its address"))?;
    let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener).map(|accepted| {
        accepted.inspect(|stream| {
            // A failure to set `TCP_NODELAY` only makes the baseline slower.
            let _ = stream.set_nodelay(true);
        })
    });
    let service = LogServer::new(EchoLogService).max_decoding_message_size(64 << 20);
    tonic::transport::Server::builder()
        .initial_stream_window_size(4 << 20)
        .initial_connection_window_size(16 << 20)
        .max_frame_size(256 << 10)
        .max_concurrent_streams(1024)
        .add_service(service)
        .serve_with_incoming(incoming)
        .await
        .map_err(|source| BenchError::Connect { addr: addr.to_string(), source: source.into() })
}
