//! Tests certificate identities, invalid files, and reloading.

mod revocation;
mod rotation;

use super::credentials::unix_time;
use super::*;
use duramen_model::{Proof, Timestamp};
use rcgen::string::Ia5String;
use rcgen::{CertificateParams, DnType, KeyPair, SanType};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

const NOW: Timestamp = Timestamp(1_800_000_000_000);
const DAY: i64 = 86_400_000;

fn certificate(common: &[&str], uris: &[&str]) -> CertificateDer<'static> {
    let mut params = CertificateParams::default();
    params.distinguished_name.remove(DnType::CommonName);
    for (number, name) in common.iter().enumerate() {
        let kind = match number {
            0 => DnType::CommonName,
            _ => DnType::from_oid(&[2, 5, 4, 3]),
        };
        params.distinguished_name.push(kind, *name);
    }
    for uri in uris {
        params.subject_alt_names.push(SanType::URI(Ia5String::try_from(*uri).unwrap()));
    }
    params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
}

fn identity(common: &[&str], uris: &[&str]) -> Result<(Option<String>, Option<String>), String> {
    let read = Identity::of(&certificate(common, uris)).map_err(|error| error.to_string())?;
    let text = |name: Option<std::sync::Arc<str>>| name.map(|name| name.to_string());
    Ok((text(read.subject), text(read.peer)))
}

#[test]
fn a_name_among_the_alternatives_counts_before_the_common_name() {
    let named = |name: &str| Some(name.to_owned());
    assert_eq!(identity(&["root"], &[]), Ok((named("root"), None)));
    assert_eq!(identity(&["root"], &["duramen://ada"]), Ok((named("ada"), None)));
    assert_eq!(identity(&["root"], &["https://x/", "spiffe://a/b"]), Ok((named("root"), None)));
    assert_eq!(identity(&[], &[]), Ok((None, None)), "it is somebody's, and no one's name");
}

#[test]
fn a_node_is_no_client_unless_it_says_so() {
    let named = |name: &str| Some(name.to_owned());
    assert_eq!(identity(&["n1"], &["duramen://peer/n1"]), Ok((None, named("n1"))));
    let both = &["duramen://peer/n1", "duramen://copier"];
    assert_eq!(identity(&["n1"], both), Ok((named("copier"), named("n1"))));
    assert_eq!(identity(&[], &["duramen://peer"]), Ok((named("peer"), None)), "a client's name");
    let caller = Identity::of(&certificate(&["n1"], both)).unwrap().caller();
    assert_eq!((caller.proof, caller.peer.as_deref()), (Proof::Certificate, Some("n1")));
}

#[test]
fn ambiguous_names_identify_no_owner() {
    for (common, uris) in [
        (&["a\nb"][..], &[][..]),
        (&[""], &[]),
        (&["x"], &["duramen://"]),
        (&["x"], &["duramen://a", "duramen://b"]),
        (&["x"], &["duramen://peer/a", "duramen://peer/b"]),
        (&["x"], &["duramen://peer/"]),
        (&["a\0b"], &[]),
    ] {
        let read = identity(common, uris);
        assert!(read.is_err(), "{common:?} {uris:?}: {read:?}");
    }
    let long = "x".repeat(257);
    assert!(identity(&[&long], &[]).is_err());
    assert!(Identity::of(&CertificateDer::from(b"nonsense".to_vec())).is_err());
}

#[allow(clippy::disallowed_methods, reason = "a test writes the files of certificates")]
fn write(dir: &Path, name: &str, text: &str) {
    // Write to a temporary file and rename it, so that readers never see a partial file.
    let aside = dir.join("aside");
    std::fs::write(&aside, text).unwrap();
    std::fs::rename(aside, dir.join(name)).unwrap();
}

fn node(name: &str) -> CertificateOwner {
    let hosts = vec!["localhost".parse().unwrap(), "127.0.0.1".parse().unwrap()];
    CertificateOwner::Node { name: name.into(), hosts, also_client: false }
}

fn client(name: &str) -> CertificateOwner {
    CertificateOwner::Client { name: name.into() }
}

fn put(dir: &Path, stem: &str, issued: &Issued) {
    write(dir, &format!("{stem}.pem"), &issued.certificate);
    write(dir, &format!("{stem}-key.pem"), &issued.key);
}

/// Creates a temporary directory with the TLS files of the node `n1`. Returns the directory and the issuing CA.
fn directory() -> (tempfile::TempDir, Authority) {
    let dir = tempfile::tempdir().unwrap();
    let (authority, ca) = Authority::new("test CA", NOW, 30).unwrap();
    write(dir.path(), "ca.pem", &ca.certificate);
    put(dir.path(), "node", &authority.issue(&node("n1"), NOW, 30).unwrap());
    (dir, authority)
}

fn chain(issued: &Issued) -> Vec<CertificateDer<'static>> {
    vec![CertificateDer::from_pem_slice(issued.certificate.as_bytes()).unwrap()]
}

#[test]
fn a_fault_names_the_file_and_what_is_wrong_with_it() {
    let (dir, authority) = directory();
    let dir = dir.path();
    let files = TlsFiles::in_dir(dir, "node");
    files.load().unwrap();
    #[allow(clippy::disallowed_methods, reason = "a test keeps what it will spoil")]
    let ca = std::fs::read_to_string(dir.join("ca.pem")).unwrap();
    let other = authority.issue(&node("n2"), NOW, 30).unwrap();
    let own = authority.issue(&node("n1"), NOW, 30).unwrap();
    for (file, text, expected) in [
        ("node-key.pem", other.key.as_str(), "is not the key of"),
        ("node-key.pem", own.certificate.as_str(), "does not hold a private key"),
        ("node.pem", "", "does not hold a certificate"),
        (
            "node.pem",
            "-----BEGIN CERTIFICATE-----\n!!\n-----END CERTIFICATE-----\n",
            "not valid PEM",
        ),
        ("ca.pem", own.key.as_str(), "does not hold certificates of a CA"),
        ("crl.pem", own.certificate.as_str(), "does not hold a list of revoked certificates"),
    ] {
        put(dir, "node", &own);
        write(dir, "ca.pem", &ca);
        write(dir, file, text);
        let error = files.load().unwrap_err().to_string();
        assert!(error.contains(file) && error.contains(expected), "{error}");
        assert!(!error.contains(own.key.lines().nth(1).unwrap()), "a key is never repeated");
    }
    let gone = TlsFiles::in_dir(Path::new("/nowhere"), "node").load().unwrap_err().to_string();
    assert!(gone.contains("/nowhere/ca.pem") && gone.contains("No such file"), "{gone}");
}

#[test]
fn changed_files_are_taken_over_and_faulty_ones_leave_everything_as_it_was() {
    let (dir, authority) = directory();
    let tls = Tls::open(TlsFiles::in_dir(dir.path(), "node"), None).unwrap();
    let ada = chain(&authority.issue(&client("ada"), NOW, 30).unwrap());
    let first = tls.now();
    first.lets_in(&ada, NOW).unwrap();
    assert_eq!(tls.reload(false).unwrap(), Reloaded::Unchanged);

    write(dir.path(), "node-key.pem", "nonsense");
    assert!(tls.reload(false).is_err());
    assert_eq!(tls.reload(false).unwrap(), Reloaded::Unchanged, "reported once");
    assert!(tls.now().serves_as(&first));

    put(dir.path(), "node", &authority.issue(&node("n1"), NOW, 30).unwrap());
    assert_eq!(tls.reload(false).unwrap(), Reloaded::Changed);
    assert!(!tls.now().serves_as(&first), "it shows another certificate");
    tls.now().lets_in(&ada, NOW).unwrap();

    let (other, ca) = Authority::new("another CA", NOW, 30).unwrap();
    write(dir.path(), "ca.pem", &ca.certificate);
    assert_eq!(tls.reload(false).unwrap(), Reloaded::Changed);
    let refused = tls.now().lets_in(&ada, NOW).unwrap_err();
    assert!(refused.contains("not trusted here"), "{refused}");
    tls.now().lets_in(&chain(&other.issue(&client("ada"), NOW, 30).unwrap()), NOW).unwrap();
}

#[test]
fn what_is_amiss_with_certificates_that_can_be_read_is_found() {
    let (dir, authority) = directory();
    let files = TlsFiles::in_dir(dir.path(), "node");
    let faults = || Tls::open(files.clone(), None).unwrap().faults(NOW);
    let key = dir.path().join("node-key.pem");
    #[allow(clippy::disallowed_methods, reason = "a test opens a key to others, and closes it")]
    let mode = |mode| std::fs::set_permissions(&key, PermissionsExt::from_mode(mode)).unwrap();
    mode(0o600);
    assert_eq!(faults(), Faults::default());
    mode(0o640);
    assert_eq!(faults().keys.len(), 1);
    assert!(faults().keys[0].ends_with(&format!("(mode 640); chmod 600 {}", key.display())));

    put(dir.path(), "node", &authority.issue(&client("ada"), NOW, 30).unwrap());
    assert!(faults().served[0].contains("names no host"), "{:?}", faults());
    assert_eq!(faults().dialed, Vec::<String>::new());

    put(dir.path(), "node", &authority.issue(&node("n1"), Timestamp(NOW.0 - 9 * DAY), 3).unwrap());
    for found in [faults().served, faults().dialed] {
        assert!(found.len() == 1 && found[0].ends_with("has expired"), "{found:?}");
    }
    let (other, _) = Authority::new("another CA", NOW, 30).unwrap();
    put(dir.path(), "node", &other.issue(&node("n1"), NOW, 30).unwrap());
    assert!(faults().served[0].contains("a CA that is not in"), "{:?}", faults());
}

#[test]
fn what_a_node_shows_is_judged_as_others_with_its_settings_would() {
    let dir = tempfile::tempdir().unwrap();
    let (servers, servers_ca) = Authority::new("servers", NOW, 30).unwrap();
    let (nodes, nodes_ca) = Authority::new("clients and nodes", NOW, 30).unwrap();
    write(dir.path(), "servers.pem", &servers_ca.certificate);
    write(dir.path(), "nodes.pem", &nodes_ca.certificate);
    put(dir.path(), "served", &servers.issue(&node("n1"), NOW, 30).unwrap());
    put(dir.path(), "dialed", &nodes.issue(&node("n1"), NOW, 30).unwrap());
    let faults = |served_ca: &str, dialed_ca: &str| {
        let files = |stem: &str, ca: &str| {
            let ca = dir.path().join(ca);
            TlsFiles { ca, crl: None, ..TlsFiles::in_dir(dir.path(), stem) }
        };
        let tls = Tls::open(files("served", served_ca), Some(files("dialed", dialed_ca))).unwrap();
        let Faults { served, dialed, .. } = tls.faults(NOW);
        (served.len(), dialed.len())
    };
    assert_eq!(faults("nodes.pem", "servers.pem"), (0, 0));
    assert_eq!(faults("servers.pem", "nodes.pem"), (1, 1), "no two of these would connect");
    assert_eq!(faults("nodes.pem", "nodes.pem"), (1, 0));
}

#[test]
fn a_wildcard_names_hosts() {
    let (dir, authority) = directory();
    let hosts = vec![Host::Name("*.example.org".into())];
    let wanted = CertificateOwner::Node { name: "n1".into(), hosts, also_client: false };
    put(dir.path(), "node", &authority.issue(&wanted, NOW, 30).unwrap());
    let tls = Tls::open(TlsFiles::in_dir(dir.path(), "node"), None).unwrap();
    assert_eq!(tls.faults(NOW).served, Vec::<String>::new());
    let late = Timestamp(NOW.0 + 40 * DAY);
    assert!(tls.faults(late).served[0].ends_with("has expired"), "{:?}", tls.faults(late));
}

#[test]
fn a_certificate_is_good_between_two_moments_and_for_one_side_of_a_connection() {
    let (dir, authority) = directory();
    let tls = Tls::open(TlsFiles::in_dir(dir.path(), "node"), None).unwrap();
    let short = chain(&authority.issue(&client("ada"), NOW, 1).unwrap());
    for (at, expected) in [(NOW.0 + 2 * DAY, "has expired"), (NOW.0 - DAY, "is not valid yet")] {
        let refused = tls.now().lets_in(&short, Timestamp(at)).unwrap_err();
        assert!(refused.contains(expected), "{refused}");
    }
    assert!(tls.now().lets_in(&[], NOW).is_err());
    let server_only = {
        let mut params = CertificateParams::new(vec!["localhost".into()]).unwrap();
        params.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth];
        let dir = dir.path();
        let key = KeyPair::generate().unwrap();
        let (_, ca) = Authority::new("x", NOW, 30).unwrap();
        let issuer_key = KeyPair::from_pem(&ca.key).unwrap();
        write(dir, "ca.pem", &ca.certificate);
        let issuer = rcgen::Issuer::from_ca_cert_pem(&ca.certificate, issuer_key).unwrap();
        put(dir, "node", &{
            let own = Authority::read(
                (Path::new("ca"), ca.certificate.as_bytes()),
                (Path::new("key"), ca.key.as_bytes()),
            );
            own.unwrap().issue(&node("n1"), NOW, 30).unwrap()
        });
        vec![params.signed_by(&key, &issuer).unwrap().der().clone()]
    };
    tls.reload(false).unwrap();
    let refused = tls.now().lets_in(&server_only, NOW).unwrap_err();
    assert!(refused.contains("not for this side"), "{refused}");
}

#[test]
fn the_error_for_a_wrong_host_lists_the_hosts_of_the_certificate() {
    let (dir, authority) = directory();
    let tls = Tls::open(TlsFiles::in_dir(dir.path(), "node"), None).unwrap();
    let n2 = chain(&authority.issue(&node("n2"), NOW, 30).unwrap());
    let trusts = |host: &str| {
        tls.now().verify_server(&n2, &host.to_owned().try_into().unwrap(), unix_time(NOW))
    };
    trusts("localhost").unwrap();
    assert_eq!(
        trusts("node2").unwrap_err(),
        "its certificate is not for node2 but for localhost, 127.0.0.1"
    );
}

#[test]
fn a_node_looks_for_a_node_and_for_its_name() {
    let (dir, authority) = directory();
    let tls = Tls::open(TlsFiles::in_dir(dir.path(), "node"), None).unwrap();
    let n2 = chain(&authority.issue(&node("n2"), NOW, 30).unwrap());
    let ada = chain(&authority.issue(&client("ada"), NOW, 30).unwrap());
    let named = |name: &str| ExpectedServer::NodeNamed(name.into());
    let check = |expected, shown: &[_]| tls.client().expecting(expected).check(Some(shown));
    check(ExpectedServer::Node, &n2).unwrap();
    check(named("n2"), &n2).unwrap();
    check(ExpectedServer::Any, &ada).unwrap();
    let wrong = check(named("n3"), &n2).unwrap_err();
    assert!(wrong.contains("node n2") && wrong.contains("n3 was expected"), "{wrong}");
    assert!(check(ExpectedServer::Node, &ada).unwrap_err().contains("not a node's"));
    assert!(tls.client().expecting(ExpectedServer::Node).check(None).is_err());
}

#[test]
fn names_that_could_be_read_as_something_else_are_not_given() {
    let (_, authority) = directory();
    for name in ["", "a/b", "peer/x", "a b", "a\n", "ä", "..", &"x".repeat(65)] {
        assert!(
            matches!(authority.issue(&client(name), NOW, 1), Err(IssueError::Name(_))),
            "{name}"
        );
    }
    assert_eq!("[::1]".parse::<Host>(), Ok(Host::Address("::1".parse().unwrap())));
    assert!("a:1".parse::<Host>().is_err() && "".parse::<Host>().is_err());
}

#[test]
fn every_part_of_a_file_counts_however_the_file_was_put_together() {
    let (dir, authority) = directory();
    let dir = dir.path();
    let files = TlsFiles::in_dir(dir, "node");
    let [one, other] = ["one", "other"].map(|name| Authority::new(name, NOW, 30).unwrap().1);
    let [one, other] = [&one, &other].map(|ca| ca.certificate.trim_end());
    let utf16: Vec<u8> =
        format!("\u{feff}{one}\n{other}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for text in [
        format!("{one}\n{other}").into_bytes(),
        format!("{one}{other}").into_bytes(),
        format!("{one} {other}").into_bytes(),
        format!("\u{feff}{one}\r\n{other}").into_bytes(),
        utf16,
        [&b"friendlyName: J\xfcrgen\n"[..], format!("{one}\n{other}").as_bytes()].concat(),
    ] {
        let file = dir.join("both.pem");
        #[allow(clippy::disallowed_methods, reason = "a test writes the files of certificates")]
        std::fs::write(&file, &text).unwrap();
        assert_eq!(certificates_in(&file).unwrap().len(), 2, "{}", String::from_utf8_lossy(&text));
    }
    // Sections that are commented out are ignored.
    let own = authority.issue(&node("n1"), NOW, 30).unwrap();
    let commented = one.replace("\n", "\n# ");
    write(dir, "node.pem", &format!("# {commented}\n{}", own.certificate));
    write(dir, "node-key.pem", &format!("\u{feff}{}", own.key));
    assert_eq!(files.load().unwrap().chain().len(), 1);
}

#[test]
fn only_host_names_that_a_client_can_verify_go_into_a_certificate() {
    assert_eq!("A.example.net.".parse::<Host>(), Ok(Host::Name("a.example.net".into())));
    let long_label = "x".repeat(64);
    for name in [".", ".a", "a..b", "a..", "-a", "a-.b", "a.1", "*.", &long_label] {
        assert!(name.parse::<Host>().is_err(), "{name}");
    }
}

#[test]
fn a_certificate_for_825_days_stays_within_apples_limit() {
    let (authority, _) = Authority::new("ca", NOW, 3650).unwrap();
    let issued = authority.issue(&CertificateOwner::Client { name: "ada".into() }, NOW, 825);
    let described = describe(&chain(&issued.unwrap())[0]).unwrap();
    assert_eq!(described.not_after.0 - described.not_before.0, 825 * DAY - 1000);
}
