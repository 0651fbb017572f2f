//! Merges the four layers that a setting may come from: defaults, the configuration file, environment variables and
//! flags.
//!
//! [`SettingSources::gather`] reads the environment and the file. Merging then works on that captured input.

use super::error::{SettingProblem, SettingsError};
use super::fields::{self, FIELDS, Field};
use super::file::{self, ConfigFileEntry, ConfigFileValue};
use super::plugins::{PROGRAMS_KEY, join_entries};
use super::value::TomlKind;
use super::{HostPort, Settings, Value, home, proglog, rules, variables};
use crate::suggest::nearest;
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// The environment variable that names the configuration file, unless a command-line flag names it.
pub(super) const CONFIG_VARIABLE: &str = "DURAMEN_CONFIG";
/// The environment variable that lists the addresses of the nodes to which client commands connect.
pub const CLIENTS_VARIABLE: &str = "DURAMEN_ADDR";
/// The environment variable for the address on which a node serves gRPC.
/// Without [`CLIENTS_VARIABLE`], client commands connect there too.
pub const SERVERS_VARIABLE: &str = "DURAMEN_RPC_ADDR";
/// The `DURAMEN_` variables that only client commands use, and that a node therefore ignores.
const CLIENT_VARIABLES: [&str; 9] = [
    CLIENTS_VARIABLE,
    "DURAMEN_TOKEN",
    "DURAMEN_TOKEN_FILE",
    "DURAMEN_USER",
    "DURAMEN_PASSWORD",
    "DURAMEN_PASSWORD_FILE",
    "DURAMEN_URL",
    "DURAMEN_REGISTRY_AUTH",
    "DURAMEN_HEALTH_CAUGHT_UP",
];
/// The variable that makes every unknown `DURAMEN_*` variable an error, even if it resembles no setting. Test fixtures
/// set it, because nobody reads the warnings in their logs.
const STRICT_VARIABLE: &str = "DURAMEN_REJECT_UNKNOWN_VARIABLES";
/// The environment variable for `tls.dir`. Client commands also use it to find their own certificates.
const TLS_DIR_VARIABLE: &str = "DURAMEN_TLS_DIR";
/// The placeholder for the configuration file's directory, at the beginning of a path in that file.
const CONFIG_DIR: &str = "{config_dir}";
/// The minimum Jaro-Winkler similarity of a suggested name, where 1 means equal.
const SIMILARITY_MIN: f64 = 0.8;

/// The source of a setting's value, such as the configuration file, the environment or a flag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// The setting is not configured anywhere, so it has its default value.
    Default,
    /// The configuration file.
    File {
        file: PathBuf,
        /// The line number in the configuration file, counted from 1.
        line: usize,
    },
    /// An environment variable.
    Environment {
        /// The variable's name.
        variable: String,
    },
    /// A flag on the command line.
    Flag {
        /// The flag's name, including its dashes.
        name: &'static str,
    },
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File { file, line } => write!(f, "{}:{line}", file.display()),
            Self::Environment { variable } => f.write_str(variable),
            Self::Flag { name } => f.write_str(name),
        }
    }
}

/// A setting given on the command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandLineSetting {
    /// The flag's name, including its leading dashes.
    pub name: &'static str,
    /// The key of the setting that the flag sets.
    pub key: &'static str,
    /// The value as text.
    pub value: String,
}

/// The unparsed sources of the settings: command-line flags, environment variables and the configuration file.
#[derive(Debug, Clone, Default)]
pub struct SettingSources {
    /// The command-line flags, which override the environment and the configuration file.
    pub flags: Vec<CommandLineSetting>,
    /// Environment variables; those that do not begin with `DURAMEN_` are ignored.
    pub environment: Vec<(String, String)>,
    /// The configuration file's path and text.
    pub file: Option<(PathBuf, String)>,
    /// The home directory, for paths that begin with `~`.
    pub home: Option<PathBuf>,
}

/// Valid settings, and where each came from.
#[derive(Debug, Clone)]
pub struct Loaded {
    pub settings: Settings,
    /// Warnings for the operator.
    pub warnings: Vec<String>,
    /// The configuration file that was read.
    pub file: Option<PathBuf>,
    origins: BTreeMap<&'static str, Origin>,
}

impl Loaded {
    /// Returns the origin of the value of `key`.
    pub fn origin(&self, key: &str) -> Origin {
        self.origins.get(key).cloned().unwrap_or(Origin::Default)
    }

    /// Copies the value of one setting, and its origin, from a newer configuration.
    pub fn take_over(&mut self, field: &Field, newer: &Self) {
        (field.set)(&mut self.settings, &(field.show)(&newer.settings));
        self.origins.insert(field.key, newer.origin(field.key));
    }

    /// Returns the keys whose values differ in `newer`.
    pub fn changed_keys(&self, newer: &Settings) -> Vec<&'static str> {
        let changed = |field: &&Field| (field.show)(&self.settings) != (field.show)(newer);
        FIELDS.iter().filter(changed).map(|field| field.key).collect()
    }
}

impl SettingSources {
    /// Reads the environment and the configuration file. The file is `config` if given, and otherwise the one that
    /// `DURAMEN_CONFIG` names. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if the configuration file cannot be read.
    pub fn gather(
        flags: Vec<CommandLineSetting>,
        config: Option<&Path>,
    ) -> Result<Self, SettingsError> {
        let environment: Vec<(String, String)> = std::env::vars_os()
            .map(|(name, value)| (name.to_string_lossy().into(), value.to_string_lossy().into()))
            .collect();
        let named = environment.iter().find(|(name, _)| name == CONFIG_VARIABLE);
        let named =
            named.map(|(_, path)| Path::new(path)).filter(|path| !path.as_os_str().is_empty());
        let home = home::home_dir();
        let of_home = |path: &Path| home::resolved(path, home.as_deref());
        let config = config.or(named).map(|path| of_home(path).unwrap_or_else(|| path.to_owned()));
        let file = config.as_deref().map(read_file).transpose()?;
        Ok(Self { flags, environment, file, home })
    }

    /// Removes and returns `DURAMEN_RPC_ADDR` if its value can only be meant for client commands, because it lists
    /// several nodes or uses a host name. A node refuses to start with such a value. Commands that only show settings
    /// call this method to ignore the value instead.
    pub fn take_client_rpc_addr(&mut self) -> Option<String> {
        let is_it =
            |(name, value): &(String, String)| name == SERVERS_VARIABLE && is_for_clients(value);
        let at = self.environment.iter().position(is_it)?;
        Some(self.environment.remove(at).1)
    }

    /// Resolves only the `data_dir` setting, for commands that read the data directory. Errors in other settings are
    /// ignored.
    ///
    /// # Errors
    /// Fails if `data_dir` is invalid, or if the configuration file has an error and may be the source of `data_dir`.
    pub fn data_dir(&self) -> Result<PathBuf, SettingsError> {
        let SettingsMerger { settings, origins, problems: mut faults, .. } = self.apply_layers();
        let of_file = matches!(origins.get("data_dir"), None | Some(Origin::File { .. }));
        faults.retain(|fault| match fault {
            SettingProblem::WrongKind { key, .. } | SettingProblem::Forbidden { key, .. } => {
                *key == "data_dir"
            }
            SettingProblem::ForClients { .. } | SettingProblem::UnknownVariable { .. } => false,
            SettingProblem::Unreadable { .. }
            | SettingProblem::Syntax { .. }
            | SettingProblem::UnknownKey { .. } => of_file,
        });
        if faults.is_empty() { Ok(settings.data_dir) } else { Err(SettingsError { faults }) }
    }

    /// Applies the configuration file, the environment and the flags to the defaults, and validates the result.
    ///
    /// # Errors
    /// Returns all errors in the settings at once.
    pub fn merge_and_validate(&self) -> Result<Loaded, SettingsError> {
        self.apply_layers().finish(self.file.as_ref().map(|(path, _)| path.clone()))
    }

    fn apply_layers(&self) -> SettingsMerger {
        let is_strict =
            self.environment.iter().any(|(name, value)| name == STRICT_VARIABLE && value == "true");
        let mut layers =
            SettingsMerger { home: self.home.clone(), is_strict, ..SettingsMerger::default() };
        if let Some((file, text)) = &self.file {
            layers.apply_file(file, text);
        }
        for (variable, value) in &self.environment {
            // Skip a variable whose setting is also given as a flag, so that an invalid value in it causes no error.
            let overrides_variable = |flag: &CommandLineSetting| {
                fields::find(flag.key).is_some_and(|field| field.variable() == *variable)
            };
            if !self.flags.iter().any(overrides_variable) {
                layers.apply_variable(variable, value);
            }
        }
        for flag in &self.flags {
            let field = fields::find(flag.key).expect("flags name fields that exist");
            layers.apply_value(field, &flag.value, Origin::Flag { name: flag.name });
        }
        layers
    }
}

/// Returns whether `value` is valid as a list of nodes to connect to, but not as an address to listen on.
fn is_for_clients(value: &str) -> bool {
    let nodes = Vec::<HostPort>::read(value).unwrap_or_default();
    SocketAddr::read(value).is_none() && !nodes.is_empty()
}

#[allow(clippy::disallowed_methods, reason = "reads the configuration file")]
fn read_file(path: &Path) -> Result<(PathBuf, String), SettingsError> {
    match std::fs::read(path).and_then(duramen_model::text_of) {
        Ok(text) => Ok((path.to_owned(), text)),
        Err(source) => Err(SettingsError {
            faults: vec![SettingProblem::Unreadable { file: path.to_owned(), source }],
        }),
    }
}

#[derive(Default)]
struct SettingsMerger {
    home: Option<PathBuf>,
    /// Whether an unknown `DURAMEN_*` environment variable is an error rather than a warning.
    is_strict: bool,
    settings: Settings,
    origins: BTreeMap<&'static str, Origin>,
    warnings: Vec<String>,
    problems: Vec<SettingProblem>,
}

impl SettingsMerger {
    fn apply_value(&mut self, field: &'static Field, text: &str, origin: Origin) {
        let mut text = text.to_owned();
        if field.toml == TomlKind::Path {
            if let Ok(rest) = Path::new(&text).strip_prefix(CONFIG_DIR) {
                let Origin::File { file, .. } = &origin else {
                    let rule = format!("{CONFIG_DIR} has a meaning only in the configuration file");
                    let key = field.key;
                    let value = text;
                    return self.problems.push(SettingProblem::Forbidden {
                        origin,
                        key,
                        value,
                        rule,
                    });
                };
                text = resolve_relative_to(file, rest).to_string_lossy().into_owned();
            }
            match home::resolved(text.as_ref(), self.home.as_deref()) {
                Some(path) => text = path.to_string_lossy().into_owned(),
                None => {
                    let key = field.key;
                    let value = text;
                    let rule = home::HOMELESS.into();
                    return self.problems.push(SettingProblem::Forbidden {
                        origin,
                        key,
                        value,
                        rule,
                    });
                }
            }
        }
        if (field.set)(&mut self.settings, &text) {
            self.origins.insert(field.key, origin);
        } else {
            // Keep rejected secrets and `store.*` values out of the error. A malformed object store URL could contain
            // credentials at any position.
            let found = if fields::is_secret(field.key) || field.key.starts_with("store.") {
                "not one".to_owned()
            } else {
                format!("\"{}\"", redact_credentials(&text))
            };
            self.wrong_kind(field, found, origin);
        }
    }

    fn wrong_kind(&mut self, field: &'static Field, found: String, origin: Origin) {
        let Field { key, expected, .. } = *field;
        self.problems.push(SettingProblem::WrongKind { origin, key, found, expected });
    }

    fn apply_variable(&mut self, variable: &str, value: &str) {
        // `duramen queue work` passes a message's metadata to its command in `DURAMEN_MESSAGE_*` variables, which are
        // not settings.
        let is_client_variable =
            CLIENT_VARIABLES.contains(&variable) || variable.starts_with("DURAMEN_MESSAGE_");
        let is_no_setting =
            is_client_variable || [CONFIG_VARIABLE, STRICT_VARIABLE].contains(&variable);
        if is_no_setting || !variables::has_prefix(variable) {
            return;
        }
        if variable == SERVERS_VARIABLE && is_for_clients(value) {
            return self.problems.push(SettingProblem::ForClients { value: value.into() });
        }
        // The user may have exported `DURAMEN_TLS_DIR` with only client commands in mind. If the configuration file
        // sets both `tls.dir` and `tls.cert_file`, ignore the variable, so that it does not replace the node's CAs and
        // revocation list.
        let is_in_file = |key: &str| matches!(self.origins.get(key), Some(Origin::File { .. }));
        if variable == TLS_DIR_VARIABLE && is_in_file("tls.dir") && is_in_file("tls.cert_file") {
            return self.warnings.push(format!(
                "{variable} is ignored: the configuration file sets tls.dir and tls.cert_file"
            ));
        }
        if let Some(field) = FIELDS.iter().find(|field| field.variable() == variable) {
            return self.apply_value(
                field,
                value,
                Origin::Environment { variable: variable.into() },
            );
        }
        if variables::is_service_link(variable) {
            return;
        }
        let known: Vec<String> = FIELDS.iter().map(Field::variable).collect();
        let settings = || known.iter().map(String::as_str).chain([CONFIG_VARIABLE]);
        let nearest = nearest(variable, settings().chain(CLIENT_VARIABLES), SIMILARITY_MIN);
        let hint = nearest.map_or_else(String::new, |name| format!("; did you mean {name}?"));
        let is_for_clients = nearest.is_some_and(|name| CLIENT_VARIABLES.contains(&name));
        if self.is_strict || variables::resembles(variable, settings(), is_for_clients) {
            return self
                .problems
                .push(SettingProblem::UnknownVariable { variable: variable.into(), hint });
        }
        self.warnings.push(format!("unknown environment variable {variable} is ignored{hint}"));
    }

    fn apply_file(&mut self, file: &Path, text: &str) {
        let entries = match file::read(file, text) {
            Ok(entries) => entries,
            Err(fault) => return self.problems.push(fault),
        };
        let entries =
            proglog::translate_keys(file, entries, &mut self.problems, &mut self.warnings);
        for entry in entries {
            self.apply_file_value(file, entry);
        }
    }

    fn apply_file_value(
        &mut self,
        file: &Path,
        ConfigFileEntry { key, line, value }: ConfigFileEntry,
    ) {
        let Some(field) = fields::find(&key) else {
            let nearest = nearest(&key, FIELDS.iter().map(|field| field.key), SIMILARITY_MIN);
            let file = file.to_owned();
            return self.problems.push(SettingProblem::UnknownKey { file, line, key, nearest });
        };
        let origin = Origin::File { file: file.to_owned(), line };
        match (field.toml, value) {
            (TomlKind::Text | TomlKind::Path | TomlKind::List, ConfigFileValue::Text(text))
            | (TomlKind::Integer | TomlKind::Number, ConfigFileValue::Integer(text))
            | (TomlKind::Number, ConfigFileValue::Float(text)) => {
                self.apply_value(field, &text, origin)
            }
            (TomlKind::Integer, ConfigFileValue::Text(text)) if text == "none" => {
                self.apply_value(field, &text, origin);
            }
            (_, ConfigFileValue::List(parts)) if field.key == PROGRAMS_KEY => {
                self.apply_value(field, &join_entries(&parts), origin);
            }
            // The list is passed on as comma-separated text, so an element that contains a comma would be split in two.
            (TomlKind::List, ConfigFileValue::List(parts))
                if !parts.iter().any(|p| p.contains(',')) =>
            {
                self.apply_value(field, &parts.join(","), origin);
            }
            (kind, ConfigFileValue::Boolean(truth))
                if matches!(kind, TomlKind::Boolean)
                    || field.expected == <Option<bool>>::EXPECTED =>
            {
                self.apply_value(field, if truth { "true" } else { "false" }, origin);
            }
            (_, ConfigFileValue::Integer(number)) if !fields::is_secret(field.key) => {
                self.wrong_kind(field, format!("the number {number}"), origin);
            }
            (_, other) => {
                let found = match other {
                    ConfigFileValue::Text(_) => "string",
                    ConfigFileValue::Integer(_) => "integer",
                    ConfigFileValue::Float(_) => "float",
                    ConfigFileValue::Boolean(_) => "boolean",
                    ConfigFileValue::List(_) => "array",
                    ConfigFileValue::Other(name) => name,
                };
                self.wrong_kind(field, format!("of type {found}"), origin);
            }
        }
    }

    fn finish(mut self, file: Option<PathBuf>) -> Result<Loaded, SettingsError> {
        // Validate only if all values were parsed. A setting that failed to parse still has its earlier value, and
        // errors about that value would confuse the user.
        if self.problems.is_empty() {
            for (key, rule) in rules::find_violations(&self.settings) {
                let field = fields::find(key).expect("rules name fields that exist");
                let origin = self.origins.get(key).cloned().unwrap_or(Origin::Default);
                let value = field.show_redacted(&self.settings);
                self.problems.push(SettingProblem::Forbidden { origin, key, value, rule });
            }
        }
        if !self.problems.is_empty() {
            return Err(SettingsError { faults: self.problems });
        }
        let Self { settings, origins, warnings, .. } = self;
        Ok(Loaded { settings, warnings, file, origins })
    }
}

/// Resolves a path relative to the directory of `file`.
fn resolve_relative_to(file: &Path, relative: &Path) -> PathBuf {
    // Prefix the path with `./`, so that it is never empty and is not later parsed as `none` or as starting with `~`.
    let directory = Path::new(".").join(file.parent().unwrap_or(file));
    directory.components().chain(relative.components()).collect()
}

/// Redacts the user and password in an address, because the error that rejects such an address must not show them.
fn redact_credentials(text: &str) -> String {
    match (text.split_once("://"), text.rsplit_once('@')) {
        (Some((scheme, _)), Some((_, host))) => format!("{scheme}://(not shown)@{host}"),
        _ => text.to_owned(),
    }
}
