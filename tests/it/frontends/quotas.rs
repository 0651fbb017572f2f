//! Quotas: a client that is over one is told which, and when to come again. Nothing of its request is done.

use super::http_server::HttpServer;
use super::server::Server;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::pb::log::v1 as proglog;
use duramen_model::ManualClock;
use duramen_net::quota::{ClientQuotaEnforcer, QuotaLimits};
use duramen_observe::metrics::{Protocol, Snapshot};
use std::sync::Arc;
use std::time::Duration;
use tokio_stream::StreamExt;
use tonic::{Code, Request, Status};
use tonic_types::StatusExt;

const SECOND: Duration = Duration::from_secs(1);

fn quotas(requests: Option<u32>, bytes: Option<u32>) -> (ClientQuotaEnforcer, Arc<ManualClock>) {
    let clock = Arc::<ManualClock>::default();
    (ClientQuotaEnforcer::new(QuotaLimits { requests, bytes }, Arc::clone(&clock) as _), clock)
}

fn produce(bytes: usize) -> pb::ProduceRequest {
    let record = pb::Record { value: Some(vec![b'x'; bytes].into()), ..Default::default() };
    pb::ProduceRequest { topic: "log".into(), records: vec![record], ..Default::default() }
}

fn fetch() -> pb::FetchRequest {
    // One record in a response.
    pb::FetchRequest { topic: "log".into(), max_bytes: 1, ..Default::default() }
}

/// The reason for programs, and when to retry.
fn rejected(status: &Status) -> (String, Duration) {
    assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
    let details = status.get_error_details();
    let retry_after = details.retry_info().unwrap().retry_delay.unwrap();
    (details.error_info().unwrap().reason.clone(), retry_after)
}

fn counted(quotas: &ClientQuotaEnforcer, protocol: &'static Protocol, quota: &str) -> bool {
    let mut snapshot = Snapshot::default();
    quotas.collect_metrics(&mut snapshot, &[protocol]);
    let labels = format!("protocol=\"{}\",quota=\"{quota}\"", protocol.name);
    !snapshot.text().contains(&format!("duramen_quota_rejected_total{{{labels}}} 0"))
}

#[tokio::test]
async fn a_grpc_client_over_its_quota_is_rejected_until_its_retry_time() {
    let (quotas, clock) = quotas(Some(2), None);
    let server = Server::start_with_quotas(quotas.clone()).await;
    let mut client = server.duramen().await;
    let mut proglog = server.proglog().await;
    client.produce_once(produce(1)).await.unwrap();
    client.fetch_once(fetch()).await.unwrap();
    let request_quota = ("REQUEST_QUOTA".to_owned(), SECOND);
    let over = client.produce_once(produce(1)).await.unwrap_err();
    assert_eq!(rejected(&over), request_quota);
    let over = proglog.produce(proglog::ProduceRequest::default()).await.unwrap_err();
    assert_eq!(rejected(&over), request_quota);
    let over = proglog.consume(proglog::ConsumeRequest { offset: 0 }).await.unwrap_err();
    assert_eq!(rejected(&over), request_quota);

    let stream = || tokio_stream::iter([produce(1), produce(1)]);
    let answers = client.produce(stream()).await.unwrap().into_inner();
    let errors: Vec<_> = answers.map(|answer| answer.unwrap().error.unwrap()).collect().await;
    let errors: Vec<_> = errors.iter().map(|error| (error.code, error.retry_after_ms)).collect();
    assert_eq!(errors, [(8, 1000), (8, 1000)], "the stream goes on, as after any other refusal");
    assert_eq!(server.partition.proposals(), 1, "none of them reached the partition");
    assert!(counted(&quotas, &duramen_frontends::grpc::PROTOCOL, "requests"));

    // The node that a client asked has counted the request already.
    let mut forwarded = Request::new(stream());
    forwarded.metadata_mut().insert("duramen-forwarded", "1".parse().unwrap());
    let answers = client.produce(forwarded).await.unwrap().into_inner();
    assert!(answers.map(|answer| answer.unwrap().error.is_none()).all(|is_stored| is_stored).await);

    clock.advance(SECOND);
    client.produce_once(produce(1)).await.unwrap();
}

#[tokio::test]
async fn an_open_stream_is_slowed_down_and_new_requests_are_rejected() {
    let (quotas, clock) = quotas(None, Some(100_000));
    let server = Server::start_with_quotas(quotas).await;
    let mut client = server.duramen().await;
    let value = "x".repeat(34_000);
    server.partition.fill(&[value.as_str(); 4]);
    // The fourth response waits a moment.
    let responses = client.fetch(fetch()).await.unwrap().into_inner();
    let read = responses.map(|response| response.unwrap().records.len()).fold(0, |sum, n| sum + n);
    assert_eq!(read.await, 4);
    let (reason, retry_after) = rejected(&client.fetch_once(fetch()).await.unwrap_err());
    assert_eq!(reason, "BYTE_QUOTA");
    assert_eq!(rejected(&client.produce_once(produce(1)).await.unwrap_err()).0, reason);
    clock.advance(retry_after);
    client.fetch_once(fetch()).await.unwrap();
}

#[tokio::test]
async fn an_http_client_over_its_quota_gets_429_and_the_time_to_retry() {
    let (quotas, clock) = quotas(Some(1), None);
    let server = HttpServer::start_with_quotas(quotas.clone()).await;
    let records = "/v1/topics/log/records";
    let body = r#"{"records": [{"value": "x"}]}"#;
    assert_eq!(server.send("POST", records, body).await.status, 200);
    for (method, path, body) in
        [("POST", records, body), ("GET", records, ""), ("POST", "/", "{}"), ("GET", "/", "{}")]
    {
        let answer = server.send(method, path, body).await;
        assert_eq!((answer.status, answer.header("retry-after")), (429, Some("1")), "{method}");
        assert!(answer.body.contains("quota.requests_per_second"), "{}", answer.body);
        if path == records {
            let error = &answer.json()["error"];
            assert_eq!(
                (&error["code"], &error["retry_after_ms"]),
                (&"request_quota".into(), &1000.into())
            );
        }
    }
    assert_eq!(server.partition.proposals(), 1);
    assert!(counted(&quotas, &duramen_frontends::http::PROTOCOL, "requests"));
    clock.advance(SECOND);
    assert_eq!(server.send("GET", records, "").await.status, 200);
}
