//! Small runs that show, before each real one, that every check can fail, and that what is allowed passes.

use super::checks::check;
use super::history::{Answer, Group, History, PARKED, Partition, RECORDS, RESULTS, Request, Run};

const PARTITION: Partition = (RECORDS, 0);

pub fn prove() {
    assert_finds(&correct(), &[]);
    wrong_answers();
    wrong_logs();
    unanswered_and_concurrent_requests();
}

#[track_caller]
fn assert_finds(run: &Run, checks: &[&str]) {
    let wrong = check(run);
    assert_eq!(wrong.0.keys().copied().collect::<Vec<_>>(), checks, "{wrong:?}");
}

fn ask(run: &mut Run, request: Request, answer: Answer) {
    let call = run.history.begin(0, request);
    run.history.end(call, answer);
}

/// The correct run with further calls, one after the other.
fn with(calls: impl IntoIterator<Item = (Request, Answer)>) -> Run {
    let mut run = correct();
    for (request, answer) in calls {
        ask(&mut run, request, answer);
    }
    run
}

fn texts(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

fn produce(value: &str, offset: i64) -> (Request, Answer) {
    (Request::Produce { partition: PARTITION, value: value.into() }, Answer::Offset(offset))
}

fn fetch(offset: i64) -> Request {
    Request::Fetch { partition: PARTITION, offset }
}

fn commit(position: i64) -> (Request, Answer) {
    (Request::Commit { group: Group { name: "g".into(), member: None }, position }, Answer::Done)
}

fn position(position: i64) -> (Request, Answer) {
    (Request::Position { group: "g".into() }, Answer::Offset(position))
}

fn enqueue(queue: &str, id: &str, existed: bool) -> (Request, Answer) {
    (Request::Enqueue { queue: queue.into(), key: "" }, Answer::Enqueued { id: id.into(), existed })
}

fn dequeue(queue: &str, ids: &[&str]) -> (Request, Answer) {
    (Request::Dequeue { queue: queue.into(), limit: 1 }, Answer::Names(texts(ids)))
}

fn finish(id: &str, is_here: bool) -> (Request, Answer) {
    (Request::Finish { ids: texts(&[id]) }, Answer::Finished(vec![is_here]))
}

fn metadata(brokers: &[usize], topics: &[&str]) -> (Request, Answer) {
    let leaders = texts(topics).into_iter().map(|topic| (topic, [(0, 0)].into())).collect();
    (Request::Metadata { topic: None }, Answer::Metadata { brokers: brokers.to_vec(), leaders })
}

/// Two records, two commits, a job that is finished with a result, and one that is finished without.
fn correct() -> Run {
    let logs = [(PARTITION, texts(&["a", "b"])), ((RESULTS, 0), texts(&["1"]))].into();
    let mut run = Run { nodes: 3, history: History::default(), logs };
    let calls = [
        metadata(&[0, 1], &[RECORDS, RESULTS]),
        produce("a", 0),
        produce("b", 1),
        (fetch(1), Answer::Records(vec![(1, "b".into())])),
        (fetch(3), Answer::OutOfRange),
        (Request::End { partition: PARTITION }, Answer::Offset(2)),
        position(-1),
        commit(1),
        commit(2),
        position(2),
        (Request::ListGroups, Answer::Names(texts(&["g"]))),
        enqueue("q", "1", false),
        enqueue("q", "1", true),
        dequeue("q", &["1"]),
        dequeue("q", &[]),
        finish("1", true),
        enqueue("q", "2", false),
        dequeue("q", &["2"]),
        (Request::Ack { id: "2".into() }, Answer::Done),
        finish("2", false),
    ];
    for (request, answer) in calls {
        ask(&mut run, request, answer);
    }
    run
}

fn wrong_answers() {
    let peek = |ids| (Request::Peek { queue: "q".into() }, Answer::Names(texts(ids)));
    let no_jobs = (Request::Count, Answer::Counts([].into()));
    let cases = [
        ("denied", vec![(Request::Count, Answer::Denied("no such namespace".into()))]),
        ("brokers forgotten", vec![metadata(&[0], &[RECORDS, RESULTS])]),
        ("topic missing", vec![metadata(&[0, 1, 2], &[RECORDS])]),
        ("record lost", vec![produce("c", 2)]),
        ("record lost", vec![produce("c", 1)]),
        ("wrong read", vec![(fetch(0), Answer::Records(vec![(0, "b".into())]))]),
        ("wrong read", vec![(fetch(0), Answer::Records(vec![(1, "b".into())]))]),
        ("stale end", vec![(Request::End { partition: PARTITION }, Answer::Offset(1))]),
        ("valid offset out of range", vec![(fetch(2), Answer::OutOfRange)]),
        ("stale position", vec![position(1)]),
        ("stale position", vec![position(-1)]),
        ("stale position", vec![position(3), commit(3)]),
        // A commit that was confirmed without effect.
        ("stale position", vec![commit(1), position(2)]),
        ("acknowledgement undone", vec![dequeue("q", &["1"])]),
        ("acknowledgement undone", vec![dequeue("q", &["2"])]),
        ("finished job exists", vec![enqueue("q", "1", true)]),
        ("finished job exists", vec![peek(&["1"])]),
        ("job lost", vec![enqueue("q", "3", false)]),
        ("job missing", vec![enqueue("q", "3", false), dequeue("q", &[]), dequeue("q", &["3"])]),
        ("job missing", vec![enqueue("q", "3", false), peek(&[]), dequeue("q", &["3"])]),
        ("job missing", vec![enqueue(PARKED, "3", false), no_jobs, dequeue(PARKED, &["3"])]),
        ("result lost", vec![finish("3", true)]),
        ("result lost", vec![finish("3", false)]),
    ];
    for (check, calls) in cases {
        assert_finds(&with(calls), &[check]);
    }
    let twice = [enqueue("q", "3", false), enqueue("q", "3", false), dequeue("q", &["3"])];
    assert_finds(&with(twice), &["id given twice"]);
    let mut run = with([(Request::ListGroups, Answer::Names(Vec::new()))]);
    assert_finds(&run, &[]);
    run.nodes = 1;
    assert_finds(&run, &["group missing"]);
}

fn wrong_logs() {
    let cases = [
        ("record not sent", PARTITION, "a"),
        ("record not sent", PARTITION, "z"),
        ("result not sent", (RESULTS, 0), "1"),
        ("result not sent", (RESULTS, 0), "9"),
    ];
    for (check, partition, value) in cases {
        let mut run = correct();
        run.logs.entry(partition).or_default().push(value.into());
        assert_finds(&run, &[check]);
    }
}

fn unanswered_and_concurrent_requests() {
    // A commit without an answer may take effect after a later one.
    let mut run = correct();
    run.history.begin(0, commit(3).0);
    for (request, answer) in [commit(4), position(3)] {
        ask(&mut run, request, answer);
    }
    assert_finds(&run, &[]);

    // But it takes effect only once.
    for (request, answer) in [commit(5), position(3)] {
        ask(&mut run, request, answer);
    }
    assert_finds(&run, &["stale position"]);

    // A dequeue without an answer may have taken the job.
    let mut run = with([enqueue("q", "3", false)]);
    run.history.begin(0, dequeue("q", &[]).0);
    for (request, answer) in [dequeue("q", &[]), dequeue("q", &["3"])] {
        ask(&mut run, request, answer);
    }
    assert_finds(&run, &[]);

    // However slow a read is, it need not see what was confirmed after it began.
    let mut run = correct();
    run.logs.entry(PARTITION).or_default().push("c".into());
    let reads = [position(2), (Request::End { partition: PARTITION }, Answer::Offset(2))];
    let reads = reads.map(|(request, answer)| (run.history.begin(0, request), answer));
    for (request, answer) in [commit(3), produce("c", 2)] {
        ask(&mut run, request, answer);
    }
    for (call, answer) in reads {
        run.history.end(call, answer);
    }
    assert_finds(&run, &[]);
}
