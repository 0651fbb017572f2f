//! Handles `ApiVersions`, which lists the requests and versions that this node supports.

use super::errors::{Code, OK};
use super::fields::FatalRequestError;
use super::frame::{KafkaRequest, ResponseFrame};
use super::session::KafkaSession;
use super::table::KafkaApiSpec;
use super::{features, librdkafka};
use bytes::BytesMut;
use kafka_protocol::messages::ApiVersionsResponse;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::protocol::Encodable;
use kafka_protocol::protocol::StrBytes;

/// The first version of `ApiVersions` whose response lists features.
const FEATURES_SINCE: i16 = 3;

/// Handles `ApiVersions`, and responds even if the request's body is malformed. A request in an unsupported version
/// gets an error response in version 0, after which the client retries with a supported version.
pub fn handle_api_versions(
    session: &mut KafkaSession,
    request: &KafkaRequest,
) -> Result<Option<ResponseFrame>, FatalRequestError> {
    let catalogue = Some(session.app.control.catalogue()).filter(|it| it.is_founded());
    let protocol = catalogue.map(|catalogue| catalogue.protocol);
    let versions = KafkaApiSpec::ALL.iter().map(|api| {
        let (min, max) = api.versions;
        ApiVersion::default()
            .with_api_key(api.key as i16)
            .with_min_version(min)
            .with_max_version(max)
    });
    let is_known = KafkaApiSpec::find(request.key)
        .is_some_and(|(_, api)| api.supports_version(request.version));
    let (version, code) =
        if is_known { (request.version, OK) } else { (0, Code::UnsupportedVersion.code()) };
    let mut response =
        ApiVersionsResponse::default().with_error_code(code).with_api_keys(versions.collect());
    if version >= FEATURES_SINCE {
        features::announce(&mut response, protocol);
    }
    let mut message = BytesMut::new();
    response
        .encode(&mut message, version)
        .map_err(|error| FatalRequestError::Invalid(error.to_string()))?;
    let [software, release] = software(request).unwrap_or_default();
    session.is_librdkafka = librdkafka::is_software_name(&software);
    session.is_java = &*software == "apache-kafka-java";
    session.software =
        format!("{software} {release}").trim().chars().take(SOFTWARE_CHARS_MAX).collect();
    session.api_versions_time.record_response(session.app.late_end_txn.clock.monotonic());
    // Every version uses the old header format, because the client does not know yet what the node supports.
    Ok(Some(ResponseFrame::new(request, false, vec![message.freeze()])))
}

/// The length at which a connection stops remembering the name of its client's software.
const SOFTWARE_CHARS_MAX: usize = 128;

/// Returns the name and the version of the client's software, if its `ApiVersions` request has them.
fn software(request: &KafkaRequest) -> Option<[StrBytes; 2]> {
    /// The first version of `ApiVersions` in which a client names its software.
    const SOFTWARE_NAME_SINCE: i16 = 3;
    if request.version < SOFTWARE_NAME_SINCE {
        return None;
    }
    let mut message = request.message(true).ok()?;
    Some([message.text().ok()??, message.text().ok().flatten().unwrap_or_default()])
}
