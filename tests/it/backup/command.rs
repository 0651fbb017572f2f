// `duramen backup` as scripts use it: permissions, the audit log, the metric, output and exit codes.

use super::append;
use crate::access::Issuer;
use crate::harness::binary::{http_with, run};
use duramen::testing::{Cluster, until};
use serde_json::Value;
use std::fs;

pub(super) fn backup(arguments: &[&str]) -> (Option<i32>, Value, String) {
    let output = run(&[&["backup"], arguments].concat(), b"");
    let json = serde_json::from_slice(&output.stdout).unwrap_or_default();
    (output.status.code(), json, String::from_utf8(output.stderr).unwrap())
}

#[test]
fn the_commands_need_permission_leave_a_trace_and_name_what_is_damaged() {
    let issuer = Issuer::new();
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start_with(1, issuer.trusted());
    append(&cluster, "log", &["a"]);
    let policy = "p, keeper, _backups, admin\np, keeper, *, consume\np, keeper, *, observe\n\
                  p, partial, *, admin\np, partial, other, consume\np, reader, *, consume";
    issuer.enforce(cluster.node(1).rpc_addr(), policy);
    let mut keeper = issuer.client(cluster.node(1).rpc_addr(), "keeper").admin();
    let acls = duramen::testing::block_on(keeper.get_access(Default::default()));
    assert_eq!(crate::access::code(&acls), Some(tonic::Code::PermissionDenied));
    let url = directory.path().to_str().unwrap();
    let address = cluster.node(1).rpc_addr().to_string();
    let create = |who| {
        backup(&["create", url, "--keep=1", "--addr", &address, "--token", &issuer.token(who)])
    };
    assert_eq!(["partial", "reader"].map(|who| create(who).0), [Some(77); 2]);
    assert_eq!(backup(&["verify", url]).0, Some(64), "there is none");
    let first = create("keeper").1;
    let (code, second, errors) = create("keeper");
    assert_eq!(
        (code, &second["pruned"]["deleted"][0]),
        (Some(0), &first["backup"]["name"]),
        "{errors}"
    );
    assert_eq!(backup(&["list", url]).1["backups"], Value::from(vec![second["backup"].clone()]));
    let name = second["backup"]["name"].as_str().unwrap();
    let audit = cluster.node(1).data_dir().join("audit/current.jsonl");
    until("it is audited", || fs::read_to_string(&audit).is_ok_and(|text| text.contains(name)));

    cluster.stop_node(1);
    assert_eq!(create("keeper").0, Some(69));
    cluster.restart(1);
    let http = cluster.node(1).http_addr().to_string();
    let token = issuer.token("root");
    until("the age outlasts a restart", || {
        let (_, text) =
            http_with(&http, "GET", "/metrics", &format!("authorization: Bearer {token}\r\n"), "");
        text.contains("\nduramen_backup_age_seconds ") && text.contains("\nduramen_backup_holds 0")
    });

    assert_eq!(backup(&["verify", url]).0, Some(0));
    let shared = directory.path().join("data").join(first["backup"]["name"].as_str().unwrap());
    let file = fs::read_dir(shared).unwrap().next().unwrap().unwrap();
    let mut bytes = fs::read(file.path()).unwrap();
    bytes[70] ^= 1;
    fs::write(file.path(), bytes).unwrap();
    let (code, _, errors) = backup(&["verify", url, name]);
    assert!(code == Some(74) && errors.contains(file.file_name().to_str().unwrap()), "{errors}");
    assert_eq!(backup(&["verify", url, "--quick"]).0, Some(0));
    let address = cluster.node(1).rpc_addr().to_string();
    let token = issuer.token("keeper");
    let (code, _, errors) =
        backup(&["create", url, "--full", "--addr", &address, "--token", &token]);
    assert_eq!((code, backup(&["verify", url]).0), (Some(0), Some(0)), "{errors}");
    assert_eq!(backup(&["delete", url, "../data"]).0, Some(64));
    assert_eq!(backup(&["delete", url, name]).0, Some(0));
    assert!(!file.path().exists());
}

#[test]
fn a_directory_without_backups_is_rejected_on_request() {
    let cluster = Cluster::start(1);
    let mount_point = tempfile::tempdir().unwrap();
    let directory = mount_point.path().join("backups");
    let address = cluster.node(1).rpc_addr().to_string();
    let plain = vec!["create", directory.to_str().unwrap(), "--addr", address.as_str()];
    let strict = [plain.clone(), vec!["--require-existing"]].concat();
    assert_eq!(backup(&strict).0, Some(74));
    assert!(!directory.exists());
    assert_eq!(backup(&plain).0, Some(0));
    let (code, _, errors) = backup(&strict);
    assert!(code == Some(0) && !errors.contains("mounted"), "{errors}");
}

#[test]
fn a_backup_is_no_faster_than_its_rate_limit() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1);
    append(&cluster, "log", &[&"x".repeat(210 << 10)]);
    let url = directory.path().to_str().unwrap();
    let address = cluster.node(1).rpc_addr().to_string();
    let started_at = tokio::time::Instant::now();
    let (code, _, errors) = backup(&["create", url, "--rate-limit=100KiB", "--addr", &address]);
    assert_eq!(code, Some(0), "{errors}");
    assert!(started_at.elapsed().as_secs() >= 2);
}
