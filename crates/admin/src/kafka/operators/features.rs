//! `UpdateFeatures`. Clients cannot set Kafka's feature flags, because the flags are derived from the cluster's
//! protocol version.

use duramen_frontends::kafka::admin::{Code, KafkaSession, code_and_text};
use kafka_protocol::messages::{UpdateFeaturesRequest, UpdateFeaturesResponse};

/// Rejects every request to change a feature flag.
pub async fn update_features(
    session: &mut KafkaSession,
    _: UpdateFeaturesRequest,
) -> UpdateFeaturesResponse {
    let message = "features follow from the cluster's protocol, which `duramen cluster \
        finish-upgrade` raises; they cannot be set or lowered";
    let refusal = Err::<(), _>((Code::InvalidUpdateVersion, message.into()));
    let (code, message) = code_and_text(&session.may_administer().and(refusal));
    UpdateFeaturesResponse::default().with_error_code(code).with_error_message(message)
}
