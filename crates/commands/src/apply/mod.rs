//! `duramen apply`: makes the cluster match manifests. A node computes the plan, and this command shows it and sends its
//! requests. It keeps no state, so the next run completes one that was interrupted.

mod execute;
mod files;
mod plan;

use crate::manifest::problems_failure;
use crate::support::admin::{ClusterCommonArgs, admin_failure, with_admin_timeout};
use crate::support::consent::UserConfirmation;
use crate::support::path;
use crate::{Failure, FailureClass, block_on};
use clap::Args;
use duramen_client::ClusterClient;
use duramen_client::wire::pb::duramen::v1 as pb;
use plan::{PlanOutput, changes};
use std::path::PathBuf;
use std::time::Duration;

/// The time for which the request for a plan is retried, for example during an election.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);

/// Arguments of `duramen apply`.
#[derive(Debug, Args)]
pub struct ApplyArgs {
    /// A manifest, a directory with *.yaml and *.yml files at any depth, or - for standard input; can be repeated.
    #[arg(short, long = "file", value_name = "PATH", required = true, num_args = 1.., value_parser = path::path())]
    files: Vec<PathBuf>,
    /// Print the plan, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Like --dry-run, but exit with 3 if the plan is not empty.
    #[arg(long)]
    check: bool,
    /// Also delete what the files do not declare, within their prefixes and sections.
    #[arg(long)]
    prune: bool,
    /// Confirm the steps that destroy data.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

/// Runs the subcommand.
pub fn run(args: ApplyArgs) -> Result<(), Failure> {
    let request = pb::PlanRequest { prune: args.prune, ..files::read(&args.files)? };
    if args.prune && request.managed.is_empty() {
        return Err(Failure::new(FailureClass::BadInput, "--prune has nothing to work on; nothing was changed")
            .advice("add a line such as `prefixes: [orders-*]` to each file whose sections should be pruned"));
    }
    args.common.cluster.read_password()?;
    block_on(async {
        let cluster = with_admin_timeout(args.common.cluster.connect(None)).await?;
        let plan = with_admin_timeout(request_plan(&cluster, &request)).await?;
        args.common.output_format.print(&PlanOutput::of(&plan), PlanOutput::as_text)?;
        if plan.steps.is_empty() {
            return Ok(());
        }
        if args.check {
            let error =
                format!("the cluster differs from the files by {}", changes(plan.steps.len()));
            return Err(Failure::new(FailureClass::Drift, error)
                .advice("repeat the command without --check"));
        }
        if args.dry_run {
            return Ok(());
        }
        confirm(&plan.steps, args.yes)?;
        let users = request.manifest.as_ref().map_or(&[][..], |manifest| &manifest.users);
        execute::all(&cluster, &plan.steps, users).await?;
        eprintln!("applied {}", changes(plan.steps.len()));
        Ok(())
    })
}

async fn request_plan(
    cluster: &ClusterClient,
    request: &pb::PlanRequest,
) -> Result<pb::PlanResponse, Failure> {
    let plan = cluster.ask_any(RETRY_TIMEOUT, async |client| {
        client.admin().manifests().plan(request.clone()).await
    });
    let plan = plan.await.map_err(admin_failure)?;
    if plan.problems.is_empty() {
        return Ok(plan);
    }
    let is_denied = plan.problems.iter().any(|problem| problem.is_denied);
    let lines =
        plan.problems.iter().map(|pb::ManifestProblem { origin, message, .. }| {
            match origin.as_str() {
                "" => message.clone(),
                origin => format!("{origin}: {message}"),
            }
        });
    let class = if is_denied { FailureClass::Permission } else { FailureClass::BadInput };
    Err(problems_failure(class, &lines.collect::<Vec<_>>()))
}

/// Has the steps that destroy data confirmed. Unlike a command that names one topic, a script must pass `--yes`.
fn confirm(steps: &[pb::PlanStep], assume_yes: bool) -> Result<(), Failure> {
    let count = steps.iter().filter(|step| !step.destroys.is_empty()).count();
    if count == 0 {
        return Ok(());
    }
    let what = format!("{} of the plan would destroy data", changes(count));
    match UserConfirmation::without_asking(assume_yes) {
        Some(UserConfirmation::Given) => Ok(()),
        Some(UserConfirmation::NotAsked) => {
            Err(Failure::new(FailureClass::BadInput, "nothing was changed")
                .cause(what)
                .advice("check the plan; to carry it out, add --yes"))
        }
        None => UserConfirmation::ask(&what, "destroy").map(drop),
    }
}
