//! The certificates of a running node. They are loaded at startup, and reloaded when their files change. If the changed
//! files are invalid, the node keeps its current certificates.

use super::authority::list_as_pem;
use super::credentials::{ClientTls, Credentials, Side, unix_time};
use super::describe::{Described, ExpiredAuthority};
use super::files::{TlsError, TlsFiles};
use super::node_files::{
    KeptLists, NodeFiles, PeerIdentity, TlsReloadOutcome, WatchedFileStamps, lost_list,
};
use super::reason::in_words;
use super::revocation::{self, Crl, SharedList};
use arc_swap::ArcSwap;
use duramen_model::Timestamp;
use parking_lot::Mutex;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::{ClientConfig, ServerConfig};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::watch;

/// One version of a node's TLS credentials and configurations. It is replaced whenever the certificate files change.
pub struct Generation {
    inbound: Credentials,
    outbound: Option<Credentials>,
    verifier: Arc<dyn ClientCertVerifier>,
    server_verifier: Arc<WebPkiServerVerifier>,
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    first_expiring_ca: Option<Described>,
}

impl Generation {
    pub(super) fn new(
        served: Credentials,
        dialed: Option<Credentials>,
        files: &NodeFiles,
    ) -> Result<Self, TlsError> {
        // The files were validated when they were read, so an error here means that the crypto provider lacks
        // something that TLS needs.
        let unusable = |what: String| TlsError::content(&files.served.cert, what);
        let verifier =
            served.client_verifier(files.is_client_certificate_optional).map_err(unusable)?;
        let server = served.server(&verifier).map_err(unusable)?;
        let dials = dialed.as_ref().unwrap_or(&served);
        let server_verifier = dials.server_verifier().map_err(unusable)?;
        let client = dials.client(&server_verifier).map_err(unusable)?;
        // Other nodes verify each of the two certificates with the CAs of the opposite direction.
        let mut issuers = dials.issuers_of(served.chain());
        issuers.extend(served.issuers_of(dials.chain()));
        let first_expiring_ca = issuers.into_iter().min_by_key(|ca| ca.not_after.0);
        Ok(Self {
            inbound: served,
            outbound: dialed,
            verifier,
            server_verifier,
            server,
            client,
            first_expiring_ca,
        })
    }

    /// Returns the configuration of a port with the given ALPN protocol. An empty string means no ALPN.
    pub fn server(&self, alpn: &str) -> Arc<ServerConfig> {
        let mut config = Arc::clone(&self.server);
        if !alpn.is_empty() {
            Arc::make_mut(&mut config).alpn_protocols = vec![alpn.into()];
        }
        config
    }

    /// Returns the TLS server configuration for a gRPC port.
    pub fn grpc(&self) -> Arc<ServerConfig> {
        self.server("h2")
    }

    /// Returns the TLS server configuration for an HTTP port.
    pub fn http(&self) -> Arc<ServerConfig> {
        self.server("http/1.1")
    }

    /// Returns the credentials for connections that the node accepts.
    pub fn served(&self) -> &Credentials {
        &self.inbound
    }

    /// The credentials for connections to other nodes.
    pub fn dialed(&self) -> &Credentials {
        self.outbound.as_ref().unwrap_or(&self.inbound)
    }

    /// Checks that the certificate of a connected client is still accepted.
    ///
    /// # Errors
    /// Returns the reason that the certificate is rejected.
    pub fn lets_in(&self, chain: &[CertificateDer<'_>], now: Timestamp) -> Result<(), String> {
        let Some((own, others)) = chain.split_first() else {
            let is_needed = self.verifier.client_auth_mandatory();
            return if is_needed { Err("it presented no certificate".into()) } else { Ok(()) };
        };
        let verified = self.verifier.verify_client_cert(own, others, unix_time(now));
        verified.map(|_| ()).map_err(|error| in_words(&error))
    }

    /// Checks that the certificate of a connected server is still accepted.
    ///
    /// # Errors
    /// Returns the reason that the certificate is rejected.
    pub(super) fn verify_server(
        &self,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), String> {
        let Some((own, others)) = chain.split_first() else {
            return Err("it presented no certificate".into());
        };
        let verified = self.server_verifier.verify_server_cert(own, others, name, &[], now);
        verified.map(|_| ()).map_err(|error| in_words(&error))
    }

    /// Returns whether this generation uses the same certificate and CAs for incoming connections as `before`.
    pub fn serves_as(&self, before: &Self) -> bool {
        self.inbound.has_same_certificates(&before.inbound)
    }

    /// Returns the first to expire of the root and intermediate CAs on which the node's own certificates depend.
    pub fn first_expiring_ca(&self) -> Option<&Described> {
        self.first_expiring_ca.as_ref()
    }

    /// Returns the active revocation lists as PEM text, which is empty if there is none.
    pub fn crl_pem(&self) -> String {
        self.inbound.crls().iter().map(|crl| list_as_pem(crl)).collect()
    }

    /// Returns the active revocation lists that other nodes can use, newest first.
    pub fn lists_to_share(&self) -> Vec<SharedList> {
        revocation::to_share(&self.inbound)
    }

    fn is_same_as(&self, other: &Self) -> bool {
        self.serves_as(other)
            && self.dialed().has_same_certificates(other.dialed())
            && self.inbound.crls() == other.inbound.crls()
    }
}

impl fmt::Debug for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Generation({:?})", self.inbound)
    }
}

/// The result of reloading a node's certificate files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reloaded {
    /// The files have not changed.
    Unchanged,
    /// The new files have been applied.
    Changed,
}

/// Problems in certificate and key files that were loaded successfully. Each message names the affected file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Faults {
    /// The reasons why other nodes, and clients that trust the same CAs, would reject this node's server certificate.
    pub served: Vec<String>,
    /// The reasons why other nodes would reject connections from this node.
    pub dialed: Vec<String>,
    /// Warnings about private key files that users other than the file's owner can read.
    pub keys: Vec<String>,
}

/// The certificates of a running node, which are reloaded when their files change. This type can be shared between
/// threads.
pub struct Tls {
    files: NodeFiles,
    /// The files' metadata at the last load attempt, even if that failed.
    last_stamps: Mutex<WatchedFileStamps>,
    /// The revocation lists that the cluster's nodes share.
    shared_lists: Mutex<Vec<Crl>>,
    current: watch::Sender<Arc<Generation>>,
    client: Arc<ArcSwap<ClientConfig>>,
}

impl Tls {
    /// Loads a node's TLS files. `served` has the files for incoming connections. They are also used for connections to
    /// other nodes, unless `dialed` gives separate files. This does blocking file I/O.
    ///
    /// # Errors
    /// A file cannot be used. The error names the file and the reason.
    pub fn open(served: TlsFiles, dialed: Option<TlsFiles>) -> Result<Arc<Self>, TlsError> {
        Self::open_node(NodeFiles::new(served, dialed))
    }

    /// Loads a node's TLS files like [`Tls::open`], including the additional revocation list files in `files`.
    ///
    /// # Errors
    /// A file cannot be used. The error names the file and the reason.
    pub fn open_node(files: NodeFiles) -> Result<Arc<Self>, TlsError> {
        // Record the files' metadata before reading them, so that a change in between is detected at the next reload.
        let stamps = files.stamps();
        let generation = Arc::new(files.load()?);
        let client = Arc::new(ArcSwap::new(Arc::clone(&generation.client)));
        let (now, _) = watch::channel(generation);
        Ok(Arc::new(Self {
            files,
            last_stamps: Mutex::new(stamps),
            shared_lists: Mutex::default(),
            current: now,
            client,
        }))
    }

    /// Returns the current credentials.
    pub fn now(&self) -> Arc<Generation> {
        Arc::clone(&self.current.borrow())
    }

    /// Subscribes to the current credentials and their changes.
    pub fn watch(&self) -> watch::Receiver<Arc<Generation>> {
        self.current.subscribe()
    }

    /// The configuration of this node's outgoing connections.
    pub fn client(&self) -> ClientTls {
        ClientTls::renewed(Arc::clone(&self.client), self.watch())
    }

    /// Returns the problems of the current certificates at `now`, such as reasons for other nodes to reject them.
    ///
    /// The other nodes are assumed to have the same settings. The certificate for incoming connections is therefore
    /// verified against the CAs for outgoing connections, and vice versa. This does blocking file I/O.
    pub fn faults(&self, now: Timestamp) -> Faults {
        let generation = self.now();
        let NodeFiles { served, dialed, .. } = &self.files;
        let dialed = dialed.as_ref().unwrap_or(served);
        let own = generation.served();
        let other = generation.dialed();
        let named = |files: &TlsFiles, faults: Vec<String>| -> Vec<String> {
            faults.iter().map(|fault| format!("{}: {fault}", files.cert.display())).collect()
        };
        let mut keys: Vec<String> =
            [served, dialed].iter().filter_map(|files| files.open_key()).collect();
        keys.dedup();
        Faults {
            served: named(served, other.rejection_reasons(own.chain(), now, Side::Server)),
            dialed: named(dialed, own.rejection_reasons(other.chain(), now, Side::Client)),
            keys,
        }
    }

    /// Runs the checks of [`Tls::reload_node`] on the current certificates. Returns the first reason why other nodes,
    /// which know this node as `identity`, would reject them.
    pub fn peer_rejection(&self, now: Timestamp, identity: &PeerIdentity) -> Option<TlsError> {
        let reasons = self.files.peer_rejection_reasons(&self.now(), now, Some(identity));
        reasons.into_iter().flatten().next()
    }

    /// Returns an error if the server certificate is otherwise valid, but lacks the host of `identity`.
    pub fn host_mismatch(&self, now: Timestamp, identity: &PeerIdentity) -> Option<TlsError> {
        let [as_server, _, _, wrong_host] =
            self.files.peer_rejection_reasons(&self.now(), now, Some(identity));
        if as_server.is_some() { None } else { wrong_host }
    }

    /// Returns the trusted CA certificates that have expired by `now`, each with the path of its file.
    pub fn expired_authorities(&self, now: Timestamp) -> Vec<(PathBuf, ExpiredAuthority)> {
        let generation = self.now();
        let NodeFiles { served, dialed, .. } = &self.files;
        let dialed = dialed.as_ref().unwrap_or(served);
        let of = |files: &TlsFiles, credentials: &Credentials| -> Vec<_> {
            let expired = credentials.expired_authorities(now).into_iter();
            expired.map(|ca| (files.ca.clone(), ca)).collect()
        };
        let mut all = of(served, generation.served());
        all.extend(of(dialed, generation.dialed()));
        all.dedup();
        all
    }

    /// Reloads the files if they have changed, or if `force` is set. Blocks briefly.
    ///
    /// # Errors
    /// Fails if the files are invalid, in which case the current credentials stay active. The error is returned once
    /// for each change of the files.
    pub fn reload(&self, force: bool) -> Result<Reloaded, TlsError> {
        let mut seen = self.last_stamps.lock();
        let stamps = self.files.stamps();
        if *seen == stamps && !force {
            return Ok(Reloaded::Unchanged);
        }
        *seen = stamps;
        let generation = self.files.load()?;
        let before = self.now();
        for (files, now, before) in [
            (Some(&self.files.served), Some(&generation.inbound), Some(&before.inbound)),
            (self.files.dialed.as_ref(), generation.outbound.as_ref(), before.outbound.as_ref()),
        ] {
            let (Some(files), Some(now), Some(before)) = (files, now, before) else { continue };
            now.check_crls_retained(before).map_err(|what| lost_list(files, &what, None))?;
        }
        self.install(generation);
        Ok(Reloaded::Changed)
    }

    /// Like [`Tls::reload`], but keeps the current certificate and CAs if other nodes would reject this node with the
    /// new files. New revocations are always applied. `peers` has the name and host by which other nodes know this
    /// node, and is `None` if there are no other nodes.
    ///
    /// # Errors
    /// Fails if some or all of the changed files were not applied. The error is returned once for each change of the
    /// files.
    pub fn reload_node(
        &self,
        force: bool,
        now: Timestamp,
        peers: Option<&PeerIdentity>,
    ) -> Result<Reloaded, TlsError> {
        let mut seen = self.last_stamps.lock();
        let stamps = self.files.stamps();
        if *seen == stamps && !force {
            return Ok(Reloaded::Unchanged);
        }
        *seen = stamps;
        let before = self.now();
        let kept = KeptLists { in_force: &before, shared: &self.shared_lists.lock() };
        let TlsReloadOutcome { generation, problem } = self.files.update(kept, now, peers);
        if let Some(generation) = generation.filter(|new| !new.is_same_as(&before)) {
            self.install(generation);
        }
        problem.map_or(Ok(Reloaded::Changed), Err)
    }

    /// Sets the revocation lists that the cluster's nodes share. From the next forced [`Tls::reload_node`] on, they count
    /// like those in the files.
    ///
    /// # Errors
    /// The text does not hold revocation lists.
    pub fn set_shared_lists(&self, pem: &str) -> Result<(), TlsError> {
        *self.shared_lists.lock() =
            revocation::parse((Path::new("the cluster's lists"), pem.as_bytes()))?;
        Ok(())
    }

    fn install(&self, generation: Generation) {
        self.client.store(Arc::clone(&generation.client));
        self.current.send_replace(Arc::new(generation));
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Tls({:?})", self.files.served)
    }
}
