//! Serves Kafka's config requests for the resource type `GROUP`. Any node accepts these requests, and relays them to
//! the group coordinator, which stores the settings.

use crate::kafka::configs::{ConfigEdit, ConfigEdits, ConfigValueType, KafkaConfigEntry};
use duramen_api::groups::share::{
    RelayError, RelayedShareRequest, RelayedShareResponse, SHARE_SETTINGS, ShareSettingOverrides,
};
use duramen_frontends::kafka::admin::{
    Code, GroupClientConnection, KafkaError, KafkaSession, share_rejection, unexpected,
};
use duramen_metadata::access::Action;
use duramen_model::TopicName;

/// The maximum number of setting changes in one request. It is also the maximum length of a name or value, in bytes.
const EDITS_MAX: usize = 256;

fn to_kafka_error(error: RelayError) -> KafkaError {
    let code = match error {
        RelayError::InvalidSetting(_) => Code::InvalidConfig,
        RelayError::Unavailable => Code::RequestTimedOut,
        RelayError::UnknownGroup | RelayError::Impossible(_) => Code::InvalidRequest,
    };
    (code, error.to_string())
}

/// Returns the settings that are set on a group, and the topics that the group reads.
async fn group_settings(
    session: &KafkaSession,
    group: &str,
) -> Result<(ShareSettingOverrides, Vec<TopicName>), KafkaError> {
    match session.relay(group, RelayedShareRequest::Settings).await.0.map_err(to_kafka_error)? {
        RelayedShareResponse::Settings(settings, topics) => Ok((settings, topics)),
        _ => Err(unexpected()),
    }
}

/// Returns all settings of a group. The group does not have to exist.
pub async fn configs_of_group(
    session: &KafkaSession,
    group: &str,
) -> Result<Vec<KafkaConfigEntry>, KafkaError> {
    session.check_group(Action::Describe, group)?;
    let (ShareSettingOverrides(own), _) = group_settings(session, group).await?;
    let configs = SHARE_SETTINGS.iter().map(|setting| KafkaConfigEntry {
        name: setting.name,
        value: own.get(setting.name).map_or(setting.default, String::as_str).into(),
        is_override: own.contains_key(setting.name),
        is_read_only: false,
        kind: match setting.default {
            _ if setting.bounds.is_some() => ConfigValueType::Int,
            "true" | "false" => ConfigValueType::Boolean,
            _ => ConfigValueType::Text,
        },
        broker_default: None,
    });
    Ok(configs.collect())
}

/// Changes a group's settings. The client needs the permissions that deleting the group would require.
pub async fn alter_group(
    session: &KafkaSession,
    group: &str,
    edits: &ConfigEdits<'_>,
    is_whole: bool,
    is_trial: bool,
) -> Result<(), KafkaError> {
    if session.is_untrusted_remote() {
        let reason =
            "settings can only be changed from the node's own machine, or with a certificate";
        return Err((Code::GroupAuthorizationFailed, reason.into()));
    }
    [Action::Consume, Action::Delete]
        .into_iter()
        .try_for_each(|it| session.check_group(it, group))?;
    if let Some(by) = session.caller_permissions() {
        let denied = |error: _| share_rejection(&Into::into(error));
        by.check_consume(None).map_err(denied)?;
        let (_, topics) = group_settings(session, group).await?;
        topics.iter().try_for_each(|topic| by.check_consume(Some(topic))).map_err(denied)?;
    }
    let edits = edits.iter().enumerate().map(|(index, (name, edit))| match edit {
        ConfigEdit::Set(value)
            if index.max(name.len()).max(value.map_or(0, str::len)) < EDITS_MAX =>
        {
            Ok(((*name).to_owned(), value.map(str::to_owned)))
        }
        ConfigEdit::Set(_) => Err((
            Code::InvalidConfig,
            "the request has too many group settings, or a name or value is too long".into(),
        )),
        _ => Err((Code::InvalidConfig, "no setting of a group is a list".into())),
    });
    let edits: Vec<_> = edits.collect::<Result<_, KafkaError>>()?;
    let what = format!("change settings of the group {group:?}: {edits:?}");
    let (done, _) =
        session.relay(group, RelayedShareRequest::Configure { edits, is_whole, is_trial }).await;
    if !is_trial {
        session.auth.audit_client_change(
            what,
            done.as_ref().map_or_else(ToString::to_string, |_| "done".into()),
        );
    }
    done.map(drop).map_err(to_kafka_error)
}

/// Returns the groups that have settings and are visible to the client.
pub async fn configured_groups(session: &KafkaSession) -> Result<Vec<String>, Code> {
    let mut names = match session.relay("", RelayedShareRequest::Configured(None)).await.0 {
        Ok(RelayedShareResponse::Names(names)) => names,
        Err(RelayError::Unavailable) => return Err(Code::RequestTimedOut),
        _ => Vec::new(),
    };
    if let Some(by) = session.caller_permissions() {
        names.retain(|name| by.may_list_group(name) == Ok(true));
    }
    Ok(names)
}
