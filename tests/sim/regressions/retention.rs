//! Scripts in which retention meets wrong clocks, unusable timestamps and outdated limits.

use super::{RETENTION_RUNS, Regression, TOPIC, append, isolate, leader_of, restart};
use crate::clocks::DAY_MS;
use crate::cluster::{Cluster, connect, rpc_address, status};
use crate::rights::client_options;
use crate::{read, settings_changes};
use duramen::log::batch::BatchBuilder;
use duramen_client::Target;
use duramen_model::{Clock, Record, SystemClock, Timestamp};
use duramen_sim::Machine;
use std::time::Duration;
use tokio::time::sleep;

pub static ALL: &[Regression] = &[
    Regression {
        name: "two-nodes-dispute-the-time",
        nodes: 2,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(disputed_time(cluster)),
    },
    Regression {
        name: "cold-start-with-a-wrong-clock-and-a-node-down",
        nodes: 3,
        seeds: 1..=2,
        script: |cluster, seed| Box::pin(cold_start(cluster, seed)),
    },
    Regression {
        name: "node-with-a-wrong-date",
        nodes: 3,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(wrong_date(cluster)),
    },
    Regression {
        name: "retention-of-missing-and-future-timestamps",
        nodes: 1,
        seeds: 1..=2,
        script: |cluster, seed| Box::pin(unusable_timestamps(cluster, seed)),
    },
    Regression {
        name: "retention-raised-just-after-a-node-is-cut-off",
        nodes: 3,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(raised_just_after_a_cut(cluster)),
    },
];

async fn records_at(node: usize) -> usize {
    read::read(&rpc_address(node), TOPIC, 0).await.unwrap().values.len()
}

/// A node starts with its clock two days ahead. It keeps a fresh record, and is named by health and by an alert.
async fn wrong_date(cluster: &Cluster) {
    const WRONG: usize = 3;
    cluster.create_topic(TOPIC, 1, &[("retention_age", "1d"), ("segment_age_max", "1s")]).await;
    append(cluster, 1, 0, 10).await;
    cluster.until_whole().await;
    Machine::new(WRONG).set_clock_offset(2 * DAY_MS);
    restart(cluster, WRONG);
    // An idle partition applies retention once a minute.
    sleep(Duration::from_secs(60) + RETENTION_RUNS).await;
    let notes = cluster.until_whole().await.notes;
    assert_eq!(records_at(WRONG).await, 1, "the records at the node with the wrong date");
    let names_it = |note: &String| note.contains("clock of n3") && note.contains("2 days ahead");
    assert!(notes.iter().any(names_it), "{notes:?}");
    let is_alerted = async || {
        let alerts = connect(WRONG, client_options()).await?.observer().alerts().await;
        let alerts = format!("{alerts:?}");
        if alerts.contains("wrong_clock") { Ok(()) } else { Err(alerts) }
    };
    cluster.retry("the node raises an alert", is_alerted).await;
}

/// All nodes stop, and only one with a right clock and one with a wrong clock return. They still agree on the time.
async fn cold_start(cluster: &Cluster, seed: u32) {
    cluster.until_whole().await;
    Machine::new(2).set_clock_offset(if seed == 1 { 2 * DAY_MS } else { -2 * DAY_MS });
    let is_outvoted = async || {
        let notes = status(1).await.map_err(|error| format!("{error:?}"))?.notes;
        let names_it =
            |note: &String| note.contains("clock of n2") && note.contains("the cluster's time");
        if notes.iter().any(names_it) { Ok(()) } else { Err(format!("{notes:?}")) }
    };
    cluster.retry("the wrong clock is outvoted", is_outvoted).await;
    sleep(RETENTION_RUNS).await;
    (1..=3).for_each(|node| cluster.hold(node));
    (1..=2).for_each(|node| cluster.release(node));
    cluster.retry("the wrong clock is outvoted after the restart", is_outvoted).await;
    cluster.release(3);
}

/// Neither of two restarted nodes can tell whose clock is right. Nothing expires, and health names the cause.
async fn disputed_time(cluster: &Cluster) {
    cluster.create_topic(TOPIC, 1, &[("retention_age", "1d")]).await;
    append(cluster, 1, 0, 10).await;
    cluster.until_whole().await;
    cluster.hold(1);
    Machine::new(2).set_clock_offset(2 * DAY_MS);
    restart(cluster, 2);
    cluster.release(1);
    sleep(2 * RETENTION_RUNS).await;
    let troubles = status(1).await.unwrap().troubles;
    assert!(troubles.iter().any(|it| it.contains("clocks agree")), "{troubles:?}");
    Machine::new(2).set_clock_offset(0);
    cluster.until_whole().await;
    assert_eq!([records_at(1).await, records_at(2).await], [1, 1]);
}

/// Each record gets a segment of its own. Retention must keep up with them, and still keep each for its time.
async fn unusable_timestamps(cluster: &Cluster, seed: u32) {
    cluster.create_topic(TOPIC, 1, &[("retention_age", "10s"), ("segment_age_max", "1s")]).await;
    append(cluster, 1, 0, 10).await;
    let next_year = SystemClock::new().wall().0 + 365 * DAY_MS;
    let timestamp = Timestamp(if seed == 1 { -1 } else { next_year });
    let mut client = connect(1, client_options()).await.unwrap();
    for _ in 0..25 {
        sleep(Duration::from_secs(2)).await;
        let mut batch = BatchBuilder::new();
        batch.push(&Record::of_value("value", timestamp)).unwrap();
        let batch = batch.finish().unwrap().into_bytes();
        client.produce_once(&Target::topic(TOPIC), batch).await.unwrap();
    }
    let kept = records_at(1).await;
    assert!((5..=15).contains(&kept), "{kept} records are kept");
}

/// The only replica exceeds its old size limit before its node can have noticed that it is cut off.
async fn raised_just_after_a_cut(cluster: &Cluster) {
    const RECORDS: usize = 6;
    cluster.create_replicated_topic(TOPIC, 1, 1, &[("retention_bytes", "128KiB")]).await;
    let stale = leader_of(cluster, TOPIC).await;
    Machine::new(stale).pause();
    isolate(cluster, stale, true);
    let raise = async || {
        let request = settings_changes::request(TOPIC, ("retention_bytes", "1GiB"));
        let mut admin = connect(stale % 3 + 1, client_options()).await?.admin();
        admin.alter_topic(request).await.map_err(|error| error.to_string())
    };
    cluster.retry("retention is raised", raise).await;
    Machine::new(stale).resume();
    for _ in 0..RECORDS {
        append(cluster, stale, 0, 40_000).await;
    }
    sleep(2 * RETENTION_RUNS).await;
    isolate(cluster, stale, false);
    cluster.until_whole().await;
    assert_eq!(records_at(stale).await, RECORDS);
}
