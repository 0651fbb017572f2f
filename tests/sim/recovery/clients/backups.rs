//! A chain of incremental backups across the recovery. The other clients check a node that is restored from the last.

use super::Logs;
use crate::agreement::FIRST_STANDALONE_MACHINE;
use crate::cluster::{Cluster, rpc_address};
use crate::plan::{chance_for, up_to};
use crate::rights::client_options;
use crate::story::{self, PendingOperation};
use crate::workloads::backups::{restore_as_node, verify};
use crate::workloads::{BACKUPS, Step, Workload};
use duramen_backup::{self as backup, ClusterBackupOptions, ProgressReporter, VerifyDepth};
use duramen_sim::elapsed;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(12);

struct BackupChain {
    cluster: Rc<Cluster>,
    seed: u64,
    names: RefCell<Vec<String>>,
}

pub fn create(logs: &Logs, seed: u64) -> Box<dyn Workload> {
    Box::new(BackupChain { cluster: Rc::clone(&logs.cluster), seed, names: RefCell::default() })
}

impl Workload for BackupChain {
    fn prepare(&self) -> Step<'_> {
        Box::pin(async {})
    }

    fn load(&self) -> Step<'_> {
        Box::pin(async {
            let chance = &mut chance_for(self.seed, BACKUPS);
            loop {
                sleep(PAUSE_MIN).await;
                self.take().await;
                sleep(up_to(chance, PAUSE_MAX)).await;
            }
        })
    }

    /// Only waits for the chain's first backup, because the check takes one after the recovery.
    fn progress(&self) -> Step<'_> {
        let attempt =
            async || (!self.names.borrow().is_empty()).then_some(()).ok_or("not yet".into());
        Box::pin(self.cluster.retry("the first backup succeeds", attempt))
    }

    fn check(&self) -> Step<'_> {
        Box::pin(async {
            let began = elapsed();
            let newest = self.take().await;
            restore_as_node(&self.cluster, FIRST_STANDALONE_MACHINE, &newest, began..elapsed())
                .await;
            for name in self.names.take() {
                verify(&self.cluster.backups.0, &name, VerifyDepth::Contents).await;
            }
        })
    }
}

impl BackupChain {
    /// Repeats a backup until it succeeds, and returns its name.
    async fn take(&self) -> String {
        let waiting = PendingOperation::new("a backup".into());
        loop {
            let source = ClusterBackupOptions {
                addresses: self.cluster.nodes().into_iter().map(rpc_address).collect(),
                options: client_options(),
                is_full: false,
                run: Default::default(),
            };
            let progress = ProgressReporter::default();
            story::say("a backup begins");
            let result =
                Box::pin(backup::create(&self.cluster.backups.0, &source, &progress)).await;
            match result {
                Ok(manifest) => {
                    story::say(format!("the backup is stored as {}", manifest.name));
                    self.names.borrow_mut().push(manifest.name.clone());
                    return manifest.name;
                }
                Err(error) => {
                    story::say(format!("the backup fails: {error}"));
                    waiting.note(error.to_string());
                }
            }
            sleep(PAUSE_MIN).await;
        }
    }
}
