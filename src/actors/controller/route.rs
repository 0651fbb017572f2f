//! Routes a catalogue change to the controller's leader. On the leader, executes the changes that other nodes forward.

use super::change::{Control, RETRY_DELAY_MAX, acl_count, unavailable};
use super::follow::ITEM_BYTES;
use crate::task::blocking_if_large;
use bytes::Bytes;
use duramen_api::control::{
    Answered, ControlApi, ControlError, Joined, KnownMember, NodeJoinRequest,
};
use duramen_client::wire::notes::two_replicas_warning;
use duramen_metadata::cluster::{
    CLUSTER_NODES_MAX, CatalogueRecord, Command, ForwardedCommandResponse, NodeState, Outcome,
    Rejection, RejectionKind,
};
use duramen_model::{NodeId, Offset};
use slog::warn;
use std::time::Duration;

/// The timeout of a catalogue change, including any wait for the controller to elect a leader.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of hops that a catalogue change makes from node to node to find the controller's leader.
const HOPS_MAX: usize = 2;

/// Returns the topic and its replication factor, if the record sets one.
fn replication_set_by(record: &CatalogueRecord) -> Option<(&str, u32)> {
    let CatalogueRecord::Command { command, .. } = record else { return None };
    match command {
        Command::CreateTopic { name, replication_factor, .. }
        | Command::AlterTopic { name, replication_factor: Some(replication_factor), .. } => {
            Some((name.as_str(), *replication_factor))
        }
        Command::CreateTopicOn { name, nodes, .. } => {
            Some((name.as_str(), nodes.first()?.len() as u32))
        }
        _ => None,
    }
}

impl Control {
    pub(super) async fn change_anywhere(
        &self,
        record: CatalogueRecord,
    ) -> Result<Outcome, ControlError> {
        let _permit = self.admit()?;
        let mut leaders = self.parts().live.leaders.changes();
        let mut left = CHANGE_TIMEOUT;
        let started_at = self.parts().clock.monotonic();
        let mut reason = "the controller has no known leader".to_owned();
        while !left.is_zero() {
            leaders.mark_unchanged();
            let sent = tokio::time::timeout(left, self.change_once(record.clone())).await;
            match sent {
                // A rejected command changes nothing, so there is nothing to wait for.
                Ok(Ok(ForwardedCommandResponse { outcome: Err(rejection), .. })) => {
                    return Err(rejection.into());
                }
                Ok(Ok(response)) => {
                    self.log_warnings(&record);
                    let end = response.offset.next();
                    if !self.wait_until_applied(end).await {
                        self.record_unapplied_change(end);
                    }
                    return Ok(response.outcome?);
                }
                Ok(Err(ControlError::Unavailable { message, .. })) => reason = message,
                Ok(Err(error)) => return Err(error),
                Err(_) => {
                    return Err(ControlError::Unknown {
                        message: format!(
                            "the controller did not respond within {CHANGE_TIMEOUT:?}: the change may \
                             have been made; check `duramen cluster status` before retrying"
                        ),
                    });
                }
            }
            if self.is_removed() {
                return Err(unavailable(
                    "this node was removed from the cluster; nothing was changed: send the \
                     request to another node",
                ));
            }
            // Wait until another leader is reported, but check again after a while in any case.
            let _ = tokio::time::timeout(RETRY_DELAY_MAX.min(left), leaders.changed()).await;
            let now = self.parts().clock.monotonic();
            left = CHANGE_TIMEOUT.saturating_sub(now.saturating_sub(started_at));
        }
        Err(unavailable(format!("{reason}; nothing was changed: check `duramen cluster status`")))
    }

    /// Logs the warnings about a change, because neither Kafka's responses nor gRPC's can carry them.
    fn log_warnings(&self, record: &CatalogueRecord) {
        if let Some(warning) = two_replicas_warning(replication_set_by(record)) {
            warn!(self.parts().logger, "a topic has two replicas"; "advice" => warning);
        }
        self.warn_of_settings_out_of_range(record);
    }

    /// Waits until this node has applied the controller's records before `end`. Returns `false` on timeout. Also
    /// returns `false` as soon as this node's disk stalls, because no records can be applied during a stall.
    async fn wait_until_applied(&self, end: Offset) -> bool {
        let mut condition = self.parts().live.conditions.watch_own();
        let stalled = async {
            // The wait never fails, because `self` keeps the sender alive.
            let _ = condition.wait_for(|condition| condition.is_disk_stalled).await;
        };
        tokio::select! {
            biased;
            applied = tokio::time::timeout(CHANGE_TIMEOUT, self.wait_for_applied_offset(end)) => matches!(applied, Ok(Ok(()))),
            () = stalled => false,
        }
    }

    /// Makes one attempt to change the catalogue through the controller's leader, which may be this node.
    async fn change_once(
        &self,
        record: CatalogueRecord,
    ) -> Result<ForwardedCommandResponse, ControlError> {
        let founds =
            matches!(record, CatalogueRecord::Command { command: Command::Found { .. }, .. });
        if !self.catalogue().is_founded() && !founds {
            return Err(unavailable("this node does not know its cluster's catalogue yet"));
        }
        if self.leads() {
            return self.change_here_once(record).await;
        }
        let me = self.node().ok_or_else(|| {
            unavailable("this node is not a member of a cluster yet: it is still joining")
        })?;
        let mut addr = self.leader_addr()?;
        let cluster_id = self.catalogue().cluster_id.clone();
        // Check the protocol on this node too. A leader with an older release does not know the newer kinds of record,
        // and could not return a useful error.
        let acls = match &record {
            CatalogueRecord::Command { command, .. } => acl_count(command),
            _ => 0,
        };
        let control = self.clone();
        let record = blocking_if_large(acls, move || control.encode_checked(&record)).await?;
        for _ in 0..HOPS_MAX {
            let calls = &self.parts().calls;
            match calls.change(addr, cluster_id.clone(), me, record.clone()).await? {
                Answered::AskAt(elsewhere) => addr = elsewhere,
                Answered::Here(bytes) => {
                    return ForwardedCommandResponse::decode(&bytes).ok_or_else(|| {
                        ControlError::Unknown {
                            message:
                                "the controller's response is invalid: the change may have been made; \
                                  check `duramen cluster status`"
                                    .into(),
                        }
                    });
                }
            }
        }
        Err(unavailable("the controller's leader is changing"))
    }

    /// Encodes a change, if the cluster protocol supports it.
    fn encode_checked(&self, record: &CatalogueRecord) -> Result<Bytes, ControlError> {
        let catalogue = self.catalogue();
        if let CatalogueRecord::Command { command, .. } = record {
            self.check_case_conflict(command)?;
            catalogue.check_copies_min(command)?;
        }
        // This node's protocol may be stale, so only the leader judges a command that every release can decode.
        if !matches!(record, CatalogueRecord::Command { command, .. } if !matches!(command, Command::Access(_)))
        {
            catalogue.check_readable(record)?;
        }
        Ok(record.encode())
    }

    /// Makes one attempt to change the catalogue locally, when this node is the controller's leader.
    async fn change_here_once(
        &self,
        record: CatalogueRecord,
    ) -> Result<ForwardedCommandResponse, ControlError> {
        let responses = match record {
            CatalogueRecord::Command { command, by, .. } => {
                self.change_all(by, vec![command]).await?
            }
            CatalogueRecord::Snapshot { .. } => Vec::new(),
            other => self.commit(vec![self.encode_checked(&other)?]).await?,
        };
        responses.into_iter().next().ok_or_else(|| unavailable("nothing was proposed"))
    }

    /// Returns the address of the controller's leader, if that is another node.
    fn leader_addr(&self) -> Result<String, ControlError> {
        let leader = self.leader().filter(|leader| Some(*leader) != self.node());
        let leader = leader.ok_or_else(|| unavailable("the controller has no known leader"))?;
        // Prefer the address from gossip, which learns of an address change before the catalogue does.
        let present = self.parts().presence.of(leader).map(|present| present.rpc_addr);
        let known = || self.catalogue().nodes.get(&leader).map(|node| node.rpc_addr.clone());
        present.filter(|addr| !addr.is_empty()).or_else(known).ok_or_else(|| {
            unavailable(format!(
                "the address of {}, which leads the controller, is not known",
                self.catalogue().node_name(leader)
            ))
        })
    }

    pub(super) async fn change_as_leader(
        &self,
        command: Bytes,
    ) -> Result<Answered<Bytes>, ControlError> {
        let invalid = |message: String| ControlError::Invalid { message };
        let items = command.len() / ITEM_BYTES;
        let decoded = blocking_if_large(items, move || CatalogueRecord::decode(&command)).await;
        let record = match decoded {
            Ok(CatalogueRecord::Snapshot { .. }) => {
                return Err(invalid("a command is expected, not a snapshot".into()));
            }
            Ok(record) => record,
            Err(error) => return Err(invalid(error.to_string())),
        };
        if !self.leads() {
            return self.leader_addr().map(Answered::AskAt);
        }
        let _permit = self.admit()?;
        let response = tokio::time::timeout(CHANGE_TIMEOUT, self.change_here_once(record)).await;
        let response = response.unwrap_or_else(|_| {
            let message = format!("the change was not acknowledged within {CHANGE_TIMEOUT:?}");
            Err(ControlError::Unknown { message })
        })?;
        Ok(Answered::Here(response.encode()))
    }

    pub(super) async fn join_as_leader(
        &self,
        request: NodeJoinRequest,
    ) -> Result<Answered<Joined>, ControlError> {
        if !self.leads() {
            return self.leader_addr().map(Answered::AskAt);
        }
        let catalogue = self.catalogue();
        if !request.cluster_id.is_empty() && request.cluster_id != catalogue.cluster_id {
            return Err(ControlError::Rejected(Rejection::new(
                RejectionKind::Foreign,
                format!(
                    "the node's directory belongs to another cluster ({}), this one is {}: give it the \
                     --join addresses of its own cluster, or an empty --data-dir",
                    request.cluster_id, catalogue.cluster_id
                ),
            )));
        }
        if catalogue.migration_waits_for().is_some() {
            return Err(unavailable("the cluster admits no node before its members are upgraded"));
        }
        // The catalogue cannot enforce this limit, because it must accept the same commands as in earlier releases.
        let members = catalogue.nodes.values().filter(|node| node.state != NodeState::Removed);
        if members.filter(|node| node.uuid != request.node.uuid).count() >= CLUSTER_NODES_MAX {
            return Err(ControlError::Rejected(Rejection::new(
                RejectionKind::NotNow,
                format!(
                    "the cluster already has the maximum of {CLUSTER_NODES_MAX} nodes: make room \
                     with `duramen node leave NODE`"
                ),
            )));
        }
        let _permit = self.admit()?;
        let register = vec![Command::Register(request.node)];
        let responses = tokio::time::timeout(CHANGE_TIMEOUT, self.change_all(None, register)).await;
        let responses = responses.unwrap_or_else(|_| Err(unavailable("the controller is slow")))?;
        let outcome = responses.into_iter().next().map(|response| response.outcome);
        match outcome.transpose()? {
            Some(Outcome::Node(node)) => Ok(Answered::Here(self.join_response(node))),
            _ => Err(unavailable("the node was not assigned an id")),
        }
    }

    fn join_response(&self, node: NodeId) -> Joined {
        let catalogue = self.catalogue();
        let members = catalogue.nodes.iter().filter(|(_, node)| node.state != NodeState::Removed);
        let members = members.map(|(id, node)| KnownMember {
            node: *id,
            uuid: node.uuid.clone(),
            rpc_addr: node.rpc_addr.clone(),
            name: node.name.clone(),
        });
        Joined { cluster_id: catalogue.cluster_id.clone(), node, members: members.collect() }
    }
}
