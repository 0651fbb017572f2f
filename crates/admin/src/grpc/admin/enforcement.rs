//! The checks around turning access control on: that no client can pose as a node, and that no node stays open.

use super::AdminService;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_cluster::view::join_names;
use duramen_metadata::cluster::NodeState;
use duramen_model::{DetailedReason, FIRST_TOPIC, NodeId};
use duramen_net::authenticator::{CallerAuthorizer, NODES_NEED_PROOF};
use futures_util::future::join_all;
use pb::log_client::LogClient;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::Code;

/// The maximum time to wait for a node to enforce the policy.
const CONFIRM_MAX: Duration = Duration::from_secs(5);
/// The interval at which a node is polled until it does.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The name of a client without credentials, in a relayed call.
const ANONYMOUS: &str = "";

impl AdminService {
    /// Checks that access control can be turned on. Any client could otherwise get the records by posing as a node.
    pub(super) fn check_nodes_have_proof(&self, auth: &CallerAuthorizer) -> Result<(), Refusal> {
        if auth.lacks_node_authentication() && !self.other_members().is_empty() {
            let message = format!("access control stays off, because {NODES_NEED_PROOF}");
            return Err(Refusal::failed_precondition(message));
        }
        Ok(())
    }

    /// Waits until every other member denies anonymous clients.
    pub(super) async fn confirm_enforcement(&self) -> Result<(), Refusal> {
        let members = self.other_members();
        let waits =
            members.iter().map(|(_, address)| timeout(CONFIRM_MAX, self.until_closed(address)));
        let outcomes = join_all(waits).await;
        let catalogue = self.view.control.catalogue();
        let unconfirmed = members.iter().zip(outcomes).filter(|(_, outcome)| outcome.is_err());
        let names: Vec<_> = unconfirmed.map(|((id, _), _)| catalogue.node_name(*id)).collect();
        if names.is_empty() {
            return Ok(());
        }
        let message = format!(
            "access control is on, but not every node has confirmed that: if it was off, {} may serve \
             every client until it reaches the cluster; keep it stopped or start it with \
             DURAMEN_ACCESS_ENABLED=true, and repeat this command with --force",
            join_names(&names)
        );
        Err(Refusal::unavailable(message).with_detailed_reason(DetailedReason::Unconfirmed))
    }

    async fn until_closed(&self, address: &str) {
        loop {
            let request =
                pb::MetadataRequest { topics: vec![FIRST_TOPIC.into()], ..Default::default() };
            let call = |channel, request| async { LogClient::new(channel).metadata(request).await };
            let response =
                self.links.call_idempotent(address, CONFIRM_MAX, ANONYMOUS, request, call).await;
            if response.is_err_and(|error| error.code() == Some(Code::Unauthenticated)) {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the other members of the cluster, with their addresses.
    fn other_members(&self) -> Vec<(NodeId, String)> {
        let me = self.view.control.node();
        let catalogue = self.view.control.catalogue();
        let others = catalogue
            .nodes
            .iter()
            .filter(|(id, node)| Some(**id) != me && node.state != NodeState::Removed);
        others.map(|(id, node)| (*id, node.rpc_addr.clone())).collect()
    }
}
