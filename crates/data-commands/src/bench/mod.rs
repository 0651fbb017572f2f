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
mod guarded;
mod keys;
mod load;
mod partitions;
mod process;
mod queue;
mod recovery;
mod report;
mod route;
mod spread;
mod startup;
mod steady;

use case::{BenchCase, Mode};
use cluster::Cluster;
use duramen_client::ClientOptions;
use duramen_commands::support::exit::causes;
use duramen_commands::support::path::path;
use duramen_commands::support::secure::ClientArgs;
use duramen_commands::{Failure, FailureClass};
use guarded::SecuredBenchNodes;
use process::{BenchServer, ServerAccess};
use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

/// Arguments of `duramen bench`.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Args {
    #[command(subcommand)]
    special: Option<BenchCommand>,
    #[command(flatten)]
    loads: BenchLoadArgs,
}

#[derive(Debug, clap::Subcommand)]
enum BenchCommand {
    /// Time from an empty directory to the first durable acknowledgement; idle memory and disk
    Startup(startup::StartupArgs),
    /// Time to the first read after a kill -9 of a node with much data
    Recovery(recovery::RecoveryArgs),
    /// Time to create empty partitions, and to start a node with them; memory and disk of each
    Partitions(partitions::PartitionsArgs),
    /// A topic of fixed-length records beside an ordinary one: size, random and sequential reads
    Fixed(fixed::FixedArgs),
    /// A table: reads among many keys, the memory and build of its index, conditional writes
    Keys(keys::KeysArgs),
    /// The work queue: messages through the full cycle, and what many waiting messages cost
    Queue(queue::QueueArgs),
    /// A bare gRPC server with the same messages and no log: the floor of --baseline
    #[command(hide = true)]
    EchoServer,
}

#[derive(Debug, clap::Args)]
struct BenchLoadArgs {
    /// The loads to run [default: all]
    #[arg(value_enum)]
    modes: Vec<Mode>,
    /// Load the node at this address instead of starting one
    #[arg(long, value_name = "HOST:PORT")]
    rpc_addr: Option<String>,
    /// The process to measure when --rpc-addr is given
    #[arg(long, requires = "rpc_addr")]
    pid: Option<u32>,
    /// How the node of --rpc-addr is reached
    #[command(flatten)]
    client: ClientArgs,
    /// Where to create the temporary data directory; this file system is measured
    #[arg(long, default_value = ".", value_parser = path())]
    dir: PathBuf,
    /// Durability of the node that is started
    #[arg(long, default_value = "fsync")]
    durability: String,
    /// Seconds to measure each row
    #[arg(long, default_value_t = 2.0, value_parser = seconds)]
    seconds: f64,
    /// Seconds to run each row before measuring
    #[arg(long, default_value_t = 0.5, value_parser = seconds)]
    warmup: f64,
    /// Connections of the p64 rows, and most of the steady rows
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=4096))]
    connections: u32,
    /// Spread the records over this many partitions; each number gives its own rows. Not for
    /// catch-up, tail and connect
    #[arg(long, value_name = "COUNT,...", value_delimiter = ',', default_value = "1")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=5000), conflicts_with = "guarded")]
    partitions: Vec<u32>,
    /// Records a second of the steady rows
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    rate: u32,
    /// Start the nodes from this program instead, to put the same load on another version
    #[arg(long, value_name = "PATH", value_parser = path(), conflicts_with = "rpc_addr")]
    program: Option<PathBuf>,
    /// Measure only this record size, in bytes [default: 100 and 1024]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1_048_576))]
    size: Option<u32>,
    /// Also measure one call per record, not only streams
    #[arg(long)]
    unary: bool,
    /// MiB to read in a catch-up row
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    catch_up_mib: u32,
    /// Also run each load against a gRPC server without a log, and write the same bytes to the bare
    /// disk; print the ratio to each
    #[arg(long)]
    baseline: bool,
    /// Also run each load on a cluster of this many nodes, and print the ratio to the single node
    #[arg(long, value_name = "NODES", conflicts_with = "rpc_addr")]
    #[arg(value_parser = clap::value_parser!(u32).range(2..=7))]
    cluster: Option<u32>,
    /// Also run each load on nodes with a policy of 1,000 lines and a token, with certificates, and
    /// with both; print the ratios to the plain node
    #[arg(long, conflicts_with_all = ["rpc_addr", "cluster"])]
    guarded: bool,
    /// Runs of every row, interleaved; the median counts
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
        let usual = [Mode::P1Sync, Mode::P64Sync, Mode::P1Pipe];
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
    #[error("the {what} did not become ready: {why}")]
    NotReady {
        /// The kind of process.
        what: &'static str,
        /// The reason.
        why: String,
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
    Broken {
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
    let reached = args.loads.client.options()?;
    if args.loads.rpc_addr.is_none() && reached != ClientOptions::default() {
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
        match args.special {
            Some(BenchCommand::EchoServer) => echo::serve().await,
            Some(BenchCommand::Startup(args)) => startup::run(args).await,
            Some(BenchCommand::Recovery(args)) => recovery::run(args).await,
            Some(BenchCommand::Partitions(args)) => partitions::run(args).await,
            Some(BenchCommand::Fixed(args)) => fixed::run(args).await,
            Some(BenchCommand::Keys(args)) => keys::run(args).await,
            Some(BenchCommand::Queue(args)) => queue::run(args).await,
            None => run_loads(args.loads, reached).await,
        }
    })?;
    Ok(())
}

async fn run_loads(loads: BenchLoadArgs, reached: ClientOptions) -> Result<(), BenchError> {
    let cases = loads.cases()?;
    if let Some(program) = &loads.program {
        process::NODE_PROGRAM.get_or_init(|| program.clone());
    }
    let target = match &loads.rpc_addr {
        Some(addr) => {
            let ClientOptions { tls, token, .. } = reached;
            BenchServer::attached(ServerAccess { addr: addr.clone(), tls, token }, loads.pid)
        }
        None => BenchServer::start(&loads.dir, &loads.durability).await?,
    };
    let echo = if loads.baseline { Some(BenchServer::start_echo().await?) } else { None };
    let cluster = match loads.cluster {
        Some(count) => Some(Cluster::start(&loads.dir, count, &loads.durability).await?),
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
        floor_dir: loads.dir.clone(),
    };
    let mut rows: Vec<report::Row> = cases.iter().cloned().map(report::Row::new).collect();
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
            BenchError::Refused { .. } | BenchError::Broken { .. } => FailureClass::Runtime,
        };
        Self { cause: causes(&error), ..Self::new(class, error.to_string()) }
    }
}
