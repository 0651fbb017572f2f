//! Backups under faults and load. Each one that succeeds is whole. Some are restored on new machines, where the other
//! workloads check them.

use super::{Kind, Restored, Step, Workload};
use crate::cluster::{Cluster, rpc_address};
use crate::plan::up_to;
use crate::rights::client_options;
use crate::story::{self, Waiting};
use duramen::backup::restore::restore;
use duramen::backup::{self, ClusterBackupOptions, ProgressReporter, VerifyDepth};
use duramen::testing::Chance;
use duramen_sim::{Machine, PowerCutDataLoss, elapsed};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub const KIND: Kind = Kind {
    name: "backups",
    fits: |_| true,
    needs_fixed_members: false,
    counters: &[TAKEN, UNFINISHED, RESTORED],
    create: |cluster, mut chance| {
        Box::new(Backups { cluster, seed: chance.next_u64(), taken: RefCell::default() })
    },
};

const TAKEN: &str = "backups taken";
const UNFINISHED: &str = "backups failed or abandoned";
const RESTORED: &str = "backups restored";
const PAUSE_MAX: Duration = Duration::from_secs(4);
const ABANDON_ONE_IN: u64 = 6;
const ABANDON_AFTER_MAX: Duration = Duration::from_millis(300);
/// The machines of the restored nodes.
const MACHINES: std::ops::Range<usize> = 10..16;

struct Backups {
    cluster: Rc<Cluster>,
    seed: u64,
    /// Each with the time at which it began.
    taken: RefCell<Vec<(String, Duration)>>,
}

impl Workload for Backups {
    fn prepare(&self) -> Step<'_> {
        Box::pin(async {})
    }

    fn load(&self) -> Step<'_> {
        Box::pin(async {
            let chance = &mut Chance::new(self.seed);
            let waiting = Waiting::new("a backup".into());
            loop {
                sleep(up_to(chance, PAUSE_MAX)).await;
                let is_abandoned = chance.below(ABANDON_ONE_IN) == 0;
                let time =
                    if is_abandoned { up_to(chance, ABANDON_AFTER_MAX) } else { Duration::MAX };
                let taken = timeout(time, self.take()).await;
                if let Err(error) = taken.unwrap_or(Err("it is abandoned".into())) {
                    story::say(format!("a backup ends: {error}"));
                    story::count(UNFINISHED, 1);
                    waiting.note(error);
                }
            }
        })
    }

    fn progress(&self) -> Step<'_> {
        let since = elapsed();
        let attempt = async move || {
            let is_taken = self.taken.borrow().last().is_some_and(|(_, began)| *began > since);
            is_taken.then_some(()).ok_or("not yet".into())
        };
        Box::pin(self.cluster.retry("a backup succeeds", attempt))
    }

    fn check(&self) -> Step<'_> {
        Box::pin(async {
            let store = &self.cluster.backups.0;
            let mut taken = self.taken.borrow().clone();
            for (name, _) in &taken {
                let manifest = backup::open(store, Some(name)).await.unwrap();
                let faults =
                    backup::check(store, &manifest, VerifyDepth::Contents, &mut |_| {}).await;
                if let Some(fault) = faults.unwrap().first() {
                    return story::broken("a backup is whole", format!("{name}: {fault}"));
                }
            }
            let chance = &mut Chance::new(self.seed);
            while taken.len() > MACHINES.len() {
                taken.remove(chance.below(taken.len() as u64 - 1) as usize);
            }
            for (node, (name, began)) in MACHINES.zip(taken) {
                self.restore(node, &name, began).await;
            }
        })
    }
}

impl Backups {
    async fn take(&self) -> Result<(), String> {
        let cluster = &self.cluster;
        let began = elapsed();
        let meter = ProgressReporter::default();
        let addresses = cluster.nodes().into_iter().map(rpc_address).collect();
        let source = ClusterBackupOptions { addresses, options: client_options(), is_full: false };
        story::say("a backup begins");
        cluster.beginnings.send_replace(cluster.any_node());
        cluster.hurry();
        let manifest = Box::pin(backup::create(&cluster.backups.0, &source, &meter)).await;
        let name = manifest.map_err(|error| error.to_string())?.name;
        story::say(format!("it is stored as {name}"));
        story::count(TAKEN, 1);
        self.taken.borrow_mut().push((name, began));
        Ok(())
    }

    /// What a restore has written must survive a power cut.
    async fn restore(&self, node: usize, name: &str, began: Duration) {
        story::say(format!("{name} is restored as n{node}"));
        let machine = Machine::new(node);
        let store = self.cluster.backups.0.clone();
        let manifest = backup::open(&store, Some(name)).await.unwrap();
        let runtime = tokio::runtime::Handle::current();
        let path = machine.directory().join("data");
        let restoring =
            machine.spawn(move || restore((&store, &runtime), manifest, &[], &path, &|_, _| {}));
        while !restoring.is_finished() {
            sleep(Duration::from_millis(50)).await;
        }
        let lowered_positions = match restoring.join().unwrap() {
            Ok(restored) => restored.lowered_positions,
            Err(error) => return story::broken("a backup can be restored", error),
        };
        machine.cut_power(PowerCutDataLoss::Lost);
        self.cluster.start_alone(node);
        self.cluster.restored.borrow_mut().push(Restored { node, began, lowered_positions });
        story::count(RESTORED, 1);
    }
}
