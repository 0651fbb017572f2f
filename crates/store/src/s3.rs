//! A store in an S3 bucket. `object_store` signs requests and parses responses, the `retry` module retries them, and
//! the `exchange` module sends them.

use crate::backend::{BackendObjectWriter, ObjectStoreBackend};
use crate::error::{BackendError, StoreErrorKind};
use crate::exchange::BucketHttpClient;
use crate::keys::{EnvLookup, credential_provider};
use crate::rejection::is_region;
use crate::retry::BucketRetryState;
use crate::transport::{ObjectStoreHttpClient, ObjectStoreHttpConnector};
use crate::{LISTED_OBJECTS_MAX, Object, Patience, StoreOptions};
use async_trait::async_trait;
use bytes::Bytes;
use http::Uri;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::client::HttpClient;
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore, ObjectStoreExt, PutPayload, RetryConfig};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The maximum size of an object, which is S3's limit for a single PUT request.
const OBJECT_BYTES_MAX: usize = if usize::BITS > 32 { (5u64 << 30) as usize } else { usize::MAX };
/// The maximum number of pages in a listing. It also protects against a server that sends empty pages forever.
const PAGES_MAX: usize = 100_000;

/// Returns the default endpoint of an AWS service. China's regions have their own domain.
pub(crate) fn amazon_endpoint(service: &str, region: &str) -> String {
    let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
    format!("https://{service}.{region}.{domain}")
}

pub(crate) struct S3BucketBackend {
    plain: AmazonS3,
    /// Like `plain`, but sends a checksum header in uploads. Object Lock requires the header, while some servers reject
    /// it.
    checksummed: AmazonS3,
    sends_checksums: AtomicBool,
    keeps_versions: Arc<AtomicBool>,
    retries: BucketRetryState,
}

impl S3BucketBackend {
    pub fn new(
        bucket: &str,
        options: &StoreOptions,
        variables: EnvLookup<'_>,
    ) -> Result<Self, BackendError> {
        let region = options.region.as_deref().unwrap_or("us-east-1");
        if !is_region(region) {
            return Err(BackendError::invalid(
                "a region may contain only letters, digits and hyphens, as in eu-west-1",
            ));
        }
        let amazon = amazon_endpoint("s3", region);
        let server = options.endpoint.as_ref().map_or(amazon.as_str(), crate::Secret::expose);
        let endpoint = endpoint(server, options.virtual_hosted.then_some(bucket))?;
        let has_keys = options.access_key_id.is_some() && options.secret_access_key.is_some();
        let needs_tls = endpoint.starts_with("https:") && has_keys || options.cloud_role;
        let transport =
            ObjectStoreHttpClient::new(options.ca_file.as_deref(), needs_tls).map_err(|error| {
                BackendError::invalid(format!(
                    "cannot load CAs: {error}; AWS_CA_BUNDLE can name a file of them"
                ))
            })?;
        let builder = AmazonS3Builder::new()
            .with_bucket_name(bucket)
            .with_region(region)
            .with_endpoint(endpoint)
            .with_config(AmazonS3ConfigKey::StsEndpoint, amazon_endpoint("sts", region))
            .with_virtual_hosted_style_request(options.virtual_hosted)
            // Not every server supports bulk deletion.
            .with_disable_bulk_delete(true)
            // The `retry` module takes the place of these retries.
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() });
        let keys = credential_provider(options, variables, builder.clone(), &transport)?;
        let keeps_versions = Arc::new(AtomicBool::new(false));
        let client = HttpClient::new(BucketHttpClient {
            transport,
            keeps_versions: Arc::clone(&keeps_versions),
        });
        let builder =
            builder.with_credentials(keys).with_http_connector(ObjectStoreHttpConnector(client));
        let checksums = variables("AWS_REQUEST_CHECKSUM_CALCULATION").unwrap_or_default();
        Ok(Self {
            plain: builder.clone().build()?,
            checksummed: builder.with_checksum_algorithm(Checksum::SHA256).build()?,
            sends_checksums: AtomicBool::new(!checksums.eq_ignore_ascii_case("when_required")),
            keeps_versions,
            retries: BucketRetryState::default(),
        })
    }

    /// Lists the objects below `prefix`. With a delimiter, returns only the objects and prefixes directly below it.
    async fn list_pages(
        &self,
        prefix: &str,
        mut options: PaginatedListOptions,
    ) -> Result<(Vec<Object>, Vec<String>), BackendError> {
        let mut objects = Vec::new();
        let mut prefixes = Vec::new();
        let prefix = Some(prefix).filter(|prefix| !prefix.is_empty());
        for _ in 0..PAGES_MAX {
            let page = || async { Ok(self.plain.list_paginated(prefix, options.clone()).await?) };
            let page = self.retries.run(page).await?;
            prefixes.extend(page.result.common_prefixes.into_iter().map(String::from));
            objects.extend(page.result.objects.into_iter().map(|object| Object {
                key: object.location.into(),
                bytes: object.size,
                modified_ms: object.last_modified.timestamp_millis(),
            }));
            options.page_token = page.page_token.filter(|token| !token.is_empty());
            if objects.len() + prefixes.len() > LISTED_OBJECTS_MAX {
                break;
            } else if options.page_token.is_none() {
                return Ok((objects, prefixes));
            }
            options.offset = None;
        }
        Err(BackendError::invalid(format!("a listing has at most {LISTED_OBJECTS_MAX} objects")))
    }

    async fn read(
        &self,
        key: &str,
        range: Option<Range<u64>>,
    ) -> Result<(Bytes, u64), BackendError> {
        let path = path(key)?;
        let read = || async {
            let options = GetOptions { range: range.clone().map(Into::into), ..Default::default() };
            let result = self.plain.get_opts(&path, options).await?;
            let size = result.meta.size;
            Ok((object_store::collect_bytes(result.into_stream(), None).await?, size))
        };
        self.retries.run(read).await
    }

    async fn put(
        &self,
        path: &Path,
        content: &PutPayload,
        checksum: bool,
    ) -> Result<(), BackendError> {
        let client = if checksum { &self.checksummed } else { &self.plain };
        self.retries.run(|| async { Ok(client.put(path, content.clone()).await.map(drop)?) }).await
    }
}

#[async_trait]
impl ObjectStoreBackend for S3BucketBackend {
    fn set_retry_budget(&self, budget: Patience) {
        *self.retries.budget.lock() = budget;
    }

    fn keeps_versions(&self) -> bool {
        self.keeps_versions.load(Relaxed)
    }

    fn writer(self: Arc<Self>, key: String) -> Box<dyn BackendObjectWriter> {
        Box::new(ObjectWriter { bucket: self, key })
    }

    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, BackendError> {
        Ok(self.read(key, range).await?.0)
    }

    /// Returns an object's size. This uses GET rather than HEAD, because a response to HEAD has no error document. It
    /// would not distinguish a missing object from a missing bucket, or report that the object is archived.
    async fn size(&self, key: &str) -> Result<u64, BackendError> {
        match self.read(key, Some(0..1)).await {
            Ok((_, size)) => Ok(size),
            // The ranged read fails for an empty object, with an error that differs between servers, so read the whole
            // object instead.
            Err(cause)
                if matches!(cause.kind, StoreErrorKind::TooShort | StoreErrorKind::Invalid) =>
            {
                Ok(self.read(key, None).await?.1)
            }
            Err(cause) => Err(cause),
        }
    }

    async fn list(&self, prefix: &str) -> Result<Vec<Object>, BackendError> {
        Ok(self.list_pages(prefix, PaginatedListOptions::default()).await?.0)
    }

    async fn list_after(&self, prefix: &str, key: &str) -> Result<Vec<Object>, BackendError> {
        let options = PaginatedListOptions { offset: Some(key.into()), ..Default::default() };
        Ok(self.list_pages(prefix, options).await?.0)
    }

    async fn list_prefixes(&self, prefix: &str) -> Result<Vec<String>, BackendError> {
        let options = PaginatedListOptions { delimiter: Some("/".into()), ..Default::default() };
        Ok(self.list_pages(prefix, options).await?.1)
    }

    async fn delete(&self, key: &str) -> Result<(), BackendError> {
        let path = path(key)?;
        self.retries.run(|| async { Ok(self.plain.delete(&path).await?) }).await
    }

    async fn copy(&self, from: &str, to: &str) -> Result<(), BackendError> {
        let from = path(from)?;
        let to = path(to)?;
        self.retries.run(|| async { Ok(self.plain.copy(&from, &to).await?) }).await
    }
}

/// Uploads an object with a single PUT. Multipart uploads are not used, because their last request cannot be retried
/// after a lost response.
struct ObjectWriter {
    bucket: Arc<S3BucketBackend>,
    key: String,
}

#[async_trait]
impl BackendObjectWriter for ObjectWriter {
    fn part_bytes(&self) -> usize {
        OBJECT_BYTES_MAX
    }

    async fn write(&mut self, _: Vec<Bytes>) -> Result<(), BackendError> {
        Err(BackendError::invalid(format!(
            "an object in a bucket has at most {OBJECT_BYTES_MAX} bytes"
        )))
    }

    async fn finish(&mut self, part: Vec<Bytes>) -> Result<(), BackendError> {
        let bucket = &self.bucket;
        let path = path(&self.key)?;
        let content = PutPayload::from_iter(part);
        let checksum = bucket.sends_checksums.load(Relaxed);
        match bucket.put(&path, &content, checksum).await {
            Err(cause) if cause.kind == StoreErrorKind::ChecksumHeader => {
                bucket.put(&path, &content, !checksum).await?;
                bucket.sends_checksums.store(!checksum, Relaxed);
                Ok(())
            }
            outcome => outcome,
        }
    }
}

/// Returns whether `text` is a valid server URL. A valid URL contains no password.
pub fn is_endpoint(text: &str) -> bool {
    endpoint(text, None).is_ok()
}

/// Validates a server's URL. If `bucket` is given, prepends it to the host.
fn endpoint(text: &str, bucket: Option<&str>) -> Result<String, BackendError> {
    let wrong = || {
        BackendError::invalid(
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
    // Validate the host more strictly than `Uri` does. The request signer panics on URLs that browsers would reject,
    // such as `http://b.10.0.0.1`.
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

fn path(key: &str) -> Result<Path, BackendError> {
    Path::parse(key).map_err(|error| BackendError::invalid(error.to_string()))
}
