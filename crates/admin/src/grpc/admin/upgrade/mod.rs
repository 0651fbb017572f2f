//! Finishes an upgrade, after checking that its stricter rules lock no client out. Each node reports how clients have
//! used it, and `obstacles.rs` compares that with the policy.

mod obstacles;

use super::{AdminService, nodes};
use crate::users;
use duramen_api::blocking::blocking;
use duramen_api::transactions::{CoordinatorQueryScope, TransactionFilter};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::peer::FRAME_BYTES_MAX;
use duramen_cluster::peers::CALL_MAX;
use duramen_cluster::peers::connection_pool::ON_OWN_BEHALF;
use duramen_cluster::refusal::Refusal;
use duramen_metadata::access::{AclResourceType, Action, Named, PermissionUse};
use duramen_metadata::cluster::acknowledged_copies;
use duramen_metadata::cluster::{Catalogue, Command, Node, NodeState, PROTOCOL};
use duramen_model::{Feature, NodeId};
use duramen_net::authenticator::CallerAuthorizer;
use futures_util::future::join_all;
use pb::admin_client::AdminClient;
use tonic::Request;

impl AdminService {
    pub(super) async fn finish(
        &self,
        request: Request<pb::FinishUpgradeRequest>,
    ) -> Result<pb::FinishUpgradeResponse, Refusal> {
        let auth = CallerAuthorizer::of(request.extensions());
        let (caller, pb::FinishUpgradeRequest { force }) = self.split_mutating_request(request)?;
        let catalogue = self.view.whole_catalogue().await?;
        let Some(protocol) = catalogue.protocol_to_raise() else {
            nodes::check_all_upgraded(&catalogue)?;
            return Ok(pb::FinishUpgradeResponse { protocol: catalogue.protocol });
        };
        if !force
            && Feature::StrictAccess.is_in(protocol)
            && let [first, others @ ..] = &self.check_upgrade_obstacles(&auth).await?.obstacles[..]
        {
            return Err(Refusal::failed_precondition(format!(
                "the upgrade was not finished, because it could lock clients out: {} ({} more); \
                 `duramen cluster finish-upgrade --dry-run` lists what to prepare",
                first.sentence,
                others.len()
            )));
        }
        self.change(&caller, Command::RaiseProtocol { protocol }).await?;
        Ok(pb::FinishUpgradeResponse { protocol })
    }

    /// Returns what would stop working if the cluster switched to this node's newest protocol.
    pub(super) async fn check_upgrade_obstacles(
        &self,
        auth: &CallerAuthorizer,
    ) -> Result<pb::UpgradeCheck, Refusal> {
        // An ACL that was just added at another node must count.
        let catalogue = users::confirm_catalogue(&*self.view.control, CALL_MAX).await?;
        let mut check = pb::UpgradeCheck {
            protocol: catalogue.protocol,
            protocol_available: catalogue.protocol_to_raise().unwrap_or(catalogue.protocol),
            obstacles: Vec::new(),
        };
        if catalogue.supports(Feature::StrictAccess) {
            return Ok(check);
        }
        check.obstacles.extend(topics_with_too_few_copies(&catalogue));
        let members = catalogue.nodes.iter().filter(|(_, node)| node.state != NodeState::Removed);
        let reports = join_all(members.map(|(id, node)| self.uses_at(&catalogue, *id, node))).await;
        let is_enforced = self.view.gate.goes_by_policy();
        let mut uses = Vec::new();
        for report in reports {
            match report {
                Ok(report) => uses.push(report),
                Err(sentence) if is_enforced => {
                    check.obstacles.push(pb::UpgradeObstacle { sentence, commands: Vec::new() });
                }
                Err(_) => {}
            }
        }
        let has_provider = auth.renames_provider_accounts();
        let finding = move || {
            obstacles::find(&catalogue.access.policy, &catalogue.quotas, &uses, has_provider)
        };
        check.obstacles.extend(blocking(finding).await);
        Ok(check)
    }

    /// Returns a member's report, or a sentence that says why it is missing.
    async fn uses_at(
        &self,
        catalogue: &Catalogue,
        id: NodeId,
        node: &Node,
    ) -> Result<pb::AccessUses, String> {
        let name = catalogue.node_name(id);
        let report = if Some(id) == self.view.control.node() {
            self.local_uses().await
        } else if node.protocol_max < PROTOCOL {
            return Err(format!(
                "{name} has version {}, and cannot report its clients",
                node.version
            ));
        } else {
            let request = pb::ListAccessUsesRequest {};
            let call = |channel, request| async {
                let client = AdminClient::new(channel);
                client.max_decoding_message_size(FRAME_BYTES_MAX).list_access_uses(request).await
            };
            let time = CALL_MAX * 2;
            let response =
                self.links.call_idempotent(&node.rpc_addr, time, ON_OWN_BEHALF, request, call);
            response.await.map_err(Refusal::from)
        };
        report.map_err(|error| format!("{name} has not reported its clients ({error})"))
    }

    /// Returns how clients have used this node under the lenient rules, and the names that its coordinators store.
    pub(super) async fn local_uses(&self) -> Result<pb::AccessUses, Refusal> {
        let gate = &self.view.gate;
        if let Some(reason) = gate.waits_for() {
            return Err(Refusal::unavailable(reason.to_string()));
        }
        let Some(rules) = gate.released_rules() else { return Ok(pb::AccessUses::default()) };
        let mut uses = rules.uses();
        if gate.goes_by_policy() {
            uses.permissions.extend(self.stored_uses().await?);
        }
        let permissions = uses.permissions.into_iter().map(|used| pb::PermissionUse {
            subject: used.subject,
            object: used.object,
            operation: used.operation,
        });
        let accounts = uses.provider_accounts.into_iter().filter(|_| !gate.is_open());
        let accounts =
            accounts.map(|name| pb::ProviderAccount { is_superuser: gate.is_admin(&name), name });
        Ok(pb::AccessUses {
            permissions: permissions.collect(),
            provider_accounts: accounts.collect(),
            is_incomplete: uses.is_incomplete,
        })
    }

    /// Returns a use for each stored group and transactional id, because their clients may run only now and then.
    async fn stored_uses(&self) -> Result<Vec<PermissionUse>, Refusal> {
        let loading = |error: &dyn std::fmt::Display| Refusal::unavailable(error.to_string());
        let mut uses = Vec::new();
        if let Some(groups) = &self.groups {
            let resource = AclResourceType::Named(Named::Group);
            let listed = groups.list().await.map_err(|error| loading(&error))?;
            uses.extend(listed.iter().map(|it| {
                PermissionUse::new(obstacles::UNKNOWN_CLIENT, Action::Consume, resource, &it.group)
            }));
        }
        if let Some(transactions) = &self.transactions {
            let resource = AclResourceType::Named(Named::Transaction);
            let listing =
                transactions.list(TransactionFilter::default(), CoordinatorQueryScope::Here);
            let listed = listing.await.map_err(|error| loading(&error))?;
            uses.extend(listed.iter().filter(|it| !self.view.gate.is_admin(&it.owner)).map(|it| {
                let owner = if it.owner.is_empty() { obstacles::UNKNOWN_CLIENT } else { &it.owner };
                PermissionUse::new(owner, Action::Produce, resource, &it.id)
            }));
        }
        Ok(uses)
    }
}

/// Lists the topics that will reject records once their `min.insync.replicas` has an effect.
fn topics_with_too_few_copies(catalogue: &Catalogue) -> impl Iterator<Item = pb::UpgradeObstacle> {
    catalogue.topics.iter().filter_map(|(name, topic)| {
        let wanted = topic.settings.copies_min(topic.replication_factor);
        let voters = topic.partitions.iter().map(|placement| placement.voters().count()).min()?;
        let copies = acknowledged_copies(voters as u32);
        (copies < wanted).then(|| pb::UpgradeObstacle {
            sentence: format!(
                "{name} will reject records, because its min.insync.replicas asks for {wanted} \
                 copies, and a majority of its replicas is {copies}"
            ),
            commands: vec![format!(
                "duramen topic alter --set min.insync.replicas={copies} -- {name}"
            )],
        })
    })
}
