//! Tries to contact the nodes that gossip does not report as alive, with a backoff between attempts.

use super::discovery::DiscoveredNode;
use super::{Announced, GossipJoinRetryState, GossipLeavePhase, MembershipActor, discovery};
use actix::prelude::*;
use duramen_api::presence::Seen;
use duramen_guards::RetryPolicy;
use duramen_metadata::cluster::NodeState;
use duramen_model::Disposition;
use slog::{debug, info, warn};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The maximum number of gossip addresses that are contacted in one attempt. Later attempts cover the remaining ones.
const TRIED_AT_ONCE: usize = 3;
const PAUSE_MAX: Duration = Duration::from_secs(30);
const ANNOUNCE_EVERY: Duration = Duration::from_secs(2);
/// The pause after reading a discovery announcement. It limits the load, because anybody on the network can send them.
const RECEIVE_PAUSE: Duration = Duration::from_millis(20);

impl MembershipActor {
    pub(super) fn discover(
        &self,
        group: SocketAddr,
        gossip_addr: SocketAddr,
        context: &mut Context<Self>,
    ) {
        let logger = self.env.logger().clone();
        let socket = match discovery::open(group, gossip_addr) {
            Ok(socket) => socket,
            Err(error) => {
                warn!(logger, "cannot discover nodes by multicast"; "group" => %group,
                    "error" => %error, "advice" => "name one of them with --join instead");
                return;
            }
        };
        let me = DiscoveredNode { uuid: self.me.uuid.clone(), gossip_addr };
        let to_me = self.env.me().clone();
        let is_alone = Arc::clone(&self.is_alone);
        let discovery = async move {
            let mut every = tokio::time::interval(ANNOUNCE_EVERY);
            let mut buffer = [0; discovery::BYTES_MAX];
            loop {
                tokio::select! {
                    _ = every.tick() => if is_alone.load(Ordering::Acquire) {
                        let said = discovery::announcement(&me);
                        if let Err(error) = socket.send_to(said.as_bytes(), group).await {
                            debug!(logger, "an announcement could not be sent"; "error" => %error);
                        }
                    },
                    heard = socket.recv_from(&mut buffer) => {
                        let found = heard.ok()
                            .and_then(|(len, from)| discovery::parse_announcement(&buffer[..len], from))
                            .filter(|found| found.uuid != me.uuid);
                        // If the mailbox is full, the announcement is dropped and counted as a rejected message.
                        if let Some(Err(refused)) = found.map(|found| to_me.tell(Announced(found)))
                        {
                            debug!(logger, "an announcement was missed"; "refused" => %refused);
                        }
                        tokio::time::sleep(RECEIVE_PAUSE).await;
                    }
                }
            }
        };
        context.spawn(discovery.into_actor(self));
    }

    /// Returns the addresses at which to search for nodes that gossip does not see, without duplicates.
    fn missing_addresses(&self) -> Vec<String> {
        let presence = self.board.now();
        let is_here = |uuid: &str| presence.get(uuid).is_some_and(|p| p.seen == Seen::Alive);
        let catalogue = self.catalogue.borrow().clone();
        let members = catalogue.nodes.values().filter(|node| {
            node.state != NodeState::Removed && !node.gossip_addr.is_empty() && !is_here(&node.uuid)
        });
        let found = self.discovered.iter().filter(|found| !is_here(&found.uuid));
        let mut wanted: BTreeSet<String> = members.map(|node| node.gossip_addr.clone()).collect();
        wanted.extend(found.map(|found| found.gossip_addr.to_string()));
        let is_alone = self.is_alone.load(Ordering::Acquire);
        // Keep trying the join addresses until a cluster member is seen, because new nodes may have found only each
        // other.
        let sees_member = presence.values().any(|p| p.seen == Seen::Alive && p.node.is_some());
        if is_alone || !sees_member {
            let is_seen =
                |addr| presence.values().any(|p| p.gossip_addr == addr && is_here(&p.uuid));
            wanted.extend(self.options.join.iter().filter(|addr| !is_seen(addr.as_str())).cloned());
        }
        if is_alone {
            let lost = presence.values().filter(|p| p.uuid != self.me.uuid && p.seen == Seen::Dead);
            wanted.extend(lost.map(|present| present.gossip_addr.clone()));
        }
        if let Some(gossip) = &self.gossip {
            wanted.remove(&gossip.addr().to_string());
        }
        wanted.into_iter().collect()
    }

    /// Starts gossip if it is not running, and tries to reach missing nodes.
    pub(super) fn contact_missing_nodes(&mut self, context: &mut Context<Self>) {
        if (self.options.panics)() != self.panics_before {
            // Restart the actor without announcing a departure, because memberlist may be inconsistent after a panic.
            self.env.fail("gossip has panicked within its library", Disposition::RebuildActor);
            self.leave_phase = GossipLeavePhase::Gone;
            return context.stop();
        }
        let is_too_soon = self.attempt.is_in_progress || self.now() < self.attempt.not_before;
        if is_too_soon || self.leave_phase != GossipLeavePhase::Active {
            return;
        }
        let Some(gossip) = self.gossip.clone() else { return self.start_gossip(context) };
        let missing = self.missing_addresses();
        if missing.is_empty() {
            self.has_reached_node = false;
            return;
        }
        self.attempt.is_in_progress = true;
        let first = self.attempt.count * TRIED_AT_ONCE % missing.len();
        let addresses = missing.iter().cycle().skip(first).take(TRIED_AT_ONCE.min(missing.len()));
        let addresses: Vec<String> = addresses.cloned().collect();
        let reaching = async move {
            let tried = addresses.into_iter().map(|address| {
                let gossip = Arc::clone(&gossip);
                async move { (gossip.sync_with(&address).await, address) }
            });
            futures_util::future::join_all(tried).await
        };
        context.spawn(reaching.into_actor(self).map(|tried, actor, context| {
            let is_reached = tried.iter().any(|(outcome, _)| outcome.is_ok());
            for (outcome, address) in &tried {
                actor.log_attempt(address, outcome);
                if let Ok(reached) = outcome
                    && actor.options.join.contains(address)
                {
                    actor.reached_seeds.insert(address.clone(), *reached);
                }
            }
            actor.discovered.retain(|found| {
                let address = found.gossip_addr.to_string();
                !tried.iter().any(|(_, tried)| *tried == address)
            });
            actor.has_reached_node = is_reached;
            actor.finish_attempt(is_reached);
            actor.refresh(context);
        }));
    }

    fn log_attempt(&self, address: &str, outcome: &Result<SocketAddr, String>) {
        let logger = self.env.logger();
        match outcome {
            Ok(_) if self.has_reached_node => {
                debug!(logger, "reached a node again"; "gossip_addr" => address);
            }
            Ok(_) => info!(logger, "reached a node"; "gossip_addr" => address),
            // Only the first of several failures is logged as a warning.
            Err(error) if self.attempt.failures == 0 && !self.has_reached_node => {
                warn!(logger, "cannot reach a node; retrying"; "gossip_addr" => address,
                    "error" => error,
                    "advice" => "is it up, and do both have the same gossip.key?");
            }
            Err(error) => debug!(logger, "cannot reach a node"; "gossip_addr" => address,
                "error" => error),
        }
    }

    pub(super) fn finish_attempt(&mut self, is_done: bool) {
        let interval = self.options.intervals.rejoin;
        let failures = if is_done { 0 } else { self.attempt.failures.saturating_add(1) };
        let policy = RetryPolicy::doubling(interval, PAUSE_MAX.max(interval));
        let pause = policy.pause(failures.saturating_sub(1), 0.0);
        let count = self.attempt.count.wrapping_add(1);
        // Jitter, so that nodes that lost each other at the same time do not all retry at the same time.
        let salt = crc32c::crc32c_append(count as u32, self.me.uuid.as_bytes());
        let wait = pause.mul_f64(0.75 + f64::from(salt % 512) / 1024.0);
        let not_before = self.now() + wait;
        self.attempt = GossipJoinRetryState { is_in_progress: false, not_before, failures, count };
    }
}
