//! `duramen transaction`: lists, describes and aborts the transactions of Kafka's producers.

use crate::support::admin::ClusterCommonArgs;
use crate::support::table::{align, dash, time_ms};
use crate::{Failure, FailureClass, block_on};
use clap::{Args, Subcommand};
use duramen_api::transactions::TransactionPhase;
use duramen_client::Client;
use duramen_client::wire::pb::duramen::v1::{
    AbortTransactionRequest, ListTransactionsRequest, Transaction, TransactionList,
};
use duramen_model::escape::one_line;
use std::time::Duration;

/// The maximum time to wait for a coordinator that is being elected.
const PATIENCE: Duration = Duration::from_secs(20);

/// Arguments of `duramen transaction`.
#[derive(Debug, Args)]
pub struct TransactionArgs {
    #[command(subcommand)]
    verb: TransactionCommand,
}

#[derive(Debug, Subcommand)]
enum TransactionCommand {
    /// List the unfinished transactions, which block read_committed consumers.
    List {
        /// Also list transactional ids that have no unfinished transaction.
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        about: ClusterCommonArgs,
    },
    /// Show a transactional id with its producer, partitions and groups.
    Describe {
        /// The transactional id.
        id: String,
        #[command(flatten)]
        about: ClusterCommonArgs,
    },
    /// Abort a transactional id's open transaction now, as if it had timed out. Its producer can no longer commit it.
    Abort {
        /// The transactional id.
        id: String,
        #[command(flatten)]
        about: ClusterCommonArgs,
    },
}

/// Runs the subcommand.
pub fn run(args: TransactionArgs) -> Result<(), Failure> {
    block_on(async {
        match args.verb {
            TransactionCommand::List { all, about } => {
                let phases: &[TransactionPhase] =
                    if all { &[] } else { &TransactionPhase::UNFINISHED };
                let states = phases.iter().map(|phase| phase.name().to_owned()).collect();
                let request = ListTransactionsRequest { states, ..Default::default() };
                about.shape.print(&list(&about, request).await?, |listed| table(listed, all))
            }
            TransactionCommand::Describe { id, about } => {
                about.shape.print(&find(&about, id).await?, details)
            }
            TransactionCommand::Abort { id, about } => abort(&about, id).await,
        }
    })
}

async fn list(
    about: &ClusterCommonArgs,
    request: ListTransactionsRequest,
) -> Result<TransactionList, Failure> {
    let list =
        async |client: &Client| client.transactions().list_transactions(request.clone()).await;
    about.request_cluster(async |cluster| cluster.ask_any(PATIENCE, list).await).await
}

async fn find(about: &ClusterCommonArgs, id: String) -> Result<Transaction, Failure> {
    // Name all states explicitly, so that an unknown id yields an empty list rather than an error.
    let states = TransactionPhase::ALL.map(|phase| phase.name().to_owned()).into();
    let request = ListTransactionsRequest { id: Some(id.clone()), states, ..Default::default() };
    list(about, request).await?.transactions.pop().ok_or_else(|| {
        Failure::new(FailureClass::BadInput, format!("there is no transactional id {id:?}"))
            .advice("`duramen transaction list --all` shows all transactional ids")
    })
}

/// Aborts the open transaction of `id`. The request carries the transaction's number, so that a retry cannot abort the
/// next transaction.
async fn abort(about: &ClusterCommonArgs, id: String) -> Result<(), Failure> {
    let mut found = find(about, id.clone()).await?;
    if ![TransactionPhase::Open, TransactionPhase::Aborting]
        .iter()
        .any(|phase| phase.name() == found.state)
    {
        let error = format!("{id:?} has no open transaction: its state is {}", found.state);
        return Err(Failure::new(FailureClass::BadInput, error)
            .advice("`duramen transaction list` shows the unfinished ones"));
    }
    let request = AbortTransactionRequest { id, number: Some(found.number), forwarded: false };
    let abort =
        async |client: &Client| client.transactions().abort_transaction(request.clone()).await;
    about.request_cluster(async |cluster| cluster.ask_any(PATIENCE, abort).await).await?;
    found.state = TransactionPhase::Aborted.name().into();
    about.shape.print(&found, |one| format!("aborted the transaction of {}\n", one_line(&one.id)))
}

fn client(one: &Transaction) -> String {
    format!("{} at {}", one_line(&one.client), one_line(&one.host))
}

fn table(listed: &TransactionList, all: bool) -> String {
    if listed.transactions.is_empty() {
        let none = "no transaction is unfinished; --all shows every transactional id\n";
        return if all { "there is no transactional id\n" } else { none }.into();
    }
    let head = ["ID", "STATE", "AGE", "TIMEOUT", "PARTITIONS", "CLIENT"];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    for one in &listed.transactions {
        let id = one_line(&one.id).into();
        let state = one_line(&one.state).into();
        let age = time_ms(one.age_ms);
        let timeout = time_ms(Some(one.timeout_ms));
        rows.push(vec![id, state, age, timeout, one.partitions.len().to_string(), client(one)]);
    }
    align(&rows) + if listed.more { "… and more\n" } else { "" }
}

fn details(one: &Transaction) -> String {
    let text = |text: &str| if text.is_empty() { dash() } else { one_line(text).into() };
    let partitions = one.partitions.iter().map(|at| {
        let topic = if at.topic.is_empty() { "(deleted)" } else { &at.topic };
        format!("{topic}/{}", at.partition)
    });
    let rows = [
        ("id", text(&one.id)),
        ("state", text(&one.state)),
        ("age", time_ms(one.age_ms)),
        ("timeout", time_ms(Some(one.timeout_ms))),
        ("client", client(one)),
        ("owner", text(&one.owner)),
        ("producer", format!("{}, epoch {}", one.producer_id, one.epoch)),
        ("partitions", text(&partitions.collect::<Vec<_>>().join(", "))),
        ("groups", text(&one.groups.join(", "))),
    ];
    align(&rows.map(|(name, value)| vec![name.to_owned(), value]))
}
