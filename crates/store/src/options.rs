//! The options for connecting to a bucket: its endpoint, region and credentials.

use crate::StoreError;
use std::fmt;
use std::io::Read;
use std::path::{Path, PathBuf};

const SECRET_BYTES_MAX: u64 = 16 << 10;

/// The options for connecting to an S3 bucket. A store in a local directory needs none of them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoreOptions {
    /// The server's URL, such as `https://s3.example.com`. Defaults to Amazon's. TLS is used unless the endpoint begins
    /// with `http://`. The value is not displayed until it has been validated.
    pub endpoint: Option<Secret>,
    /// The bucket's region. Defaults to `us-east-1`.
    pub region: Option<String>,
    /// Whether request URLs have the bucket's name in the host name (virtual-hosted style) instead of the path.
    pub virtual_hosted: bool,
    /// A PEM file with the CAs for the server's certificate. Defaults to the CAs that this machine trusts.
    pub ca_file: Option<PathBuf>,
    /// The access key id.
    pub access_key_id: Option<Secret>,
    /// The secret access key.
    pub secret_access_key: Option<Secret>,
    /// The session token of temporary credentials.
    pub session_token: Option<Secret>,
    /// Whether credentials may be requested from STS, the container's endpoint or the cloud's metadata address if no
    /// keys are configured.
    pub cloud_role: bool,
}

impl StoreOptions {
    /// Reads the options from the usual `AWS_*` variables. None of them turns on `cloud_role`.
    pub fn from_environment() -> Self {
        let first = |names: &[&str]| names.iter().find_map(|name| variable(name));
        Self {
            endpoint: first(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]).map(Secret::new),
            region: first(&["AWS_REGION", "AWS_DEFAULT_REGION"]),
            ca_file: variable("AWS_CA_BUNDLE").map(PathBuf::from),
            access_key_id: variable("AWS_ACCESS_KEY_ID").map(Secret::new),
            secret_access_key: variable("AWS_SECRET_ACCESS_KEY").map(Secret::new),
            session_token: variable("AWS_SESSION_TOKEN").map(Secret::new),
            ..Self::default()
        }
    }

    /// Fills unset options from `fallback`. A session token is valid only with its own keys, so the fallback's token is
    /// used only if the access key id and the secret access key also come from `fallback`.
    #[must_use]
    pub fn or(self, fallback: Self) -> Self {
        let has_key = self.access_key_id.is_some() || self.secret_access_key.is_some();
        let fallback_token = if has_key { None } else { fallback.session_token };
        Self {
            endpoint: self.endpoint.or(fallback.endpoint),
            region: self.region.or(fallback.region),
            virtual_hosted: self.virtual_hosted || fallback.virtual_hosted,
            ca_file: self.ca_file.or(fallback.ca_file),
            access_key_id: self.access_key_id.or(fallback.access_key_id),
            secret_access_key: self.secret_access_key.or(fallback.secret_access_key),
            session_token: self.session_token.or(fallback_token),
            cloud_role: self.cloud_role || fallback.cloud_role,
        }
    }
}

pub(crate) fn variable(name: &str) -> Option<String> {
    let value = std::env::var(name).ok()?;
    Some(value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// A sensitive string, such as an access key, which is hidden in `Debug` output.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret {
    text: String,
    /// The file that the text came from, unless that is a pipe, which can be read only once.
    file: Option<PathBuf>,
}

impl Secret {
    pub(crate) fn new(text: String) -> Self {
        Self { text, file: None }
    }

    pub(crate) fn has_file(&self) -> bool {
        self.file.is_some()
    }

    /// Reads the secret's file again. Returns `None` if it has no file, or the file is unusable. Blocks on disk I/O.
    pub(crate) fn read_again(&self) -> Option<String> {
        Some(Self::from_file(self.file.as_deref()?).ok()?.text)
    }

    /// Returns the secret text, which must not reach any output.
    pub fn expose(&self) -> &str {
        &self.text
    }

    /// Reads a secret from a file, and trims the surrounding whitespace.
    ///
    /// # Errors
    /// The file cannot be read, is empty or is too large to be a key.
    #[expect(clippy::disallowed_methods, reason = "a key's file is not part of a log")]
    pub fn from_file(path: &Path) -> Result<Self, StoreError> {
        let failed = |reason| StoreError::invalid(path.display().to_string(), reason);
        let mut text = String::new();
        std::fs::File::open(path)
            .and_then(|file| file.take(SECRET_BYTES_MAX + 1).read_to_string(&mut text))
            .map_err(|error| failed(format!("cannot read the store's key: {error}")))?;
        if text.trim().is_empty() || text.len() as u64 > SECRET_BYTES_MAX {
            return Err(failed("expected one key of the store in this file".to_owned()));
        }
        Ok(Self { text: text.trim().to_owned(), file: path.is_file().then(|| path.to_owned()) })
    }
}

impl From<&str> for Secret {
    fn from(text: &str) -> Self {
        Self::new(text.to_owned())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<hidden>")
    }
}
