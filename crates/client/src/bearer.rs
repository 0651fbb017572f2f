//! The token or password that a client sends with each call, if it has one.

use crate::token_file::TokenFile;
use crate::wire::convert::{AUDIT_KEY, CLIENT_ID_KEY};
use crate::wire::pb::duramen::v1::SetUserRequest;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

/// A client's credentials: a token, a user name and password, or none. `Debug` does not show them.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Bearer {
    header: Option<AsciiMetadataValue>,
    /// The file whose current token replaces `header`.
    pub(crate) token_file: Option<Arc<TokenFile>>,
    is_audited: bool,
    client_id: Option<AsciiMetadataValue>,
}

/// A connection that sends the token with each call.
pub(super) type AuthChannel = InterceptedService<Channel, Bearer>;

impl Bearer {
    /// Creates credentials from a bearer token. Returns `None` if the token is not a valid header value.
    pub fn new(token: &str) -> Option<Self> {
        Self::of_header(&format!("Bearer {}", token.trim()))
    }

    /// Like [`Bearer::new`], for a token that was read from `file`. Later calls send the file's current token, unless it
    /// is a pipe, which can be read only once.
    pub fn renewed_from(token: &str, file: PathBuf) -> Option<Self> {
        let token_file = file.is_file().then(|| Arc::new(TokenFile::new(file, token)));
        Some(Self { token_file, ..Self::new(token)? })
    }

    /// Creates credentials from a user name and password. Returns `None` if the name contains a colon. Without TLS,
    /// others on the network can read the password.
    pub fn password(name: &str, password: &str) -> Option<Self> {
        if name.contains(':') {
            return None;
        }
        let encoded = STANDARD.encode(format!("{name}:{password}"));
        Self::of_header(&format!("Basic {encoded}"))
    }

    /// Returns these credentials with a flag that makes the node record this client's appends in its audit log.
    #[must_use]
    pub fn audited(self) -> Self {
        Self { is_audited: true, ..self }
    }

    /// Returns these credentials with a client id, which `duramen clients` shows and a quota can name. Returns `None` if
    /// the id is not a valid header value.
    pub fn with_client_id(self, id: &str) -> Option<Self> {
        Some(Self { client_id: Some(id.parse().ok()?), ..self })
    }

    fn of_header(header: &str) -> Option<Self> {
        let mut value: AsciiMetadataValue = header.parse().ok()?;
        value.set_sensitive(true);
        Some(Self { header: Some(value), ..Self::default() })
    }
}

impl fmt::Debug for Bearer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Bearer").field(&self.header.is_some()).finish()
    }
}

/// Formats the request without its password.
impl fmt::Debug for SetUserRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SetUserRequest").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let header = match &self.token_file {
            Some(file) => Self::new(&file.token()).and_then(|current| current.header),
            None => self.header.clone(),
        };
        if let Some(header) = header {
            request.metadata_mut().insert("authorization", header);
        }
        if let Some(id) = &self.client_id {
            request.metadata_mut().insert(CLIENT_ID_KEY, id.clone());
        }
        if self.is_audited {
            request.metadata_mut().insert(AUDIT_KEY, AsciiMetadataValue::from_static("1"));
        }
        Ok(request)
    }
}
