//! Reads the TLS files of a node. When they change, decides which of the changes are safe to apply.
//!
//! A node never switches to a certificate or to CAs if it knows that other nodes would then reject it. A node never
//! drops an active revocation, and applies new revocations even while it rejects changes to the other files.

use super::credentials::{Credentials, Side, unix_time};
use super::describe::certificates_in;
use super::files::{FileStamp, TlsError, TlsFiles};
use super::live::Generation;
use super::revocation::{self, Crl};
use duramen_model::Timestamp;
use rustls::pki_types::ServerName;
use std::path::{Path, PathBuf};

/// The TLS files of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeFiles {
    /// The TLS files for incoming connections.
    pub served: TlsFiles,
    /// The TLS files for outgoing connections to other nodes, or `None` to use `served` for those too.
    pub dialed: Option<TlsFiles>,
    /// Whether clients may connect without a certificate.
    pub is_client_certificate_optional: bool,
    /// A second file of revocation lists, which is used if it exists.
    pub second_crl: Option<PathBuf>,
    /// A copy of the revocation lists that were active in the node's last run, which is used if it exists.
    pub saved_crl: Option<PathBuf>,
}

/// The name and host by which the other members of the cluster know a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerIdentity {
    /// The node's name.
    pub name: String,
    /// The host to which other members connect.
    pub host: String,
}

/// The file system metadata of each watched TLS file, which is compared to detect changes.
pub(super) type WatchedFileStamps = Vec<Option<FileStamp>>;

/// The subset of TLS files to reload. For all other files, the contents that were loaded earlier stay in use.
#[derive(Debug, Clone, Copy)]
enum TlsReloadScope {
    Everything,
    CasAndLists,
    Lists,
    /// Shared lists are adopted even while the files cannot be read.
    Nothing,
}

/// The revocation lists that a reload keeps, whatever the files hold.
#[derive(Clone, Copy)]
pub(super) struct KeptLists<'k> {
    /// The credentials with the lists in force.
    pub in_force: &'k Generation,
    /// The lists that the cluster's nodes share.
    pub shared: &'k [Crl],
}

/// The outcome of reloading the TLS files after they have changed.
pub(super) struct TlsReloadOutcome {
    /// The credentials to install, or `None` if nothing can be applied.
    pub generation: Option<Generation>,
    /// The error that prevented some or all of the changed files from being applied, if there was one.
    pub problem: Option<TlsError>,
}

impl NodeFiles {
    pub(super) fn new(served: TlsFiles, dialed: Option<TlsFiles>) -> Self {
        Self {
            served,
            dialed,
            is_client_certificate_optional: false,
            second_crl: None,
            saved_crl: None,
        }
    }

    pub(super) fn stamps(&self) -> WatchedFileStamps {
        let files = std::iter::once(&self.served).chain(&self.dialed);
        let second_crl = self.second_crl.as_deref().and_then(FileStamp::of);
        files.flat_map(TlsFiles::stamps).chain([second_crl]).collect()
    }

    /// Loads the node's credentials from all of its TLS files, as is done on startup.
    pub(super) fn load(&self) -> Result<Generation, TlsError> {
        let load = |files: &TlsFiles| self.restore_saved_lists(files, self.load_one(files)?);
        let served = load(&self.served)?;
        let dialed = self.dialed.as_ref().map(load).transpose()?;
        Generation::new(served, dialed, self)
    }

    fn load_one(&self, files: &TlsFiles) -> Result<Credentials, TlsError> {
        let credentials = files.load()?;
        let second = revocation::read_optional(self.second_crl.as_deref())?;
        with_more_lists(files, credentials, second)
    }

    /// Adds the revocation lists that were saved in the node's last run, so that a restart does not undo revocations
    /// after a CA's list was deleted, or overwritten by an older list or by another CA's list.
    ///
    /// A saved list is skipped if a current list supersedes it.
    fn restore_saved_lists(
        &self,
        files: &TlsFiles,
        credentials: Credentials,
    ) -> Result<Credentials, TlsError> {
        let Some(file) = self.saved_crl.as_deref() else { return Ok(credentials) };
        let restored = revocation::read_optional(Some(file)).and_then(|saved| {
            let lost = revocation::to_adopt(&saved, &credentials);
            with_more_lists(files, credentials, lost)
        });
        restored.map_err(|error| match error {
            TlsError::Read { .. } => error,
            TlsError::Content { .. } => {
                let advice = "delete this file to give up the revocations in it";
                let what = format!("the saved lists cannot be used ({error}); {advice}");
                TlsError::content(file, what)
            }
        })
    }

    /// Reloads the files, and returns credentials with as many of the changes as are safe to apply. `peers` has the
    /// name and host by which other nodes know this node, and is `None` if there are no other nodes.
    pub(super) fn update(
        &self,
        kept: KeptLists<'_>,
        now: Timestamp,
        peers: Option<&PeerIdentity>,
    ) -> TlsReloadOutcome {
        let in_force = kept.in_force;
        let lists_only = self.reread(kept, TlsReloadScope::Lists);
        let lists_only = lists_only.or_else(|_| self.reread(kept, TlsReloadScope::Nothing)).ok();
        let lists_only = lists_only.map(|(generation, _)| generation);
        // Find the checks that already fail with the old files, for example because the old certificate was revoked.
        // Failing the same check is no reason to reject the new files.
        let failing =
            self.peer_rejection_reasons(lists_only.as_ref().unwrap_or(in_force), now, peers);
        let attempt = |scope| -> Result<(Generation, Option<TlsError>), TlsError> {
            let (generation, problem) = self.reread(kept, scope)?;
            let objections =
                self.peer_rejection_reasons(&generation, now, peers).into_iter().zip(&failing);
            let mut new_objections = objections.filter(|(_, before)| before.is_none());
            match new_objections.find_map(|(objection, _)| objection) {
                Some(objection) => Err(objection),
                None => Ok((generation, problem)),
            }
        };
        match attempt(TlsReloadScope::Everything) {
            Ok((generation, problem)) => TlsReloadOutcome { generation: Some(generation), problem },
            Err(problem) => {
                let with_cas = attempt(TlsReloadScope::CasAndLists).ok();
                let generation = with_cas.map(|(generation, _)| generation).or(lists_only);
                TlsReloadOutcome { generation, problem: Some(problem) }
            }
        }
    }

    /// Reloads the files in `scope`. If the new files lack an active revocation list, that list stays active, and an
    /// error to report is returned along with the new credentials.
    fn reread(
        &self,
        KeptLists { in_force, shared }: KeptLists<'_>,
        scope: TlsReloadScope,
    ) -> Result<(Generation, Option<TlsError>), TlsError> {
        let (served, problem) = self.reread_one(&self.served, in_force.served(), shared, scope)?;
        let dialed = match &self.dialed {
            Some(files) => Some(self.reread_one(files, in_force.dialed(), shared, scope)?.0),
            None => None,
        };
        Ok((Generation::new(served, dialed, self)?, problem))
    }

    fn reread_one(
        &self,
        files: &TlsFiles,
        in_force: &Credentials,
        shared: &[Crl],
        scope: TlsReloadScope,
    ) -> Result<(Credentials, Option<TlsError>), TlsError> {
        let with_cas = |authorities| -> Result<Credentials, TlsError> {
            let mut crls = files.crls()?;
            crls.extend(revocation::read_optional(self.second_crl.as_deref())?);
            in_force.with_trust(files, authorities, crls)
        };
        let read = match scope {
            TlsReloadScope::Everything => self.load_one(files)?,
            TlsReloadScope::CasAndLists => with_cas(certificates_in(&files.ca)?)?,
            TlsReloadScope::Lists => with_cas(in_force.authorities().to_vec())?,
            TlsReloadScope::Nothing => {
                let crls = in_force.crls().to_vec();
                in_force.with_trust(files, in_force.authorities().to_vec(), crls)?
            }
        };
        let adopted = revocation::to_adopt(shared, &read);
        let read = with_more_lists(files, read, adopted)?;
        keep_lists_in_force(files, read, in_force, self.saved_crl.as_deref())
    }

    /// Returns the reasons why peers with the same CAs would reject a node with these credentials. Each check has a
    /// fixed position in the array, so that the results for old and new credentials can be compared check by check.
    pub(super) fn peer_rejection_reasons(
        &self,
        generation: &Generation,
        now: Timestamp,
        peers: Option<&PeerIdentity>,
    ) -> [Option<TlsError>; 4] {
        let served = generation.served();
        let dialed = generation.dialed();
        let objection = |files: &TlsFiles, reason: String| {
            let what = format!("others would reject this certificate: {reason}");
            TlsError::content(&files.cert, what)
        };
        let of_served = |reason| objection(&self.served, reason);
        let of_dialed = |reason| objection(self.dialed.as_ref().unwrap_or(&self.served), reason);
        let as_server =
            dialed.rejection_reasons(served.chain(), now, Side::Server).pop().map(of_served);
        let Some(PeerIdentity { name, host }) = peers else { return [as_server, None, None, None] };
        let as_client =
            served.rejection_reasons(dialed.chain(), now, Side::Client).pop().map(of_dialed);
        let is_this_node =
            |own: &Credentials| own.identity().peer.as_deref() == Some(name.as_str());
        let not_this_node = format!("it is not the certificate of the node {name}");
        let wrong_name = if is_this_node(served) {
            (!is_this_node(dialed)).then(|| of_dialed(not_this_node))
        } else {
            Some(of_served(not_this_node))
        };
        let wrong_host = ServerName::try_from(host.as_str())
            .ok()
            .and_then(|host| generation.verify_server(served.chain(), &host, unix_time(now)).err());
        [as_server, as_client, wrong_name, wrong_host.map(of_served)]
    }
}

fn with_more_lists(
    files: &TlsFiles,
    credentials: Credentials,
    mut crls: Vec<Crl>,
) -> Result<Credentials, TlsError> {
    if crls.is_empty() {
        return Ok(credentials);
    }
    crls.extend_from_slice(credentials.crls());
    credentials.with_trust(files, credentials.authorities().to_vec(), crls)
}

/// Prevents a reload from undoing revocations. If an active revocation list is missing from the reloaded credentials
/// `read`, or is older there, the active list is added to them. Also returns any error to report about such a list.
fn keep_lists_in_force(
    files: &TlsFiles,
    read: Credentials,
    in_force: &Credentials,
    saved: Option<&Path>,
) -> Result<(Credentials, Option<TlsError>), TlsError> {
    let Err(what) = read.check_crls_retained(in_force) else { return Ok((read, None)) };
    let lost = revocation::not_superseded(in_force.crls(), read.crls());
    let mut known = revocation::subjects(read.authorities());
    known.extend(revocation::issuers(read.crls()));
    // A missing list with an unknown issuer may belong to a CA that was removed earlier, so do not report it as a
    // problem. Keep the list anyway, because it could equally belong to an intermediate CA.
    let is_harmless = read.has_crl() && revocation::issuers(&lost).is_disjoint(&known);
    let problem = (!is_harmless).then(|| lost_list(files, &what, saved));
    Ok((with_more_lists(files, read, lost)?, problem))
}

/// The error for a revocation list that is missing or older than the one in force. `saved` is the file from which a
/// restart would restore the list.
pub(super) fn lost_list(files: &TlsFiles, what: &str, saved: Option<&Path>) -> TlsError {
    let alternative = match saved {
        Some(file) => {
            format!("give up its revocations: delete {} and restart the node", file.display())
        }
        None => "restart the node without any list".to_owned(),
    };
    TlsError::content(files.crl_or_ca(), format!("{what}; restore it, or {alternative}"))
}
