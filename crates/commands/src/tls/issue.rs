//! Creates and revokes certificates. Revocation lists are the only files that are ever overwritten. Private keys are
//! readable only by their owner.

use super::{ClientArgs, Failure, FailureClass, InitArgs, NodeArgs, RevokeArgs};
use crate::support::stdout;
use duramen_guards::tls::{
    APPLE_DAYS_MAX, Authority, CertificateOwner, Host, Identity, IssueError, Issued, TlsError,
    certificates_in, is_name,
};
use duramen_model::{Clock, SystemClock, Timestamp};
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The number of days for which a new CA certificate is valid.
pub const CA_DAYS: u32 = 3650;
/// The host name and IP addresses by which a node is reached from its own machine.
const LOOPBACK_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

impl From<IssueError> for Failure {
    fn from(error: IssueError) -> Self {
        match error {
            IssueError::Given(error) => error.into(),
            IssueError::OfACa(_) => Self::new(FailureClass::BadInput, error.to_string())
                .advice("to stop trusting a CA, remove it from ca.pem on all nodes"),
            IssueError::NotOurs { .. } => Self::new(FailureClass::BadInput, error.to_string())
                .advice("give the directory of the CA that signed it with --dir"),
            IssueError::Name(_) => Self::new(FailureClass::BadInput, error.to_string()),
            IssueError::Made(_) => Self::new(FailureClass::Runtime, error.to_string()),
        }
    }
}

pub fn now() -> Timestamp {
    SystemClock::new().wall()
}

/// Warns if some clients will reject a node certificate that is valid for `days` days.
pub fn warn_of_long_validity(days: u32) {
    if days > APPLE_DAYS_MAX {
        eprintln!(
            "warning: Safari and other clients that use the TLS of macOS or iOS reject a node's certificate that is \
             valid for {days} days; for them, use --days {APPLE_DAYS_MAX} or less"
        );
    }
}

pub(super) fn init(args: InitArgs) -> Result<(), Failure> {
    let InitArgs { made, node_name, host, client } = args;
    let host_name = || Some(hostname::get().ok()?.to_string_lossy().into_owned());
    let name = node_name.or_else(host_name).unwrap_or_else(|| "node".into());
    check_name(&name)?;
    check_name(&client)?;
    let hosts = hosts(&host)?;
    let dir = &made.dir;
    let file = |name: &str| dir.join(name);
    let names =
        ["ca.pem", "ca-key.pem", "node.pem", "node-key.pem", "client.pem", "client-key.pem"];
    let all = names.map(file);
    // Check for existing files before writing any, because failing halfway would leave a useless, incomplete set.
    if let Some(existing) = all.iter().find(|path| path.exists()) {
        return Err(already_exists_failure(existing));
    }
    let now = now();
    let (authority, ca) = Authority::new(&format!("duramen CA of {name}"), now, CA_DAYS)?;
    let node = CertificateOwner::Node { name: name.clone(), hosts, also_client: false };
    let node = authority.issue(&node, now, made.days)?;
    let first =
        authority.issue(&CertificateOwner::Client { name: client.clone() }, now, made.days)?;
    make_directory(dir)?;
    for (stem, issued) in [("ca", &ca), ("node", &node), ("client", &first)] {
        put(dir, stem, issued)?;
    }
    warn_of_long_validity(made.days);
    let shown = dir.display();
    stdout::write_text(&format!(
        "created in {shown}: a CA, and certificates for the node {name} and the client {client}\n\n  \
         duramen serve --node-name {name} --tls-dir {shown}\n  \
         echo hello | duramen produce log --tls-dir {shown}\n\n\
         anyone with {shown}/ca-key.pem can create certificates: do not keep it on a node\n"
    ))
}

pub(super) fn client(args: ClientArgs) -> Result<(), Failure> {
    let ClientArgs { name, made } = args;
    check_name(&name)?;
    let to = made.dir.join("clients").join(&name);
    let wanted = CertificateOwner::Client { name: name.clone() };
    issue_into(&made, &to, "client", &wanted)?;
    let to = to.display();
    let mut text = format!(
        "created in {to}: the certificate of the client {name}\n\n  \
         duramen consume log --tls-dir {to}\n"
    );
    if client_of(&made.dir).as_deref() == Some(name.as_str()) {
        text += &format!(
            "\n{} still has the earlier certificate of {name}: to renew it, copy client.pem and \
             client-key.pem there\n",
            made.dir.display()
        );
    }
    stdout::write_text(&text)
}

/// Returns the subject of the `client.pem` in a directory.
fn client_of(dir: &Path) -> Option<Arc<str>> {
    let chain = certificates_in(&dir.join("client.pem")).ok()?;
    Identity::of(chain.first()?).ok()?.subject
}

pub(super) fn node(args: NodeArgs) -> Result<(), Failure> {
    let NodeArgs { name, host, client, made } = args;
    check_name(&name)?;
    let to = made.dir.join("nodes").join(&name);
    let hosts = hosts(&host)?;
    let wanted = CertificateOwner::Node { name: name.clone(), hosts, also_client: client };
    issue_into(&made, &to, "node", &wanted)?;
    warn_of_long_validity(made.days);
    let to = to.display();
    // A gossip key beside the CA means that `cluster init` created the directory, so the nodes have a `node.toml`.
    let start = if made.dir.join("gossip.key").exists() {
        format!(
            "For a new node, copy another node's node.toml into that directory, and change the name \
             and the host in it. Then, on its machine:\n\n  \
             duramen serve --config {to}/node.toml"
        )
    } else {
        format!(
            "For a new node, add the settings of its cluster, such as --join and --gossip-key-file, \
             to:\n\n  \
             duramen serve --node-name {name} --tls-dir {to}"
        )
    };
    stdout::write_text(&format!(
        "created in {to}: the certificate of the node {name}\n\n\
         For a running node, copy node.pem and node-key.pem over its old ones; it needs no restart.\n\
         {start}\n"
    ))
}

fn issue_into(
    made: &super::IssueArgs,
    to: &Path,
    stem: &str,
    wanted: &CertificateOwner,
) -> Result<(), Failure> {
    let (ca, authority) = authority(&made.dir)?;
    let files =
        [to.join("ca.pem"), to.join(format!("{stem}.pem")), to.join(format!("{stem}-key.pem"))];
    if let Some(existing) = files.iter().find(|path| path.exists()) {
        return Err(already_exists_failure(existing));
    }
    let issued = authority.issue(wanted, now(), made.days)?;
    make_directory(to)?;
    create(&to.join("ca.pem"), &ca, 0o644)?;
    put(to, stem, &issued)?;
    match read(&made.dir.join("crl.pem")) {
        Ok(list) => replace(&to.join("crl.pem"), &list),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(file_failure("cannot read", &made.dir.join("crl.pem"), &error)),
    }
}

pub(super) fn revoke(args: &RevokeArgs) -> Result<(), Failure> {
    let RevokeArgs { files, dir } = args;
    let (_, authority) = authority(dir)?;
    let nodes = std::fs::read_dir(dir.join("nodes")).into_iter().flatten().flatten();
    // Consider only directories. The user may also keep other files here, such as an archive of a node's directory.
    let nodes = nodes.map(|node| node.path()).filter(|node| node.is_dir());
    let mut lists: Vec<PathBuf> = nodes.map(|node| node.join("crl.pem")).collect();
    lists.sort_unstable();
    lists.insert(0, dir.join("crl.pem"));
    let mut before = Vec::new();
    // Merge the revocation lists in the nodes' directories too. The CA's own list may be an older copy, and no
    // revocation may be lost.
    for list in &lists {
        match read(list) {
            Ok(bytes) => before.push((list, bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(file_failure("cannot read", list, &error)),
        }
    }
    let mut given = Vec::new();
    for file in files {
        given.push((file, read(file).map_err(|error| file_failure("cannot read", file, &error))?));
    }
    let (pem, revoked) = authority.revoke(&named(&before), &named(&given), now())?;
    let mut text = String::new();
    for certificate in revoked {
        text += &format!("revoked: {}, serial {}\n", certificate.role(), certificate.serial);
    }
    for list in &lists {
        replace(list, pem.as_bytes())?;
        text += &format!("updated: {}\n", list.display());
    }
    text += "copy it to the --tls-dir of the nodes; a running node uses it within two seconds, and shares it with the others\n";
    stdout::write_text(&text)
}

fn named<'a>(files: &'a [(&PathBuf, Vec<u8>)]) -> Vec<(&'a Path, &'a [u8])> {
    files.iter().map(|(file, bytes)| (file.as_path(), bytes.as_slice())).collect()
}

/// Loads the CA in a directory, and returns it together with the bytes of its certificate.
fn authority(dir: &Path) -> Result<(Vec<u8>, Authority), Failure> {
    let cert = dir.join("ca.pem");
    let key = dir.join("ca-key.pem");
    let open = |file: &PathBuf| {
        read(file).map_err(|source| {
            Failure::from(TlsError::Read { file: file.clone(), source })
                .advice("create a CA with `duramen tls init`, or give its directory with --dir")
        })
    };
    let ca = open(&cert)?;
    let key_pem = open(&key)?;
    let authority = Authority::read((&cert, &ca), (&key, &key_pem))?;
    Ok((ca, authority))
}

fn check_name(name: &str) -> Result<(), Failure> {
    if is_name(name) { Ok(()) } else { Err(IssueError::Name(name.to_owned()).into()) }
}

pub fn hosts(given: &[String]) -> Result<Vec<Host>, Failure> {
    let all = LOOPBACK_HOSTS.into_iter().chain(given.iter().map(String::as_str));
    let mut hosts = Vec::new();
    for text in all {
        let host = text.parse().map_err(|error| {
            Failure::new(FailureClass::BadInput, format!("--host {}: {error}", text.escape_debug()))
        })?;
        if !hosts.contains(&host) {
            hosts.push(host);
        }
    }
    Ok(hosts)
}

pub fn put(dir: &Path, stem: &str, issued: &Issued) -> Result<(), Failure> {
    create(&dir.join(format!("{stem}-key.pem")), issued.key.as_bytes(), 0o600)?;
    create(&dir.join(format!("{stem}.pem")), issued.certificate.as_bytes(), 0o644)
}

pub fn make_directory(dir: &Path) -> Result<(), Failure> {
    let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
    made.map_err(|error| file_failure("cannot create the directory", dir, &error))
}

#[allow(clippy::disallowed_methods, reason = "reads certificates and keys")]
fn read(file: &Path) -> io::Result<Vec<u8>> {
    std::fs::read(file)
}

/// Creates a file with the given mode. Fails if the file already exists.
#[allow(clippy::disallowed_methods, reason = "writes certificates and keys")]
pub fn create(file: &Path, bytes: &[u8], mode: u32) -> Result<(), Failure> {
    let opened = OpenOptions::new().write(true).create_new(true).mode(mode).open(file);
    let mut opened = opened.map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => already_exists_failure(file),
        _ => file_failure("cannot create", file, &error),
    })?;
    let written = opened.write_all(bytes).and_then(|()| duramen_model::sync_all(&opened));
    written.map_err(|error| file_failure("cannot write", file, &error))
}

/// Replaces the file atomically, because a running node may read it at any time.
fn replace(file: &Path, bytes: &[u8]) -> Result<(), Failure> {
    let write = || {
        let mut aside = tempfile::NamedTempFile::new_in(file.parent().unwrap_or(Path::new(".")))?;
        aside.write_all(bytes)?;
        duramen_model::sync_all(aside.as_file())?;
        aside.persist(file).map_err(|error| error.error).map(|_| ())
    };
    write().map_err(|error| file_failure("cannot write", file, &error))
}

fn already_exists_failure(file: &Path) -> Failure {
    Failure::new(FailureClass::CannotCreate, format!("{} already exists", file.display()))
        .cause("certificates and keys are never overwritten; nothing was changed")
        .advice("move it, or choose another directory with --dir")
}

fn file_failure(what: &str, file: &Path, error: &io::Error) -> Failure {
    Failure::io(format!("{what} {}", file.display()), error)
}
