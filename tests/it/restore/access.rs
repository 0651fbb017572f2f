//! The new node is closed to strangers if the old one was, or the command says that it is not.

use super::*;
use crate::access::Issuer;
use crate::harness::binary::http;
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
fn only_an_older_backup_with_users_or_rules_warns_that_the_node_will_be_open() {
    let older = unpacked("backup-1.tar.gz");
    let root = tempfile::tempdir().unwrap();
    let (text, is_closed) =
        built(&format!("restore {}", older.path().display()), &root.path().join("a"));
    assert!(!is_closed && text.contains("warning: the new node will be open"), "{text}");
    let open = Cluster::start(1);
    let backups = root.path().join("backups");
    ask(open.node(1), "acl add alice log consume");
    ask(open.node(1), &format!("backup create {}", backups.display()));
    let (text, is_closed) =
        built(&format!("restore {}", backups.display()), &root.path().join("b"));
    assert!(!is_closed && !text.contains("warning") && !text.contains("note"), "{text}");
}
