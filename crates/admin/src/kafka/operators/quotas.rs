//! `DescribeClientQuotas` and `AlterClientQuotas`: the byte rates of users and client ids, which `duramen
//! quota` also manages. If the default user has no rate, the setting `quota.bytes_per_second` is reported instead.

use super::cluster_error_to_kafka;
use crate::users;
use duramen_api::control::ControlError;
use duramen_frontends::kafka::admin::{Code, KafkaError, KafkaSession, code_and_text};
use duramen_metadata::cluster::{
    QUOTAS_MAX, QuotaChange, QuotaName, QuotaOwner, QuotaRates, Quotas, RateChange, RateChanges,
};
use kafka_protocol::messages::describe_client_quotas_response::{EntityData, EntryData, ValueData};
use kafka_protocol::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse, alter_client_quotas_request as alter,
    alter_client_quotas_response as alter_response,
};
use kafka_protocol::protocol::StrBytes;
use std::collections::BTreeSet;
use tokio::time::Instant;

const USER: &str = "user";
const CLIENT_ID: &str = "client-id";
const IP: &str = "ip";
/// Kafka's quota entity types.
const KINDS: [&str; 3] = [USER, CLIENT_ID, IP];
const WRITE_RATE: &str = "producer_byte_rate";
const READ_RATE: &str = "consumer_byte_rate";
/// Kafka's other user quotas, which are not supported.
const OTHER_KEYS: [&str; 2] = ["request_percentage", "controller_mutation_rate"];
/// The match types of a filter: an exact name, the default entity, or any entity.
const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const ANY: i8 = 2;

fn invalid(message: &str) -> KafkaError {
    (Code::InvalidRequest, message.into())
}

/// Returns the quotas that match the request's filter.
pub async fn describe_quotas(
    session: &mut KafkaSession,
    request: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    let limits = &session.app.limits;
    let entries = match session.may_describe_cluster().and_then(|()| check_filter(&request)) {
        Ok(()) => users::confirm_catalogue(&*session.app.control, limits.request_deadline)
            .await
            .map(|catalogue| entries(&catalogue.quotas, limits.quota_bytes, &request))
            .map_err(|error| cluster_error_to_kafka(&error)),
        Err(refusal) => Err(refusal),
    };
    let (code, message) = code_and_text(&entries);
    DescribeClientQuotasResponse::default()
        .with_error_code(code)
        .with_error_message(message)
        .with_entries(entries.ok())
}

fn check_filter(request: &DescribeClientQuotasRequest) -> Result<(), KafkaError> {
    let mut kinds = BTreeSet::new();
    for part in &request.components {
        let kind = &*part.entity_type;
        if kind.is_empty() || !kinds.insert(kind) {
            return Err(invalid("a filter must not repeat an entity type"));
        }
        if !KINDS.contains(&kind) {
            let message = "the entity types are user, client-id and ip";
            return Err((Code::UnsupportedVersion, message.into()));
        }
        if !matches!((part.match_type, &part._match), (EXACT, Some(_)) | (DEFAULT | ANY, None)) {
            return Err(invalid(
                "an exact match needs a name, and a match of the default or of any entity must \
                 have none",
            ));
        }
    }
    if kinds.contains(IP) && kinds.len() > 1 {
        return Err(invalid("a filter for ip cannot include another entity type"));
    }
    Ok(())
}

fn entries(
    quotas: &Quotas,
    setting: Option<u64>,
    request: &DescribeClientQuotasRequest,
) -> Vec<EntryData> {
    let default = QuotaOwner::user(None);
    let QuotaRates { write, read, .. } = quotas.stored(&default);
    let default_rates =
        QuotaRates { write: write.or(setting), read: read.or(setting), requests: None };
    let others = quotas.iter().filter(|(owner, _)| **owner != default);
    let all = std::iter::once((&default, default_rates)).chain(others);
    let entries = all.filter(|(owner, _)| is_requested(owner, request)).map(|(owner, rates)| {
        let entity = parts(owner).map(|(kind, name)| {
            let name = name.map(|name| StrBytes::from_string(name.into()));
            EntityData::default().with_entity_type(kind.into()).with_entity_name(name)
        });
        let values = [(WRITE_RATE, rates.write), (READ_RATE, rates.read)].map(|(key, rate)| {
            Some(ValueData::default().with_key(key.into()).with_value(rate? as f64))
        });
        let values = values.into_iter().flatten().collect();
        EntryData::default().with_entity(entity.collect()).with_values(values)
    });
    entries.filter(|entry| !entry.values.is_empty()).collect()
}

/// Iterates over an owner's entity types, each with its name, or `None` for the default.
fn parts(owner: &QuotaOwner) -> impl Iterator<Item = (&'static str, Option<&str>)> {
    let both = [(USER, &owner.user), (CLIENT_ID, &owner.client_id)];
    both.into_iter().filter_map(|(kind, name)| Some((kind, name.as_ref()?.name())))
}

/// An owner matches if it has all of the filter's components. A strict filter allows no further ones.
fn is_requested(owner: &QuotaOwner, filter: &DescribeClientQuotasRequest) -> bool {
    let has_all = filter.components.iter().all(|wanted| {
        parts(owner).any(|(kind, name)| {
            *wanted.entity_type == *kind
                && (wanted.match_type == ANY || wanted._match.as_deref() == name)
        })
    });
    has_all && (!filter.strict || parts(owner).count() == filter.components.len())
}

/// Sets and removes byte rates. The changes for each entity are applied atomically.
pub async fn alter_quotas(
    session: &mut KafkaSession,
    request: AlterClientQuotasRequest,
) -> AlterClientQuotasResponse {
    let mut allowed = session.may_administer();
    if allowed.is_ok() && request.entries.len() > QUOTAS_MAX {
        allowed = Err(invalid(&format!("a request changes at most {QUOTAS_MAX} quotas")));
    }
    let control = &*session.app.control;
    let until = Instant::now() + session.app.limits.request_deadline;
    let mut trial = request.validate_only.then(|| (*control.catalogue().quotas).clone());
    let mut named = BTreeSet::new();
    let mut results = Vec::new();
    for entry in request.entries {
        let outcome = match (allowed.clone().and_then(|()| change(&entry)), &mut trial) {
            (Err(refusal), _) => Err(refusal),
            (Ok(change), _) if !named.insert(change.owner.clone()) => {
                Err(invalid("the request names the entity twice"))
            }
            (Ok(change), Some(trial)) => trial
                .apply(&change)
                .map(drop)
                .map_err(|rejection| cluster_error_to_kafka(&ControlError::Rejected(rejection))),
            (Ok(change), None) => {
                let left = until.saturating_duration_since(Instant::now());
                let changed = users::change_quota(control, &session.auth, change, left).await;
                changed.map_err(|error| cluster_error_to_kafka(&error))
            }
        };
        let entity = entry.entity.into_iter().map(|part| {
            let named = alter_response::EntityData::default().with_entity_name(part.entity_name);
            named.with_entity_type(part.entity_type)
        });
        let (code, message) = code_and_text(&outcome);
        let result = alter_response::EntryData::default().with_entity(entity.collect());
        results.push(result.with_error_code(code).with_error_message(message));
    }
    AlterClientQuotasResponse::default().with_entries(results)
}

fn owner(entity: &[alter::EntityData]) -> Result<QuotaOwner, KafkaError> {
    let wrong = || invalid("the entity must be a user, a client id, or one of each");
    let mut owner = QuotaOwner { user: None, client_id: None };
    for part in entity {
        let name = match &*part.entity_type {
            USER => &mut owner.user,
            CLIENT_ID => &mut owner.client_id,
            IP => {
                let message = "only users and client ids have quotas, not addresses: use \
                    --entity-type users or clients, or `duramen quota set`";
                return Err((Code::PolicyViolation, message.into()));
            }
            _ => return Err(wrong()),
        };
        if name.replace(QuotaName::of(part.entity_name.as_deref())).is_some() {
            return Err(wrong());
        }
    }
    if entity.is_empty() { Err(wrong()) } else { Ok(owner) }
}

fn change(entry: &alter::EntryData) -> Result<QuotaChange, KafkaError> {
    let owner = owner(&entry.entity)?;
    let mut write = RateChange::Keep;
    let mut read = RateChange::Keep;
    let mut keys = BTreeSet::new();
    for op in &entry.ops {
        if !keys.insert(&*op.key) {
            return Err(invalid("the request changes a quota of the entity twice"));
        }
        match &*op.key {
            WRITE_RATE => write = rate(op)?,
            READ_RATE => read = rate(op)?,
            // Removing an unsupported quota succeeds, because no user has one.
            key if OTHER_KEYS.contains(&key) && op.remove => {}
            key if OTHER_KEYS.contains(&key) => {
                let message = format!(
                    "{key} is not supported: a user's quotas are {WRITE_RATE} and {READ_RATE}; \
                     `duramen quota set --requests` limits the number of requests"
                );
                return Err((Code::PolicyViolation, message));
            }
            _ => return Err(invalid(&format!("a user's quotas are {WRITE_RATE} and {READ_RATE}"))),
        }
    }
    Ok(QuotaChange { owner, rates: Some(RateChanges { write, read, requests: RateChange::Keep }) })
}

fn rate(op: &alter::OpData) -> Result<RateChange, KafkaError> {
    if op.remove {
        return Ok(RateChange::Remove);
    }
    if !(1.0..=i64::MAX as f64).contains(&op.value) || op.value.fract() > 0.0 {
        return Err(invalid("a rate must be a whole number of bytes per second, and at least 1"));
    }
    Ok(RateChange::Set(op.value as u64))
}
