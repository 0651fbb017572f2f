//! Tests revocation lists, and how they are matched to CAs.

use super::*;

#[test]
fn a_revoked_client_is_rejected_even_after_the_list_is_deleted() {
    let (dir, authority) = directory();
    let path = dir.path().join("ada.pem");
    let tls = Tls::open(TlsFiles::in_dir(dir.path(), "node"), None).unwrap();
    let ada = authority.issue(&client("ada"), NOW, 30).unwrap();
    let bob = authority.issue(&client("bob"), NOW, 30).unwrap();
    let first = tls.now();
    let (list, added) = authority.revoke(&[], &[(&path, ada.certificate.as_bytes())], NOW).unwrap();
    assert_eq!(added[0].role(), "client ada");
    write(dir.path(), "crl.pem", &list);
    assert_eq!(tls.reload(false).unwrap(), Reloaded::Changed);
    assert!(tls.now().serves_as(&first), "nobody else has to connect anew");
    let refused = tls.now().lets_in(&chain(&ada), NOW).unwrap_err();
    assert!(refused.contains("is revoked"), "{refused}");
    tls.now().lets_in(&chain(&bob), NOW).unwrap();

    let crl = dir.path().join("crl.pem");
    let (both, _) = authority
        .revoke(&[(&crl, list.as_bytes())], &[(&path, bob.certificate.as_bytes())], NOW)
        .unwrap();
    write(dir.path(), "crl.pem", &both);
    assert_eq!(tls.reload(false).unwrap(), Reloaded::Changed);
    for gone in [&ada, &bob] {
        assert!(tls.now().lets_in(&chain(gone), NOW).is_err(), "a list grows");
    }
    write(dir.path(), "elsewhere", "");
    #[allow(clippy::disallowed_methods, reason = "a test takes a list away")]
    std::fs::remove_file(&crl).unwrap();
    assert!(tls.reload(false).unwrap_err().to_string().contains("is gone"));
    assert!(tls.now().lets_in(&chain(&ada), NOW).is_err());

    // Reloading also rejects a revocation list that is older than the one in use.
    write(dir.path(), "crl.pem", &list);
    let older = tls.reload(false).unwrap_err().to_string();
    assert!(older.contains("is older (number 1) than the one in force (2)"), "{older}");
    assert!(tls.now().lets_in(&chain(&bob), NOW).is_err());
    // If a CA has two lists, the newer one applies regardless of their order.
    write(dir.path(), "crl.pem", &format!("{list}{both}"));
    assert_eq!(tls.reload(false).unwrap(), Reloaded::Changed);
    assert!(tls.now().lets_in(&chain(&bob), NOW).is_err());
}

/// Returns the issuer, the CRL number and the count of revoked certificates for each revocation list in a PEM text.
fn listed(list: &str) -> Vec<(String, u128, usize)> {
    use rustls::pki_types::CertificateRevocationListDer;
    CertificateRevocationListDer::pem_slice_iter(list.as_bytes())
        .map(|list| revoked_in(&list.unwrap()).unwrap())
        .map(|list| (list.issuer, list.number, list.serials.len()))
        .collect()
}

#[test]
fn each_ca_has_a_list_of_its_own_and_only_its_own_certificates_are_on_it() {
    let (dir, first) = directory();
    let (second, second_ca) = Authority::new("test CA", NOW, 30).unwrap();
    #[allow(clippy::disallowed_methods, reason = "a test puts two CAs into one file")]
    let first_ca = std::fs::read_to_string(dir.path().join("ca.pem")).unwrap();
    write(dir.path(), "ca.pem", &format!("{first_ca}{}", second_ca.certificate));
    let path = dir.path().join("one.pem");
    let ada = first.issue(&client("ada"), NOW, 30).unwrap();
    let bob = second.issue(&client("bob"), NOW, 30).unwrap();
    let kept = second.issue(&client("kept"), NOW, 30).unwrap();
    let one = |issued: &Issued| issued.certificate.clone().into_bytes();

    let revoke = |ca: &Authority, before: &[&str], pem: &[u8]| {
        let before: Vec<_> = before.iter().map(|list| (&*path, list.as_bytes())).collect();
        ca.revoke(&before, &[(&path, pem)], NOW).map(|(list, _)| list)
    };
    let list = revoke(&first, &[], &one(&ada)).unwrap();
    let both = revoke(&second, &[&list], &one(&bob)).unwrap();
    let numbers = |list| listed(list).into_iter().map(|(_, n, len)| (n, len)).collect::<Vec<_>>();
    assert_eq!(numbers(&both), [(1, 1), (1, 1)]);
    assert!(both.ends_with(&list), "the other CA's is as it was: {both}");
    // If a CA has several revocation lists, revoking a certificate merges their entries into one new list. That list's
    // CRL number follows the highest existing one.
    let again = revoke(&first, &[&both, &list], &one(&first.issue(&client("c"), NOW, 1).unwrap()));
    assert_eq!(numbers(&again.unwrap()), [(2, 2), (1, 1)]);

    write(dir.path(), "crl.pem", &both);
    let tls = Tls::open(TlsFiles::in_dir(dir.path(), "node"), None).unwrap();
    tls.now().lets_in(&chain(&kept), NOW).unwrap();
    for gone in [&ada, &bob] {
        let refused = tls.now().lets_in(&chain(gone), NOW).unwrap_err();
        assert!(refused.contains("is revoked"), "{refused}");
    }
    // The reload must fail if one CA's list is missing, because the certificates on that list would be accepted again.
    write(dir.path(), "crl.pem", &list);
    assert!(tls.reload(false).unwrap_err().to_string().contains("is gone"));
    // A revocation list may be removed if its CA is removed too.
    write(dir.path(), "ca.pem", &first_ca);
    assert_eq!(tls.reload(true).unwrap(), Reloaded::Changed);

    for (pem, expected) in [
        (one(&bob), "was not signed by this CA (CN=test CA "),
        (first_ca.clone().into_bytes(), "is the certificate of a CA"),
        (second_ca.certificate.into_bytes(), "is the certificate of a CA"),
    ] {
        let refused = revoke(&first, &[&both], &pem).unwrap_err();
        assert!(refused.to_string().contains(expected), "{refused}");
    }
}

#[test]
fn cas_with_the_same_name_are_reported_before_a_list_confuses_them() {
    let (dir, authority) = directory();
    let (_, long) = Authority::new(&"x".repeat(100), NOW, 30).unwrap();
    let named = describe(&chain(&long)[0]).unwrap().subject;
    assert_eq!(named.len(), "CN=".len() + 64, "{named}");

    let twin = || {
        let mut params = CertificateParams::default();
        let key = KeyPair::generate().unwrap();
        params.distinguished_name.push(DnType::CommonName, "twin");
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key).unwrap().pem();
        Issued { certificate, key: key.serialize_pem() }
    };
    let one = twin();
    let other = twin();
    let read = |ca: &Issued| {
        let cert = ca.certificate.as_bytes();
        let key = ca.key.as_bytes();
        Authority::read((Path::new("ca.pem"), cert), (Path::new("ca-key.pem"), key)).unwrap()
    };
    let ada = read(&one).issue(&client("ada"), NOW, 30).unwrap();
    let path = dir.path().join("ada.pem");
    let ada = [(&*path, ada.certificate.as_bytes())];
    let (list, _) = read(&one).revoke(&[], &ada, NOW).unwrap();
    let refused = read(&other).revoke(&[(&path, list.as_bytes())], &[], NOW).unwrap_err();
    assert!(refused.to_string().contains("another CA of the same name (CN=twin"), "{refused}");
    let refused = read(&other).revoke(&[], &ada, NOW).unwrap_err();
    assert!(refused.to_string().contains("was not signed by this CA"), "{refused}");

    put(dir.path(), "node", &authority.issue(&node("n1"), NOW, 30).unwrap());
    write(dir.path(), "ca.pem", &format!("{}{}", one.certificate, other.certificate));
    let files = TlsFiles::in_dir(dir.path(), "node");
    files.load().unwrap();
    write(dir.path(), "crl.pem", &list);
    let refused = files.load().unwrap_err().to_string();
    assert!(refused.contains("ca.pem") && refused.contains("two CAs named"), "{refused}");
    // Several certificates of one CA with the same key are allowed.
    write(dir.path(), "ca.pem", &format!("{}{}", one.certificate, one.certificate));
    files.load().unwrap();
}

#[test]
fn a_list_goes_with_its_ca_and_that_of_one_that_stands_nowhere_with_the_last() {
    let (dir, authority) = directory();
    let path = dir.path().join("x.pem");
    let revoked_by = |authority: &Authority| {
        let own = authority.issue(&client("ada"), NOW, 30).unwrap();
        authority.revoke(&[], &[(&path, own.certificate.as_bytes())], NOW).unwrap().0
    };
    let (intermediate, _) = Authority::new("between", NOW, 30).unwrap();
    let own = revoked_by(&authority);
    write(dir.path(), "crl.pem", &format!("{own}{}", revoked_by(&intermediate)));
    let tls = Tls::open(TlsFiles::in_dir(dir.path(), "node"), None).unwrap();
    write(dir.path(), "crl.pem", &own);
    let gone = tls.reload(false).unwrap_err().to_string();
    assert!(gone.contains("the list of CN=between") && gone.contains("is gone"), "{gone}");

    let (next, ca) = Authority::new("the next CA", NOW, 30).unwrap();
    write(dir.path(), "ca.pem", &ca.certificate);
    put(dir.path(), "node", &next.issue(&node("n1"), NOW, 30).unwrap());
    #[allow(clippy::disallowed_methods, reason = "a test takes a list away")]
    std::fs::remove_file(dir.path().join("crl.pem")).unwrap();
    assert_eq!(tls.reload(false).unwrap(), Reloaded::Changed, "earlier certificates are rejected");
    let of_before = chain(&authority.issue(&client("bob"), NOW, 30).unwrap());
    assert!(tls.now().lets_in(&of_before, NOW).is_err());
}

#[test]
fn a_lists_number_counts_whole() {
    let listed = |number: &[u8]| {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.key_usages = vec![rcgen::KeyUsagePurpose::CrlSign];
        let issuer = rcgen::Issuer::new(params, key);
        let list = rcgen::CertificateRevocationListParams {
            this_update: rcgen::date_time_ymd(2026, 1, 1),
            next_update: rcgen::date_time_ymd(2027, 1, 1),
            crl_number: rcgen::SerialNumber::from_slice(number),
            issuing_distribution_point: None,
            revoked_certs: Vec::new(),
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        revoked_in(list.signed_by(&issuer).unwrap().der()).unwrap().number
    };
    assert_eq!(listed(&[7]), 7);
    assert_eq!(listed(&[1, 0, 0, 0, 0, 0, 0, 0, 2]), (1 << 64) + 2);
    assert_eq!(listed(&[0x7f; 20]), u128::MAX, "more than counts");
}
