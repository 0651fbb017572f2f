//! The client of `duramen.v1.Transactions`, which shows and aborts the transactions of Kafka's producers.

use super::bearer::AuthChannel;
use super::calls::calls;
use super::{Client, ClientError};
use crate::wire::pb::duramen::v1 as pb;
use pb::transactions_client::TransactionsClient;

/// A client for the gRPC service `duramen.v1.Transactions`. It shares the connection of the `Client` that created it.
#[derive(Debug, Clone)]
pub struct Transactions {
    client: Client,
    grpc: TransactionsClient<AuthChannel>,
}

impl Client {
    /// Returns a client for the transactions of the whole cluster. The new client shares this connection.
    pub fn transactions(&self) -> Transactions {
        let grpc = TransactionsClient::new(self.channel.clone())
            .max_decoding_message_size(self.message_bytes_max);
        Transactions { client: self.clone(), grpc }
    }
}

calls! { Transactions:
    /// Lists transactional ids.
    list_transactions(ListTransactionsRequest) -> TransactionList;
    /// Aborts the open transaction of a transactional id.
    abort_transaction(AbortTransactionRequest) -> AbortTransactionResponse;
}
