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
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);

/// Arguments of `duramen transaction`.
#[derive(Debug, Args)]
pub struct TransactionArgs {
    #[command(subcommand)]
    command: TransactionCommand,
}

#[derive(Debug, Subcommand)]
enum TransactionCommand {
    /// List the unfinished transactions, which block read_committed consumers.
    List {
        /// Also list transactional ids that have no unfinished transaction.
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        common: ClusterCommonArgs,
    },
    /// Show a transactional id with its producer, partitions and groups.
    Describe {
        /// The transactional id.
        id: String,
        #[command(flatten)]
        common: ClusterCommonArgs,
    },
    /// Abort a transactional id's open transaction now, as if it had timed out. Its producer can no longer commit it.
    Abort {
        /// The transactional id.
        id: String,
        #[command(flatten)]
        common: ClusterCommonArgs,
    },
}

/// Runs the subcommand.
pub fn run(args: TransactionArgs) -> Result<(), Failure> {
    block_on(async {
        match args.command {
            TransactionCommand::List { all, common } => {
                let phases: &[TransactionPhase] =
                    if all { &[] } else { &TransactionPhase::UNFINISHED };
                let states = phases.iter().map(|phase| phase.name().to_owned()).collect();
                let request = ListTransactionsRequest { states, ..Default::default() };
                let page =
                    |after| list(&common, ListTransactionsRequest { after, ..request.clone() });
                let listed = join_pages(page).await?;
                common.output_format.print(&listed, |listed| table(listed, all))?;
                if listed.more { Err(incomplete_list()) } else { Ok(()) }
            }
            TransactionCommand::Describe { id, common } => {
                common.output_format.print(&find(&common, id).await?, details)
            }
            TransactionCommand::Abort { id, common } => abort(&common, id).await,
        }
    })
}

async fn list(
    common: &ClusterCommonArgs,
    request: ListTransactionsRequest,
) -> Result<TransactionList, Failure> {
    let list =
        async |client: &Client| client.transactions().list_transactions(request.clone()).await;
    common.request_cluster(async |cluster| cluster.ask_any(RETRY_TIMEOUT, list).await).await
}

/// Requests the page after the last id until the list is complete. `more` stays set if a page brings no new id, which
/// happens when an older node ignores that id and repeats its first page.
async fn join_pages<F: Future<Output = Result<TransactionList, Failure>>>(
    page_after: impl Fn(Option<String>) -> F,
) -> Result<TransactionList, Failure> {
    let mut listed = page_after(None).await?;
    while listed.more {
        let Some(last) = listed.transactions.last().map(|it| it.id.clone()) else { break };
        let mut page = page_after(Some(last.clone())).await?;
        page.transactions.retain(|it| it.id > last);
        listed.more = page.more;
        if page.transactions.is_empty() {
            break;
        }
        listed.transactions.append(&mut page.transactions);
    }
    Ok(listed)
}

fn incomplete_list() -> Failure {
    Failure::new(FailureClass::Temporary, "the list is incomplete")
        .cause("a node runs an older version, which lists only its first transactional ids")
        .advice("upgrade all nodes; `duramen transaction describe ID` finds any single id")
}

async fn find(common: &ClusterCommonArgs, id: String) -> Result<Transaction, Failure> {
    // Name all states explicitly, so that an unknown id yields an empty list rather than an error.
    let states = TransactionPhase::ALL.map(|phase| phase.name().to_owned()).into();
    let request = ListTransactionsRequest { id: Some(id.clone()), states, ..Default::default() };
    list(common, request).await?.transactions.pop().ok_or_else(|| {
        Failure::new(FailureClass::BadInput, format!("there is no transactional id {id:?}"))
            .advice("`duramen transaction list --all` shows all transactional ids")
    })
}

/// Aborts the open transaction of `id`. The request carries the transaction's number, so that a retry cannot abort the
/// next transaction.
async fn abort(common: &ClusterCommonArgs, id: String) -> Result<(), Failure> {
    let mut found = find(common, id.clone()).await?;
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
    common.request_cluster(async |cluster| cluster.ask_any(RETRY_TIMEOUT, abort).await).await?;
    found.state = TransactionPhase::Aborted.name().into();
    common.output_format.print(&found, |transaction| {
        format!("aborted the transaction of {}\n", one_line(&transaction.id))
    })
}

fn client(transaction: &Transaction) -> String {
    format!("{} at {}", one_line(&transaction.client), one_line(&transaction.host))
}

fn table(listed: &TransactionList, all: bool) -> String {
    if listed.transactions.is_empty() && !listed.more {
        let none = "no transaction is unfinished; --all shows every transactional id\n";
        return if all { "there is no transactional id\n" } else { none }.into();
    }
    let head = ["ID", "STATE", "AGE", "TIMEOUT", "PARTITIONS", "CLIENT"];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    for transaction in &listed.transactions {
        let id = one_line(&transaction.id).into();
        let state = one_line(&transaction.state).into();
        let age = time_ms(transaction.age_ms);
        let timeout = time_ms(Some(transaction.timeout_ms));
        rows.push(vec![
            id,
            state,
            age,
            timeout,
            transaction.partitions.len().to_string(),
            client(transaction),
        ]);
    }
    align(&rows) + if listed.more { "… and more\n" } else { "" }
}

fn details(transaction: &Transaction) -> String {
    let text = |text: &str| if text.is_empty() { dash() } else { one_line(text).into() };
    let partitions = transaction.partitions.iter().map(|at| {
        let topic = if at.topic.is_empty() { "(deleted)" } else { &at.topic };
        format!("{topic}/{}", at.partition)
    });
    let rows = [
        ("id", text(&transaction.id)),
        ("state", text(&transaction.state)),
        ("age", time_ms(transaction.age_ms)),
        ("timeout", time_ms(Some(transaction.timeout_ms))),
        ("client", client(transaction)),
        ("owner", text(&transaction.owner)),
        ("producer", format!("{}, epoch {}", transaction.producer_id, transaction.epoch)),
        ("partitions", text(&partitions.collect::<Vec<_>>().join(", "))),
        ("groups", text(&transaction.groups.join(", "))),
    ];
    align(&rows.map(|(name, value)| vec![name.to_owned(), value]))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lists five ids from a node whose pages have two. With `is_older`, the node always sends its first page.
    fn joined(is_older: bool) -> (String, bool) {
        let page = |after: Option<String>| {
            let mut ids = Vec::from(["a", "b", "c", "d", "e"].map(String::from));
            ids.retain(|id| is_older || after.as_ref().is_none_or(|after| id > after));
            let more = ids.len() > 2;
            let page = ids.into_iter().take(2).map(|id| Transaction { id, ..Default::default() });
            std::future::ready(Ok(TransactionList { transactions: page.collect(), more }))
        };
        let listed = block_on(join_pages(page)).unwrap();
        (listed.transactions.into_iter().map(|it| it.id).collect(), listed.more)
    }

    #[test]
    fn a_list_has_all_pages_or_says_that_an_older_node_has_cut_it() {
        assert_eq!(joined(false), ("abcde".to_owned(), false));
        assert_eq!(joined(true), ("ab".to_owned(), true));
    }
}
