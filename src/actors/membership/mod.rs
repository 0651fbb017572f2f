//! The membership actor: gossips with the other nodes, and publishes what it sees on
//! the [`PresenceBoard`]. This is only a hint: the catalogue decides who is a member.
//!
//! The actor keeps trying to reach nodes that it does not see: those in its settings, members in the catalogue, and
//! nodes that announce themselves in the local network. Failures, such as a port in use or an unreachable peer, are
//! retried with backoff. A node can serve its records without gossip.

mod discovery;
mod duplicates;
mod frame;
mod gate;
mod gossip;
mod meta;
mod options;
mod panics;
mod rounds;
mod search;
mod sightings;
mod transport;

#[cfg(test)]
mod tests;

use actix::prelude::*;
use discovery::DiscoveredNode;
use duramen_api::image::ImageReceiver;
use duramen_api::presence::{PresenceBoard, Seen};
use duramen_client::wire::dial::{FallbackAddresses, FallbackRoute};
use duramen_metadata::cluster::NodeState;
use duramen_supervision::{ActorEnv, Backoff, ChildSpec, Restart, mail, receives};
use gate::GossipFilter;
pub use gossip::GossipIntervals;
use gossip::RunningGossipInstance;
use meta::GossipMetadata;
pub use options::{LocalNodeInfo, MembershipOptions};
pub use panics::count as panics_counted;
use slog::{debug, info, warn};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The delay before gossip starts, so that it does not slow down the first client requests after node startup.
const START_DELAY: Duration = Duration::from_millis(20);
const DISCOVERED_MAX: usize = 8;

/// Returns the gossip actor's restart policy: always restart, with growing backoff. The actor holds no state that
/// matters.
pub fn spec() -> ChildSpec {
    ChildSpec {
        restart: Restart::Permanent,
        backoff: Backoff {
            min: Duration::from_millis(100),
            max: Duration::from_secs(30),
            jitter: 0.2,
        },
        ..ChildSpec::new("gossip")
    }
}

/// Returns the addresses at which gossip sees the nodes, for connections to a node whose host name is outdated.
pub fn fallback_addresses(board: &PresenceBoard) -> FallbackAddresses {
    let board = board.clone();
    FallbackAddresses::new(move |rpc_addr| {
        let address = board.resolve(rpc_addr)?;
        let known_nodes =
            board.now().values().filter_map(|node| board.resolve(&node.rpc_addr)).collect();
        Some(FallbackRoute { address, known_nodes })
    })
}

/// Notifies the actor that gossip's view of the nodes, or the catalogue, has changed. At most one such message is in
/// the mailbox.
#[derive(Debug, Message)]
#[rtype(result = "()")]
struct Noticed;

/// Another node announces itself in the local network.
#[derive(Debug, Message)]
#[rtype(result = "()")]
struct Announced(DiscoveredNode);

mail!(Noticed, Announced);
receives!(MembershipActor: Noticed, Announced);

#[derive(Debug)]
pub struct MembershipActor {
    env: ActorEnv<Self>,
    options: Arc<MembershipOptions>,
    me: LocalNodeInfo,
    board: PresenceBoard,
    catalogue: ImageReceiver,
    gossip: Option<Arc<RunningGossipInstance>>,
    /// The latest gossip metadata of this node.
    own_meta: GossipMetadata,
    is_change_pending: Arc<AtomicBool>,
    /// Whether gossip reports no other node as alive. The task that announces this node by multicast reads this flag.
    is_alone: Arc<AtomicBool>,
    discovered: Vec<DiscoveredNode>,
    attempt: GossipJoinRetryState,
    /// Whether the previous attempt of the current search reached a node, so that a further success is no news.
    has_reached_node: bool,
    /// The address at which each join address has last responded.
    reached_seeds: std::collections::BTreeMap<String, std::net::SocketAddr>,
    /// The nodes whose gossip metadata is ignored, and about which a message has already been logged.
    ignored: BTreeSet<String>,
    panics_before: u64,
    leave_phase: GossipLeavePhase,
}

/// The backoff state for retrying attempts to start gossip or to contact other nodes.
#[derive(Debug, Default)]
struct GossipJoinRetryState {
    is_in_progress: bool,
    /// The earliest time of the next attempt, on the supervision tree's clock.
    not_before: Duration,
    /// The number of attempts that have failed since the last success.
    failures: u32,
    /// The total number of attempts, used to rotate through the addresses.
    count: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GossipLeavePhase {
    Active,
    Leaving,
    Gone,
}

impl MembershipActor {
    /// Creates the actor. The generation in this node's gossip metadata starts as the wall clock time. It is raised
    /// later if other nodes report a higher generation for this node.
    pub fn new(
        env: ActorEnv<Self>,
        options: Arc<MembershipOptions>,
        me: LocalNodeInfo,
        board: PresenceBoard,
        catalogue: ImageReceiver,
    ) -> Self {
        panics::install_counting_hook();
        let own_meta = GossipMetadata {
            generation: env.clock().wall().0.unsigned_abs(),
            name: me.name.clone(),
            rpc_addr: me.rpc_addr.clone(),
            protocol_max: me.protocol_max,
            labels: me.labels.clone(),
            ..GossipMetadata::default()
        };
        Self {
            env,
            me,
            board,
            catalogue,
            gossip: None,
            own_meta,
            is_change_pending: Arc::default(),
            is_alone: Arc::new(AtomicBool::new(true)),
            discovered: Vec::new(),
            attempt: GossipJoinRetryState::default(),
            has_reached_node: false,
            reached_seeds: Default::default(),
            ignored: BTreeSet::new(),
            panics_before: (options.panics)(),
            options,
            leave_phase: GossipLeavePhase::Active,
        }
    }

    fn now(&self) -> Duration {
        self.env.clock().monotonic()
    }

    /// Returns the callback through which gossip notifies this actor of changes. It coalesces a burst of changes into
    /// one `Noticed` message.
    fn change_callback(&self, context: &Context<Self>) -> Box<dyn Fn() + Send + Sync> {
        let to_me = self.env.addr(context);
        let is_change_pending = Arc::clone(&self.is_change_pending);
        Box::new(move || {
            if !is_change_pending.swap(true, Ordering::AcqRel) {
                to_me.complete(Noticed);
            }
        })
    }

    /// Updates this node's gossip metadata. Returns `true` if it has changed.
    fn update_own_metadata(&mut self) -> bool {
        let reported_generation =
            self.gossip.as_ref().map_or(0, |gossip| gossip.reported_generation());
        let catalogue = self.catalogue.borrow_and_update().clone();
        let mine = catalogue
            .nodes
            .iter()
            .find(|(_, node)| node.uuid == self.me.uuid && node.state != NodeState::Removed);
        let mine = mine.map(|(number, _)| (catalogue.cluster_id.clone(), *number));
        // Use the ids from the data directory if this node's copy of the catalogue does not list the node yet. The
        // other nodes must see it as a member before it can get the rest of the catalogue from them.
        let known = self.me.known.clone().filter(|(_, node)| !catalogue.nodes.contains_key(node));
        let mut new = self.own_meta.clone();
        let (cluster_id, node) =
            mine.or(known).map_or((String::new(), 0), |(cluster, number)| (cluster, number.0));
        new.cluster_id = cluster_id;
        new.node = node;
        if reported_generation > new.generation {
            new.generation = reported_generation + 1;
            new.version = 0;
        }
        let is_news = new != self.own_meta || new.version == 0;
        if is_news {
            new.version += 1;
            self.own_meta = new;
        }
        is_news
    }

    fn start_gossip(&mut self, context: &mut Context<Self>) {
        self.update_own_metadata();
        self.attempt.is_in_progress = true;
        let options = Arc::clone(&self.options);
        let uuid = self.me.uuid.clone();
        let meta = self.own_meta.encode_bounded();
        let on_change = self.change_callback(context);
        let clock = Arc::clone(self.env.clock());
        let logger = self.env.logger().clone();
        let filter = GossipFilter::new(&options, self.catalogue.clone(), clock, logger);
        let starting = async move {
            RunningGossipInstance::start(&options, uuid, filter, meta, on_change).await
        };
        context.spawn(starting.into_actor(self).map(|started, actor, context| match started {
            Ok(gossip) => actor.on_gossip_started(gossip, context),
            Err(error) => {
                let addr = actor.options.addr;
                let logger = actor.env.logger();
                if actor.attempt.failures == 0 {
                    warn!(logger, "cannot gossip; retrying"; "addr" => %addr,
                        "error" => error, "advice" => "set gossip.addr to an address that is free");
                } else {
                    debug!(logger, "still cannot gossip"; "addr" => %addr, "error" => error);
                }
                actor.finish_attempt(false);
            }
        }));
    }

    fn on_gossip_started(&mut self, gossip: RunningGossipInstance, context: &mut Context<Self>) {
        info!(self.env.logger(), "gossips"; "addr" => %gossip.addr(),
            "encrypted" => self.options.key.is_some());
        let gossip = Arc::new(gossip);
        self.gossip = Some(Arc::clone(&gossip));
        self.finish_attempt(true);
        self.attempt.not_before = Duration::ZERO;
        if let Some(group) = self.options.multicast {
            self.discover(group, gossip.addr(), context);
        }
        let board = self.board.clone();
        let logger = self.env.logger().clone();
        let watching = duplicates::watch(gossip, board, self.options.intervals.rejoin, logger);
        context.spawn(watching.into_actor(self));
        self.poll_members(context);
    }

    /// Broadcasts this node's gossip metadata if it has changed, and reads the metadata of the other nodes.
    fn refresh(&mut self, context: &mut Context<Self>) {
        self.is_change_pending.store(false, Ordering::Release);
        let is_here = self.gossip.is_some() && self.leave_phase == GossipLeavePhase::Active;
        let is_news = is_here && self.update_own_metadata();
        if is_news && let Some(gossip) = self.gossip.clone() {
            let meta = self.own_meta.encode_bounded();
            let sending = async move { gossip.broadcast_metadata(meta).await };
            context.spawn(sending.into_actor(self).map(|sent, actor, context| {
                if let Err(error) = sent {
                    // No retry is needed, because the next full state exchange also carries the change.
                    debug!(actor.env.logger(), "a change was not sent at once"; "error" => error);
                }
                actor.poll_members(context);
            }));
        }
        self.poll_members(context);
    }

    fn leave(&mut self, gossip: Arc<RunningGossipInstance>, context: &mut Context<Self>) {
        self.leave_phase = GossipLeavePhase::Leaving;
        self.own_meta.leaves = true;
        self.own_meta.version += 1;
        let last = self.own_meta.encode_bounded();
        let leaving = async move {
            let left = gossip.leave(last).await;
            left.and(gossip.shut_down().await)
        };
        context.spawn(leaving.into_actor(self).map(|left, actor, context| {
            if let Err(error) = left {
                debug!(actor.env.logger(), "could not announce leaving"; "error" => error);
            }
            actor.leave_phase = GossipLeavePhase::Gone;
            actor.gossip = None;
            context.stop();
        }));
    }
}

impl Actor for MembershipActor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Self::Context) {
        let mut catalogue = self.catalogue.clone();
        let on_change = self.change_callback(context);
        let changes = async move {
            while catalogue.changed().await.is_ok() {
                on_change();
            }
        };
        context.spawn(changes.into_actor(self));
        context.run_later(START_DELAY, |actor, context| {
            actor.start_gossip(context);
            context.run_interval(actor.options.intervals.rejoin, Self::contact_missing_nodes);
        });
    }

    /// Tells the other nodes that this node is leaving gossip, and keeps the actor running until that is done.
    fn stopping(&mut self, context: &mut Self::Context) -> Running {
        match (self.leave_phase, self.gossip.clone()) {
            (GossipLeavePhase::Active, Some(gossip)) => self.leave(gossip, context),
            (GossipLeavePhase::Leaving, _) => {}
            (GossipLeavePhase::Active, None) | (GossipLeavePhase::Gone, _) => return Running::Stop,
        }
        Running::Continue
    }
}

impl Handler<Noticed> for MembershipActor {
    type Result = ();

    fn handle(&mut self, _: Noticed, context: &mut Self::Context) {
        self.refresh(context);
    }
}

impl Handler<Announced> for MembershipActor {
    type Result = ();

    fn handle(&mut self, Announced(found): Announced, context: &mut Self::Context) {
        let present = self.board.now();
        let is_here = |uuid: &str| present.get(uuid).is_some_and(|p| p.seen == Seen::Alive);
        // Forget the discovered nodes that gossip now knows, because they no longer need to be contacted.
        self.discovered.retain(|known| !is_here(&known.uuid));
        let is_here = is_here(&found.uuid);
        let is_known = self.discovered.iter().any(|known| known.gossip_addr == found.gossip_addr);
        if !is_here && !is_known && self.discovered.len() < DISCOVERED_MAX {
            info!(self.env.logger(), "discovered a node"; "uuid" => &found.uuid,
                "gossip_addr" => %found.gossip_addr);
            self.discovered.push(found);
        }
        self.contact_missing_nodes(context);
    }
}
