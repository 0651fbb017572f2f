//! Kafka's feature flags, which `ApiVersions` lists. No request can set them.

use kafka_protocol::messages::ApiVersionsResponse;
use kafka_protocol::messages::api_versions_response::{FinalizedFeatureKey, SupportedFeatureKey};

/// Each feature with its lowest level and the level in use. Level 0 is omitted because older clients fail on it.
const FEATURES: [(&str, i16, i16); 4] = [
    // Level 7 is Kafka's 3.3-IV3, the oldest that its tools know. Level 22 is 4.0-IV0, which has SCRAM and the new
    // group protocol, but does not promise eligible leader replicas.
    ("metadata.version", 7, 22),
    ("group.version", 1, 1),
    ("transaction.version", 2, 2),
    ("share.version", 1, 1),
];

/// Adds the supported features to an `ApiVersions` response. They are listed as finalized too, if the node knows its
/// cluster's `protocol`.
pub fn announce(response: &mut ApiVersionsResponse, protocol: Option<u32>) {
    // Use the cluster's protocol version as the features epoch. Clients trust the response with the highest epoch, and
    // the protocol version only increases.
    response.finalized_features_epoch = protocol.map_or(-1, i64::from);
    for (name, lowest, level) in FEATURES {
        let supported = SupportedFeatureKey::default().with_name(name.into());
        response
            .supported_features
            .push(supported.with_min_version(lowest).with_max_version(level));
        if protocol.is_some() {
            let used = FinalizedFeatureKey::default().with_name(name.into());
            let used = used.with_min_version_level(level).with_max_version_level(level);
            response.finalized_features.push(used);
        }
    }
}
