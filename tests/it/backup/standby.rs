// A standby of three nodes: `backup create --every`, `restore --follow` and `restore --finish`.

use super::load::{Ending, Load, TRANSFERS_MAX, connect, consumed};
use super::{append, source};
use crate::harness::binary::{Binary, EXE, http, run};
use crate::harness::process::Process;
use crate::harness::{PATIENCE, free_addr};
use duramen::testing::{Chance, Cluster, block_on, until};
use duramen_backup as backup;
use duramen_client::Groups;
use duramen_store::{Location, Store, StoreOptions};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

const KILLS: usize = 8;

fn spawn(line: &str) -> Process {
    let mut command = Command::new(EXE);
    Process::spawn(
        command.args(line.split_whitespace()).stdout(Stdio::piped()).stderr(Stdio::null()),
    )
}

/// The names of the backups of which a process reports, at this place in its lines of JSON.
fn names(process: &mut Process, place: &'static str) -> impl Iterator<Item = String> + use<> {
    BufReader::new(process.stdout()).lines().map(move |line| {
        let line: serde_json::Value = serde_json::from_str(&line.unwrap()).unwrap();
        assert!(line["behind_ms"].is_number(), "{line}");
        line.pointer(place).unwrap().as_str().unwrap().to_owned()
    })
}

/// Returns the last transfer that the standby must have.
fn follow_through_kills(cluster: &Cluster, load: &Load, url: &str, follow: &str) -> (u64, Process) {
    let addresses = source(cluster).addresses.join(",");
    until("a transfer is committed", || load.transfers.load(SeqCst) > 0);
    let mut creating =
        spawn(&format!("backup create {url} --every 200ms --keep 2 --addr {addresses}"));
    let mut created = names(&mut creating, "/backup/name");
    let mut chance = Chance::new(1);
    for _ in 0..KILLS {
        created.next().unwrap();
        let following = spawn(follow);
        // Not a wait: it chooses the step at which the kill comes.
        std::thread::sleep(Duration::from_millis(chance.below(300)));
        following.kill();
    }
    let acknowledged = load.transfers.load(SeqCst);
    assert!(creating.stop("TERM").success());
    let last = run(&["backup", "create", url, "--addr", &addresses], b"");
    let last: serde_json::Value = serde_json::from_slice(&last.stdout).unwrap();
    let mut following = spawn(follow);
    let mut held = names(&mut following, "/backup");
    assert!(held.any(|name| name == last["backup"]["name"]), "the standby has ended");
    (acknowledged, following)
}

fn typed(arguments: &[&str], directory: &Path) -> (Option<i32>, String) {
    let output = run(&[arguments, &["--data-dir", directory.to_str().unwrap()]].concat(), b"");
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

/// Damages a file of the standby, and waits until the follower has fetched it again.
fn is_mended(own: &Path) {
    let store =
        Store::open(&Location::parse(own.to_str().unwrap()).unwrap(), &StoreOptions::default());
    let manifest = block_on(backup::open(&store.unwrap(), None)).unwrap();
    let (of, file) = manifest.files().next().unwrap();
    let file = std::fs::File::options().write(true).open(own.join(of.key(file))).unwrap();
    file.write_all_at(b"damage", 70).unwrap();
    until("it is whole", || {
        run(&["backup", "verify", own.to_str().unwrap()], b"").status.success()
    });
}

#[test]
fn a_standby_that_was_killed_at_random_starts_with_whole_transactions() {
    let cluster = Cluster::start(3);
    let directory = tempfile::tempdir().unwrap();
    ["from", "to"].iter().for_each(|topic| cluster.create_topic(topic, 1, 3));
    append(&cluster, "log", &["order"; TRANSFERS_MAX]);
    let store = directory.path().join("backups");
    let standby = directory.path().join("standby");
    let url = store.to_str().unwrap();
    let metrics = free_addr();
    let load = Load::default();
    let follow = format!(
        "restore {url} --follow --every 100ms --json --metrics-addr {metrics} --data-dir {}",
        standby.display()
    );
    let kafka: Vec<_> = cluster.nodes().map(|(_, node)| node.kafka_addr()).collect();
    let (acknowledged, mut following) = std::thread::scope(|scope| {
        let _ending = Ending(&load);
        scope.spawn(|| load.transfer(&kafka));
        follow_through_kills(&cluster, &load, url, &follow)
    });
    drop(cluster);
    is_mended(&standby.join("STANDBY"));
    std::fs::remove_dir_all(&store).unwrap();

    until("it counts the failure, and keeps its backup", || {
        let (_, text) = http(&metrics, "GET", "/metrics", "");
        assert!(
            text.contains("\nduramen_standby_behind_seconds ") && !text.contains("Inf"),
            "{text}"
        );
        !text.contains("\nduramen_standby_failures_total 0")
    });
    let (code, errors) = typed(&["serve"], &standby);
    assert!(code != Some(0) && errors.contains("--finish"), "{errors}");
    let (code, errors) = typed(&["restore", "--finish"], &standby);
    assert!(code == Some(0) && following.wait().success(), "{errors}");

    let node = Binary::start(&standby);
    let from = consumed(&node, "from");
    let to = consumed(&node, "to");
    assert_eq!(from, to, "the sums hold");
    assert!(from.contains(&acknowledged.to_string()), "{acknowledged} in {from:?}");
    let client = connect(std::slice::from_ref(&node.rpc));
    let ask = async |groups: &mut Groups| groups.describe("billing").await;
    let position = block_on(client.ask_group(PATIENCE, ask)).unwrap().partitions[0].position;
    assert_eq!(
        position.map(|it| it.to_string()).as_ref(),
        to.last(),
        "the position is its output's"
    );
}

#[test]
fn each_series_of_backups_is_pruned_separately() {
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().unwrap();
    let url = directory.path().to_str().unwrap();
    let address = cluster.node(1).rpc_addr().to_string();
    let succeeds = |line: &str| {
        let (code, json, errors) = super::command::backup(&Vec::from_iter(line.split_whitespace()));
        assert_eq!(code, Some(0), "{errors}");
        json
    };
    let create = format!("create {url} --keep 1 --addr {address}");
    let daily = succeeds(&create);
    let mut periodic = spawn(&format!("backup {create} --every 1h"));
    let first_periodic = names(&mut periodic, "/backup/name").next().unwrap();
    periodic.kill();

    let deleted = succeeds(&format!("delete {url} --keep 1"));
    assert_eq!(deleted["deleted"], serde_json::json!([]));
    let next_daily = succeeds(&create);
    assert_eq!(next_daily["pruned"]["deleted"], serde_json::json!([daily["backup"]["name"]]));
    let next_periodic = succeeds(&format!("{create} --series every-3600s"));
    assert_eq!(next_periodic["pruned"]["deleted"], serde_json::json!([first_periodic]));
}
