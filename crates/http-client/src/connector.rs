//! Opens HTTP and HTTPS connections.

use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::connect::HttpConnector;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::ring;
use rustls::{ClientConfig, RootCertStore};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// The connect timeout, excluding the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Opens HTTP/1 connections, with or without TLS.
pub type Connector = HttpsConnector<HttpConnector>;

/// Creates a connector that checks certificates with `verifier` or, without one, against the CAs that this machine
/// trusts. Unless `needs_tls` is set, those CAs are not loaded and none is trusted, so the machine need not have any.
///
/// # Errors
/// The machine's CAs cannot be loaded.
pub fn connector(
    verifier: Option<Arc<dyn ServerCertVerifier>>,
    needs_tls: bool,
) -> io::Result<Connector> {
    let provider = ring::default_provider();
    let builder = HttpsConnectorBuilder::new();
    let builder = if verifier.is_none() && needs_tls {
        builder.with_provider_and_native_roots(provider)?
    } else {
        let config = ClientConfig::builder_with_provider(provider.into());
        let config = config.with_safe_default_protocol_versions().map_err(io::Error::other)?;
        let config = match verifier {
            Some(verifier) => config.dangerous().with_custom_certificate_verifier(verifier),
            None => config.with_root_certificates(RootCertStore::empty()),
        };
        builder.with_tls_config(config.with_no_client_auth())
    };
    let mut http = HttpConnector::new();
    http.enforce_http(false);
    http.set_nodelay(true);
    http.set_connect_timeout(Some(CONNECT_TIMEOUT));
    Ok(builder.https_or_http().enable_http1().wrap_connector(http))
}
