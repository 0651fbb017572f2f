//! Counts what clients append to the partitions that this node leads. Each record counts at one node only, so the
//! counts of all nodes add up to the throughput of the cluster.
//!
//! The count is updated when it is read, which keeps it off the append path. Records that were appended between two
//! readings are attributed according to the replica's role at the second reading.

use duramen_metadata::cluster::INTERNAL;
use duramen_model::ReplicaId;
use duramen_runtime::replicas::LocalReplicaRegistry;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// A number of records and their stored size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct RecordAndByteCounts {
    pub records: u64,
    pub bytes: u64,
}

#[derive(Debug, Default)]
pub(crate) struct AppendThroughputCounter(Mutex<ThroughputTotals>);

#[derive(Debug, Default)]
struct ThroughputTotals {
    total: RecordAndByteCounts,
    /// The records and bytes that each replica had appended at the previous call of `read`.
    replicas: BTreeMap<ReplicaId, RecordAndByteCounts>,
}

/// A sample of the number of records and bytes that a replica has appended so far.
struct ReplicaThroughputSample {
    replica: ReplicaId,
    is_leader: bool,
    appended: RecordAndByteCounts,
}

impl AppendThroughputCounter {
    /// Returns the running total of appended records and bytes, which never decreases.
    pub fn read(&self, partitions: &LocalReplicaRegistry) -> RecordAndByteCounts {
        // Take the lock before sampling, so that concurrent callers cannot apply an older sample after a newer one.
        let mut state = self.0.lock();
        let samples = partitions.all().into_iter().filter_map(|(_, _, local)| {
            if local.plan.settings.0.contains_key(INTERNAL) {
                return None;
            }
            let partition = local.started()?;
            Some(ReplicaThroughputSample {
                replica: local.plan.replica_id,
                is_leader: partition.handle.published().leads().is_some(),
                appended: RecordAndByteCounts {
                    records: partition.metrics.appended_records.get(),
                    bytes: partition.metrics.appended_bytes.get(),
                },
            })
        });
        state.advance(samples)
    }
}

impl ThroughputTotals {
    fn advance(
        &mut self,
        samples: impl IntoIterator<Item = ReplicaThroughputSample>,
    ) -> RecordAndByteCounts {
        let before = std::mem::take(&mut self.replicas);
        for ReplicaThroughputSample { replica, is_leader, appended } in samples {
            if is_leader {
                let known = before.get(&replica).copied().unwrap_or_default();
                self.total.records += appended.records.saturating_sub(known.records);
                self.total.bytes += appended.bytes.saturating_sub(known.bytes);
            }
            self.replicas.insert(replica, appended);
        }
        self.total
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::NodeId;

    #[test]
    fn only_what_a_replica_appends_as_leader_counts() {
        let mut state = ThroughputTotals::default();
        let mut read = |is_leader, records| {
            let appended = RecordAndByteCounts { records, bytes: 10 * records };
            let replica = ReplicaId::new(NodeId(1), 2);
            state.advance([ReplicaThroughputSample { replica, is_leader, appended }])
        };
        assert_eq!(read(false, 100), RecordAndByteCounts::default());
        assert_eq!(read(true, 130), RecordAndByteCounts { records: 30, bytes: 300 });
        assert_eq!(read(false, 500), RecordAndByteCounts { records: 30, bytes: 300 });
        assert_eq!(state.advance([]).records, 30, "a deleted topic takes nothing away");
    }
}
