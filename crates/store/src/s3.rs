//! A store in a bucket. `object_store` signs, retries and parses; `transport` sends.

use crate::backend::{Backend, Writer};
use crate::error::{Cause, Kind};
use crate::options::variable;
use crate::transport::{Transport, sources};
use crate::{LISTED_OBJECTS_MAX, Object, StoreOptions};
use async_trait::async_trait;
use bytes::Bytes;
use http::Uri;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{
    BackoffConfig, GetOptions, GetResultPayload, ObjectStore, ObjectStoreExt, RetryConfig,
};
use std::mem;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// S3 takes 10,000 parts, so an object has at most 80 GiB.
const PART_BYTES: usize = 8 << 20;
const RETRIES_MAX: usize = 8;
/// No retry begins after this time.
const RETRYING_MAX: Duration = Duration::from_secs(30);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// Also ends the listing of a server that sends empty pages for ever.
const PAGES_MAX: usize = 100_000;

/// Where platforms say how to get temporary keys. Without any, the metadata address is asked.
const CLOUD_VARIABLES: [(&str, Key); 8] = [
    ("AWS_WEB_IDENTITY_TOKEN_FILE", Key::WebIdentityTokenFile),
    ("AWS_ROLE_ARN", Key::RoleArn),
    ("AWS_ROLE_SESSION_NAME", Key::RoleSessionName),
    ("AWS_ENDPOINT_URL_STS", Key::StsEndpoint),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", Key::ContainerCredentialsRelativeUri),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", Key::ContainerCredentialsFullUri),
    ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", Key::ContainerAuthorizationTokenFile),
    ("AWS_EC2_METADATA_SERVICE_ENDPOINT", Key::MetadataEndpoint),
];

pub(crate) struct Bucket(AmazonS3);

impl Bucket {
    pub fn new(bucket: &str, options: &StoreOptions) -> Result<Self, Cause> {
        let region = options.region.as_deref().unwrap_or("us-east-1");
        if region.is_empty() || !region.chars().all(|c| c.is_ascii_alphanumeric() || c == '-') {
            return Err(invalid("a region has letters, digits and hyphens, as in eu-west-1"));
        }
        let amazon = format!("https://s3.{region}.amazonaws.com");
        let server = options.endpoint.as_ref().map_or(&amazon, |endpoint| &endpoint.0);
        let endpoint = endpoint(server, options.virtual_hosted.then_some(bucket))?;
        let builder = with_keys(AmazonS3Builder::new(), options)?;
        let needs_tls = endpoint.starts_with("https:") || options.cloud_role;
        let transport = Transport::new(options.ca_file.as_deref(), needs_tls).map_err(|error| {
            invalid(&format!("cannot load CAs: {error}; AWS_CA_BUNDLE can name a file of them"))
        })?;
        let backoff = BackoffConfig { max_backoff: BACKOFF_MAX, ..BackoffConfig::default() };
        let retry = RetryConfig { backoff, max_retries: RETRIES_MAX, retry_timeout: RETRYING_MAX };
        let builder = builder
            .with_bucket_name(bucket)
            .with_region(region)
            .with_endpoint(endpoint)
            .with_virtual_hosted_style_request(options.virtual_hosted)
            // Not every server has the request that deletes many objects.
            .with_disable_bulk_delete(true)
            .with_retry(retry)
            .with_http_connector(transport);
        Ok(Self(builder.build()?))
    }

    /// The objects below `prefix`; with a delimiter, only those directly below, and the prefixes.
    async fn listing(
        &self,
        prefix: &str,
        delimiter: Option<&'static str>,
    ) -> Result<(Vec<Object>, Vec<String>), Cause> {
        let (mut objects, mut prefixes, mut page_token) = (Vec::new(), Vec::new(), None);
        for _ in 0..PAGES_MAX {
            let delimiter = delimiter.map(Into::into);
            let options = PaginatedListOptions { delimiter, page_token, ..Default::default() };
            let prefix = Some(prefix).filter(|prefix| !prefix.is_empty());
            let page = self.0.list_paginated(prefix, options).await?;
            prefixes.extend(page.result.common_prefixes.into_iter().map(String::from));
            objects.extend(page.result.objects.into_iter().map(|object| Object {
                key: object.location.into(),
                bytes: object.size,
                modified_ms: object.last_modified.timestamp_millis(),
            }));
            page_token = page.page_token.filter(|token| !token.is_empty());
            if objects.len() + prefixes.len() > LISTED_OBJECTS_MAX {
                break;
            } else if page_token.is_none() {
                return Ok((objects, prefixes));
            }
        }
        Err(invalid(&format!("a listing has at most {LISTED_OBJECTS_MAX} objects")))
    }

    async fn read(&self, key: &str, range: Option<Range<u64>>) -> Result<(Bytes, u64), Cause> {
        let options = GetOptions { range: range.map(Into::into), ..GetOptions::default() };
        let result = self.0.get_opts(&path(key)?, options).await?;
        let GetResultPayload::Stream(stream) = result.payload else {
            return Err(invalid("expected the object in the answer"));
        };
        Ok((object_store::collect_bytes(stream, None).await?, result.meta.size))
    }
}

#[async_trait]
impl Backend for Bucket {
    fn writer(self: Arc<Self>, key: String) -> Box<dyn Writer> {
        Box::new(PartWriter { bucket: self, key, id: None, parts: Vec::new() })
    }

    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, Cause> {
        Ok(self.read(key, range).await?.0)
    }

    /// By GET: the answer to HEAD does not say whether the object or the bucket is missing.
    async fn size(&self, key: &str) -> Result<u64, Cause> {
        match self.read(key, Some(0..1)).await {
            Ok((_, size)) => Ok(size),
            // An empty object has no first byte, and servers differ in how they say so.
            Err(cause) if matches!(cause.kind, Kind::TooShort | Kind::Invalid) => {
                Ok(self.read(key, None).await?.1)
            }
            Err(cause) => Err(cause),
        }
    }

    async fn list(&self, prefix: &str) -> Result<Vec<Object>, Cause> {
        Ok(self.listing(prefix, None).await?.0)
    }

    async fn list_prefixes(&self, prefix: &str) -> Result<Vec<String>, Cause> {
        Ok(self.listing(prefix, Some("/")).await?.1)
    }

    async fn delete(&self, key: &str) -> Result<(), Cause> {
        Ok(self.0.delete(&path(key)?).await?)
    }

    async fn copy(&self, from: &str, to: &str) -> Result<(), Cause> {
        Ok(self.0.copy(&path(from)?, &path(to)?).await?)
    }
}

/// An object of one part takes one request; a larger one is a multipart upload.
struct PartWriter {
    bucket: Arc<Bucket>,
    key: String,
    /// Of a multipart upload that is neither completed nor aborted.
    id: Option<String>,
    parts: Vec<PartId>,
}

#[async_trait]
impl Writer for PartWriter {
    fn part_bytes(&self) -> usize {
        PART_BYTES
    }

    async fn write(&mut self, part: Vec<Bytes>) -> Result<(), Cause> {
        let (s3, path) = (&self.bucket.0, path(&self.key)?);
        let id = match &self.id {
            Some(id) => id,
            None => &*self.id.insert(s3.create_multipart(&path).await?),
        };
        let written = s3.put_part(&path, id, self.parts.len(), part.into_iter().collect()).await?;
        self.parts.push(written);
        Ok(())
    }

    async fn finish(&mut self, part: Vec<Bytes>) -> Result<(), Cause> {
        let path = path(&self.key)?;
        let Some(id) = self.id.clone() else {
            self.bucket.0.put(&path, part.into_iter().collect()).await?;
            return Ok(());
        };
        self.write(part).await?;
        self.bucket.0.complete_multipart(&path, &id, mem::take(&mut self.parts)).await?;
        self.id = None;
        Ok(())
    }

    async fn abort(&mut self) {
        if let Some(id) = self.id.take() {
            abort(Arc::clone(&self.bucket), mem::take(&mut self.key), id).await;
        }
    }
}

impl Drop for PartWriter {
    fn drop(&mut self) {
        if let (Some(id), Ok(runtime)) = (self.id.take(), tokio::runtime::Handle::try_current()) {
            runtime.spawn(abort(Arc::clone(&self.bucket), mem::take(&mut self.key), id));
        }
    }
}

/// If this fails, the parts stay until the bucket's lifecycle rule removes them.
async fn abort(bucket: Arc<Bucket>, key: String, id: String) {
    if let Ok(path) = path(&key) {
        let _ = bucket.0.abort_multipart(&path, &id).await;
    }
}

fn with_keys(
    mut builder: AmazonS3Builder,
    options: &StoreOptions,
) -> Result<AmazonS3Builder, Cause> {
    let keys = [
        (Key::AccessKeyId, &options.access_key_id),
        (Key::SecretAccessKey, &options.secret_access_key),
        (Key::Token, &options.session_token),
    ];
    match (&options.access_key_id, &options.secret_access_key) {
        (Some(_), Some(_)) => {
            for (key, secret) in keys {
                let Some(secret) = secret else { continue };
                // The signer panics on text that cannot be in a header.
                if !secret.0.chars().all(|c| c.is_ascii_graphic()) {
                    return Err(invalid("a key has spaces, several lines or non-ASCII letters"));
                }
                builder = builder.with_config(key, secret.0.clone());
            }
        }
        (None, None) if options.cloud_role => {
            for (name, key) in CLOUD_VARIABLES {
                if let Some(value) = variable(name) {
                    builder = builder.with_config(key, value);
                }
            }
        }
        // The builder would ask the metadata address.
        (None, None) => {
            return Err(invalid(
                "no keys; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or allow the role of \
                this machine or pod with --store-cloud-role (for a node: \
                store.cloud_role = true)",
            ));
        }
        (Some(_), None) => return Err(invalid("no secret key; set AWS_SECRET_ACCESS_KEY")),
        (None, Some(_)) => return Err(invalid("no id of the key; set AWS_ACCESS_KEY_ID")),
    }
    Ok(builder)
}

/// Whether a text is the URL of a server. Such a URL contains no password.
pub fn is_endpoint(text: &str) -> bool {
    endpoint(text, None).is_ok()
}

/// Checks a server's URL, and puts the bucket in front of its host if there is one.
fn endpoint(text: &str, bucket: Option<&str>) -> Result<String, Cause> {
    let wrong = || {
        invalid(
            "expected an endpoint such as https://s3.example.com or http://127.0.0.1:9000, \
            without a user or password",
        )
    };
    let (scheme, rest) = text.split_once("://").ok_or_else(wrong)?;
    let is_plain = rest.chars().all(|c| c.is_ascii_alphanumeric() || "-._:/[]".contains(c));
    if !matches!(scheme, "http" | "https") || !is_plain {
        return Err(wrong());
    }
    let bucket = bucket.map(|bucket| format!("{bucket}.")).unwrap_or_default();
    let url = format!("{scheme}://{bucket}{}", rest.trim_end_matches('/'));
    let uri: Uri = url.parse().map_err(|_| wrong())?;
    let (host, authority) = uri.host().zip(uri.authority()).ok_or_else(wrong)?;
    // The signer panics on URLs that `Uri` accepts and browsers do not, such as `http://b.10.0.0.1`.
    let last_label = host.trim_end_matches('.').rsplit('.').next().unwrap_or_default();
    let is_host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None if last_label.starts_with("0x") || last_label.bytes().all(|b| b.is_ascii_digit()) => {
            host.parse::<std::net::Ipv4Addr>().is_ok()
        }
        None => !host.contains(['[', ']']),
    };
    let has_valid_port = authority.as_str() == host || uri.port_u16().is_some();
    if is_host && has_valid_port { Ok(url) } else { Err(wrong()) }
}

fn path(key: &str) -> Result<Path, Cause> {
    Path::parse(key).map_err(|error| invalid(&error.to_string()))
}

fn invalid(reason: &str) -> Cause {
    Cause::new(Kind::Invalid, reason)
}

impl From<object_store::Error> for Cause {
    /// Failed requests carry the transport's cause. The rest are answers that make no sense.
    fn from(error: object_store::Error) -> Self {
        let known = sources(&error).find_map(|error| error.downcast_ref::<Self>());
        known.cloned().unwrap_or_else(|| invalid(&format!("unexpected answer: {error}")))
    }
}
