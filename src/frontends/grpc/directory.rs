//! Registers services of users; a part of `duramen.v1.Admin`.

use super::deadline;
use crate::access::Action;
use crate::api::directory::{DIRECTORY_TOPIC, DirectoryApi};
use crate::frontends::directory;
use crate::frontends::forward::FORWARDED;
use crate::frontends::links::on_behalf_of;
use crate::frontends::refusal::Refusal;
use crate::net::authenticator::AuthContext;
use crate::wire::pb::duramen::v1 as pb;
use std::time::Duration;
use tonic::metadata::MetadataMap;

/// Registers an address for a client, if it may. Other nodes call this for their HTTP clients.
pub async fn register(
    directory: Option<&dyn DirectoryApi>,
    (auth, metadata): (&AuthContext, &MetadataMap),
    wait_max: Duration,
    asked: pb::RegisterServiceRequest,
) -> Result<pb::RegisterServiceResponse, Refusal> {
    let mut pass = auth.pass(metadata.contains_key(FORWARDED));
    pass.check_for(&on_behalf_of(metadata), Action::Produce, DIRECTORY_TOPIC)?;
    let time = deadline::at_most(wait_max, metadata);
    deadline::within(time, directory::register(directory, asked), Refusal::action_deadline).await
}
