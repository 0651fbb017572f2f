//! The metadata of a setting: its key, description and limits, and how its value is parsed and shown. Code that handles
//! all settings (layers, `config show`, `config/node.toml`) uses [`FIELDS`].

pub use super::list::FIELDS;

use super::Settings;
use super::plugins::{PROGRAMS_KEY, split_entries};
use super::value::TomlKind;
use std::net::SocketAddr;

/// The definition of a setting, with functions that access its value in `Settings`.
#[derive(Debug)]
pub struct Field {
    /// The setting's key, which is `section.name`, or just `name` for a top-level setting.
    pub key: &'static str,
    /// The setting's description.
    pub sentence: &'static str,
    /// The type of the value in a TOML file.
    pub toml: TomlKind,
    /// A description of the accepted values, with examples, for error messages.
    pub expected: &'static str,
    /// The point at which a changed value takes effect.
    pub applies: Applies,
    /// Describes the smallest and largest allowed value, or returns `None` if the setting has no limits.
    pub limits: fn() -> Option<String>,
    /// Formats the value in `settings` as text that parses back to the same value.
    pub show: fn(&Settings) -> String,
    /// Sets the value from text. Returns false, and sets nothing, if the text has the wrong type.
    pub set: fn(&mut Settings, &str) -> bool,
    /// Returns whether this setting's value in the given `Settings` is within the allowed range.
    pub within_limits: fn(&Settings) -> bool,
}

/// The point at which a changed setting takes effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Applies {
    /// The change takes effect after the node restarts.
    AfterRestart,
    /// A changed value takes effect after a restart, but new content in the files that the setting names takes effect
    /// at once.
    OnFileChange,
    /// The change takes effect when the node receives SIGHUP. `cli/serve/reload.rs` applies it.
    OnSighup,
}

impl Field {
    /// Returns the name of the setting's environment variable.
    pub fn variable(&self) -> String {
        format!("DURAMEN_{}", self.key.to_ascii_uppercase().replace('.', "_"))
    }

    /// Returns the setting's TOML section, which is empty for top-level settings, and its name within that section.
    pub fn section_and_name(&self) -> (&'static str, &'static str) {
        self.key.split_once('.').unwrap_or(("", self.key))
    }

    /// Formats the value in `settings` with secrets redacted, for files that users may share.
    pub fn show_redacted(&self, settings: &Settings) -> String {
        redacted(self.key, (self.show)(settings))
    }

    /// Formats this setting's value in `settings` as a TOML value.
    pub fn show_toml(&self, settings: &Settings) -> String {
        let text = (self.show)(settings);
        match self.toml {
            TomlKind::Text | TomlKind::Path => toml::Value::String(text).to_string(),
            TomlKind::List => {
                let parts = if self.key == PROGRAMS_KEY {
                    split_entries(&text)
                } else {
                    text.split(',').collect()
                };
                let parts = parts.into_iter().filter(|part| !part.is_empty());
                toml::Value::Array(parts.map(|part| part.into()).collect()).to_string()
            }
            // An unset optional number is written as the string `none`.
            TomlKind::Integer if text == "none" => toml::Value::String(text).to_string(),
            TomlKind::Integer | TomlKind::Number | TomlKind::Boolean => text,
        }
    }
}

/// The suffixes of keys whose values are secret.
const SECRET_SUFFIXES: [&str; 8] = [
    "password",
    "secret",
    "token",
    "credentials",
    "headers",
    ".key",
    "access_key",
    "access_key_id",
];

/// Replaces the value with a placeholder if `key` names a secret setting. Addresses need no redaction, because an
/// address that contains a password is rejected as invalid.
fn redacted(key: &str, value: String) -> String {
    if is_secret(key) && value != "none" { "(not shown)".into() } else { value }
}

/// Whether the value of a key is secret.
pub fn is_secret(key: &str) -> bool {
    SECRET_SUFFIXES.iter().any(|ending| key.ends_with(ending))
}

/// Returns the listening addresses in all `SECTION.addr` settings and in `kafka.listeners`, each with its setting's
/// key. Settings with the value `none` or `auto` are skipped.
pub fn addresses(settings: &Settings) -> impl Iterator<Item = (&'static str, SocketAddr)> {
    let fields = FIELDS.iter().filter(|field| field.key.ends_with(".addr"));
    let ports = fields.filter_map(|field| Some((field.key, (field.show)(settings).parse().ok()?)));
    ports.chain(settings.kafka.listeners.iter().map(|listener| ("kafka.listeners", listener.addr)))
}

/// Returns the metadata of the setting named `key`, or `None` if there is no such setting.
pub fn find(key: &str) -> Option<&'static Field> {
    FIELDS.iter().find(|field| field.key == key)
}

#[cfg(test)]
mod tests {
    use super::redacted;

    #[test]
    fn secrets_are_not_shown_and_everything_else_is() {
        assert_eq!(redacted("rpc.auth_token", "abc".into()), "(not shown)");
        assert_eq!(redacted("gossip.key", "abc".into()), "(not shown)");
        assert_eq!(redacted("x.endpoint", "http://host/a@b".into()), "http://host/a@b");
        assert_eq!(redacted("log.durability", "fsync".into()), "fsync");
    }
}
