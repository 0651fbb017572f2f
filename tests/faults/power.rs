//! Power cuts of one node with many busy partitions, on a real file system. It is shut down without writing anything
//! more, and mounted again: unsynced writes are lost. `POWER_CUT_FILE_SYSTEM` chooses `ext4` or `xfs`.

use crate::cluster::{Cluster, Net, mounts_missing, run};
use crate::load::Load;
use crate::read::linearizable_end;
use crate::stage::{Stage, TOPIC};
use duramen::testing::{Chance, block_on, until};
use duramen_client::Client;
use futures_util::future::join_all;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

const PARTITIONS: u32 = 100;
/// The smallest journal, so that its files are soon reused, and small segments, so that they roll.
const SETTINGS: &str = "[log]\njournal_bytes = \"1MiB\"\nsegment_bytes_max = \"256KiB\"\n\
    batch_bytes_max = \"128KiB\"\nrecord_bytes_max = \"64KiB\"\n";
const REPLAYED: &str = "duramen_journal_replayed_entries_total";
const REUSED: &str = "duramen_journal_reused_files_total";
/// One of this many cuts waits until a file of the journal was reused.
const REUSE_EVERY: u32 = 4;
/// One of this many cuts follows a checkpoint. The others come before the node's first round of housekeeping.
const CHECKPOINT_EVERY: u32 = 5;
/// So many more cuts are made while none has needed the journal. On a busy machine all logs may have just synced.
const EXTRA_CUTS_MAX: u32 = 20;
/// `EXT4_IOC_SHUTDOWN` with `EXT4_GOING_FLAGS_NOLOGFLUSH`, which ext4 took over from XFS.
/// On a plain directory it would hit the machine's own disk.
const SHUT_DOWN: &str = "import fcntl, os, struct, sys
if not os.path.ismount(sys.argv[1]): sys.exit('nothing is mounted there')
fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x8004587d, struct.pack('I', 2))";

/// Why the power of a file system cannot be cut here; `None` where it can.
pub fn missing() -> Option<String> {
    mounts_missing().or_else(|| {
        let mkfs = FileSystem::chosen().mkfs;
        let works = run(&format!(
            "{{ command -v {mkfs} && command -v python3 && losetup -f; }} >/dev/null"
        ));
        (!works).then(|| format!("it needs {mkfs}, python3 and a free loop device"))
    })
}

/// Returns what is wrong.
pub fn play(directory: &Path, count: u32, seed: u64) -> Vec<String> {
    let disk = Disk::create(directory);
    let settings = directory.join("settings.toml");
    std::fs::write(&settings, SETTINGS).expect("a configuration file");
    let flags = ["--config", settings.to_str().expect("a path in UTF-8")];
    let mut cluster = Cluster::new(directory, 1, Net::Loopback, &flags);
    cluster.start();
    let mut stage = Stage { cluster, load: None, partitions: PARTITIONS };
    stage.until_whole();
    stage.admin(&["topic", "create", TOPIC, "--partitions", &PARTITIONS.to_string()]);
    stage.until_whole();
    stage.load =
        Some(Load::start(&stage.cluster.addresses(), TOPIC, PARTITIONS, PARTITIONS, false));
    stage.until_acknowledged("before the first cut");
    let mut chance = Chance::new(seed);
    let begun = Instant::now();
    let mut replayed = 0;
    let mut reused = 0;
    let mut number: u32 = 0;
    while number < count || replayed == 0 && number < count + EXTRA_CUTS_MAX {
        if number.is_multiple_of(REUSE_EVERY) {
            stage.until("a file of the journal is reused", |stage| counter(stage, REUSED) > 0);
        }
        stage.wait(Duration::from_millis(chance.below(500)));
        reused += counter(&stage, REUSED);
        // The cut may come while the node records the new replica. A busy node may not answer in time.
        let _created = stage.ask(&["topic", "create", &format!("late-{number}")]);
        if (number + 1).is_multiple_of(CHECKPOINT_EVERY) {
            let before = disk.checkpoints();
            stage.until("a partition writes a checkpoint", |_| disk.checkpoints() != before);
        }
        disk.cut(&mut stage.cluster);
        let acknowledged = stage.load.as_ref().expect("under load").offsets();
        stage.cluster.start_node(0);
        let started = Instant::now();
        let lost = lost(&mut stage, &acknowledged);
        if !lost.is_empty() {
            stage.load.take().expect("under load").abandon();
            return lost;
        }
        replayed += counter(&stage, REPLAYED);
        let readable = started.elapsed();
        stage.until_acknowledged("after the power came back");
        if crate::is_verbose() {
            let all = begun.elapsed();
            let written = started.elapsed();
            println!("  {all:.2?}: read after {readable:.2?}, written after {written:.2?}");
        }
        number += 1;
    }
    let lasted = begun.elapsed();
    stage.until_whole();
    let (ledger, mut wrong) = stage.judge();
    println!(
        "  {number} cuts in {lasted:.1?}: {} records acknowledged, {replayed} entries replayed from \
         the journal, {reused} of its files reused",
        ledger.acked.len()
    );
    if replayed == 0 || reused == 0 {
        wrong.push("no verdict: nothing was replayed from the journal, or no file reused".into());
    }
    wrong
}

/// The partitions that end before these offsets. Producers may never get on there, so this cannot wait for the end.
fn lost(stage: &mut Stage, acknowledged: &[u64]) -> Vec<String> {
    let address = stage.cluster.nodes[0].rpc.clone();
    let mut ends = vec![None::<u64>; acknowledged.len()];
    let is_refused = |stage: &Stage| stage.cluster.last_lines(0, 5).contains(".journal is damaged");
    stage.until("every partition can be read", |stage| {
        block_on(async {
            let Ok(client) = Client::connect(&address, crate::client_options()).await else {
                return;
            };
            // All at once: each read waits behind the load.
            let unread = (0..PARTITIONS).zip(&mut ends).filter(|(_, end)| end.is_none());
            let reads = unread.map(|(partition, end)| {
                let mut client = client.clone();
                async move { *end = linearizable_end(&mut client, TOPIC, partition).await }
            });
            join_all(reads).await;
        });
        ends.iter().all(Option::is_some) || is_refused(stage)
    });
    if is_refused(stage) {
        return vec!["lost: the node does not start, because its journal lacks records".into()];
    }
    let short =
        ends.iter().flatten().zip(acknowledged).enumerate().filter(|(_, (end, due))| end < due);
    let texts = short.map(|(partition, (end, due))| {
        format!("lost: partition {partition} ends at {end}, and was acknowledged up to {due}")
    });
    texts.collect()
}

/// A counter of the running process; 0 while it is not listed.
fn counter(stage: &Stage, name: &str) -> u64 {
    let mut stream = TcpStream::connect(&stage.cluster.nodes[0].http).expect("the node runs");
    stream.write_all(b"GET /metrics HTTP/1.0\r\nhost: localhost\r\n\r\n").expect("the node runs");
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("metrics are text");
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.rsplit(' ').next());
    value.map_or(0, |value| value.parse().expect("a whole number"))
}

struct FileSystem {
    mkfs: &'static str,
    mkfs_flags: &'static [&'static str],
    mount_options: &'static str,
}

impl FileSystem {
    fn chosen() -> Self {
        match std::env::var("POWER_CUT_FILE_SYSTEM").as_deref().unwrap_or("ext4") {
            "ext4" => Self {
                mkfs: "mkfs.ext4",
                mkfs_flags: &["-q", "-F", "-m0", "-N", "50000", "-O", "has_journal"],
                // A commit every 5 s, which is the default, would hide a missing sync.
                mount_options: "loop,commit=300,noinit_itable",
            },
            "xfs" => Self { mkfs: "mkfs.xfs", mkfs_flags: &["-q"], mount_options: "loop" },
            other => panic!("POWER_CUT_FILE_SYSTEM must be ext4 or xfs, not {other}"),
        }
    }
}

/// A file system in a file, mounted as the directory of the first node.
struct Disk {
    image: PathBuf,
    at: PathBuf,
}

impl Disk {
    fn create(directory: &Path) -> Self {
        let disk = Self { image: directory.join("n1.img"), at: directory.join("n1") };
        std::fs::create_dir(&disk.at).expect("a directory to mount on");
        let image = std::fs::File::create(&disk.image).expect("a file for the disk");
        image.set_len(8 << 30).expect("a sparse file");
        let FileSystem { mkfs, mkfs_flags, .. } = FileSystem::chosen();
        assert!(succeeds(Command::new(mkfs).args(mkfs_flags).arg(&disk.image)), "{mkfs} failed");
        disk.mount();
        disk
    }

    fn mount(&self) {
        let options = ["-o", FileSystem::chosen().mount_options];
        let mounted = succeeds(Command::new("mount").args(options).arg(&self.image).arg(&self.at));
        assert!(mounted, "{} cannot be mounted", self.image.display());
    }

    /// Returns the content of each partition's checkpoint file.
    fn checkpoints(&self) -> Vec<Option<Vec<u8>>> {
        let path =
            |partition: u32| self.at.join(format!("partitions/{TOPIC}/{partition}/checkpoint"));
        (0..PARTITIONS).map(|partition| std::fs::read(path(partition)).ok()).collect()
    }

    fn cut(&self, cluster: &mut Cluster) {
        // A sync that is in progress during the shutdown can report success, unlike in a real power cut.
        cluster.pause(0);
        until("all threads of the node have stopped", || is_stopped(cluster.pid(0)));
        let is_cut = succeeds(Command::new("python3").args(["-c", SHUT_DOWN]).arg(&self.at));
        assert!(is_cut, "the file system was not shut down");
        cluster.kill(0);
        until("the disk is unmounted", || succeeds(Command::new("umount").arg(&self.at)));
        // A mount namespace that was made meanwhile keeps it, and a new mount would get it as it is: shut down.
        until("no other mount namespace (unshare -m, ip netns exec) holds the disk", || {
            let loops = Command::new("losetup").arg("-j").arg(&self.image).output();
            loops.is_ok_and(|loops| loops.stdout.is_empty())
        });
        self.mount();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        succeeds(Command::new("umount").arg("-l").arg(&self.at));
    }
}

fn succeeds(command: &mut Command) -> bool {
    command.status().is_ok_and(|status| status.success())
}

fn is_stopped(pid: u32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).expect("the node runs");
    threads.flatten().all(|thread| {
        let status = std::fs::read_to_string(thread.path().join("status"));
        status.is_ok_and(|status| status.contains("State:\tT"))
    })
}
