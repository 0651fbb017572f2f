//! Registers services of users, for gRPC and HTTP.

use crate::api::directory::{DirectoryApi, DirectoryError};
use crate::frontends::refusal::Refusal;
use crate::wire::pb::duramen::v1 as pb;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

/// How long an address can be registered for.
const TTL: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(86_400);
/// The longest name of a service, which is a limit of DNS.
const NAME_BYTES_MAX: usize = 63;

/// Checks a request, and registers its address. The caller checks the client's permission.
pub async fn register(
    directory: Option<&dyn DirectoryApi>,
    asked: pb::RegisterServiceRequest,
) -> Result<pb::RegisterServiceResponse, Refusal> {
    let pb::RegisterServiceRequest { name, address, ttl_ms } = asked;
    let (name, ttl) = (name.to_ascii_lowercase(), Duration::from_millis(ttl_ms));
    if !is_name(&name) {
        let needed = "1 to 63 letters, digits and hyphens, with no hyphen at the ends";
        return Err(Refusal::invalid(format!("{name:?} is no name of a service: use {needed}")));
    }
    let address: SocketAddr = address.parse().map_err(|_| {
        let needed = "an IP address and a port, as in 10.0.0.7:8080";
        Refusal::invalid(format!("{address:?} is no address of a service: give {needed}"))
    })?;
    if !TTL.contains(&ttl) {
        let (least, most) = (TTL.start(), TTL.end());
        let message = format!("{ttl:?} is no time to live: give {least:?} to {most:?}");
        return Err(Refusal::invalid(message));
    }
    let none = || Refusal::not_now("this node is a mirror, which registers no services");
    let registering = directory.ok_or_else(none)?.register(name.clone(), address, ttl);
    registering.await.map_err(refusal)?;
    Ok(pb::RegisterServiceResponse { dns_name: format!("{name}.service.duramen.") })
}

fn refusal(error: DirectoryError) -> Refusal {
    match error {
        DirectoryError::Elsewhere(leader) => Refusal::elsewhere(leader),
        DirectoryError::Busy => Refusal::unavailable(error.to_string()),
        DirectoryError::NotNow(_) | DirectoryError::Full => Refusal::not_now(error.to_string()),
    }
}

fn is_name(text: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    let is_short = (1..=NAME_BYTES_MAX).contains(&text.len());
    is_short && text.bytes().all(allowed) && !text.starts_with('-') && !text.ends_with('-')
}
