//! Draws the short faults of a seed.

use super::{Aim, Fault, FaultKind, HANG_FACTOR};
use crate::plan::{pick, up_to};
use duramen::testing::Chance;
use std::time::Duration;

/// For how many seconds new faults begin, and how many. Short seeds try more shapes for the same CPU time.
const LENGTHS: [(u64, u64); 4] = [(3, 3), (3, 4), (6, 5), (15, 7)];
const LONG_SEED: (u64, u64) = (50, 16);
const LONG_SEED_ONE_IN: u64 = 25;
/// An earlier fault, unless it is aimed, would find no node.
const FIRST_FAULT: Duration = Duration::from_millis(1);
const SLOW_LINKS_TIME: Duration = Duration::from_secs(4);
const AIMED_ONE_IN: u64 = 5;
/// The number of renames in a node's first start.
const RENAMES_MAX: u64 = 8;
/// Followers start an election after at most this time.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// Long enough for the watchdog to replace the thread.
const LONG_HANG: Duration = Duration::from_secs(15);
/// Each seed has one of these kinds, with twice the weight of the others.
const FAVOURED: [FaultKind; 6] = [
    FaultKind::Isolation,
    FaultKind::RandomCuts,
    FaultKind::SlowLinks,
    FaultKind::RollingIsolation,
    FaultKind::KillThenPowerCut,
    FaultKind::RejoinThenPowerCut,
];
/// The latest time at which an additional fault of the object store begins.
const STORE_FAULT_DELAY_MAX: Duration = Duration::from_secs(3);
/// The time after which the load has usually closed a segment.
const DECAY_DELAY: Duration = Duration::from_secs(7);
/// About the duration of a recovery in place.
const RECOVERY_TIME: Duration = Duration::from_secs(3);

/// Draws faults of the `wanted` kinds. If there are none, it draws from about a third of all kinds, so that those happen
/// often enough to overlap.
pub fn draw(chance: &mut Chance, at_founding: bool, wanted: &[FaultKind]) -> Vec<Fault> {
    let mut kinds = wanted.to_vec();
    if kinds.is_empty() {
        kinds.extend(FaultKind::ALL.into_iter().filter(|_| chance.below(3) == 0));
        kinds.extend([pick(chance, &FAVOURED); 2]);
        kinds.push(pick(chance, &FaultKind::CRASHES));
    }
    let mut crashes = kinds.clone();
    crashes.retain(|kind| FaultKind::CRASHES.contains(kind));
    let is_long = chance.below(LONG_SEED_ONE_IN) == 0;
    let (seconds, count) = if is_long { LONG_SEED } else { pick(chance, &LENGTHS) };
    let early = if at_founding && !crashes.is_empty() { chance.below(4) } else { 0 };
    let draw_one = |number| {
        let is_early = number < early;
        let is_aimed = !crashes.is_empty() && (is_early || chance.below(AIMED_ONE_IN) == 0);
        let kind = pick(chance, if is_aimed { &crashes } else { &kinds });
        let at = FIRST_FAULT + up_to(chance, Duration::from_secs(seconds));
        Fault {
            number,
            at: if is_early { Duration::ZERO } else { at },
            kind,
            aim: is_aimed.then(|| draw_aim(chance)),
            lasts: draw_duration(chance, kind),
            seed: chance.next_u64(),
        }
    };
    let mut faults: Vec<Fault> = (0..early + count).map(draw_one).collect();
    // Slow links widen races between nodes without stopping the load, so half of the seeds have them in addition.
    if wanted.is_empty() && chance.coin() {
        faults.push(Fault {
            number: early + count,
            at: FIRST_FAULT,
            kind: FaultKind::SlowLinks,
            aim: None,
            lasts: SLOW_LINKS_TIME,
            seed: chance.next_u64(),
        });
    }
    faults
}

/// Draws an additional fault of the object store, for seeds that test tiering.
pub fn draw_store_fault(chance: &mut Chance, number: u64) -> Fault {
    let kind = pick(chance, &[FaultKind::StoresAway, FaultKind::FailoverWithSlowStore]);
    Fault {
        number,
        at: FIRST_FAULT + up_to(chance, STORE_FAULT_DELAY_MAX),
        kind,
        aim: None,
        lasts: draw_duration(chance, kind),
        seed: chance.next_u64(),
    }
}

/// Draws an additional decay. Most of those that [`draw`] returns find no closed segment, and do nothing.
pub fn draw_decay(chance: &mut Chance, number: u64) -> Fault {
    let kind = FaultKind::Decay;
    let lasts = draw_duration(chance, kind);
    Fault { number, at: DECAY_DELAY, kind, aim: None, lasts, seed: chance.next_u64() }
}

/// Draws at most one short crash, for the time of a recovery in place.
pub fn draw_crashes(chance: &mut Chance) -> Vec<Fault> {
    let count = chance.below(2);
    let draw_one = |number| Fault {
        at: up_to(chance, RECOVERY_TIME),
        aim: chance.coin().then(|| draw_aim(chance)),
        ..draw_crash(chance, number)
    };
    (0..count).map(draw_one).collect()
}

/// Draws a short crash that hits at once.
pub(super) fn draw_crash(chance: &mut Chance, number: u64) -> Fault {
    let kind = pick(chance, &FaultKind::CRASHES);
    let lasts = up_to(chance, ELECTION_TIMEOUT);
    Fault { number, at: Duration::ZERO, kind, aim: None, lasts, seed: chance.next_u64() }
}

fn draw_aim(chance: &mut Chance) -> Aim {
    if chance.coin() {
        let steps_max = pick(chance, &[6, 20, 60]);
        Aim::AtSyncOrRename(1 + chance.below(steps_max) as u32)
    } else {
        Aim::AfterRename(1 + chance.below(RENAMES_MAX) as u32)
    }
}

pub(super) fn draw_duration(chance: &mut Chance, kind: FaultKind) -> Duration {
    use FaultKind::{Isolation, Pause, RandomCuts, SlowLinks, StalledDisk, StoresAway};
    let max_ms = pick(chance, &[100, 1500, 6000]);
    let duration = up_to(chance, Duration::from_millis(max_ms));
    match kind {
        // These faults only cause a delay unless they outlast a timeout.
        Isolation | RandomCuts | Pause | SlowLinks | StalledDisk | StoresAway => {
            ELECTION_TIMEOUT + duration
        }
        FaultKind::Hang if chance.coin() => duration.max(LONG_HANG / HANG_FACTOR),
        FaultKind::ShardHang => LONG_HANG + duration,
        _ => duration,
    }
}
