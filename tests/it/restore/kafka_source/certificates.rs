//! Certificates and keys as the tools around Kafka create them.

use super::broker::Broker;
use super::{Migration, typed};
use duramen_backup::kafka::KafkaSecurityConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

fn openssl(directory: &Path, arguments: &str) {
    let output = Command::new("openssl").args(arguments.split(' ')).current_dir(directory).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{arguments}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Creates `ca.pem`, and for `key.pem` the certificates `good.pem`, `nameless.pem`, `sha1.pem` and `version1.pem`.
fn create_certificates(directory: &Path) {
    let new_key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    openssl(directory, &format!("req -x509 {new_key} -keyout ca.key -out ca.pem -subj /CN=ca"));
    openssl(directory, &format!("req -new {new_key} -keyout key.pem -out csr -subj /CN=127.0.0.1"));
    fs::write(directory.join("named.ext"), "subjectAltName=IP:127.0.0.1").unwrap();
    fs::write(directory.join("nameless.ext"), "extendedKeyUsage=serverAuth").unwrap();
    for flags in [
        "-out good.pem -extfile named.ext",
        "-out nameless.pem -extfile nameless.ext",
        "-out sha1.pem -extfile named.ext -sha1",
        "-out version1.pem",
    ] {
        openssl(
            directory,
            &format!("x509 -req -in csr -CA ca.pem -CAkey ca.key -set_serial 7 {flags}"),
        );
    }
}

/// Reads properties whose key store has these files, and returns the keys without an effect.
fn read_key_store(directory: &Path, files: &[&str], more: &str) -> Result<Vec<String>, String> {
    let store: Vec<_> = files.iter().map(|file| fs::read(directory.join(file)).unwrap()).collect();
    fs::write(directory.join("store"), store.concat()).unwrap();
    let at = directory.display();
    let properties = format!(
        "security.protocol=SSL\nssl.truststore.location={at}/ca.pem\nssl.keystore.location={at}/store\n{more}"
    );
    fs::write(directory.join("properties"), properties).unwrap();
    KafkaSecurityConfig::read(&directory.join("properties"))
        .map(|(_, unused)| unused)
        .map_err(|it| it.reason)
}

#[test]
fn a_broker_with_an_outdated_certificate_is_rejected_with_the_real_cause() {
    let directory = tempfile::tempdir().unwrap();
    let at = directory.path();
    create_certificates(at);
    let properties =
        format!("security.protocol=SSL\nssl.truststore.location={}/ca.pem", at.display());
    fs::write(at.join("properties"), properties).unwrap();
    let copy_from = |certificate: &str| {
        let key = PrivateKeyDer::from_pem_file(at.join("key.pem")).unwrap();
        let key = rustls::crypto::ring::sign::any_supported_type(&key).unwrap();
        let chain = vec![CertificateDer::from_pem_file(at.join(certificate)).unwrap()];
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key))));
        let broker = Broker::start(Some(Arc::new(config)));
        let migration = Migration { broker, directory: tempfile::tempdir().unwrap() };
        typed(&migration.copy(&format!("--command-config {}/properties", at.display())))
    };
    assert_eq!(copy_from("good.pem").0, 0);
    for (certificate, cause) in [
        ("version1.pem", "version 1"),
        ("nameless.pem", "no subjectAltName"),
        ("sha1.pem", "SHA-1"),
    ] {
        let (code, output) = copy_from(certificate);
        assert!(code == 78 && output.contains(cause), "{certificate}: {output}");
        assert!(output.contains("subjectAltName=") && !output.contains("clientAuth"), "{output}");
    }
}

#[test]
fn a_key_store_may_have_an_encrypted_key_or_a_certificate_of_version_1() {
    let directory = tempfile::tempdir().unwrap();
    let at = directory.path();
    create_certificates(at);
    assert_eq!(read_key_store(at, &["key.pem", "version1.pem"], ""), Ok(Vec::new()));
    read_key_store(at, &["ca.key", "good.pem"], "").unwrap_err();
    // The password is longer than a block of SHA-1.
    let password = "s3cret".repeat(7);
    for scheme in ["-v2 aes256", "-v2 des3 -v2prf hmacWithSHA1", "-v1 PBE-SHA1-3DES"] {
        openssl(
            at,
            &format!("pkcs8 -topk8 {scheme} -in key.pem -out locked -passout pass:{password}"),
        );
        let read = |more: &str| read_key_store(at, &["good.pem", "locked"], more);
        assert_eq!(read(&format!("ssl.key.password={password}")), Ok(Vec::new()), "{scheme}");
        assert!(read("ssl.key.password=wrong").unwrap_err().contains("does not decrypt"));
        assert!(read("").unwrap_err().contains("give its password in ssl.key.password"));
    }
}

#[test]
fn the_advice_for_a_jks_key_store_begins_with_keytool() {
    let directory = tempfile::tempdir().unwrap();
    let at = directory.path();
    create_certificates(at);
    fs::write(at.join("jks"), [0xfe, 0xed, 0xfe, 0xed, 0, 0, 0, 2]).unwrap();
    assert!(read_key_store(at, &["jks"], "").unwrap_err().contains("`keytool -importkeystore"));
}
