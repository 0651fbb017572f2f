//! The services' share of a recovery. A recovered partition may have lost the end of its log, while transactions, groups
//! and other partitions still reflect its records. Every step here can be repeated after a crash.

mod transactions;

pub(super) use transactions::finish;

use super::rebuild::open_source;
use super::{FrozenPartition, RecoveryDeps};
use bytes::Bytes;
use duramen_api::groups::TopicPartition;
use duramen_cluster::peers::router::Route;
use duramen_log::LogError;
use duramen_log::batch::{self, BatchLimits};
use duramen_metadata::cluster::{Catalogue, GROUPS_SERVICE, Topic};
use duramen_model::{GroupId, Offset, Record, Timestamp, with_causes};
use duramen_runtime::tree::task::blocking;
use duramen_services::recovery::RecoveryCorrections;
use futures_util::future::try_join_all;
use std::collections::BTreeSet;

/// The services' input to the rebuild of one partition.
#[derive(Debug, Clone, Default)]
pub(super) struct ServiceInputs {
    /// The producers whose open transactions in the survivor are known to have committed.
    pub committed_producers: BTreeSet<i64>,
    /// The highest offset that any group has reached in the partition.
    pub known_end: Offset,
    /// The records to append after the surviving ones.
    pub records: Vec<Record>,
}

/// Runs after all old replicas of a partition have stopped, and before it is rebuilt.
pub(super) async fn prepare(
    deps: &RecoveryDeps,
    frozen: &FrozenPartition,
) -> Result<ServiceInputs, String> {
    let Some(service) = &frozen.service else {
        return Ok(ServiceInputs {
            committed_producers: transactions::settle(deps, frozen).await?,
            known_end: highest_group_offset(deps, frozen).await?,
            records: Vec::new(),
        });
    };
    if service == GROUPS_SERVICE {
        transactions::settle(deps, frozen).await?;
    }
    let corrections = RecoveryCorrections::new(service, frozen.term);
    let frozen = frozen.clone();
    let now = deps.context.clock.wall();
    let records = blocking(move || correcting_records(corrections, &frozen, now)).await;
    Ok(ServiceInputs {
        records: records.map_err(|error| with_causes(&error))?,
        ..ServiceInputs::default()
    })
}

/// Blocks on disk I/O.
fn correcting_records(
    mut corrections: RecoveryCorrections,
    frozen: &FrozenPartition,
    now: Timestamp,
) -> Result<Vec<Record>, LogError> {
    if corrections.needs_records()
        && let Some(log) = open_source(frozen)?
    {
        let mut offset = log.offsets.start;
        log.read_all(&mut |batches: &Bytes| {
            for read in batch::records(batches.clone(), BatchLimits::STORED) {
                let (at, record) =
                    read.map_err(|source| LogError::Undecodable { offset, source })?;
                offset = at.next();
                corrections.scan(&record.key.unwrap_or_default(), record.value.as_deref());
            }
            Ok(())
        })?;
    }
    Ok(corrections.finish(now))
}

fn groups_topic(catalogue: &Catalogue) -> Option<&Topic> {
    catalogue
        .topics
        .internal()
        .map(|(_, topic)| topic)
        .find(|topic| topic.internal() == Some(GROUPS_SERVICE))
}

/// Queries all group coordinators. Without a survivor, they may have the only evidence of the partition's end.
async fn highest_group_offset(
    deps: &RecoveryDeps,
    frozen: &FrozenPartition,
) -> Result<Offset, String> {
    let (Some(groups), Some((topic, _))) =
        (groups_topic(&frozen.catalogue), frozen.group.partition())
    else {
        return Ok(Offset(0));
    };
    let lookups = (0..groups.partitions.len() as u32).map(|coordinator| async move {
        let group = GroupId::partition_of(groups.id, coordinator);
        let at = TopicPartition { topic: frozen.topic.clone(), partition: frozen.partition };
        let offset = match deps.topics.groups.view.route(group) {
            Route::NoLeader => Err("it has no leader".to_owned()),
            Route::Here => {
                let offset = deps.groups.highest_offset(coordinator, topic, at).await;
                offset.map_err(|error| error.to_string())
            }
            Route::Remote(leader) => {
                let client = deps.topics.client_for_node(leader.node, &deps.links);
                let offset = client.highest_group_offset(coordinator, topic, at).await;
                offset.map_err(|error| error.to_string())
            }
        };
        offset.map_err(|error| {
            format!("cannot read the offsets in {}: {error}", frozen.catalogue.name_of(group))
        })
    });
    let highest = try_join_all(lookups).await?.into_iter().fold(0, i64::max);
    Ok(Offset(highest.cast_unsigned()))
}
