//! Adds the gossip actor to the supervision tree. The actor has its own supervisor below the root, so that its crashes
//! can never stop the node.

use duramen_actors::membership::{
    self, GossipIntervals, LocalNodeInfo, MembershipActor, MembershipOptions,
};
use duramen_api::image::ImageReceiver;
use duramen_api::presence::PresenceBoard;
use duramen_metadata::cluster::PROTOCOL;
use duramen_observe::metrics::Metrics;
use duramen_ops::data_dir::DataDir;
use duramen_ops::settings::{HostPort, Settings};
use duramen_supervision::{
    ActorRef, ActorThread, Exhausted, Intensity, Strategy, Supervisor, SupervisorSpec,
};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Adds the membership actor, which starts gossiping shortly after the supervision tree has started.
pub(crate) fn spawn_membership(
    root: &Supervisor,
    settings: &Settings,
    metrics: Arc<Metrics>,
    board: PresenceBoard,
    me: LocalNodeInfo,
    catalogue: ImageReceiver,
) -> ActorRef<MembershipActor> {
    let gossip = &settings.gossip;
    let options = Arc::new(MembershipOptions {
        addr: gossip.addr,
        advertise: gossip.advertise,
        join: gossip.join.iter().map(HostPort::to_string).collect(),
        key: gossip.key.as_ref().map(|key| key.bytes()),
        multicast: gossip.multicast,
        multicast_rounds: gossip.multicast_rounds,
        intervals: GossipIntervals::of(gossip.addr),
        connections_max: gossip.connections_max as usize,
        message_bytes_max: usize::try_from(gossip.message_bytes_max.bytes()).unwrap_or(usize::MAX),
        message_timeout: gossip.message_timeout,
        metrics,
        panics: membership::panics_counted,
    });
    // Allow many restarts. They are harmless, because the backoff spaces them out and a node can serve without gossip.
    let intensity = Intensity { restarts_max: 1000, window: Duration::from_secs(60) };
    let own = root.supervisor(SupervisorSpec {
        intensity,
        ..SupervisorSpec::new("membership", Strategy::OneForOne, Exhausted::Quarantine)
    });
    own.child(membership::spec(), ActorThread::Control, move |_, env| {
        let options = Arc::clone(&options);
        let me = me.clone();
        MembershipActor::new(env, options, me, board.clone(), catalogue.clone())
    })
}

/// Returns the gRPC address that this node advertises.
pub fn advertised_rpc(settings: &Settings, rpc_addr: SocketAddr) -> String {
    let advertised = settings.cluster.advertise_rpc.as_ref();
    advertised.map_or_else(|| rpc_addr.to_string(), HostPort::to_string)
}

/// Returns the information that this node gossips about itself.
pub(crate) fn local_node_info(
    settings: &Settings,
    data_dir: &DataDir,
    rpc_addr: SocketAddr,
) -> LocalNodeInfo {
    LocalNodeInfo {
        uuid: data_dir.node_id().to_owned(),
        name: settings.node.shown_name(),
        rpc_addr: advertised_rpc(settings, rpc_addr),
        protocol_max: PROTOCOL,
        labels: settings.node.labels.0.clone(),
        known: data_dir.cluster().map(|known| (known.cluster_id.clone(), known.node)),
    }
}
