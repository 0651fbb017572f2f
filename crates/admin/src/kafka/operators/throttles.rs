//! Maps the brokers' replication throttles to the cluster's quota for copies. Both settings of all brokers name that one
//! limit, which suits Kafka's tools, because they set and clear all of them together.

use super::cluster_error_to_kafka;
use super::node_configs::check_is_own_node;
use crate::kafka::configs::{ConfigEdit, ConfigEdits, ConfigValueType, KafkaConfigEntry};
use crate::users;
use duramen_api::control::ControlError;
use duramen_frontends::kafka::admin::{Code, KafkaError, KafkaSession};
use duramen_metadata::cluster::options::OptionChange;
use std::num::NonZeroU64;

const THROTTLES: [&str; 2] =
    ["follower.replication.throttled.rate", "leader.replication.throttled.rate"];

/// A throttle that duramen does not have. Kafka's reassignment tool deletes it together with the others.
const LOG_DIRS_THROTTLE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";

/// Changes a node's settings, of which only the throttles can be changed. If `is_whole` is true, a request that names
/// no throttle removes the limit.
pub async fn alter_node(
    session: &KafkaSession,
    name: &str,
    edits: &ConfigEdits<'_>,
    is_whole: bool,
    is_trial: bool,
) -> Result<(), KafkaError> {
    let change = OptionChange::CopyRate(requested_rate(edits)?);
    session.may_administer()?;
    check_is_own_node(session, name)?;
    if !is_whole && !edits.iter().any(|(name, _)| THROTTLES.contains(name)) {
        return Ok(());
    }
    let control = &*session.app.control;
    let changed = if is_trial {
        change.check_protocol(&control.catalogue()).map_err(ControlError::Rejected)
    } else {
        let time = session.app.limits.request_deadline;
        users::change_option(control, &session.auth, change, time).await
    };
    changed.map_err(|error| cluster_error_to_kafka(&error))
}

/// Returns the throttles, which exist only while the cluster has a limit.
pub(super) fn throttle_entries(session: &KafkaSession) -> Vec<KafkaConfigEntry> {
    let Some(rate) = session.app.control.catalogue().copy_bytes_per_second else {
        return Vec::new();
    };
    let entries = THROTTLES.map(|name| KafkaConfigEntry {
        name,
        value: rate.to_string(),
        is_override: true,
        is_read_only: false,
        kind: ConfigValueType::Long,
        broker_default: None,
    });
    entries.into()
}

/// Returns the lowest rate that the edits set, or `None` if they set none.
fn requested_rate(edits: &ConfigEdits<'_>) -> Result<Option<NonZeroU64>, KafkaError> {
    let mut rates = Vec::new();
    for (name, edit) in edits {
        if *name == LOG_DIRS_THROTTLE && matches!(edit, ConfigEdit::Set(None)) {
            continue;
        }
        if !THROTTLES.contains(name) {
            let message = "a node's settings are in its own configuration: duramen config show";
            return Err((Code::InvalidRequest, message.into()));
        }
        let rate = match edit {
            ConfigEdit::Set(None) => continue,
            ConfigEdit::Set(Some(value)) => value.trim().parse::<NonZeroU64>().ok(),
            ConfigEdit::Append(_) | ConfigEdit::Subtract(_) => None,
        };
        let Some(rate) = rate else {
            let message = format!("set {name} to at least 1 byte per second, or delete it");
            return Err((Code::InvalidConfig, message));
        };
        rates.push(rate);
    }
    Ok(rates.into_iter().min())
}
