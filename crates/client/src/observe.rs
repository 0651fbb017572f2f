//! The client of `duramen.v1.Observe`, which inspects and controls a running node.

use super::bearer::AuthChannel;
use super::{Client, ClientError};
use crate::wire::pb::duramen::v1 as pb;
use pb::observe_client::ObserveClient;
use tonic::Streaming;

/// A client for the gRPC service `duramen.v1.Observe`. It shares the connection of the `Client` that created it.
#[derive(Debug, Clone)]
pub struct Observer {
    client: Client,
    grpc: ObserveClient<AuthChannel>,
}

/// The live stream of the actor messages that a tap captures.
#[derive(Debug)]
pub struct Tapped {
    observer: Observer,
    /// The request that reopens the tap when its token has been renewed.
    request: pb::TapRequest,
    responses: Streaming<pb::TapResponse>,
}

impl Client {
    /// Returns a client for inspecting the node. The new client shares this connection.
    pub fn observer(&self) -> Observer {
        let grpc = ObserveClient::new(self.channel.clone())
            .max_decoding_message_size(self.message_bytes_max);
        Observer { client: self.clone(), grpc }
    }
}

impl Observer {
    /// The node's address.
    pub fn address(&self) -> &str {
        self.client.address()
    }

    /// Returns the node's components (supervisors, actors and workers) that match `pattern`. An empty pattern matches
    /// all components.
    ///
    /// # Errors
    /// Fails if nothing matches the pattern, or the node cannot be reached.
    pub async fn tree(&mut self, pattern: &str) -> Result<pb::TreeResponse, ClientError> {
        let request = pb::TreeRequest { pattern: pattern.into() };
        let result = self.grpc.tree(self.client.request(request)).await;
        self.client.unwrap_response(result)
    }

    /// Opens a tap, a live stream of the messages that the matching actors exchange.
    ///
    /// # Errors
    /// Fails if nothing matches the pattern, the limit of taps is reached, or the node cannot be reached.
    pub async fn tap(&mut self, request: pb::TapRequest) -> Result<Tapped, ClientError> {
        let result = self.grpc.tap(self.client.request(request.clone())).await;
        Ok(Tapped {
            observer: self.clone(),
            request,
            responses: self.client.unwrap_response(result)?,
        })
    }

    /// Asks the node to explain what `subject` is currently waiting for.
    ///
    /// # Errors
    /// Fails if the subject does not exist, or the node cannot be reached.
    pub async fn explain(
        &mut self,
        subject: pb::explain_request::Subject,
    ) -> Result<pb::Explanation, ClientError> {
        let result = self
            .grpc
            .explain(self.client.request(pb::ExplainRequest { subject: Some(subject) }))
            .await;
        self.client.unwrap_response(result)
    }

    /// Performs an action on the actor or supervisor at `path`.
    ///
    /// # Errors
    /// Fails if the path does not exist, the action is not possible now, or the node cannot be reached.
    pub async fn act(
        &mut self,
        action: pb::Action,
        path: &str,
        reason: &str,
    ) -> Result<pb::CommandResponse, ClientError> {
        let path = path.into();
        let reason = reason.into();
        let request = pb::CommandRequest { action: action.into(), path, reason };
        let result = self.grpc.command(self.client.request(request)).await;
        self.client.unwrap_response(result)
    }

    /// Returns the current log levels.
    ///
    /// # Errors
    /// Fails if the node does not control its logger, or cannot be reached.
    pub async fn log_levels(&mut self) -> Result<pb::LogLevels, ClientError> {
        let result =
            self.grpc.get_log_levels(self.client.request(pb::GetLogLevelsRequest {})).await;
        self.client.unwrap_response(result)
    }

    /// Changes the log levels.
    ///
    /// # Errors
    /// Fails if the specification is invalid, the node does not control its logger, or it cannot be reached.
    pub async fn set_log_levels(&mut self, spec: &str) -> Result<pb::LogLevels, ClientError> {
        let result = self
            .grpc
            .set_log_levels(self.client.request(pb::SetLogLevelsRequest { spec: spec.into() }))
            .await;
        self.client.unwrap_response(result)
    }

    /// Lists the fault injection rules of the node's DNS port.
    ///
    /// # Errors
    /// Fails if the node has no DNS port, or cannot be reached.
    pub async fn dns_faults(&mut self) -> Result<pb::DnsFaults, ClientError> {
        let result =
            self.grpc.list_dns_faults(self.client.request(pb::ListDnsFaultsRequest {})).await;
        self.client.unwrap_response(result)
    }

    /// Adds a DNS fault injection rule.
    ///
    /// # Errors
    /// Fails if the rule is invalid, the node has no DNS port, or it cannot be reached.
    pub async fn add_dns_fault(
        &mut self,
        fault: pb::DnsFault,
    ) -> Result<pb::DnsFaults, ClientError> {
        let result = self.grpc.add_dns_fault(self.client.request(fault)).await;
        self.client.unwrap_response(result)
    }

    /// Deletes all DNS fault injection rules.
    ///
    /// # Errors
    /// Fails if the node has no DNS port, or cannot be reached.
    pub async fn clear_dns_faults(&mut self) -> Result<pb::DnsFaults, ClientError> {
        let result =
            self.grpc.clear_dns_faults(self.client.request(pb::ClearDnsFaultsRequest {})).await;
        self.client.unwrap_response(result)
    }

    /// Lists the fault injection rules for Kafka requests, including rules that have already fired as often as allowed.
    ///
    /// # Errors
    /// Fails if the node does not allow fault injection, or cannot be reached.
    pub async fn kafka_faults(&mut self) -> Result<pb::KafkaFaults, ClientError> {
        let request = self.client.request(pb::ListKafkaFaultsRequest {});
        let result = self.grpc.list_kafka_faults(request).await;
        self.client.unwrap_response(result)
    }

    /// Adds a fault injection rule for Kafka requests, and returns all such rules.
    ///
    /// # Errors
    /// Fails if the rule is invalid, or if the node does not allow fault injection or cannot be reached.
    pub async fn add_kafka_fault(
        &mut self,
        fault: pb::KafkaFault,
    ) -> Result<pb::KafkaFaults, ClientError> {
        let result = self.grpc.add_kafka_fault(self.client.request(fault)).await;
        self.client.unwrap_response(result)
    }

    /// Removes all fault injection rules for Kafka requests.
    ///
    /// # Errors
    /// Fails if the node does not allow fault injection, or cannot be reached.
    pub async fn clear_kafka_faults(&mut self) -> Result<pb::KafkaFaults, ClientError> {
        let request = self.client.request(pb::ClearKafkaFaultsRequest {});
        let result = self.grpc.clear_kafka_faults(request).await;
        self.client.unwrap_response(result)
    }

    /// Returns the node's alerts.
    ///
    /// # Errors
    /// Fails if the node cannot be reached.
    pub async fn alerts(&mut self) -> Result<pb::AlertsResponse, ClientError> {
        let result = self.grpc.alerts(self.client.request(pb::AlertsRequest {})).await;
        self.client.unwrap_response(result)
    }

    /// Lists the clients that are connected to the node, with their traffic.
    ///
    /// # Errors
    /// Fails if the node cannot be reached.
    pub async fn clients(&mut self) -> Result<Vec<pb::ClientTraffic>, ClientError> {
        let result = self.grpc.list_clients(self.client.request(pb::ListClientsRequest {})).await;
        Ok(self.client.unwrap_response(result)?.clients)
    }

    /// Lists the node's plugins.
    ///
    /// # Errors
    /// Fails if the node cannot be reached.
    pub async fn plugins(&mut self) -> Result<pb::ListPluginsResponse, ClientError> {
        let result = self.grpc.list_plugins(self.client.request(pb::ListPluginsRequest {})).await;
        self.client.unwrap_response(result)
    }

    /// Calls a plugin.
    ///
    /// # Errors
    /// Fails if the node has no such plugin, the plugin fails, or the node cannot be reached.
    pub async fn call_plugin(
        &mut self,
        name: String,
        arguments: Vec<String>,
    ) -> Result<pb::PluginText, ClientError> {
        let result = self
            .grpc
            .call_plugin(self.client.request(pb::CallPluginRequest { name, arguments }))
            .await;
        self.client.unwrap_response(result)
    }

    /// Returns the documentation of a plugin.
    ///
    /// # Errors
    /// Fails like [`Observer::call_plugin`].
    pub async fn plugin_docs(&mut self, name: String) -> Result<pb::PluginText, ClientError> {
        let result =
            self.grpc.plugin_docs(self.client.request(pb::PluginDocsRequest { name })).await;
        self.client.unwrap_response(result)
    }
}

impl Tapped {
    /// Returns the next message, or `None` when the node closes the tap.
    ///
    /// # Errors
    /// Fails if the tap was interrupted.
    pub async fn next(&mut self) -> Result<Option<pb::TapResponse>, ClientError> {
        loop {
            let response = self.responses.message().await;
            let renews_token = self.observer.client.renews_token();
            match response.map_err(|status| ClientError::of(status, self.observer.address())) {
                Err(ClientError::Refused(refusal)) if renews_token && refusal.rejects_token() => {}
                result => return result,
            }
            self.responses = self.observer.tap(self.request.clone()).await?.responses;
        }
    }
}
