//! `duramen.v1.Observe`: exposes a node's internal state to operators.
//!
//! A *tap* streams copies of actor messages to a client, through a bounded queue that drops messages when it is full. A
//! client that stops reading therefore never blocks the node. The client's stream is simply no longer polled.

use crate::observe as convert;
use duramen_api::observe::{Action, ObserveApi};
use duramen_api::plugins::{PluginError, PluginRequest};
use duramen_api::readiness::NodeInfo;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_frontends::dns::DnsFaults;
use duramen_frontends::grpc::{ConnectedClient, GrpcResponseStream, GrpcResult, deadline};
use duramen_frontends::kafka::KafkaFaults;
use duramen_metadata::access::{ANYONE, Action as AclAction};
use duramen_model::{Clock, Proof};
use duramen_net::authenticator::{CachedPermissions, CallerAuthorizer};
use duramen_net::clients::ClientReport;
use duramen_net::drain::GracefulShutdownSignal;
use duramen_net::proxy::ProxiedRequest;
use duramen_net::quota::ClientQuotaEnforcer;
use duramen_observe::{Pattern, Tap, TapFilter};
use futures_util::FutureExt;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Extensions, Request, Response};

/// The capacity of a tap's queue in messages, if the client does not specify one.
const TAP_QUEUE_DEFAULT: u32 = 4096;
/// The maximum queue capacity that a client may request, in messages.
const TAP_QUEUE_MAX: u32 = 65_536;
/// The maximum number of actor messages in one response of a tap stream.
const TAP_RESPONSE_MAX: usize = 256;
/// The maximum number of message types in one tap's filter.
const TAP_MESSAGES_MAX: usize = 64;
/// The interval at which an idle tap reports the number of dropped messages.
const TAP_DROP_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum length of a string from a client, such as a path, a pattern or a log level specification.
const TEXT_BYTES_MAX: usize = 4096;

/// Serves `duramen.v1.Observe`.
pub struct ObserveService {
    pub observer: Arc<dyn ObserveApi>,
    pub node: Arc<NodeInfo>,
    pub clock: Arc<dyn Clock>,
    /// The maximum time that a request waits for an operator's action, such as a restart, to start.
    pub wait_max: Duration,
    pub drain: GracefulShutdownSignal,
    /// The faults injected into DNS responses, or `None` if the node has no DNS port.
    pub dns_faults: Option<DnsFaults>,
    pub kafka_faults: KafkaFaults,
    pub quotas: ClientQuotaEnforcer,
}

impl ObserveService {
    async fn request_plugin(
        &self,
        name: String,
        request: PluginRequest,
    ) -> GrpcResult<pb::PluginText> {
        let response = self.observer.plugins().ask(name, request).await;
        let text = response.map_err(|error| match error {
            PluginError::Unknown(_) => Refusal::not_found(error.to_string()),
            PluginError::Failed { .. } => Refusal::failed_precondition(error.to_string()),
        })?;
        Ok(Response::new(pb::PluginText { text }))
    }

    fn dns_faults(&self) -> Result<&DnsFaults, Refusal> {
        let none = "this node does not serve DNS: start it with --dns-addr, or use another node";
        self.dns_faults.as_ref().ok_or_else(|| Refusal::failed_precondition(none))
    }
}

/// Returns `text` unchanged, or an error if it is too long.
pub(super) fn check_text_length(text: String, what: &str) -> Result<String, Refusal> {
    if text.len() > TEXT_BYTES_MAX {
        let bytes = text.len();
        let message = format!(
            "the {what} has {bytes} bytes; at most {TEXT_BYTES_MAX} are \
            accepted"
        );
        return Err(Refusal::invalid(message));
    }
    Ok(text)
}

/// Rejects an unauthenticated client on another machine while access control is off. While access control is on, this
/// check passes, because the policy has already authorized the call. A call without a connection also passes, because
/// it comes from this process.
pub(super) fn check_local_caller(extensions: &Extensions) -> Result<(), Refusal> {
    match extensions.get::<ConnectedClient>() {
        _ if CallerAuthorizer::of(extensions).is_access_control_on() => Ok(()),
        Some(ConnectedClient { peer, caller, .. })
            if caller.proof == Proof::None && !peer.ip().to_canonical().is_loopback() =>
        {
            Err(Refusal::unauthenticated_remote(peer.ip()))
        }
        Some(ConnectedClient { caller, .. })
            if caller.proof == Proof::None && extensions.get::<ProxiedRequest>().is_some() =>
        {
            Err(Refusal::unauthenticated_proxied())
        }
        _ => Ok(()),
    }
}

fn client_traffic(
    ClientReport { identity, connections, rates, topics }: ClientReport,
) -> pb::ClientTraffic {
    let topics = topics.into_iter().map(|topic| pb::TopicTraffic {
        name: topic.name,
        write_bytes: topic.written,
        read_bytes: topic.read,
    });
    pb::ClientTraffic {
        user: identity.user.as_deref().unwrap_or_default().into(),
        client_id: identity.client_id.to_string(),
        address: identity.address.to_string(),
        protocol: identity.protocol.into(),
        software: identity.software.to_string(),
        connections: connections as u32,
        write_bytes: rates.written,
        read_bytes: rates.read,
        requests: rates.requests,
        errors: rates.errors,
        throttled: rates.throttled,
        topics: topics.collect(),
    }
}

fn pattern(text: String) -> Result<Pattern, Refusal> {
    Pattern::new(&check_text_length(text, "pattern")?)
        .ok_or_else(|| Refusal::invalid("the pattern is empty: give a path, or ** for all"))
}

fn filter(request: pb::TapRequest) -> Result<TapFilter, Refusal> {
    if request.messages.len() > TAP_MESSAGES_MAX {
        let message = format!("a tap names at most {TAP_MESSAGES_MAX} types of messages");
        return Err(Refusal::invalid(message));
    }
    let names = request.messages.into_iter();
    let queue_len = match request.queue_len {
        0 => TAP_QUEUE_DEFAULT,
        requested => requested.min(TAP_QUEUE_MAX),
    };
    Ok(TapFilter {
        pattern: pattern(request.pattern)?,
        messages: names.map(|name| check_text_length(name, "type")).collect::<Result<_, _>>()?,
        slower_than: Duration::from_micros(request.slower_than_us),
        sample: request.sample,
        queue_len: queue_len as usize,
    })
}

#[tonic::async_trait]
impl pb::observe_server::Observe for ObserveService {
    async fn tree(&self, request: Request<pb::TreeRequest>) -> GrpcResult<pb::TreeResponse> {
        let wanted = request.into_inner().pattern;
        let pattern = if wanted.is_empty() { None } else { Some(pattern(wanted)?) };
        let report = self.observer.tree(pattern.as_ref()).map_err(Refusal::from)?;
        Ok(Response::new(convert::tree(report, &self.observer.shards(), &self.node)))
    }

    type TapStream = GrpcResponseStream<pb::TapResponse>;

    async fn tap(&self, request: Request<pb::TapRequest>) -> GrpcResult<Self::TapStream> {
        let mut permissions = CallerAuthorizer::of(request.extensions()).cached_permissions(false);
        // Check the permission after subscribing to policy changes, so that no change is missed.
        permissions.check(AclAction::Observe, ANYONE).map_err(Refusal::from)?;
        let opened = self.observer.tap(filter(request.into_inner())?).map_err(Refusal::from)?;
        let clock = Arc::clone(&self.clock);
        let tapping = MessageTapStream {
            tap: opened.tap,
            clock,
            drain: self.drain.clone(),
            initial_warnings: Some(opened.warnings),
            permissions,
            dropped_reported: 0,
        };
        Ok(Response::new(tapping.into_stream()))
    }

    async fn explain(&self, request: Request<pb::ExplainRequest>) -> GrpcResult<pb::Explanation> {
        let subject = convert::subject(request.into_inner().subject);
        let explained = self.observer.explain(subject).map_err(Refusal::from)?;
        Ok(Response::new(convert::explanation(explained)))
    }

    async fn command(
        &self,
        request: Request<pb::CommandRequest>,
    ) -> GrpcResult<pb::CommandResponse> {
        check_local_caller(request.extensions())?;
        let time = deadline::at_most(self.wait_max, request.metadata());
        let auth = CallerAuthorizer::of(request.extensions());
        let pb::CommandRequest { action, path, reason } = request.into_inner();
        let action = match pb::Action::try_from(action) {
            Ok(pb::Action::Restart) => Action::Restart,
            Ok(pb::Action::Quarantine) => Action::Quarantine,
            Ok(pb::Action::Release) => Action::Release,
            Ok(pb::Action::Unspecified) | Err(_) => {
                return Err(Refusal::invalid(format!("action {action} is unknown")).into());
            }
        };
        let path = check_text_length(path, "path")?;
        let reason = check_text_length(reason, "reason")?;
        let what = format!("{action:?} {path}");
        let acting =
            self.observer.act(action, path, reason).map(|acted| acted.map_err(Refusal::from));
        let acted = deadline::within(time, acting, Refusal::action_deadline).await;
        auth.audit_admin_action(
            what,
            acted.as_ref().map_or_else(|error| error.message().into(), |_| "done".into()),
        );
        Ok(Response::new(convert::action_result_to_pb(acted?)))
    }

    async fn get_log_levels(
        &self,
        _: Request<pb::GetLogLevelsRequest>,
    ) -> GrpcResult<pb::LogLevels> {
        let levels = self.observer.log_levels().map_err(Refusal::from)?;
        Ok(Response::new(convert::log_levels(levels)))
    }

    async fn set_log_levels(
        &self,
        request: Request<pb::SetLogLevelsRequest>,
    ) -> GrpcResult<pb::LogLevels> {
        check_local_caller(request.extensions())?;
        let auth = CallerAuthorizer::of(request.extensions());
        let spec = check_text_length(request.into_inner().spec, "specification")?;
        auth.audit_admin_action(format!("log levels {spec}"), "asked for".into());
        let levels = self.observer.set_log_levels(&spec).map_err(Refusal::from)?;
        Ok(Response::new(convert::log_levels(levels)))
    }

    async fn alerts(&self, _: Request<pb::AlertsRequest>) -> GrpcResult<pb::AlertsResponse> {
        Ok(Response::new(convert::alerts(&*self.observer)))
    }

    async fn usage(&self, _: Request<pb::UsageRequest>) -> GrpcResult<pb::UsageResponse> {
        let usage = self.observer.usage();
        Ok(Response::new(pb::UsageResponse {
            disk_free_bytes: usage.disk.map(|disk| disk.free_bytes),
            disk_total_bytes: usage.disk.map(|disk| disk.total_bytes),
            appended_records: usage.appended_records,
            appended_bytes: usage.appended_bytes,
        }))
    }

    async fn list_clients(
        &self,
        _: Request<pb::ListClientsRequest>,
    ) -> GrpcResult<pb::ListClientsResponse> {
        let clients = self.quotas.clients().list().into_iter().map(client_traffic).collect();
        Ok(Response::new(pb::ListClientsResponse { clients }))
    }

    async fn list_plugins(
        &self,
        _: Request<pb::ListPluginsRequest>,
    ) -> GrpcResult<pb::ListPluginsResponse> {
        let plugins = self.observer.plugins().list().into_iter().map(convert::plugin).collect();
        Ok(Response::new(pb::ListPluginsResponse { plugins }))
    }

    async fn call_plugin(
        &self,
        request: Request<pb::CallPluginRequest>,
    ) -> GrpcResult<pb::PluginText> {
        check_local_caller(request.extensions())?;
        let auth = CallerAuthorizer::of(request.extensions());
        let pb::CallPluginRequest { name, arguments } = request.into_inner();
        let name = check_text_length(name, "name")?;
        auth.audit_admin_action(format!("call of plugin {name}"), "asked for".into());
        self.request_plugin(name, PluginRequest::Do(arguments)).await
    }

    async fn plugin_docs(
        &self,
        request: Request<pb::PluginDocsRequest>,
    ) -> GrpcResult<pb::PluginText> {
        self.request_plugin(
            check_text_length(request.into_inner().name, "name")?,
            PluginRequest::Docs,
        )
        .await
    }

    async fn list_dns_faults(
        &self,
        _: Request<pb::ListDnsFaultsRequest>,
    ) -> GrpcResult<pb::DnsFaults> {
        Ok(Response::new(convert::dns_faults(self.dns_faults()?)))
    }

    async fn add_dns_fault(&self, request: Request<pb::DnsFault>) -> GrpcResult<pb::DnsFaults> {
        check_local_caller(request.extensions())?;
        let auth = CallerAuthorizer::of(request.extensions());
        let fault = convert::dns_fault(&request.into_inner()).map_err(Refusal::invalid)?;
        let faults = self.dns_faults()?;
        faults.add(&fault).map_err(|error| Refusal::failed_precondition(error.to_string()))?;
        auth.audit_admin_action(format!("DNS fault for {}", fault.name), "done".into());
        Ok(Response::new(convert::dns_faults(faults)))
    }

    async fn clear_dns_faults(
        &self,
        request: Request<pb::ClearDnsFaultsRequest>,
    ) -> GrpcResult<pb::DnsFaults> {
        check_local_caller(request.extensions())?;
        let faults = self.dns_faults()?;
        faults.clear();
        CallerAuthorizer::of(request.extensions())
            .audit_admin_action("no DNS faults".into(), "done".into());
        Ok(Response::new(convert::dns_faults(faults)))
    }

    async fn list_kafka_faults(
        &self,
        _: Request<pb::ListKafkaFaultsRequest>,
    ) -> GrpcResult<pb::KafkaFaults> {
        Ok(Response::new(self.kafka_faults.list()?))
    }

    async fn add_kafka_fault(
        &self,
        request: Request<pb::KafkaFault>,
    ) -> GrpcResult<pb::KafkaFaults> {
        let auth = CallerAuthorizer::of(request.extensions());
        Ok(Response::new(self.kafka_faults.add(request.into_inner(), &auth)?))
    }

    async fn clear_kafka_faults(
        &self,
        request: Request<pb::ClearKafkaFaultsRequest>,
    ) -> GrpcResult<pb::KafkaFaults> {
        Ok(Response::new(self.kafka_faults.clear(&CallerAuthorizer::of(request.extensions()))?))
    }
}

struct MessageTapStream {
    tap: Tap,
    clock: Arc<dyn Clock>,
    drain: GracefulShutdownSignal,
    /// The client's permission, checked again when the policy or the client's token changes.
    permissions: CachedPermissions,
    /// The warnings for the first response. `None` once they have been sent.
    initial_warnings: Option<Vec<String>>,
    /// The number of dropped messages last reported to the client.
    dropped_reported: u64,
}

impl MessageTapStream {
    fn into_stream(self) -> GrpcResponseStream<pb::TapResponse> {
        Box::pin(futures_util::stream::try_unfold(self, |mut tapping| async move {
            Ok(tapping.next().await?.map(|response| (response, tapping)))
        }))
    }

    async fn next(&mut self) -> Result<Option<pb::TapResponse>, Refusal> {
        if let Some(warnings) = self.initial_warnings.take() {
            return Ok(Some(pb::TapResponse { warnings, ..Default::default() }));
        }
        let mut envelopes = Vec::new();
        loop {
            let seen = tokio::select! {
                biased;
                () = self.drain.clone().begun() => return Err(Refusal::draining()),
                () = self.permissions.wait_for_change() => {
                    self.permissions.check(AclAction::Observe, ANYONE)?;
                    continue;
                }
                seen = self.tap.next() => seen,
                () = tokio::time::sleep(TAP_DROP_REPORT_INTERVAL) => {
                    if self.tap.dropped() > self.dropped_reported {
                        break;
                    }
                    continue;
                }
            };
            let Some(seen) = seen else { return Ok(None) };
            envelopes.push(convert::envelope(&seen, &*self.clock));
            while envelopes.len() < TAP_RESPONSE_MAX {
                let Some(Some(seen)) = self.tap.next().now_or_never() else { break };
                envelopes.push(convert::envelope(&seen, &*self.clock));
            }
            break;
        }
        // The policy may have expired, which does not count as a change.
        self.permissions.check(AclAction::Observe, ANYONE)?;
        self.dropped_reported = self.tap.dropped();
        Ok(Some(pb::TapResponse {
            envelopes,
            dropped: self.dropped_reported,
            warnings: Vec::new(),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::Caller;
    use duramen_observe::InvalidRequestLog;
    use slog::{Logger, o};
    use std::net::SocketAddr;
    use tonic::{Code, Status};

    fn call_of(peer: &str) -> Extensions {
        call_of_caller(peer, Caller::nobody())
    }

    fn call_of_caller(peer: &str, caller: Caller) -> Extensions {
        let clock = Arc::new(duramen_model::ManualClock::default());
        let invalid_requests = InvalidRequestLog::new(clock, Logger::root(slog::Discard, o!()));
        let peer: SocketAddr = peer.parse().unwrap();
        let mut extensions = Extensions::new();
        extensions.insert(ConnectedClient {
            peer,
            caller,
            invalid_requests,
            slot: Default::default(),
            responses: Default::default(),
        });
        extensions
    }

    #[test]
    fn only_callers_on_the_nodes_machine_may_act() {
        for own in ["127.0.0.1:1", "127.9.9.9:1", "[::1]:1", "[::ffff:127.0.0.1]:1"] {
            assert_eq!(check_local_caller(&call_of(own)), Ok(()), "{own}");
        }
        assert_eq!(check_local_caller(&Extensions::new()), Ok(()), "within the process");
        for strange in ["192.0.2.1:1", "[2001:db8::1]:1", "[::ffff:192.0.2.1]:1", "0.0.0.0:1"] {
            let status = Status::from(check_local_caller(&call_of(strange)).unwrap_err());
            assert_eq!(status.code(), Code::PermissionDenied, "{strange}");
            assert!(status.message().contains("connect from there"), "{}", status.message());
        }
        let proved = Caller { proof: Proof::Certificate, ..Caller::nobody() };
        assert_eq!(check_local_caller(&call_of_caller("192.0.2.1:1", proved)), Ok(()));
    }
}
