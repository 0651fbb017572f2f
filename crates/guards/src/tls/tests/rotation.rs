//! Tests of CA rotation, and of which changes to its TLS files a node accepts.

use super::*;

/// The TLS files of the cluster node `n1`, with an old and a new CA. One client certificate is revoked.
struct CaRotationFixture {
    dir: tempfile::TempDir,
    old: Authority,
    old_ca: String,
    new: Authority,
    new_ca: String,
    revoked: Issued,
}

fn revocation_of(authority: &Authority, issued: &Issued) -> String {
    let certificate = (Path::new("client.pem"), issued.certificate.as_bytes());
    authority.revoke(&[], &[certificate], NOW).unwrap().0
}

fn reload(tls: &Tls) -> Result<Reloaded, String> {
    let peers = PeerIdentity { name: "n1".into(), host: "127.0.0.1".into() };
    tls.reload_node(true, NOW, Some(&peers)).map_err(|error| error.to_string())
}

fn is_revoked(tls: &Tls, issued: &Issued) -> bool {
    tls.now().lets_in(&chain(issued), NOW).is_err_and(|error| error.contains("is revoked"))
}

impl CaRotationFixture {
    fn new() -> Self {
        let (old, old_ca) = Authority::new("old", NOW, 30).unwrap();
        let (new, new_ca) = Authority::new("new", NOW, 30).unwrap();
        let fixture = Self {
            dir: tempfile::tempdir().unwrap(),
            revoked: old.issue(&client("former"), NOW, 30).unwrap(),
            old,
            old_ca: old_ca.certificate,
            new,
            new_ca: new_ca.certificate,
        };
        fixture.write("ca.pem", &fixture.old_ca);
        fixture.write("crl.pem", &revocation_of(&fixture.old, &fixture.revoked));
        fixture.install(&fixture.old.issue(&node("n1"), NOW, 30).unwrap());
        fixture
    }

    fn write(&self, name: &str, text: &str) {
        write(self.dir.path(), name, text);
    }

    fn install(&self, issued: &Issued) {
        put(self.dir.path(), "node", issued);
    }

    fn trust_both(&self) {
        self.write("ca.pem", &format!("{}{}", self.old_ca, self.new_ca));
    }

    fn start(&self) -> std::sync::Arc<Tls> {
        let files = NodeFiles::new(TlsFiles::in_dir(self.dir.path(), "node"), None);
        let saved_crl = Some(self.dir.path().join("saved"));
        Tls::open_node(NodeFiles { saved_crl, ..files }).unwrap()
    }
}

#[test]
fn a_new_ca_needs_no_list_and_old_revocations_stay() {
    let fixture = CaRotationFixture::new();
    let tls = fixture.start();
    let ada = fixture.new.issue(&client("ada"), NOW, 30).unwrap();
    fixture.trust_both();
    fixture.install(&fixture.new.issue(&node("n1"), NOW, 30).unwrap());
    assert_eq!(reload(&tls), Ok(Reloaded::Changed));
    assert_eq!(tls.faults(NOW).served, Vec::<String>::new());
    tls.now().lets_in(&chain(&ada), NOW).unwrap();
    assert!(is_revoked(&tls, &fixture.revoked));

    fixture.write("ca.pem", &fixture.new_ca);
    assert_eq!(reload(&tls), Ok(Reloaded::Changed));
    fixture.write("crl.pem", &revocation_of(&fixture.new, &ada));
    assert_eq!(reload(&tls), Ok(Reloaded::Changed), "the removed CA needs no list");
    assert!(is_revoked(&tls, &ada));
}

#[test]
fn overwriting_one_list_with_that_of_another_ca_undoes_no_revocation_even_after_a_restart() {
    let fixture = CaRotationFixture::new();
    fixture.trust_both();
    let tls = fixture.start();
    fixture.write("saved", &tls.now().crl_pem());
    let ada = fixture.new.issue(&client("ada"), NOW, 30).unwrap();
    fixture.write("crl.pem", &revocation_of(&fixture.new, &ada));
    assert!(reload(&tls).unwrap_err().contains("is gone"));
    for tls in [tls, fixture.start()] {
        assert!(is_revoked(&tls, &fixture.revoked) && is_revoked(&tls, &ada));
    }
}

#[test]
#[allow(clippy::disallowed_methods, reason = "a test takes lists away")]
fn a_restart_without_any_list_undoes_no_revocation_until_the_saved_one_is_deleted() {
    let fixture = CaRotationFixture::new();
    let list = fixture.start().now().crl_pem();
    fixture.write("saved", &list);
    std::fs::remove_file(fixture.dir.path().join("crl.pem")).unwrap();
    let tls = fixture.start();
    assert!(is_revoked(&tls, &fixture.revoked));
    let saved = fixture.dir.path().join("saved");
    let error = reload(&tls).unwrap_err();
    assert!(error.contains(&format!("delete {}", saved.display())), "{error}");
    assert_eq!(tls.now().crl_pem(), list, "the node saves the same list again");

    std::fs::remove_file(saved).unwrap();
    fixture.start().now().lets_in(&chain(&fixture.revoked), NOW).unwrap();
}

#[test]
fn a_restart_with_an_older_list_undoes_no_revocation() {
    let fixture = CaRotationFixture::new();
    let older = fixture.start().now().crl_pem();
    let ada = fixture.old.issue(&client("ada"), NOW, 30).unwrap();
    let file = Path::new("any.pem");
    let revoked = [(file, ada.certificate.as_bytes())];
    let (newer, _) = fixture.old.revoke(&[(file, older.as_bytes())], &revoked, NOW).unwrap();
    fixture.write("saved", &newer);
    let tls = fixture.start();
    assert!(is_revoked(&tls, &ada));
    assert!(reload(&tls).unwrap_err().contains("is older"));
}

#[test]
fn a_node_keeps_its_certificate_if_others_would_reject_the_new_one() {
    let fixture = CaRotationFixture::new();
    let tls = fixture.start();
    let first = tls.now();
    let hosts = vec!["localhost".parse().unwrap()];
    let without_host = CertificateOwner::Node { name: "n1".into(), hosts, also_client: false };
    for (issued, reason) in [
        (fixture.new.issue(&node("n1"), NOW, 30), "a CA that is not in"),
        (fixture.old.issue(&node("n1"), Timestamp(NOW.0 - 9 * DAY), 3), "has expired"),
        (fixture.old.issue(&node("n1"), Timestamp(NOW.0 + DAY), 3), "not valid yet"),
        (fixture.old.issue(&node("n2"), NOW, 30), "not the certificate of the node n1"),
        (fixture.old.issue(&without_host, NOW, 30), "is not for 127.0.0.1"),
        (fixture.old.issue(&client("n1"), NOW, 30), "names no host"),
    ] {
        fixture.install(&issued.unwrap());
        let error = reload(&tls).unwrap_err();
        assert!(error.contains("node.pem") && error.contains(reason), "{error}");
        assert!(tls.now().serves_as(&first), "{reason}");
    }
    fixture.install(&fixture.old.issue(&without_host, NOW, 30).unwrap());
    assert_eq!(tls.reload_node(true, NOW, None).unwrap(), Reloaded::Changed, "it has no peers");
}

#[test]
fn a_node_keeps_the_ca_of_its_own_certificate() {
    let fixture = CaRotationFixture::new();
    let tls = fixture.start();
    let first = tls.now();
    fixture.write("ca.pem", &fixture.new_ca);
    assert!(reload(&tls).unwrap_err().contains("a CA that is not in"));
    assert!(tls.now().serves_as(&first));
}

#[test]
fn new_cas_and_revocations_apply_while_the_certificate_is_unusable() {
    let fixture = CaRotationFixture::new();
    let tls = fixture.start();
    let ada = fixture.new.issue(&client("ada"), NOW, 30).unwrap();
    fixture.write("node.pem", "half a fi");
    fixture.trust_both();
    reload(&tls).unwrap_err();
    tls.now().lets_in(&chain(&ada), NOW).unwrap();

    fixture.write("ca.pem", "half a fi");
    fixture.write("crl.pem", &(tls.now().crl_pem() + &revocation_of(&fixture.new, &ada)));
    reload(&tls).unwrap_err();
    assert!(is_revoked(&tls, &ada));
}

#[test]
fn a_list_that_revokes_the_node_itself_is_applied() {
    let fixture = CaRotationFixture::new();
    let own = fixture.old.issue(&node("n1"), NOW, 30).unwrap();
    fixture.install(&own);
    let tls = fixture.start();
    let before = tls.now().crl_pem();
    let file = Path::new("any.pem");
    let revoked = [(file, own.certificate.as_bytes())];
    let (list, _) = fixture.old.revoke(&[(file, before.as_bytes())], &revoked, NOW).unwrap();
    fixture.write("crl.pem", &list);
    assert_eq!(reload(&tls), Ok(Reloaded::Changed));
    assert!(is_revoked(&tls, &own));
}

#[test]
fn only_the_ca_of_the_nodes_own_certificate_is_watched_for_expiry() {
    let fixture = CaRotationFixture::new();
    let (brief, brief_ca) = Authority::new("brief", NOW, 3).unwrap();
    fixture.write("ca.pem", &format!("{}{}", brief_ca.certificate, fixture.old_ca));
    let tls = fixture.start();
    let expiry = || tls.now().first_expiring_ca().map(|ca| ca.not_after);
    assert_eq!(expiry(), Some(Timestamp(NOW.0 + 30 * DAY)));
    fixture.install(&brief.issue(&node("n1"), NOW, 2).unwrap());
    assert_eq!(reload(&tls), Ok(Reloaded::Changed));
    assert_eq!(expiry(), Some(Timestamp(NOW.0 + 3 * DAY)));
}
