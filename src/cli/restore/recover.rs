//! `duramen recover`: builds a new cluster's first node from a surviving node of a cluster that has lost its majority.

use super::{lowered_text, note_access, outcome_text, print_json, restore_failure, run_blocking};
use crate::cli::store_flags::ObjectStoreFlags;
use duramen::backup::restore::{Findings, FoundPartition, Survivor, check_target};
use duramen_commands::support::consent::UserConfirmation;
use duramen_commands::support::progress::ProgressLine;
use duramen_commands::support::{path, stdout, table};
use duramen_commands::{Failure, FailureClass};
use duramen_model::escape::one_line;
use serde_json::json;
use std::io::IsTerminal;
use std::path::PathBuf;

/// The arguments of `duramen recover`.
#[derive(Debug, clap::Args)]
pub struct RecoverArgs {
    /// The data directory of the surviving node, which must be stopped. The directory is not modified.
    #[arg(value_name = "OLD_DIR", value_parser = path::path())]
    survivor: PathBuf,
    /// The data directory of the new node. It must be new or empty.
    #[arg(long, value_name = "DIR", value_parser = path::path())]
    data_dir: PathBuf,
    /// The old cluster's store.url, if it has tiered topics. Their objects are copied for the new cluster.
    #[arg(long, value_name = "URL")]
    store: Option<String>,
    /// Leave out the surviving node's records of this partition. Use this if they are damaged; repeatable.
    #[arg(long, value_name = "TOPIC/NUMBER")]
    without: Vec<String>,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    yes: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    flags: ObjectStoreFlags,
}

/// Runs `duramen recover`.
pub fn run_recover(args: RecoverArgs) -> Result<(), Failure> {
    Survivor::check_apart(&args.survivor, &args.data_dir).map_err(restore_failure)?;
    check_target(&args.data_dir).map_err(restore_failure)?;
    let store = args.store.as_deref().map(|url| args.flags.open(url)).transpose()?;
    run_blocking(Box::new(move |runtime| {
        let tier = store.as_ref().map(|store| (store, runtime));
        let survivor =
            Survivor::open(&args.survivor, &args.without, tier).map_err(restore_failure)?;
        let found = &survivor.findings;
        let can_prompt = std::io::stdin().is_terminal();
        if !args.json {
            stdout::write_text(&findings_text(found))?;
        } else if !args.yes && can_prompt {
            eprint!("{}", duramen_model::escape::lines(&findings_text(found)));
        } else if !args.yes {
            print_json(&json!({"found": found, "restored": null}))?;
        }
        if !args.yes && !can_prompt {
            let error = "nothing was done: standard input is not a terminal, so confirmation is \
                 not possible";
            return Err(Failure::new(FailureClass::BadInput, error).advice("add --yes to continue"));
        }
        if !args.yes {
            let _ = UserConfirmation::ask("A new cluster is built from these records.", "yes")?;
        }
        let progress = ProgressLine::begin(Some(0));
        let show = |done, total| progress.show(done, total, "recovering".into());
        let restored = survivor.recover(&args.data_dir, &show);
        progress.end();
        let restored = restored.map_err(restore_failure)?;
        note_access(survivor.access().map_err(restore_failure)?);
        if args.json {
            print_json(&json!({"found": found, "restored": restored}))
        } else {
            stdout::write_text(&outcome_text(&restored, &args.data_dir))
        }
    }))
}

fn findings_text(found: &Findings) -> String {
    let mut rows = vec![["PARTITION", "START", "END", "MAY BE MISSING"].map(String::from).to_vec()];
    rows.extend(found.partitions.iter().map(|partition| {
        let name = format!("{}/{}", partition.topic, partition.partition);
        vec![name, partition.start.to_string(), partition.end.to_string(), loss_text(partition)]
    }));
    format!(
        "node {} of cluster {} has:\n{}\n{}Its last records are kept, even if they were never \
         acknowledged. Partitions lag differently, so a transaction may be torn: kept in one \
         partition and lost in another. Topics, users and ACLs are as this node last knew \
         them.\n\n",
        one_line(&found.node),
        found.cluster_id,
        table::align(&rows),
        lowered_text(&found.lowered_positions),
    )
}

fn loss_text(partition: &FoundPartition) -> String {
    let what = partition.service.as_deref();
    let others = partition.other_nodes.join(", ");
    let what = match what {
        Some("groups") => "positions",
        Some("queue") => "messages",
        _ => "records",
    };
    let mut text = match partition {
        FoundPartition { is_here: false, tiered_end: Some(1..), .. } => {
            format!("all {what} that are not in the store: no replica here")
        }
        FoundPartition { is_here: false, .. } => format!("ALL {what}: no replica here"),
        FoundPartition { was_joining: true, .. } => {
            format!("many later {what}: this replica was still catching up")
        }
        _ if others.is_empty() => "nothing: this was the only replica".to_owned(),
        _ => format!("later {what}"),
    };
    if !others.is_empty() {
        text += &format!(" (replicas on {others})");
    }
    if let Some(end) = partition.tiered_end.filter(|end| *end < partition.start) {
        text += &format!("; offsets {end} to {} are NOT in this store", partition.start - 1);
    }
    if partition.open_transactions > 0 {
        text +=
            &format!("; transactions without an outcome, dropped: {}", partition.open_transactions);
    }
    text
}
