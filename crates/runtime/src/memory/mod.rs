//! Sizes the node's memory budget, and divides it into pools. `docs/dev/adr/024-memory.md` gives the reasons.

mod limit;

use duramen_actors::replicator;
use duramen_hooks::knob;
use duramen_metadata::cluster::CLUSTER_NODES_MAX;
use duramen_metadata::cluster::view::SERVICES_POOL_PERCENT;
use duramen_model::memory::{MemoryBudget, MemoryPool};
use duramen_ops::settings::{ByteSize, Settings};

const MIB: usize = 1 << 20;
/// The default budget's share of the memory that the process may use. The rest is for what no pool counts, and for the
/// page cache.
const BUDGET_PERCENT: u64 = 60;
/// The memory that is assumed on a system that does not tell.
const ASSUMED_BYTES: u64 = 16 << 30;
/// By default, a node accepts one Kafka connection for each this many bytes of its budget.
const BUDGET_BYTES_PER_CONNECTION: usize = 256 << 10;
/// The bounds of the automatic `kafka.connections_max`.
pub const KAFKA_CONNECTIONS_MIN: usize = 1024;
const KAFKA_CONNECTIONS_MAX: usize = 16_384;
/// The bounds of the HTTP/2 window for another node. The upper one is the most that a sender keeps in flight.
pub const PEER_WINDOW_BYTES_MIN: usize = 4 * MIB;
const PEER_WINDOW_BYTES_MAX: usize = replicator::WINDOW_BYTES_MAX as usize;
/// Within those bounds, the window is the size of the pool for peers divided by this number, or 0.4% of the budget.
const PEER_WINDOW_DIVISOR: usize = 16;

/// Creates the pools of a node with these settings.
pub fn budget(settings: &Settings) -> MemoryBudget {
    let by_default = || default_budget(limit::of_process().unwrap_or(ASSUMED_BYTES));
    let mut pools = divide(settings.node.memory_bytes.unwrap_or_else(by_default));
    apply_explicit_limits(&mut pools, settings);
    pools
}

/// Returns `kafka.connections_max`. If that is 0, returns a limit that fits the budget, and a quarter of the open files.
pub fn kafka_connections_max(
    settings: &Settings,
    budget: &MemoryBudget,
    files_max: Option<usize>,
) -> u32 {
    let configured = settings.kafka.connections_max;
    if configured != 0 {
        return configured;
    }
    let budget_bytes: usize = budget.pools().iter().map(|(_, pool)| pool.bytes_max()).sum();
    let by_memory = budget_bytes / BUDGET_BYTES_PER_CONNECTION;
    let by_files = files_max.unwrap_or(usize::MAX) / 4;
    by_memory.min(by_files).clamp(KAFKA_CONNECTIONS_MIN, KAFKA_CONNECTIONS_MAX) as u32
}

/// Returns the number of bytes that another node may send on a stream before this node reads them.
pub fn peer_window_bytes(budget: &MemoryBudget) -> u32 {
    let share = budget.peers.bytes_max() / PEER_WINDOW_DIVISOR;
    share.clamp(PEER_WINDOW_BYTES_MIN, PEER_WINDOW_BYTES_MAX) as u32
}

fn default_budget(limit_bytes: u64) -> ByteSize {
    ByteSize(limit_bytes / 100 * BUDGET_PERCENT)
}

/// Gives each pool a percentage of the budget, up to the size from which more does not help. The queue gets the rest.
fn divide(budget: ByteSize) -> MemoryBudget {
    let mut left_bytes = budget.len();
    let mut share = |percent: usize, bytes_max: usize| {
        let bytes = (budget.len() / 100 * percent).min(bytes_max);
        left_bytes -= bytes;
        MemoryPool::new(bytes)
    };
    MemoryBudget {
        requests: share(12, 512 * MIB),
        responses: share(10, 128 * MIB),
        entries: share(14, 1024 * MIB),
        peers: share(6, 512 * MIB),
        caches: share(6, 256 * MIB),
        maintenance: share(6, 128 * MIB),
        indexes: share(22, Settings::default().tables.index_bytes_max.len()),
        producers: share(6, knob!("churn.producers-bytes", 2048 * MIB, [1 << 10, 3 << 10])),
        services: share(
            SERVICES_POOL_PERCENT,
            knob!("churn.services-bytes", usize::MAX, [32 << 10]),
        ),
        queue: MemoryPool::new(left_bytes),
    }
}

/// Makes room for each limit that the operator has changed, even beyond the budget. A value that equals its default
/// does not count, because the sample configuration spells out all defaults.
fn apply_explicit_limits(pools: &mut MemoryBudget, settings: &Settings) {
    let defaults = Settings::default();
    let enlarge = |pool: &mut MemoryPool, factor: usize, limit: fn(&Settings) -> ByteSize| {
        if limit(settings) != limit(&defaults) {
            let needed_bytes = limit(settings).len().saturating_mul(factor);
            *pool = MemoryPool::new(needed_bytes.max(pool.bytes_max()));
        }
    };
    enlarge(&mut pools.requests, 1, |it| it.admission.incoming_bytes_max);
    enlarge(&mut pools.requests, 2, |it| it.kafka.request_bytes_max);
    // One partition's appends get at most a quarter of their pool.
    enlarge(&mut pools.entries, 4, |it| it.admission.bytes_max);
    enlarge(&mut pools.peers, CLUSTER_NODES_MAX, |it| it.replicator.queue_bytes_max);
    if settings.tables.index_bytes_max != defaults.tables.index_bytes_max {
        pools.indexes = MemoryPool::new(settings.tables.index_bytes_max.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_budget_widens_the_window_for_peers() {
        let window_mib = |budget| peer_window_bytes(&divide(ByteSize(budget))) >> 20;
        assert_eq!([128 << 20, 1 << 30, 2 << 30, 1 << 40].map(window_mib), [4, 4, 7, 16]);
    }

    #[test]
    fn the_pools_add_up_to_the_budget() {
        for budget in [16 << 20, 1 << 30, 1 << 40].map(ByteSize) {
            let sizes = divide(budget).pools().map(|(_, pool)| pool.bytes_max());
            assert_eq!(sizes.iter().sum::<usize>(), budget.len());
        }
    }

    #[test]
    fn a_machine_of_8_gib_keeps_the_default_limits() {
        let pools = divide(default_budget(8 << 30));
        let defaults = Settings::default();
        assert_eq!(pools.indexes.bytes_max(), defaults.tables.index_bytes_max.len());
        assert!(pools.entries.bytes_max() >= 4 * defaults.admission.bytes_max.len());
    }

    #[test]
    fn the_default_of_kafka_connections_follows_memory_and_files() {
        let limit = |settings: &Settings, memory_bytes: u64, files_max: usize| {
            kafka_connections_max(settings, &divide(default_budget(memory_bytes)), Some(files_max))
        };
        let mut settings = Settings::default();
        assert_eq!(limit(&settings, 8 << 30, 65_536), 16_384);
        assert_eq!(limit(&settings, 8 << 30, 8_192), 2_048);
        assert_eq!(limit(&settings, 256 << 20, 65_536), 1_024);
        settings.kafka.connections_max = 16_384;
        assert_eq!(limit(&settings, 256 << 20, 1_024), 16_384);
    }

    #[test]
    fn a_small_budget_lowers_only_the_limits_that_are_at_their_defaults() {
        let mut settings = Settings::default();
        settings.node.memory_bytes = Some(ByteSize(100 << 20));
        assert_eq!(budget(&settings).indexes.bytes_max(), 22 * MIB);
        settings.tables.index_bytes_max = ByteSize(64 << 20);
        settings.admission.bytes_max = ByteSize(32 << 20);
        assert_eq!(budget(&settings).indexes.bytes_max(), 64 * MIB);
        assert_eq!(budget(&settings).entries.bytes_max(), 128 * MIB);
    }
}
