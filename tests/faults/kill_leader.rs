//! The `kill-leader` scenario: `duramen produce` writes a real file to six partitions with three
//! replicas, while leaders are killed. Every replica must then hold the file unchanged.

use crate::checker;
use crate::cluster::{Cluster, Net};
use crate::load::Load;
use crate::process::Process;
use crate::stage::{Stage, TOPIC};
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const PARTITIONS: u32 = 6;
/// How often a leader is killed, and how long it is down then.
const KILL_INTERVAL: Duration = Duration::from_secs(5);
const AWAY: Duration = Duration::from_millis(1_500);
/// How much is written between two kills, to all partitions together (unit: bytes): 100 MB over 24 kills.
const BYTES_PER_KILL: usize = 100_000_000 / 24;
const LINE_BYTES_MAX: usize = 4096;
/// How often the client gets a piece of the file.
const PIECE_INTERVAL: Duration = Duration::from_millis(100);

/// The client, and the thread that feeds it its part of the file.
struct Produce {
    process: Process,
    feeder: JoinHandle<()>,
}

impl Produce {
    /// Starts `duramen produce` and feeds it a part of the file, spread over the time `lasts`.
    fn start(addresses: &str, partition: u32, part: Vec<u8>, lasts: Duration) -> Self {
        let mut command = Command::new(crate::cluster::exe());
        command
            .args(["produce", TOPIC, "--json", "--rpc-addr", addresses])
            .args(["--partition", &partition.to_string()])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut process = Process::spawn(&mut command);
        let mut input = process.stdin();
        let feeder = std::thread::spawn(move || {
            let pieces = (lasts.as_millis() / PIECE_INTERVAL.as_millis()).max(1) as usize;
            let begun = Instant::now();
            for (number, piece) in part.chunks(part.len().div_ceil(pieces).max(1)).enumerate() {
                let due = begun + PIECE_INTERVAL * number as u32;
                std::thread::sleep(due.saturating_duration_since(Instant::now()));
                // The client has ended early: `finish` reports why.
                if input.write_all(piece).is_err() {
                    return;
                }
            }
        });
        Self { process, feeder }
    }

    /// How many records the client reports as acknowledged, or its error.
    fn finish(self) -> Result<u64, String> {
        self.feeder.join().map_err(|_| "the feeder panicked")?;
        let output = self.process.output();
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned());
        }
        let said: serde_json::Value =
            serde_json::from_slice(&output.stdout).map_err(|error| error.to_string())?;
        said["records"].as_u64().ok_or_else(|| format!("it does not say how many: {said}"))
    }
}

/// The first bytes of a real file: this program, with all kinds of bytes in it. It has
/// megabytes without a line end; they are cut into lines.
fn real_file(bytes: usize) -> Vec<u8> {
    let mut file = Vec::new();
    while file.len() < bytes {
        let source = std::fs::File::open(crate::cluster::exe()).expect("it was started from there");
        let left = (bytes - file.len()) as u64;
        source.take(left).read_to_end(&mut file).expect("it can be read");
    }
    let mut begin = 0;
    for (at, byte) in file.iter_mut().enumerate() {
        if at - begin == LINE_BYTES_MAX {
            *byte = b'\n';
        }
        if *byte == b'\n' {
            begin = at;
        }
    }
    file
}

/// Runs the scenario; the error lists what is wrong.
pub fn play(directory: &Path, kills: u32, flags: &[&str]) -> Result<(), Vec<String>> {
    let mut cluster = Cluster::new(directory, 3, Net::Loopback, flags);
    let begun = Instant::now();
    cluster.start();
    let mut stage = Stage { cluster, load: None, partitions: PARTITIONS };
    stage.until("three nodes are one cluster", |stage| {
        stage.status().is_some_and(|status| stage.members(&status) == 3)
    });
    let formed = begun.elapsed();
    println!("  three processes, one --join: formed within {formed:.2?}");
    stage.admin(&["topic", "create", TOPIC, "--partitions", &PARTITIONS.to_string()]);
    stage.until_whole();

    let addresses = stage.cluster.addresses();
    stage.load = Some(Load::start(&addresses, TOPIC, PARTITIONS, PARTITIONS, false));
    stage.until_acknowledged("before the first kill");
    let file = real_file(BYTES_PER_KILL * kills as usize);
    let part_bytes = file.len().div_ceil(PARTITIONS as usize);
    let parts: Vec<Vec<u8>> = file.chunks(part_bytes).map(<[u8]>::to_vec).collect();
    let lasts = KILL_INTERVAL * kills;
    let begun = Instant::now();
    let producers: Vec<Produce> = (0..)
        .zip(&parts)
        .map(|(number, part)| Produce::start(&addresses.join(","), number, part.clone(), lasts))
        .collect();
    let mut gaps = Vec::new();
    for number in 0..kills {
        let leader = stage.leader_of(number % PARTITIONS);
        stage.load.as_ref().expect("under load").longest_gap();
        let killed = Instant::now();
        stage.cluster.kill(leader);
        stage.wait(AWAY);
        stage.cluster.start_node(leader);
        stage.until_acknowledged("after a leader was killed");
        // Wait for the next kill: leadership moves back meanwhile, and a gap then counts as well.
        let due = begun + KILL_INTERVAL * (number + 1);
        stage.wait(due.saturating_duration_since(Instant::now()));
        let gap = stage.load.as_ref().expect("under load").longest_gap();
        crate::tell_gap(&format!("kill {number}"), gap, killed);
        gaps.push(gap.length.as_millis() as u64);
    }
    let mut wrong = Vec::new();
    let mut said = 0;
    for (partition, producer) in producers.into_iter().enumerate() {
        match producer.finish() {
            Ok(records) => said += records,
            Err(error) => wrong.push(format!("the client of partition {partition}: {error}")),
        }
    }
    let lasted = begun.elapsed();
    let (mut ledger, copies) = stage.end();
    ledger.is_shared = true;
    wrong.extend(checker::check(&ledger, &copies));
    wrong.extend(checker::as_it_was(&parts, &copies));
    println!(
        "  {} bytes in {said} records through `duramen produce`, and {} of a library client, in \
         {lasted:.1?} with {kills} kills",
        file.len(),
        ledger.acked.len()
    );
    crate::tell_gaps(&mut BTreeMap::from([("leader of a partition killed", gaps)]));
    if wrong.is_empty() { Ok(()) } else { Err(wrong) }
}
