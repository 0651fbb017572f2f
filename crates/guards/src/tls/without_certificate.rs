//! TLS for a client that has no certificate. The client verifies the node's certificate, and authenticates with a
//! password or a token.

use super::credentials::{ClientTls, parse_pem_sections, provider, roots_of, server_verifier};
use super::files::{TlsError, TlsFiles, read};
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::CertificateDer;
use std::sync::Arc;

impl ClientTls {
    /// Creates a configuration without a client certificate, for nodes with `tls.client_certificates = "optional"`.
    /// Only the CAs and the revocation lists in `files` are read, and they are never reloaded. This does blocking file
    /// I/O.
    ///
    /// # Errors
    /// A file cannot be used. The error names the file and the reason.
    pub fn without_certificate(files: &TlsFiles) -> Result<Self, TlsError> {
        let ca = files.ca.as_path();
        let authorities: Vec<CertificateDer<'_>> =
            parse_pem_sections((ca, &read(ca)?), "certificates of a CA")?;
        let roots = Arc::new(roots_of(ca, &authorities)?);
        let verifier = server_verifier(roots, &authorities, &files.crls()?)
            .map_err(|error| TlsError::content(files.crl_or_ca(), error))?;
        let mut config = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| TlsError::content(ca, error))?
            .with_webpki_verifier(verifier)
            .with_no_client_auth();
        config.alpn_protocols = vec![b"h2".to_vec()];
        config.resumption = Resumption::disabled();
        Ok(Self::fixed(Arc::new(config)))
    }
}
