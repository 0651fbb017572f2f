//! Tests alerts with synthetic load. Simulated time advances in steps of two seconds, called rounds.

use super::*;
use duramen_model::{Chance, RaftIndex};
use std::time::Duration;

const MINUTE: u32 = 30;

/// The load on each partition during one round, which is two seconds of simulated time.
#[derive(Clone, Copy)]
struct SimulatedPartitionMetrics {
    records: u64,
    record_bytes: u64,
    flush_ms: u64,
    errors: u64,
    restarts: u64,
    is_follower_stuck: bool,
    leads: bool,
}

const USUAL: SimulatedPartitionMetrics = SimulatedPartitionMetrics {
    records: 200,
    record_bytes: 100,
    flush_ms: 2,
    errors: 0,
    restarts: 0,
    is_follower_stuck: false,
    leads: true,
};

#[derive(Default)]
struct AlertHarness {
    watches: Vec<ReplicaMetricBaselines>,
    sample: ReplicaCounterSample,
    now: Duration,
    alerts: Alerts,
}

impl AlertHarness {
    /// Creates a fixture with `partitions` partitions, and applies the `USUAL` load for a minute to set the baselines.
    fn of(partitions: u32) -> Self {
        let watch =
            |n| ReplicaMetricBaselines::new((TopicName::new("orders").unwrap(), n), Duration::ZERO);
        let mut world = Self { watches: (0..partitions).map(watch).collect(), ..Self::default() };
        world.run(MINUTE, USUAL);
        world
    }

    /// Applies `load` for a number of rounds, and returns all alerts so far.
    fn run(&mut self, rounds: u32, load: SimulatedPartitionMetrics) -> Vec<String> {
        for _ in 0..rounds {
            self.now += Duration::from_secs(2);
            let sample = &mut self.sample;
            sample.records += load.records;
            sample.bytes += load.records * load.record_bytes;
            sample.flushes += 10;
            sample.flush_time += Duration::from_millis(10 * load.flush_ms);
            sample.errors += load.errors;
            sample.restarts += load.restarts;
            sample.leads_up_to = load.leads.then_some(RaftIndex(sample.flushes));
            if !load.is_follower_stuck {
                sample.followers = vec![(NodeId(2), RaftIndex(sample.flushes - 1))];
            }
            let found =
                self.watches.iter_mut().flat_map(|one| one.observe(sample.clone(), self.now));
            self.alerts.update(found.collect(), Timestamp(0));
        }
        let shown = |alert: &Alert| match alert.ended {
            Some(_) => format!("{} ended", alert.worst.cause.kind()),
            None => alert.sentence(),
        };
        self.alerts.list().iter().map(shown).collect()
    }
}

#[test]
fn a_day_of_noise_short_spikes_and_slow_growth_raises_nothing() {
    let mut world = AlertHarness::of(1);
    let mut rng = Chance::new(1);
    for round in 0..u64::from(24 * 60 * MINUTE) {
        let spike = if round % 100 < 4 { 100 } else { 1 };
        let load = SimulatedPartitionMetrics {
            records: spike * (200 + round) * (1 + rng.next_u64() % 3),
            flush_ms: spike * (1 + rng.next_u64() % 9),
            errors: spike - 1,
            is_follower_stuck: spike > 1,
            ..USUAL
        };
        assert_eq!(world.run(1, load), [""; 0], "round {round}");
    }
}

#[test]
fn a_slow_disk_is_one_alert_for_all_partitions_and_the_errors_that_it_causes() {
    let mut world = AlertHarness::of(3);
    assert_eq!(
        world.run(MINUTE, SimulatedPartitionMetrics { flush_ms: 80, errors: 50, ..USUAL }),
        ["a flush of orders/0 takes 80 ms, usually 2.0 ms; 3 partitions are affected"]
    );
    assert_eq!(world.run(MINUTE, USUAL), ["slow_disk ended"]);
}

#[test]
fn large_batches_are_a_flood_and_no_slow_disk() {
    let large = SimulatedPartitionMetrics { record_bytes: 1 << 20, flush_ms: 150, ..USUAL };
    assert_eq!(
        AlertHarness::of(1).run(MINUTE, large),
        ["orders/0 receives 100.0 MiB/s, usually 0.0"]
    );
}

#[test]
fn a_value_around_the_threshold_is_one_alert() {
    let mut world = AlertHarness::of(1);
    for records in [2400, 2000, 2400, 2000] {
        let alerts = world.run(MINUTE, SimulatedPartitionMetrics { records, ..USUAL });
        assert_eq!(alerts, ["orders/0 receives 1200 records/s, usually 100"]);
    }
}

#[test]
fn lasting_traffic_becomes_usual_but_a_stuck_follower_does_not() {
    let load = SimulatedPartitionMetrics { records: 50_000, is_follower_stuck: true, ..USUAL };
    assert_eq!(
        AlertHarness::of(1).run(60 * MINUTE, load),
        ["node 2 is 3600 s behind the leader of orders/0, usually 0 s", "flood ended"]
    );
}

#[test]
fn restarts_and_unexplained_errors_raise_alerts() {
    let mut world = AlertHarness::of(1);
    assert_eq!(
        world.run(1, SimulatedPartitionMetrics { restarts: 1, ..USUAL }),
        ["orders/0 has restarted"]
    );
    assert_eq!(
        world.run(MINUTE, SimulatedPartitionMetrics { errors: 10, ..USUAL }),
        ["orders/0 rejects or fails 5.0 requests/s, usually 0.0", "restarts ended"]
    );
}

#[test]
fn a_follower_that_catches_up_and_then_leads_has_no_flood() {
    let mut world = AlertHarness::of(1);
    world.run(MINUTE, SimulatedPartitionMetrics { records: 50_000, leads: false, ..USUAL });
    assert_eq!(world.run(MINUTE, USUAL), [""; 0]);
}

#[test]
fn a_flood_is_no_longer_current_while_its_alert_lingers() {
    let mut world = AlertHarness::of(1);
    let during = world.run(MINUTE, SimulatedPartitionMetrics { records: 50_000, ..USUAL });
    assert!(world.alerts.list()[0].worst.departure.is_current);
    assert_eq!(world.run(1, USUAL), during);
    assert!(!world.alerts.list()[0].worst.departure.is_current);
}
