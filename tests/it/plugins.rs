// Plugins see records before they are stored, and are supervised. `.ci/check plugins` runs the samples with real clients.

use crate::harness::binary::{Binary, run, signal_to};
use crate::harness::one_record;
use duramen::log::batch::{BatchBuilder, BatchHeader, Compression};
use duramen::log::disk::SimDisk;
use duramen::testing::{Cluster, PATIENCE, TestNode, block_on, runtime, until};
use duramen_api::partition::{PartitionApi, PendingAck, ProduceError};
use duramen_client::wire::pb::duramen::plugin::v1 as pb;
use duramen_client::wire::pb::duramen::v1::log_client::LogClient;
use duramen_client::{ClusterClient, ClusterOptions, JobResult};
use duramen_model::{Offset, Record, Timestamp};
use duramen_ops::settings::{Settings, Value as _, WhenUnavailable};
use duramen_supervision::{Fault, State};
use pb::plugin_server::{Plugin, PluginServer};
use serde_json::Value;
use std::net::SocketAddr;
use std::time::Duration;
use tonic::transport::{Server, server::TcpIncoming};
use tonic::{Request, Response, Status};

type Answer<T> = Result<Response<T>, Status>;

/// Only the plugin with this mark implements `Docs`.
pub const DOCUMENTED: &str = "=";

/// Appends its mark to each value, unless a value says what else to do.
struct Marker(&'static str);

#[tonic::async_trait]
impl Plugin for Marker {
    async fn r#do(&self, request: Request<pb::DoRequest>) -> Answer<pb::DoResponse> {
        Ok(Response::new(pb::DoResponse { text: request.get_ref().arguments.join(self.0) }))
    }

    async fn docs(&self, _: Request<pb::DocsRequest>) -> Answer<pb::DocsResponse> {
        let docs = (self.0 == DOCUMENTED).then(pb::DocsResponse::default);
        docs.map(Response::new).ok_or_else(|| Status::unimplemented(""))
    }

    async fn transform(
        &self,
        request: Request<pb::TransformRequest>,
    ) -> Answer<pb::TransformResponse> {
        let mut answer = pb::TransformResponse::default();
        for record in request.into_inner().records {
            let mut value = [record.value(), self.0.as_bytes()].concat();
            match record.value() {
                b"bad" => answer.rejection = Some("it is bad".into()),
                b"hang" => std::future::pending().await,
                b"fail" => return Err(Status::internal("a bug")),
                b"drop" => continue,
                b"grow" => value.resize(9 << 20, 0),
                _ => {}
            }
            answer.records.push(pb::Record {
                value: Some(value.into()),
                timestamp_ms: 0,
                ..record
            });
        }
        Ok(Response::new(answer))
    }
}

pub fn marker(mark: &'static str) -> SocketAddr {
    let _runtime = runtime().enter();
    let incoming = TcpIncoming::bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = incoming.local_addr().unwrap();
    let service = PluginServer::new(Marker(mark));
    tokio::spawn(Server::builder().serve_with_incoming(service, incoming.with_nodelay(Some(true))));
    address
}

/// A node with the plugins `a` and `b`, whose topics use those that are named.
fn node(names: &str, change: impl FnOnce(&mut Settings)) -> TestNode {
    let servers = format!("a={},b={}", marker("+a"), marker("+b"));
    let builder = TestNode::builder().settings(|settings| {
        settings.plugins.servers = <_>::read(&servers).unwrap();
        settings.log.plugins = <_>::read(names).unwrap();
        change(settings);
    });
    let node = builder.start();
    node.await_life_after("log/0/transform", 0);
    node
}

fn records(values: &[&str]) -> Vec<Record> {
    values.iter().map(|value| Record::of_value(value.as_bytes().to_vec(), Timestamp(7))).collect()
}

fn propose(node: &TestNode, values: &[&str]) -> PendingAck {
    node.until_some("the request is queued", |node| {
        node.log().propose_records(records(values)).ok()
    })
}

fn stored(node: &TestNode) -> Vec<String> {
    node.values().unwrap().into_iter().map(|value| String::from_utf8(value).unwrap()).collect()
}

/// The exit code of a command, and all that it prints.
fn typed(rpc: impl ToString, command: &str) -> (i32, String) {
    let command = format!("{command} --addr {}", rpc.to_string());
    let output = run(&command.split(' ').collect::<Vec<_>>(), b"");
    (
        output.status.code().unwrap(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

#[test]
fn plugins_change_records_in_their_order_and_one_rejection_rejects_the_whole_request() {
    let node = node("b,a", |_| {});
    let pending = [&["1", "2"][..], &["3", "bad"], &["4"]].map(|values| propose(&node, values));
    let message = "the plugin b rejects the records: it is bad".into();
    assert_eq!(
        pending.map(|pending| block_on(pending).map(|ack| ack.base_offset.0)),
        [Ok(0), Err(ProduceError::RejectedByPlugin { message }), Ok(2)]
    );
    assert_eq!(stored(&node), ["1+b+a", "2+b+a", "4+b+a"]);
    node.stop();
}

#[test]
fn the_records_at_fault_are_those_that_break_a_rule_after_the_plugins() {
    use crate::frontends::kafka_answers::{batch, produce};
    let node = node("a", |_| {});
    assert_eq!(typed(node.rpc_addr(), "topic create t --set record_bytes=3").0, 0);
    node.await_life_after("t/0/transform", 0);
    let sent = batch(&records(&["1", "333", "1"]), Compression::None);
    assert_eq!(produce(&node, "t", -1, sent).1, [1]);
}

#[test]
fn a_changed_batch_stays_in_its_transaction_and_a_marker_passes_no_plugin() {
    let node = node("a", |_| {});
    let batch = crate::partition_transactions::transactional(9, 0, "1");
    let propose = |node: &TestNode| node.log().propose_transactional(batch.clone(), Some(1), false);
    block_on(node.until_some("it is queued", |node| propose(node).ok())).unwrap();
    assert_eq!(node.log().stable_offset(), Offset(0));
    let marker =
        duramen_api::producers::Marker { producer_id: 9, epoch: 0, number: 1, is_commit: true };
    block_on(node.log().propose_marker(marker).unwrap()).unwrap();
    let records = block_on(node.log().read_records(Offset(0), 9, 999)).unwrap();
    let values: Vec<_> = records.iter().map(|(_, record)| record.value.as_deref()).collect();
    assert_eq!(values, [Some(&b"1+a"[..])]);
}

#[test]
fn a_changed_batch_keeps_its_codec_and_times_and_is_stored_once_if_it_is_sent_twice() {
    let node = node("a", |_| {});
    let mut builder = BatchBuilder::new().with_compression(Compression::Lz4).with_producer(9, 0, 0);
    let long = "x".repeat(500);
    records(&["1", &long]).iter().for_each(|record| builder.push(record).unwrap());
    let batch = builder.finish().unwrap().into_bytes();
    for _ in 0..2 {
        let pending =
            node.until_some("it is queued", |node| node.log().propose_batches(batch.clone()).ok());
        assert_eq!(block_on(pending).unwrap().base_offset, Offset(0));
    }
    assert_eq!(stored(&node), ["1+a", &format!("{long}+a")]);
    let chunk = block_on(node.log().read_batches(Offset(0), 1)).unwrap();
    let header = BatchHeader::parse(&chunk.batches).unwrap();
    assert_eq!((header.compression().unwrap(), header.newest()), (Compression::Lz4, Timestamp(7)));
}

#[test]
fn a_plugin_can_neither_drop_a_record_nor_exceed_the_limits() {
    let node = node("a", |settings| settings.log.plugin_deadline = Duration::from_secs(60));
    let error = |values| block_on(propose(&node, values)).unwrap_err().to_string();
    assert!(error(&["grow"]).contains("log.record_bytes_max"));
    assert!(error(&["1", "drop", "3"]).ends_with("it returned 2 records for 3"));
    assert_eq!(node.log().high_watermark(), Offset(0));
}

#[test]
fn nothing_overtakes_a_request_whose_plugin_hangs_and_explain_names_the_plugin() {
    let node = node("a", |settings| settings.log.plugin_deadline = Duration::from_secs(2));
    for pending in [propose(&node, &["hang"]), propose(&node, &["behind"])] {
        let error = block_on(pending).unwrap_err();
        assert!(error.is_definite() && error.retry_after().is_some(), "{error:?}");
    }
    let (_, explained) = typed(node.rpc_addr(), "explain partition log/0");
    assert!(explained.contains("the plugin a failed: it did not respond within 2s"), "{explained}");
    node.until("the plugin is called again", |node| node.append("later").is_ok());
    assert_eq!(stored(&node), ["later+a"]);
    assert!(!typed(node.rpc_addr(), "explain node").1.contains("plugin"));
}

#[test]
fn a_stream_keeps_its_order_if_a_plugin_fails_while_an_older_request_waits_for_the_disk() {
    let disk = SimDisk::new();
    let servers = format!("a={}", marker("+a"));
    let builder = TestNode::builder().sim_disk(&disk).settings(|settings| {
        settings.plugins.servers = <_>::read(&servers).unwrap();
        settings.log.plugins = vec!["a".into()];
    });
    let node = builder.start();
    block_on(propose(&node, &["1"])).unwrap();
    let mut client = block_on(LogClient::connect(format!("http://{}", node.rpc_addr()))).unwrap();
    let (requests, sent) = futures_channel::mpsc::unbounded();
    let mut answers = block_on(client.produce(sent)).unwrap().into_inner();
    let hold = disk.hold_syncs();
    for value in ["2", "fail", "late"] {
        requests.unbounded_send(one_record(value)).unwrap();
        // Longer than the pause after a failure.
        std::thread::sleep(Duration::from_millis(400));
    }
    hold.release();
    let are_stored =
        [(); 3].map(|()| block_on(answers.message()).unwrap().unwrap().error.is_none());
    assert_eq!(are_stored, [true, false, false]);
}

#[test]
fn with_skip_only_the_unavailable_plugin_is_left_out() {
    let node = node("absent,b", |settings| settings.log.plugin_unavailable = WhenUnavailable::Skip);
    block_on(propose(&node, &["1"])).unwrap();
    let [failed, behind] = [&["drop", "2"][..], &["bad"]].map(|values| propose(&node, values));
    assert!(block_on(failed).is_ok() && block_on(behind).is_err());
    assert_eq!(stored(&node), ["1+b", "drop", "2"]);
}

#[test]
fn a_rejected_result_of_the_work_queue_holds_up_no_others() {
    let node = node("a", |_| {});
    let rpc = node.rpc_addr().to_string();
    assert_eq!(typed(&rpc, "queue namespace create work").0, 0);
    assert!(
        run(&["queue", "enqueue", "work/q", "--addr", &rpc], b"bad\n1\nbad\nbad\n2\n3\n")
            .status
            .success()
    );
    let cluster =
        block_on(ClusterClient::connect(&[rpc], ClusterOptions::default(), None)).unwrap();
    let mut end = node.log().watch();
    let all_stored =
        async move { drop(tokio::time::timeout(PATIENCE, end.wait_for(|end| end.0 >= 3)).await) };
    let work = cluster.worker("work", "q").concurrency(1).until(all_stored).run(|job| async move {
        Ok::<_, &str>(Some(JobResult { topic: "log".into(), key: None, value: job.payload }))
    });
    block_on(work).unwrap();
    assert_eq!(stored(&node), ["1+a", "2+a", "3+a"]);
}

#[test]
fn plugins_still_apply_after_a_restart_of_the_partition() {
    let node = node("a", |_| {});
    node.inject("log/0/raft", Fault::Panic("test".into()));
    node.await_life_after("log/0/transform", 1);
    node.until("it takes a record", |node| node.append("1").is_ok());
    assert_eq!(stored(&node), ["1+a"]);
}

#[test]
fn in_a_cluster_only_the_leader_calls_the_plugin() {
    let servers = format!("a={}", marker("+a"));
    let cluster =
        Cluster::start_with(3, move |all| all.plugins.servers = <_>::read(&servers).unwrap());
    let rpc = cluster.node(1).rpc_addr();
    assert_eq!(typed(rpc, "topic create t --set plugins=a --set plugin_unavailable=maybe").0, 64);
    assert_eq!(typed(rpc, "topic create t --set plugins=a").0, 0);
    for (_, node) in cluster.nodes() {
        let http = node.http_addr().to_string();
        let post = |value: &str| {
            let body = format!(r#"{{"records":[{{"value":"{value}"}}]}}"#);
            crate::harness::binary::http(&http, "POST", "/v1/topics/t/records", &body)
        };
        until("the reason reaches the producer", || post("bad").1.contains("it is bad"));
        until("a record is stored", || post("1").0 < 300);
    }
    until("all are read", || typed(rpc, "consume t -n 3").1 == "1+a\n".repeat(3));
}

#[test]
fn a_program_that_cannot_start_is_taken_out_of_service_with_the_reason() {
    let hour = Duration::from_secs(3600);
    let brief = Duration::from_millis(100);
    for (program, start_timeout, expected) in [
        ("/no/such/program", hour, "cannot start /no/such/program"),
        ("sh -c 'echo no schema >&2; exit 3'", hour, "(exit status: 3); its last line: no schema"),
        ("sleep 60", brief, "printed no address within 100ms"),
    ] {
        let node = node("a", |settings| {
            settings.plugins.programs = <_>::read(&format!("broken={program}")).unwrap();
            settings.plugins.restarts_max = 0;
            settings.plugins.start_timeout = start_timeout;
        });
        let reason =
            node.until_some("it is quarantined", |node| match node.place("broken").state {
                State::Quarantined { reason, .. } => Some(reason),
                _ => None,
            });
        assert!(reason.contains(expected), "{reason}");
        node.append("others go on").unwrap();
    }
}

/// Method: the program only prints the address of a server in this process, and ignores SIGTERM and its input.
#[test]
fn a_program_is_logged_called_restarted_and_stopped_with_its_node() {
    let home = tempfile::tempdir().unwrap();
    let [config, log, data] = ["node.toml", "log", "data"].map(|name| home.path().join(name));
    let script = format!("trap '' TERM; echo warming up; echo {}; exec sleep 100", marker("\x1b"));
    std::fs::write(&config, format!("plugins.programs = ['''p=sh -c \"{script}\"''']")).unwrap();
    let flags = ["--config", config.to_str().unwrap()];
    let node = Binary::start_logging_to(&data, &flags, std::fs::File::create(&log).unwrap());
    let pid = || {
        let all: Value = serde_json::from_str(&typed(&node.rpc, "plugin list").1).unwrap();
        all["plugins"][0]["pid"].as_u64()
    };
    until("it runs", || pid().is_some());
    let first = pid().unwrap();
    signal_to(first as u32, "KILL");
    until("it runs again", || pid().is_some_and(|pid| pid != first));
    assert_eq!(typed(&node.rpc, "plugin call p x y"), (0, "x\\u{1b}y\n".into()));
    for (command, expected) in
        [("plugin doc p", "not implement Docs"), ("plugin call q", "no plugin")]
    {
        let (code, said) = typed(&node.rpc, command);
        assert!(code == 1 && said.contains(expected), "{code}: {said}");
    }
    // Empty for a process that has ended, also if no parent has waited for it.
    let command_line = format!("/proc/{}/cmdline", pid().unwrap());
    let runs = || !std::fs::read(&command_line).unwrap_or_default().is_empty();
    assert!(runs() && node.stop("TERM").success());
    until("the program has ended", || !runs());
    assert!(std::fs::read_to_string(log).unwrap().contains("warming up"));
}
