//! Pure checks of a recorded run. They compare the order of events and never their duration.
//! `proof.rs` shows that each of them can fail.

use super::history::{Answer, Call, History, PARKED, RECORDS, RESULTS, Request, Run};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::Hash;

/// The violations, by the name of the check that found them.
#[derive(Debug, Default)]
pub struct Violations(pub BTreeMap<&'static str, Vec<String>>);

impl Violations {
    pub fn add(&mut self, check: &'static str, text: String) {
        self.0.entry(check).or_default().push(text);
    }

    fn of_call(&mut self, check: &'static str, call: &Call, why: &str) {
        let Call { node, request, began, ended } = call;
        let answer = ended.as_ref().map(|(_, answer)| format!("{answer:?}")).unwrap_or_default();
        let node = node + 1;
        self.add(
            check,
            format!("at {began}, n{node} answered {request:?} with {answer:.200}: {why}"),
        );
    }
}

pub fn check(run: &Run) -> Violations {
    let mut wrong = Violations::default();
    for check in [denials, records, ends, positions, listed_groups, ids, jobs, ready_jobs, results]
    {
        check(run, &mut wrong);
    }
    wrong
}

/// For each key, a number that changes with time.
struct Timeline<K>(HashMap<K, Vec<(u64, i64)>>);

impl<K: Hash + Eq> Timeline<K> {
    /// From events of key, time and number. `combine` joins an event's number with that of the time before.
    fn new(events: impl Iterator<Item = (K, u64, i64)>, combine: fn(i64, i64) -> i64) -> Self {
        let mut by_key: HashMap<K, Vec<(u64, i64)>> = HashMap::new();
        for (key, time, number) in events {
            by_key.entry(key).or_default().push((time, number));
        }
        for events in by_key.values_mut() {
            events.sort_unstable();
            for at in 1..events.len() {
                events[at].1 = combine(events[at - 1].1, events[at].1);
            }
        }
        Self(by_key)
    }

    /// The number just before `time`; `None` without an earlier event.
    fn before(&self, key: &K, time: u64) -> Option<i64> {
        let events = self.0.get(key)?;
        let earlier = events.partition_point(|(at, _)| *at < time);
        Some(events[earlier.checked_sub(1)?].1)
    }
}

/// Everything that the clients name exists and is permitted, so no node may deny it or leave it out.
fn denials(run: &Run, wrong: &mut Violations) {
    for (call, _, answer) in run.history.answered() {
        match (&call.request, answer) {
            (_, Answer::Denied(_)) => wrong.of_call("denied", call, "clients give up after that"),
            (Request::Metadata { topic }, Answer::Metadata { brokers, leaders }) => {
                // A client replaces its list of brokers with this one.
                if brokers.len() <= run.nodes / 2 {
                    wrong.of_call("brokers forgotten", call, "a majority may be without them");
                }
                let due = topic.map_or_else(|| vec![RECORDS, RESULTS], |topic| vec![topic]);
                if !due.iter().all(|topic| leaders.contains_key(*topic)) {
                    wrong.of_call("topic missing", call, &format!("{due:?} exist"));
                }
            }
            _ => {}
        }
    }
}

/// The logs hold what was acknowledged and what was read, nothing twice, and nothing that was not sent.
fn records(run: &Run, wrong: &mut Violations) {
    let is_at = |partition, offset: i64, value: &String| {
        let log = run.logs.get(partition);
        log.and_then(|log| log.get(usize::try_from(offset).ok()?)) == Some(value)
    };
    let mut sent = HashSet::new();
    for call in &run.history.calls {
        let answer = call.ended.as_ref().map(|(_, answer)| answer);
        match (&call.request, answer) {
            (Request::Produce { partition, value }, answer) => {
                sent.insert((partition, value));
                if matches!(answer, Some(Answer::Offset(at)) if !is_at(partition, *at, value)) {
                    wrong.of_call("record lost", call, "the log does not have it there");
                }
            }
            (Request::Fetch { partition, offset }, Some(Answer::Records(records))) => {
                let is_right = |(due, (at, value)): (i64, &(i64, String))| {
                    due == *at && is_at(partition, due, value)
                };
                if !(*offset..).zip(records).all(is_right) {
                    wrong.of_call("wrong read", call, "the log has other records there");
                }
            }
            _ => {}
        }
    }
    for (partition, log) in run.logs.iter().filter(|((topic, _), _)| *topic == RECORDS) {
        for value in log.iter().filter(|value| !sent.remove(&(partition, *value))) {
            wrong.add("record not sent", format!("{partition:?} has {value:?} too often"));
        }
    }
}

/// No answer puts the end of a partition before a record that a client knew of.
fn ends(run: &Run, wrong: &mut Violations) {
    let known =
        run.history.answered().filter_map(|(call, ended, answer)| match (&call.request, answer) {
            (Request::Produce { partition, .. }, Answer::Offset(at)) => {
                Some((*partition, ended, at + 1))
            }
            (Request::End { partition }, Answer::Offset(end)) => Some((*partition, ended, *end)),
            (Request::Fetch { partition, .. }, Answer::Records(records)) => {
                Some((*partition, ended, records.last()?.0 + 1))
            }
            _ => None,
        });
    let known = Timeline::new(known, i64::max);
    for (call, _, answer) in run.history.answered() {
        let (Request::End { partition } | Request::Fetch { partition, .. }) = &call.request else {
            continue;
        };
        let end = known.before(partition, call.began).unwrap_or(0);
        let check = match (&call.request, answer) {
            (Request::End { .. }, Answer::Offset(said)) if *said < end => "stale end",
            (Request::Fetch { offset, .. }, Answer::OutOfRange) if *offset <= end => {
                "valid offset out of range"
            }
            _ => continue,
        };
        wrong.of_call(check, call, &format!("the end was known to be {end} or more"));
    }
}

/// For each group, when the newest of its confirmed commits began.
fn confirmed_commits(history: &History) -> Timeline<&String> {
    let commits = history.answered().filter_map(|(call, ended, answer)| match &call.request {
        Request::Commit { group, .. } if *answer == Answer::Done => {
            Some((&group.name, ended, call.began as i64))
        }
        _ => None,
    });
    Timeline::new(commits, i64::max)
}

/// The reads of positions: each with its group, its end, and the position.
fn read_positions(history: &History) -> impl Iterator<Item = (&Call, &String, u64, i64)> {
    history.answered().filter_map(|(call, ended, answer)| match (&call.request, answer) {
        (Request::Position { group }, Answer::Offset(at)) => Some((call, group, ended, *at)),
        _ => None,
    })
}

/// A position that is read was committed, and no confirmed commit lies between that commit and the read.
fn positions(run: &Run, wrong: &mut Violations) {
    // For each commit of a position: when it began, and by when it had taken effect.
    let mut commits: HashMap<(&String, i64), Vec<(u64, u64)>> = HashMap::new();
    for call in &run.history.calls {
        if let Request::Commit { group, position } = &call.request {
            let ended = call.ended.as_ref().map_or(u64::MAX, |(at, _)| *at);
            commits.entry((&group.name, *position)).or_default().push((call.began, ended));
        }
    }
    // The only commit of a position has taken effect once that is read, also without an answer.
    for (_, group, read, position) in read_positions(&run.history) {
        if let Some([(_, ended)]) = commits.get_mut(&(group, position)).map(Vec::as_mut_slice) {
            *ended = read.min(*ended);
        }
    }
    let newest = confirmed_commits(&run.history);
    for (call, group, read, position) in read_positions(&run.history) {
        let newest = newest.before(&group, call.began).map(|began| began as u64);
        let explains = |(began, ended): &(u64, u64)| *began < read && Some(*ended) > newest;
        let is_right = match commits.get(&(group, position)) {
            Some(commits) => commits.iter().any(explains),
            None => position == -1 && newest.is_none(),
        };
        if !is_right {
            let why = format!("the last confirmed commit before it began at {newest:?}");
            wrong.of_call("stale position", call, &why);
        }
    }
}

/// A single node lists all groups. In a cluster each lists its own, and these change between two requests.
fn listed_groups(run: &Run, wrong: &mut Violations) {
    let commits = confirmed_commits(&run.history);
    for (call, _, answer) in run.history.answered().filter(|_| run.nodes == 1) {
        let (Request::ListGroups, Answer::Names(listed)) = (&call.request, answer) else {
            continue;
        };
        let exists = |group: &&&String| commits.before(group, call.began).is_some();
        if let Some(group) = commits.0.keys().filter(exists).find(|it| !listed.contains(it)) {
            wrong.of_call("group missing", call, &format!("{group} has a position"));
        }
    }
}

/// No two jobs have the same id.
fn ids(run: &Run, wrong: &mut Violations) {
    let mut given = HashSet::new();
    for (call, _, answer) in run.history.answered() {
        if matches!(answer, Answer::Enqueued { id, existed: false } if !given.insert(id)) {
            wrong.of_call("id given twice", call, "another job has it");
        }
    }
}

/// The jobs that a request is to finish.
fn finished_by(request: &Request) -> &[String] {
    match request {
        Request::Finish { ids } => ids,
        Request::Ack { id } => std::slice::from_ref(id),
        _ => &[],
    }
}

/// Every job is delivered by the end of the run, and is gone once its acknowledgement is confirmed.
fn jobs(run: &Run, wrong: &mut Violations) {
    let confirmed = run.history.answered().filter(|(.., it)| !matches!(it, Answer::Denied(_)));
    let finished = confirmed.flat_map(|(call, ended, _)| {
        finished_by(&call.request).iter().map(move |id| (id, ended, ended as i64))
    });
    let finished = Timeline::new(finished, i64::min);
    let mut delivered = HashSet::new();
    for (call, _, answer) in run.history.answered() {
        let (check, ids) = match (&call.request, answer) {
            (Request::Dequeue { .. }, Answer::Names(ids)) => {
                delivered.extend(ids);
                ("acknowledgement undone", ids.as_slice())
            }
            (Request::Peek { .. }, Answer::Names(ids)) => ("finished job exists", ids.as_slice()),
            (_, Answer::Enqueued { id, .. }) => ("finished job exists", std::slice::from_ref(id)),
            _ => continue,
        };
        for id in ids {
            if let Some(at) = finished.before(&id, call.began) {
                wrong.of_call(check, call, &format!("{id} was confirmed as finished at {at}"));
            }
        }
    }
    for (call, _, answer) in run.history.answered() {
        if matches!(answer, Answer::Enqueued { id, .. } if !delivered.contains(id)) {
            wrong.of_call("job lost", call, "it was never delivered");
        }
    }
}

/// No answer leaves out a job that was enqueued before, and that no worker can have taken.
fn ready_jobs(run: &Run, wrong: &mut Violations) {
    let added = run.history.answered().filter_map(|(call, ended, answer)| {
        let Request::Enqueue { queue, .. } = &call.request else { return None };
        let is_new = matches!(answer, Answer::Enqueued { existed: false, .. });
        is_new.then_some((queue.as_str(), ended, 1))
    });
    let taken = run.history.calls.iter().filter_map(|call| {
        let Request::Dequeue { queue, limit } = &call.request else { return None };
        let count = match &call.ended {
            Some((_, Answer::Names(ids))) => ids.len() as i64,
            _ => i64::from(*limit),
        };
        Some((queue.as_str(), call.began, count))
    });
    let added = Timeline::new(added, |a, b| a + b);
    let taken = Timeline::new(taken, |a, b| a + b);
    for (call, ended, answer) in run.history.answered() {
        let (queue, said) = match (&call.request, answer) {
            (Request::Dequeue { queue, .. } | Request::Peek { queue }, Answer::Names(ids))
                if ids.is_empty() =>
            {
                (queue.as_str(), 0)
            }
            (_, Answer::Counts(counts)) => (PARKED, counts.get(PARKED).copied().unwrap_or(0)),
            _ => continue,
        };
        let least = added.before(&queue, call.began).unwrap_or(0)
            - taken.before(&queue, ended).unwrap_or(0);
        if (said as i64) < least {
            wrong.of_call("job missing", call, &format!("{queue} had {least} or more"));
        }
    }
}

/// The jobs that must have a result: a request with one finished them.
pub fn results_due(history: &History) -> BTreeSet<&String> {
    let acked = history.calls.iter().filter(|call| matches!(call.request, Request::Ack { .. }));
    let acked: HashSet<&String> = acked.flat_map(|call| finished_by(&call.request)).collect();
    let mut due = BTreeSet::new();
    for (call, _, answer) in history.answered() {
        let Answer::Finished(here) = answer else { continue };
        // If the job was gone already and nobody tried without a result, an unanswered request with one finished it.
        let ids = finished_by(&call.request).iter().zip(here);
        due.extend(ids.filter(|(id, here)| **here || !acked.contains(id)).map(|(id, _)| id));
    }
    due
}

/// A job has a result if a request with one finished it, and never two.
fn results(run: &Run, wrong: &mut Violations) {
    let calls = run.history.calls.iter();
    let calls = calls.filter(|call| matches!(call.request, Request::Finish { .. }));
    let mut sent: HashSet<&String> = calls.flat_map(|call| finished_by(&call.request)).collect();
    let mut due = results_due(&run.history);
    for id in run.logs.get(&(RESULTS, 0)).into_iter().flatten() {
        due.remove(id);
        if !sent.remove(id) {
            wrong.add("result not sent", format!("{id} has too many results"));
        }
    }
    for id in due {
        wrong.add("result lost", format!("{id} was finished with a result"));
    }
}
