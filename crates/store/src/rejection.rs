//! Turns an unsuccessful response into an error.
//!
//! S3's error documents can quote the signed request, including the session token. To keep the token secret, this
//! module passes on only a document's error code and message.

use crate::error::{BackendError, StoreErrorKind};
use crate::xml::element;
use bytes::Bytes;
use http::Response;

const MESSAGE_CHARS_MAX: usize = 300;
/// The error codes that indicate a transient failure, whatever the HTTP status.
const TRANSIENT_CODES: [&str; 8] = [
    "InternalError",
    "ServiceUnavailable",
    "SlowDown",
    "RequestTimeout",
    "OperationAborted",
    "ConditionalRequestConflict",
    "IncompleteBody",
    "BadDigest",
];

const ENDPOINT_ADVICE: &str = "check the store's endpoint, and any proxy in front of it";
const PERMISSIONS_ADVICE: &str = "check the keys' permissions, and the bucket's policy";
const CLOCK_ADVICE: &str = "set this machine's clock, or the server's: they differ too much";
const ARCHIVED_ADVICE: &str = "a lifecycle rule has archived the object; have the store bring it back \
    (aws s3api restore-object), and exempt this prefix from the rule";
const OBJECT_LOCK_ADVICE: &str =
    "the bucket locks the object; try again once its retention period has expired";
const QUOTA_ADVICE: &str = "make room in the store, or raise the bucket's quota";
const ENCRYPTION_ADVICE: &str =
    "check that the bucket's KMS key is enabled, and that its policy allows this";

pub(crate) fn rejection(response: &Response<Bytes>) -> BackendError {
    let document = String::from_utf8_lossy(response.body());
    let status = response.status();
    let code = &*element(&document, "Code");
    let message = &*element(&document, "Message");
    let mut description = format!("the server returned {status}");
    for text in [code, message].into_iter().filter(|text| !text.is_empty()) {
        description.push_str(": ");
        description.extend(text.trim_end_matches('.').chars().take(MESSAGE_CHARS_MAX));
    }
    let words = format!("{code} {message}").to_ascii_lowercase();
    let says = |any: &[&str]| any.iter().any(|word| words.contains(word));
    let (kind, advice) = match (status.as_u16(), code) {
        (404, "NoSuchBucket") => {
            return BackendError::new(StoreErrorKind::MissingStore, "the bucket does not exist")
                .with_advice("create it, or check the URL and the endpoint");
        }
        (404, "NoSuchKey") => return BackendError::not_found(),
        (416, _) => return BackendError::too_short(),
        (307 | 308, _) => return redirect(response),
        (301, _) | (_, "IllegalLocationConstraintException" | "InvalidRegion") => {
            return wrong_region(description, response, &document);
        }
        (_, "AuthorizationHeaderMalformed") if says(&["region"]) => {
            return wrong_region(description, response, &document);
        }
        (_, "RequestTimeTooSkewed" | "RequestExpired") => {
            let server_time = element(&document, "ServerTime");
            let time = header(response, "date").unwrap_or(&server_time);
            if !time.is_empty() {
                description += &format!(" (its time is {time:.40})");
            }
            (StoreErrorKind::Denied, CLOCK_ADVICE)
        }
        (_, "InvalidObjectState" | "ObjectNotInActiveTierError") => {
            (StoreErrorKind::Archived, ARCHIVED_ADVICE)
        }
        (507, _) => (StoreErrorKind::Rejected, QUOTA_ADVICE),
        (408 | 429 | 500 | 502.., _) => {
            return BackendError::new(StoreErrorKind::Unavailable, description);
        }
        _ if TRANSIENT_CODES.contains(&code) => {
            return BackendError::new(StoreErrorKind::Unavailable, description);
        }
        (400 | 501, _) if says(&["checksum", "md5", "notimplemented"]) => {
            (StoreErrorKind::ChecksumHeader, ENDPOINT_ADVICE)
        }
        _ if says(&["object lock", "objectlock", "worm ", "retention", "legal hold"]) => {
            (StoreErrorKind::Denied, OBJECT_LOCK_ADVICE)
        }
        (401 | 403, _) if says(&["quota", "cap exceeded"]) => {
            (StoreErrorKind::Denied, QUOTA_ADVICE)
        }
        _ if says(&["quota"]) => (StoreErrorKind::Rejected, QUOTA_ADVICE),
        (401 | 403, _) if says(&["kms"]) => (StoreErrorKind::Denied, ENCRYPTION_ADVICE),
        _ if says(&["kms"]) => (StoreErrorKind::Rejected, ENCRYPTION_ADVICE),
        (_, "ExpiredToken" | "TokenRefreshRequired") => {
            (StoreErrorKind::Denied, "the temporary keys have expired; get new ones")
        }
        (_, "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "InvalidToken") => {
            (StoreErrorKind::Denied, "check the keys")
        }
        (401 | 403, "") => (StoreErrorKind::Denied, ENDPOINT_ADVICE),
        (_, "AccessDenied") => (StoreErrorKind::Forbidden, PERMISSIONS_ADVICE),
        (401 | 403, _) => (StoreErrorKind::Denied, PERMISSIONS_ADVICE),
        // A 404 without an S3 error code does not prove that the object is missing. A proxy sends such a response while
        // the server behind it is starting.
        (404, "") => (StoreErrorKind::Unavailable, ENDPOINT_ADVICE),
        (200..=299, _) => (StoreErrorKind::Unavailable, ENDPOINT_ADVICE),
        _ => (StoreErrorKind::Rejected, ENDPOINT_ADVICE),
    };
    BackendError::new(kind, description).with_advice(advice)
}

/// Returns the error for a successful response that lacks the requested content: an error document with status 200, or
/// another server's page.
pub(crate) fn unexpected_response(response: &Response<Bytes>, wanted: &str) -> BackendError {
    if !element(&String::from_utf8_lossy(response.body()), "Code").is_empty() {
        return rejection(response);
    }
    let reason =
        format!("the server returned {} with a page that is not {wanted}", response.status());
    BackendError::new(StoreErrorKind::Unavailable, reason).with_advice(ENDPOINT_ADVICE)
}

pub(crate) fn header<'a>(response: &'a Response<Bytes>, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}

pub(crate) fn is_region(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
}

/// Returns the error for a redirect. It leaves out the target's query, which may hold a signature.
fn redirect(response: &Response<Bytes>) -> BackendError {
    let location = header(response, "location").unwrap_or("another address");
    let target = location.split('?').next().unwrap_or_default();
    let reason = format!("the server redirects to {target:.200}, and redirects are not followed");
    BackendError::new(StoreErrorKind::Misconfigured, reason).with_advice(
        "check the bucket's region or, if you trust that server, give it as the endpoint",
    )
}

fn wrong_region(description: String, response: &Response<Bytes>, document: &str) -> BackendError {
    let named = element(document, "Region");
    let region = header(response, "x-amz-bucket-region").unwrap_or(&named);
    let advice = if is_region(region) {
        format!(
            "the bucket is in the region {region:.64}; set AWS_REGION={region:.64} or \
            --store-region (for a node: store.region), and an endpoint of that region if you give one"
        )
    } else {
        "the bucket is elsewhere; check its region and the endpoint".into()
    };
    BackendError::new(StoreErrorKind::Misconfigured, description).with_advice(advice)
}
