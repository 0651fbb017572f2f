// Certificates as people have them: made with openssl's shortest command, of an expired
// CA, or concatenated with `cat`.

use super::{LoggedNode, Pki, Port, issued, knock, now, replace};
use crate::harness::binary::{run, serve};
use duramen_guards::tls::{Authority, CertificateOwner};
use duramen_model::Timestamp;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};

const DAY: i64 = 86_400_000;

fn told(output: &Output) -> String {
    let [out, err] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    format!("{out}{err}")
}

fn tls(act: &str, path: &Path) -> (Option<i32>, String) {
    let output = run(&["tls", act, path.to_str().unwrap()], b"");
    (output.status.code(), told(&output))
}

fn openssl(dir: &Path, line: &str) {
    let output = Command::new("openssl").args(line.split(' ')).current_dir(dir).output().unwrap();
    assert!(output.status.success(), "{line}: {}", told(&output));
}

#[tokio::test]
async fn a_certificate_of_version_1_is_refused_with_the_command_to_type() {
    let pki = Pki::new();
    let client = pki.client("ada");
    replace(&client.join("ca-key.pem"), &pki.ca.key);
    openssl(&client, "req -new -key client-key.pem -subj /CN=ada -out ada.csr");
    openssl(
        &client,
        "x509 -req -in ada.csr -CA ca.pem -CAkey ca-key.pem -set_serial 7 -days 9 -out client.pem",
    );
    let (code, verified) = tls("verify", &client);
    assert_eq!(code, Some(78), "{verified}");
    let (_, shown) = tls("show", &client.join("client.pem"));
    let node = LoggedNode::start(&pki.node("n1"), |_| {});
    // Our own clients report it before they connect; for others the node logs it.
    for port in Port::ALL {
        let to = port.of(&node.node);
        let line =
            format!("s_client -connect {to} -CAfile ca.pem -cert client.pem -key client-key.pem");
        let mut other = Command::new("openssl");
        other.args(line.split(' ')).current_dir(&client).stdin(Stdio::null());
        other.output().unwrap();
    }
    node.until_logged("X.509 version 1", 1).await;
    for text in [verified, shown, node.lines.text()] {
        assert!(text.contains("version 1") && text.contains("-extfile FILE"), "{text}");
    }
}

/// Valid certificates of a CA that expired a day ago.
fn of_an_expired_ca(dir: &Path) -> (Authority, String) {
    let old = Timestamp(now().0 - 31 * DAY);
    let (authority, ca) = Authority::new("old CA", old, 30).unwrap();
    let hosts = vec!["localhost".parse().unwrap(), "127.0.0.1".parse().unwrap()];
    let node = CertificateOwner::Node { name: "n1".into(), hosts, also_client: false };
    let client = CertificateOwner::Client { name: "ada".into() };
    for (who, wanted) in [("node", node), ("client", client)] {
        let made = authority.issue(&wanted, now(), 30).unwrap();
        replace(&dir.join(format!("{who}.pem")), &made.certificate);
        replace(&dir.join(format!("{who}-key.pem")), &made.key);
    }
    replace(&dir.join("ca.pem"), &ca.certificate);
    (authority, ca.certificate)
}

#[tokio::test]
async fn an_expired_ca_fails_a_check_and_a_dry_run_and_a_running_node_goes_on_trusting_it() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path();
    let (_, ca) = of_an_expired_ca(dir);
    let date = Timestamp(now().0 - DAY).rfc3339()[..10].to_owned();
    let flags = ["--tls-dir", dir.to_str().unwrap(), "--node-name", "n1", "--dry-run"];
    let dry_run = || serve(&dir.join("data"), &flags).output().unwrap();
    let (code, verified) = tls("verify", dir);
    let dry = dry_run();
    assert_eq!((code, dry.status.code()), (Some(78), Some(78)), "{verified}{}", told(&dry));
    for text in [verified, told(&dry), tls("show", &dir.join("ca.pem")).1] {
        assert!(text.contains("expired on") && text.contains(&date), "{text}");
    }
    let node = LoggedNode::start(dir, |_| {});
    node.until_logged("a CA has expired", 0).await;
    let mut pki = Pki::new();
    pki.ca.certificate.clone_from(&ca);
    let config = pki.config(Some(&issued(dir, "client")), Port::Http.protocol());
    knock(Port::Http, Port::Http.of(&node.node), config).await.unwrap();
}

#[test]
fn a_ca_that_expired_and_has_signed_nothing_in_use_fails_no_check() {
    let pki = Pki::new();
    let node = pki.node("n1");
    let old = tempfile::tempdir().unwrap();
    let (_, expired) = of_an_expired_ca(old.path());
    // Concatenated without a newline after the first certificate.
    replace(&node.join("ca.pem"), &format!("{}{}", expired.trim_end(), pki.ca.certificate));
    std::fs::set_permissions(node.join("node-key.pem"), Permissions::from_mode(0o600)).unwrap();
    let (code, verified) = tls("verify", &node);
    assert_eq!(code, Some(0), "both CAs are read: {verified}");
}
