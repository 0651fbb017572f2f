// The commands against buckets as people protect them: each says what is in its way.

use super::append;
use crate::harness::binary::EXE;
use crate::harness::bucket::{Bucket, Fault};
use duramen::testing::Cluster;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};
use rustls::pki_types::PrivateKeyDer;
use std::process::Command;
use std::sync::Arc;

/// The exit code, and all that was printed.
fn typed(bucket: &Bucket, line: &str) -> (i32, String) {
    let mut command = Command::new(EXE);
    command.args(line.split_whitespace()).args(["--store-endpoint", &bucket.endpoint]);
    command.envs([("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "key")]);
    let output = command.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text.split_whitespace().collect::<Vec<_>>().join(" "))
}

#[track_caller]
fn ends(bucket: &Bucket, line: &str, code: i32, words: &str) {
    let (found, text) = typed(bucket, line);
    assert!(found == code && text.contains(words) && !text.contains("the keys"), "{found}: {text}");
}

#[test]
fn a_bucket_with_object_lock_versions_and_an_archive_gets_whole_backups() {
    let cluster = Cluster::start(1);
    let bucket = Bucket::start();
    append(&cluster, "log", &["a"]);
    let create = format!("backup create s3://b/p --keep 1 --addr {}", cluster.node(1).rpc_addr());
    let mut is_first = true;
    bucket.disturb(move |request| match request.method == "PUT" {
        true if !request.has_checksum => Some(Fault::Reject(400, "InvalidRequest")),
        true if std::mem::take(&mut is_first) => Some(Fault::Reject(503, "SlowDown")),
        _ => None,
    });
    ends(&bucket, &create, 0, "SlowDown; trying again for up to 300 s");
    ends(&bucket, &create, 0, "the bucket keeps versions");

    let archived = bucket.keys("p/data/");
    bucket.disturb(move |request| {
        let is_archived = request.method == "GET" && archived.contains(&request.key);
        is_archived.then_some(Fault::Reject(403, "InvalidObjectState"))
    });
    let new = tempfile::tempdir().unwrap();
    let restore = format!("restore s3://b/p --data-dir {}", new.path().display());
    for line in ["backup verify s3://b/p --quick", "backup verify s3://b/p", &restore] {
        ends(&bucket, line, 74, "a lifecycle rule has archived the object");
    }
    ends(&bucket, &create, 0, "is copied again in full");
    ends(&bucket, &restore, 0, "holds the first node");

    for (fault, code, words) in
        [((301, "PermanentRedirect"), 78, "region"), ((403, "RequestTimeTooSkewed"), 77, "clock")]
    {
        bucket.disturb(move |_| Some(Fault::Reject(fault.0, fault.1)));
        ends(&bucket, "backup list s3://b/p", code, words);
    }
}

#[test]
fn keys_that_may_list_only_the_prefix_are_enough() {
    let cluster = Cluster::start(1);
    let bucket = Bucket::start();
    append(&cluster, "log", &["a"]);
    let create =
        format!("backup create s3://b/p --keep 1 --full --addr {}", cluster.node(1).rpc_addr());
    ends(&bucket, &create, 0, "added_bytes");
    // Amazon then denies the request for a missing object.
    let old = bucket.keys("p/backups/").remove(0).replace("p/backups/", "");
    let mut is_deleted = false;
    bucket.disturb(move |request| {
        is_deleted |= request.method == "DELETE" && request.key == format!("p/backups/{old}");
        let is_denied = is_deleted && request.method == "GET" && request.key.contains(&old);
        is_denied.then_some(Fault::Reject(403, "AccessDenied"))
    });
    ends(&bucket, &create, 0, "pruned");
}

#[test]
fn a_self_signed_certificate_is_trusted_if_it_is_named_and_fits() {
    let directory = tempfile::tempdir().unwrap();
    // As `openssl req -x509` makes it. Returns the flag that names it.
    let serve = |file: &str, name: &str, until_year| {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = date_time_ymd(until_year, 1, 1);
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap();
        let file = directory.path().join(file);
        std::fs::write(&file, certificate.pem()).unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let tls = rustls::ServerConfig::builder_with_provider(provider);
        let tls = tls.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let tls = tls.with_single_cert(vec![certificate.der().clone()], key).unwrap();
        let line = format!("backup list s3://b/p --store-ca-file {}", file.display());
        (Bucket::start_with(Some(Arc::new(tls))), line)
    };
    let (right, trusting_it) = serve("right", "127.0.0.1", 3000);
    ends(&right, &trusting_it, 0, "backups");
    ends(&serve("other", "127.0.0.1", 3000).0, &trusting_it, 78, "self-signed, and not trusted");
    for (name, year, words) in
        [("localhost", 3000, "another name"), ("127.0.0.1", 2001, "not valid now")]
    {
        let (wrong, line) = serve("wrong", name, year);
        ends(&wrong, &line, 78, words);
    }
}
