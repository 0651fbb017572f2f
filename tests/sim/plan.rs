//! What a seed stands for. It is drawn before the run, so that dropping one part leaves the others as they are.

use crate::faults::{Aim, Fault, FaultKind};
use crate::operator::OperatorPlan;
use crate::options::Options;
use crate::workloads::{self, Kind};
use duramen::ops::settings::{ByteSize, Settings};
use duramen::testing::Chance;
use duramen_sim::LatencyAndFaultConfig;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

/// For how many seconds new faults begin, and how many. Short seeds try more shapes for the same processor time.
const LENGTHS: [(u64, u64); 4] = [(3, 3), (3, 5), (6, 5), (15, 8)];
/// An earlier fault, unless it is aimed, would find no node.
const FIRST_FAULT: Duration = Duration::from_millis(1);

/// As many as a node's first start has.
const RENAMES_MAX: u64 = 8;

/// The cluster at its start.
#[derive(Debug, Clone, Copy)]
pub struct Shape {
    pub nodes: usize,
    pub shards: u32,
    /// With TLS and access control.
    pub is_secure: bool,
    /// If so, faults begin with the founding. Otherwise they wait until the workloads are prepared.
    pub changes_members: bool,
    /// For tiering.
    pub has_store: bool,
    segment_bytes: u64,
    journal_bytes: u64,
    replicator_messages: u32,
}

pub struct Plan {
    pub shape: Shape,
    pub timing: LatencyAndFaultConfig,
    /// Each with a seed of its own.
    pub workloads: Vec<(&'static Kind, u64)>,
    pub faults: Vec<Fault>,
    pub operator: OperatorPlan,
    /// The node that stays cut off while the others must make progress.
    pub outcast: Option<usize>,
}

pub fn pick<T: Copy>(chance: &mut Chance, choices: &[T]) -> T {
    choices[chance.below(choices.len() as u64) as usize]
}

pub fn up_to(chance: &mut Chance, max: Duration) -> Duration {
    Duration::from_millis(chance.below(max.as_millis() as u64 + 1))
}

/// Returns a generator that depends only on the seed and the name, so that drawing from it changes no other choice.
pub fn chance_for(seed: u64, name: &str) -> Chance {
    let mut hasher = DefaultHasher::new();
    (seed, name).hash(&mut hasher);
    Chance::new(hasher.finish())
}

impl Plan {
    pub fn draw(seed: u64, options: &Options) -> Self {
        // The kernel draws from `seed` itself.
        let chance = &mut Chance::new(!seed);
        let (shape, workloads) = draw_workloads(chance, options);
        let changes_members = workloads::changes_members(&workloads);
        let shape = Shape { changes_members, ..shape };
        let mut faults = draw_faults(chance, changes_members, &options.faults);
        // The cluster promises to survive damage only while it has two other replicas.
        let mut may_decay = shape.nodes >= 3 && !changes_members;
        faults.retain(|it| it.kind != FaultKind::Decay || std::mem::take(&mut may_decay));
        let operator = OperatorPlan::draw(seed, &shape, &workloads, options);
        if operator.is_fault_free {
            faults.clear();
        }
        let timing = draw_timing(chance);
        let outcast = 1 + chance.below(shape.nodes as u64) as usize;
        let is_kept = |part: &str| !options.without.iter().any(|dropped| dropped == part);
        faults.retain(|fault| is_kept(&fault.number.to_string()));
        let seeded = workloads.into_iter().map(|kind| (kind, chance.next_u64()));
        let workloads = seeded.filter(|(kind, _)| is_kept(kind.name)).collect();
        // While members change, a group may have fewer than three voters, and need each of them.
        let outcast = (shape.nodes >= 3 && !changes_members).then_some(outcast);
        Self { shape, timing, workloads, faults, operator, outcast }
    }

    /// Returns the names by which `--without` drops the parts of this plan.
    pub fn parts(&self) -> Vec<String> {
        let mut parts: Vec<_> = self.faults.iter().rev().map(|it| it.number.to_string()).collect();
        parts.extend(self.operator.parts());
        parts.extend(self.workloads.iter().map(|(kind, _)| kind.name.to_owned()));
        parts.push(crate::knobs::ALL_KNOBS.to_owned());
        parts
    }
}

/// Two or three workloads, with the wanted ones, and a cluster that suits them.
fn draw_workloads(chance: &mut Chance, options: &Options) -> (Shape, Vec<&'static Kind>) {
    let wanted = options.workload.as_deref().unwrap_or("");
    loop {
        let mut shape = Shape::draw(chance);
        let mut count = pick(chance, &[2, 3]);
        let is_wanted = |kind: &&Kind| wanted.split(',').any(|name| name == kind.name);
        let (mut drawn, mut others): (Vec<&Kind>, Vec<&Kind>) =
            workloads::ALL.iter().partition(is_wanted);
        if options.is_alone {
            count = drawn.len();
            shape.nodes = 3;
            shape.is_secure = false;
            shape.has_store = true;
            // The workload `access` needs TLS.
            shape.is_secure = !drawn.iter().all(|kind| (kind.fits)(&shape));
        }
        shape.nodes = options.nodes.unwrap_or(shape.nodes);
        others.retain(|kind| (kind.fits)(&shape));
        while drawn.len() < count {
            drawn.push(others.swap_remove(chance.below(others.len() as u64) as usize));
        }
        if drawn.iter().all(|kind| (kind.fits)(&shape)) && workloads::can_meet(&drawn) {
            return (shape, drawn);
        }
    }
}

impl Shape {
    /// Without TLS or a store.
    pub fn plain(nodes: usize) -> Self {
        let segment_bytes = 1 << 20;
        let journal_bytes = 4 << 20;
        Self {
            nodes,
            shards: 1,
            is_secure: false,
            changes_members: false,
            has_store: false,
            segment_bytes,
            journal_bytes,
            replicator_messages: 4096,
        }
    }

    fn draw(chance: &mut Chance) -> Self {
        Self {
            nodes: pick(chance, &[1, 2, 3, 3, 3, 3, 4, 5]),
            shards: pick(chance, &[1, 3]),
            is_secure: chance.coin(),
            changes_members: false,
            has_store: chance.coin(),
            segment_bytes: pick(chance, &[64 << 10, 64 << 10, 1 << 20]),
            journal_bytes: pick(chance, &[0, 1 << 20, 1 << 20, 4 << 20]),
            replicator_messages: pick(chance, &[16, 4096]),
        }
    }

    /// What all nodes have in common. Tiny limits make rare paths common.
    pub fn settings(&self) -> Settings {
        let mut settings = Settings::default();
        settings.node.shards = Some(self.shards);
        settings.node.ballast_bytes = ByteSize(64 << 10);
        settings.log.segment_bytes_max = ByteSize(self.segment_bytes);
        settings.log.journal_bytes = ByteSize(self.journal_bytes);
        settings.replicator.queue_messages_max = self.replicator_messages;
        settings.kafka.group_session_timeout = Duration::from_secs(2);
        settings.shutdown.grace = Duration::from_secs(2);
        settings
    }
}

fn draw_timing(chance: &mut Chance) -> LatencyAndFaultConfig {
    LatencyAndFaultConfig {
        latency_max: Duration::from_micros(pick(chance, &[100, 1_000, 10_000])),
        sync_max: Duration::from_micros(pick(chance, &[200, 2_000, 20_000])),
        switch_one_in: pick(chance, &[0, 50, 5]),
        stall_one_in: pick(chance, &[0, 20_000, 1_000]),
        datagram_loss_one_in: pick(chance, &[0, 20]),
        split_one_in: pick(chance, &[0, 10]),
        ..LatencyAndFaultConfig::default()
    }
}

/// Unless kinds are `wanted`, about half of them are left out, so that the others happen often enough to meet.
fn draw_faults(chance: &mut Chance, at_founding: bool, wanted: &[FaultKind]) -> Vec<Fault> {
    let mut kinds = wanted.to_vec();
    if kinds.is_empty() {
        kinds.extend(FaultKind::ALL.into_iter().filter(|_| chance.coin()));
        kinds.push(pick(chance, &FaultKind::CRASHES));
    }
    let crashes: Vec<_> =
        kinds.iter().copied().filter(|it| FaultKind::CRASHES.contains(it)).collect();
    let (seconds, count) = pick(chance, &LENGTHS);
    let early = if at_founding && !crashes.is_empty() { chance.below(4) } else { 0 };
    let draw = |number| {
        let is_aimed = !crashes.is_empty() && (number < early || chance.coin());
        let steps_max = pick(chance, &[6, 20, 60]);
        let lasts_max = pick(chance, &[100, 1500, 6000]);
        Fault {
            number,
            at: if number < early {
                Duration::ZERO
            } else {
                FIRST_FAULT + up_to(chance, Duration::from_secs(seconds))
            },
            kind: pick(chance, if is_aimed { &crashes } else { &kinds }),
            aim: is_aimed.then(|| {
                if chance.coin() {
                    Aim::AtSyncOrRename(1 + chance.below(steps_max) as u32)
                } else {
                    Aim::AfterRename(1 + chance.below(RENAMES_MAX) as u32)
                }
            }),
            lasts: up_to(chance, Duration::from_millis(lasts_max)),
            seed: chance.next_u64(),
        }
    };
    (0..early + count).map(draw).collect()
}
