//! Fuzzes the decoding of a backup's manifest and progress notes, and of the pages of an object listing. This data is
//! untrusted, because it comes from an object store that others can write to.

use super::{choice, of_kind};
use duramen_backup::kafka::committed::extract_committed;
use duramen_backup::kafka::properties;
use duramen_backup::sample::sample;
use duramen_backup::unfinished::{NewlyUploadedPartitionFiles, UploadCheckpoint};
use duramen_backup::{Manifest, Partition};
use duramen_log::batch::{self, BatchBuilder, BatchHeader, BatchLimits};
use duramen_model::{Offset, Record, Timestamp};
use std::path::{Component, Path};

/// Decodes the input as the kind of data that its first byte selects: a raw manifest, a manifest with a valid checksum
/// line, a progress note, a listing page, or the properties or records that are read when backing up a Kafka cluster.
pub(super) fn run(bytes: &[u8]) {
    match choice(bytes, 6) {
        Some((0, rest)) => manifest(rest),
        Some((1, rest)) => manifest(&Manifest::with_header(rest)),
        Some((2, rest)) => note(&UploadCheckpoint::with_header(rest)),
        Some((3, rest)) => page(&String::from_utf8_lossy(rest)),
        Some((4, rest)) => kafka_properties(rest),
        Some((_, rest)) => kafka_records(rest),
        None => {}
    }
}

fn kafka_properties(bytes: &[u8]) {
    for value in properties::parse(bytes).unwrap_or_default().values() {
        let options = properties::jaas_options(value).unwrap_or_default();
        assert!(
            options.values().map(String::len).sum::<usize>() <= value.len(),
            "parsing must not add content"
        );
    }
}

/// Reads the bytes as record batches from a Kafka broker. The first batch's checksum is corrected beforehand, so that
/// the fuzzer reaches its records.
fn kafka_records(bytes: &[u8]) {
    let mut bytes = bytes.to_vec();
    if let Some(header) =
        BatchHeader::parse(&bytes).ok().filter(|it| it.length_bytes <= bytes.len())
    {
        // Clear the compression bits, because the `batch` target covers the codecs.
        bytes[22] &= !0b111;
        let crc = crc32c::crc32c(&bytes[batch::PREFIX_BYTES..header.length_bytes]);
        bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    }
    let wanted = Offset(1)..Offset(1 << 40);
    let limits = BatchLimits::default();
    let Ok(found) = extract_committed(bytes.into(), vec![(0, 7)], wanted.clone(), &limits, true)
    else {
        return;
    };
    let mut next = wanted.start;
    for one in found.batches {
        batch::verify_crc(&one).expect("a kept batch has its checksum");
        for record in batch::records(one, limits) {
            let (offset, _) = record.expect("a kept batch can be read");
            assert!((next..found.next).contains(&offset), "offsets rise");
            next = offset.next();
        }
    }
}

fn note(bytes: &[u8]) {
    let Some(note) = UploadCheckpoint::decode(bytes) else { return };
    assert_eq!(
        UploadCheckpoint::decode(&note.encode()).as_ref(),
        Some(&note),
        "encoding must round-trip"
    );
    UploadCheckpoint::replay(note.changes).values().for_each(has_plain_keys);
}

fn page(text: &str) {
    let Some(page) = duramen_store::listing_page(text) else { return };
    assert!(page.len() <= text.len() && text.contains("<List"), "{page}");
}

fn manifest(bytes: &[u8]) {
    let Ok(manifest) = Manifest::decode(bytes) else { return };
    assert_eq!(
        Manifest::decode(&manifest.encode()).as_ref(),
        Ok(&manifest),
        "encoding must round-trip"
    );
    manifest.partitions.iter().for_each(has_plain_keys);
}

fn has_plain_keys(of: &Partition) {
    for file in &of.files {
        let key = of.key(file);
        let is_plain = |part| matches!(part, Component::Normal(_));
        assert_eq!(Path::new(&key).components().filter(|part| is_plain(*part)).count(), 3, "{key}");
        assert_eq!(key.matches('/').count(), 2, "{key}");
    }
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let whole = sample().encode();
    let body = whole.splitn(2, |byte| *byte == b'\n').last().unwrap_or_default();
    let changes = sample()
        .partitions
        .into_iter()
        .map(|partition| NewlyUploadedPartitionFiles { kept: 0, partition });
    let note =
        UploadCheckpoint { cluster_id: "c".into(), is_full: false, changes: changes.collect() }
            .encode();
    let note = note.splitn(2, |byte| *byte == b'\n').last().unwrap_or_default();
    let page = "<?xml?><ListBucketResult><Contents><Key>a/&#x1;&amp;</Key></Contents>\
        <CommonPrefixes><Prefix>b/</Prefix></CommonPrefixes></ListBucketResult>";
    let mut builder = BatchBuilder::new();
    for time in 0..3 {
        builder.push(&Record::of_value("value", Timestamp(time))).expect("a small record");
    }
    vec![
        of_kind(0, &whole),
        of_kind(1, body),
        of_kind(1, "{}\n{}"),
        of_kind(2, note),
        of_kind(3, page),
        of_kind(4, "# c\na.b = M required \\\n name='\\u00fc' /* d */ word=x; // e\r\nc:\\t"),
        of_kind(5, builder.finish().map(|it| it.into_bytes()).unwrap_or_default()),
    ]
}
