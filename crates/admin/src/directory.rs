//! Registers, lists and deregisters user services, for both gRPC and HTTP. The callers check permissions.

use duramen_api::directory::{
    DirectoryApi, RegisteredServiceAddress, ServiceDirectoryError, ServiceDiscoveryRequest,
};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

/// The allowed range for a registration's time to live.
const TTL: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(86_400);
/// The maximum length of a service name, imposed by DNS.
const NAME_BYTES_MAX: usize = 63;

/// Validates a registration request, and adds the service's address to the service directory.
pub async fn register(
    directory: Option<&dyn DirectoryApi>,
    request: pb::RegisterServiceRequest,
) -> Result<pb::RegisterServiceResponse, Refusal> {
    let pb::RegisterServiceRequest { name, address, ttl_ms } = request;
    let name = parse_service_name(&name)?;
    let address = parse_service_address(&address)?;
    let ttl = Duration::from_millis(ttl_ms);
    if !TTL.contains(&ttl) {
        let least = TTL.start();
        let most = TTL.end();
        let message = format!("{ttl:?} is not a valid time to live: use {least:?} to {most:?}");
        return Err(Refusal::invalid(message));
    }
    send_directory_request(
        directory,
        ServiceDiscoveryRequest::Register { service: name.clone(), address, ttl },
    )
    .await?;
    Ok(pb::RegisterServiceResponse { dns_name: format!("{name}.service.duramen.") })
}

/// Validates a request and removes the registrations that it names.
pub async fn deregister(
    directory: Option<&dyn DirectoryApi>,
    request: pb::DeregisterServiceRequest,
) -> Result<pb::ServiceRegistrations, Refusal> {
    let service = parse_service_name(&request.name)?;
    let address = request.address.as_deref().map(parse_service_address).transpose()?;
    send_directory_request(directory, ServiceDiscoveryRequest::Deregister { service, address })
        .await
}

/// Returns the registrations of one service, or of all services if the name is empty.
pub async fn list(
    directory: Option<&dyn DirectoryApi>,
    request: pb::ListServicesRequest,
) -> Result<pb::ServiceRegistrations, Refusal> {
    let service =
        (!request.name.is_empty()).then(|| parse_service_name(&request.name)).transpose()?;
    send_directory_request(directory, ServiceDiscoveryRequest::List { service }).await
}

async fn send_directory_request(
    directory: Option<&dyn DirectoryApi>,
    request: ServiceDiscoveryRequest,
) -> Result<pb::ServiceRegistrations, Refusal> {
    let none =
        || Refusal::failed_precondition("this node is a mirror, which registers no services");
    let found = directory.ok_or_else(none)?.send_request(request).await.map_err(to_rejection)?;
    let to_pb = |RegisteredServiceAddress { service, address, left }| pb::ServiceRegistration {
        name: service,
        address,
        ends_in_ms: left.as_millis() as u64,
    };
    Ok(pb::ServiceRegistrations { services: found.into_iter().map(to_pb).collect() })
}

fn parse_service_name(text: &str) -> Result<String, Refusal> {
    let name = text.to_ascii_lowercase();
    if !is_name(&name) {
        let needed = "1 to 63 letters, digits and hyphens, with no hyphen at the ends";
        return Err(Refusal::invalid(format!(
            "{name:?} is not a valid service name: use {needed}"
        )));
    }
    Ok(name)
}

fn parse_service_address(text: &str) -> Result<SocketAddr, Refusal> {
    text.parse().map_err(|_| {
        let needed = "an IP address and a port, as in 10.0.0.7:8080";
        Refusal::invalid(format!("{text:?} is not a valid service address: use {needed}"))
    })
}

fn to_rejection(error: ServiceDirectoryError) -> Refusal {
    match error {
        ServiceDirectoryError::Elsewhere(ref leader, _) => {
            Refusal::redirect(leader.clone(), error.to_string())
        }
        ServiceDirectoryError::Busy => Refusal::unavailable(error.to_string()),
        ServiceDirectoryError::NotNow(_) | ServiceDirectoryError::Full => {
            Refusal::failed_precondition(error.to_string())
        }
    }
}

fn is_name(text: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    let is_short = (1..=NAME_BYTES_MAX).contains(&text.len());
    is_short && text.bytes().all(allowed) && !text.starts_with('-') && !text.ends_with('-')
}
