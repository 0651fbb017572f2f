//! A node's connection to a plugin. It calls the gRPC service `duramen.plugin.v1.Plugin`, and converts between protobuf
//! and the model's types.

use super::pb::duramen::plugin::v1 as pb;
use duramen_model::{Header, Payload, Record, with_causes};
use pb::plugin_client::PluginClient;
use std::error::Error;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

/// The length at which a plugin's rejection reasons and error messages are truncated.
const MESSAGE_BYTES_MAX: usize = 1024;

/// A connection to a plugin. It connects on the first call, and reconnects after a failure. It is cheap to clone, and
/// its errors are human-readable messages.
#[derive(Debug, Clone)]
pub struct PluginConnection(PluginClient<Channel>);

/// A plugin's decision to accept, change or reject the records that were sent to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PluginDecision {
    /// Store the records unchanged.
    Accepted,
    /// The plugin replaced the records with these. Their count and timestamps match those of the original records.
    Changed(Vec<Record>),
    /// Reject all records, for this reason.
    Rejected(String),
}

impl PluginConnection {
    /// Creates a lazy connection. Must be called inside a Tokio runtime, which then drives the connection.
    ///
    /// # Errors
    /// Fails if `address` does not have the form `host:port`.
    pub fn to(address: &str, answer_bytes_max: usize) -> Result<Self, String> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"));
        let channel = endpoint.map_err(|error| with_causes(&error))?.connect_lazy();
        Ok(Self(PluginClient::new(channel).max_decoding_message_size(answer_bytes_max)))
    }

    /// Invokes the plugin's `Do` RPC with an operator's arguments, and returns the plugin's text output.
    ///
    /// # Errors
    /// Fails if the plugin cannot be reached, or returns an error.
    pub async fn call(mut self, arguments: Vec<String>) -> Result<String, String> {
        let response = self.0.r#do(pb::DoRequest { arguments }).await;
        Ok(response.map_err(|status| failure("Do", &status))?.into_inner().text)
    }

    /// Fetches the plugin's documentation with its `Docs` RPC.
    ///
    /// # Errors
    /// Fails like [`PluginConnection::call`].
    pub async fn docs(mut self) -> Result<String, String> {
        let response = self.0.docs(pb::DocsRequest {}).await;
        Ok(response.map_err(|status| failure("Docs", &status))?.into_inner().text)
    }

    /// Passes records to the plugin's `Transform` RPC, which accepts, changes or rejects them.
    ///
    /// # Errors
    /// Fails like [`PluginConnection::call`], or if the plugin returns more or fewer records than it was given.
    pub async fn transform(
        mut self,
        topic: &str,
        partition: u32,
        given: &[Record],
    ) -> Result<PluginDecision, String> {
        let records = given.iter().cloned().map(to_plugin).collect();
        let request = pb::TransformRequest { topic: topic.into(), partition, records };
        let response = self.0.transform(request).await;
        let pb::TransformResponse { rejection, records } =
            response.map_err(|status| failure("Transform", &status))?.into_inner();
        match (rejection, records.len()) {
            (Some(reason), _) => Ok(PluginDecision::Rejected(shortened(&reason))),
            (None, 0) => Ok(PluginDecision::Accepted),
            (None, count) if count == given.len() => {
                let pairs = records.into_iter().zip(given);
                let changed = pairs.map(|(changed, original)| from_plugin(changed, original));
                Ok(PluginDecision::Changed(changed.collect()))
            }
            (None, count) => Err(format!("it returned {count} records for {}", given.len())),
        }
    }
}

fn to_plugin(Record { key, value, headers, timestamp }: Record) -> pb::Record {
    let bytes = |payload: Option<Payload>| payload.map(|payload| payload.0);
    let header = |Header { key, value }| pb::Header { key, value: bytes(value) };
    let headers = headers.into_iter().map(header).collect();
    pb::Record { key: bytes(key), value: bytes(value), headers, timestamp_ms: timestamp.0 }
}

fn from_plugin(changed: pb::Record, original: &Record) -> Record {
    let header = |pb::Header { key, value }| Header { key, value: value.map(Payload) };
    Record {
        key: changed.key.map(Payload),
        value: changed.value.map(Payload),
        headers: changed.headers.into_iter().map(header).collect(),
        timestamp: original.timestamp,
    }
}

fn failure(method: &str, status: &Status) -> String {
    match std::iter::successors(status.source(), |cause| (*cause).source()).last() {
        Some(cause) => format!("the connection failed: {cause}"),
        None if status.code() == Code::Unimplemented => format!("it does not implement {method}"),
        None => shortened(status.message()),
    }
}

fn shortened(text: &str) -> String {
    match text.split_at(text.floor_char_boundary(MESSAGE_BYTES_MAX)) {
        (whole, "") => whole.into(),
        (start, _) => format!("{start}…"),
    }
}
