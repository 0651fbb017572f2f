//! A node does not start on files that another user has left. The tests change users, which takes root.

use crate::harness::binary::{Binary, EXE, run, serve};
use crate::harness::skip::skip;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

const NOBODY: u32 = 65534;

#[test]
fn a_node_names_the_owner_of_a_file_that_it_cannot_write() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data");
    Binary::start(&data_dir).stop("TERM");
    // The other user may have no access to the build directory.
    let program = directory.path().join("duramen");
    assert!(Command::new("cp").arg(EXE).arg(&program).status().unwrap().success());
    let give_to_nobody = || {
        let mut chown = Command::new("chown");
        chown.args(["-R", &NOBODY.to_string()]).arg(directory.path()).status().unwrap().success()
    };
    if !give_to_nobody() {
        return skip("ownership", "the permission to change a file's owner");
    }
    let as_nobody = || {
        let mut command = Command::new(&program);
        command.args(serve(&data_dir, &[]).get_args()).uid(NOBODY).gid(NOBODY);
        command.current_dir(directory.path()).env("HOME", directory.path());
        command
    };
    std::os::unix::fs::chown(data_dir.join("partitions/log/0/vote"), Some(0), None).unwrap();
    for flags in [&["--dry-run"][..], &[]] {
        let output = as_nobody().args(flags).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success(), "{error}");
        for part in ["log/0/vote", "owned by user 0", "chown -R 65534"] {
            assert!(error.contains(part), "{error}");
        }
    }
    assert!(give_to_nobody());
    Binary::start_as(&data_dir, as_nobody().stderr(Stdio::null()));
}

#[test]
fn a_restore_by_root_belongs_to_the_owner_of_the_directory() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    std::fs::create_dir(path("restored")).unwrap();
    if std::os::unix::fs::chown(path("restored"), Some(NOBODY), Some(NOBODY)).is_err() {
        return skip("ownership", "the permission to change a file's owner");
    }
    let node = Binary::start(&directory.path().join("data"));
    let succeeds = |arguments: &[&str]| {
        let output = run(arguments, b"");
        assert!(output.status.success(), "{output:?}");
    };
    succeeds(&["produce", "log", "one", "--addr", &node.rpc]);
    succeeds(&["backup", "create", &path("backups"), "--addr", &node.rpc]);
    succeeds(&["restore", &path("backups"), "--data-dir", &path("restored")]);
    let found =
        Command::new("find").arg(path("restored")).args(["-user", "root"]).output().unwrap();
    assert!(found.status.success() && found.stdout.is_empty(), "{found:?}");
}
