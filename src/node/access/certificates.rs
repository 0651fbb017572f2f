//! The node's certificates: read at the start, checked every second, and read
//! again when they have changed or on request.

use crate::actors::explain::CERTIFICATE_NOTICE;
use crate::guards::tls::{Described, Faults, Generation, Reloaded, Tls, TlsFiles, describe};
use crate::model::Clock;
use crate::node::{NodeError, task};
use crate::observe::metrics::Counter;
use crate::ops::settings::{ClientCertificates, Settings, TlsSettings};
use crate::supervision::Supervisor;
use slog::{Logger, error, info, warn};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::MissedTickBehavior;

/// How often the files are looked at.
const LOOK_EVERY: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Certificates {
    pub tls: Arc<Tls>,
    settings: Settings,
    clock: Arc<dyn Clock>,
    /// Counts how often changed files could not be used.
    pub failures: Counter,
    logger: Logger,
}

impl Certificates {
    /// The certificate that clients see.
    pub fn served(&self) -> Option<Described> {
        shown(&self.tls.now())
    }

    /// Reads the files that the settings name and logs what is in force; `None` without TLS. Blocks briefly.
    ///
    /// # Errors
    /// A file is missing or cannot be used.
    pub fn open(
        settings: &Settings,
        clock: &Arc<dyn Clock>,
        logger: Logger,
    ) -> Result<Option<Arc<Self>>, NodeError> {
        let own = Self::read(settings, clock, logger)?;
        Ok(own.inspect(Self::log_status).map(Arc::new))
    }

    /// Reads the files as [`Certificates::open`] does, but logs only warnings. Returns why others
    /// would reject the node's certificate as a server, and why other nodes would reject its separate
    /// peer certificate, if it has one. Blocks briefly.
    ///
    /// # Errors
    /// As [`Certificates::open`].
    pub fn rehearse(
        settings: &Settings,
        clock: &Arc<dyn Clock>,
        logger: Logger,
    ) -> Result<Vec<String>, NodeError> {
        let Some(own) = Self::read(settings, clock, logger)? else { return Ok(Vec::new()) };
        let Faults { served, dialed, .. } = own.warn();
        let expired = own.tls.expired_authorities(own.clock.wall()).into_iter();
        let expired = expired.filter(|(_, ca)| ca.has_signed_own);
        let expired = expired.map(|(file, ca)| format!("{}: {ca}", file.display()));
        let served = served.into_iter().map(|fault| format!("nobody would connect: {fault}"));
        // Without a separate peer certificate the served one may be for servers only: a single node needs no other.
        let dialed = dialed.into_iter().filter(|_| settings.tls.peer_cert_file.is_some());
        let dialed = dialed.map(|fault| format!("no other node would let it in: {fault}"));
        Ok(served.chain(dialed).chain(expired).collect())
    }

    fn read(
        settings: &Settings,
        clock: &Arc<dyn Clock>,
        logger: Logger,
    ) -> Result<Option<Self>, NodeError> {
        if !settings.tls.is_on() {
            return Ok(None);
        }
        let (served, dialed) = files(&settings.tls);
        let (settings, clock) = (settings.clone(), Arc::clone(clock));
        let tls = match settings.tls.client_certificates {
            ClientCertificates::Required => Tls::open(served, dialed)?,
            ClientCertificates::Optional => {
                Tls::open_with_optional_client_certificates(served, dialed)?
            }
        };
        let failures = Counter::default();
        Ok(Some(Self { tls, settings, clock, failures, logger }))
    }

    /// Logs what is in force, and warns of faults that do not prevent its use.
    fn log_status(&self) {
        let now = self.tls.now();
        if let Some(own) = shown(&now) {
            info!(self.logger, "certificates are in force"; "is" => own.role(),
                "fingerprint" => &own.fingerprint, "expires" => own.not_after.rfc3339(),
                "revocation_list" => now.served().has_crl());
        }
        self.warn();
    }

    fn warn(&self) -> Faults {
        let (now, wall, logger) = (self.tls.now(), self.clock.wall(), &self.logger);
        let faults = self.tls.faults(wall);
        for fault in &faults.served {
            warn!(logger, "nodes and clients with the same CAs will not connect to this node: they \
                reject its certificate"; "error" => fault,
                "advice" => "replace it: duramen tls node NAME");
        }
        // Faults that were logged above are not repeated.
        for fault in faults.dialed.iter().filter(|fault| !faults.served.contains(fault)) {
            warn!(logger, "other nodes will refuse connections from this one: they reject its \
                certificate"; "error" => fault,
                "advice" => "replace it: duramen tls node NAME");
        }
        for (file, ca) in self.tls.expired_authorities(wall) {
            warn!(logger, "a CA has expired: nodes go on trusting it, and other programs do not";
                "file" => file.display().to_string(), "error" => ca.to_string(),
                "advice" => "have the old and the new one in ca.pem until all certificates are replaced");
        }
        for key in &faults.keys {
            warn!(logger, "a key can be read by others on this machine"; "error" => key);
        }
        let Some(Described { not_after, .. }) = shown(&now) else { return faults };
        if (0..CERTIFICATE_NOTICE.as_millis() as i64).contains(&(not_after.0 - wall.0)) {
            warn!(logger, "this node's certificate expires soon: nobody will connect then";
                "expires" => not_after.rfc3339(), "advice" => "replace it: duramen tls node NAME");
        }
        let name = self.settings.node.shown_name();
        let said = now.dialed().identity().peer.clone();
        if said.as_deref() != Some(name.as_str()) {
            warn!(logger, "other nodes will not talk to this one: its certificate does not say \
                that it is this node"; "node_name" => &name, "certificate_says" => said.as_deref(),
                "advice" => format!("duramen tls node {name}, or --node-name"));
        }
        faults
    }

    /// Reads the files again if they have changed, or always with `anyway`. If they cannot be used, this is
    /// logged and the current ones stay in force. Blocks briefly.
    pub fn reload(&self, anyway: bool) {
        let reloaded = self.tls.reload(anyway);
        if !matches!(reloaded, Ok(Reloaded::Unchanged)) {
            task::Step::named("LoadCertificates").end(reloaded.is_ok());
        }
        match reloaded {
            Ok(Reloaded::Unchanged) => {}
            Ok(Reloaded::Changed) => self.log_status(),
            Err(fault) => {
                self.failures.one();
                error!(self.logger, "certificates have changed and cannot be used; those \
                before stay in force"; "error" => %fault)
            }
        }
    }

    /// Adds the task that reads changed files again below `root`.
    pub fn spawn(self: Arc<Self>, root: &Supervisor) {
        task::spawn(&root.vital(), "certificates", move || Arc::clone(&self).watch());
    }

    async fn watch(self: Arc<Self>) {
        let mut every = tokio::time::interval(LOOK_EVERY);
        every.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            every.tick().await;
            self.reload(false);
        }
    }
}

/// The certificate that clients see.
fn shown(now: &Generation) -> Option<Described> {
    now.served().chain().first().map(describe)?.ok()
}

fn files(tls: &TlsSettings) -> (TlsFiles, Option<TlsFiles>) {
    let dir = tls.dir.as_deref();
    // Without a directory all three files are given: the settings were validated.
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
    served.crl = tls.crl_file.clone().or(served.crl.filter(|_| dir.is_some()));
    let is_apart = tls.peer_ca_file.is_some() || tls.peer_cert_file.is_some();
    let dialed = is_apart.then(|| TlsFiles {
        ca: tls.peer_ca_file.clone().unwrap_or_else(|| served.ca.clone()),
        cert: tls.peer_cert_file.clone().unwrap_or_else(|| served.cert.clone()),
        key: tls.peer_key_file.clone().unwrap_or_else(|| served.key.clone()),
        ..served.clone()
    });
    (served, dialed)
}
