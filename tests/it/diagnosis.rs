// Common faults, and what an operator sees of each: `explain` names the cause, and the log has the line that
// reveals it. `docs/operate/diagnose.md` describes the same faults; run with `--nocapture` to see the lines
// themselves.

use crate::harness::binary::run;
use crate::harness::{Lines, client, on_a_system, one_record, settings};
use duramen::diagnosis::explain::{Explanation, Reason, Subject};
use duramen::log::disk::sim::SimDisk;
use duramen::node::{Node, Surroundings};
use duramen::testing::{until_async, until_ok_async};
use duramen_api::partition::{PartitionApi, ProduceError};
use duramen_client::wire::pb::duramen::v1::{FetchRequest, ProduceRequest};
use duramen_client::{Client, ClientOptions};
use duramen_model::{Clock, Durability, Record, SystemClock, Timestamp};
use duramen_observe::MessageFault;
use duramen_ops::logger::{LoggerHandle, start_on};
use duramen_ops::settings::{LogFormat, Settings};
use duramen_sim::simulate;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The machine's clock, which a test can move ahead.
#[derive(Debug, Default)]
struct AheadClock {
    system: SystemClock,
    ahead_ms: AtomicU64,
}

impl AheadClock {
    fn jump(&self, by: Duration) {
        self.ahead_ms.fetch_add(by.as_millis() as u64, Ordering::Relaxed);
    }
}

impl Clock for AheadClock {
    fn monotonic(&self) -> Duration {
        self.system.monotonic() + Duration::from_millis(self.ahead_ms.load(Ordering::Relaxed))
    }

    fn wall(&self) -> Timestamp {
        self.system.wall()
    }
}

/// A node on a simulated disk, with its log and a clock that can jump.
struct Scenario {
    node: Node,
    disk: SimDisk,
    clock: Arc<AheadClock>,
    lines: Lines,
    settings: Settings,
    _logger: LoggerHandle,
    _directory: tempfile::TempDir,
}

impl Scenario {
    async fn begin(change: impl FnOnce(&mut Settings)) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut settings = settings(directory.path());
        change(&mut settings);
        let disk = SimDisk::new();
        let clock = Arc::<AheadClock>::default();
        let lines = Lines::default();
        let level = "info".parse().unwrap();
        let (logger, handle) =
            start_on(lines.clone(), LogFormat::Logfmt, level, Arc::clone(&clock) as _);
        let surroundings = Surroundings {
            disk: Arc::new(disk.clone()),
            clock: Arc::clone(&clock) as _,
            ..Surroundings::of(logger)
        };
        let node = Node::start_with(&settings, surroundings).unwrap();
        node.ready().await;
        // Writes from founding the cluster must not disturb the test.
        node.settled().await;
        Self { node, disk, clock, lines, settings, _logger: handle, _directory: directory }
    }

    /// All explanations for the node, the worst first.
    fn explanations(&self) -> Vec<Explanation> {
        let mut worst = self.node.observer().explain(Subject::Node).unwrap();
        let also = std::mem::take(&mut worst.also);
        std::iter::once(worst).chain(also).collect()
    }

    fn is_explained(&self, reason: Reason) -> bool {
        self.explanations().iter().any(|explained| explained.reason == reason)
    }

    /// Waits until `explain` gives this reason, and prints the explanation.
    async fn until_explained(&self, reason: Reason) -> Explanation {
        let found = until_ok_async(reason.code(), async || {
            let all = self.explanations();
            all.iter().find(|one| one.reason == reason).cloned().ok_or(all)
        })
        .await;
        let Explanation { subject, sentence, next, advice, .. } = &found;
        println!("{subject}: {sentence}\n  next: {next}\n  type: {advice}");
        found
    }

    /// Waits until the log has a line with all of these.
    async fn until_line(&self, parts: &[&str]) {
        let find = || {
            let text = self.lines.text();
            let line = text.lines().find(|line| parts.iter().all(|part| line.contains(part)));
            line.map(str::to_owned)
        };
        until_async(&format!("a line with {parts:?}"), async || find().is_some()).await;
        println!("{}", find().unwrap());
    }

    async fn end(self) {
        self.node.shutdown(self.settings.shutdown.grace).await;
    }
}

fn one(value: &str) -> Vec<Record> {
    vec![Record::of_value(value.as_bytes().to_vec(), Timestamp(1))]
}

#[test]
fn a_slow_disk_is_named_while_it_is_slow_and_afterwards() {
    on_a_system(async {
        let scenario = Scenario::begin(|_| {}).await;
        scenario.until_explained(Reason::Serving).await;
        let held = scenario.disk.hold_syncs();
        let pending = scenario.node.log().propose_records(one("a")).unwrap();
        // The controller's log is on the same disk, and may be reported first.
        let is_held = |explained: &Explanation| {
            explained.subject == "node/partitions/log/0"
                && explained.reason == Reason::SlowFlush
                && explained.sentence.contains("1 request waits for it")
                // A single flush is remembered only if it takes a second.
                && explained.since >= Some(Duration::from_secs(1))
        };
        until_async("it is named", async || scenario.explanations().iter().any(is_held)).await;
        held.release();
        pending.await.unwrap();
        scenario
            .until_line(&["slow flush", "elapsed_us=", "actor=node/partitions/log/0/log"])
            .await;
        // The pool may still be finishing the sync that was acknowledged.
        let is_past = |explained: &Explanation| {
            let says = |words| explained.sentence.contains(words);
            says("a write in the last minute") && says("background work during")
        };
        until_async("it is remembered", async || scenario.explanations().iter().any(is_past)).await;
        scenario.end().await;
    });
}

#[test]
fn a_slow_disk_is_remembered_for_any_request_and_at_every_durability() {
    for durability in [Durability::Fsync, Durability::Interval] {
        on_a_system(async {
            let scenario = Scenario::begin(|settings| {
                settings.log.durability = durability;
                settings.log.sync_interval = Duration::from_millis(20);
            })
            .await;
            // Two records at a time: the second one waits for others before its flush.
            let two =
                || [one("a"), one("b")].map(|r| scenario.node.log().propose_records(r).unwrap());
            for pending in two() {
                pending.await.unwrap();
            }
            let held = scenario.disk.hold_syncs();
            let pending = two();
            held.wait_until_held();
            scenario.clock.jump(Duration::from_secs(300));
            held.release();
            for pending in pending {
                pending.await.unwrap();
            }
            scenario.until_line(&["slow flush", "elapsed_us=30"]).await;
            // The pool may still be finishing the sync that was logged.
            let is_past = |explained: &Explanation| {
                explained.reason == Reason::SlowFlush
                    && explained.sentence.contains("in the last minute took 5m ")
            };
            until_async("it is remembered", async || scenario.explanations().iter().any(is_past))
                .await;
            scenario.end().await;
        });
    }
}

#[test]
fn a_partition_that_crashes_on_every_request_is_named_with_the_panic() {
    on_a_system(async {
        let scenario = Scenario::begin(|settings| settings.supervision.restarts_max = 2).await;
        let recorders = scenario.node.hub().recorders();
        let is_raft = |path: &str| path.ends_with("log/0/raft");
        let raft = recorders.iter().find(|known| is_raft(known.path_text())).unwrap();
        raft.plan(Some("Propose"), MessageFault::Panic("the index is wrong".into()), 3);
        let send = async || match scenario.node.log().propose_records(one("a")) {
            Ok(pending) => drop(pending.await),
            Err(ProduceError::Restarting { .. } | ProduceError::Quarantined { .. }) => {}
            Err(other) => panic!("{other:?}"),
        };
        until_ok_async("it is quarantined", async || {
            send().await;
            if scenario.is_explained(Reason::Quarantined) {
                Ok(())
            } else {
                Err(scenario.explanations())
            }
        })
        .await;
        let explained = scenario.until_explained(Reason::Quarantined).await;
        assert!(explained.sentence.contains("the index is wrong"), "{}", explained.sentence);
        assert!(explained.advice.contains("duramen actor release node/partitions/log/0"));
        scenario
            .until_line(&["actor died", "the index is wrong", "actor=node/partitions/log/0/raft"])
            .await;
        scenario.until_line(&["quarantined", "the index is wrong"]).await;
        until_async("the report is written", async || scenario.node.crashes().counts().written > 0)
            .await;
        let data_dir = scenario.settings.data_dir.to_str().unwrap();
        for command in ["list", "show"] {
            let shown = run(&["crash", command, "--table", "--data-dir", data_dir], b"");
            let shown = String::from_utf8(shown.stdout).unwrap();
            println!("$ duramen crash {command}\n{shown}");
            assert!(shown.contains("the index is wrong"), "{shown}");
        }
        let ring = raft.ring();
        let last = ring.last().unwrap();
        assert_eq!((last.message, last.outcome_name()), ("Propose", "panicked"));
        scenario.end().await;
    });
}

#[test]
fn a_crash_records_the_unanswered_requests() {
    on_a_system(async {
        let scenario = Scenario::begin(|_| {}).await;
        let recorders = scenario.node.hub().recorders();
        let raft =
            recorders.iter().find(|known| known.path_text().ends_with("log/0/raft")).unwrap();
        let held = scenario.disk.hold_syncs();
        let pending = scenario.node.log().propose_records(one("a")).unwrap();
        let outcomes = || -> Vec<&str> {
            let ring = raft.ring();
            let proposals = ring.iter().filter(|entry| entry.message == "Propose");
            proposals.map(|entry| entry.outcome_name()).collect()
        };
        until_async("the first is handled", async || outcomes() == ["done"]).await;
        raft.plan(Some("Propose"), MessageFault::Panic("boom".into()), 1);
        let crashing = scenario.node.log().propose_records(one("b")).unwrap();
        assert!(matches!(crashing.await, Err(ProduceError::Unknown { .. })));
        assert!(matches!(pending.await, Err(ProduceError::Unknown { .. })));
        until_async("both are on record", async || outcomes() == ["unknown", "panicked"]).await;
        held.release();
        scenario.end().await;
    });
}

#[test]
fn a_full_mailbox_is_named_with_its_limit() {
    on_a_system(async {
        let scenario = Scenario::begin(|settings| settings.admission.messages_max = 4).await;
        let recorders = scenario.node.hub().recorders();
        let raft =
            recorders.iter().find(|known| known.path_text().ends_with("log/0/raft")).unwrap();
        // A message of the node's start would take one of the four places in the mailbox.
        let control = &scenario.node.cluster().control;
        until_async("the cluster is founded", async || control.catalogue().is_founded()).await;
        scenario.node.log().propose_records(one("first")).unwrap().await.unwrap();
        until_async("the mailbox is empty", async || raft.reading().mailbox == 0).await;
        let held = scenario.disk.hold_syncs();
        let mut pending = vec![scenario.node.log().propose_records(one("a")).unwrap()];
        let refused = until_ok_async("a request is refused", async || {
            assert!(pending.len() < 1000, "four may be under way");
            match scenario.node.log().propose_records(one("b")) {
                Ok(more) => pending.push(more),
                Err(refused) => return Ok(refused),
            }
            Err(pending.len())
        })
        .await;
        assert!(matches!(refused, ProduceError::Overloaded { .. }), "{refused:?}");
        let explained = scenario.until_explained(Reason::Overloaded).await;
        assert!(explained.sentence.contains("4 of the 4"), "{}", explained.sentence);
        scenario.until_line(&["overloaded; rejecting requests", "in_flight=4"]).await;
        held.release();
        for pending in pending {
            pending.await.unwrap();
        }
        scenario.clock.jump(Duration::from_secs(6));
        assert!(!scenario.is_explained(Reason::Overloaded), "it is over");
        scenario.end().await;
    });
}

#[test]
fn a_consumer_that_does_not_read_is_named_with_its_address() {
    simulate(|| {
        on_a_system(async {
            let scenario = Scenario::begin(|_| {}).await;
            let mut stuck = client(&scenario.node).await;
            let request =
                FetchRequest { topic: "log".into(), follow: true, ..FetchRequest::default() };
            let mut stream = stuck.fetch(request).await.unwrap().into_inner();
            for _ in 0..64 {
                let records = vec![Record::of_value(vec![7; 64 << 10], Timestamp(1))];
                scenario.node.log().propose_records(records).unwrap().await.unwrap();
            }
            // The stream gets more data than its windows hold, and then waits for the client.
            let holds = || {
                let readers = scenario.node.log().published().readers().list();
                readers.first().is_some_and(|reader| {
                    reader.wait == duramen_api::readers::ReaderWait::Client && reader.next.0 > 0
                })
            };
            until_async("the stream waits for its client", async || holds()).await;
            scenario.clock.jump(Duration::from_secs(6));
            let explained = scenario.until_explained(Reason::ConsumerStuck).await;
            assert!(explained.sentence.contains("127.0.0.1:"), "{}", explained.sentence);
            scenario
                .until_line(&["a consumer is not reading", "peer=127.0.0.1:", "next_offset="])
                .await;
            // The client reads on, and the complaint ends.
            let mut next = 0;
            while next < 64 {
                next = stream.message().await.unwrap().unwrap().next_offset;
            }
            until_async("it is forgotten", async || !scenario.is_explained(Reason::ConsumerStuck))
                .await;
            scenario.end().await;
        });
    });
}

#[test]
fn a_client_that_sends_nonsense_is_named_with_its_last_mistake() {
    on_a_system(async {
        let scenario = Scenario::begin(|_| {}).await;
        let mut bad = client(&scenario.node).await;
        let nonsense = ProduceRequest {
            topic: "log".into(),
            batch: b"no batch at all".to_vec().into(),
            ..ProduceRequest::default()
        };
        bad.produce_once(nonsense.clone()).await.unwrap_err();
        let explained = scenario.until_explained(Reason::BadClient).await;
        assert!(
            explained.sentence.contains("1 request that the node rejected as invalid"),
            "{}",
            explained.sentence
        );
        scenario.until_line(&["a client sends invalid requests", "peer=127.0.0.1:"]).await;
        // Within a stream a refusal is a response, and the call itself succeeds.
        let stream = tokio_stream::iter(vec![one_record("good"), nonsense]);
        let mut answers = bad.produce(stream).await.unwrap().into_inner();
        assert!(answers.message().await.unwrap().unwrap().error.is_none());
        assert!(answers.message().await.unwrap().unwrap().error.is_some());
        let explained = scenario.until_explained(Reason::BadClient).await;
        assert!(explained.sentence.contains("2 requests"), "{}", explained.sentence);
        // An operator's typing error does not count as a client's mistake.
        let address = scenario.node.rpc_addr().to_string();
        let mut operator = Client::connect(&address, ClientOptions::default()).await.unwrap();
        operator.observer().tree("no/such/place").await.unwrap_err();
        let explained = scenario.until_explained(Reason::BadClient).await;
        assert!(explained.sentence.contains("2 requests"), "{}", explained.sentence);
        operator.describe("no-such-topic").await.unwrap_err();
        let explained = scenario.until_explained(Reason::BadClient).await;
        assert!(
            explained.sentence.contains("3 requests"),
            "though it came anew: {}",
            explained.sentence
        );
        scenario.clock.jump(Duration::from_secs(61));
        assert!(!scenario.is_explained(Reason::BadClient), "it is forgotten");
        scenario.end().await;
    });
}
