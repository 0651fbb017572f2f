//! The course of one seed: founding, faults under load, a lasting fault or an isolated node, the final checks and a drill.

use crate::cluster::{Cluster, service_topic_that_needs, status};
use crate::drills::Drill;
use crate::options::Options;
use crate::plan::{Plan, up_to};
use crate::story::{self, LogFilter, PendingOperation};
use crate::workloads::{BACKUPS, RESTORES, Step, Workload};
use crate::{
    agreement, clocks, counters, coverage, faults, knobs, regressions, rights, slow_links,
};
use duramen::testing::Chance;
use duramen_sim::Machine;
use futures_util::future::join_all;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

/// How long progress may take once a majority is healed, and once everything is.
const MAJORITY_PATIENCE: Duration = Duration::from_secs(60);
pub const PATIENCE: Duration = Duration::from_secs(120);
const SCRIPT_PATIENCE: Duration = Duration::from_secs(480);
/// Faults stay aimed at coverage points for this long after the last healing, while nodes catch up.
const REJOIN_TIME: Duration = Duration::from_millis(700);
const START_GAP_MAX: Duration = Duration::from_millis(600);

/// Returns whether all rules held.
pub fn play(seed: u64, options: &Options) -> bool {
    std::panic::set_hook(Box::new(|panic| story::broken("nothing panics", panic)));
    options.bug.into_iter().for_each(duramen_hooks::injected::inject);
    let regression = options.regression.as_deref().and_then(regressions::find);
    agreement::install();
    duramen_services::replay_check::enable();
    coverage::install();
    if regression.is_none() {
        knobs::install(seed, options);
    }
    let plan = Plan::draw(seed, options);
    let shape = regression.map_or(plan.shape, regressions::Regression::shape);
    if shape.is_secure {
        rights::secure();
    }
    if shape.has_default_stale_after {
        rights::use_default_stale_after();
    }
    let level = options.log.unwrap_or(slog::Level::Warning);
    let filter = LogFilter { level, from_seconds: options.from_seconds };
    let mut chance = Chance::new(seed.rotate_left(32));
    let cluster = Rc::new(Cluster::new(shape, filter, Chance::new(chance.next_u64())));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let broken = async {
            while !story::is_broken() {
                sleep(Duration::from_millis(250)).await;
            }
        };
        let played = async {
            match regression {
                Some(regression) => run_regression(regression, &cluster, seed).await,
                None => run(&plan, &cluster, chance).await,
            }
        };
        tokio::select! {
            () = played => {}
            () = cluster.supervise() => {}
            () = broken => {}
        }
    });
    story::print_counters();
    !story::is_broken()
}

async fn start_nodes(cluster: &Cluster) {
    for _ in 0..cluster.shape.nodes {
        cluster.add(|_| {});
    }
    within(PATIENCE, "a new cluster serves", cluster.until_whole()).await;
}

async fn run_regression(regression: &regressions::Regression, cluster: &Rc<Cluster>, seed: u64) {
    start_nodes(cluster).await;
    within(SCRIPT_PATIENCE, "the script ends", (regression.script)(cluster, seed as u32)).await;
    within(PATIENCE, "a healed cluster becomes whole", cluster.until_whole()).await;
}

async fn run(plan: &Plan, cluster: &Rc<Cluster>, mut chance: Chance) {
    let names: Vec<_> = plan.workloads.iter().map(|(kind, _)| kind.name).collect();
    story::say(format!("{names:?}, {:?}, {:?}", plan.shape, plan.timing));
    duramen_sim::set_timing(plan.timing);
    slow_links::set_bandwidth(plan.slow_links.map(|links| links.megabits));
    if let Some(recovery) = &plan.recovery {
        start_nodes(cluster).await;
        return Box::pin(recovery.run(cluster)).await;
    }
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
        if !plan.shape.changes_members {
            cluster.until_whole().await;
        }
        if let Some(clocks) = plan.wrong_clocks {
            clocks.set(cluster);
        }
        story::say("the load begins");
        prepared.send_replace(true);
        cluster.run_load(all(|workload| workload.load())).await;
        std::future::pending::<()>().await;
    };
    let (disarm, is_disarmed) = tokio::sync::watch::channel(false);
    let planned_faults = async {
        if !plan.shape.changes_members {
            within(PATIENCE, "a new cluster serves", until_prepared()).await;
        }
        let operate = async {
            until_prepared().await;
            plan.operator.run(cluster).await;
        };
        tokio::join!(
            within(
                SCRIPT_PATIENCE,
                "the operator ends each fault",
                faults::inject(cluster, &plan.faults)
            ),
            within(SCRIPT_PATIENCE, "the operator's actions complete", operate),
        );
        let progress = || -> Step<'_> {
            let progress = all(|workload| workload.progress());
            Box::pin(within(MAJORITY_PATIENCE, "a majority makes progress", progress))
        };
        match &plan.lasting {
            Some(lasting) => lasting.run(cluster, progress()).await,
            None if cluster.is_redundant() => cut_off_one_node(plan, cluster, progress).await,
            None => {}
        }
        sleep(REJOIN_TIME).await;
        disarm.send_replace(true);
    };
    let point_faults = join_all(plan.point_faults.iter().map(async |aimed| {
        if !plan.shape.changes_members && !aimed.is_armed_from_start() {
            until_prepared().await;
        }
        aimed.run(cluster, is_disarmed.clone()).await;
    }));
    let trial = async {
        tokio::join!(planned_faults, point_faults);
        story::say("all is healed");
        let progress = async {
            until_prepared().await;
            all(|workload| workload.progress()).await;
            all(|workload| workload.finish()).await;
        };
        within(PATIENCE, "a healed cluster makes progress", progress).await;
    };
    // The faults come first, so that they can aim at the founding.
    tokio::select! { biased; () = trial => {}, () = load => {} }
    story::say("the load has ended");
    check(cluster, &workloads).await;
    if let Some(settings) = plan.shape.unequal_settings
        && plan.is_cheap()
    {
        let check = Box::pin(settings.check_large_records(cluster));
        within(PATIENCE, "size limits apply only to new records", check).await;
    }
    let fills_links = plan.slow_links.is_some_and(|links| links.are_filled)
        && plan.drill != Some(Drill::FillLinks);
    for drill in plan.drill.into_iter().chain(fills_links.then_some(Drill::FillLinks)) {
        Box::pin(drill.run(cluster, &mut chance)).await;
    }
    for workload in &workloads {
        within(PATIENCE, "a lost cluster is recovered", workload.check_destructively()).await;
    }
}

/// Isolates a node until the workloads have made progress without it.
async fn cut_off_one_node<'w>(plan: &Plan, cluster: &Cluster, progress: impl Fn() -> Step<'w>) {
    // A topic that was created or restored while a node was down needs both of its replicas until it has a third.
    let until_replicated =
        || within(PATIENCE, "a new topic gets all its replicas", cluster.until_replicated());
    if plan.workloads.iter().any(|(kind, _)| [BACKUPS, RESTORES].contains(&kind.name)) {
        until_replicated().await;
    }
    let node = clocks::node_with_unsaved_error(cluster).unwrap_or_else(|| cluster.any_node());
    let progress_without_node = async || {
        story::say(format!("all is healed, but n{node} is cut off"));
        let _cut = cluster.cuts.cut(faults::network::links_of(cluster, node));
        // Requests that reach the node before its leaders step down leave entries that it must truncate later.
        cluster.hurry();
        progress().await;
    };
    // Services create their topics on first use, which can happen in any seed. Waiting beforehand would keep all seeds
    // from cutting a node off while others still catch up.
    tokio::select! {
        biased;
        () = progress_without_node() => return,
        () = until_a_service_needs(cluster, node) => {}
    }
    until_replicated().await;
    progress_without_node().await;
}

/// Returns once progress is slow, and `node` is one of only two replicas of a partition of a service's topic.
async fn until_a_service_needs(cluster: &Cluster, node: usize) {
    let observer = cluster.nodes_except(&[node])[0];
    loop {
        sleep(MAJORITY_PATIENCE / 4).await;
        let status = cluster.retry("a majority responds", async || status(observer).await).await;
        if let Some(topic) = service_topic_that_needs(&status, node) {
            return story::say(format!("{topic} has no third replica yet, so it needs n{node}"));
        }
    }
}

pub async fn check(cluster: &Cluster, workloads: &[Box<dyn Workload>]) {
    within(PATIENCE, "a healed cluster becomes whole", cluster.until_whole()).await;
    within(
        PATIENCE,
        "everything can be read",
        join_all(workloads.iter().map(|workload| workload.check())),
    )
    .await;
    for restored in cluster.restored.take() {
        story::say(format!("n{} is checked", restored.node));
        let checks = join_all(workloads.iter().map(|workload| workload.check_restored(&restored)));
        within(PATIENCE, "a restored node serves", checks).await;
        Machine::new(restored.node).kill();
    }
    for node in cluster.nodes() {
        let metrics = cluster.retry("metrics", async || counters::count_metrics(node).await);
        within(PATIENCE, "every node has metrics", metrics).await;
    }
}

/// Never returns if the time is over.
pub async fn within<T>(patience: Duration, rule: &str, work: impl Future<Output = T>) -> T {
    let alarm = async {
        sleep(patience).await;
        story::broken(
            rule,
            format!("not within {patience:?}; waiting for {}", PendingOperation::all()),
        );
        std::future::pending().await
    };
    tokio::select! { biased; found = work => found, never = alarm => never }
}
