// A dry run ends as the real start would, with the same error and exit code, and creates
// nothing. The tests try each fault with both.

use crate::harness::binary::{Binary, run, serve};
use std::fs;
use std::path::Path;
use std::process::Output;

fn stderr_of(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// The error message, without the log lines before it.
fn failure(output: &Output) -> String {
    let stderr = stderr_of(output);
    let at = stderr.lines().position(|line| line.starts_with("error: "));
    let at = at.unwrap_or_else(|| panic!("no failure: {stderr}"));
    stderr.lines().skip(at).collect::<Vec<_>>().join("\n")
}

fn dry_run(data: &Path, flags: &[&str]) -> Output {
    serve(data, flags).arg("--dry-run").output().unwrap()
}

/// Asserts that a dry run and a start fail alike; returns the error message.
fn both_refuse(data: &Path, flags: &[&str], code: i32) -> String {
    let dry = dry_run(data, flags);
    assert!(!data.exists(), "{flags:?}: a dry run made something");
    let start = serve(data, flags).output().unwrap();
    assert_eq!(failure(&dry), failure(&start), "{flags:?}");
    assert_eq!((dry.status.code(), start.status.code()), (Some(code), Some(code)), "{flags:?}");
    fs::remove_dir_all(data).ok();
    failure(&dry)
}

#[test]
fn certificates_keys_and_lists_that_a_start_would_refuse_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let tls = path("tls");
    let data = directory.path().join("data");
    let made = run(&["tls", "init", "--dir", &tls, "--node-name", "n1"], b"");
    assert!(made.status.success(), "{}", stderr_of(&made));
    let sound = dry_run(&data, &["--tls-dir", &tls, "--node-name", "n1"]);
    assert!(sound.status.success() && stderr_of(&sound).contains("a node can start"), "{sound:?}");
    assert!(!stderr_of(&sound).contains("will not talk"), "{}", stderr_of(&sound));
    // A dry run succeeds, but prints the warning of a start.
    let other = dry_run(&data, &["--tls-dir", &tls, "--node-name", "n2"]);
    assert!(other.status.success() && stderr_of(&other).contains("will not talk"), "{other:?}");

    let nowhere = path("nowhere");
    let refused = both_refuse(&data, &["--tls-dir", &nowhere], 78);
    assert!(refused.contains("nowhere/ca.pem"), "{refused}");
    let other_key = ["--tls-dir", &tls, "--server-tls-cert-file", &format!("{tls}/node.pem")];
    let of_client = format!("{tls}/client-key.pem");
    let other_key = [&other_key[..], &["--server-tls-key-file", &of_client]].concat();
    let refused = both_refuse(&data, &other_key, 78);
    assert!(refused.contains("client-key.pem"), "{refused}");
    let no_peer = format!("{tls}/other-ca.pem");
    let refused = both_refuse(&data, &["--tls-dir", &tls, "--peer-tls-ca-file", &no_peer], 78);
    assert!(refused.contains("other-ca.pem"), "{refused}");
    let refused = both_refuse(&data, &["--gossip-key-file", &nowhere], 64);
    assert!(refused.contains("the gossip key"), "{refused}");
    fs::write(format!("{tls}/crl.pem"), "no list").unwrap();
    let refused = both_refuse(&data, &["--tls-dir", &tls], 78);
    assert!(refused.contains("crl.pem"), "{refused}");
}

#[test]
fn a_service_does_not_start_empty_if_its_settings_name_moved_data() {
    let directory = tempfile::tempdir().unwrap();
    let [state, moved, config] =
        ["state", "moved", "node.toml"].map(|it| directory.path().join(it));
    fs::write(&config, format!("data_dir = '{}'\n", moved.display())).unwrap();
    let flags = ["--config", config.to_str().unwrap()];
    let as_service = |more: &[&str]| {
        serve(&state, &flags).args(more).env("STATE_DIRECTORY", &state).output().unwrap()
    };
    assert!(as_service(&["--dry-run"]).status.success(), "neither directory has data");

    drop(Binary::start(&moved));
    for more in [&["--dry-run"][..], &[]] {
        let refused = as_service(more);
        assert_eq!(refused.status.code(), Some(78));
        assert!(failure(&refused).contains("moved has a node's data"), "{refused:?}");
    }
    assert!(dry_run(&state, &flags).status.success(), "outside systemd, the flag wins");

    drop(Binary::start(&state));
    assert!(as_service(&["--dry-run"]).status.success(), "a service with data keeps starting");
}

#[test]
fn files_that_a_node_would_start_without_and_deny_are_a_failure() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let data = directory.path().join("data");
    let model = path("model.conf");
    let policy = path("policy.csv");
    let keys = path("keys.json");
    for (flags, missing) in [
        (&["--acl-model-file", &model, "--acl-policy-file", &policy][..], "model.conf"),
        (&["--token-keys-file", &keys], "keys.json"),
    ] {
        let dry = dry_run(&data, flags);
        assert_eq!(dry.status.code(), Some(78), "{}", stderr_of(&dry));
        let refused = failure(&dry);
        assert!(refused.contains("a node would start") && refused.contains(missing), "{refused}");
    }
    let made = run(&["token", "keys", "--new", &path("secret.json")], b"");
    assert!(made.status.success(), "{}", stderr_of(&made));
    fs::write(&keys, run(&["token", "keys", "--public", &path("secret.json")], b"").stdout)
        .unwrap();
    let dry = dry_run(&data, &["--token-keys-file", &keys]);
    assert!(dry.status.success(), "{}", stderr_of(&dry));
    assert!(!data.exists());
}

#[test]
fn a_certificate_without_the_advertised_host_is_reported() {
    const WARNING: &str = "its certificate lacks its advertised host";
    let directory = tempfile::tempdir().unwrap();
    let tls = directory.path().join("tls").display().to_string();
    let data = directory.path().join("data");
    let made = run(&["tls", "init", "--dir", &tls, "--node-name", "n1"], b"");
    assert!(made.status.success(), "{}", stderr_of(&made));
    let flags = |address: &'static str| {
        ["--tls-dir", tls.as_str(), "--node-name", "n1", "--peer-addr", address]
    };
    let check_member =
        |address| dry_run(&data, &[&flags(address)[..], &["--join", "127.0.0.1:1"]].concat());

    let valid = check_member("127.0.0.1:1");
    assert!(valid.status.success() && !stderr_of(&valid).contains(WARNING), "{valid:?}");
    let invalid = check_member("127.0.0.9:1");
    assert_eq!(invalid.status.code(), Some(78), "{invalid:?}");
    assert!(failure(&invalid).contains("is not for 127.0.0.9"), "{invalid:?}");

    // A single node only gets a warning, and still starts.
    let single = flags("127.0.0.9:1");
    let checked = dry_run(&data, &single);
    assert!(checked.status.success() && stderr_of(&checked).contains(WARNING), "{checked:?}");
    let log = directory.path().join("log");
    let _node = Binary::start_logging_to(&data, &single, fs::File::create(&log).unwrap());
    duramen::testing::until("the node warns", || {
        fs::read_to_string(&log).unwrap().contains(WARNING)
    });
}

#[test]
fn the_first_node_of_a_cluster_needs_a_certificate_with_its_name() {
    let mut cluster = duramen::testing::Cluster::start(2);
    let members = cluster.node(1).data_dir().join("members.json");
    duramen::testing::until("the second member is saved", || {
        fs::read_to_string(&members).is_ok_and(|text| text.contains("\"2\":"))
    });
    cluster.crash(1);
    let first = cluster.stopped(1);
    let pki = crate::tls::Pki::new();
    for (name, code) in [("n1", 0), ("other", 78)] {
        let tls = pki.node(name).display().to_string();
        let output = dry_run(first.data_dir(), &["--tls-dir", &tls, "--node-name", "n1"]);
        assert_eq!(output.status.code(), Some(code), "{}", stderr_of(&output));
    }
}
