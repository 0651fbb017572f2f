//! The schema registry's errors, with Confluent's error codes. The first three digits of a code are the HTTP status.

use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_frontends::http::schemas::error_body;
use duramen_metadata::access::Denied;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RegistryApiError {
    Coded { code: u32, message: String },
    Denied(Denied),
}

impl RegistryApiError {
    pub fn new(code: u32, message: impl Into<String>) -> Self {
        Self::Coded { code, message: message.into() }
    }

    pub fn no_subject(subject: &str) -> Self {
        Self::new(40401, format!("Subject '{subject}' not found."))
    }

    pub fn no_version(version: i32) -> Self {
        Self::new(40402, format!("Version {version} not found."))
    }

    pub fn no_schema(id: u32) -> Self {
        Self::new(40403, format!("Schema {id} not found"))
    }

    pub fn not_permitted(reason: impl Into<String>) -> Self {
        Self::new(42205, reason)
    }

    pub fn unsupported(code: u32, what: &str) -> Self {
        Self::new(code, format!("duramen's schema registry does not support {what}"))
    }

    pub fn message(&self) -> String {
        match self {
            Self::Coded { message, .. } => message.clone(),
            Self::Denied(denied) => denied.to_string(),
        }
    }
}

impl From<Denied> for RegistryApiError {
    fn from(denied: Denied) -> Self {
        Self::Denied(denied)
    }
}

impl From<duramen_schemas::Error> for RegistryApiError {
    fn from(error: duramen_schemas::Error) -> Self {
        Self::new(42201, format!("Invalid schema: {error}"))
    }
}

impl From<RegistryApiError> for Result<pb::SchemaResponse, Refusal> {
    fn from(error: RegistryApiError) -> Self {
        match error {
            RegistryApiError::Denied(denied) => Err(denied.into()),
            RegistryApiError::Coded { code, message } => Ok(pb::SchemaResponse {
                status: if code < 1_000 { code } else { code / 100 },
                body: error_body(code, &message),
                change: String::new(),
            }),
        }
    }
}
