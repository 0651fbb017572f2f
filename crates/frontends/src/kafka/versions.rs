//! Handles `ApiVersions`, which lists the requests and versions that this node supports.

use super::errors::{Code, OK};
use super::fields::Unanswerable;
use super::frame::{Answer, Request};
use super::session::Session;
use super::table::Api;
use super::{features, librdkafka, share};
use bytes::BytesMut;
use duramen_model::SHARE_GROUPS_SINCE;
use kafka_protocol::messages::ApiVersionsResponse;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::protocol::Encodable;

/// The first version that lists features.
const FEATURES_SINCE: i16 = 3;

/// Responds even if the request's message is malformed. For an unsupported version, the response uses version 0 and has
/// an error, and the client retries.
pub fn answer(session: &mut Session, request: &Request) -> Result<Option<Answer>, Unanswerable> {
    let catalogue = Some(session.app.control.catalogue()).filter(|it| it.is_founded());
    let protocol = catalogue.map(|catalogue| catalogue.protocol);
    let has_shares = protocol.is_none_or(|protocol| protocol >= SHARE_GROUPS_SINCE);
    let listed = Api::ALL.iter().filter(|api| has_shares || !share::REQUESTS.contains(&api.key));
    let versions = listed.map(|api| {
        let (min, max) = api.versions;
        ApiVersion::default()
            .with_api_key(api.key as i16)
            .with_min_version(min)
            .with_max_version(max)
    });
    let is_known = Api::find(request.key).is_some_and(|(_, api)| api.speaks(request.version));
    let (version, code) = match is_known {
        true => (request.version, OK),
        false => (0, Code::UnsupportedVersion.code()),
    };
    let mut response =
        ApiVersionsResponse::default().with_error_code(code).with_api_keys(versions.collect());
    if version >= FEATURES_SINCE {
        features::announce(&mut response, protocol);
    }
    let mut message = BytesMut::new();
    response
        .encode(&mut message, version)
        .map_err(|error| Unanswerable::Invalid(error.to_string()))?;
    session.is_librdkafka = librdkafka::is_sender_of(request);
    session.greeting.answered(session.app.late_ends.clock.monotonic());
    // Every version uses the old header format, because the client does not know yet what the node supports.
    Ok(Some(Answer::new(request, false, vec![message.freeze()])))
}
