//! A blocking schema registry client. It reaches the cluster's registry over gRPC, and any other registry over HTTP.

use super::retry::{RetryLimits, is_retriable, retry_after};
use crate::support::path::path;
use crate::{ClusterAddress, Failure, FailureClass};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clap::Args;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Client, ClusterClient};
use duramen_http_client::SingleHostHttpClient;
use duramen_model::{Clock, SystemClock, with_causes};
use duramen_schemas::{Definition, Reference, Schema};
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, RETRY_AFTER};
use http::{Method, Uri};
use http_body_util::{BodyExt, Full, Limited};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout};

/// The maximum time to retry a request while no node is reachable.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);
/// The overall timeout of one attempt at a request.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(40);
const RESPONSE_BYTES_MAX: usize = 64 << 20;
const JSON: &str = "application/vnd.schemaregistry.v1+json";
/// The environment variable that holds `USER:PASSWORD` for an external schema registry. It exists because credentials
/// in a URL argument would be visible to other users of the machine.
const AUTH_VARIABLE: &str = "DURAMEN_REGISTRY_AUTH";

/// Options that select the schema registry.
#[derive(Debug, Clone, Args)]
pub struct RegistryArgs {
    /// Use this schema registry instead of the cluster's. Pass USER:PASSWORD in DURAMEN_REGISTRY_AUTH, or in the URL.
    #[arg(long, value_name = "URL")]
    registry: Option<String>,
    /// The CA that signed that registry's certificate [default: the system's CAs].
    #[arg(long, value_name = "FILE", requires = "registry", value_parser = path())]
    registry_ca: Option<PathBuf>,
}

impl RegistryArgs {
    /// Creates a registry client if `is_needed` is true. `flag` names the command-line option that uses the registry,
    /// and appears in the error message.
    pub fn open(
        &self,
        cluster: &ClusterAddress,
        is_needed: bool,
        flag: &str,
    ) -> Result<Option<RegistryClient>, Failure> {
        match (&self.registry, is_needed) {
            (None, false) => Ok(None),
            (None, true) => RegistryClient::of_cluster(cluster).map(Some),
            (Some(url), true) => RegistryClient::at(url, self.registry_ca.as_deref()).map(Some),
            (Some(_), false) => Err(Failure::new(
                FailureClass::BadInput,
                format!("--registry applies only to {flag}"),
            )
            .advice(format!("add {flag}"))),
        }
    }
}

enum RegistryTransport {
    Cluster(ClusterAddress, OnceCell<ClusterClient>),
    Http { origin: SingleHostHttpClient, prefix: String, authorization: Option<String> },
}

/// A blocking registry client. It has its own runtime, so it must not be called from asynchronous code.
pub struct RegistryClient {
    transport: RegistryTransport,
    /// The runtime, which is `None` only during `drop`.
    runtime: Option<Runtime>,
    retry_limits: RetryLimits,
    /// Whether the registry has responded at least once. Until then, a failed connection more likely means a wrong URL
    /// than an outage.
    has_responded: AtomicBool,
    is_retry_noted: AtomicBool,
}

struct RegistryResponse {
    status: u32,
    retry_after: Option<Duration>,
    body: Bytes,
}

/// An error response from the registry.
#[derive(Debug, Deserialize)]
pub struct RegistryErrorResponse {
    #[serde(rename = "error_code")]
    pub code: u32,
    pub message: String,
}

/// One version of a subject's schema, as the registry returned it.
#[derive(Debug, Deserialize, serde::Serialize)]
pub struct FetchedSchemaVersion {
    pub subject: String,
    pub version: i32,
    pub id: u32,
    #[serde(flatten)]
    pub definition: Definition,
}

/// Percent-encodes a subject for use as a path segment.
pub fn escaped(subject: &str) -> String {
    const RESERVED: &percent_encoding::AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
    utf8_percent_encode(subject, RESERVED).to_string()
}

impl From<RegistryErrorResponse> for Failure {
    fn from(RegistryErrorResponse { code, message }: RegistryErrorResponse) -> Self {
        let failure = |class| Self::new(class, &message);
        match if code < 1_000 { code } else { code / 100 } {
            401 | 403 => failure(FailureClass::Permission)
                .advice(format!("give the registry's USER:PASSWORD in {AUTH_VARIABLE}")),
            404 => {
                failure(FailureClass::BadInput).advice("`duramen schema list` shows the subjects")
            }
            409 => failure(FailureClass::Runtime).advice(
                "change the schema, or the level with `duramen schema level SUBJECT --set LEVEL`",
            ),
            408 | 429 | 500.. => failure(FailureClass::Temporary),
            _ => failure(FailureClass::BadInput),
        }
    }
}

impl From<duramen_schemas::Error> for Failure {
    fn from(error: duramen_schemas::Error) -> Self {
        Self::new(FailureClass::BadInput, "the schema cannot be used").cause(error.to_string())
    }
}

impl RegistryClient {
    fn new(transport: RegistryTransport) -> Result<Self, Failure> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| Failure::io("cannot start the runtime", &error))?;
        Ok(Self {
            transport,
            runtime: Some(runtime),
            retry_limits: RetryLimits::BRIEF,
            has_responded: AtomicBool::new(false),
            is_retry_noted: AtomicBool::new(false),
        })
    }

    /// Sets the limits for retrying reads from an external registry.
    pub(super) fn with_retry_limits(mut self, limits: RetryLimits) -> Self {
        self.retry_limits = limits;
        self
    }

    /// Creates a client of the cluster's registry, which connects on its first request.
    pub fn of_cluster(cluster: &ClusterAddress) -> Result<Self, Failure> {
        cluster.read_password()?;
        Self::new(RegistryTransport::Cluster(cluster.clone(), OnceCell::new()))
    }

    /// Creates a client of the registry at `url`. Errors never include the URL's password.
    pub fn at(url: &str, ca: Option<&Path>) -> Result<Self, Failure> {
        let wrong = || {
            Failure::new(FailureClass::BadInput, "the registry's URL is not valid")
                .advice("write it as https://HOST:PORT")
        };
        let (scheme, rest) = url
            .split_once("://")
            .filter(|it| matches!(it.0, "http" | "https"))
            .ok_or_else(wrong)?;
        let (user, rest) =
            rest.rsplit_once('@').map_or((None, rest), |(user, rest)| (Some(user), rest));
        let uri: Uri = format!("{scheme}://{rest}").parse().map_err(|_| wrong())?;
        let user = user.map(|user| percent_decode_str(user).collect::<Vec<u8>>());
        let user = user.or_else(|| std::env::var(AUTH_VARIABLE).ok().map(String::into_bytes));
        let authorization =
            user.filter(|it| !it.is_empty()).map(|it| format!("Basic {}", STANDARD.encode(it)));
        let prefix = uri.path().trim_end_matches('/').to_owned();
        let origin = SingleHostHttpClient::new(uri, ca)
            .map_err(|error| Failure::io("cannot read the registry's CA", &error))?;
        Self::new(RegistryTransport::Http { origin, prefix, authorization })
    }

    /// Sends a request, without a body if `body` is null.
    ///
    /// The outer error means that there was no usable response, or that the cluster denied the request. The inner error
    /// is a rejection by the registry.
    pub fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        target: &str,
        body: &Value,
    ) -> Result<Result<T, RegistryErrorResponse>, Failure> {
        self.send_with_retries(method, target, body)?.parse()
    }

    /// Sends a GET request. Returns `None` if the registry does not have the resource.
    pub(super) fn get_unless_missing<T: DeserializeOwned>(
        &self,
        target: &str,
    ) -> Result<Option<T>, Failure> {
        match self.send(Method::GET, target, &Value::Null)? {
            Err(RegistryErrorResponse { code: 404 | 40400..40500, .. }) => Ok(None),
            result => Ok(Some(result?)),
        }
    }

    /// Like `get_unless_missing`, but also returns `None` if the registry does not support the path or a parameter.
    pub(super) fn get_optional<T: DeserializeOwned>(
        &self,
        target: &str,
    ) -> Result<Option<T>, Failure> {
        let response = self.send_with_retries(Method::GET, target, &Value::Null)?;
        if matches!(response.status, 400 | 404 | 405 | 422 | 501) {
            return Ok(None);
        }
        Ok(Some(response.parse()??))
    }

    /// Sends a request, and retries temporary failures if it is a read from an external registry. Requests to the
    /// cluster's registry are not retried here, because the cluster client already retries them.
    fn send_with_retries(
        &self,
        method: Method,
        target: &str,
        body: &Value,
    ) -> Result<RegistryResponse, Failure> {
        let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
        let may_repeat =
            method == Method::GET && matches!(self.transport, RegistryTransport::Http { .. });
        let attempts = async {
            let started_at = Instant::now();
            let mut retries = 0;
            loop {
                let result = self.attempt(method.clone(), target, body.clone()).await;
                let (reason, retry_after) = match &result {
                    _ if !may_repeat => return result,
                    Ok(response) if is_retriable(response.status) => (
                        format!(
                            "the schema registry responds with HTTP status {}",
                            response.status
                        ),
                        response.retry_after,
                    ),
                    Err(failure) if self.has_responded.load(Relaxed) => {
                        (failure.error.clone(), None)
                    }
                    _ => return result,
                };
                let pause = self.retry_limits.pause(retries, started_at.elapsed(), retry_after);
                let Some(pause) = pause else { return result };
                if !self.is_retry_noted.swap(true, Relaxed) {
                    eprintln!("note: {reason}; such requests are retried with backoff");
                }
                sleep(pause).await;
                retries += 1;
            }
        };
        self.runtime.as_ref().expect("only `drop` takes the runtime").block_on(Box::pin(attempts))
    }

    async fn attempt(
        &self,
        method: Method,
        target: &str,
        body: Bytes,
    ) -> Result<RegistryResponse, Failure> {
        let timed_out = |_| {
            let error = format!("the schema registry did not respond within {ATTEMPT_TIMEOUT:?}");
            Failure::new(FailureClass::Temporary, error)
        };
        let sent = timeout(ATTEMPT_TIMEOUT, self.transport.send(method, target, body));
        let response = sent.await.map_err(timed_out)??;
        self.has_responded.store(true, Relaxed);
        Ok(response)
    }

    pub fn send_or_fail<T: DeserializeOwned>(
        &self,
        method: Method,
        target: &str,
        body: &Value,
    ) -> Result<T, Failure> {
        Ok(self.send(method, target, body)??)
    }

    pub fn get<T: DeserializeOwned>(&self, target: &str) -> Result<T, Failure> {
        self.send_or_fail(Method::GET, target, &Value::Null)
    }

    /// Fetches a version of a subject. `version` is a number or `latest`.
    pub fn version(
        &self,
        subject: &str,
        version: &str,
        with_deleted: bool,
    ) -> Result<FetchedSchemaVersion, Failure> {
        self.get(&format!(
            "/subjects/{}/versions/{version}?deleted={with_deleted}",
            escaped(subject)
        ))
    }

    /// Parses `definition`, after fetching the schemas that it references.
    pub fn parse(&self, definition: &Definition) -> Result<Schema, Failure> {
        let imports =
            duramen_schemas::imports(definition, &mut |Reference { subject, version, .. }| {
                self.version(subject, &version.to_string(), true).map(|found| found.definition)
            })?;
        Ok(Schema::parse(definition.format, &definition.text, &imports)?)
    }

    /// Parses a schema for use with the records that carry its `id`. Unlike `parse`, this also checks whether the
    /// Protobuf message indexes in those records are ambiguous.
    pub fn parse_for_records(&self, id: u32, definition: &Definition) -> Result<Schema, Failure> {
        let mut schema = self.parse(definition)?;
        if schema.has_message_after_map() && self.has_ambiguous_indexes(id)? {
            schema.mark_indexes_ambiguous();
        }
        Ok(schema)
    }

    /// Returns whether the message indexes in records with this Protobuf schema id are ambiguous.
    ///
    /// In Confluent's wire format, a record identifies its message type by the type's index in the schema. Some clients
    /// count the implicit entry types of maps and others do not, so an id that both kinds of client use is ambiguous.
    pub fn has_ambiguous_indexes(&self, id: u32) -> Result<bool, Failure> {
        let target = format!("/schemas/ids/{id}?checkIndexes=true");
        let response = self.send_with_retries(Method::GET, &target, &Value::Null)?;
        match response.status {
            // Other registries give the two kinds of client separate ids, so their ids are never ambiguous. Most of
            // them ignore the `checkIndexes` parameter instead of rejecting it.
            400 | 404 => Ok(false),
            _ => Ok(response.parse::<Value>()??["ambiguousIndexes"] == true),
        }
    }
}

impl RegistryResponse {
    fn parse<T: DeserializeOwned>(&self) -> Result<Result<T, RegistryErrorResponse>, Failure> {
        let status = self.status;
        let read = match status {
            200 => serde_json::from_slice(&self.body).map(Ok),
            _ => serde_json::from_slice(&self.body).map(Err),
        };
        read.or_else(|error| match status {
            401 | 403 | 408 | 429 | 500.. => Ok(Err(RegistryErrorResponse {
                code: status,
                message: format!("HTTP status {status}"),
            })),
            _ => Err(Failure::new(
                FailureClass::Unavailable,
                format!("the response (HTTP status {status}) is not from a schema registry"),
            )
            .cause(error.to_string())),
        })
    }
}

impl Drop for RegistryClient {
    /// Shuts the runtime down in the background, because dropping it would block, which is not allowed in asynchronous
    /// code.
    fn drop(&mut self) {
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

impl RegistryTransport {
    async fn send(
        &self,
        method: Method,
        target: &str,
        body: Bytes,
    ) -> Result<RegistryResponse, Failure> {
        match self {
            Self::Cluster(address, connected) => {
                let cluster = connected.get_or_try_init(|| address.connect(None)).await?;
                let request =
                    pb::SchemaRequest { method: method.to_string(), target: target.into(), body };
                let send = async |client: &Client| client.schemas(request.clone()).await;
                // Registering a schema or changing a setting is idempotent, but a deletion is not.
                let response = if method == Method::DELETE {
                    cluster
                        .change_at_any(RETRY_TIMEOUT, send)
                        .await
                        .map_err(crate::support::admin::change_failed)?
                } else {
                    cluster
                        .ask_any(RETRY_TIMEOUT, send)
                        .await
                        .map_err(crate::support::admin::admin_failure)?
                };
                Ok(RegistryResponse {
                    status: response.status,
                    retry_after: None,
                    body: response.body,
                })
            }
            Self::Http { origin, prefix, authorization } => {
                let unreachable = |cause: String| {
                    let host = origin.address().authority().map_or("", |it| it.as_str());
                    Failure::new(
                        FailureClass::Unavailable,
                        format!("the schema registry at {host} cannot be reached"),
                    )
                    .cause(cause)
                };
                let mut request =
                    http::Request::builder().method(method).uri(format!("{prefix}{target}"));
                request = request.header(ACCEPT, JSON).header(CONTENT_TYPE, JSON);
                if let Some(authorization) = authorization {
                    request = request.header(AUTHORIZATION, authorization);
                }
                let request =
                    request.body(Full::new(body).map_err(|never| match never {}).boxed_unsync());
                let response = origin
                    .send_request(
                        request.map_err(|error| unreachable(error.to_string()))?,
                        RETRY_TIMEOUT,
                    )
                    .await;
                let response = response.map_err(|error| {
                    unreachable(
                        std::error::Error::source(&error)
                            .map_or_else(|| "it does not respond".into(), with_causes),
                    )
                })?;
                let status = response.status().as_u16().into();
                let header = response.headers().get(RETRY_AFTER).and_then(|it| it.to_str().ok());
                let retry_after = header.and_then(|it| retry_after(it, SystemClock::new().wall()));
                let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await;
                let body = body.map_err(|error| unreachable(error.to_string()))?.to_bytes();
                Ok(RegistryResponse { status, retry_after, body })
            }
        }
    }
}
