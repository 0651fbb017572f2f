//! The low-level client of `duramen.v1.Keys`, which talks to a single node. [`crate::TopicKeys`] builds on it, and adds
//! leader discovery and retries.

use super::bearer::AuthChannel;
use super::calls::calls;
use super::{Client, ClientError};
use crate::wire::pb::duramen::v1 as pb;
use pb::keys_client::KeysClient;

/// The maximum number of keys in one request.
pub const KEYS_MAX: usize = 1000;

/// A client for the gRPC service `duramen.v1.Keys`. It shares the connection of the `Client` that created it.
#[derive(Debug, Clone)]
pub struct Keys {
    client: Client,
    grpc: KeysClient<AuthChannel>,
}

impl Client {
    /// Returns a client for reads and writes by key. The new client shares this connection.
    pub fn keys(&self) -> Keys {
        let grpc =
            KeysClient::new(self.channel.clone()).max_decoding_message_size(self.message_bytes_max);
        Keys { client: self.clone(), grpc }
    }
}

calls! { Keys:
    /// Finds the newest committed record of each key.
    get_keys(GetKeysRequest) -> GetKeysResponse;
    /// Writes or deletes a key, if the request's condition holds.
    put_key(PutKeyRequest) -> PutKeyResponse;
}
