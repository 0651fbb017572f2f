//! What a seed stands for. It is drawn before the run, so that dropping one part leaves the others as they are.

use crate::faults::{Fault, FaultKind};
use crate::options::Options;
use crate::workloads::{self, Kind};
use duramen::ops::settings::{ByteSize, Settings};
use duramen::testing::Chance;
use duramen_sim::Timing;
use std::time::Duration;

/// For how long new faults begin.
pub const FAULTS_FOR: Duration = Duration::from_secs(15);
/// An earlier fault, unless it is aimed, would find no node.
const FIRST_FAULT: Duration = Duration::from_millis(1);

/// The cluster at its start.
#[derive(Debug, Clone, Copy)]
pub struct Shape {
    pub nodes: usize,
    pub shards: u32,
    /// With TLS and access control.
    pub is_secure: bool,
    segment_bytes: u64,
    journal_bytes: u64,
    replicator_messages: u32,
}

pub struct Plan {
    pub shape: Shape,
    pub timing: Timing,
    /// Each with a seed of its own.
    pub workloads: Vec<(&'static Kind, u64)>,
    pub faults: Vec<Fault>,
    /// Whether faults begin with the founding. Otherwise they wait until the workloads are prepared.
    pub changes_members: bool,
    /// The node that stays cut off while the others must make progress.
    pub outcast: Option<usize>,
}

pub fn pick<T: Copy>(chance: &mut Chance, choices: &[T]) -> T {
    choices[chance.below(choices.len() as u64) as usize]
}

pub fn up_to(chance: &mut Chance, max: Duration) -> Duration {
    Duration::from_millis(chance.below(max.as_millis() as u64 + 1))
}

impl Plan {
    pub fn draw(seed: u64, options: &Options) -> Self {
        // The kernel draws from `seed` itself.
        let chance = &mut Chance::new(!seed);
        let wanted = |kind: &Kind| options.workload.as_deref() == Some(kind.name);
        let (shape, workloads) = loop {
            let shape = Shape::draw(chance);
            let drawn = workloads::ALL.iter().filter(|kind| (kind.fits)(&shape) && chance.coin());
            let drawn: Vec<_> = drawn.collect();
            let is_allowed = |kind: &&Kind| !kind.needs_fixed_members || !changes_members(&drawn);
            let has_wanted = options.workload.is_none() || drawn.iter().any(|kind| wanted(kind));
            if drawn.len() >= 2 && has_wanted && drawn.iter().all(is_allowed) {
                break (shape, drawn);
            }
        };
        let changes_members = changes_members(&workloads);
        let mut faults = draw_faults(chance, changes_members);
        let (timing, outcast) =
            (draw_timing(chance), 1 + chance.below(shape.nodes as u64) as usize);
        let is_kept = |part: &str| !options.without.iter().any(|dropped| dropped == part);
        faults.retain(|fault| is_kept(&fault.number.to_string()));
        let seeded = workloads.into_iter().map(|kind| (kind, chance.next_u64()));
        let workloads = seeded.filter(|(kind, _)| is_kept(kind.name)).collect();
        // While members change, a group may have fewer than three voters, and need each of them.
        let outcast = (shape.nodes >= 3 && !changes_members).then_some(outcast);
        Self { shape, timing, workloads, faults, changes_members, outcast }
    }
}

fn changes_members(kinds: &[&Kind]) -> bool {
    kinds.iter().any(|kind| kind.name == workloads::MEMBERS)
}

impl Shape {
    fn draw(chance: &mut Chance) -> Self {
        Self {
            nodes: pick(chance, &[1, 2, 3, 3, 3, 3, 4, 5]),
            shards: pick(chance, &[1, 3]),
            is_secure: chance.coin(),
            segment_bytes: pick(chance, &[64 << 10, 64 << 10, 1 << 20]),
            journal_bytes: pick(chance, &[0, 1 << 20, 1 << 20, 4 << 20]),
            replicator_messages: pick(chance, &[16, 4096]),
        }
    }

    /// What all nodes have in common. Tiny limits make rare paths common.
    pub fn settings(&self) -> Settings {
        let mut settings = Settings::default();
        settings.node.shards = Some(self.shards);
        settings.log.segment_bytes_max = ByteSize(self.segment_bytes);
        settings.log.journal_bytes = ByteSize(self.journal_bytes);
        settings.replicator.queue_messages_max = self.replicator_messages;
        settings.shutdown.grace = Duration::from_secs(2);
        settings
    }
}

fn draw_timing(chance: &mut Chance) -> Timing {
    Timing {
        latency_max: Duration::from_micros(pick(chance, &[100, 1_000, 10_000])),
        sync_max: Duration::from_micros(pick(chance, &[200, 2_000, 20_000])),
        switch_one_in: pick(chance, &[0, 50, 5]),
        stall_one_in: pick(chance, &[0, 20_000, 1_000]),
        datagram_loss_one_in: pick(chance, &[0, 20]),
        split_one_in: pick(chance, &[0, 10]),
        ..Timing::default()
    }
}

/// About half of the kinds are left out, so that the others happen often enough to meet.
fn draw_faults(chance: &mut Chance, at_founding: bool) -> Vec<Fault> {
    let mut kinds: Vec<_> = FaultKind::ALL.into_iter().filter(|_| chance.coin()).collect();
    kinds.push(pick(chance, &FaultKind::CRASHES));
    let crashes: Vec<_> =
        kinds.iter().copied().filter(|it| FaultKind::CRASHES.contains(it)).collect();
    let early = if at_founding { chance.below(4) } else { 0 };
    let draw = |number| {
        let is_aimed = number < early || chance.coin();
        let (steps_max, lasts_max) = (pick(chance, &[6, 20, 60]), pick(chance, &[100, 1500, 6000]));
        Fault {
            number,
            at: if number < early {
                Duration::ZERO
            } else {
                FIRST_FAULT + up_to(chance, FAULTS_FOR)
            },
            kind: pick(chance, if is_aimed { &crashes } else { &kinds }),
            disk_step: is_aimed.then(|| 1 + chance.below(steps_max) as u32),
            lasts: up_to(chance, Duration::from_millis(lasts_max)),
            seed: chance.next_u64(),
        }
    };
    (0..early + 8).map(draw).collect()
}
