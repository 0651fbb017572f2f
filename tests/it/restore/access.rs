//! The new node is closed to strangers if the old one was, or may have been.

use super::*;
use crate::access::Issuer;
use crate::harness::binary::{Binary, http, serve};
use duramen::testing::until;

/// Runs `restore` or `recover`. Returns what it printed, and whether the new node denies from its first moment.
fn built(command: &str, new: &Path) -> (String, bool) {
    let (code, text) = typed(&format!("{command} --data-dir {}", new.display()));
    assert_eq!(code, 0, "{text}");
    (text, new.join("ACCESS").exists())
}

#[test]
fn access_control_is_on_from_the_first_start_whether_a_command_or_a_setting_had_turned_it_on() {
    for is_by_setting in [false, true] {
        let issuer = Issuer::new();
        let root = tempfile::tempdir().unwrap();
        let trusted = issuer.trusted();
        let mut old = Cluster::start_with(1, move |settings| {
            trusted(settings);
            settings.access.enabled = is_by_setting;
        });
        let backups = root.path().join("backups");
        let data = old.node(1).data_dir().to_owned();
        old.until("it knows its policy", |it| it.node(1).cluster().gate.waits_for().is_none());
        if !is_by_setting {
            issuer.enforce(old.node(1).rpc_addr(), "");
        }
        let token = issuer.token("root");
        ask(old.node(1), &format!("backup create {} --token {token}", backups.display()));
        old.stop_node(1);
        for command in
            [format!("restore {}", backups.display()), format!("recover {} --yes", data.display())]
        {
            let new = cluster_from(|new| {
                let (text, is_closed) = built(&command, new);
                assert!(is_closed && !text.contains("warning"), "{command}: {text}");
                assert_eq!(text.contains("access control is on"), is_by_setting, "{text}");
            });
            until("a stranger is rejected for good", || {
                let status = http(&new.node(1).http_addr().to_string(), "GET", "/metrics", "").0;
                assert_ne!(status, 200, "{command}");
                status == 401
            });
        }
    }
}

#[test]
fn an_older_backup_with_users_or_rules_gives_a_closed_node_unless_told_otherwise() {
    let older = unpacked("backup-1.tar.gz");
    let root = tempfile::tempdir().unwrap();
    let (text, is_closed) =
        built(&format!("restore {}", older.path().display()), &root.path().join("a"));
    assert!(is_closed && text.contains("may have enforced a policy"), "{text}");
    let command = format!("restore {} --no-access-control", older.path().display());
    assert!(!built(&command, &root.path().join("open")).1);
    let open = Cluster::start(1);
    let backups = root.path().join("backups");
    ask(open.node(1), "acl add alice log consume");
    ask(open.node(1), &format!("backup create {}", backups.display()));
    let (text, is_closed) =
        built(&format!("restore {}", backups.display()), &root.path().join("b"));
    assert!(!is_closed && !text.contains("warning") && !text.contains("note"), "{text}");
}

#[test]
fn a_cluster_with_policy_files_comes_back_closed_until_it_has_files_or_is_opened() {
    const MODEL: &str = "[request_definition]\nr = sub, obj, act\n[policy_definition]\n\
        p = sub, obj, act\n[policy_effect]\ne = some(where (p.eft == allow))\n[matchers]\n\
        m = r.sub == p.sub && r.obj == p.obj && r.act == p.act\n";
    let issuer = Issuer::new();
    let root = tempfile::tempdir().unwrap();
    let path = |name: &str| root.path().join(name).display().to_string();
    std::fs::write(path("model.conf"), MODEL).unwrap();
    std::fs::write(path("policy.csv"), "p, ada, *, consume\n").unwrap();
    let start = |name: &str, has_files: bool| {
        let directory = root.path().join(name);
        let mut command = serve(&directory, &[]);
        command.env("DURAMEN_ACCESS_TOKEN_KEYS_FILE", issuer.keys_file());
        command.env("DURAMEN_ACCESS_ADMINS", "root");
        if has_files {
            command.env("DURAMEN_ACCESS_MODEL_FILE", path("model.conf"));
            command.env("DURAMEN_ACCESS_POLICY_FILE", path("policy.csv"));
        }
        Binary::start_unsettled_as(&directory, &mut command)
    };
    let as_user = |node: &Binary, user: &str, line: &str| {
        typed(&format!("{line} --addr {} --token {}", node.rpc, issuer.token(user))).0
    };
    let old = start("old", true);
    until("the backup is made", || {
        as_user(&old, "root", &format!("backup create {}", path("backups"))) == 0
    });
    assert!(old.stop("TERM").success());
    for (name, command) in [
        ("restored", format!("restore {}", path("backups"))),
        ("recovered", format!("recover {} --yes", path("old"))),
    ] {
        assert!(built(&command, &root.path().join(name)).1, "{command}");
        let node = start(name, true);
        until("the files admit ada", || as_user(&node, "ada", "consume log") == 0);
        assert!(node.stop("TERM").success());
        let node = start(name, false);
        until("a stranger is rejected for good", || {
            let status = node.http("GET", "/v1/topics/log/records", "").0;
            assert_ne!(status, 200, "{command}");
            status == 401
        });
        assert_eq!(as_user(&node, "root", "acl off"), 0);
        until("it is open", || node.http("GET", "/v1/topics/log/records", "").0 == 200);
    }
}
