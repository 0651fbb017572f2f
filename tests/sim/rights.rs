//! The certificates and token keys of a seed with TLS and access control.
//!
//! Clients have their own CA, and trust both of the nodes' CAs. Their options therefore stay valid while the operator
//! rotates the nodes' CA. The files are on no machine's disk, so no fault hits them.

use crate::clocks::{DAY_MS, ERROR_DAYS_MAX};
use duramen_client::ClientOptions;
use duramen_guards::tls::{Authority, CertificateOwner, ClientTls, Issued, TlsFiles};
use duramen_model::{Clock, SystemClock, Timestamp};
use duramen_ops::settings::{Settings, Value};
use duramen_sim::Machine;
use std::cell::RefCell;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

/// The value of [`stale_after`] in all scripts, and in most seeds.
pub const STALE_AFTER: Duration = Duration::from_secs(3);
/// How long a connection may outlive the certificate with which a node accepted it.
pub const ROTATION_GRACE: Duration = Duration::from_secs(2);
pub const ADMIN: &str = "root";
/// The clients of Kafka's port and of the queue have their permissions from the cluster's policy.
pub const APPLICATION_RULE: &str = "p, application, *, *";
const GOSSIP_KEY: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";
const VALID_DAYS: u32 = 3 * ERROR_DAYS_MAX as u32;
const TOKEN_KEYS_FILE: &str = "certificates/token-keys.json";

static AUTHORITIES: OnceLock<[(Authority, Issued); 3]> = OnceLock::new();
static DRAWN_STALE_AFTER: OnceLock<Duration> = OnceLock::new();
static ADMIN_OPTIONS: OnceLock<ClientOptions> = OnceLock::new();
static APPLICATION_OPTIONS: OnceLock<ClientOptions> = OnceLock::new();

#[derive(Debug, Clone, Copy)]
pub enum Ca {
    Clients,
    /// Issues the nodes' certificates until the operator rotates it.
    Old,
    New,
}

impl Ca {
    pub const ALL: [Self; 3] = [Self::Clients, Self::Old, Self::New];

    fn authority(self) -> &'static (Authority, Issued) {
        &AUTHORITIES.get().expect("the seed has TLS")[self as usize]
    }
}

/// The security configuration that a new node gets.
struct NodeTemplate {
    issuer: Ca,
    trusted: &'static [Ca],
    revocation_list: Option<String>,
    always_enforces_policy: bool,
    accepts_tokens: bool,
}

thread_local! {
    static TEMPLATE: RefCell<NodeTemplate> = const {
        RefCell::new(NodeTemplate {
            issuer: Ca::Old,
            trusted: &[Ca::Clients, Ca::Old],
            revocation_list: None,
            always_enforces_policy: true,
            accepts_tokens: false,
        })
    };
}

/// From now on, all nodes and clients use TLS, and all nodes check permissions.
pub fn secure() {
    let create = |ca: Ca| Authority::new(&format!("{ca:?}"), issue_time(), VALID_DAYS).unwrap();
    AUTHORITIES.get_or_init(|| Ca::ALL.map(create));
    ADMIN_OPTIONS.get_or_init(|| options_of(ADMIN));
    APPLICATION_OPTIONS.get_or_init(|| options_of("application"));
}

/// Returns the options of a client that may do everything.
pub fn client_options() -> ClientOptions {
    ADMIN_OPTIONS.get().cloned().unwrap_or_default()
}

/// Returns the options of the client of [`APPLICATION_RULE`].
pub fn application_options() -> ClientOptions {
    APPLICATION_OPTIONS.get().cloned().unwrap_or_default()
}

/// Returns the options of a client with a new certificate for this name.
pub fn options_of(name: &str) -> ClientOptions {
    options_from(Ca::Clients, name, &Ca::ALL)
}

/// Like [`options_of`], with a choice of CAs.
pub fn options_from(issuer: Ca, name: &str, trusted: &[Ca]) -> ClientOptions {
    write_trusted(name, trusted);
    issue(issuer, name, "client", &CertificateOwner::Client { name: name.into() });
    let credentials = TlsFiles::in_dir(&directory(name), "client").load().unwrap();
    ClientOptions { tls: Some(ClientTls::new(&credentials).unwrap()), ..ClientOptions::default() }
}

/// Returns how long a node may keep enforcing a policy that has changed.
pub fn stale_after() -> Duration {
    DRAWN_STALE_AFTER.get().copied().unwrap_or(STALE_AFTER)
}

/// Gives all nodes the default `access.stale_after`, during which several attempts to confirm the policy time out.
pub fn use_default_stale_after() {
    DRAWN_STALE_AFTER.get_or_init(|| Settings::default().access.stale_after.unwrap());
}

/// Gives a new node its certificate, if the seed has TLS.
pub fn configure(name: &str, machine: Machine, settings: &mut Settings) {
    if AUTHORITIES.get().is_none() {
        return;
    }
    issue_to_node(name, machine);
    TEMPLATE.with_borrow(|template| {
        write_trusted(name, template.trusted);
        if let Some(list) = &template.revocation_list {
            replace_file(&directory(name).join("crl.pem"), list);
        }
        settings.access.enabled = template.always_enforces_policy;
        settings.access.token_keys_file = template.accepts_tokens.then(|| TOKEN_KEYS_FILE.into());
    });
    settings.tls.dir = Some(directory(name));
    settings.tls.rotation_grace = ROTATION_GRACE;
    settings.gossip.key = Value::read(GOSSIP_KEY).unwrap();
    settings.access.admins = vec![ADMIN.into()];
    settings.access.stale_after = Some(stale_after());
}

/// Leaves `access.enabled` unset on future nodes, so that only their catalogue can turn access control on.
pub fn leave_enforcement_to_catalogue() {
    TEMPLATE.with_borrow_mut(|template| template.always_enforces_policy = false);
}

/// Gives a node proglog's policy files, in which only `subject` has a permission: to produce.
pub fn use_policy_files(subject: &str, settings: &mut Settings) {
    const MODEL: &str = "[request_definition]\nr = sub, obj, act\n[policy_definition]\n\
        p = sub, obj, act\n[policy_effect]\ne = some(where (p.eft == allow))\n[matchers]\n\
        m = r.sub == p.sub && r.obj == p.obj && r.act == p.act\n";
    let model = directory("policy").join("model.conf");
    let policy = directory("policy").join("policy.csv");
    replace_file(&model, MODEL);
    replace_file(&policy, &format!("p, {subject}, *, produce\n"));
    settings.access.enabled = false;
    settings.access.model_file = Some(model);
    settings.access.policy_file = Some(policy);
}

/// Replaces the keys that verify tokens. Only nodes that were added after the first call accept tokens.
pub fn set_token_keys(keys: &str) {
    replace_file(Path::new(TOKEN_KEYS_FILE), keys);
    TEMPLATE.with_borrow_mut(|template| template.accepts_tokens = true);
}

/// Sets the CAs that these nodes and all future ones trust.
pub fn set_trusted(nodes: &[usize], trusted: &'static [Ca]) {
    TEMPLATE.with_borrow_mut(|template| template.trusted = trusted);
    for node in nodes {
        write_trusted(&format!("n{node}"), trusted);
    }
}

/// Sets the CA that issues the nodes' future certificates.
pub fn set_node_issuer(issuer: Ca) {
    TEMPLATE.with_borrow_mut(|template| template.issuer = issuer);
}

pub fn renew(node: usize) {
    issue_to_node(&format!("n{node}"), Machine::new(node));
}

/// Revokes the certificate of a client of [`options_of`] at these nodes and all future ones. A seed can do this once.
pub fn revoke(nodes: &[usize], client: &str) {
    let file = directory(client).join("client.pem");
    let certificate = std::fs::read(&file).unwrap();
    let revoked = [(file.as_path(), certificate.as_slice())];
    let (list, _) = Ca::Clients.authority().0.revoke(&[], &revoked, issue_time()).unwrap();
    for node in nodes {
        replace_file(&directory(&format!("n{node}")).join("crl.pem"), &list);
    }
    TEMPLATE.with_borrow_mut(|template| template.revocation_list = Some(list));
}

fn directory(name: &str) -> PathBuf {
    Path::new("certificates").join(name)
}

fn write_trusted(name: &str, trusted: &[Ca]) {
    let pem: String = trusted.iter().map(|ca| ca.authority().1.certificate.as_str()).collect();
    replace_file(&directory(name).join("ca.pem"), &pem);
}

fn issue_to_node(name: &str, machine: Machine) {
    let hosts = vec![machine.address().to_string().parse().unwrap()];
    let owner = CertificateOwner::Node { name: name.into(), hosts, also_client: false };
    issue(TEMPLATE.with_borrow(|template| template.issuer), name, "node", &owner);
}

fn issue(issuer: Ca, name: &str, role: &str, owner: &CertificateOwner) {
    let issued = issuer.authority().0.issue(owner, issue_time(), VALID_DAYS).unwrap();
    replace_file(&directory(name).join(format!("{role}.pem")), &issued.certificate);
    replace_file(&directory(name).join(format!("{role}-key.pem")), &issued.key);
}

/// Replaces a file atomically. Simulated files have no modification time, so each version is padded to be longer than
/// the last. Nodes then notice the change whether or not the real file system reuses an inode.
fn replace_file(file: &Path, text: &str) {
    let length = std::fs::metadata(file).map_or(0, |old| old.len() as usize + 1);
    let padding = "\n".repeat(length.saturating_sub(text.len()));
    let temporary = file.with_extension("new");
    std::fs::create_dir_all(file.parent().unwrap()).unwrap();
    std::fs::write(&temporary, format!("{text}{padding}")).unwrap();
    std::fs::set_permissions(&temporary, PermissionsExt::from_mode(0o600)).unwrap();
    std::fs::rename(temporary, file).unwrap();
}

/// Returns the time at which credentials are issued, so that a clock that has jumped back accepts them too.
pub fn issue_time() -> Timestamp {
    Timestamp(SystemClock::new().wall().0 - (ERROR_DAYS_MAX + 1) * DAY_MS)
}
