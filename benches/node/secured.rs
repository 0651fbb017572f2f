//! Benchmark nodes with security enabled. They use fresh certificates, a token, and an access policy of 1,000
//! ACLs, in which the ACL that permits the benchmark is among the last to be checked.

use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Bearer, Client, ClientError, ClientOptions};
use duramen_data_commands::bench::BenchError;
use duramen_data_commands::bench::process::{
    BenchServer, NodeOptions, READY_TIMEOUT, ServerAddressAndCredentials, connect, empty_home,
};
use duramen_guards::tls::{Authority, CertificateOwner, ClientTls, Host, TlsFiles};
use duramen_metadata::access::{
    Effect, Membership, Policy, RequiredTokenClaims, Rule, SigningKeys, TokenSigningAlgorithm,
    new_token,
};
use duramen_model::{Clock, SystemClock};
use pb::change_access_request::Change;
use std::ffi::OsString;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;
use tempfile::TempDir;

/// The security configuration of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BenchSecurityMode {
    /// Access control without TLS. A token identifies the client.
    Access,
    /// Mutual TLS and access control. The certificate identifies the client.
    Tls,
    /// Mutual TLS and access control, but a token identifies the client.
    TlsToken,
}

impl BenchSecurityMode {
    pub const ALL: [Self; 3] = [Self::Access, Self::Tls, Self::TlsToken];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Access => "acl+token",
            Self::Tls => "tls+acl",
            Self::TlsToken => "tls+acl+token",
        }
    }

    const fn has_tls(self) -> bool {
        matches!(self, Self::Tls | Self::TlsToken)
    }
}

/// One node for each security configuration. Dropping this value kills their processes.
#[derive(Debug)]
pub struct SecuredBenchNodes {
    pub nodes: Vec<(BenchSecurityMode, BenchServer)>,
    _secrets: TempDir,
}

/// The client name under which the benchmark authenticates.
const CLIENT: &str = "bench-client";
const NODE: &str = "bench";
const ACLS: usize = 1_000;
const ROLES: usize = 20;
const ACLS_PER_ROLE: usize = 40;
const MEMBERS_PER_ROLE: usize = 8;
const VALIDITY_DAYS: u32 = 2;

impl SecuredBenchNodes {
    /// Starts the nodes on empty directories below `parent`. Returns once every node enforces the benchmark's access
    /// policy.
    pub async fn start(parent: &Path, durability: &str) -> Result<Self, BenchError> {
        let home = empty_home(parent)?;
        let secrets = BenchCredentials::make(home.path())?;
        let mut nodes = Vec::new();
        for security_mode in BenchSecurityMode::ALL {
            let options = secrets.options(home.path(), security_mode);
            let node = BenchServer::start_with(empty_home(parent)?, durability, options).await?;
            enforce_policy(&node.access).await?;
            nodes.push((security_mode, node));
        }
        Ok(Self { nodes, _secrets: home })
    }
}

/// The benchmark's credentials.
struct BenchCredentials {
    tls: ClientTls,
    token: Bearer,
}

impl BenchCredentials {
    fn make(dir: &Path) -> Result<Self, BenchError> {
        let odd = |what: String| BenchError::NotReady { what: "guards", reason: what };
        let now = SystemClock::new().wall();
        let host = |text: &str| text.parse::<Host>();
        let hosts = vec![host("127.0.0.1").map_err(odd)?, host("localhost").map_err(odd)?];
        let node = CertificateOwner::Node { name: NODE.into(), hosts, also_client: false };
        let client = CertificateOwner::Client { name: CLIENT.into() };
        let made =
            Authority::new("duramen bench", now, VALIDITY_DAYS).and_then(|(authority, ca)| {
                let node = authority.issue(&node, now, VALIDITY_DAYS)?;
                let client = authority.issue(&client, now, VALIDITY_DAYS)?;
                Ok([("ca", ca), ("node", node), ("client", client)])
            });
        for (stem, issued) in made.map_err(|error| odd(error.to_string()))? {
            put(&dir.join(format!("{stem}.pem")), &issued.certificate)?;
            put(&dir.join(format!("{stem}-key.pem")), &issued.key)?;
        }
        let tls = TlsFiles::in_dir(dir, "client").load().map_err(|error| odd(error.to_string()))?;
        let tls = ClientTls::new(&tls).map_err(odd)?;
        let key = SigningKeys::generate(TokenSigningAlgorithm::EdDsa, "bench");
        let key = key.map_err(|error| odd(error.to_string()))?;
        put(&dir.join("keys.json"), &key.for_nodes())?;
        let time = Duration::from_secs(u64::from(VALIDITY_DAYS) * 86_400);
        let token = new_token(&key, CLIENT, &RequiredTokenClaims::default(), now, time);
        let token = token.map_err(|error| odd(error.to_string()))?;
        let token =
            Bearer::new(&token).ok_or_else(|| odd("the token is not a valid header".into()))?;
        Ok(Self { tls, token })
    }

    fn options(&self, dir: &Path, security_mode: BenchSecurityMode) -> NodeOptions {
        let mut options = NodeOptions::default();
        if security_mode.has_tls() {
            options.arguments.extend([OsString::from("--tls-dir"), dir.into()]);
            options.tls = Some(self.tls.clone());
        }
        if security_mode != BenchSecurityMode::Tls {
            let keys = dir.join("keys.json");
            options.arguments.extend([OsString::from("--token-keys-file"), keys.into()]);
            options.token = self.token.clone();
        }
        options
    }
}

#[allow(clippy::disallowed_methods, reason = "a benchmark's own files, not the log's")]
fn put(file: &Path, text: &str) -> Result<(), BenchError> {
    use std::io::Write;
    let opened = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(file);
    let written = opened.and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(BenchError::io(format!("cannot write {}", file.display())))
}

/// Returns a worst-case access policy of [`ACLS`] lines, covering many topics and clients. The benchmark's client
/// gets access to its topics only through a prefix ACL in the policy's last role.
fn policy() -> Policy {
    let rule = |subject: String, object: String, action: &str, effect| {
        let action = action.parse().expect("it is one of the actions");
        Rule { subject, object, action, effect }
    };
    let mut policy = Policy::default();
    policy.rules.insert(rule("*".into(), "secret-*".into(), "*", Effect::Deny));
    // The benchmark needs this admin ACL to switch access control on. Its access to records still depends only on the
    // prefix ACL of the last role.
    policy.rules.insert(rule(CLIENT.into(), "*".into(), "admin", Effect::Allow));
    for team in 0..ROLES {
        let role = format!("role:team-{team:02}");
        for at in 0..ACLS_PER_ROLE - 1 {
            let action = if at % 2 == 0 { "produce" } else { "consume" };
            let object = format!("team-{team:02}-{at:02}-*");
            policy.rules.insert(rule(role.clone(), object, action, Effect::Allow));
        }
        for at in 0..MEMBERS_PER_ROLE {
            let subject = format!("member-{team:02}-{at}");
            policy.members.insert(Membership { subject, role: role.clone() });
        }
        if team + 1 == ROLES {
            policy.rules.insert(rule(role.clone(), "lo*".into(), "*", Effect::Allow));
            policy.members.insert(Membership { subject: CLIENT.into(), role });
        }
    }
    for at in policy.rules.len() + policy.members.len()..ACLS {
        let subject = format!("alone-{at:03}");
        let object = format!("own-{at:03}-*");
        policy.rules.insert(rule(subject, object, "*", Effect::Allow));
    }
    policy
}

/// Switches access control on, and verifies that the node denies access to a topic that is not the benchmark's. Without
/// that check, a node that failed to enforce the policy would make access control appear to cost nothing.
async fn enforce_policy(access: &ServerAddressAndCredentials) -> Result<(), BenchError> {
    let clock = SystemClock::new();
    for change in [Change::Load(policy().to_string()), Change::Switch(true)] {
        loop {
            let Err(error) = change_access(access, change.clone()).await else { break };
            // Retry until the deadline, because a node that has just started may have no controller leader yet.
            if clock.monotonic() > READY_TIMEOUT {
                return Err(BenchError::NotReady { what: "guards", reason: error.to_string() });
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    let other = pb::DescribeRequest { topic: "another".into() };
    match connect(access).await?.describe(other).await {
        Err(status) if status.code() == tonic::Code::PermissionDenied => Ok(()),
        result => {
            let what =
                format!("access control is on, but permits a request without an ACL: {result:?}");
            Err(BenchError::GuaranteeViolated { what })
        }
    }
}

async fn change_access(
    access: &ServerAddressAndCredentials,
    change: Change,
) -> Result<(), ClientError> {
    let ServerAddressAndCredentials { addr, tls, token } = access.clone();
    let options = ClientOptions { tls, token, ..ClientOptions::default() };
    let mut admin = Client::connect(&addr, options).await?.admin();
    admin
        .change_access(pb::ChangeAccessRequest { change: Some(change), force: true })
        .await
        .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_metadata::access::{Action, Evaluator};

    #[test]
    fn the_policy_is_large_and_lets_the_benchmark_in_by_a_prefix() {
        let policy = policy();
        assert_eq!(policy.rules.len() + policy.members.len(), ACLS);
        policy.check().unwrap();
        let judge = Evaluator::of(&policy).unwrap();
        for action in [Action::Produce, Action::Consume, Action::Describe] {
            assert!(judge.permits(CLIENT, action, "log"), "{action}");
            assert!(!judge.permits(CLIENT, action, "another"), "{action}");
            assert!(!judge.permits("somebody", action, "log"), "{action}");
        }
        let place = policy.rules.iter().position(|rule| rule.object == "lo*").unwrap();
        assert!(place * 10 > policy.rules.len(), "{place}: it is not among the first");
    }
}
