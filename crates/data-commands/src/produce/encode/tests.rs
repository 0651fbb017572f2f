//! Tests of how `duramen produce` encodes its input lines and values.

use super::*;
use duramen_client::partition_of_key;
use duramen_model::batch::{BatchLimits, records};
use std::collections::{BTreeMap, VecDeque};

fn options() -> EncodeOptions {
    EncodeOptions {
        records_max: 3,
        bytes_max: 1 << 20,
        key_separator: None,
        key: None,
        are_tombstones: false,
        encoding: None,
        headers: Vec::new(),
        spread: None,
        compression: Compression::None,
        schemas: Arc::default(),
        progress: ProgressLine::none(),
    }
}

fn lines(text: impl Into<Vec<u8>>) -> ProduceInputSource {
    ProduceInputSource::Lines(Box::new(io::Cursor::new(text.into())))
}

fn all(input: ProduceInputSource, options: EncodeOptions) -> Vec<EncodedInputChunk> {
    let mut encoded = start(input, options).unwrap();
    std::iter::from_fn(|| encoded.blocking_recv()).map(Result::unwrap).collect()
}

fn values(encoded: &[EncodedInputChunk]) -> Vec<Vec<u8>> {
    let batches = encoded.iter().flat_map(|encoded| &encoded.batches);
    batches.flat_map(|(_, batch)| lines_in(batch)).map(|(_, value)| value).collect()
}

fn lines_in(batch: &Bytes) -> Vec<(Option<Vec<u8>>, Vec<u8>)> {
    let read = records(batch.clone(), BatchLimits::default()).map(|record| record.unwrap().1);
    read.map(|record| (record.key.map(|key| key.to_vec()), record.value.unwrap().to_vec()))
        .collect()
}

#[test]
fn every_line_becomes_a_record_in_order_and_all_input_is_accounted_for() {
    let text: String = (0..100).map(|line| format!("line {line}\r\n")).collect::<String>() + "end";
    let encoded = all(lines(text.clone()), options());
    assert!(encoded.iter().all(|encoded| (1..=3).contains(&encoded.records)));
    assert_eq!(values(&encoded).join(&b'\n'), text.as_bytes());
    let input_bytes: u64 = encoded.iter().map(|encoded| encoded.input_bytes).sum();
    assert_eq!(input_bytes, text.len() as u64);
}

#[test]
fn a_batch_ends_at_its_size() {
    let options = EncodeOptions { records_max: 1000, bytes_max: 200, ..options() };
    let text = "x".repeat(99) + "\n";
    let encoded = all(lines(text.repeat(20)), options);
    assert!(encoded.iter().all(|encoded| encoded.records <= 2), "{encoded:?}");
    assert_eq!(values(&encoded).len(), 20);
}

fn over_four(by: PartitionStrategy) -> PartitioningOptions {
    PartitioningOptions {
        partitions: NonZeroU32::new(4).unwrap(),
        strategy: by,
        first_partition: 3,
    }
}

#[test]
fn lines_are_spread_over_all_partitions_also_within_one_run() {
    let spread =
        EncodeOptions { spread: Some(over_four(PartitionStrategy::RoundRobin)), ..options() };
    let keyed = EncodeOptions { key: Some(b"k".to_vec()), records_max: 99, ..spread };
    let encoded = all(lines("a\nb\nc\nd\ne\n"), keyed);
    assert_eq!(encoded.len(), 1);
    let places = encoded[0].batches.iter();
    let places: Vec<_> = places.map(|(place, batch)| (*place, lines_in(batch).len())).collect();
    assert_eq!(places, [(Some(0), 1), (Some(1), 1), (Some(2), 1), (Some(3), 2)]);
}

#[test]
fn values_become_records_whole_with_the_key_and_headers_given() {
    let headers = vec![("h".to_owned(), b"1".to_vec())];
    let options = EncodeOptions { key: Some(b"k".to_vec()), headers, ..options() };
    let values = vec![b"a\nb".to_vec(), Vec::new()];
    let encoded = all(ProduceInputSource::Values(values), options);
    assert_eq!(encoded.len(), 1);
    let batch = encoded[0].batches[0].1.clone();
    let read: Vec<_> = records(batch, BatchLimits::default()).map(|r| r.unwrap().1).collect();
    let value = |at: usize| read[at].value.as_deref().unwrap();
    assert_eq!((read.len(), value(0), value(1)), (2, &b"a\nb"[..], &b""[..]));
    assert!(read.iter().all(|record| record.key.as_deref() == Some(b"k")));
    assert_eq!(read[1].headers[0].value.as_deref(), Some(&b"1"[..]));
}

#[test]
fn records_are_parted_by_key_in_order_and_those_without_one_take_turns() {
    let numbers: Vec<String> = (0..600)
        .map(|number| match number % 7 {
            0 => format!("{number}"),
            key => format!("key {key}:{number}"),
        })
        .collect();
    let parted = EncodeOptions {
        records_max: 20,
        key_separator: Some(b":".to_vec()),
        spread: Some(over_four(PartitionStrategy::Key)),
        ..options()
    };
    let encoded = all(lines(numbers.join("\n")), parted);
    assert!(encoded.len() > 4, "several runs: {}", encoded.len());
    let mut seen = 0;
    let mut by_key = BTreeMap::new();
    let mut keyless = [0; 4];
    for run in &encoded {
        let mut numbers = Vec::new();
        for (place, batch) in &run.batches {
            let place = place.expect("keys decide");
            let lines = lines_in(batch);
            assert!(lines.len() <= 20);
            for (key, value) in lines {
                let number: u64 = String::from_utf8(value).unwrap().parse().unwrap();
                numbers.push(number);
                match key {
                    None => keyless[place as usize] += 1,
                    Some(key) => {
                        assert_eq!(place, partition_of_key(&key, 4));
                        let before = by_key.insert(key, number);
                        assert!(before.is_none_or(|before| before < number), "in order");
                    }
                }
            }
        }
        numbers.sort_unstable();
        let expected: Vec<u64> = (seen..seen + run.records).collect();
        assert_eq!(numbers, expected, "a run is without a gap");
        seen += run.records;
    }
    assert_eq!((seen, by_key.len()), (600, 6));
    assert_eq!(keyless, [22, 21, 21, 22], "each partition has its turn");
}

/// A reader that returns prepared chunks of bytes, and then blocks until the test closes the input.
struct BlockingTestReader(VecDeque<Vec<u8>>, std::sync::mpsc::Receiver<()>);

impl Read for BlockingTestReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(piece) = self.0.pop_front() else {
            let _ = self.1.recv();
            return Ok(0);
        };
        buffer[..piece.len()].copy_from_slice(&piece);
        Ok(piece.len())
    }
}

#[test]
fn when_the_input_pauses_what_has_come_is_not_held_back() {
    let (end, wait) = std::sync::mpsc::channel();
    let input = BlockingTestReader([b"one\ntwo\nthr".to_vec()].into(), wait);
    let input = ProduceInputSource::Lines(Box::new(input));
    let mut encoded = start(input, EncodeOptions { records_max: 9, ..options() }).unwrap();
    let first = encoded.blocking_recv().unwrap().unwrap();
    assert_eq!(first.records, 2, "sent although the input has not ended");
    drop(end);
    assert_eq!(values(&[encoded.blocking_recv().unwrap().unwrap()]), [b"thr"]);
    assert!(encoded.blocking_recv().is_none());
}

#[test]
fn a_line_that_no_record_can_hold_is_named_after_all_before_it_were_sent() {
    let text = format!("short\n{}\nnever sent\n", "x".repeat(9 << 20));
    let mut encoded = start(lines(text), options()).unwrap();
    let mut outcomes = Vec::new();
    while let Some(outcome) = encoded.blocking_recv() {
        outcomes.push(outcome);
    }
    let failure = outcomes.pop().unwrap().unwrap_err();
    assert_eq!(failure.class, FailureClass::BadInput);
    assert!(failure.error.contains("line 2"), "{failure}");
    let sent: Vec<EncodedInputChunk> = outcomes.into_iter().map(Result::unwrap).collect();
    assert_eq!(values(&sent), [b"short"], "whatever the reader was doing meanwhile");
}

#[test]
fn the_key_stands_before_the_first_separator() {
    let key = |line: &'static str| split_key(line.as_bytes(), Some(b"::"));
    assert_eq!(key("a::b::c"), (Some(&b"a"[..]), &b"b::c"[..]));
    assert_eq!(key("::b"), (Some(&b""[..]), &b"b"[..]));
    assert_eq!(key("a:b"), (None, &b"a:b"[..]));
    assert_eq!(split_key(b"a:b", None), (None, &b"a:b"[..]));
}

#[test]
fn a_list_of_keys_reads_the_same_from_any_editor() {
    let keys = |text: Vec<u8>| -> Vec<Bytes> {
        let encoded = all(lines(text), EncodeOptions { are_tombstones: true, ..options() });
        let batches = encoded.into_iter().flat_map(|encoded| encoded.batches);
        let read = batches.flat_map(|(_, batch)| records(batch, BatchLimits::default()));
        read.map(|record| record.unwrap().1.key.unwrap().to_vec().into()).collect()
    };
    let utf16 = "\u{feff}ada\r\nzoë\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(keys(utf16), ["ada", "zoë"]);
    for text in ["ada\nzoë", "\u{feff}ada\r\n\r\nzoë\r\n\r\n", "ada\rzoë\r"] {
        assert_eq!(keys(text.into()), ["ada", "zoë"], "{text:?}");
    }
}
