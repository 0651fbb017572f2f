//! Explains why the certificate of a store's server is rejected.

use crate::error::{BackendError, StoreErrorKind};
use duramen_http_client::is_ca;
use rustls::CertificateError;
use std::error::Error;
use std::io;

const CA_FILE_ADVICE: &str = "give a file with its CA, or with the certificate itself if it is \
    self-signed, in AWS_CA_BUNDLE or --store-ca-file (for a node: store.ca_file)";

/// The remedy for every defect that [`outdated_certificate`] names.
pub const REISSUE_ADVICE: &str = "have the server's certificate signed again, as with `openssl x509 \
    -req -sha256 -extfile FILE …`, where FILE has the line subjectAltName=DNS:HOST";

/// Explains `error` if it is caused by an outdated kind of certificate, which older tools produce and Java still
/// accepts. The returned text completes a sentence that begins with "the certificate".
pub fn outdated_certificate(error: &CertificateError) -> Option<&'static str> {
    match error {
        // The error is matched by its text, because rustls has no variant for it.
        CertificateError::Other(other) if other.to_string() == "UnsupportedCertVersion" => Some(
            "is of X.509 version 1, or its chain has one that is; only version 3 can be verified",
        ),
        CertificateError::UnsupportedSignatureAlgorithmContext { .. } => Some(
            "or one in its chain is signed with an algorithm that is not supported, such as SHA-1",
        ),
        CertificateError::NotValidForNameContext { presented, .. } if presented.is_empty() => {
            Some("has no subjectAltName, and its common name does not count as a host name")
        }
        _ => None,
    }
}

/// Returns the cause if `error` is a TLS failure that retrying cannot fix.
pub(crate) fn permanent_tls_failure(
    server: &str,
    mut error: &(dyn Error + 'static),
) -> Option<BackendError> {
    use CertificateError as Wrong;
    // Unwrap I/O errors by hand, because `source` skips the error that an `io::Error` wraps.
    while let Some(inner) = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        error = inner;
    }
    let wrong = match error.downcast_ref::<rustls::Error>()? {
        rustls::Error::InvalidCertificate(wrong) => wrong,
        rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType) => {
            let cause = BackendError::new(
                StoreErrorKind::Misconfigured,
                format!("{server} does not speak TLS"),
            );
            return Some(cause.with_advice("check the endpoint's port, or begin it with http://"));
        }
        _ => return None,
    };
    if let Some(defect) = outdated_certificate(wrong) {
        let reason = format!("the certificate of {server} {defect}");
        return Some(
            BackendError::new(StoreErrorKind::Misconfigured, reason).with_advice(REISSUE_ADVICE),
        );
    }
    let (what, advice) = match wrong {
        Wrong::UnknownIssuer | Wrong::BadSignature => {
            ("is not signed by a trusted CA".into(), CA_FILE_ADVICE)
        }
        _ if is_ca(wrong) => ("is self-signed, and not trusted".into(), CA_FILE_ADVICE),
        Wrong::NotValidForName | Wrong::NotValidForNameContext { .. } => (
            format!("is for another name: {wrong}"),
            "use a host that its subjectAltName has, or make a certificate that has this one",
        ),
        Wrong::Expired
        | Wrong::ExpiredContext { .. }
        | Wrong::NotValidYet
        | Wrong::NotValidYetContext { .. } => {
            (format!("is not valid now: {wrong}"), "renew it, or set this machine's clock")
        }
        _ => (format!("cannot be used: {wrong}"), "give the server another certificate"),
    };
    let reason = format!("the certificate of {server} {what}");
    Some(BackendError::new(StoreErrorKind::Misconfigured, reason).with_advice(advice))
}
