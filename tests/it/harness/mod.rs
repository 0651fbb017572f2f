//! Helpers that `duramen::testing` does not have: the real binary, and a node on the
//! actix system of the test itself, for tests that choose what it is started with.

#![allow(dead_code, reason = "each test takes what it needs")]

pub mod binary;
pub mod bucket;
pub mod cluster;
pub mod inspect;
pub mod kill;
#[path = "../../harness/process.rs"]
pub mod process;
pub mod settle;
#[path = "../../harness/skip.rs"]
pub mod skip;
pub mod slow_link;

pub use duramen::testing::PATIENCE;

use duramen::node::Node;
use duramen_client::wire::pb::duramen::v1::log_client::LogClient;
use duramen_client::wire::pb::duramen::v1::{ProduceRequest, Record};
use duramen_ops::settings::Settings;
use slog::{Logger, o};
use std::io::Write;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tonic::transport::Channel;

/// An address that stays free while its node is down.
pub fn free_addr() -> String {
    format!("127.0.0.1:{}", duramen::testing::free_port())
}

pub fn silent() -> Logger {
    Logger::root(slog::Discard, o!())
}

/// Settings of a node on free ports of the loopback.
pub fn settings(data_dir: &Path) -> Settings {
    let mut settings = Settings { data_dir: data_dir.to_path_buf(), ..Settings::default() };
    settings.rpc.addr = "127.0.0.1:0".parse().unwrap();
    settings.http.addr = "127.0.0.1:0".parse().unwrap();
    settings.gossip.addr = "127.0.0.1:0".parse().unwrap();
    settings.node.shards = Some(shards().parse().unwrap());
    settings.shutdown.grace = Duration::from_secs(2);
    settings
}

/// The shards of a test's nodes: one, whatever the machine has, unless the environment asks for more.
pub fn shards() -> String {
    std::env::var("DURAMEN_NODE_SHARDS").unwrap_or_else(|_| "1".into())
}

/// Runs a test on an actix system, where nodes live.
pub fn on_a_system<T>(test: impl Future<Output = T>) -> T {
    actix_rt::System::new().block_on(test)
}

pub async fn client(node: &Node) -> LogClient<Channel> {
    LogClient::connect(format!("http://{}", node.rpc_addr())).await.unwrap()
}

pub async fn client_at(address: std::net::SocketAddr) -> LogClient<Channel> {
    LogClient::connect(format!("http://{address}")).await.unwrap()
}

pub fn one_record(value: impl Into<Vec<u8>>) -> ProduceRequest {
    let record = Record { value: Some(value.into().into()), ..Record::default() };
    ProduceRequest { topic: "log".into(), records: vec![record], ..ProduceRequest::default() }
}

/// What a logger wrote.
#[derive(Debug, Clone, Default)]
pub struct Lines(Arc<Mutex<Vec<u8>>>);

impl Lines {
    pub fn text(&self) -> String {
        String::from_utf8(self.0.lock().unwrap().clone()).unwrap()
    }
}

impl Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
