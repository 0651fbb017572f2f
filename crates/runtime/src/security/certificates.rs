//! The node's certificates. They are read at startup, checked every second, and reloaded when they change or on
//! request.

use super::revocations;
use crate::tree::{NodeError, task};
use duramen_api::control::ControlApi;
use duramen_api::image::ImageReceiver;
use duramen_guards::tls::{
    Described, Faults, Generation, NodeFiles, PeerIdentity, Reloaded, Tls, TlsFiles, describe,
};
use duramen_hooks::coverage_point;
use duramen_metadata::cluster::NodeState;
use duramen_model::Clock;
use duramen_observe::metrics::Counter;
use duramen_ops::data_dir::write_atomically;
use duramen_ops::settings::{ClientCertificates, Settings};
use duramen_supervision::Supervisor;
use parking_lot::Mutex;
use slog::{Logger, error, info, warn};
use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::MissedTickBehavior;

/// A certificate that expires within this time is reported.
pub const CERTIFICATE_WARNING_PERIOD: Duration = Duration::from_secs(14 * 86_400);
/// The interval at which the certificate files are checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The number of check intervals after which the node retries loading rejected files, or saving the revocation lists.
/// Even unchanged files are retried, because a certificate that was not valid yet may have become valid.
const RETRY_EVERY_TICKS: u64 = 10;
/// The file in the data directory with a copy of the revocation lists in force.
pub const SAVED_CRL: &str = "REVOKED";

#[derive(Debug)]
pub struct NodeCertificates {
    pub tls: Arc<Tls>,
    settings: Settings,
    /// A mirror has no peers, so its certificate needs neither a node's name nor an advertised host.
    is_mirror: bool,
    clock: Arc<dyn Clock>,
    /// The number of times that changed certificate files were rejected.
    pub failures: Counter,
    /// The reason why the certificate files on disk could not be applied, or `None` if there is no problem.
    problem: Mutex<Option<String>>,
    /// The reason why a revocation list cannot be shared with the other nodes.
    pub(super) sharing_problem: Mutex<Option<String>>,
    /// The node's UUID and a watch of the catalogue, which has the name and host by which other members know this node.
    membership: OnceLock<(String, ImageReceiver)>,
    logger: Logger,
}

impl NodeCertificates {
    /// Returns the reason why the node has not applied the latest change to its certificate files, or `None` if it has.
    pub fn problem(&self) -> Option<String> {
        self.problem.lock().clone().or_else(|| self.sharing_problem.lock().clone())
    }

    /// Returns the certificate that this node presents to clients.
    pub fn served_certificate(&self) -> Option<Described> {
        client_facing_certificate(&self.tls.now())
    }

    /// Returns the first to expire of the certificates that this node presents to clients and to other nodes.
    pub fn first_expiring_certificate(&self) -> Option<Described> {
        self.own_certificates().min_by_key(|own| own.not_after.0)
    }

    /// Returns whether this node's certificates are within their validity periods by the machine's clock, which TLS uses.
    /// Otherwise they have expired or that clock is wrong, and new connections fail although open ones may still work.
    pub fn are_current(&self) -> bool {
        let now = self.clock.wall();
        self.own_certificates().all(|own| (own.not_before..=own.not_after).contains(&now))
    }

    fn own_certificates(&self) -> impl Iterator<Item = Described> {
        let now = self.tls.now();
        let own = [now.served(), now.dialed()].map(|own| describe(own.chain().first()?).ok());
        own.into_iter().flatten()
    }

    /// Returns the first to expire of the CAs on which this node's certificates depend.
    pub fn first_expiring_ca(&self) -> Option<Described> {
        self.tls.now().first_expiring_ca().cloned()
    }

    /// Reads the files that the settings name and logs the certificates in use. Returns `None` if TLS is off. Blocks
    /// briefly.
    ///
    /// # Errors
    /// A file is missing or cannot be used.
    pub fn open(
        settings: &Settings,
        is_mirror: bool,
        clock: &Arc<dyn Clock>,
        logger: Logger,
    ) -> Result<Option<Arc<Self>>, NodeError> {
        let own = Self::read(settings, is_mirror, clock, logger)?;
        Ok(own.inspect(Self::log_status).inspect(Self::report_lost_lists).map(Arc::new))
    }

    /// Records a problem, which raises an alert, if the node had to start with the saved copy of a revocation list.
    fn report_lost_lists(&self) {
        if !self.tls.now().served().has_crl() {
            return;
        }
        if let Err(problem) = self.tls.reload_node(true, self.clock.wall(), None) {
            warn!(self.logger, "a saved revocation list stays in force"; "error" => %problem);
            *self.problem.lock() = Some(problem.to_string());
        }
    }

    /// Checks the certificate files without starting a node. Reads them like [`NodeCertificates::open`], but logs only
    /// warnings. Blocks briefly on disk I/O.
    ///
    /// Returns the reasons why clients or other nodes would reject this node's server certificate or, if it has one,
    /// its separate peer certificate. If `has_peers` is set, the certificates must also pass the checks of a reload in
    /// a cluster, which include the node's name and the host of `advertised_rpc`.
    ///
    /// # Errors
    /// See [`NodeCertificates::open`].
    pub fn dry_run(
        settings: &Settings,
        advertised_rpc: &str,
        has_peers: bool,
        clock: &Arc<dyn Clock>,
        logger: Logger,
    ) -> Result<Vec<String>, NodeError> {
        let Some(own) = Self::read(settings, false, clock, logger)? else { return Ok(Vec::new()) };
        let Faults { served, dialed, .. } = own.warn();
        own.warn_of_missing_host(advertised_rpc);
        own.report_lost_lists();
        let expired = own.tls.expired_authorities(own.clock.wall()).into_iter();
        let expired = expired.filter(|(_, ca)| ca.has_signed_own);
        let expired = expired.map(|(file, ca)| format!("{}: {ca}", file.display()));
        let served = served.into_iter().map(|fault| format!("nobody would connect: {fault}"));
        // Report problems with outgoing connections only if there is a separate peer certificate. Otherwise this may
        // be a single node, whose certificate only needs to be valid for a server.
        let dialed = dialed.into_iter().filter(|_| settings.tls.peer_cert_file.is_some());
        let dialed = dialed.map(|fault| format!("no other node would accept it: {fault}"));
        let mut problems: Vec<String> = served.chain(dialed).chain(expired).collect();
        // These checks overlap with those above, so they would repeat a problem that is already listed.
        if has_peers
            && problems.is_empty()
            && let Some(identity) = identity_at(settings.node.shown_name(), advertised_rpc)
            && let Some(rejection) = own.tls.peer_rejection(own.clock.wall(), &identity)
        {
            problems.push(rejection.to_string());
        }
        Ok(problems)
    }

    /// Logs a warning if the server certificate lacks the host of `advertised_rpc`. This is not an error, because
    /// clients may reach a single node under another host name.
    pub fn warn_of_missing_host(&self, advertised_rpc: &str) {
        if !self.is_mirror
            && let Some(identity) = identity_at(self.settings.node.shown_name(), advertised_rpc)
            && let Some(error) = self.tls.host_mismatch(self.clock.wall(), &identity)
        {
            let PeerIdentity { name, host } = identity;
            warn!(self.logger, "other nodes cannot connect to this one: its certificate lacks its \
                advertised host"; "error" => %error,
                "advice" => format!("duramen tls node {name} --host {host}, or --advertise-rpc"));
        }
    }

    fn read(
        settings: &Settings,
        is_mirror: bool,
        clock: &Arc<dyn Clock>,
        logger: Logger,
    ) -> Result<Option<Self>, NodeError> {
        if !settings.tls.is_on() {
            return Ok(None);
        }
        Ok(Some(Self {
            tls: Tls::open_node(files(settings))?,
            settings: settings.clone(),
            is_mirror,
            clock: Arc::clone(clock),
            failures: Counter::default(),
            problem: Mutex::default(),
            sharing_problem: Mutex::default(),
            membership: OnceLock::new(),
            logger,
        }))
    }

    /// Logs the certificates in use, and warns of problems that do not prevent their use.
    fn log_status(&self) {
        let now = self.tls.now();
        if let Some(own) = client_facing_certificate(&now) {
            info!(self.logger, "certificates are in force"; "is" => own.role(),
                "fingerprint" => &own.fingerprint, "expires" => own.not_after.rfc3339(),
                "revocation_list" => now.served().has_crl());
        }
        self.warn();
    }

    fn warn(&self) -> Faults {
        let now = self.tls.now();
        let wall = self.clock.wall();
        let logger = &self.logger;
        let faults = self.tls.faults(wall);
        for fault in &faults.served {
            warn!(logger, "nodes and clients with the same CAs will not connect to this node: they \
                reject its certificate"; "error" => fault,
                "advice" => "replace it: duramen tls node NAME");
        }
        // Skip problems that were already logged for the server certificate.
        for fault in faults.dialed.iter().filter(|fault| !faults.served.contains(fault)) {
            warn!(logger, "other nodes will refuse connections from this one: they reject its \
                certificate"; "error" => fault,
                "advice" => "replace it: duramen tls node NAME");
        }
        for (file, ca) in self.tls.expired_authorities(wall) {
            warn!(logger, "a CA has expired: nodes keep trusting it, and other programs do not";
                "file" => file.display().to_string(), "error" => ca.to_string(),
                "advice" => "have the old and the new one in ca.pem until all certificates are replaced");
        }
        for key in &faults.keys {
            warn!(logger, "a key can be read by others on this machine"; "error" => key);
        }
        let Some(Described { not_after, .. }) = client_facing_certificate(&now) else {
            return faults;
        };
        if (0..CERTIFICATE_WARNING_PERIOD.as_millis() as i64).contains(&(not_after.0 - wall.0)) {
            warn!(logger, "this node's certificate expires soon: nobody will connect then";
                "expires" => not_after.rfc3339(), "advice" => "replace it: duramen tls node NAME");
        }
        let name = self.settings.node.shown_name();
        let certified_name = now.dialed().identity().peer.clone();
        if !self.is_mirror && certified_name.as_deref() != Some(name.as_str()) {
            warn!(logger, "other nodes will not talk to this one: its certificate does not say \
                that it is this node"; "node_name" => &name, "certificate_says" => certified_name.as_deref(),
                "advice" => format!("duramen tls node {name}, or --node-name"));
        }
        faults
    }

    /// Reloads the files if they have changed, or unconditionally if `force` is set. If they cannot be used, logs an
    /// error and keeps the current certificates. Blocks briefly.
    pub fn reload(&self, force: bool) {
        let problem = match self.apply(force) {
            Ok(Reloaded::Unchanged) => return,
            Ok(Reloaded::Changed) => None,
            Err(problem) => Some(problem),
        };
        task::TracedTaskStep::named("LoadCertificates").end(problem.is_none());
        if let Some(problem) = problem {
            self.failures.one();
            error!(self.logger, "certificates have changed and cannot be used; the previous ones \
                 stay in force"; "error" => problem);
        }
    }

    /// Reloads the certificate files that are usable, logs the resulting status, and records any error in `problem`.
    fn apply(&self, force: bool) -> Result<Reloaded, String> {
        let before = self.tls.now();
        let peers = self.peer_identity();
        let outcome = self.tls.reload_node(force, self.clock.wall(), peers.as_ref());
        let outcome = outcome.map_err(|error| error.to_string());
        if outcome != Ok(Reloaded::Unchanged) {
            *self.problem.lock() = outcome.clone().err();
        }
        if outcome == Ok(Reloaded::Changed) || !Arc::ptr_eq(&before, &self.tls.now()) {
            coverage_point!("certificates.reloaded");
            self.log_status();
        }
        outcome
    }

    /// Returns the name and host that other members know this node by, or `None` if there are no other members.
    fn peer_identity(&self) -> Option<PeerIdentity> {
        let (node_id, catalogue) = self.membership.get()?;
        let catalogue = catalogue.borrow().clone();
        let members = || catalogue.nodes.values().filter(|node| node.state != NodeState::Removed);
        let own = members().find(|node| node.uuid == *node_id)?;
        let identity = identity_at(own.name.clone(), &own.rpc_addr)?;
        (members().count() > 1).then_some(identity)
    }

    /// Spawns the task that reloads changed certificate files and shares revocation lists, as a child of `root`.
    pub fn spawn(self: Arc<Self>, root: &Supervisor, node_id: &str, control: Arc<dyn ControlApi>) {
        self.membership.get_or_init(|| (node_id.to_owned(), control.watch()));
        task::spawn(&root.vital(), "certificates", move || {
            let certificates = Arc::clone(&self);
            let control = Arc::clone(&control);
            async move {
                tokio::join!(certificates.watch(), revocations::exchange(&certificates, &*control));
            }
        });
    }

    async fn watch(&self) {
        let mut every = tokio::time::interval(POLL_INTERVAL);
        every.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut saver = CrlSaver::default();
        for tick in 0_u64.. {
            every.tick().await;
            self.reload(false);
            let is_retry = tick.is_multiple_of(RETRY_EVERY_TICKS);
            if is_retry && self.problem.lock().is_some() {
                // The failure was already logged when the files changed.
                let _ = self.apply(true);
            }
            saver.advance(self, is_retry).await;
        }
    }
}

/// Keeps a copy of the revocation lists in the data directory. It never waits for the disk, so that revocations are
/// applied even while the disk is stalled.
#[derive(Default)]
struct CrlSaver {
    /// The certificate generation whose revocation lists were last written, successfully or not.
    attempted: Option<Arc<Generation>>,
    write_task: Option<JoinHandle<io::Result<()>>>,
    has_failed: bool,
}

impl CrlSaver {
    async fn advance(&mut self, certificates: &NodeCertificates, may_retry: bool) {
        if let Some(finished) = self.write_task.take_if(|writing| writing.is_finished()) {
            let outcome = finished.await.unwrap_or_else(|error| Err(io::Error::other(error)));
            if let Err(error) = &outcome
                && !self.has_failed
            {
                warn!(certificates.logger, "cannot save the revocation lists in the data directory";
                    "error" => %error);
            }
            self.has_failed = outcome.is_err();
        }
        let current = certificates.tls.now();
        let is_new = self.attempted.as_ref().is_none_or(|last| !Arc::ptr_eq(last, &current));
        if self.write_task.is_none() && (is_new || self.has_failed && may_retry) {
            let directory = certificates.settings.data_dir.clone();
            let pem = current.crl_pem();
            self.write_task = Some(tokio::task::spawn_blocking(move || save_crl(&directory, &pem)));
            self.attempted = Some(current);
        }
    }
}

#[allow(clippy::disallowed_methods, reason = "the edge where revocation lists are saved")]
pub fn save_crl(directory: &Path, pem: &str) -> io::Result<()> {
    let file = directory.join(SAVED_CRL);
    if std::fs::read(&file).unwrap_or_default() == pem.as_bytes() {
        Ok(())
    } else if pem.is_empty() {
        std::fs::remove_file(file)
    } else {
        write_atomically(directory, SAVED_CRL, pem.as_bytes())
    }
}

/// Returns the certificate that this node presents to clients.
fn client_facing_certificate(now: &Generation) -> Option<Described> {
    now.served().chain().first().map(describe)?.ok()
}

/// Returns the identity of the node `name` that advertises `rpc_addr`, or `None` if that is not `HOST:PORT`.
fn identity_at(name: String, rpc_addr: &str) -> Option<PeerIdentity> {
    let (host, _) = rpc_addr.rsplit_once(':')?;
    Some(PeerIdentity { name, host: host.trim_matches(['[', ']']).to_owned() })
}

fn files(settings: &Settings) -> NodeFiles {
    let tls = &settings.tls;
    let dir = tls.dir.as_deref();
    // The empty default directory is never used. Without `tls.dir`, validation requires all three files to be set.
    let mut served = TlsFiles::in_dir(dir.unwrap_or(Path::new("")), "node");
    let named = [
        (&mut served.ca, &tls.ca_file),
        (&mut served.cert, &tls.cert_file),
        (&mut served.key, &tls.key_file),
    ];
    for (file, named) in named {
        if let Some(named) = named {
            file.clone_from(named);
        }
    }
    served.crl_required = tls.crl_file.is_some();
    let beside_certificate = served.cert.with_file_name("crl.pem");
    let in_dir = dir.map(|dir| dir.join("crl.pem"));
    let crl = tls.crl_file.clone().or(in_dir).unwrap_or_else(|| beside_certificate.clone());
    // Also enforce a `crl.pem` next to the certificate, even if `tls.dir` points elsewhere. That setting may come from
    // an environment variable that was meant for a client.
    let second_crl = (crl != beside_certificate).then_some(beside_certificate);
    served.crl = Some(crl);
    let is_apart = tls.peer_ca_file.is_some() || tls.peer_cert_file.is_some();
    let dialed = is_apart.then(|| TlsFiles {
        ca: tls.peer_ca_file.clone().unwrap_or_else(|| served.ca.clone()),
        cert: tls.peer_cert_file.clone().unwrap_or_else(|| served.cert.clone()),
        key: tls.peer_key_file.clone().unwrap_or_else(|| served.key.clone()),
        ..served.clone()
    });
    NodeFiles {
        served,
        dialed,
        is_client_certificate_optional: tls.client_certificates == ClientCertificates::Optional,
        second_crl,
        saved_crl: Some(settings.data_dir.join(SAVED_CRL)),
    }
}
