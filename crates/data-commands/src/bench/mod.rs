//! `duramen bench`: measures a node against the network and disk baselines of the same machine.
//!
//! A single-threaded client puts load on a node in another process. With `--baseline`, each case is also run against a
//! bare tonic server without a log, and the same bytes are written to the disk without a server, all in the same run.
//! `--cluster 3` adds three replicating nodes, and `--guarded` adds nodes with certificates, tokens and a policy. On a
//! shared machine, only the ratios are meaningful.
//!
//! Start reading at `run_loads`. `case` defines the cases, and `compare` runs one.

mod case;
mod cluster;
mod compare;
mod connects;
mod disk_floor;
mod echo;
mod fixed;
mod keys;
mod load;
mod multi_partition;
mod partitions;
mod process;
mod queue;
mod recovery;
mod report;
mod route;
mod secured;
mod startup;
mod steady;
mod streams;

use case::{BenchCase, BenchWorkload};
use cluster::BenchCluster;
use duramen_client::ClientOptions;
use duramen_commands::support::exit::causes;
use duramen_commands::support::path::path;
use duramen_commands::support::secure::ClientArgs;
use duramen_commands::{Failure, FailureClass};
use process::{BenchServer, ServerAddressAndCredentials};
use secured::SecuredBenchNodes;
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
    /// Measure the time to create empty partitions and to start a node with them, and memory and disk usage per
    /// partition
    Partitions(partitions::PartitionsArgs),
    /// Compare a topic of fixed-length records with an ordinary topic: size, random reads and sequential reads
    Fixed(fixed::FixedLengthBenchArgs),
    /// Measure a table (a topic indexed by key): lookups, index memory and build time, and conditional writes
    Keys(keys::KeysArgs),
    /// Measure the work queue: the full enqueue, dequeue and acknowledge cycle, and the cost of a large backlog
    Queue(queue::QueueArgs),
    /// Run a gRPC server with the same messages but no log, as the reference for --baseline
    #[command(hide = true)]
    EchoServer,
}

#[derive(Debug, clap::Args)]
struct BenchLoadArgs {
    /// Workloads to run [default: all]
    #[arg(value_enum)]
    modes: Vec<BenchWorkload>,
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
    dir: PathBuf,
    /// Durability level of the node that the benchmark starts
    #[arg(long, default_value = "fsync")]
    durability: String,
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
    /// workloads `catch-up`, `tail` and `connect`
    #[arg(long, value_name = "COUNT,...", value_delimiter = ',', default_value = "1")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=5000), conflicts_with = "guarded")]
    partitions: Vec<u32>,
    /// Records per second for the steady workload
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    rate: u32,
    /// Start the nodes from this binary, to run the same workload against another version
    #[arg(long, value_name = "PATH", value_parser = path(), conflicts_with = "rpc_addr")]
    program: Option<PathBuf>,
    /// Measure only this record size, in bytes [default: 100 and 1024]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1_048_576))]
    size: Option<u32>,
    /// Also measure unary calls (one per record), in addition to streams
    #[arg(long)]
    unary: bool,
    /// Amount of data to read in the catch-up workload, in MiB
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    catch_up_mib: u32,
    /// Also run each workload against a gRPC server without a log, and write the same bytes directly to disk; print the
    /// ratio to each baseline
    #[arg(long)]
    baseline: bool,
    /// Also run each workload on a cluster of this many nodes, and print the ratio to the single node
    #[arg(long, value_name = "NODES", conflicts_with = "rpc_addr")]
    #[arg(value_parser = clap::value_parser!(u32).range(2..=7))]
    cluster: Option<u32>,
    /// Also run each workload on secured nodes: with a 1,000-line ACL policy and a token, with TLS certificates, and
    /// with both. Print the ratios to the unsecured node
    #[arg(long, conflicts_with_all = ["rpc_addr", "cluster"])]
    guarded: bool,
    /// Number of times to run each benchmark. The runs of the compared benchmarks are interleaved, and the median of
    /// each benchmark is reported
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
    runs: u32,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
}

impl BenchLoadArgs {
    fn cases(&self) -> Result<Vec<BenchCase>, BenchError> {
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
}

fn seconds(text: &str) -> Result<f64, String> {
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
    #[error("catch-up, tail and connect use one partition: run them without --partitions")]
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
    fn io(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> Self {
        move |source| Self::Io { what: what.into(), source }
    }
}

impl From<tonic::Status> for BenchError {
    fn from(status: tonic::Status) -> Self {
        Self::Refused { message: format!("{:?}: {}", status.code(), status.message()) }
    }
}

/// Runs the benchmark and prints its results. This function blocks, and must not be called inside a runtime.
///
/// # Errors
/// Fails on any [`BenchError`], in which case earlier results are lost.
pub fn run(args: Args) -> Result<(), Failure> {
    let client_options = args.loads.client.options()?;
    if args.loads.rpc_addr.is_none() && client_options != ClientOptions::default() {
        eprintln!(
            "note: certificates and tokens are only used with --rpc-addr; nodes started here have \
             neither"
        );
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(BenchError::io("cannot start the client's runtime"))?;
    runtime.block_on(async {
        match args.command {
            Some(BenchCommand::EchoServer) => echo::serve().await,
            Some(BenchCommand::Startup(args)) => startup::run(args).await,
            Some(BenchCommand::Recovery(args)) => recovery::run(args).await,
            Some(BenchCommand::Partitions(args)) => partitions::run(args).await,
            Some(BenchCommand::Fixed(args)) => fixed::run(args).await,
            Some(BenchCommand::Keys(args)) => keys::run(args).await,
            Some(BenchCommand::Queue(args)) => queue::run(args).await,
            None => run_loads(args.loads, client_options).await,
        }
    })?;
    Ok(())
}

async fn run_loads(loads: BenchLoadArgs, client_options: ClientOptions) -> Result<(), BenchError> {
    let cases = loads.cases()?;
    if let Some(program) = &loads.program {
        process::NODE_PROGRAM.get_or_init(|| program.clone());
    }
    let target = match &loads.rpc_addr {
        Some(addr) => {
            let ClientOptions { tls, token, .. } = client_options;
            BenchServer::attached(
                ServerAddressAndCredentials { addr: addr.clone(), tls, token },
                loads.pid,
            )
        }
        None => BenchServer::start(&loads.dir, &loads.durability).await?,
    };
    let echo = if loads.baseline { Some(BenchServer::start_echo().await?) } else { None };
    let cluster = match loads.cluster {
        Some(count) => Some(BenchCluster::start(&loads.dir, count, &loads.durability).await?),
        None => None,
    };
    let guarded = if loads.guarded {
        Some(SecuredBenchNodes::start(&loads.dir, &loads.durability).await?)
    } else {
        None
    };
    let plan = compare::BenchSettings {
        window: load::MeasurementWindow {
            warmup: Duration::from_secs_f64(loads.warmup),
            measured: Duration::from_secs_f64(loads.seconds),
        },
        catch_up_bytes: u64::from(loads.catch_up_mib) << 20,
        disk_baseline_dir: loads.dir.clone(),
    };
    let mut rows: Vec<report::BenchReportRow> =
        cases.iter().cloned().map(report::BenchReportRow::new).collect();
    for run in 1..=loads.runs {
        for row in &mut rows {
            if !loads.json {
                eprintln!("run {run}/{}: {}", loads.runs, row.case.name);
            }
            row.runs.push(match &guarded {
                None => compare::run(&row.case, &plan, &target, echo.as_ref()).await?,
                Some(guarded) => {
                    let turn = run as usize;
                    compare::run_with_secured_nodes(
                        &row.case,
                        &plan,
                        &target,
                        echo.as_ref(),
                        guarded,
                        turn,
                    )
                    .await?
                }
            });
            if let (Some(cluster), Some(run)) = (&cluster, row.runs.last_mut()) {
                let nodes = cluster.leader_first().await?;
                run.cluster = Some(compare::measure(&row.case, &plan, &nodes).await?);
            }
        }
    }
    if loads.json {
        report::print_json(&rows)
    } else {
        report::print_table(&rows)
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
