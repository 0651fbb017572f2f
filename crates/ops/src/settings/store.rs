//! Parses and validates the object store's settings, and opens the store that they configure.

use super::{Settings, StoreSettings, Value};
use duramen_store::{Location, Secret, Store, StoreError, StoreOptions, is_endpoint};
use std::path::Path;

impl Settings {
    /// Opens the object store at `store.url`, or returns `None` if that setting is unset. This reads credentials from
    /// files and from the `AWS_*` variables, but does not contact the store.
    ///
    /// # Errors
    /// Fails if a configured file cannot be read, or if no access keys are configured for an S3 bucket.
    pub fn store(&self) -> Result<Option<Store>, StoreError> {
        let Some(location) = &self.store.url else { return Ok(None) };
        let options = self.store.options()?.or(StoreOptions::from_environment());
        Store::open(location, &options).map(Some)
    }
}

impl StoreSettings {
    fn options(&self) -> Result<StoreOptions, StoreError> {
        let key = |given: &Option<Secret>, file: Option<&Path>| {
            file.map_or_else(|| Ok(given.clone()), |file| Secret::from_file(file).map(Some))
        };
        let secret_file = self.secret_access_key_file.as_deref();
        Ok(StoreOptions {
            endpoint: self.endpoint.as_ref().map(|endpoint| endpoint.0.as_str().into()),
            region: self.region.clone(),
            virtual_hosted: self.virtual_hosted,
            ca_file: self.ca_file.clone(),
            access_key_id: key(&self.access_key_id, self.access_key_id_file.as_deref())?,
            secret_access_key: key(&self.secret_access_key, secret_file)?,
            session_token: None,
            cloud_role: self.cloud_role,
        })
    }
}

/// Validates the store settings, and adds any violations to `violations`.
pub(super) fn check_store(store: &StoreSettings, violations: &mut Vec<(&'static str, String)>) {
    let has_bucket = store.url.as_ref().is_some_and(|url| !url.is_directory());
    if !has_bucket && *store != (StoreSettings { url: store.url.clone(), ..Default::default() }) {
        let rule = "the other settings of section store need s3://BUCKET/PREFIX here";
        violations.push(("store.url", rule.into()));
    }
    if store.access_key_id.is_some() && store.access_key_id_file.is_some() {
        violations.push(("store.access_key_id_file", "store.access_key_id is set too".into()));
    }
    if store.secret_access_key.is_some() && store.secret_access_key_file.is_some() {
        violations
            .push(("store.secret_access_key_file", "store.secret_access_key is set too".into()));
    }
}

impl Value for Option<Location> {
    const EXPECTED: &'static str =
        "\"none\", a directory, or \"s3://BUCKET/PREFIX\" without user and password";

    fn read(text: &str) -> Option<Self> {
        if text == "none" { Some(None) } else { Location::parse(text).ok().map(Some) }
    }

    fn show(&self) -> String {
        self.as_ref().map_or_else(|| "none".into(), Location::to_string)
    }
}

/// The URL of an S3-compatible server. The URL contains no password.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreEndpoint(String);

impl Value for Option<StoreEndpoint> {
    const EXPECTED: &'static str = "\"none\", or an address without user and password, such as \
        \"https://s3.example.com\"";

    fn read(text: &str) -> Option<Self> {
        match text {
            "none" => Some(None),
            _ => is_endpoint(text).then(|| Some(StoreEndpoint(text.into()))),
        }
    }

    fn show(&self) -> String {
        self.as_ref().map_or("none", |endpoint| &endpoint.0).into()
    }
}

impl Value for Option<Secret> {
    const EXPECTED: &'static str = "\"none\", or a key as text without spaces";

    fn read(text: &str) -> Option<Self> {
        let is_key = !text.is_empty() && text.chars().all(|c| c.is_ascii_graphic());
        is_key.then(|| (text != "none").then(|| text.into()))
    }

    /// Returns the secret in plain text. Code that prints settings must redact it with `fields::is_secret`.
    fn show(&self) -> String {
        self.as_ref().map_or("none", Secret::expose).into()
    }
}

#[cfg(test)]
mod tests {
    use crate::settings::fields::FIELDS;
    use crate::settings::{Loaded, SettingSources, SettingsError};

    fn layered(section: &str) -> Result<Loaded, SettingsError> {
        let file = Some(("node.toml".into(), format!("[store]\n{section}")));
        SettingSources { file, ..SettingSources::default() }.merge_and_validate()
    }

    #[test]
    fn keys_open_a_bucket_and_are_never_shown() {
        let section = "url = 's3://b/p'\nendpoint = 'http://127.0.0.1:1'\n\
            access_key_id = 'a'\nsecret_access_key = 'hunter2'";
        let settings = layered(section).unwrap().settings;
        assert_eq!(settings.store().unwrap().unwrap().to_string(), "s3://b/p");
        let shown: String = FIELDS.iter().map(|field| field.show_redacted(&settings)).collect();
        assert!(!format!("{shown} {settings:?}").contains("hunter2"));
    }

    #[test]
    fn wrong_settings_are_rejected_without_their_secrets() {
        for section in [
            "url = 's3://a:7654321@b'",
            "url = 's3://b?secret=7654321'",
            "url = 's3://b'\nendpoint = 'a:7654321@host'",
            "url = 's3://b'\nsecret_access_key = 7654321",
            "url = 's3://b'\nsecret_access_key = '7654321 '",
            "url = '/directory'\nsecret_access_key = '7654321'",
        ] {
            let error = layered(section).unwrap_err();
            assert!(!format!("{error} {error:?}").contains("7654321"), "{error}");
        }
    }
}
