//! Tests of the decisions that a starting node makes before any actor runs.

use super::NodeStartupDeps;
use crate::node::Surroundings;
use duramen_model::{ManualClock, Timestamp};
use duramen_ops::settings::{KafkaAddr, Settings};
use slog::{Logger, o};
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;

/// Returns the random seed that a starting node gives to its partitions and services. The node's clock shows the same
/// time in every call.
fn seed_of_start(data_dir: &Path, seed: Option<u64>) -> u64 {
    let mut settings = Settings { data_dir: data_dir.into(), ..Settings::default() };
    let any_port = (Ipv4Addr::LOCALHOST, 0).into();
    settings.rpc.addr = any_port;
    settings.http.addr = any_port;
    settings.gossip.addr = any_port;
    settings.kafka.addr = KafkaAddr::Off;
    let clock = Arc::new(ManualClock::at(Timestamp(1_700_000_000_000)));
    let usual = Surroundings::of(Logger::root(slog::Discard, o!()));
    actix_rt::System::new().block_on(async {
        let surroundings = Surroundings { clock, seed, ..usual };
        let (base, _sockets) = NodeStartupDeps::open(&settings, surroundings, None, &[]).unwrap();
        base.partition_context.seed
    })
}

#[test]
fn two_starts_at_the_same_time_get_different_seeds() {
    let [first, second] =
        [(); 2].map(|()| seed_of_start(tempfile::tempdir().unwrap().path(), None));
    assert_ne!(first, second);
}

#[test]
fn a_given_seed_is_used() {
    assert_eq!(seed_of_start(tempfile::tempdir().unwrap().path(), Some(77)), 77);
}
