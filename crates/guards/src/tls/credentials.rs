//! The certificate, key, CAs and revocation lists of one end of a connection, checked to belong together.

use super::describe::{Described, ExpiredAuthority, describe, revoked_in, unfit};
use super::files::{TlsError, TlsFiles, normalize_pem};
use super::identity::Identity;
use super::live::Generation;
use super::reason::in_words;
use super::revocation::{self, Crl};
use arc_swap::ArcSwap;
use duramen_model::Timestamp;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::path::Path;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;

/// A file's path and contents.
type PemFileContents<'a> = (&'a Path, &'a [u8]);

/// The certificate, key, CAs and revocation lists of one end of a connection, checked to belong together.
pub struct Credentials {
    roots: Arc<RootCertStore>,
    authorities: Vec<CertificateDer<'static>>,
    certified_key: Arc<CertifiedKey>,
    crls: Vec<Crl>,
    identity: Identity,
}

/// Returns the process-wide cryptography provider, which is based on `ring`.
pub(super) fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: OnceLock<Arc<CryptoProvider>> = OnceLock::new();
    Arc::clone(PROVIDER.get_or_init(|| Arc::new(ring::default_provider())))
}

pub(super) fn unix_time(time: Timestamp) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_millis(u64::try_from(time.0).unwrap_or(0)))
}

/// Parses all sections of one kind in a PEM file. Fails if there is none.
pub(super) fn parse_pem_sections<T: PemObject>(
    (file, pem): PemFileContents<'_>,
    what: &str,
) -> Result<Vec<T>, TlsError> {
    let parts: Result<Vec<T>, _> = T::pem_slice_iter(&normalize_pem(pem)).collect();
    let parts = parts.map_err(|error| {
        TlsError::content(file, format!("it is not valid PEM text: {error}; expected {what}"))
    })?;
    if parts.is_empty() {
        return Err(TlsError::content(file, format!("it does not hold {what} in PEM")));
    }
    Ok(parts)
}

/// Builds a root store from the CA certificates of a file.
pub(super) fn roots_of(file: &Path, all: &[CertificateDer<'_>]) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for authority in all {
        roots.add(authority.clone()).map_err(|error| {
            TlsError::content(
                file,
                format!("it holds a certificate that is not valid as a CA: {error}"),
            )
        })?;
    }
    Ok(roots)
}

/// Builds a verifier of server certificates. `roots` must be built from `authorities`.
pub(super) fn server_verifier(
    roots: Arc<RootCertStore>,
    authorities: &[CertificateDer<'_>],
    crls: &[Crl],
) -> Result<Arc<WebPkiServerVerifier>, String> {
    let mut builder = WebPkiServerVerifier::builder_with_provider(roots, provider())
        .with_crls(crls.iter().cloned())
        .only_check_end_entity_revocation();
    if revocation::has_unlisted_ca(authorities, crls) {
        builder = builder.allow_unknown_revocation_status();
    }
    builder.build().map_err(|error| error.to_string())
}

/// Fails if two CAs have the same name but different keys. Revocation lists are matched to a CA by name, so one of the
/// two would be given the other's list, and all its certificates would be rejected.
fn check_names_differ(file: &Path, authorities: &[CertificateDer<'_>]) -> Result<(), TlsError> {
    let mut keys = BTreeMap::new();
    for authority in authorities {
        let (_, read) = x509_parser::parse_x509_certificate(authority)
            .map_err(|error| TlsError::content(file, error))?;
        let name = read.subject().as_raw().to_vec();
        let key = read.public_key().raw.to_vec();
        if *keys.entry(name).or_insert_with(|| key.clone()) != key {
            let what = format!(
                "it holds two CAs named {}, and a revocation list cannot tell them apart; remove \
                 one of them, or the list (crl.pem)",
                read.subject()
            );
            return Err(TlsError::content(file, what));
        }
    }
    Ok(())
}

/// The role of an endpoint in a TLS connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// The end that connects.
    Client,
    /// The end that accepts.
    Server,
}

/// Describes a problem with the local certificate on one side of a connection.
fn describe_own_certificate_error(error: &rustls::Error, side: &str) -> String {
    use rustls::{CertificateError as C, Error::InvalidCertificate};
    match error {
        InvalidCertificate(C::InvalidPurpose | C::InvalidPurposeContext { .. }) => {
            format!("its extended key usage lacks {side}Auth")
        }
        InvalidCertificate(C::UnknownIssuer) => {
            "it was issued by a CA that is not in the CA file".into()
        }
        other => in_words(other),
    }
}

impl Credentials {
    /// Parses credentials from PEM text. The paths are only used in error messages.
    ///
    /// # Errors
    /// A file has unexpected content, or does not match the others.
    pub fn read(
        ca: PemFileContents<'_>,
        cert: PemFileContents<'_>,
        key: PemFileContents<'_>,
        crl: Option<PemFileContents<'_>>,
    ) -> Result<Self, TlsError> {
        let authorities: Vec<CertificateDer<'static>> =
            parse_pem_sections(ca, "certificates of a CA")?;
        let roots = roots_of(ca.0, &authorities)?;
        let chain: Vec<CertificateDer<'static>> = parse_pem_sections(cert, "a certificate")?;
        let identity = Identity::of(&chain[0]).map_err(|error| TlsError::content(cert.0, error))?;
        let private = PrivateKeyDer::from_pem_slice(&normalize_pem(key.1)).map_err(|_| {
            // The error must not quote the file, because its text may contain a private key.
            TlsError::content(key.0, "it does not hold a private key in PEM without a password")
        })?;
        if let Some(reason) = unfit(&chain[0]) {
            return Err(TlsError::content(cert.0, reason));
        }
        let own = CertifiedKey::from_der(chain, private, &provider()).map_err(|error| {
            use rustls::{Error, InconsistentKeys::KeyMismatch};
            let what = match error {
                Error::InconsistentKeys(KeyMismatch) => {
                    format!("it is not the key of {}", cert.0.display())
                }
                other => format!("it cannot be used: {other}"),
            };
            TlsError::content(key.0, what)
        })?;
        let crls = match crl {
            Some(crl) => {
                check_names_differ(ca.0, &authorities)?;
                revocation::parse(crl)?
            }
            None => Vec::new(),
        };
        let read = Self {
            roots: Arc::new(roots),
            authorities,
            certified_key: Arc::new(own),
            crls,
            identity,
        };
        if let Some((file, _)) = crl {
            // Build a verifier now, because that parses the revocation lists and reveals invalid ones.
            read.client_verifier(false).map_err(|error| TlsError::content(file, error))?;
        }
        Ok(read)
    }

    /// Returns credentials with the same certificate and key, but other CAs and revocation lists. `files` is only used
    /// in error messages.
    pub(super) fn with_trust(
        &self,
        files: &TlsFiles,
        authorities: Vec<CertificateDer<'static>>,
        crls: Vec<Crl>,
    ) -> Result<Self, TlsError> {
        let roots = Arc::new(roots_of(&files.ca, &authorities)?);
        if !crls.is_empty() {
            check_names_differ(&files.ca, &authorities)?;
        }
        let credentials = Self {
            roots,
            authorities,
            certified_key: Arc::clone(&self.certified_key),
            crls: revocation::newest_first(crls),
            identity: self.identity.clone(),
        };
        // Build a verifier now, because that parses the revocation lists and reveals invalid ones.
        let verifier = credentials.client_verifier(false);
        verifier.map_err(|error| TlsError::content(files.crl_or_ca(), error))?;
        Ok(credentials)
    }

    pub(super) fn authorities(&self) -> &[CertificateDer<'static>] {
        &self.authorities
    }

    pub(super) fn crls(&self) -> &[Crl] {
        &self.crls
    }

    /// Returns the identity to which the local certificate was issued.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns the local certificate, followed by its intermediate certificates.
    pub fn chain(&self) -> &[CertificateDer<'static>] {
        &self.certified_key.cert
    }

    /// Whether there is a revocation list.
    pub fn has_crl(&self) -> bool {
        !self.crls.is_empty()
    }

    /// Checks that replacing the credentials `before` with these loses no revocations. Each earlier revocation list
    /// must still be present, or be replaced by a newer list from the same CA.
    ///
    /// A list may be removed together with its CA. Because the CA file does not name intermediate CAs, their lists may
    /// only be removed when every CA in that file has been replaced.
    ///
    /// # Errors
    /// Returns a description of the list that is missing or older.
    pub(super) fn check_crls_retained(&self, before: &Self) -> Result<(), String> {
        let numbers = |of: &Self| {
            let lists = of.crls.iter().rev().filter_map(|list| revoked_in(list).ok());
            // The lists are iterated oldest first, so that the newest list of each CA ends up in the map.
            lists.map(|list| (list.issuer, list.number)).collect::<BTreeMap<_, _>>()
        };
        let roots = revocation::subjects(&self.authorities);
        let roots_before = revocation::subjects(&before.authorities);
        let are_all_new = roots.is_disjoint(&roots_before);
        let now = numbers(self);
        for (issuer, number) in numbers(before) {
            match now.get(&issuer) {
                Some(newer) if *newer >= number => {}
                Some(older) => {
                    return Err(format!(
                        "its list of {issuer} is older (number {older}) than the one in force \
                         ({number}): certificates revoked since would be accepted again"
                    ));
                }
                None if are_all_new => {}
                None if roots_before.contains(&issuer) && !roots.contains(&issuer) => {}
                None => {
                    return Err(format!(
                        "the list of {issuer} was in force and is gone: the certificates on it \
                         would be accepted again"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Returns the reasons why peers with the same CAs would reject the local certificate at `now`, on the given sides
    /// of a connection. The result is empty if they would accept it.
    pub fn faults(&self, now: Timestamp, sides: &[Side]) -> Vec<String> {
        let of = |side: &Side| self.rejection_reasons(self.chain(), now, *side);
        let mut faults: Vec<String> = sides.iter().flat_map(of).collect();
        faults.dedup();
        faults
    }

    /// Returns the reasons why an endpoint with these credentials would reject `chain` at `now`, if it were presented
    /// by the given side. The result is empty if the chain would be accepted.
    pub(super) fn rejection_reasons(
        &self,
        chain: &[CertificateDer<'_>],
        now: Timestamp,
        side: Side,
    ) -> Vec<String> {
        let now = unix_time(now);
        let own = &chain[0];
        let others = &chain[1..];
        let names = match describe(own) {
            Ok(read) => read.names,
            Err(fault) => return vec![fault],
        };
        let mut faults = Vec::new();
        match side {
            Side::Client => faults.extend(
                self.client_verifier(false)
                    .and_then(|verifier| {
                        let verified = verifier.verify_client_cert(own, others, now);
                        verified
                            .map(|_| ())
                            .map_err(|error| describe_own_certificate_error(&error, "client"))
                    })
                    .err(),
            ),
            Side::Server => {
                // Check a wildcard name by substituting a host name that it matches.
                let hosts = names.iter().map(|name| match name.strip_prefix("*.") {
                    Some(domain) => format!("any.{domain}"),
                    None => name.clone(),
                });
                let hosts: Vec<ServerName<'_>> =
                    hosts.filter_map(|host| ServerName::try_from(host).ok()).collect();
                if hosts.is_empty() {
                    faults.push("it names no host, so a server cannot use it".into());
                }
                let verifier = self.server_verifier();
                for host in &hosts {
                    let verified = verifier.as_ref().map_err(Clone::clone).and_then(|verifier| {
                        let verified = verifier.verify_server_cert(own, others, host, &[], now);
                        verified
                            .map(|_| ())
                            .map_err(|error| describe_own_certificate_error(&error, "server"))
                    });
                    faults.extend(verified.err());
                }
            }
        }
        faults.dedup();
        faults
    }

    /// Returns the trusted CAs that have expired. A CA is omitted if it has been renewed, meaning that a CA certificate
    /// with the same subject is still valid.
    pub fn expired_authorities(&self, now: Timestamp) -> Vec<ExpiredAuthority> {
        let read = self.authorities.iter().filter_map(|authority| describe(authority).ok());
        let (valid, expired): (Vec<_>, Vec<_>) = read.partition(|ca| now < ca.not_after);
        let is_renewed = |subject: &String| valid.iter().any(|ca| ca.subject == *subject);
        let issuer = self.chain().last().and_then(|last| describe(last).ok()).map(|own| own.issuer);
        let expired = expired.into_iter().filter(|ca| !is_renewed(&ca.subject));
        expired
            .map(|ca| ExpiredAuthority {
                has_signed_own: issuer.as_ref() == Some(&ca.subject),
                subject: ca.subject,
                not_after: ca.not_after,
            })
            .collect()
    }

    /// Returns the CAs through which these credentials trust `chain`: its intermediate CAs, and the trusted CA that
    /// they lead to. Of several certificates of that CA, the one that expires last is returned.
    pub(super) fn issuers_of(&self, chain: &[CertificateDer<'_>]) -> Vec<Described> {
        let trusted: Vec<_> = self.authorities.iter().filter_map(|ca| describe(ca).ok()).collect();
        let mut path = Vec::new();
        for certificate in chain.iter().filter_map(|certificate| describe(certificate).ok()) {
            let issuers = trusted.iter().filter(|ca| ca.subject == certificate.issuer);
            let root = issuers.max_by_key(|ca| ca.not_after.0).cloned();
            path.push(certificate);
            if let Some(root) = root {
                path.push(root);
                break;
            }
        }
        path.into_iter().skip(1).collect()
    }

    /// Returns whether `other` has the same certificate chain and CAs. Revocation lists are not compared.
    pub(super) fn has_same_certificates(&self, other: &Self) -> bool {
        self.chain() == other.chain() && self.authorities == other.authorities
    }

    /// Builds a verifier of client certificates. If `is_optional` is set, it accepts a client without a certificate,
    /// but still rejects an invalid certificate.
    pub(super) fn client_verifier(
        &self,
        is_optional: bool,
    ) -> Result<Arc<dyn ClientCertVerifier>, String> {
        let mut builder =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&self.roots), provider())
                .with_crls(self.crls.iter().cloned())
                .only_check_end_entity_revocation();
        if revocation::has_unlisted_ca(&self.authorities, &self.crls) {
            builder = builder.allow_unknown_revocation_status();
        }
        let builder = if is_optional { builder.allow_unauthenticated() } else { builder };
        builder.build().map_err(|error| error.to_string())
    }

    /// Builds a verifier of server certificates.
    pub(super) fn server_verifier(&self) -> Result<Arc<WebPkiServerVerifier>, String> {
        server_verifier(Arc::clone(&self.roots), &self.authorities, &self.crls)
    }

    /// Builds the server configuration of a port, without an ALPN protocol.
    pub(super) fn server(
        &self,
        verifier: &Arc<dyn ClientCertVerifier>,
    ) -> Result<Arc<ServerConfig>, String> {
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_client_cert_verifier(Arc::clone(verifier))
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&self.certified_key))));
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }

    /// The configuration of outgoing gRPC connections.
    pub(super) fn client(
        &self,
        verifier: &Arc<WebPkiServerVerifier>,
    ) -> Result<Arc<ClientConfig>, String> {
        let own = Arc::new(SingleCertAndKey::from(Arc::clone(&self.certified_key)));
        let mut config = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_webpki_verifier(Arc::clone(verifier))
            .with_client_cert_resolver(own);
        config.alpn_protocols = vec![b"h2".to_vec()];
        config.resumption = Resumption::disabled();
        Ok(Arc::new(config))
    }
}

/// Formats the credentials without the private key.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Credentials({:?})", self.identity)
    }
}

/// The identity that a client requires of a server.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum ExpectedServer {
    /// Any server whose certificate is valid for the host.
    #[default]
    Any,
    /// A node.
    Node,
    /// Only the cluster node with this name.
    NodeNamed(Arc<str>),
}

/// The configuration of a program's outgoing TLS connections. Clones share it. In a node, it is updated when the
/// certificate files change.
#[derive(Clone)]
pub struct ClientTls {
    config: Arc<ArcSwap<ClientConfig>>,
    expected: ExpectedServer,
    /// A node's current credentials, which are updated when its files change.
    credential_updates: Option<watch::Receiver<Arc<Generation>>>,
}

impl ClientTls {
    /// Creates a fixed configuration for a short-lived program. The files are never reloaded.
    ///
    /// # Errors
    /// Returns the error message of rustls if it rejects the credentials.
    pub fn new(credentials: &Credentials) -> Result<Self, String> {
        credentials.client(&credentials.server_verifier()?).map(Self::fixed)
    }

    pub(super) fn fixed(config: Arc<ClientConfig>) -> Self {
        let config = Arc::new(ArcSwap::new(config));
        Self { config, expected: ExpectedServer::Any, credential_updates: None }
    }

    pub(super) fn renewed(
        config: Arc<ArcSwap<ClientConfig>>,
        renewed: watch::Receiver<Arc<Generation>>,
    ) -> Self {
        Self { config, expected: ExpectedServer::Any, credential_updates: Some(renewed) }
    }

    /// Returns a copy that only accepts the expected server.
    #[must_use]
    pub fn expecting(&self, expected: ExpectedServer) -> Self {
        Self { expected, ..self.clone() }
    }

    /// The configuration for the next connection.
    pub fn config(&self) -> Arc<ClientConfig> {
        self.config.load_full()
    }

    /// Waits until the node next replaces its credentials. Never returns for a fixed configuration.
    pub async fn until_renewed(&self) {
        if let Some(mut updates) = self.credential_updates.clone() {
            updates.mark_unchanged();
            if updates.changed().await.is_ok() {
                return;
            }
        }
        std::future::pending().await
    }

    /// Watches the certificate chain `presented` of a connected server. The returned future resolves, with the reason, when
    /// the certificate expires, or when this node's reloaded files revoke it or no longer trust its CA.
    ///
    /// The future does not borrow `presented`. It never resolves for a configuration whose files are not reloaded.
    pub fn no_more(
        &self,
        name: ServerName<'static>,
        presented: &[CertificateDer<'_>],
    ) -> impl Future<Output = String> + Send + use<> {
        let chain: Vec<_> = presented.iter().map(|one| one.clone().into_owned()).collect();
        let renewed = self.credential_updates.clone();
        async move {
            let (Some(mut renewed), Some(own)) = (renewed, chain.first()) else {
                return std::future::pending().await;
            };
            let expires = describe(own).map_or(0, |own| own.not_after.0);
            let now = UnixTime::now().as_secs();
            let left = u64::try_from(expires / 1000).unwrap_or(0).saturating_sub(now);
            let mut expired = pin!(tokio::time::sleep(Duration::from_secs(left)));
            loop {
                let verification =
                    renewed.borrow_and_update().verify_server(&chain, &name, UnixTime::now());
                if let Err(why) = verification {
                    return why;
                }
                tokio::select! {
                    changed = renewed.changed() => if changed.is_err() {
                        return std::future::pending().await;
                    },
                    () = &mut expired => return "its certificate has expired".into(),
                }
            }
        }
    }

    /// Checks that the presented certificate belongs to the expected server. rustls has already verified its CA and
    /// host name.
    ///
    /// # Errors
    /// Returns a description of the mismatch.
    pub fn check(&self, presented: Option<&[CertificateDer<'_>]>) -> Result<(), String> {
        let wanted = match &self.expected {
            ExpectedServer::Any => return Ok(()),
            ExpectedServer::Node => None,
            ExpectedServer::NodeNamed(name) => Some(name),
        };
        let presented = presented.and_then(<[_]>::first).ok_or("it presented no certificate")?;
        let Identity { peer, .. } = Identity::of(presented).map_err(|error| error.to_string())?;
        let Some(peer) = peer else {
            return Err("its certificate is not a node's (no duramen://peer/NAME)".into());
        };
        match wanted {
            Some(name) if *name != peer => Err(format!(
                "its certificate belongs to the node {}, but {name} was expected",
                peer.escape_debug()
            )),
            _ => Ok(()),
        }
    }
}

impl PartialEq for ClientTls {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.config, &other.config) && self.expected == other.expected
    }
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClientTls({:?})", self.expected)
    }
}
