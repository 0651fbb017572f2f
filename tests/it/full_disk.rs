//! A btrfs without a free block, where even overwriting old bytes needs room. The test mounts
//! an image: this takes root, `mkfs.btrfs` and a kernel with btrfs. If one of them is missing
//! the test says so; `log::tests::copy_on_write` tests the same on the simulated disk.

use crate::harness::binary::{EXE, run, serve};
use crate::harness::process::Process;
use duramen::testing::until;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, sleep};
use std::time::Duration;

const PARTITIONS: usize = 40;
const PRODUCERS: usize = 12;

/// A mounted file system, until this is dropped.
struct Btrfs {
    directory: tempfile::TempDir,
}

impl Btrfs {
    fn mounted() -> Option<Self> {
        let directory = tempfile::tempdir().unwrap();
        let image = directory.path().join("image");
        File::create(&image).unwrap().set_len(400 << 20).unwrap();
        let found = Self { directory };
        fs::create_dir(found.path()).unwrap();
        let mut make = Command::new("mkfs.btrfs");
        let mut mount = Command::new("mount");
        mount.args(["-o", "loop"]).arg(&image).arg(found.path());
        for command in [make.arg("-q").arg(&image), &mut mount] {
            let output = command.output();
            if !output.as_ref().is_ok_and(|output| output.status.success()) {
                crate::harness::skip::skip("btrfs", &format!("{command:?}: {output:?}"));
                return None;
            }
        }
        Some(found)
    }

    fn path(&self) -> PathBuf {
        self.directory.path().join("mounted")
    }

    /// Fills the file system, as another program would.
    fn fill(&self) {
        for (round, block_bytes) in [1 << 20, 64 << 10, 4 << 10, 4 << 10].into_iter().enumerate() {
            let path = self.path().join(format!("fill-{round}-{}", unique()));
            let Ok(mut file) = File::create(path) else { continue };
            while file.write_all(&vec![7; block_bytes]).is_ok() {}
            let _ = file.sync_all();
        }
    }

    fn make_room(&self) {
        for entry in fs::read_dir(self.path()).unwrap() {
            let path = entry.unwrap().path();
            if path.is_file() {
                fs::remove_file(path).unwrap();
            }
        }
    }
}

fn unique() -> u128 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_nanos()
}

impl Drop for Btrfs {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(self.path()).stderr(Stdio::null()).status();
    }
}

struct Node {
    process: Process,
    rpc: String,
}

impl Node {
    /// Reads the node's address from its log: a full disk has no room for `ports.json`.
    fn start(data_dir: &Path, log: &Path) -> Self {
        let mut process = Process::spawn(serve(data_dir, &[]).stderr(File::create(log).unwrap()));
        let rpc = process.until_logged(log, "ready")["rpc"].as_str().unwrap().to_owned();
        Self { process, rpc }
    }

    /// The first record of each partition.
    fn first_records(&self) -> Vec<String> {
        let read = |partition: usize| {
            let partition = partition.to_string();
            let output = run(
                &[
                    "consume",
                    "q",
                    "--partition",
                    &partition,
                    "-o",
                    "0",
                    "-n",
                    "1",
                    "--rpc-addr",
                    &self.rpc,
                ],
                b"",
            );
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            String::from_utf8(output.stdout).unwrap()
        };
        (0..PARTITIONS).map(read).collect()
    }
}

/// Appends a few lines at a time to one partition after another.
fn produce(rpc: &str, first: usize, is_over: &AtomicBool) {
    let lines = "a line as programs write it when they log what they have been doing\n".repeat(20);
    for partition in (first..PARTITIONS).step_by(PRODUCERS).cycle() {
        let mut command = Command::new(EXE);
        command
            .args(["produce", "q", "--partition", &partition.to_string(), "--rpc-addr", rpc])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let mut process = Process::spawn(&mut command);
        let mut stdin = process.stdin();
        for _ in 0..25 {
            if stdin.write_all(lines.as_bytes()).is_err() {
                break;
            }
            sleep(Duration::from_millis(20));
        }
        drop(stdin);
        process.output();
        if is_over.load(Ordering::Relaxed) {
            return;
        }
    }
}

#[test]
#[ignore = "writes for a fixed time: .ci/nightly runs it"]
fn a_node_outlives_a_full_btrfs_and_starts_on_it_for_reading() {
    let Some(disk) = Btrfs::mounted() else { return };
    let data_dir = disk.path().join("data");
    let log = disk.directory.path().join("log");
    let mut node = Node::start(&data_dir, &log);
    let partitions = PARTITIONS.to_string();
    let made = run(&["topic", "create", "q", "-p", &partitions, "--rpc-addr", &node.rpc], b"");
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let rpc = &node.rpc;
        let is_over = &is_over;
        for first in 0..PRODUCERS {
            scope.spawn(move || produce(rpc, first, is_over));
        }
        // Long enough for each partition to have records, and pages that were written back.
        sleep(Duration::from_secs(8));
        for _ in 0..4 {
            disk.fill();
            sleep(Duration::from_millis(500));
        }
        is_over.store(true, Ordering::Relaxed);
    });
    assert!(node.process.is_running(), "the full disk ended the process");
    let stored = node.first_records();
    assert!(stored.iter().all(|record| record.starts_with("a line")), "{stored:?}");

    drop(node); // kill -9
    disk.fill();
    let node = Node::start(&data_dir, &log);
    assert_eq!(node.first_records(), stored, "all can be read before there is room");
    disk.make_room();
    for partition in 0..PARTITIONS {
        let partition = partition.to_string();
        let to = ["produce", "q", "--partition", &partition, "--rpc-addr", &node.rpc];
        until(&format!("partition {partition} takes records again"), || {
            run(&to, b"after\n").status.success()
        });
    }
}
