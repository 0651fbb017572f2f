//! Pure checks of what must hold after a run. `prove` shows that they detect each kind of violation.

use std::collections::{BTreeMap, BTreeSet, HashMap};

/// An acknowledged record: its producer, its number there, and the partition and offset in the acknowledgement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Acked {
    pub producer: u32,
    pub number: u64,
    pub partition: u32,
    pub offset: u64,
}

/// All that the clients know.
#[derive(Debug, Default)]
pub struct Ledger {
    pub run: u64,
    pub acked: Vec<Acked>,
    /// How many records each producer has sent, acknowledged or not.
    pub sent: BTreeMap<u32, u64>,
    /// Appends that failed for good, counted by error text.
    pub errors: BTreeMap<String, u64>,
    /// The topic also holds records that the ledger knows nothing of.
    pub is_shared: bool,
    /// Acknowledgements and reads, in the order in which they happened.
    pub history: Vec<Event>,
    /// The records that readers got while the load ran. Like acknowledged ones, they must stay at their offsets.
    pub seen: Vec<Acked>,
    /// The producer and number of each record that its producer gave up on. It may be stored behind its successors.
    pub abandoned: BTreeSet<(u32, u64)>,
    /// The size of the values that retention must leave in each replica. With `None`, no record may be removed.
    pub retained_bytes_min: Option<usize>,
}

/// An acknowledgement or a read. Its place in the history says when it happened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// Everything below `end` is acknowledged.
    Acked { partition: u32, end: u64 },
    /// A linearizable read begins.
    ReadBegan { read: u64, partition: u32 },
    /// The read ended, and saw everything below `end`.
    ReadSaw { read: u64, end: u64, node: String },
}

/// Returns the reads that missed something known when they began: acknowledged, or seen
/// by a read that had ended. A read without an end was refused, and proves nothing.
pub fn linearizable(history: &[Event]) -> Vec<String> {
    let mut wrong = Vec::new();
    let mut known: HashMap<u32, u64> = HashMap::new();
    let mut open: HashMap<u64, (u32, u64)> = HashMap::new();
    for event in history {
        match event {
            Event::Acked { partition, end } => {
                let known = known.entry(*partition).or_default();
                *known = (*known).max(*end);
            }
            Event::ReadBegan { read, partition } => {
                open.insert(*read, (*partition, known.get(partition).copied().unwrap_or(0)));
            }
            Event::ReadSaw { read, end, node } => {
                let Some((partition, due)) = open.remove(read) else { continue };
                if *end < due {
                    wrong.push(format!(
                        "stale: a linearizable read of partition {partition} at {node} saw up to \
                         {end}, {due} was known when it began"
                    ));
                }
                let known = known.entry(partition).or_default();
                *known = (*known).max(*end);
            }
        }
    }
    wrong
}

/// One partition as one replica holds it.
#[derive(Debug, Default, Clone)]
pub struct Copy {
    pub node: String,
    pub start: u64,
    /// All records from `start` on; the reader checks that there is no gap.
    pub values: Vec<Vec<u8>>,
    /// A hash of the stored batches.
    pub digest: u64,
}

pub fn value(run: u64, producer: u32, number: u64, padding: usize) -> Vec<u8> {
    let mut text = format!("{run:x}/{producer}/{number}/").into_bytes();
    text.resize(text.len() + padding, b'.');
    text
}

/// The run, producer and number of a record. `None`: the record is not from a load.
pub fn read(value: &[u8]) -> Option<(u64, u32, u64)> {
    let text = std::str::from_utf8(value).ok()?;
    let mut parts = text.split('/');
    let run = u64::from_str_radix(parts.next()?, 16).ok()?;
    Some((run, parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

/// Returns everything that is wrong.
pub fn check(ledger: &Ledger, copies: &BTreeMap<u32, Vec<Copy>>) -> Vec<String> {
    let mut wrong = Vec::new();
    for (partition, copies) in copies {
        let Some(first) = copies.first() else {
            wrong.push(format!("partition {partition}: no replica could be read"));
            continue;
        };
        for copy in copies.iter().filter(|copy| copy.start > 0) {
            let bytes: usize = copy.values.iter().map(Vec::len).sum();
            if ledger.retained_bytes_min.is_none_or(|bytes_min| bytes < bytes_min) {
                let Copy { node, start, .. } = copy;
                wrong.push(format!(
                    "partition {partition}: {node} starts at {start}, and keeps only {bytes} bytes"
                ));
            }
        }
        for other in &copies[1..] {
            let ends = |copy: &Copy| copy.start + copy.values.len() as u64;
            if ends(other) != ends(first) {
                let a = ends(first);
                let b = ends(other);
                let node = &first.node;
                let with = &other.node;
                wrong.push(format!("partition {partition}: {node} ends at {a}, {with} at {b}"));
            }
            let from = first.start.max(other.start);
            let tail = |copy: &Copy| copy.values[(from - copy.start) as usize..].to_vec();
            if tail(first) != tail(other) {
                let node = &first.node;
                let with = &other.node;
                wrong.push(format!("partition {partition}: {node} and {with} hold other records"));
            }
            if first.start == other.start && first.digest != other.digest {
                let node = &first.node;
                let with = &other.node;
                wrong.push(format!("partition {partition}: {node} and {with} hold other bytes"));
            }
        }
    }
    let mut places: HashMap<(u32, u64), Vec<(u32, u64)>> = HashMap::new();
    for (partition, copies) in copies {
        let Some(copy) = longest(copies) else { continue };
        let mut last: HashMap<u32, u64> = HashMap::new();
        for (offset, value) in (copy.start..).zip(&copy.values) {
            let Some((run, producer, number)) = read(value) else {
                if ledger.is_shared {
                    continue;
                }
                wrong.push(format!("{partition}@{offset}: a record that nobody sent"));
                continue;
            };
            if run != ledger.run {
                continue; // of an earlier load on the same topic
            }
            if ledger.sent.get(&producer).is_none_or(|sent| number >= *sent) {
                wrong
                    .push(format!("{partition}@{offset}: record {producer}/{number} was not sent"));
            }
            if !ledger.abandoned.contains(&(producer, number))
                && let Some(before) = last.insert(producer, number)
                && before > number
            {
                let order = format!("{producer}/{number} lies behind {producer}/{before}");
                wrong.push(format!("{partition}@{offset}: out of order: {order}"));
            }
            places.entry((producer, number)).or_default().push((*partition, offset));
        }
    }
    for ((producer, number), found) in &places {
        if found.len() > 1 {
            wrong.push(format!("record {producer}/{number} is stored {} times", found.len()));
        }
    }
    let mut by_offset = HashMap::new();
    for acked in ledger.acked.iter().chain(&ledger.seen) {
        let Acked { producer, number, partition, offset } = *acked;
        if let Some(other) =
            by_offset.insert((partition, offset), acked).filter(|other| *other != acked)
        {
            wrong.push(format!("two records at one offset: {other:?} and {acked:?}"));
        }
        let is_below = copies
            .get(&partition)
            .and_then(|copies| longest(copies))
            .is_some_and(|copy| offset < copy.start);
        match places.get(&(producer, number)) {
            None if is_below => {} // retention took it
            None => {
                wrong.push(format!("lost: {producer}/{number}, said to be at {partition}@{offset}"))
            }
            Some(found) if !found.contains(&(partition, offset)) => wrong.push(format!(
                "moved: {producer}/{number}, said to be at {partition}@{offset}, is at {found:?}"
            )),
            Some(_) => {}
        }
    }
    wrong.extend(linearizable(&ledger.history));
    wrong
}

/// Returns the replica from which retention has removed the least.
fn longest(copies: &[Copy]) -> Option<&Copy> {
    copies.iter().min_by_key(|copy| copy.start)
}

/// Whether each partition holds its part of the file, line by line, and nothing else.
pub fn as_it_was(parts: &[Vec<u8>], copies: &BTreeMap<u32, Vec<Copy>>) -> Vec<String> {
    let mut wrong = Vec::new();
    for (partition, part) in (0..).zip(parts) {
        let lines = part.strip_suffix(b"\n").unwrap_or(part).split(|byte| *byte == b'\n');
        let lines: Vec<&[u8]> = lines.collect();
        for copy in copies.get(&partition).into_iter().flatten() {
            let of_load = |value: &[u8]| read(value).is_some();
            let stored = copy.values.iter().map(Vec::as_slice).filter(|value| !of_load(value));
            let stored: Vec<&[u8]> = stored.collect();
            if stored != lines {
                let at = stored.iter().zip(&lines).position(|(stored, line)| stored != line);
                wrong.push(format!(
                    "partition {partition} on {}: {} records of {} lines, the first difference at \
                     {at:?}",
                    copy.node,
                    stored.len(),
                    lines.len()
                ));
            }
        }
    }
    wrong
}

/// The value at this share (0 to 1) of the sorted values; 0 if there are none.
pub fn percentile(values: &mut [u64], share: f64) -> u64 {
    values.sort_unstable();
    let place = ((values.len() as f64 - 1.0) * share).round() as usize;
    values.get(place).copied().unwrap_or(0)
}

/// Asserts that `check` detects each kind of violation. Every run begins with it, as it costs nothing.
pub fn prove() {
    let copy = |node: &str, numbers: &[u64]| Copy {
        node: node.into(),
        start: 0,
        values: numbers.iter().map(|number| value(7, 1, *number, 0)).collect(),
        digest: numbers.iter().sum(),
    };
    let acked = |number, offset| Acked { producer: 1, number, partition: 0, offset };
    let ledger = Ledger {
        run: 7,
        acked: vec![acked(0, 0), acked(1, 1), acked(2, 2)],
        sent: BTreeMap::from([(1, 3)]),
        ..Ledger::default()
    };
    let judged = |copies: Vec<Copy>| check(&ledger, &BTreeMap::from([(0, copies)])).join("; ");
    let sound = [copy("n1", &[0, 1, 2]), copy("n2", &[0, 1, 2])];
    assert_eq!(judged(sound.to_vec()), "");
    let sins: [(&str, Vec<Copy>); 6] = [
        ("lost", vec![copy("n1", &[0, 1])]),
        ("stored 2 times", vec![copy("n1", &[0, 1, 2, 2])]),
        ("out of order", vec![copy("n1", &[0, 2, 1])]),
        ("was not sent", vec![copy("n1", &[0, 1, 2, 3])]),
        ("hold other records", vec![copy("n1", &[0, 1, 2]), copy("n2", &[0, 2, 1])]),
        ("ends at", vec![copy("n1", &[0, 1, 2]), copy("n2", &[0, 1])]),
    ];
    for (sin, copies) in sins {
        let seen = judged(copies);
        assert!(seen.contains(sin), "the check does not see {sin:?}: {seen}");
    }
    let mut other_bytes = sound.to_vec();
    other_bytes[1].digest += 1;
    assert!(judged(other_bytes).contains("hold other bytes"));

    let shortened = BTreeMap::from([(0, vec![Copy { start: 2, ..copy("n1", &[2]) }])]);
    let mut ledger = ledger;
    for (retained_bytes_min, violations) in [(None, 1), (Some(100), 1), (Some(1), 0)] {
        ledger.retained_bytes_min = retained_bytes_min;
        assert_eq!(check(&ledger, &shortened).len(), violations);
    }
    ledger.seen.push(acked(1, 0));
    assert!(check(&ledger, &shortened)[0].contains("two records at one offset"));
    prove_linearizable();
    prove_as_it_was();
}

/// Asserts that a stale read, as from a lagging follower, is told from a valid one.
fn prove_linearizable() {
    let acked = |end| Event::Acked { partition: 0, end };
    let began = |read| Event::ReadBegan { read, partition: 0 };
    let saw = |read, end| Event::ReadSaw { read, end, node: "n2".into() };
    let sound = [
        vec![acked(10), began(1), saw(1, 10)],
        vec![began(1), acked(10), saw(1, 5)],
        vec![acked(10), began(1), acked(20), began(2), saw(1, 20), saw(2, 20)],
        vec![acked(10), began(1)],
        vec![acked(10), Event::ReadBegan { read: 1, partition: 1 }, saw(1, 0)],
    ];
    for history in sound {
        assert_eq!(linearizable(&history), Vec::<String>::new(), "{history:?}");
    }
    let stale = [
        // A follower that does not know yet what is committed.
        vec![acked(10), began(1), saw(1, 9)],
        // Two reads in sequence: the second one sees less.
        vec![began(1), saw(1, 10), began(2), saw(2, 9)],
        vec![acked(10), acked(5), began(1), saw(1, 7)],
    ];
    for history in stale {
        assert_eq!(linearizable(&history).len(), 1, "the check does not see it: {history:?}");
    }
}

/// Asserts that `as_it_was` detects a missing, doubled or changed line.
fn prove_as_it_was() {
    let part = b"one\n\ntwo\nthree".to_vec();
    let judged = |lines: &[&str]| {
        let values = lines.iter().map(|line| line.as_bytes().to_vec()).collect();
        let copy = Copy { values, ..Copy::default() };
        as_it_was(std::slice::from_ref(&part), &BTreeMap::from([(0, vec![copy])])).len()
    };
    assert_eq!(judged(&["one", "", "two", "three"]), 0);
    for sin in [
        &["one", "two", "three"][..],
        &["one", "", "", "two", "three"],
        &["one", "", "tvo", "three"],
    ] {
        assert_eq!(judged(sin), 1, "{sin:?}");
    }
}
