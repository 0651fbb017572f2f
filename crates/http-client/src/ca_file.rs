//! Verifies a server's certificate against a file of trusted certificates.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::io;
use std::path::Path;
use std::sync::Arc;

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
    /// Creates a verifier that trusts the certificates in a PEM file.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or has no usable certificate.
    pub fn read(file: &Path) -> io::Result<Self> {
        let certificates = CertificateDer::pem_file_iter(file).and_then(Iterator::collect);
        let trusted = certificates.map_err(|error| error.to_string()).and_then(Self::new);
        trusted.map_err(io::Error::other)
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
pub fn is_ca(error: &CertificateError) -> bool {
    matches!(error, CertificateError::Other(other) if format!("{other:?}").contains("CaUsedAsEndEntity"))
}
