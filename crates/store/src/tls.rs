//! Verifies the certificate of a store's server, and explains why a certificate is rejected.

use crate::error::{BackendError, StoreErrorKind};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::error::Error;
use std::io;
use std::path::Path;
use std::sync::Arc;

const CA_FILE_ADVICE: &str = "give a file with its CA, or with the certificate itself if it is \
    self-signed, in AWS_CA_BUNDLE or --store-ca-file (for a node: store.ca_file)";

/// The remedy for every defect that [`outdated_certificate`] names.
pub const REISSUE_ADVICE: &str = "have the server's certificate signed again, as with `openssl x509 \
    -req -sha256 -extfile FILE …`, where FILE has the line subjectAltName=DNS:HOST";

/// Verifies a server's certificate against a CA file. It also accepts a server that presents one of the file's
/// certificates as its own. webpki alone would reject such a self-signed certificate from `openssl req -x509`, because
/// that command marks it as a CA.
#[derive(Debug)]
pub struct CaFileServerCertVerifier {
    certificates: Vec<CertificateDer<'static>>,
    webpki: Arc<WebPkiServerVerifier>,
    /// Whether the certificate must be for the host that was dialled.
    pub checks_name: bool,
}

impl CaFileServerCertVerifier {
    pub(crate) fn read(file: &Path) -> io::Result<Self> {
        let certificates = CertificateDer::pem_file_iter(file).and_then(Iterator::collect);
        let trusted = certificates.map_err(|error| error.to_string()).and_then(Self::new);
        trusted.map_err(|reason| io::Error::other(format!("{}: {reason}", file.display())))
    }

    /// Creates a verifier that trusts `certificates`.
    ///
    /// # Errors
    /// Fails if the list is empty or a certificate cannot be parsed.
    pub fn new(certificates: Vec<CertificateDer<'static>>) -> Result<Self, String> {
        let mut roots = RootCertStore::empty();
        for certificate in &certificates {
            roots.add(certificate.clone()).map_err(|error| error.to_string())?;
        }
        if roots.is_empty() {
            return Err("it has no certificate in PEM".into());
        }
        let provider = ring::default_provider().into();
        let webpki = WebPkiServerVerifier::builder_with_provider(roots.into(), provider).build();
        Ok(Self {
            certificates,
            webpki: webpki.map_err(|error| error.to_string())?,
            checks_name: true,
        })
    }
}

impl ServerCertVerifier for CaFileServerCertVerifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        match self.webpki.verify_server_cert(own, intermediates, name, ocsp, now) {
            // Accept a server certificate that is marked as a CA if it is in the CA file. It cannot have expired,
            // because webpki checks the validity period before it reports this error.
            Err(rustls::Error::InvalidCertificate(error))
                if is_ca(&error) && self.certificates.iter().any(|it| it[..] == own[..]) =>
            {
                if self.checks_name {
                    verify_server_name(&ParsedCertificate::try_from(own)?, name)?;
                }
                Ok(ServerCertVerified::assertion())
            }
            // webpki checks the host name last, so this error means that all other checks have passed.
            Err(rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if !self.checks_name => Ok(ServerCertVerified::assertion()),
            verdict => verdict,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.webpki.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.webpki.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}

/// Returns whether webpki rejected a server's certificate for being marked as a CA. This matches on the error's text,
/// because rustls has no variant for this error.
fn is_ca(error: &CertificateError) -> bool {
    matches!(error, CertificateError::Other(other) if format!("{other:?}").contains("CaUsedAsEndEntity"))
}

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
