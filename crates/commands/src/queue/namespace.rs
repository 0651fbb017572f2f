//! `duramen queue namespace`: creates, resizes, lists and deletes the namespaces of the work queue.

use super::{change, send_idempotent};
use crate::Failure;
use crate::support::admin::{ClusterCommonArgs, committed_change_failure};
use crate::support::consent::UserConfirmation;
use crate::support::table::align;
use clap::{Args, Subcommand};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{ClientError, Queue};
use duramen_model::DetailedReason;
use serde::Serialize;
use std::cell::Cell;

#[derive(Debug, Args)]
pub struct NamespaceArgs {
    #[command(subcommand)]
    action: NamespaceCommand,
}

#[derive(Debug, Subcommand)]
enum NamespaceCommand {
    /// Create a namespace; does nothing if it already exists.
    Create {
        /// The name of the namespace.
        name: String,
        /// Initial number of queue shards. The namespace cannot later be resized to fewer.
        #[arg(long, value_name = "NUMBER", default_value_t = 1)]
        #[arg(value_parser = clap::value_parser!(u32).range(1..))]
        shards: u32,
        #[command(flatten)]
        common: ClusterCommonArgs,
    },
    /// Change the number of queue shards. When it is reduced, the highest-numbered shards stop accepting messages, and
    /// are retired once they are empty.
    Resize {
        /// The name of the namespace.
        name: String,
        /// New number of shards that accept messages.
        #[arg(long, value_name = "NUMBER")]
        shards: u32,
        #[command(flatten)]
        common: ClusterCommonArgs,
    },
    /// List all namespaces.
    List {
        #[command(flatten)]
        common: ClusterCommonArgs,
    },
    /// Delete a namespace with all its messages.
    Delete {
        /// The name of the namespace.
        name: String,
        /// Do not ask for confirmation.
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        common: ClusterCommonArgs,
    },
}

#[derive(Debug, Serialize)]
struct NamespaceDeleteOutput<'n> {
    deleted: &'n str,
}

pub fn run(NamespaceArgs { action }: NamespaceArgs) -> Result<(), Failure> {
    match action {
        NamespaceCommand::Create { name, shards, common } => {
            let request = pb::CreateNamespaceRequest { name, shards };
            let created = create_or_resize(&common, async |queue| {
                queue.create_namespace(request.clone()).await
            })?;
            common.output_format.print(&created, |created| {
                format!("namespace {} has id {}\n", created.name, created.id)
            })
        }
        NamespaceCommand::Resize { name, shards, common } => {
            let request = pb::ResizeNamespaceRequest { name, shards };
            let now = create_or_resize(&common, async |queue| {
                queue.resize_namespace(request.clone()).await
            })?;
            common.output_format.print(&now, |now| as_table(std::slice::from_ref(now)))
        }
        NamespaceCommand::Delete { name, yes, common } => {
            let what = format!("this deletes the namespace {name} with all its messages");
            let consent = UserConfirmation::obtain(&what, &name, yes)?;
            let request = pb::DeleteNamespaceRequest { name: name.clone() };
            change(&common, async |queue| queue.delete_namespace(request.clone()).await)?;
            consent.print_note(&format!("namespace {name} was deleted with all its messages"));
            common.output_format.print(&NamespaceDeleteOutput { deleted: &name }, |_| {
                format!("namespace {name} is deleted\n")
            })
        }
        NamespaceCommand::List { common } => {
            let list = send_idempotent(&common, async |queue| {
                queue.list_namespaces(pb::ListNamespacesRequest {}).await
            })?;
            common.output_format.print(&list, |list| as_table(&list.namespaces))
        }
    }
}

/// Like [`change`]. A lagging node commits the change and asks for a retry, because it cannot show the result. If no
/// retry succeeds, this function reports that the change was made.
fn create_or_resize(
    common: &ClusterCommonArgs,
    request: impl AsyncFn(&mut Queue) -> Result<pb::Namespace, ClientError>,
) -> Result<pb::Namespace, Failure> {
    let committed = Cell::new(None::<String>);
    let outcome = change(common, async |queue| {
        let response = request(queue).await;
        if let Err(ClientError::Refused(refusal)) = &response
            && refusal.code == tonic::Code::Unavailable
            && refusal.has_reason(DetailedReason::NotApplied)
        {
            committed.set(Some(refusal.message.clone()));
        }
        response
    });
    outcome.map_err(|failure| match committed.take() {
        Some(cause) => committed_change_failure(failure.cause(cause)),
        None => failure,
    })
}

fn as_table(namespaces: &[pb::Namespace]) -> String {
    let mut rows = vec![["NUMBER", "NAMESPACE", "SHARDS", "DRAINING"].map(String::from).to_vec()];
    rows.extend(namespaces.iter().map(|pb::Namespace { id, name, shards, draining_shards }| {
        vec![id.to_string(), name.clone(), shards.max(&1).to_string(), draining_shards.to_string()]
    }));
    align(&rows)
}
