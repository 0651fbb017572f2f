//! Kafka's feature flags, which `ApiVersions` lists. They are derived from the cluster's protocol version, and no
//! request can set them.

use duramen_model::{Feature, PROTOCOL_MIN};
use kafka_protocol::messages::ApiVersionsResponse;
use kafka_protocol::messages::api_versions_response::{FinalizedFeatureKey, SupportedFeatureKey};

/// Each feature with its levels, and the first cluster protocol that supports each level. Level 0 is omitted because
/// older clients fail on it.
const FEATURES: [(&str, &[(i16, u32)]); 4] = [
    // Level 7 is Kafka's 3.3-IV3, the oldest that its tools know. Level 22 is 4.0-IV0, which has SCRAM and the new
    // group protocol, but does not promise eligible leader replicas.
    ("metadata.version", &[(7, PROTOCOL_MIN), (22, Feature::ConsumerProtocol.since())]),
    ("group.version", &[(1, Feature::ConsumerProtocol.since())]),
    ("transaction.version", &[(2, Feature::Transactions.since())]),
    ("share.version", &[(1, Feature::ShareGroups.since())]),
];

/// Adds two lists to an `ApiVersions` response: the features that this build supports, and the features that are
/// finalized at the cluster's protocol version. `protocol` is `None` if the node does not know that version yet.
pub fn announce(response: &mut ApiVersionsResponse, protocol: Option<u32>) {
    // Use the cluster's protocol version as the features epoch. Clients trust the response with the highest epoch, and
    // the protocol version only increases.
    response.finalized_features_epoch = protocol.map_or(-1, i64::from);
    for (name, levels) in FEATURES {
        response.supported_features.push(
            SupportedFeatureKey::default()
                .with_name(name.into())
                .with_min_version(levels[0].0)
                .with_max_version(levels[levels.len() - 1].0),
        );
        if let Some((level, _)) = levels.iter().rfind(|(_, since)| Some(*since) <= protocol) {
            let used = FinalizedFeatureKey::default().with_name(name.into());
            let used = used.with_min_version_level(*level).with_max_version_level(*level);
            response.finalized_features.push(used);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_feature_is_in_use_only_once_the_protocol_has_it() {
        let used = |protocol| {
            let mut response = ApiVersionsResponse::default();
            announce(&mut response, protocol);
            let used = response.finalized_features.iter();
            used.map(|one| format!("{}={} ", &*one.name, one.max_version_level)).collect::<String>()
        };
        assert_eq!(used(None), "");
        assert_eq!(used(Some(Feature::ConsumerProtocol.since() - 1)), "metadata.version=7 ");
        assert_eq!(
            used(Some(Feature::ConsumerProtocol.since())),
            "metadata.version=22 group.version=1 "
        );
        assert!(used(Some(Feature::Transactions.since())).ends_with("transaction.version=2 "));
    }
}
