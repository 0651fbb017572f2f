//! Sends one request to a bucket, follows redirects, and checks that the response really comes from the bucket.

use crate::error::{BackendError, StoreErrorKind};
use crate::rejection::{header, rejection, unexpected_response};
use crate::transport::ObjectStoreHttpClient;
use crate::{is_endpoint, xml};
use async_trait::async_trait;
use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::{Method, Response, StatusCode, Uri};
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{HttpError, HttpRequest, HttpResponse, HttpService};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

const REDIRECTS_MAX: usize = 3;

#[derive(Debug)]
pub(crate) struct BucketHttpClient {
    pub transport: ObjectStoreHttpClient,
    pub keys: AwsCredentialProvider,
    pub region: String,
    /// Whether the bucket is known to be versioned. It is set once a response to a deletion reports a delete marker.
    pub keeps_versions: Arc<AtomicBool>,
}

#[async_trait]
impl HttpService for BucketHttpClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        Ok(self.send(request).await?.map(Into::into))
    }
}

impl BucketHttpClient {
    async fn send(&self, mut request: HttpRequest) -> Result<Response<Bytes>, BackendError> {
        for _ in 0..=REDIRECTS_MAX {
            let response = self.transport.send(request.clone()).await?;
            if response.status().is_success() {
                if header(&response, "x-amz-delete-marker") == Some("true") {
                    self.keeps_versions.store(true, Relaxed);
                }
                return validate_response(&request, response);
            }
            // Follow redirects, which Amazon S3 sends during the first hours after a bucket is created.
            let is_redirect = matches!(response.status().as_u16(), 307 | 308);
            match header(&response, "location") {
                Some(location) if is_redirect => self.redirect(&mut request, location).await?,
                _ => return Err(rejection(&response)),
            }
        }
        let cause =
            BackendError::new(StoreErrorKind::Misconfigured, "the server redirects too many times");
        Err(cause.with_advice("check the bucket's region and the endpoint"))
    }

    /// Points the request at `location` and signs it again, because the signature covers the host.
    async fn redirect(
        &self,
        request: &mut HttpRequest,
        location: &str,
    ) -> Result<(), BackendError> {
        *request.uri_mut() = redirect_target(request.uri(), location).ok_or_else(|| {
            let place = location.split('?').next().unwrap_or_default();
            let reason = format!("the server redirects to {place:.200}, which is not followed");
            BackendError::new(StoreErrorKind::Misconfigured, reason)
                .with_advice("if that server is yours, give it as the endpoint")
        })?;
        request.headers_mut().remove(AUTHORIZATION);
        let digest = request.headers().get("x-amz-content-sha256").and_then(|digest| {
            let byte = |pair| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
            digest.as_bytes().chunks(2).map(byte).collect::<Option<Vec<u8>>>()
        });
        let keys = self.keys.get_credential().await?;
        Ok(AwsAuthorizer::new(&keys, "s3", &self.region)
            .try_authorize(request, digest.as_deref())?)
    }
}

/// Returns the target of a redirect, or `None` if the redirect drops TLS or leaves the server's domain.
fn redirect_target(from: &Uri, location: &str) -> Option<Uri> {
    let to: Uri = if location.starts_with('/') {
        format!("{}://{}{location}", from.scheme()?, from.authority()?).parse().ok()?
    } else {
        location.parse().ok()?
    };
    let old = from.host()?;
    let new = to.host()?;
    // `s3.example.com` may redirect to `eu.example.com`, and any host to its subdomains.
    let parent = old.split_once('.').map(|(_, rest)| rest).filter(|rest| rest.contains('.'));
    let amazon = ["amazonaws.com", "amazonaws.com.cn"]
        .into_iter()
        .find(|domain| old.ends_with(&format!(".{domain}")));
    let domain = amazon.or(parent).unwrap_or(old);
    let is_name = domain.ends_with(|c: char| c.is_ascii_alphabetic());
    let is_near = new == old || is_name && new.ends_with(&format!(".{domain}"));
    let keeps_tls = to.scheme_str() == Some("https") || from.scheme_str() == Some("http");
    let is_valid = is_endpoint(&format!("{}://{}", to.scheme()?, to.authority()?));
    (is_near && keeps_tls && is_valid).then_some(to)
}

/// Checks that a successful response has the expected content. Status 200 is not proof of success, because a proxy may
/// send it with its own web page, and S3 itself sends it with some errors.
fn validate_response(
    request: &HttpRequest,
    response: Response<Bytes>,
) -> Result<Response<Bytes>, BackendError> {
    let text = || String::from_utf8_lossy(response.body());
    let is_listing = request.uri().query().is_some_and(|query| query.contains("list-type="));
    let has = |name: &str| response.headers().contains_key(name);
    let (is_right, wanted) = match *request.method() {
        Method::GET if is_listing => {
            let page = xml::listing_page(&text());
            let page = page.ok_or_else(|| unexpected_response(&response, "a whole listing"))?;
            return Ok(response.map(|_| page.into()));
        }
        Method::GET => {
            // duramen stores no HTML or XML, so such a body is probably a proxy's web page. However, another program
            // may have overwritten the object, so accept the body if the response has S3's headers.
            let is_markup = response.body().trim_ascii_start().starts_with(b"<")
                || header(&response, "content-type").is_some_and(|it| it.starts_with("text/html"));
            let is_object = if is_markup {
                has("x-amz-request-id") && has("last-modified")
            } else {
                has("x-amz-request-id") || has("last-modified") || has("etag")
            };
            (is_object || response.status() == StatusCode::PARTIAL_CONTENT, "the object")
        }
        Method::PUT if request.headers().contains_key("x-amz-copy-source") => (
            xml::root(&text()).is_some_and(|root| root.starts_with("CopyObject")),
            "a confirmation",
        ),
        _ => {
            let is_empty = response.body().trim_ascii().is_empty();
            let is_result =
                |root: &str| root.starts_with("PutObject") || root.starts_with("Delete");
            let is_stored = has("etag") || request.method() != Method::PUT;
            (is_stored && (is_empty || xml::root(&text()).is_some_and(is_result)), "a confirmation")
        }
    };
    if is_right { Ok(response) } else { Err(unexpected_response(&response, wanted)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_keeps_tls_and_the_domain() {
        for (from, to, is_followed) in [
            ("https://b.s3.us-east-1.amazonaws.com/k", "https://b.s3-eu.amazonaws.com/k", true),
            ("https://b.s3.cn-north-1.amazonaws.com.cn/k", "https://b.s3.amazonaws.com.cn/k", true),
            ("https://s3.example.com/b/k", "https://eu.example.com/b/k", true),
            ("http://127.0.0.1:1/b/k", "http://127.0.0.1:2/b/k", true),
            ("http://127.0.0.1:1/b/k", "/c/k", true),
            ("https://s3.example.com/b/k", "http://s3.example.com/b/k", false),
            ("https://example.com/b/k", "https://other.com/b/k", false),
            ("http://127.0.0.1/b/k", "http://10.0.0.1/b/k", false),
            ("http://127.0.0.1/b/k", "http://u:p@127.0.0.1/b/k", false),
        ] {
            assert_eq!(
                redirect_target(&from.parse().unwrap(), to).is_some(),
                is_followed,
                "{from} {to}"
            );
        }
    }
}
