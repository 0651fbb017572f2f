//! `duramen recover`: builds a new cluster's first node from the survivors of a cluster that has lost its majority.

use super::{lowered_text, note_access, outcome_text, print_json, restore_failure, run_blocking};
use crate::cli::store_flags::ObjectStoreFlags;
use duramen::node::process_clock;
use duramen_backup::restore::OffsetGap;
use duramen_backup::restore::{Findings, FoundPartition, Survivor, check_target};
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
    /// The data directories of the surviving nodes, which must be stopped. The directories are not modified.
    #[arg(value_name = "OLD_DIR", required = true, value_parser = path::path())]
    survivors: Vec<PathBuf>,
    /// The data directory of the new node. It must be new or empty.
    #[arg(long, value_name = "DIR", value_parser = path::path())]
    data_dir: PathBuf,
    /// The old cluster's store.url, if it has tiered topics. Their objects are copied for the new cluster.
    #[arg(long, value_name = "URL")]
    store: Option<String>,
    /// Leave out the damaged replicas of this partition, or with TOPIC/NUMBER@NODE only that node's; repeatable.
    #[arg(long, value_name = "TOPIC/NUMBER")]
    without: Vec<String>,
    /// Continue each replicated partition after a gap, so that no new record takes a lost record's offset. This is the
    /// default.
    #[arg(long, conflicts_with = "reuse_offsets")]
    skip_lost_offsets: bool,
    #[command(flatten)]
    gap: super::GapArgs,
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
    for survivor in &args.survivors {
        Survivor::check_apart(survivor, &args.data_dir).map_err(restore_failure)?;
    }
    check_target(&args.data_dir).map_err(restore_failure)?;
    let store = args.store.as_deref().map(|url| args.flags.open(url)).transpose()?;
    run_blocking(Box::new(move |runtime| {
        let tier = store.as_ref().map(|store| (store, runtime));
        let mut survivor =
            Survivor::open_all(&args.survivors, &args.without, tier).map_err(restore_failure)?;
        let gap = args.gap.chosen().unwrap_or(OffsetGap::for_survivors(process_clock().wall()));
        if gap.size > 0 {
            let skipped = survivor.skip_offsets(gap.size, FoundPartition::may_reuse_offsets);
            skipped.and_then(|()| survivor.raise_gaps(gap.floor)).map_err(restore_failure)?;
        }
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
    let header = ["PARTITION", "START", "END", "SURVIVOR", "MAY BE MISSING"];
    let mut rows = vec![header.map(String::from).to_vec()];
    rows.extend(found.partitions.iter().map(|partition| {
        let name = format!("{}/{}", partition.topic, partition.partition);
        let [start, end] = [partition.start, partition.end].map(|offset| offset.to_string());
        let survivor = partition.survivor.clone().unwrap_or_else(|| "-".into());
        vec![name, start, end, survivor, loss_text(partition)]
    }));
    format!(
        "the survivors of cluster {} have:\n{}\n{}Their last records are kept, even if they were \
         never acknowledged. Partitions lag differently, so a transaction may be torn: kept in one \
         partition and lost in another. Topics, users and ACLs are as node {} last knew them.\n\n",
        found.cluster_id,
        table::align(&rows),
        lowered_text(&found.lowered_positions),
        one_line(&found.node),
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
    if partition.next_offset > partition.end {
        text += &format!("; new {what} start at offset {}", partition.next_offset);
    }
    if partition.open_transactions > 0 {
        text +=
            &format!("; transactions without an outcome, dropped: {}", partition.open_transactions);
    }
    text
}
