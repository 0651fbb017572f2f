//! A plugin in Rust. It tells the current time, and stamps it on the records of its topics.

use duramen::wire::pb::duramen::plugin::v1 as pb;
use jiff::{Timestamp, Zoned};
use pb::plugin_server::{Plugin, PluginServer};
use std::io;
use tonic::transport::{Server, server::TcpIncoming};
use tonic::{Request, Response, Status};

const DOCS: &str = "curtime [LAYOUT]: the current time, in a layout of strftime such as %H:%M.
As a plugin of a topic, adds the header received-at to each record.";

type Answer<T> = Result<Response<T>, Status>;

struct Curtime;

#[tonic::async_trait]
impl Plugin for Curtime {
    async fn r#do(&self, request: Request<pb::DoRequest>) -> Answer<pb::DoResponse> {
        let layout = request.get_ref().arguments.first().map_or("%FT%T%:z", String::as_str);
        let text = jiff::fmt::strtime::format(layout, &Zoned::now())
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok(Response::new(pb::DoResponse { text }))
    }

    async fn docs(&self, _: Request<pb::DocsRequest>) -> Answer<pb::DocsResponse> {
        Ok(Response::new(pb::DocsResponse { text: DOCS.into() }))
    }

    async fn transform(
        &self,
        request: Request<pb::TransformRequest>,
    ) -> Answer<pb::TransformResponse> {
        let now = Timestamp::now().to_string();
        let header = pb::Header { key: "received-at".into(), value: Some(now.into()) };
        let mut records = request.into_inner().records;
        for record in &mut records {
            record.headers.push(header.clone());
        }
        Ok(Response::new(pb::TransformResponse { records, rejection: None }))
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let incoming = TcpIncoming::bind("127.0.0.1:0".parse()?)?.with_nodelay(Some(true));
    println!("{}", incoming.local_addr()?);
    // Standard input ends when the node stops or dies.
    let node_is_gone = async {
        let _ = tokio::task::spawn_blocking(|| io::copy(&mut io::stdin(), &mut io::sink())).await;
    };
    // The node limits the size of requests. gRPC's own limit of 4 MiB is lower.
    let service = PluginServer::new(Curtime).max_decoding_message_size(usize::MAX);
    Ok(Server::builder().serve_with_incoming_shutdown(service, incoming, node_is_gone).await?)
}
