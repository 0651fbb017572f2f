//! `duramen cluster recover`: gives up lost nodes, and waits until the cluster has recovered their partitions.

mod report;

use crate::support::admin::{ClusterCommonArgs, sleep_before_next_poll};
use crate::support::consent::UserConfirmation;
use crate::{Failure, FailureClass};
use clap::{Args, ValueEnum};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::escape;
use serde_json::json;
use std::io::IsTerminal;
use std::time::Duration;

/// The number of polls of the progress between two plans. A plan queries all replicas, so it costs more.
const POLLS_PER_PLAN: u32 = 20;
/// The number of attempts of a request while a node is unavailable, and the pause between them.
const ATTEMPTS_MAX: u32 = 20;
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(super) struct ClusterRecoverArgs {
    /// The nodes whose disks are gone for good, separated by commas.
    #[arg(long, value_name = "NODES", value_delimiter = ',', required_unless_present = "release")]
    lost: Vec<String>,
    /// Print the plan, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Let partitions without a surviving replica start empty.
    #[arg(long)]
    allow_empty: bool,
    /// What to do if the survivor with the newest records is damaged.
    #[arg(long, value_name = "CHOICE")]
    if_damaged: Option<DamageChoice>,
    /// Delete the old replicas that finished recoveries have set aside.
    #[arg(long, conflicts_with_all = ["lost", "dry_run", "allow_empty", "if_damaged"])]
    release: bool,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum DamageChoice {
    /// Keep its readable records.
    Salvage,
    /// Use the best intact survivor.
    Skip,
}

impl ClusterRecoverArgs {
    pub async fn run(&self) -> Result<(), Failure> {
        if self.release {
            return self.release_retained().await;
        }
        let mut report = self.plan(&self.lost).await?;
        // From here on the nodes are named by UUID, because new nodes may take their names.
        let lost = report.lost.clone();
        while !self.dry_run && !report.finished {
            if report.is_plan {
                self.begin(report).await?;
            } else {
                eprintln!("{}", escape::one_line(&report::progress(&report)));
            }
            self.wait(&lost).await;
            // A survey may have found damage, or a pending change of members may have cost another majority.
            report = self.plan(&lost).await.map_err(|failure| {
                failure.advice("the nodes continue the recovery; repeat the command to wait for it")
            })?;
        }
        self.common.output_format.print(&report::as_json(&report), |_| report::as_text(&report))
    }

    /// Returns the plan, or the progress if there is nothing to begin.
    async fn plan(&self, lost: &[String]) -> Result<pb::RecoveryReport, Failure> {
        self.send(pb::RecoverRequest { lost: lost.to_vec(), dry_run: true, ..Default::default() })
            .await
    }

    async fn begin(&self, plan: pb::RecoveryReport) -> Result<(), Failure> {
        eprintln!("{}", escape::lines(&report::as_text(&plan)));
        if let Some(flag) = plan.partitions.iter().find_map(report::missing_flag) {
            let error = "the best survivor of a partition is missing or damaged";
            return Err(Failure::new(FailureClass::BadInput, error)
                .advice(format!("to accept that loss, repeat the command with {flag}")));
        }
        self.confirm("The lost nodes can never rejoin with their data.", &self.lost.join(","))?;
        let lost = plan.lost.clone();
        self.send(pb::RecoverRequest { lost, approved: Some(plan), ..Default::default() })
            .await
            .map(drop)
    }

    /// Sends the request with the losses that the flags accept.
    async fn send(&self, mut request: pb::RecoverRequest) -> Result<pb::RecoveryReport, Failure> {
        request.allow_empty = self.allow_empty;
        request.set_if_damaged(match self.if_damaged {
            None => pb::IfDamaged::Refuse,
            Some(DamageChoice::Salvage) => pb::IfDamaged::Salvage,
            Some(DamageChoice::Skip) => pb::IfDamaged::Skip,
        });
        let mut attempts = 1;
        loop {
            let response = self.common.request_cluster(async |cluster| {
                cluster.any().await?.recover(request.clone()).await
            });
            match response.await {
                Err(failure)
                    if failure.class == FailureClass::Temporary && attempts < ATTEMPTS_MAX =>
                {
                    if attempts == 1 {
                        let reason = failure.cause.unwrap_or(failure.error);
                        eprintln!("retrying: {}", escape::one_line(&reason));
                    }
                }
                outcome => return outcome,
            }
            attempts += 1;
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Waits a while for the recovery to finish. An error ends the wait, and the next plan reports it if it lasts.
    async fn wait(&self, lost: &[String]) {
        let polling = self.common.request_cluster(async |cluster| {
            let node = cluster.any().await?;
            let mut polls = 0;
            while polls < POLLS_PER_PLAN {
                sleep_before_next_poll(&mut polls).await;
                let request = pb::DescribeRecoveryRequest { lost: lost.to_vec() };
                let progress = node.describe_recovery(request).await?;
                let needs_flag =
                    progress.partitions.iter().any(|it| report::missing_flag(it).is_some());
                if progress.finished || needs_flag {
                    break;
                }
            }
            Ok(())
        });
        let _ = polling.await;
    }

    async fn release_retained(&self) -> Result<(), Failure> {
        self.confirm("The old replicas may hold records that a recovery has left out.", "release")?;
        let released = self
            .common
            .request_cluster(async |cluster| cluster.any().await?.release_retained().await);
        let replicas = released.await?.replicas;
        self.common.output_format.print(&json!({ "replicas": replicas }), |_| {
            format!("old replicas released for deletion: {replicas}\n")
        })
    }

    /// Asks for confirmation. A script must pass `--yes`, because acknowledged records are at stake.
    fn confirm(&self, consequence: &str, word: &str) -> Result<(), Failure> {
        if !self.yes && !std::io::stdin().is_terminal() {
            let error = "nothing was done: there is no terminal to confirm at";
            return Err(
                Failure::new(FailureClass::BadInput, error).advice("repeat the command with --yes")
            );
        }
        UserConfirmation::obtain(consequence, word, self.yes).map(drop)
    }
}
