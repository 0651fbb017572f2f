//! Decides whether a partition can continue without the lost nodes. The survivors' own Raft configurations decide,
//! because the catalogue learns of a membership change only from a working leader.

use crate::cluster::catalogue::Placement;
use duramen_model::{Membership, NodeId, RaftIndex, ReplicaId};

/// A replica that is in service on a remaining node.
#[derive(Debug, Clone)]
pub struct SurvivingReplica {
    pub id: ReplicaId,
    pub applied: RaftIndex,
    /// The Raft group's members as of `applied`.
    pub members: Membership,
}

/// Returns whether a partition had a replica on a lost node, and cannot replace it by a change of members.
pub fn needs_recovery(
    placement: &Placement,
    survivors: &[SurvivingReplica],
    is_lost: impl Fn(NodeId) -> bool,
) -> bool {
    let electable = survivors
        .iter()
        .filter(|it| it.members.voters.contains(&it.id) || it.members.outgoing.contains(&it.id));
    let newest = electable.max_by_key(|it| it.applied).map(|it| &it.members);
    let survives = |id: ReplicaId| survivors.iter().any(|it| it.id == id);
    let can_continue = newest.is_some_and(|members| members.has_majority(survives))
        && placement.staying().any(|replica| survives(replica.id));

    let listed = placement.replicas.iter().map(|replica| replica.id);
    let mut replicas = listed.chain(newest.into_iter().flat_map(Membership::members));
    !can_continue && replicas.any(|replica| is_lost(replica.node()))
}
