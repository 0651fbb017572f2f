//! The credentials that sign requests: either configured keys, or those of the machine's or pod's role.
//!
//! `object_store` fetches and caches a role's credentials, but panics on text that is invalid in a header or a URL.
//! This module therefore validates all values from the environment and from servers before passing them on.

use crate::error::{BackendError, StoreErrorKind, sources};
use crate::rejection::{rejection, unexpected_response};
use crate::transport::{ObjectStoreHttpClient, ObjectStoreHttpConnector};
use crate::xml::element;
use crate::{Secret, StoreOptions, is_endpoint};
use async_trait::async_trait;
use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::{HeaderValue, Response, Uri};
use object_store::aws::{
    AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential, AwsCredentialProvider,
};
use object_store::client::{HttpClient, HttpError, HttpRequest, HttpResponse, HttpService};
use object_store::{CredentialProvider, StaticCredentialProvider};
use parking_lot::Mutex;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const WEB_TOKEN_FILE: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";
const RELATIVE_URI: &str = "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI";
const FULL_URI: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";

/// The error codes of transient failures that STS reports with status 400.
const TRANSIENT_STS_CODES: [&str; 4] =
    ["Throttling", "ThrottlingException", "RequestLimitExceeded", "IDPCommunicationError"];
/// The pauses before a token that STS has called invalid is sent again. STS also says that of a valid token when it
/// fails to fetch the issuer's keys. The retries are few, so that a wrong token is still reported promptly as denied.
const INVALID_TOKEN_PAUSES_MS: [u64; 4] = [100, 300, 900, 2700];

/// A function that looks up an environment variable.
pub(crate) type EnvLookup<'v> = &'v dyn Fn(&str) -> Option<String>;

/// Returns the credential provider for `options`, without sending a request. `builder` must already have the bucket and
/// the region.
pub(crate) fn credential_provider(
    options: &StoreOptions,
    variables: EnvLookup<'_>,
    builder: AmazonS3Builder,
    transport: &ObjectStoreHttpClient,
) -> Result<AwsCredentialProvider, BackendError> {
    match (&options.access_key_id, &options.secret_access_key) {
        (Some(id), Some(secret)) => {
            let token = options.session_token.as_ref().map(|token| token.expose().to_owned());
            let keys = AwsCredential {
                key_id: id.expose().to_owned(),
                secret_key: secret.expose().to_owned(),
                token,
            };
            if !can_sign(&keys) {
                return Err(BackendError::invalid(
                    "a key has spaces, several lines or non-ASCII letters",
                ));
            }
            if id.has_file() || secret.has_file() {
                return Ok(Arc::new(FileCredentialProvider {
                    sources: [id.clone(), secret.clone()],
                    last_valid: Mutex::new(Arc::new(keys)),
                }));
            }
            Ok(Arc::new(StaticCredentialProvider::new(keys)))
        }
        (None, None) if options.cloud_role => {
            let (builder, source, token) = choose_role_source(variables, builder)?;
            let client =
                HttpClient::new(CredentialHttpClient { transport: transport.clone(), token });
            let client = builder.with_http_connector(ObjectStoreHttpConnector(client)).build()?;
            Ok(Arc::new(RoleCredentialProvider { keys: Arc::clone(client.credentials()), source }))
        }
        (None, None) => Err(BackendError::invalid(
            "no keys; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or allow the role of \
            this machine or pod with --store-cloud-role (for a node: store.cloud_role = true)",
        )),
        (Some(_), None) => Err(BackendError::invalid("no secret key; set AWS_SECRET_ACCESS_KEY")),
        (None, Some(_)) => Err(BackendError::invalid("no access key id; set AWS_ACCESS_KEY_ID")),
    }
}

fn can_sign(keys: &AwsCredential) -> bool {
    let mut texts = [&keys.key_id, &keys.secret_key].into_iter().chain(&keys.token);
    texts.all(|text| text.chars().all(|c| c.is_ascii_graphic()))
}

/// Reads the keys from their files for each request, so that they can be rotated without a restart.
struct FileCredentialProvider {
    /// The access key id and the secret access key.
    sources: [Secret; 2],
    /// The keys that stay in use while a file is unusable, as in the middle of its replacement.
    last_valid: Mutex<Arc<AwsCredential>>,
}

#[async_trait]
impl CredentialProvider for FileCredentialProvider {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let sources = self.sources.clone();
        let read = tokio::task::spawn_blocking(move || sources.each_ref().map(Secret::read_again));
        let [key_id, secret_key] = read.await.unwrap_or_default();
        let mut last_valid = self.last_valid.lock();
        let keys = AwsCredential {
            key_id: key_id.unwrap_or_else(|| last_valid.key_id.clone()),
            secret_key: secret_key.unwrap_or_else(|| last_valid.secret_key.clone()),
            token: last_valid.token.clone(),
        };
        if can_sign(&keys) {
            *last_valid = Arc::new(keys);
        }
        Ok(Arc::clone(&*last_valid))
    }
}

/// Hides the keys.
impl fmt::Debug for FileCredentialProvider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FileCredentialProvider")
    }
}

/// Chooses the source of a role's credentials, in the same order as the AWS SDKs. If a configured source fails, the
/// next one is not tried, because it may provide a role with different permissions.
fn choose_role_source(
    variables: EnvLookup<'_>,
    mut builder: AmazonS3Builder,
) -> Result<(AmazonS3Builder, &'static str, Option<ContainerAuthToken>), BackendError> {
    let url = |name: &str, base: &str| match variables(name) {
        Some(text) if !is_url(&format!("{base}{text}")) => {
            Err(BackendError::invalid(format!("{name} is not a valid address")))
        }
        text => Ok(text),
    };
    if let Some((file, role)) = variables(WEB_TOKEN_FILE).zip(variables("AWS_ROLE_ARN")) {
        for (key, value) in [
            (Key::WebIdentityTokenFile, Some(file)),
            (Key::RoleArn, Some(role)),
            (Key::RoleSessionName, variables("AWS_ROLE_SESSION_NAME")),
            (Key::StsEndpoint, url("AWS_ENDPOINT_URL_STS", "")?),
        ] {
            builder = value.into_iter().fold(builder, |builder, it| builder.with_config(key, it));
        }
        return Ok((builder, "STS", None));
    } else if variables(WEB_TOKEN_FILE).is_some() {
        return Err(BackendError::invalid(format!(
            "{WEB_TOKEN_FILE} is set; set AWS_ROLE_ARN too"
        )));
    }
    let file = variables("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")
        .map(|it| ContainerAuthToken::File(it.into()));
    let text = variables("AWS_CONTAINER_AUTHORIZATION_TOKEN")
        .map(|it| ContainerAuthToken::Text(Secret::new(it)));
    let container = "the container's credentials endpoint";
    let token = file.or(text);
    if let Some(path) = url(RELATIVE_URI, "http://169.254.170.2")? {
        return Ok((
            builder.with_config(Key::ContainerCredentialsRelativeUri, path),
            container,
            token,
        ));
    }
    if let Some(url) = url(FULL_URI, "")? {
        // Configure a dummy token file, because without one `object_store` would query the instance metadata service
        // instead of the container's endpoint. `CredentialHttpClient` adds the real token.
        let builder = builder.with_config(Key::ContainerAuthorizationTokenFile, "/dev/null");
        return Ok((builder.with_config(Key::ContainerCredentialsFullUri, url), container, token));
    }
    if variables("AWS_EC2_METADATA_DISABLED").is_some_and(|it| it.eq_ignore_ascii_case("true")) {
        return Err(BackendError::invalid(format!(
            "no keys: AWS_EC2_METADATA_DISABLED forbids the machine's role, and neither \
            {WEB_TOKEN_FILE} nor {FULL_URI} names another"
        )));
    }
    if let Some(url) = url("AWS_EC2_METADATA_SERVICE_ENDPOINT", "")? {
        builder = builder.with_config(Key::MetadataEndpoint, url.trim_end_matches('/'));
    }
    Ok((builder, "the cloud's metadata address", None))
}

fn is_url(text: &str) -> bool {
    text.parse::<Uri>().is_ok_and(|uri| {
        let parts = uri.scheme().zip(uri.authority());
        parts.is_some_and(|(scheme, authority)| is_endpoint(&format!("{scheme}://{authority}")))
    })
}

/// The authorization token that a container sends to its credentials endpoint.
#[derive(Debug)]
enum ContainerAuthToken {
    Text(Secret),
    /// A file that is read for each request, because the platform rotates the token.
    File(PathBuf),
}

impl ContainerAuthToken {
    async fn header(&self) -> Result<HeaderValue, BackendError> {
        let wrong = |reason: String| BackendError::new(StoreErrorKind::Misconfigured, reason);
        let token = match self {
            Self::Text(token) => token.clone(),
            Self::File(path) => {
                let path = path.clone();
                let read = tokio::task::spawn_blocking(move || Secret::from_file(&path)).await;
                read.map_err(|no| wrong(no.to_string()))?.map_err(|no| wrong(no.to_string()))?
            }
        };
        HeaderValue::from_str(token.expose())
            .map_err(|_| wrong("its token has several lines".into()))
    }
}

/// The HTTP client that fetches temporary credentials for an IAM role.
#[derive(Debug)]
struct CredentialHttpClient {
    transport: ObjectStoreHttpClient,
    token: Option<ContainerAuthToken>,
}

#[async_trait]
impl HttpService for CredentialHttpClient {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        request.headers_mut().remove(AUTHORIZATION);
        if let Some(token) = &self.token {
            request.headers_mut().insert(AUTHORIZATION, token.header().await?);
        }
        let path = request.uri().path();
        let is_word = path.ends_with("/api/token") || path.ends_with("/security-credentials/");
        let mut response = self.transport.send(request.clone()).await?;
        for pause_ms in INVALID_TOKEN_PAUSES_MS {
            if !has_error_code(&response, &["InvalidIdentityToken"]) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            response = self.transport.send(request.clone()).await?;
        }
        if !response.status().is_success() {
            return Err(credential_rejection(&response).into());
        }
        let response = response.map(|body| Bytes::copy_from_slice(body.trim_ascii()));
        // The metadata service's token and role name end up in the next request's header or URL, so validate their
        // characters.
        let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"+=,.@_-/".contains(byte);
        if is_word && !response.body().iter().all(is_plain) {
            return Err(unexpected_response(&response, "a token or the name of a role").into());
        }
        Ok(response.map(Into::into))
    }
}

fn has_error_code(response: &Response<Bytes>, codes: &[&str]) -> bool {
    let document = String::from_utf8_lossy(response.body());
    codes.contains(&element(&document, "Code").as_str())
}

fn credential_rejection(response: &Response<Bytes>) -> BackendError {
    let cause = rejection(response);
    match response.status().as_u16() {
        _ if has_error_code(response, &TRANSIENT_STS_CODES) => {
            BackendError::new(StoreErrorKind::Unavailable, cause.to_string())
        }
        400 | 401 | 403 | 404 => BackendError::new(StoreErrorKind::Denied, cause.to_string()),
        _ => cause,
    }
}

/// Provides the credentials of a cloud role. Its errors say where the credentials were requested from, so that users do
/// not mistake them for errors from the bucket.
struct RoleCredentialProvider {
    keys: AwsCredentialProvider,
    source: &'static str,
}

#[async_trait]
impl CredentialProvider for RoleCredentialProvider {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let unusable =
            || BackendError::new(StoreErrorKind::Misconfigured, "its response has no usable keys");
        let cause = match self.keys.get_credential().await {
            Ok(keys) if can_sign(&keys) => return Ok(keys),
            Ok(_) => unusable(),
            Err(error) => BackendError::from_wrapped(&error).unwrap_or_else(|| {
                // A parse error may quote the credentials, so only errors from reading a file are shown.
                let deepest = sources(&error).last().map(ToString::to_string);
                let of_file = deepest.filter(|text| text.starts_with("Failed to read"));
                of_file.map_or_else(unusable, |text| {
                    BackendError::new(StoreErrorKind::Misconfigured, text)
                })
            }),
        };
        let cause = cause.reworded(|reason| format!("no keys from {}: {reason}", self.source));
        let cause =
            cause.with_advice("check the role of this machine or pod, and the token for it");
        Err(object_store::Error::Generic { store: "S3", source: Box::new(cause) })
    }
}

impl fmt::Debug for RoleCredentialProvider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RoleCredentialProvider({})", self.source)
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the test replaces a key's file")]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_replaced_key_file_is_used_unless_it_is_invalid() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "old").unwrap();
        let options = StoreOptions {
            access_key_id: Some("id".into()),
            secret_access_key: Some(Secret::from_file(file.path()).unwrap()),
            ..StoreOptions::default()
        };
        let transport = ObjectStoreHttpClient::new(None, false).unwrap();
        let provider =
            credential_provider(&options, &|_| None, AmazonS3Builder::new(), &transport).unwrap();
        for content in ["new\n", "", "two words"] {
            std::fs::write(file.path(), content).unwrap();
            let keys = provider.get_credential().await.unwrap();
            assert_eq!([keys.key_id.as_str(), keys.secret_key.as_str()], ["id", "new"]);
        }
    }
}
