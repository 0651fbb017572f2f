//! The developers' benchmarks of whole nodes. `just bench --help` lists them, and `docs/dev/benchmarks.md` has results.
//!
//! They build on the load generators of `duramen bench`. Without a subcommand, `compare` runs its workloads against a
//! node and against what that node is compared with. On a shared machine, only the ratios are meaningful.

mod cluster;
mod compare;
mod connects;
mod disk_floor;
mod echo;
mod fixed;
mod keys;
mod partitions;
mod queue;
mod report;
mod secured;
#[cfg(test)]
mod tests;

use clap::Parser;
use duramen_commands::support::path::path;
use duramen_commands::{Failure, FailureClass, block_on};
use duramen_data_commands::bench::process::{NODE_PROGRAM, own_program};
use std::path::PathBuf;
use std::process::ExitCode;

#[derive(Debug, Parser)]
#[command(about = "Benchmarks of whole nodes, for duramen's developers", long_about = None)]
#[command(args_conflicts_with_subcommands = true)]
struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// Start the nodes from this binary [default: the `duramen` that Cargo has built with the same profile]
    #[arg(long, global = true, value_name = "PATH", value_parser = path())]
    program: Option<PathBuf>,
    #[command(flatten)]
    compare: compare::CompareArgs,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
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

fn main() -> ExitCode {
    match block_on(run(Args::parse())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("{failure}");
            ExitCode::from(failure.class.code())
        }
    }
}

async fn run(args: Args) -> Result<(), Failure> {
    if !matches!(args.command, Some(Command::EchoServer)) {
        select_program(args.program)?;
    }
    match args.command {
        Some(Command::Partitions(args)) => partitions::run(args).await?,
        Some(Command::Fixed(args)) => fixed::run(args).await?,
        Some(Command::Keys(args)) => keys::run(args).await?,
        Some(Command::Queue(args)) => queue::run(args).await?,
        Some(Command::EchoServer) => echo::serve().await?,
        None => {
            let results = compare::run(&args.compare).await?;
            if args.compare.loads.json {
                println!("{:#}", report::json(&results));
            } else {
                report::print_tables(&results);
            }
        }
    }
    Ok(())
}

/// Selects the binary that nodes are started from. Cargo puts the default one above the directory of examples.
fn select_program(given: Option<PathBuf>) -> Result<(), Failure> {
    let program = given.unwrap_or(own_program()?.with_file_name("../duramen"));
    if !program.is_file() {
        let error = format!("there is no program {}", program.display());
        return Err(Failure::new(FailureClass::BadInput, error)
            .advice("build it with `cargo build --release`, or name another with --program"));
    }
    NODE_PROGRAM.get_or_init(|| program);
    Ok(())
}
