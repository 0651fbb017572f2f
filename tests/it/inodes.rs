//! A file system without free inodes counts as full. The test mounts a tmpfs, which takes root.

use crate::harness::binary::{Binary, run};
use crate::harness::skip::skip;
use duramen::testing::until;
use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

struct UnmountOnDrop<'a>(&'a Path);

impl Drop for UnmountOnDrop<'_> {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.0).status();
    }
}

#[test]
fn a_node_without_inodes_is_unhealthy_until_some_are_freed() {
    let disk = tempfile::tempdir().unwrap();
    let options = ["-t", "tmpfs", "-o", "size=256m,nr_inodes=500", "tmpfs"];
    let mounted = Command::new("mount").args(options).arg(disk.path()).output();
    if !mounted.as_ref().is_ok_and(|output| output.status.success()) {
        return skip("inodes", &format!("mount: {mounted:?}"));
    }
    let _mounted = UnmountOnDrop(disk.path());
    let node = Binary::start(&disk.path().join("data"));
    let command = |words: &[&str]| run(&[words, &["--addr", &node.rpc]].concat(), b"");
    let is_healthy = || command(&["cluster", "health"]).status.success();
    until("health passes", is_healthy);

    let other = disk.path().join("other");
    fs::create_dir(&other).unwrap();
    assert!((0..500).any(|number| File::create(other.join(number.to_string())).is_err()));
    until("health fails", || !is_healthy());
    until("explain names the inodes", || {
        let output = command(&["explain", "node"]).stdout;
        String::from_utf8_lossy(&output).contains("its file system is out of inodes")
    });

    fs::remove_dir_all(&other).unwrap();
    until("health passes again", is_healthy);
    until("a record is stored", || command(&["produce", "log", "x"]).status.success());
}
