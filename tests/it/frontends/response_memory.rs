//! The gRPC and HTTP ports keep their responses within the node's memory.

use super::http_server::HttpServer;
use super::limits::{http_limits, rpc_limits};
use super::server::Server;
use duramen::testing::until_async;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_frontends::grpc::RpcLimits;
use duramen_frontends::http::HttpLimits;
use duramen_model::memory::MemoryPool;
use duramen_net::response_memory::ResponseMemory;
use std::time::Duration;
use tonic::transport::Endpoint;

/// A lone response may have a quarter of the pool at most, which is two records.
pub const POOL_BYTES: usize = 1 << 20;
pub const RECORD_BYTES: usize = 90_000;

#[tokio::test]
async fn a_stalled_grpc_reader_is_charged_and_then_disconnected_for_one_that_waits() {
    let pool = MemoryPool::new(POOL_BYTES);
    let responses = ResponseMemory::new(&pool);
    let server = Server::start_with(RpcLimits { responses, ..rpc_limits() }).await;
    server.partition.fill(&["x".repeat(POOL_BYTES).as_str()]);
    server.partition.fill(&["x".repeat(RECORD_BYTES).as_str(); 5]);
    let request =
        pb::FetchRequest { topic: "log".into(), max_bytes: u32::MAX, ..Default::default() };
    let endpoint = Endpoint::from_shared(format!("http://{}", server.address)).unwrap();
    let channel = endpoint.initial_stream_window_size(1_000).connect().await.unwrap();
    let mut stalled = pb::log_client::LogClient::new(channel);
    let only_first = pb::FetchRequest { max_records: 1, ..request.clone() };
    let mut unread = stalled.fetch(only_first).await.unwrap().into_inner();
    until_async("the response is charged", async || pool.used_bytes() > POOL_BYTES).await;

    let position = Some(pb::fetch_request::Position::Offset(1));
    let mut other = server.duramen().await;
    let mut stream =
        other.fetch(pb::FetchRequest { position, ..request }).await.unwrap().into_inner();
    assert_eq!(stream.message().await.unwrap().unwrap().records.len(), 2);
    assert!(unread.message().await.is_err());
    while stream.message().await.unwrap().is_some() {}
    until_async("all memory is released", async || pool.used_bytes() == 0).await;
}

#[tokio::test]
async fn http_reads_shrink_and_then_fail_for_lack_of_memory_while_probes_pass() {
    const RECORDS: &str = "/v1/topics/log/records";
    let memory = ResponseMemory::new(&MemoryPool::new(POOL_BYTES));
    let request_deadline = Duration::from_millis(30);
    let limits = HttpLimits { responses: memory.clone(), request_deadline, ..http_limits() };
    let server = HttpServer::start_with(limits).await;
    server.partition.fill(&["x".repeat(RECORD_BYTES).as_str(); 5]);
    assert_eq!(server.send("GET", RECORDS, "").await.json()["next_offset"], 2);

    let _all = memory.account().hold(POOL_BYTES);
    for path in [RECORDS, "/v1/topics/log/keys/k"] {
        let response = server.send("GET", path, "").await;
        assert_eq!(response.status, 429, "{}", response.body);
        assert!(response.body.contains("node.memory_bytes"), "{}", response.body);
    }
    assert_eq!(server.send("GET", "/livez", "").await.status, 200);
}
