//! What a seed stands for. It is drawn before the run, so that dropping one part leaves the others as they are.

use crate::availability::{LastingFault, LastingFaultKind};
use crate::clocks::{CLOCKS, WrongClocks};
use crate::drills::Drill;
use crate::faults::aimed::PointFault;
use crate::faults::{self, Fault, FaultKind};
use crate::layout::Layout;
use crate::operator::{MOVES, OperatorPlan};
use crate::options::Options;
use crate::recovery::RecoveryPlan;
use crate::slow_links::{SLOW_LINKS, SlowLinks};
use crate::unequal_settings::{UNEQUAL_SETTINGS, UnequalSettings};
use crate::workloads::{self, Kind, churn};
use duramen::testing::Chance;
use duramen_ops::settings::{ByteSize, Settings};
use duramen_sim::LatencyAndFaultConfig;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

/// The names by which `--without` drops the lasting fault, the drill, and the zones and disk sizes.
const LASTING: &str = "lasting";
const DRILL: &str = "drill";
const LAYOUT: &str = "layout";
/// Clusters of at least this size have zones and unequal disks.
const LARGE_NODES_MIN: usize = 4;
const FAULTS_BEFORE_LASTING: Duration = Duration::from_secs(3);
const WORKLOADS_WITH_LASTING: usize = 2;

/// The cluster at its start.
#[derive(Debug, Clone, Copy)]
pub struct Shape {
    pub nodes: usize,
    pub layout: Layout,
    pub shards: u32,
    /// With TLS and access control.
    pub is_secure: bool,
    /// If so, faults begin with the founding. Otherwise they wait until the workloads are prepared.
    pub changes_members: bool,
    /// No fault may hit while the operator acts, so workloads must not inject their own.
    pub is_fault_free: bool,
    /// For tiering.
    pub has_store: bool,
    /// The default for new topics and namespaces.
    pub replication_factor: u32,
    pub unequal_settings: Option<UnequalSettings>,
    /// Whether `access.stale_after` has its default, instead of a shorter time that makes the seed cheaper.
    pub has_default_stale_after: bool,
    has_small_ballast: bool,
    /// Shortens the timers of the journal, the background check and the detection of stalled disks.
    has_short_timers: bool,
    segment_age: Option<Duration>,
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
    pub point_faults: Vec<PointFault>,
    /// Begins after all of `faults` and the operator's actions have ended.
    pub lasting: Option<LastingFault>,
    pub operator: OperatorPlan,
    pub wrong_clocks: Option<WrongClocks>,
    pub slow_links: Option<SlowLinks>,
    /// Follows the checks of the workloads.
    pub drill: Option<Drill>,
    /// Replaces the workloads, faults and actions.
    pub recovery: Option<RecoveryPlan>,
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
        if let Some(recovery) = RecoveryPlan::draw(seed, options) {
            return Self::with_recovery(recovery, seed, chance, options);
        }
        if churn::is_drawn(seed, options) {
            return Self::with_churn(seed, chance, options);
        }
        let (shape, mut workloads) = draw_workloads(chance, options);
        let changes_members = workloads::changes_members(&workloads);
        let mut shape = Shape { changes_members, ..shape };
        let mut faults = faults::draw(chance, changes_members, &options.faults);
        let tests_tiering = workloads.iter().any(|kind| kind.name == workloads::TIERING);
        if tests_tiering && options.faults.is_empty() && chance.coin() {
            faults.push(faults::draw_store_fault(chance, faults.len() as u64));
        }
        let tests_records = workloads.iter().any(|kind| kind.name == workloads::RECORDS);
        let decay_chance = &mut chance_for(seed, "decay");
        if tests_records && options.faults.is_empty() && decay_chance.below(3) != 0 {
            faults.push(faults::draw_decay(decay_chance, faults.len() as u64));
        }
        // The cluster promises to survive damage only while it has two other replicas.
        let mut may_decay = shape.nodes >= 3 && !changes_members;
        faults.retain(|it| it.kind != FaultKind::Decay || std::mem::take(&mut may_decay));
        let operator = OperatorPlan::draw(seed, &shape, &workloads, options);
        let mut point_faults = PointFault::draw_all(seed, options);
        let mut lasting = LastingFault::draw(seed, &shape, &workloads, options);
        let mut timing = draw_timing(chance);
        if operator.is_fault_free {
            shape.is_fault_free = true;
            faults.clear();
            point_faults.clear();
            timing.stall_one_in = 0;
            timing.datagram_loss_one_in = 0;
        }
        if lasting.is_some() {
            // These seeds spend their CPU time on the lasting fault.
            faults.retain(|fault| fault.at + fault.lasts < FAULTS_BEFORE_LASTING);
            let wanted = options.workload.as_ref().map_or(0, |list| list.split(',').count());
            workloads.truncate(wanted.max(WORKLOADS_WITH_LASTING));
        }
        match lasting.map(|fault| fault.kind) {
            Some(LastingFaultKind::TwoNodesLost) => shape.replication_factor = 5,
            Some(LastingFaultKind::ControllerLink) => shape.is_secure = true,
            Some(LastingFaultKind::FullDisk | LastingFaultKind::FullCluster) => {
                shape.has_small_ballast = false
            }
            _ => {}
        }
        let is_kept = |part: &str| options.keeps(part);
        faults.retain(|fault| is_kept(&fault.number.to_string()));
        point_faults.retain(|aimed| is_kept(&aimed.fault.number.to_string()));
        if shape.nodes >= LARGE_NODES_MIN && is_kept(LAYOUT) {
            let chance = &mut chance_for(seed, LAYOUT);
            // In uneven zones, the controller may have only three voters.
            let loses_two = lasting.is_some_and(|it| it.kind == LastingFaultKind::TwoNodesLost);
            let is_even = chance.coin() || loses_two;
            shape.layout = Layout::draw(chance, shape.nodes, is_even);
        }
        shape.unequal_settings =
            UnequalSettings::draw(seed, shape.nodes).filter(|_| is_kept(UNEQUAL_SETTINGS));
        shape.has_default_stale_after = chance_for(seed, "stale-after").below(4) == 0;
        let drill = options.drill.or_else(|| Drill::draw(&mut chance_for(seed, DRILL), &shape));
        let drill = drill.filter(|_| is_kept(DRILL));
        let drill = drill.filter(|drill| *drill != Drill::Maintenance || is_kept(MOVES));
        lasting.take_if(|_| !is_kept(LASTING));
        let seeded = workloads.into_iter().map(|kind| (kind, chance.next_u64()));
        let workloads = seeded.filter(|(kind, _)| is_kept(kind.name)).collect();
        let wrong_clocks = WrongClocks::draw(seed, &shape).filter(|_| is_kept(CLOCKS));
        Self {
            shape,
            timing,
            workloads,
            faults,
            point_faults,
            lasting,
            operator,
            wrong_clocks,
            slow_links: SlowLinks::draw(seed, shape.nodes).filter(|_| is_kept(SLOW_LINKS)),
            drill,
            recovery: None,
        }
    }

    /// The plan has no wrong clocks, which could become a majority.
    fn with_recovery(
        recovery: RecoveryPlan,
        seed: u64,
        chance: &mut Chance,
        options: &Options,
    ) -> Self {
        let nodes = recovery.nodes;
        let unequal_settings =
            UnequalSettings::draw(seed, nodes).filter(|_| options.keeps(UNEQUAL_SETTINGS));
        Self {
            shape: Shape {
                nodes,
                layout: recovery.layout(),
                unequal_settings,
                has_store: true,
                ..Shape::draw(chance)
            },
            timing: draw_timing(chance),
            workloads: Vec::new(),
            faults: Vec::new(),
            point_faults: Vec::new(),
            lasting: None,
            operator: OperatorPlan::default(),
            wrong_clocks: None,
            slow_links: SlowLinks::draw(seed, nodes).filter(|_| options.keeps(SLOW_LINKS)),
            drill: None,
            recovery: Some(recovery),
        }
    }

    /// The plan has none of the other clients, which assume that they are never rejected and that nothing expires.
    fn with_churn(seed: u64, chance: &mut Chance, options: &Options) -> Self {
        let is_kept = |fault: &Fault| options.keeps(&fault.number.to_string());
        let mut faults = faults::draw(chance, false, &options.faults);
        // A clock's jump can delay an expiry by a minute, and damage may cost a replica its producer table.
        faults.retain(|it| {
            is_kept(it) && ![FaultKind::ClockJump, FaultKind::Decay].contains(&it.kind)
        });
        let mut point_faults = PointFault::draw_all(seed, options);
        point_faults.retain(|aimed| is_kept(&aimed.fault));
        Self {
            shape: Shape { nodes: 3, is_secure: false, has_store: false, ..Shape::draw(chance) },
            timing: draw_timing(chance),
            workloads: vec![(&churn::KIND, chance.next_u64())],
            faults,
            point_faults,
            lasting: None,
            operator: OperatorPlan::default(),
            wrong_clocks: None,
            slow_links: None,
            drill: None,
            recovery: None,
        }
    }

    /// Returns whether the seed has none of the parts that take the most CPU time.
    pub fn is_cheap(&self) -> bool {
        let has_backups = self.workloads.iter().any(|(kind, _)| kind.name == workloads::BACKUPS);
        !has_backups
            && self.lasting.is_none()
            && self.drill.is_none()
            && self.shape.nodes < LARGE_NODES_MIN
    }

    /// Returns the names by which `--without` drops the parts of this plan.
    pub fn parts(&self) -> Vec<String> {
        let mut parts: Vec<_> = self.faults.iter().rev().map(|it| it.number.to_string()).collect();
        parts.extend(self.point_faults.iter().map(|aimed| aimed.fault.number.to_string()));
        parts.extend(self.lasting.map(|_| LASTING.to_owned()));
        parts.extend(self.drill.map(|_| DRILL.to_owned()));
        parts.extend(
            (self.shape.layout.has_shared_zones() && self.recovery.is_none())
                .then(|| LAYOUT.to_owned()),
        );
        parts.extend(self.shape.unequal_settings.map(|_| UNEQUAL_SETTINGS.to_owned()));
        parts.extend(self.wrong_clocks.map(|_| CLOCKS.to_owned()));
        parts.extend(self.slow_links.map(|_| SLOW_LINKS.to_owned()));
        parts.extend(self.operator.parts());
        parts.extend(self.recovery.iter().flat_map(RecoveryPlan::parts));
        parts.extend(self.workloads.iter().map(|(kind, _)| kind.name.to_owned()));
        parts.push(crate::knobs::ALL_KNOBS.to_owned());
        parts
    }
}

/// One to three workloads, with the wanted ones, and a cluster that suits them.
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
        if let Some(lasting) = options.lasting {
            shape.nodes = shape.nodes.max(lasting.nodes_min());
            shape.has_store |= lasting == LastingFaultKind::StoreOutage;
            others.retain(|kind| kind.name != workloads::MEMBERS);
        }
        if options.drill.is_some() {
            shape.nodes = shape.nodes.max(Drill::NODES_MIN);
        }
        shape.nodes = options.nodes.unwrap_or(shape.nodes);
        // Large clusters spend their CPU time on nodes instead of workloads.
        match shape.nodes {
            ..LARGE_NODES_MIN => {}
            LARGE_NODES_MIN => count -= 1,
            _ => count = 1,
        }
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
            layout: Layout::default(),
            shards: 1,
            is_secure: false,
            changes_members: false,
            is_fault_free: false,
            has_store: false,
            replication_factor: 3,
            unequal_settings: None,
            has_default_stale_after: false,
            has_small_ballast: true,
            has_short_timers: false,
            segment_age: None,
            segment_bytes,
            journal_bytes,
            replicator_messages: 4096,
        }
    }

    fn draw(chance: &mut Chance) -> Self {
        let sizes: &[usize] =
            if chance.below(4) == 0 { &[4, 4, 4, 5, 5, 6, 7] } else { &[1, 2, 3, 3, 3, 3] };
        Self {
            nodes: pick(chance, sizes),
            layout: Layout::default(),
            shards: pick(chance, &[1, 3]),
            is_secure: chance.coin(),
            changes_members: false,
            is_fault_free: false,
            has_store: chance.coin(),
            replication_factor: 3,
            unequal_settings: None,
            has_default_stale_after: false,
            has_small_ballast: chance.coin(),
            has_short_timers: chance.below(3) == 0,
            segment_age: (chance.below(3) == 0)
                .then(|| Duration::from_secs(pick(chance, &[1, 2, 5]))),
            segment_bytes: pick(chance, &[64 << 10, 64 << 10, 1 << 20]),
            journal_bytes: pick(chance, &[0, 1 << 20, 1 << 20, 4 << 20]),
            replicator_messages: pick(chance, &[16, 4096]),
        }
    }

    /// What all nodes have in common. Tiny limits make rare paths common.
    pub fn settings(&self) -> Settings {
        let mut settings = Settings::default();
        settings.node.shards = Some(self.shards);
        settings.cluster.replication_factor = self.replication_factor;
        if self.has_small_ballast {
            settings.node.ballast_bytes = ByteSize(64 << 10);
        }
        if self.has_short_timers {
            settings.log.journal_age_max = Duration::from_secs(3);
            settings.check.interval = Some(Duration::from_secs(10));
            settings.cluster.disk_stall_after = Duration::from_secs(2);
        }
        settings.log.segment_age_max = self.segment_age;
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
