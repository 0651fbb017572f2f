//! Publishes the nodes that gossip sees, with their metadata, on the `PresenceBoard`.

use super::gossip::GossipMember;
use super::meta::GossipMetadata;
use super::{GossipLeavePhase, MembershipActor};
use actix::prelude::*;
use duramen_api::presence::{Presence, Present, ReportVersion, Seen, presence_checksum};
use duramen_model::NodeId;
use slog::{info, warn};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The maximum number of nodes that this node tracks from gossip. Larger clusters are not supported.
const PRESENT_MAX: usize = 1024;

impl MembershipActor {
    /// Reads the known nodes and their metadata from gossip, and publishes them.
    pub(super) fn poll_members(&mut self, context: &mut Context<Self>) {
        // Ignore gossip's view while this node is leaving, because the other nodes then appear to be leaving too.
        if self.leave_phase != GossipLeavePhase::Active {
            return;
        }
        let Some(gossip) = self.gossip.clone() else { return };
        let surveying = async move { gossip.known_members().await };
        context.spawn(surveying.into_actor(self).map(|members, actor, context| {
            actor.update_presence(members);
            actor.contact_missing_nodes(context);
        }));
    }

    fn update_presence(&mut self, members: Vec<GossipMember>) {
        let now = self.now();
        let known = self.board.now();
        let mut presence = Presence::new();
        let own = self.own_meta.cluster_id.clone();
        let mut at_seed = None;
        let mut larger = std::collections::BTreeSet::new();
        for member in members {
            match GossipMetadata::decode_checked(&member.meta) {
                Ok(meta) if meta.is_foreign_to(&own) => {
                    if meta.node > 1 {
                        larger.insert(meta.cluster_id.clone());
                    }
                    if member.is_alive
                        && self.reached_seeds.values().any(|it| *it == member.gossip_addr)
                    {
                        at_seed = Some(meta.cluster_id.clone());
                    }
                    self.ignore(&member, meta.foreign_cluster_message(&own))
                }
                Ok(meta) => {
                    let old = known.get(&member.uuid);
                    let present = updated_presence(member, meta, old, now);
                    presence.insert(present.uuid.clone(), present);
                }
                Err(reason) => self.ignore(&member, reason),
            }
        }
        if let Some(cluster) = at_seed {
            self.board.note_other_cluster(|other| {
                other.is_seed_larger = larger.contains(&cluster);
                other.at_seed = Some(cluster);
            });
        }
        while presence.len() > PRESENT_MAX {
            let gone = presence.values().find(|present| present.seen > Seen::Suspect);
            let excess = gone.or(presence.values().next()).map(|present| present.uuid.clone());
            presence.retain(|uuid, _| Some(uuid) != excess.as_ref());
        }
        self.log_changes(&known, &presence);
        let others = presence.values().filter(|present| present.uuid != self.me.uuid);
        let is_alone = !others.clone().any(|present| present.seen == Seen::Alive);
        self.is_alone.store(is_alone, Ordering::Release);
        self.board.tell(presence);
    }

    fn ignore(&mut self, member: &GossipMember, reason: impl std::fmt::Display) {
        if self.ignored.len() < PRESENT_MAX && self.ignored.insert(member.uuid.clone()) {
            warn!(self.env.logger(), "ignoring a node's gossip metadata";
                "gossip_addr" => %member.gossip_addr, "bytes" => member.meta.len(),
                "error" => %reason);
        }
    }

    fn log_changes(&self, known: &Presence, presence: &Presence) {
        for present in presence.values().filter(|present| present.uuid != self.me.uuid) {
            let before = known.get(&present.uuid);
            let generation = |present: &Present| (present.seen, present.told.generation);
            if before.map(generation) == Some(generation(present)) {
                continue;
            }
            let what = match (before, present.seen) {
                (_, Seen::Alive | Seen::Suspect) => "member seen",
                (None, _) => continue,
                (Some(_), Seen::Dead) => "member is gone",
                (Some(_), Seen::Left) => "member has left",
            };
            let node = present.node.map_or_else(|| "none".into(), |node| node.to_string());
            info!(self.env.logger(), "{what}"; "name" => &present.name, "node" => node,
                "uuid" => &present.uuid, "gossip_addr" => &present.gossip_addr,
                "rpc_addr" => &present.rpc_addr, "view" => format!("{:08x}", presence_checksum(presence)));
        }
    }
}

/// Returns the new state of a node, given its previous state.
fn updated_presence(
    member: GossipMember,
    meta: GossipMetadata,
    old: Option<&Present>,
    now: Duration,
) -> Present {
    let seen = match (member.is_alive, meta.leaves) {
        (true, _) => Seen::Alive,
        (false, true) => Seen::Left,
        (false, false) => Seen::Dead,
    };
    let claim: ReportVersion = meta.report_version();
    // Outdated metadata can arrive late through other nodes. Ignore it if newer metadata is known for a live node.
    if let Some(old) = old.filter(|old| old.seen == Seen::Alive && !old.told.yields_to(claim)) {
        return Present { seen, ..old.clone() };
    }
    let same = old.filter(|old| old.seen == seen && old.told.generation == claim.generation);
    Present {
        uuid: member.uuid,
        node: (meta.node > 0).then_some(NodeId(meta.node)),
        cluster_id: meta.cluster_id,
        name: meta.name,
        rpc_addr: meta.rpc_addr,
        gossip_addr: member.gossip_addr.to_string(),
        protocol_max: meta.protocol_max,
        labels: meta.labels,
        told: claim,
        seen,
        since: same.map_or(now, |old| old.since),
    }
}
