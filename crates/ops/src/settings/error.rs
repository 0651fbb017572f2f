//! The errors in a node's settings. All errors are reported together, each with the file, variable or flag at fault.

use super::Origin;
use std::fmt;
use std::path::PathBuf;

/// One error in the settings.
#[derive(Debug, thiserror::Error)]
pub enum SettingProblem {
    /// The file cannot be read.
    #[error("{}: the configuration file cannot be read: {source}", file.display())]
    Unreadable {
        /// The requested file.
        file: PathBuf,
        source: std::io::Error,
    },
    /// The configuration file has a TOML or YAML syntax error.
    #[error("{}:{line}: {message}", file.display())]
    Syntax {
        file: PathBuf,
        /// The line, counted from 1.
        line: usize,
        /// The parser's message.
        message: String,
    },
    /// The file contains an unknown key.
    #[error("{}:{line}: unknown key \"{key}\"{}", file.display(), did_you_mean(nearest))]
    UnknownKey {
        file: PathBuf,
        /// The line, counted from 1.
        line: usize,
        /// The dotted key.
        key: String,
        /// The most similar known key.
        nearest: Option<&'static str>,
    },
    /// A `DURAMEN_*` environment variable matches no setting. This is an error if it resembles one, or if
    /// `DURAMEN_REJECT_UNKNOWN_VARIABLES` is set.
    #[error("unknown environment variable {variable}{hint}")]
    UnknownVariable {
        variable: String,
        /// A hint that suggests the most similar known environment variable, or an empty string if there is none.
        hint: String,
    },
    /// A value has the wrong type.
    #[error("{origin}: {key} is {found}: expected {expected}")]
    WrongKind {
        /// The place where the value was set, such as a file or an environment variable.
        origin: Origin,
        /// The dotted key.
        key: &'static str,
        /// The given value.
        found: String,
        /// The expected type.
        expected: &'static str,
    },
    /// A value has the right type, but is not allowed.
    #[error("{origin}: {key} is {value}: {rule}")]
    Forbidden {
        /// The place where the value was set, such as a file or an environment variable.
        origin: Origin,
        /// The dotted key.
        key: &'static str,
        value: String,
        /// A description of the allowed values.
        rule: String,
    },
    /// `DURAMEN_RPC_ADDR` holds addresses for client commands to connect to, but a node needs an address to listen on.
    #[error(
        "DURAMEN_RPC_ADDR is \"{value}\": that names nodes for commands to connect to, but a node \
         listens on a single IP address; set the listen address with --rpc-addr, and list the \
         nodes for commands in DURAMEN_ADDR"
    )]
    ForClients {
        /// The value of the variable.
        value: String,
    },
}

/// All errors in the settings.
#[derive(Debug)]
pub struct SettingsError {
    /// At least one error, in the order found.
    pub faults: Vec<SettingProblem>,
}

impl fmt::Display for SettingsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, fault) in self.faults.iter().enumerate() {
            let separator = if position == 0 { "" } else { "\n" };
            write!(f, "{separator}{fault}")?;
        }
        Ok(())
    }
}

impl std::error::Error for SettingsError {}

/// Returns the hint that follows an unknown name, or an empty string if no known name is similar.
fn did_you_mean(nearest: &Option<&'static str>) -> String {
    nearest.map_or_else(String::new, |name| format!("; did you mean \"{name}\"?"))
}
