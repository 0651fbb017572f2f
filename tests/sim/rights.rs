//! The certificates of a seed with TLS and access control.

use duramen::guards::tls::{Authority, CertificateOwner, ClientTls, Issued, TlsFiles};
use duramen::model::{Clock, SystemClock, Timestamp};
use duramen::ops::settings::{Settings, Value};
use duramen::wire::client::ClientOptions;
use duramen_sim::Machine;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

/// For how long a node may go by a policy that has changed.
pub const STALE_AFTER: Duration = Duration::from_secs(3);
const ADMIN: &str = "root";
/// The clients of Kafka's port and of the queue have their permissions from the cluster's policy.
pub const APPLICATION_RULE: &str = "p, application, *, *";
const GOSSIP_KEY: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";
const VALID_DAYS: u32 = 30;

static AUTHORITY: OnceLock<(Authority, Issued)> = OnceLock::new();
static ADMIN_OPTIONS: OnceLock<ClientOptions> = OnceLock::new();
static APPLICATION_OPTIONS: OnceLock<ClientOptions> = OnceLock::new();

/// From now on, all nodes and clients use TLS, and all nodes check permissions.
pub fn secure() {
    AUTHORITY.get_or_init(|| Authority::new("simulated", yesterday(), VALID_DAYS).unwrap());
    ADMIN_OPTIONS.get_or_init(|| options_of(ADMIN));
    APPLICATION_OPTIONS.get_or_init(|| options_of("application"));
}

/// The options of a client that may do everything.
pub fn client_options() -> ClientOptions {
    ADMIN_OPTIONS.get().cloned().unwrap_or_default()
}

/// The options of the client of [`APPLICATION_RULE`].
pub fn application_options() -> ClientOptions {
    APPLICATION_OPTIONS.get().cloned().unwrap_or_default()
}

/// The options of a client with a new certificate for this name.
pub fn options_of(name: &str) -> ClientOptions {
    let directory = issue(name, "client", &CertificateOwner::Client { name: name.into() });
    let tls = ClientTls::new(&TlsFiles::in_dir(&directory, "client").load().unwrap()).unwrap();
    ClientOptions { tls: Some(tls), ..ClientOptions::default() }
}

/// Gives a new node its certificate, if the seed has TLS.
pub fn configure(name: &str, machine: Machine, settings: &mut Settings) {
    if AUTHORITY.get().is_none() {
        return;
    }
    let hosts = vec![machine.address().to_string().parse().unwrap()];
    let owner = CertificateOwner::Node { name: name.into(), hosts, also_client: false };
    settings.tls.dir = Some(issue(name, "node", &owner));
    settings.gossip.key = Value::read(GOSSIP_KEY).unwrap();
    settings.access.enabled = true;
    settings.access.admins = vec![ADMIN.into()];
    settings.access.stale_after = Some(STALE_AFTER);
}

/// The files are on no machine's disk, so no fault hits them.
fn issue(name: &str, role: &str, owner: &CertificateOwner) -> PathBuf {
    use std::os::unix::fs::PermissionsExt;
    let (authority, ca) = AUTHORITY.get().expect("the seed has TLS");
    let issued = authority.issue(owner, yesterday(), VALID_DAYS).unwrap();
    let directory = Path::new("certificates").join(name);
    std::fs::create_dir_all(&directory).unwrap();
    for (file, text) in [
        ("ca.pem".to_owned(), &ca.certificate),
        (format!("{role}.pem"), &issued.certificate),
        (format!("{role}-key.pem"), &issued.key),
    ] {
        std::fs::write(directory.join(&file), text).unwrap();
        std::fs::set_permissions(directory.join(file), PermissionsExt::from_mode(0o600)).unwrap();
    }
    directory
}

/// Certificates must be valid also at a clock that has jumped back.
fn yesterday() -> Timestamp {
    Timestamp(SystemClock::new().wall().0 - 24 * 3600 * 1000)
}
