//! Fuzz targets, with one function for each kind of input that comes from a disk, the network or a user. `fuzz/` runs
//! them with coverage guidance. `replay` runs them in the unit tests, on the stored corpus and mutations of it.
//! `docs/dev/tests.md` has the guide.
//!
//! A target checks more than the absence of panics. Accepted input must be the same when it
//! is written and read again, the same bytes must always give the same result, and memory
//! must stay within the target's limit. A target panics if one of these does not hold.

mod backup;
mod batch;
mod catalogue;
mod certificate;
mod cold;
mod disk;
mod files;
mod forwarded;
mod frame;
mod http;
mod input;
mod journal;
mod kafka;
mod log;
mod manifest;
mod pattern;
mod peer;
mod policy;
mod records;
mod schemas;
mod scram;
mod settings;
mod token;
mod transactions;

#[cfg(test)]
mod replay;
#[cfg(test)]
mod tests;

/// A fuzz target for one kind of input.
#[derive(Debug, Clone, Copy)]
pub struct Target {
    /// The target's name, which is also the name of its directory in `fuzz/corpus`.
    pub name: &'static str,
    /// Runs the code under test on one fuzz input, and checks the result.
    ///
    /// # Panics
    /// Panics if a check fails.
    pub run: fn(&[u8]),
    /// Returns the seed inputs, most of which are valid.
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// The memory that the target may use on an empty input, in bytes.
    pub memory_bytes: usize,
    /// The additional memory that is allowed per byte of input, in bytes.
    pub memory_per_byte: usize,
}

impl Target {
    /// Returns the memory limit for an input of the given size, in bytes.
    pub const fn memory_bytes_max(&self, input_bytes: usize) -> usize {
        self.memory_bytes + self.memory_per_byte * input_bytes
    }
}

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

/// All fuzz targets.
pub const TARGETS: &[Target] = &[
    Target {
        name: "batch",
        run: batch::run,
        seeds: batch::seeds,
        // The memory limit allows for the largest decompressed batch that the target accepts, and for its decoded
        // records. The batch counts twice, because its buffer doubles as it grows.
        memory_bytes: 8 * MIB,
        memory_per_byte: 0,
    },
    Target {
        name: "frame",
        run: frame::run,
        seeds: frame::seeds,
        memory_bytes: 4 * KIB,
        memory_per_byte: 2,
    },
    Target {
        name: "index",
        run: log::index,
        seeds: log::index_seeds,
        memory_bytes: 4 * MIB,
        memory_per_byte: 64,
    },
    Target {
        name: "recovery",
        run: log::recovery,
        seeds: log::recovery_seeds,
        memory_bytes: 4 * MIB,
        memory_per_byte: 64,
    },
    Target {
        name: "store",
        run: log::store,
        seeds: log::store_seeds,
        memory_bytes: 4 * MIB,
        memory_per_byte: 64,
    },
    Target {
        name: "cold",
        run: cold::run,
        seeds: cold::seeds,
        memory_bytes: 256 * KIB,
        memory_per_byte: 64,
    },
    Target {
        name: "catalogue",
        run: catalogue::run,
        seeds: catalogue::seeds,
        memory_bytes: 64 * KIB,
        memory_per_byte: 512,
    },
    Target {
        name: "backup",
        run: backup::run,
        seeds: backup::seeds,
        memory_bytes: 64 * KIB,
        memory_per_byte: 512,
    },
    Target {
        name: "placement",
        run: catalogue::placement,
        seeds: catalogue::placement_seeds,
        memory_bytes: 4 * MIB,
        memory_per_byte: 4 * KIB,
    },
    Target {
        name: "peer",
        run: peer::run,
        seeds: peer::seeds,
        memory_bytes: 16 * KIB,
        memory_per_byte: 512,
    },
    Target {
        name: "files",
        run: files::run,
        seeds: files::seeds,
        memory_bytes: 16 * KIB,
        memory_per_byte: 256,
    },
    Target {
        name: "input",
        run: input::run,
        seeds: input::seeds,
        // The limit per byte is high because each record of a CSV file repeats the column names, and the target keeps
        // all records.
        memory_bytes: MIB,
        memory_per_byte: 4 * KIB,
    },
    Target {
        name: "http",
        run: http::run,
        seeds: http::seeds,
        memory_bytes: 64 * KIB,
        memory_per_byte: 256,
    },
    Target {
        name: "kafka",
        run: kafka::run,
        seeds: kafka::seeds,
        // The fixed limit covers the metrics, and the buffer that is reserved for a large request. The limit per byte
        // is high because a list item takes a few bytes in a request, but many times that in memory.
        memory_bytes: 512 * KIB,
        memory_per_byte: 2 * KIB,
    },
    Target {
        name: "manifest",
        run: manifest::run,
        seeds: manifest::seeds,
        // The memory limit allows for YAML aliases.
        memory_bytes: 64 * MIB,
        memory_per_byte: 4 * KIB,
    },
    Target {
        name: "settings",
        run: settings::run,
        seeds: settings::seeds,
        // The memory limit allows for YAML aliases, which the parser may expand to as many as 500,000 YAML nodes.
        memory_bytes: 64 * MIB,
        memory_per_byte: 4 * KIB,
    },
    Target {
        name: "policy",
        run: policy::run,
        seeds: policy::seeds,
        memory_bytes: 4 * MIB,
        memory_per_byte: 4 * KIB,
    },
    Target {
        name: "model",
        run: policy::model,
        seeds: policy::model_seeds,
        memory_bytes: 4 * MIB,
        memory_per_byte: 4 * KIB,
    },
    Target {
        name: "records",
        run: records::run,
        seeds: records::seeds,
        memory_bytes: MIB,
        memory_per_byte: 4 * KIB,
    },
    Target {
        name: "journal",
        run: journal::run,
        seeds: journal::seeds,
        memory_bytes: 4 * MIB,
        memory_per_byte: 64,
    },
    Target {
        name: "token",
        run: token::run,
        seeds: token::seeds,
        memory_bytes: 64 * KIB,
        memory_per_byte: 64,
    },
    Target {
        name: "scram",
        run: scram::run,
        seeds: scram::seeds,
        memory_bytes: 8 * KIB,
        memory_per_byte: 64,
    },
    Target {
        name: "transactions",
        run: transactions::run,
        seeds: transactions::seeds,
        memory_bytes: 8 * KIB,
        memory_per_byte: 64,
    },
    Target {
        name: "pattern",
        run: pattern::run,
        seeds: pattern::seeds,
        // The memory limit allows for all the compiled representations of a regular expression of the maximum size.
        memory_bytes: 4 * MIB,
        memory_per_byte: 4 * KIB,
    },
    Target {
        name: "certificate",
        run: certificate::run,
        seeds: certificate::seeds,
        memory_bytes: 64 * KIB,
        memory_per_byte: 512,
    },
    Target {
        name: "forwarded",
        run: forwarded::run,
        seeds: forwarded::seeds,
        memory_bytes: 128 * KIB,
        memory_per_byte: 64,
    },
    Target {
        name: "schemas",
        run: schemas::run,
        seeds: schemas::seeds,
        // The memory limit allows for an Avro datum of 128 MiB, plus 32 MiB of JSON in a buffer that grows by doubling.
        memory_bytes: 256 * MIB,
        memory_per_byte: 0,
    },
];

/// Returns the target with the given name.
pub fn target(name: &str) -> Option<&'static Target> {
    TARGETS.iter().find(|target| target.name == name)
}

/// Uses the first byte of a fuzz input to choose one of `kinds` cases. Returns that case and the remaining bytes, or
/// `None` if the input is empty.
fn choice(bytes: &[u8], kinds: u8) -> Option<(u8, &[u8])> {
    bytes.split_first().map(|(kind, rest)| (kind % kinds, rest))
}

/// Builds an input that `choice` decodes as the given kind.
fn of_kind(kind: u8, bytes: impl AsRef<[u8]>) -> Vec<u8> {
    [&[kind], bytes.as_ref()].concat()
}
