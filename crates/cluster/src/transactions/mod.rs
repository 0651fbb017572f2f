//! Converts transaction types to and from protobuf, for calls between nodes. `peer_calls.rs` makes these calls, and
//! `frontends/grpc/peer_transactions.rs` receives them.

mod peer_calls;

use crate::refusal::Refusal;
use duramen_api::transactions::{
    ID_BYTES_MAX, ProducerIdAndEpoch, TransactionDescription, TransactionError as Error,
    TransactionParticipant, TransactionPhase,
};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::cluster::Catalogue;
use duramen_model::{Timestamp, TopicId};
use duramen_net::authenticator::CallerAuthorizer;
use std::time::Duration;

/// The errors that `Peer.Enlist` can return, numbered from 1 on the wire. Any other error is sent as `Loading`, the
/// first entry.
const ERRORS: [Error; 11] = [
    Error::Loading,
    Error::NotCoordinator,
    Error::Ending,
    Error::InvalidId,
    Error::InvalidGroup,
    Error::UnknownProducer,
    Error::Fenced,
    Error::NotOpen,
    Error::TooLarge,
    Error::NotOwner,
    Error::Newer,
];

/// Encodes the response to `Peer.Enlist`.
pub fn enlisted_to_pb(enlisted: Result<u32, Error>) -> pb::EnlistResponse {
    let number_of = |error| ERRORS.iter().position(|known| *known == error).unwrap_or(0) as u32 + 1;
    pb::EnlistResponse { number: enlisted.unwrap_or(0), error: enlisted.err().map_or(0, number_of) }
}

/// Decodes the response to `Peer.Enlist`.
///
/// # Errors
/// Returns the coordinator's error. An unknown error from a newer node is treated as retriable.
pub fn enlisted_from_pb(response: pb::EnlistResponse) -> Result<u32, Error> {
    match (response.error as usize).checked_sub(1) {
        None => Ok(response.number),
        Some(index) => Err(ERRORS.get(index).copied().unwrap_or(Error::Loading)),
    }
}

pub fn participant_to_pb(participant: &TransactionParticipant) -> pb::Participant {
    match participant {
        TransactionParticipant::Partition(topic, partition) => {
            pb::Participant { topic_id: topic.0, partition: *partition, group: None }
        }
        TransactionParticipant::Group(group) => {
            pb::Participant { group: Some(group.clone()), ..pb::Participant::default() }
        }
    }
}

pub fn participant_from_pb(named: pb::Participant) -> TransactionParticipant {
    let partition = TransactionParticipant::Partition(TopicId(named.topic_id), named.partition);
    named.group.map_or(partition, TransactionParticipant::Group)
}

/// Returns the phase with this name.
pub fn phase_named(name: &str) -> Option<TransactionPhase> {
    TransactionPhase::ALL.into_iter().find(|phase| phase.name() == name)
}

pub fn description_to_pb(
    described: TransactionDescription,
    catalogue: &Catalogue,
) -> pb::Transaction {
    let mut partitions = Vec::<pb::TransactionPartition>::new();
    let mut groups = Vec::new();
    for participant in described.participants {
        match participant {
            TransactionParticipant::Partition(number, partition) => {
                let same = partitions.last().filter(|last| last.topic_id == number.0);
                let topic = same.map(|last| last.topic.clone());
                let topic = topic.or_else(|| Some(catalogue.topic_name(number)?.to_string()));
                let topic = topic.unwrap_or_default();
                let topic_id = number.0;
                partitions.push(pb::TransactionPartition { topic, topic_id, partition });
            }
            TransactionParticipant::Group(group) => groups.push(group),
        }
    }
    pb::Transaction {
        id: described.id,
        state: described.phase.name().into(),
        producer_id: described.producer.id,
        epoch: described.producer.epoch.into(),
        number: described.transaction_number,
        timeout_ms: described.timeout.as_millis() as u64,
        began_ms: described.began.map(|(at, _)| at.0),
        age_ms: described.began.map(|(_, age)| age.as_millis() as u64),
        partitions,
        groups,
        owner: described.owner,
        client: described.client,
        host: described.host,
    }
}

/// Decodes a transaction's description. Returns `None` if a newer node has sent a value that this one does not know.
pub fn description_from_pb(sent: pb::Transaction) -> Option<TransactionDescription> {
    let partitions = sent.partitions.iter();
    let partitions =
        partitions.map(|at| TransactionParticipant::Partition(TopicId(at.topic_id), at.partition));
    Some(TransactionDescription {
        id: sent.id,
        phase: phase_named(&sent.state)?,
        producer: ProducerIdAndEpoch { id: sent.producer_id, epoch: sent.epoch.try_into().ok()? },
        transaction_number: sent.number,
        timeout: Duration::from_millis(sent.timeout_ms),
        began: sent.began_ms.map(Timestamp).zip(sent.age_ms.map(Duration::from_millis)),
        participants: partitions
            .chain(sent.groups.into_iter().map(TransactionParticipant::Group))
            .collect(),
        owner: sent.owner,
        client: sent.client,
        host: sent.host,
    })
}

/// Records in the audit log that an operator aborted a transaction, or tried to.
pub fn audit_abort(auth: &CallerAuthorizer, id: &str, refusal: Option<&Refusal>) {
    let id = &id[..id.floor_char_boundary(ID_BYTES_MAX)];
    let outcome = refusal.map_or("done", Refusal::message).to_owned();
    auth.audit_admin_action(format!("abort the transaction of {id:?}"), outcome);
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        let message = error.to_string();
        match error {
            Error::InvalidId => Self::invalid(message),
            Error::UnknownId => Self::not_found(message),
            Error::NotOpen => Self::failed_precondition(
                "the id has no such open transaction, and a commit cannot be undone; \
                 `duramen transaction describe ID` shows its state",
            ),
            Error::Loading | Error::NotCoordinator | Error::Ending | Error::Newer => {
                Self::unavailable(message)
            }
            _ => Self::failed_precondition(message),
        }
    }
}
