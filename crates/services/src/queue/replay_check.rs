//! The state of a queue shard that must survive a failover. See [`crate::replay_check`].

use super::QueueShard;
use super::state::QueueShardMessages;
use super::stored::StoredDeliveryState as State;
use crate::replay_check::assert_restored;
use duramen_api::queue::DEAD_SUFFIX;

pub(super) fn compare(leader: &QueueShard, mut successor: QueueShard) {
    assert_restored!(leader, successor, [sealed_generation, outbox]);
    let restored = &mut successor.messages;
    assert_eq!(leader.messages.len(), restored.len(), "a failover would change the number of jobs");
    for (index, message) in leader.messages.iter() {
        let at = restored.find(message.id).expect("a failover keeps every job");
        let time = restored.get(at).at;
        match (restored.get(at).state, message.state) {
            // The expiry of a lease or a delay is not stored.
            (State::Leased, State::Ready) => restored.end_lease(at),
            (State::Delayed, State::Ready) => restored.set(at, State::Ready, time),
            (State::Ready, _) if !restored.queue_of(at).ends_with(DEAD_SUFFIX) => {
                assert!(time <= successor.last_ready, "new jobs could overtake {message:?}");
            }
            _ => {}
        }
        let head = leader.messages.head(index, 0);
        assert_eq!(head, restored.head(at, 0), "a failover would change a job");
        let has_key =
            |all: &QueueShardMessages| all.find_unique(&head.queue, &head.unique_key).is_some();
        assert!(
            head.unique_key.is_empty() || has_key(&leader.messages) && has_key(restored),
            "the unique key of {head:?} is not indexed"
        );
    }
}
