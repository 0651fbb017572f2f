//! The benchmark's cases. Each combines a kind of load with a record size, and becomes one row of the report.

use super::steady::{SteadyLoadOptions, TIMESTAMP_BYTES};
use duramen_model::FIRST_TOPIC;

/// A workload that can be selected on the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum BenchWorkload {
    /// One producer with one record in flight
    P1Sync,
    /// 64 producers, each with its own connection and one record in flight
    P64Sync,
    /// One producer with several batches in flight
    P1Pipe,
    /// One consumer that reads the whole log in large responses
    CatchUp,
    /// Latency from sending a record to its arrival at a consumer that follows the log
    Tail,
    /// One producer sending batches of 1, 10, 100 and 1000 records of 100 bytes, to measure the leader's cost per
    /// record. Runs only when selected explicitly
    LeaderCost,
    /// Records sent at a fixed --rate, with latency measured from the scheduled send time to arrival at a consumer.
    /// Runs only when selected explicitly
    Steady,
}

impl BenchWorkload {
    /// Whether the load can be spread over several partitions.
    pub fn supports_partitions(self) -> bool {
        !matches!(self, Self::CatchUp | Self::Tail)
    }
}

/// A kind of load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BenchTrafficPattern {
    /// Producers that wait for each record's acknowledgement.
    LockStep { connections: usize, unary: bool },
    /// A producer that sends whole batches, and keeps up to `outstanding` of them in flight.
    Pipelined { batch_records: usize, outstanding: usize },
    /// A consumer that reads stored records.
    CatchUp { message_bytes: usize },
    /// A producer and a tailing consumer, one record at a time.
    Tail,
    /// Producers that send at a fixed rate, and a consumer.
    Steady(SteadyLoadOptions),
}

/// One benchmark case, which is one row of the report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BenchCase {
    pub name: String,
    pub load: BenchTrafficPattern,
    pub record_bytes: usize,
    pub partitions: u32,
}

impl BenchCase {
    /// Returns the topic that this case uses.
    pub fn topic(&self) -> String {
        match self.partitions {
            1 => FIRST_TOPIC.into(),
            partitions => format!("bench-{partitions}"),
        }
    }

    /// Returns a copy of this case that uses the given number of partitions.
    pub fn with_partitions(&self, partitions: u32) -> Self {
        let name = match partitions {
            1 => self.name.clone(),
            _ => format!("{}, {partitions} partitions", self.name),
        };
        Self { name, partitions, ..*self }
    }

    /// Returns the cases that the arguments select.
    pub fn of(
        modes: &[BenchWorkload],
        size: Option<u32>,
        unary: bool,
        connections: u32,
        rate: u32,
    ) -> Vec<Self> {
        let all = [
            BenchWorkload::P1Sync,
            BenchWorkload::P64Sync,
            BenchWorkload::P1Pipe,
            BenchWorkload::CatchUp,
            BenchWorkload::Tail,
        ];
        let modes = if modes.is_empty() { &all[..] } else { modes };
        let sizes = size.map_or_else(|| vec![100, 1024], |size| vec![size as usize]);
        let mut cases = Vec::new();
        for mode in modes {
            // This mode uses a single record size, because it varies the batch size instead.
            let sizes = if *mode == BenchWorkload::LeaderCost { &[100][..] } else { &sizes };
            for bytes in sizes {
                cases.extend(Self::of_mode(*mode, *bytes, unary, connections as usize, rate));
            }
        }
        cases
    }

    fn of_mode(
        mode: BenchWorkload,
        record_bytes: usize,
        unary: bool,
        connections: usize,
        rate: u32,
    ) -> Vec<Self> {
        let case = |name: String, load| Self { name, load, record_bytes, partitions: 1 };
        let lock_step = |connections| {
            let forms = if unary { &[false, true][..] } else { &[false] };
            let forms = forms.iter().map(move |unary| {
                let form = if *unary { "unary" } else { "stream" };
                let load = BenchTrafficPattern::LockStep { connections, unary: *unary };
                case(format!("p{connections}-sync {form} {record_bytes} B"), load)
            });
            forms.collect()
        };
        match mode {
            BenchWorkload::P1Sync => lock_step(1),
            BenchWorkload::P64Sync => lock_step(connections),
            BenchWorkload::P1Pipe => {
                let row = |(batch_records, outstanding)| {
                    let name =
                        format!("p1-pipe {batch_records} x {record_bytes} B, {outstanding} out");
                    case(name, BenchTrafficPattern::Pipelined { batch_records, outstanding })
                };
                // Large records are also measured in batches of 64, which is 64 KiB for records of 1 KiB.
                let small = (record_bytes >= 512).then_some((64, 8));
                small.into_iter().chain([(1000, 4)]).map(row).collect()
            }
            BenchWorkload::CatchUp => [64 << 10, 256 << 10]
                .map(|message_bytes: usize| {
                    let name = format!("catch-up {record_bytes} B, {} KiB", message_bytes >> 10);
                    case(name, BenchTrafficPattern::CatchUp { message_bytes })
                })
                .into(),
            BenchWorkload::LeaderCost => [1, 10, 100, 1000]
                .map(|batch_records: usize| {
                    let outstanding = 8;
                    let name = format!("leader-cost {batch_records} x {record_bytes} B");
                    case(name, BenchTrafficPattern::Pipelined { batch_records, outstanding })
                })
                .into(),
            BenchWorkload::Tail => {
                vec![case(format!("tail {record_bytes} B"), BenchTrafficPattern::Tail)]
            }
            BenchWorkload::Steady => {
                let record_bytes = record_bytes.max(TIMESTAMP_BYTES);
                let name = format!("steady {rate}/s {record_bytes} B");
                vec![Self {
                    record_bytes,
                    ..case(
                        name,
                        BenchTrafficPattern::Steady(SteadyLoadOptions { rate, connections }),
                    )
                }]
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn naming_nothing_runs_every_mode_at_both_sizes() {
        let cases = BenchCase::of(&[], None, false, 64, 1);
        let names: Vec<_> = cases.iter().map(|case| case.name.as_str()).collect();
        assert_eq!(names.len(), 13);
        for name in
            ["p1-sync stream 100 B", "p64-sync stream 1024 B", "p1-pipe 1000 x 100 B, 4 out"]
        {
            assert!(names.contains(&name), "{name} is among {names:?}");
        }
    }

    #[test]
    fn the_cost_of_a_record_is_measured_once_for_each_size_of_batch() {
        let cases = BenchCase::of(&[BenchWorkload::LeaderCost], None, false, 64, 1);
        let names: Vec<_> = cases.iter().map(|case| case.name.as_str()).collect();
        let batches = [1, 10, 100, 1000].map(|records| format!("leader-cost {records} x 100 B"));
        assert_eq!(names, batches);
    }

    #[test]
    fn unary_rows_come_beside_the_stream_rows() {
        let cases = BenchCase::of(&[BenchWorkload::P64Sync], Some(100), true, 8, 1);
        let names: Vec<_> = cases.iter().map(|case| case.name.as_str()).collect();
        assert_eq!(names, ["p8-sync stream 100 B", "p8-sync unary 100 B"]);
    }
}
