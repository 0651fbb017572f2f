//! `duramen cluster init`: writes certificates and settings for the nodes of a new cluster. The command resolves host
//! names, but contacts no node.

mod planned_node;
mod texts;

use crate::support::{path, stdout};
use crate::tls::issue::{self, CA_DAYS};
use crate::{Failure, FailureClass};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::Args;
use duramen_guards::tls::{Authority, CertificateOwner};
use duramen_model::Timestamp;
use duramen_ops::lookup;
use duramen_ops::settings::SettingSources;
use planned_node::NewNodeNameAndHost;
use ring::rand::{SecureRandom, SystemRandom};
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The name of the subdirectory for the administrator's files. It is created next to the nodes' subdirectories.
const ADMIN_DIR: &str = "admin";
/// The name of the client that has all permissions.
const ADMIN: &str = "root";
const DAY_MS: i64 = 86_400_000;
/// The maximum gap between the expiry times of successive node certificates. Expiry is staggered in case nobody renews
/// the certificates: one node then fails first, and the cluster keeps its majority for the length of a weekend.
const EXPIRY_GAP_MS_MAX: i64 = 3 * DAY_MS;
/// Limits how far the expiry times of the node certificates are staggered. The time between the first and the last
/// expiry is at most the validity period divided by this number.
const EXPIRY_SPREAD_DIVISOR: i64 = 10;

#[derive(Debug, Args)]
pub(super) struct ClusterInitArgs {
    /// Each node's name, and the host name or IP address at which nodes and clients reach it.
    #[arg(value_name = "NAME=HOST", required = true)]
    nodes: Vec<String>,
    /// The directory to create. It must not exist.
    #[arg(long, value_name = "DIR", default_value = "duramen-cluster", value_parser = path::path())]
    dir: PathBuf,
    /// Days until the administrator's certificate expires. Node certificates expire slightly earlier, at staggered
    /// times.
    #[arg(long, default_value_t = 365,
        value_parser = clap::value_parser!(u32).range(1..=i64::from(CA_DAYS)))]
    days: u32,
    /// Each node's rack or availability zone, separated by commas. A partition's replicas go to different racks.
    #[arg(long = "rack", value_name = "NAME=RACK", value_delimiter = ',', value_parser = parse_rack)]
    racks: Vec<(String, String)>,
    /// Delete records after this time, such as 7d, unless their topic has its own retention [default: never].
    #[arg(long, value_name = "TIME")]
    retention_age: Option<String>,
}

fn parse_rack(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').filter(|(_, rack)| !rack.is_empty());
    let pair = pair.map(|(name, rack)| (name.into(), rack.into()));
    pair.ok_or_else(|| "expected NAME=RACK, for example n1=zone-a".into())
}

/// Checks that `--rack`, if it is given, names each node once.
fn check_racks(racks: &[(String, String)], machines: &[NewNodeNameAndHost]) -> Result<(), Failure> {
    let has_rack =
        |machine: &NewNodeNameAndHost| racks.iter().any(|(name, _)| *name == machine.name);
    if racks.is_empty() || racks.len() == machines.len() && machines.iter().all(has_rack) {
        return Ok(());
    }
    Err(Failure::new(FailureClass::BadInput, "--rack must name each node once, and no other")
        .advice("--rack n1=zone-a,n2=zone-b,n3=zone-c"))
}

pub(super) fn run(args: &ClusterInitArgs) -> Result<(), Failure> {
    let ClusterInitArgs { nodes, dir, days, racks, .. } = args;
    let machines = planned_node::read_all(nodes, |names| lookup::resolve(names))?;
    check_racks(racks, &machines)?;
    let failed = |error| Failure::io(format!("cannot create {}", dir.display()), &error);
    if dir.symlink_metadata().is_ok() {
        return Err(Failure::new(
            FailureClass::CannotCreate,
            format!("{} already exists", dir.display()),
        )
        .cause("certificates and keys are never overwritten; nothing was changed")
        .advice("choose another directory with --dir; `duramen tls node` adds a node"));
    }
    let target = std::path::absolute(dir).map_err(failed)?;
    // Build the directory under a temporary name until it is complete. It is removed on failure.
    let mut staging_dir = tempfile::Builder::new()
        .prefix(".duramen-init-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(target.parent().unwrap_or(&target))
        .map_err(|error| failed(error).advice("create its parent directory, or choose another"))?;
    write(staging_dir.path(), &machines, args)?;
    publish(staging_dir.path(), &target).map_err(failed)?;
    staging_dir.disable_cleanup(true);
    issue::warn_of_long_validity(*days);
    for note in
        machines.iter().filter_map(|machine| machine.alias_note(planned_node::is_own_address))
    {
        eprintln!("note: {note}");
    }
    stdout::write_text(&texts::steps(
        &machines,
        dir,
        &target.join(ADMIN_DIR),
        *days,
        args.retention_age.as_deref(),
    ))
}

/// Writes the certificates, keys and settings into the empty directory `dir`.
fn write(
    dir: &Path,
    machines: &[NewNodeNameAndHost],
    args: &ClusterInitArgs,
) -> Result<(), Failure> {
    let days = args.days;
    let now = issue::now();
    let gossip_key = gossip_key()?;
    let admin = dir.join(ADMIN_DIR);
    let (authority, ca) =
        Authority::new(&format!("duramen CA of {}", machines[0].name), now, CA_DAYS)?;
    let client = authority.issue(&CertificateOwner::Client { name: ADMIN.into() }, now, days)?;
    let issued = admin.join("issued");
    issue::make_directory(&issued)?;
    issue::put(&admin, "ca", &ca)?;
    issue::put(&admin, "client", &client)?;
    issue::create(&admin.join("gossip.key"), format!("{gossip_key}\n").as_bytes(), 0o600)?;
    let gap_ms = expiry_gap_ms(days, machines.len());
    for (number, machine) in (1..).zip(machines) {
        let name = machine.name.clone();
        let hosts = issue::hosts(&[machine.host()])?;
        let owner = CertificateOwner::Node { name, hosts, also_client: false };
        let node = authority.issue(&owner, Timestamp(now.0 - number * gap_ms), days)?;
        let rack = args.racks.iter().find(|(name, _)| *name == machine.name).map(|(_, it)| &**it);
        let retention_age = args.retention_age.as_deref();
        let settings = texts::settings(machine, machines, &gossip_key, rack, retention_age);
        // Validate the generated file with the node's own settings loader, because only the loader knows all limits,
        // such as the maximum number of addresses to join.
        let file = Some((Path::new(&machine.name).join("node.toml"), settings.clone()));
        SettingSources { file, ..SettingSources::default() }.merge_and_validate()?;
        let own = dir.join(&machine.name);
        issue::make_directory(&own)?;
        issue::create(&own.join("node.toml"), settings.as_bytes(), 0o600)?;
        issue::create(&own.join("ca.pem"), ca.certificate.as_bytes(), 0o644)?;
        issue::put(&own, "node", &node)?;
        // Give the administrator a copy of the certificate. Revoking a certificate requires the file, and the original
        // may be lost with the node's machine.
        let copy = issued.join(format!("{}.pem", machine.name));
        issue::create(&copy, node.certificate.as_bytes(), 0o644)?;
    }
    Ok(())
}

fn expiry_gap_ms(days: u32, nodes: usize) -> i64 {
    let spread_ms = i64::from(days) * DAY_MS / EXPIRY_SPREAD_DIVISOR;
    (spread_ms / nodes.max(1) as i64).min(EXPIRY_GAP_MS_MAX)
}

fn gossip_key() -> Result<String, Failure> {
    let mut key = [0; 32];
    let filled = SystemRandom::new().fill(&mut key);
    filled.map_err(|_| {
        Failure::new(FailureClass::Runtime, "the system's random number generator failed")
    })?;
    Ok(BASE64.encode(key))
}

/// Moves the finished directory into place. Fails if a file or a non-empty directory has appeared at `to` in the
/// meantime.
#[allow(clippy::disallowed_methods, reason = "writes certificates and keys")]
fn publish(from: &Path, to: &Path) -> std::io::Result<()> {
    std::fs::rename(from, to)
}
