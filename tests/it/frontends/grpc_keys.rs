//! A read by key overlaps the confirmation of the catalogue, and must respect the changes that it brings.

use super::server::Server;
use bytes::Bytes;
use duramen_api::partition::PartitionApi;
use duramen_client::wire::pb::duramen::v1::GetKeysRequest;
use duramen_client::wire::pb::duramen::v1::keys_client::KeysClient;
use duramen_metadata::access::{Policies, PolicyState};
use duramen_model::{Record, Timestamp};
use tonic::Code;

const KEY: &[u8] = b"k";

async fn is_found(server: &Server, partition: u32) -> Result<bool, Code> {
    let request = GetKeysRequest {
        topic: "log".into(),
        keys: vec![Bytes::from_static(KEY)],
        partition: Some(partition),
        stale: false,
    };
    let mut client = KeysClient::new(server.channel().await);
    let response = client.get_keys(request).await.map_err(|status| status.code())?;
    Ok(response.get_ref().keys[0].found)
}

#[tokio::test]
async fn a_record_whose_deletion_arrives_with_the_confirmation_is_not_found() {
    let server = Server::start().await;
    let key = Some(Bytes::from_static(KEY).into());
    let record = Record { key, ..Record::of_value("v", Timestamp(0)) };
    server.partition.propose_records(vec![record]).unwrap().await.unwrap();
    assert_eq!(is_found(&server, 0).await, Ok(true));

    let partition = server.partition.clone();
    server.topics.change_during_confirmation(move || partition.forget_below(1));
    assert_eq!(is_found(&server, 0).await, Ok(false));
    assert_eq!(server.partition.reads(), 1 + 2);
}

#[tokio::test]
async fn a_client_that_loses_access_during_the_confirmation_does_not_get_the_reads_error() {
    let server = Server::start().await;
    assert_eq!(is_found(&server, 7).await, Err(Code::NotFound));

    let gate = server.gate.clone();
    server.topics.change_during_confirmation(move || {
        let files = PolicyState::Broken("denies every request".into());
        gate.set(Policies { files, ..Policies::default() });
    });
    assert_eq!(is_found(&server, 7).await, Err(Code::Unauthenticated));
}
