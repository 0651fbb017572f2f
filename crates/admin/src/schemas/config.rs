//! Reads and changes the schema registry's compatibility level and mode, for one subject or globally.

use super::error::RegistryApiError;
use super::register::is_blank;
use super::request::{RegistrySettingKind, SubjectName};
use super::work::{RegistryRequestHandler, RegistryResponseWithEdits, RegistryResult};
use duramen_api::schemas::{GLOBAL, RegistryConfig, RegistryEdit, RegistryMode, SchemaIdCounter};
use duramen_metadata::access::Action;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use std::sync::Arc;

/// Parses the name of a compatibility level or a mode, ignoring case.
fn parse_variant_name<T: DeserializeOwned>(name: Option<Value>) -> Option<T> {
    serde_json::from_value(name?.as_str()?.to_ascii_uppercase().into()).ok()
}

impl RegistryRequestHandler<'_> {
    pub fn setting(&self, setting: RegistrySettingKind, subject: &str) -> RegistryResult<Value> {
        if subject != GLOBAL {
            self.check_may_read_subject(subject)?;
        }
        self.value_of(setting, subject, self.request.query.default_to_global)
    }

    fn value_of(
        &self,
        setting: RegistrySettingKind,
        subject: &str,
        inherits: bool,
    ) -> RegistryResult<Value> {
        let own = self.registry.config(subject);
        let inherits = inherits || subject == GLOBAL;
        let (code, what) = match setting {
            RegistrySettingKind::Level if inherits || own.level.is_some() => {
                let mut value = json!({"compatibilityLevel": self.registry.level(subject)});
                let normalize =
                    if inherits { self.registry.normalize(subject) } else { own.normalize };
                if let Some(normalize) = normalize {
                    value["normalize"] = normalize.into();
                }
                return Ok(value);
            }
            RegistrySettingKind::Level if own.normalize.is_some() => {
                return Ok(json!({"normalize": own.normalize}));
            }
            RegistrySettingKind::Mode if inherits || own.mode.is_some() => {
                return Ok(json!({"mode": self.registry.mode(subject)}));
            }
            RegistrySettingKind::Level => (40408, "compatibility"),
            RegistrySettingKind::Mode => (40409, "mode"),
        };
        Err(RegistryApiError::new(
            code,
            format!("Subject '{subject}' does not have subject-level {what} configured"),
        ))
    }

    fn check_change(&self, setting: RegistrySettingKind, subject: &str) -> RegistryResult<()> {
        match setting {
            RegistrySettingKind::Level => {
                self.check(Action::Alter, subject).and_then(|()| self.check_writable(subject))
            }
            RegistrySettingKind::Mode => self.check(Action::Admin, subject),
        }
    }

    pub fn set(&self, setting: RegistrySettingKind, subject: &SubjectName) -> RegistryResult {
        self.check_change(setting, subject)?;
        let mut body: Map<String, Value> = self.request.body()?;
        let mut config = self.registry.config(subject);
        if config == RegistryConfig::default() {
            self.check_capacity(0)?;
        }
        let normalize = body.remove("normalize");
        let given = match setting {
            RegistrySettingKind::Level => {
                body.remove("compatibility").or(body.remove("compatibilityLevel"))
            }
            RegistrySettingKind::Mode => body.remove("mode"),
        };
        if let Some((name, _)) = body.iter().find(|(_, value)| !is_blank(value)) {
            return Err(RegistryApiError::unsupported(42205, &format!("the setting {name:.100}")));
        }
        let mut response = match setting {
            RegistrySettingKind::Level if given.is_none() && normalize.is_some() => json!({}),
            RegistrySettingKind::Level => {
                let levels = "the levels are NONE, BACKWARD, FORWARD and FULL, the last three also with _TRANSITIVE";
                json!({"compatibility": config.level.insert(parse_variant_name(given).ok_or_else(|| RegistryApiError::new(42203, levels))?)})
            }
            RegistrySettingKind::Mode => {
                json!({"mode": config.mode.insert(self.mode(parse_variant_name(given), subject)?)})
            }
        };
        if let (RegistrySettingKind::Level, Some(normalize)) =
            (setting, normalize.filter(|it| !it.is_null()))
        {
            // Confluent's registry also accepts the string "true".
            let flag = normalize.as_bool().or_else(|| normalize.as_str()?.parse().ok());
            config.normalize =
                Some(flag.ok_or_else(|| {
                    RegistryApiError::new(422, "normalize must be true or false")
                })?);
            response["normalize"] = json!(config.normalize);
        }
        let mut outcome =
            config_change_outcome(subject, config, format!("set {response}"), response);
        if let (RegistrySettingKind::Mode, GLOBAL, Some(id)) =
            (setting, &**subject, self.request.query.reserved_ids)
        {
            let counter = self.registry.counter();
            outcome.edits.push(RegistryEdit::Counter(SchemaIdCounter {
                last_id: counter.last_id.max(id),
                ..counter
            }));
        }
        Ok(outcome)
    }

    fn mode(&self, mode: Option<RegistryMode>, subject: &str) -> RegistryResult<RegistryMode> {
        let modes = "the modes are READWRITE, READONLY, READONLY_OVERRIDE and IMPORT";
        let mode = mode.ok_or_else(|| RegistryApiError::new(42204, modes))?;
        let is_live = |subject: &str| self.live(subject).next().is_some();
        let has_schemas = is_live(subject)
            || subject == GLOBAL && self.registry.subjects("").any(|it| is_live(it));
        let begins =
            mode == RegistryMode::Import && self.registry.mode(subject) != RegistryMode::Import;
        if begins && has_schemas && !self.request.query.force {
            return Err(RegistryApiError::not_permitted(
                "Cannot import since found existing subjects; force=true permits it",
            ));
        }
        Ok(mode)
    }

    pub fn unset(&self, setting: RegistrySettingKind, subject: &SubjectName) -> RegistryResult {
        self.check_change(setting, subject)?;
        let old = self
            .value_of(setting, subject, false)
            .map_err(|_| RegistryApiError::no_subject(subject))?;
        let config = match setting {
            RegistrySettingKind::Level => {
                RegistryConfig { level: None, normalize: None, ..self.registry.config(subject) }
            }
            RegistrySettingKind::Mode => {
                RegistryConfig { mode: None, ..self.registry.config(subject) }
            }
        };
        Ok(config_change_outcome(subject, config, format!("remove {old}"), old))
    }
}

fn config_change_outcome(
    subject: &SubjectName,
    config: RegistryConfig,
    what: String,
    response: Value,
) -> RegistryResponseWithEdits {
    let edits = vec![RegistryEdit::Config(
        Arc::clone(subject),
        Some(config).filter(|it| *it != RegistryConfig::default()),
    )];
    let change = match &**subject {
        GLOBAL => format!("{what} for all subjects"),
        subject => format!("{what} for the subject {subject}"),
    };
    RegistryResponseWithEdits { edits, change, ..response.into() }
}
