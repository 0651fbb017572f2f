//! Runs each case against a node, and directly afterwards against what the node is compared with, so that all are
//! measured under similar conditions.

use crate::cluster::BenchCluster;
use crate::connects::{self, ConnectLoad};
use crate::disk_floor::{self, DiskFlushBaseline, FilePreallocationMode};
use crate::echo::EchoServer;
use crate::secured::{BenchSecurityMode, SecuredBenchNodes};
use duramen_commands::Failure;
use duramen_data_commands::bench::case::{BenchCase, BenchTrafficPattern};
use duramen_data_commands::bench::load::LoadGeneratorStats;
use duramen_data_commands::bench::measure::{self, BenchSettings, Measurement};
use duramen_data_commands::bench::process::BenchServer;
use duramen_data_commands::bench::report::BenchReportRow;
use duramen_data_commands::bench::{BenchError, BenchLoadArgs};
use duramen_model::FIRST_TOPIC;
use std::borrow::Borrow;
use std::path::Path;

/// The arguments of `duramen bench`, and those that add comparisons.
#[derive(Debug, clap::Args)]
pub struct CompareArgs {
    #[command(flatten)]
    pub loads: BenchLoadArgs,
    /// Instead of the workloads, measure clients that connect, send one request and disconnect, and their effect on
    /// another client
    #[arg(long, conflicts_with_all = ["modes", "partitions"])]
    connect: bool,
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
    #[arg(long, conflicts_with_all = ["rpc_addr", "cluster", "partitions"])]
    guarded: bool,
}

/// The load of one row of the report.
#[derive(Debug)]
pub enum Case {
    Workload(BenchCase),
    Connect(ConnectLoad),
}

/// The result of a case on one node, or on one cluster.
#[derive(Debug)]
pub struct CaseResult {
    pub measurement: Measurement,
    /// The number of clients that connected and disconnected beside the measured one.
    pub visits: Option<u64>,
}

/// The results of one run of one case.
#[derive(Debug)]
pub struct ComparedRun {
    pub node: CaseResult,
    pub baselines: Baselines,
    pub cluster: Option<Measurement>,
    pub secured: Vec<(BenchSecurityMode, CaseResult)>,
}

/// What the network and the disk achieve without a node.
#[derive(Debug, Default)]
pub struct Baselines {
    pub echo: Option<LoadGeneratorStats>,
    pub disk: Vec<(FilePreallocationMode, DiskFlushBaseline)>,
    /// Whether each record took one call and one flush, so that their latencies can be subtracted from the node's.
    pub is_single_producer: bool,
}

impl Borrow<Measurement> for ComparedRun {
    fn borrow(&self) -> &Measurement {
        &self.node.measurement
    }
}

pub type Row = BenchReportRow<ComparedRun>;

/// The cases, and the row of each in the same order.
#[derive(Debug)]
pub struct Report {
    pub cases: Vec<Case>,
    pub rows: Vec<Row>,
}

pub async fn run(args: &CompareArgs) -> Result<Report, Failure> {
    let loads = &args.loads;
    let cases: Vec<Case> = if args.connect {
        ConnectLoad::ALL.map(Case::Connect).into()
    } else {
        loads.cases()?.into_iter().map(Case::Workload).collect()
    };
    let mut rows: Vec<Row> = cases.iter().map(Case::empty_row).collect();
    let servers = Servers::start(args).await?;
    let settings = loads.settings();
    for turn in 1..=loads.runs {
        for (case, row) in cases.iter().zip(&mut rows) {
            loads.announce(turn, &row.name);
            row.runs.push(servers.run(case, &settings, &loads.dir, turn as usize).await?);
        }
    }
    Ok(Report { cases, rows })
}

impl Case {
    /// Returns the traffic pattern of a workload of `duramen bench`.
    pub fn pattern(&self) -> Option<BenchTrafficPattern> {
        match self {
            Self::Workload(case) => Some(case.load),
            Self::Connect(_) => None,
        }
    }

    fn empty_row(&self) -> Row {
        match self {
            Self::Workload(case) => Row::of(case),
            Self::Connect(load) => Row {
                name: load.name(),
                record_bytes: connects::RECORD_BYTES,
                partitions: 1,
                runs: Vec::new(),
            },
        }
    }

    async fn run(
        &self,
        settings: &BenchSettings,
        nodes: &[&BenchServer],
    ) -> Result<CaseResult, BenchError> {
        let mut visits = None;
        let measurement = match self {
            Self::Workload(case) => measure::run_case(case, settings, nodes).await?,
            Self::Connect(load) => {
                let load = async {
                    let (sample, others) = load.run(&nodes[0].access, settings.window).await?;
                    visits = others;
                    Ok(sample)
                };
                measure::run_load(nodes, FIRST_TOPIC, load).await?
            }
        };
        Ok(CaseResult { measurement, visits })
    }

    async fn run_baselines(
        &self,
        settings: &BenchSettings,
        echo: &EchoServer,
        dir: &Path,
        node: &Measurement,
    ) -> Result<Baselines, BenchError> {
        let echo = match self {
            Self::Workload(case) => echo.measure(case, settings, &node.sample).await?,
            Self::Connect(load) => Some(load.run(&echo.access, settings.window).await?.0),
        };
        let mut disk = Vec::new();
        if let Some(bytes_per_flush) = node.resource_usage[0].bytes_per_flush {
            let bytes = (bytes_per_flush as usize).max(1);
            let time = settings.window.measured / 2;
            for mode in FilePreallocationMode::ALL {
                disk.push((mode, disk_floor::measure(dir, mode, bytes, time)?));
            }
        }
        let is_single_producer =
            matches!(self.pattern(), Some(BenchTrafficPattern::LockStep { connections: 1, .. }));
        Ok(Baselines { echo, disk, is_single_producer })
    }
}

/// The node, and the servers that it is compared with.
struct Servers {
    node: BenchServer,
    echo: Option<EchoServer>,
    cluster: Option<BenchCluster>,
    secured: Option<SecuredBenchNodes>,
}

impl Servers {
    async fn start(args: &CompareArgs) -> Result<Self, Failure> {
        let BenchLoadArgs { dir, durability, .. } = &args.loads;
        let node = args.loads.target().await?;
        let echo = args.baseline.then(EchoServer::start).transpose()?;
        let cluster = match args.cluster {
            Some(count) => Some(BenchCluster::start(dir, count, durability).await?),
            None => None,
        };
        let secured = if args.guarded {
            Some(SecuredBenchNodes::start(dir, durability).await?)
        } else {
            None
        };
        Ok(Self { node, echo, cluster, secured })
    }

    /// Runs a case against all servers. Each measurement affects the disk's performance in the next one, so the order
    /// of the plain and the secured nodes rotates with the repetition number `turn` to avoid bias.
    async fn run(
        &self,
        case: &Case,
        settings: &BenchSettings,
        dir: &Path,
        turn: usize,
    ) -> Result<ComparedRun, BenchError> {
        let secured_nodes = self.secured.as_ref().map_or(&[][..], |secured| &secured.nodes);
        let mut plain = None;
        let mut baselines = Baselines::default();
        let mut secured = Vec::new();
        let places = secured_nodes.len() + 1;
        for step in 0..places {
            if let Some((mode, node)) = secured_nodes.get((turn + step) % places) {
                secured.push((*mode, case.run(settings, &[node]).await?));
                continue;
            }
            let result = plain.insert(case.run(settings, &[&self.node]).await?);
            if let Some(echo) = &self.echo {
                baselines = case.run_baselines(settings, echo, dir, &result.measurement).await?;
            }
        }
        let cluster = match &self.cluster {
            Some(cluster) => {
                Some(case.run(settings, &cluster.leader_first().await?).await?.measurement)
            }
            None => None,
        };
        let node = plain.expect("the rotation includes the plain node");
        Ok(ComparedRun { node, baselines, cluster, secured })
    }
}
