//! The course of one seed: founding, faults under load, healing in two steps, and the final checks.

use crate::cluster::Cluster;
use crate::node::{self, Port};
use crate::options::Options;
use crate::plan::{Plan, up_to};
use crate::story::{self, LogFilter};
use crate::workloads::{Step, Workload};
use crate::{faults, rights};
use duramen::testing::Chance;
use duramen_sim::Machine;
use futures_util::future::join_all;
use std::io::Write;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

/// How long progress may take once a majority is healed, and once everything is.
const MAJORITY_PATIENCE: Duration = Duration::from_secs(60);
const PATIENCE: Duration = Duration::from_secs(120);
const START_GAP_MAX: Duration = Duration::from_millis(600);

/// Counted at the end, to show that rare paths were taken.
pub const METRICS: [&str; 4] = [
    "duramen_journal_replayed_entries_total",
    "duramen_journal_reused_files_total",
    "duramen_log_retention_removed_segments_total",
    "duramen_producer_duplicates_total",
];

/// Returns whether all rules held.
pub fn play(seed: u64, options: &Options) -> bool {
    std::panic::set_hook(Box::new(|panic| story::broken("nothing panics", panic)));
    let plan = Plan::draw(seed, options);
    let names: Vec<_> = plan.workloads.iter().map(|(kind, _)| kind.name).collect();
    story::say(format!("seed {seed}: {names:?}, {:?}, {:?}", plan.shape, plan.timing));
    duramen_sim::set_timing(plan.timing);
    if plan.shape.is_secure {
        rights::secure();
    }
    let level = options.log.unwrap_or(slog::Level::Warning);
    let cluster =
        Rc::new(Cluster::new(plan.shape, LogFilter { level, from_seconds: options.from_seconds }));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let broken = async {
            while !story::is_broken() {
                sleep(Duration::from_millis(250)).await;
            }
        };
        tokio::select! {
            () = run(&plan, &cluster, Chance::new(seed)) => {}
            () = broken => {}
        }
    });
    story::print_counters();
    !story::is_broken()
}

async fn run(plan: &Plan, cluster: &Rc<Cluster>, mut chance: Chance) {
    let create = |(kind, seed): &(&crate::workloads::Kind, u64)| {
        (kind.create)(Rc::clone(cluster), Chance::new(*seed))
    };
    let workloads: Vec<Box<dyn Workload>> = plan.workloads.iter().map(create).collect();
    let all = async |step: fn(&dyn Workload) -> Step<'_>| {
        join_all(workloads.iter().map(|workload| step(&**workload))).await;
    };
    let prepare = async {
        for _ in 0..plan.shape.nodes {
            cluster.add(|_| {});
            sleep(up_to(&mut chance, START_GAP_MAX)).await;
        }
        all(|workload| workload.prepare()).await;
    };
    let (prepared, is_prepared) = tokio::sync::watch::channel(false);
    let until_prepared = async || drop(is_prepared.clone().wait_for(|it| *it).await);
    let load = async {
        prepare.await;
        if !plan.changes_members {
            cluster.until_whole().await;
        }
        story::say("the load begins");
        prepared.send_replace(true);
        all(|workload| workload.load()).await;
        std::future::pending::<()>().await;
    };
    let trial = async {
        if !plan.changes_members {
            within(cluster, PATIENCE, "a new cluster serves", until_prepared()).await;
        }
        faults::inject(cluster, &plan.faults).await;
        if let Some(node) = plan.outcast {
            story::say(format!("all is healed, but n{node} is cut off"));
            faults::isolate(cluster, node, true);
            let progress = all(|workload| workload.progress());
            within(cluster, MAJORITY_PATIENCE, "a majority makes progress", progress).await;
            faults::isolate(cluster, node, false);
        }
        story::say("all is healed");
        let progress = async {
            until_prepared().await;
            all(|workload| workload.progress()).await;
        };
        within(cluster, PATIENCE, "a healed cluster makes progress", progress).await;
    };
    // The faults come first, so that they can aim at the founding.
    tokio::select! { biased; () = trial => {}, () = load => {} }
    story::say("the load has ended");
    within(cluster, PATIENCE, "a healed cluster becomes whole", cluster.until_whole()).await;
    within(cluster, PATIENCE, "everything can be read", all(|workload| workload.check())).await;
    cluster.nodes().into_iter().for_each(check_crash_reports);
    if !plan.shape.is_secure {
        cluster.nodes().into_iter().for_each(count_metrics);
    }
}

/// Never returns if the time is over.
async fn within<T>(
    cluster: &Cluster,
    patience: Duration,
    rule: &str,
    work: impl Future<Output = T>,
) -> T {
    let alarm = async {
        sleep(patience).await;
        story::broken(rule, format!("not within {patience:?}; waiting for {}", cluster.waiting()));
        std::future::pending().await
    };
    tokio::select! { found = work => found, never = alarm => never }
}

fn check_crash_reports(node: usize) {
    let reports = std::fs::read_dir(Machine::new(node).directory().join("data/crash"));
    if let Some(report) = reports.into_iter().flatten().flatten().next() {
        story::broken(
            "no actor crashes",
            format!("{}; see it with --keep", report.path().display()),
        );
    }
}

/// Adds what the node has counted since its last start.
fn count_metrics(node: usize) {
    let address = node::address(node, Port::Http);
    let mut connection = std::net::TcpStream::connect(address).unwrap();
    let request = format!("GET /metrics HTTP/1.0\r\nhost: {address}\r\n\r\n");
    connection.write_all(request.as_bytes()).unwrap();
    for line in std::io::read_to_string(connection).unwrap().lines() {
        if let Some(name) = METRICS.into_iter().find(|name| line.starts_with(name)) {
            story::count(name, line.rsplit(' ').next().unwrap().parse::<f64>().unwrap() as u64);
        }
    }
}
