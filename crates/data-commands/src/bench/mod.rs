//! `duramen bench`: measures a node. A single-threaded client puts load on a node in another process.
//!
//! Start reading at `run_loads`. `case` defines the cases, and `measure` runs one. The public items are also used by
//! the developers' benchmarks in `benches/node`.

pub mod case;
pub mod load;
pub mod measure;
mod multi_partition;
pub mod process;
mod recovery;
pub mod report;
pub mod route;
mod startup;
mod steady;
mod streams;

use case::{BenchCase, BenchWorkload};
use duramen_client::{ClientError, ClientOptions};
use duramen_commands::support::exit::causes;
use duramen_commands::support::path::path;
use duramen_commands::support::secure::ClientArgs;
use duramen_commands::{Failure, FailureClass, block_on};
use measure::BenchSettings;
use process::{BenchServer, ServerAddressAndCredentials};
use report::BenchReportRow;
use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

/// Arguments of `duramen bench`.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Args {
    #[command(subcommand)]
    command: Option<BenchCommand>,
    #[command(flatten)]
    loads: BenchLoadArgs,
}

#[derive(Debug, clap::Subcommand)]
enum BenchCommand {
    /// Measure the time from an empty directory to the first durable acknowledgement, and idle memory and disk usage
    Startup(startup::StartupArgs),
    /// Measure the time to the first read after a kill -9 of a node with a large log
    Recovery(recovery::RecoveryArgs),
}

/// The arguments that select the workloads and the node.
#[derive(Debug, clap::Args)]
pub struct BenchLoadArgs {
    /// Workloads to run [default: all]
    #[arg(value_enum)]
    pub modes: Vec<BenchWorkload>,
    /// Benchmark the running node at this address instead of starting one
    #[arg(long, value_name = "HOST:PORT")]
    rpc_addr: Option<String>,
    /// ID of the process to measure when --rpc-addr is given
    #[arg(long, requires = "rpc_addr")]
    pid: Option<u32>,
    /// Connection options for the node at --rpc-addr
    #[command(flatten)]
    client: ClientArgs,
    /// Parent directory for the temporary data directory; its file system is the one measured
    #[arg(long, default_value = ".", value_parser = path())]
    pub dir: PathBuf,
    /// Durability level of the node that the benchmark starts
    #[arg(long, default_value = "fsync")]
    pub durability: String,
    /// Measurement time for each row of the results, in seconds
    #[arg(long, default_value_t = 2.0, value_parser = seconds)]
    seconds: f64,
    /// Warm-up time before each row is measured, in seconds
    #[arg(long, default_value_t = 0.5, value_parser = seconds)]
    warmup: f64,
    /// Number of connections for the `p64-sync` workload, and the maximum number for the `steady` workload
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=4096))]
    connections: u32,
    /// Numbers of partitions to spread the records over; each number is measured separately. Not available for the
    /// workloads `catch-up` and `tail`
    #[arg(long, value_name = "COUNT,...", value_delimiter = ',', default_value = "1")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=5000))]
    partitions: Vec<u32>,
    /// Records per second for the steady workload
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    rate: u32,
    /// Measure only this record size, in bytes [default: 100 and 1024]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1_048_576))]
    size: Option<u32>,
    /// Also measure unary calls (one per record), in addition to streams
    #[arg(long)]
    unary: bool,
    /// Amount of data to read in the catch-up workload, in MiB
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    catch_up_mib: u32,
    /// Number of times to run each benchmark. The runs of the compared benchmarks are interleaved, and the median of
    /// each benchmark is reported
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub runs: u32,
    /// Print JSON instead of a table
    #[arg(long)]
    pub json: bool,
}

impl BenchLoadArgs {
    /// Returns the cases that the arguments select.
    pub fn cases(&self) -> Result<Vec<BenchCase>, BenchError> {
        let is_spread = self.partitions != [1];
        if is_spread && !self.modes.iter().all(|mode| mode.supports_partitions()) {
            return Err(BenchError::OnePartition);
        }
        let usual = [BenchWorkload::P1Sync, BenchWorkload::P64Sync, BenchWorkload::P1Pipe];
        let modes = if is_spread && self.modes.is_empty() { &usual[..] } else { &self.modes };
        let cases = BenchCase::of(modes, self.size, self.unary, self.connections, self.rate);
        Ok(cases
            .iter()
            .flat_map(|case| self.partitions.iter().map(|n| case.with_partitions(*n)))
            .collect())
    }

    pub fn settings(&self) -> BenchSettings {
        BenchSettings {
            window: load::MeasurementWindow {
                warmup: Duration::from_secs_f64(self.warmup),
                measured: Duration::from_secs_f64(self.seconds),
            },
            catch_up_bytes: u64::from(self.catch_up_mib) << 20,
        }
    }

    /// Attaches to the node at `--rpc-addr`, or starts one.
    pub async fn target(&self) -> Result<BenchServer, Failure> {
        let options = self.client.options()?;
        if let Some(addr) = self.rpc_addr.clone() {
            let ClientOptions { tls, token, .. } = options;
            let access = ServerAddressAndCredentials { addr, tls, token };
            return Ok(BenchServer::attached(access, self.pid));
        }
        if options != ClientOptions::default() {
            eprintln!(
                "note: certificates and tokens are only used with --rpc-addr; nodes started here \
                 have neither"
            );
        }
        Ok(BenchServer::start(&self.dir, &self.durability).await?)
    }

    /// Tells the user which case is about to run, unless the output is JSON.
    pub fn announce(&self, run: u32, case: &str) {
        if !self.json {
            eprintln!("run {run}/{}: {case}", self.runs);
        }
    }
}

/// Parses an argument that is a time in seconds.
pub fn seconds(text: &str) -> Result<f64, String> {
    let seconds: f64 = text.parse().map_err(|_| "not a number".to_owned())?;
    if (0.01..=3600.0).contains(&seconds) {
        Ok(seconds)
    } else {
        Err("must be between 0.01 and 3600".into())
    }
}

/// An error that stops a benchmark.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    /// A file or process could not be used.
    #[error("{what}")]
    Io {
        /// The operation that failed.
        what: String,
        /// The system's error.
        source: std::io::Error,
    },
    /// The process to be measured did not start.
    #[error("the {what} did not become ready: {reason}")]
    NotReady {
        /// The kind of process.
        what: &'static str,
        /// The reason.
        reason: String,
    },
    /// The node cannot be reached.
    #[error("cannot reach {addr}")]
    Connect {
        /// The node's address.
        addr: String,
        /// The underlying error.
        source: Box<dyn Error + Send + Sync>,
    },
    /// A single-partition load was requested together with several partitions.
    #[error("catch-up and tail use one partition: run them without --partitions")]
    OnePartition,
    /// The node refused a call.
    #[error("the node refused: {message}")]
    Refused {
        /// The node's message.
        message: String,
    },
    /// The node violated a guarantee, which matters more than any measurement.
    #[error("the node broke a guarantee: {what}")]
    GuaranteeViolated {
        /// The guarantee, and how it was violated.
        what: String,
    },
}

impl BenchError {
    /// Returns a function that wraps the error of the operation `what`.
    pub fn io(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> Self {
        move |source| Self::Io { what: what.into(), source }
    }
}

impl From<tonic::Status> for BenchError {
    fn from(status: tonic::Status) -> Self {
        Self::Refused { message: format!("{:?}: {}", status.code(), status.message()) }
    }
}

impl From<ClientError> for BenchError {
    fn from(error: ClientError) -> Self {
        Self::Refused { message: error.to_string() }
    }
}

/// Runs the benchmark and prints its results. This function blocks, and must not be called inside a runtime.
///
/// # Errors
/// Fails on any [`BenchError`], in which case earlier results are lost.
pub fn run(args: Args) -> Result<(), Failure> {
    block_on(async {
        match args.command {
            Some(BenchCommand::Startup(args)) => Ok(startup::run(args).await?),
            Some(BenchCommand::Recovery(args)) => Ok(recovery::run(args).await?),
            None => run_loads(&args.loads).await,
        }
    })
}

async fn run_loads(loads: &BenchLoadArgs) -> Result<(), Failure> {
    let cases = loads.cases()?;
    let target = loads.target().await?;
    let settings = loads.settings();
    let mut rows: Vec<_> = cases.iter().map(BenchReportRow::of).collect();
    for run in 1..=loads.runs {
        for (case, row) in cases.iter().zip(&mut rows) {
            loads.announce(run, &case.name);
            row.runs.push(measure::run_case(case, &settings, &[&target]).await?);
        }
    }
    if loads.json {
        println!("{:#}", rows.iter().map(BenchReportRow::json).collect::<serde_json::Value>());
    } else {
        report::print_table(&rows, BenchReportRow::columns);
    }
    Ok(())
}

impl From<BenchError> for Failure {
    fn from(error: BenchError) -> Self {
        let class = match &error {
            BenchError::Io { .. } => FailureClass::Io,
            BenchError::OnePartition => FailureClass::BadInput,
            BenchError::NotReady { .. } | BenchError::Connect { .. } => FailureClass::Unavailable,
            BenchError::Refused { .. } | BenchError::GuaranteeViolated { .. } => {
                FailureClass::Runtime
            }
        };
        Self { cause: causes(&error), ..Self::new(class, error.to_string()) }
    }
}
