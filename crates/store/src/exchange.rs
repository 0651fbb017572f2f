//! Sends one request to a bucket, and checks that the response really comes from the bucket.

use crate::error::BackendError;
use crate::rejection::{header, rejection, unexpected_response};
use crate::transport::ObjectStoreHttpClient;
use crate::xml;
use async_trait::async_trait;
use bytes::Bytes;
use http::{Method, Response, StatusCode};
use object_store::client::{HttpError, HttpRequest, HttpResponse, HttpService};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

#[derive(Debug)]
pub(crate) struct BucketHttpClient {
    pub transport: ObjectStoreHttpClient,
    /// Whether the bucket is known to be versioned. It is set once a response to a deletion reports a delete marker.
    pub keeps_versions: Arc<AtomicBool>,
}

#[async_trait]
impl HttpService for BucketHttpClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let response = self.transport.send(request.clone()).await?;
        if !response.status().is_success() {
            return Err(rejection(&response).into());
        }
        if header(&response, "x-amz-delete-marker") == Some("true") {
            self.keeps_versions.store(true, Relaxed);
        }
        Ok(validate_response(&request, response)?.map(Into::into))
    }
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
                |root: String| root.starts_with("PutObject") || root.starts_with("Delete");
            let is_stored = has("etag") || request.method() != Method::PUT;
            (is_stored && (is_empty || xml::root(&text()).is_some_and(is_result)), "a confirmation")
        }
    };
    if is_right { Ok(response) } else { Err(unexpected_response(&response, wanted)) }
}
