//! `duramen partition move`, `moves`, `cancel` and `release`: choose a partition's nodes, and follow the copies.

use crate::Failure;
use crate::support::admin::ClusterCommonArgs;
use crate::support::table::{align, dash, time_ms};
use crate::topic::parse_topic_partition;
use clap::Args;
use duramen_client::wire::pb::duramen::v1::{
    ListMovesRequest, MovePartitionRequest, PartitionMove, PartitionRequest,
};
use duramen_model::format_size;
use serde_json::{Value, json};

#[derive(Debug, Args)]
pub(super) struct SinglePartitionArgs {
    /// The partition, such as orders/0.
    #[arg(value_name = "TOPIC/PARTITION", value_parser = parse_topic_partition)]
    place: (String, u32),
    #[command(flatten)]
    common: ClusterCommonArgs,
}

#[derive(Debug, Args)]
pub(super) struct PartitionMoveArgs {
    /// All nodes that should have a replica, the preferred leader first, such as n1,n2,n4.
    #[arg(long, value_name = "NODES", value_delimiter = ',', required = true)]
    to: Vec<String>,
    /// Move even if the partition would have fewer replicas or zones.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    partition: SinglePartitionArgs,
}

impl SinglePartitionArgs {
    fn request(&self) -> PartitionRequest {
        let (topic, partition) = self.place.clone();
        PartitionRequest { topic, partition }
    }

    fn print(&self, moved: PartitionMove) -> Result<(), Failure> {
        self.common.output_format.print(&as_json(&moved), |_| as_text(&[moved]))
    }
}

pub(super) fn start(
    PartitionMoveArgs { to, force, partition: args }: PartitionMoveArgs,
) -> Result<(), Failure> {
    let PartitionRequest { topic, partition } = args.request();
    let request = MovePartitionRequest { topic, partition, to, force };
    let moved = args
        .common
        .request_blocking(async |admin| admin.placement().move_partition(request).await)?;
    args.print(moved)
}

pub(super) fn cancel(args: &SinglePartitionArgs) -> Result<(), Failure> {
    let request = args.request();
    let moved =
        args.common.request_blocking(async |admin| admin.placement().cancel_move(request).await)?;
    args.print(moved)
}

pub(super) fn release(args: &SinglePartitionArgs) -> Result<(), Failure> {
    let request = args.request();
    let moved = args
        .common
        .request_blocking(async |admin| admin.placement().release_partition(request).await)?;
    args.print(moved)
}

pub(super) fn list(common: &ClusterCommonArgs) -> Result<(), Failure> {
    let listed = common
        .request_blocking(async |admin| admin.placement().list_moves(ListMovesRequest {}).await)?;
    let moves: Vec<_> = listed.moves.iter().map(as_json).collect();
    common.output_format.print(&json!({ "moves": moves }), |_| as_text(&listed.moves))
}

fn as_json(moved: &PartitionMove) -> Value {
    json!({
        "topic": moved.topic,
        "partition": moved.partition,
        "state": moved.state,
        "target": moved.target,
        "nodes": moved.nodes,
        "adding": moved.adding,
        "removing": moved.removing,
        "copied_bytes": moved.copied_bytes,
        "total_bytes": moved.total_bytes,
        "remaining_ms": moved.remaining_ms,
        "blocked": moved.blocked,
    })
}

fn as_text(moves: &[PartitionMove]) -> String {
    if moves.is_empty() {
        return "no partition is moving or pinned\n".into();
    }
    let heads =
        ["PARTITION", "STATE", "NODES", "ADDING", "REMOVING", "COPIED", "REMAINING", "BLOCKED"];
    let names = |nodes: &[String]| if nodes.is_empty() { dash() } else { nodes.join(",") };
    let mut rows = vec![heads.map(String::from).to_vec()];
    for moved in moves {
        let is_copying = !moved.adding.is_empty();
        let total_bytes = moved.total_bytes.filter(|_| is_copying);
        rows.push(vec![
            format!("{}/{}", moved.topic, moved.partition),
            moved.state.clone(),
            names(&moved.nodes),
            names(&moved.adding),
            names(&moved.removing),
            total_bytes.map_or_else(dash, |total| {
                format!("{} of {}", format_size(moved.copied_bytes), format_size(total))
            }),
            time_ms(moved.remaining_ms.filter(|_| is_copying)),
            moved.blocked.clone(),
        ]);
    }
    align(&rows)
}
