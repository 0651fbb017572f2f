//! Fuzzes the reading of cold files, in both the batch and the row format, and of the list of cold files.

use bytes::{BufMut, Bytes};
use duramen_history::objects::PartitionObjectListing;
use duramen_log::batch::{self, BatchBuilder, DecompressedBatch};
use duramen_log::cold::{ColdFileBlockIndex, ColdFileReader, ColdList};
use duramen_log::disk::{Disk, SimDisk};
use duramen_log::{LogError, ReadMode, ReadOutcome};
use duramen_model::{Offset, Timestamp};
use std::path::Path;

const HEADER_BYTES: usize = 64;
const ENTRY_BYTES: usize = 24;

pub(super) fn run(bytes: &[u8]) {
    match super::choice(bytes, 4) {
        Some((0, bytes)) => list(bytes),
        Some((1, bytes)) => both(bytes),
        Some((2, bytes)) => both(&with_checksums(bytes.to_vec())),
        Some((_, bytes)) => rebuild(Bytes::copy_from_slice(bytes)),
        None => {}
    }
}

fn list(bytes: &[u8]) {
    let Ok(list) = ColdList::decode(bytes) else { return };
    assert_eq!(list.encode(), bytes, "there is one way to write a list");
    assert!(list.records() <= list.end.0, "more records than offsets");
}

fn both(bytes: &[u8]) {
    file(bytes);
    object(bytes);
}

/// Fuzzes two parsers of tiered storage. The input is used first as a list of object names, one per line, and then as
/// the content of an object that is read by byte ranges.
fn object(bytes: &[u8]) {
    if let Ok(name) = std::str::from_utf8(bytes) {
        let listing = PartitionObjectListing::new(&mut name.lines().map(|name| (name, 1)));
        assert!(listing.objects().iter().all(|it| listing.contiguous_end(it.base) >= it.end));
    }
    let Ok((file, table)) = ColdFileBlockIndex::header("o", bytes, bytes.len() as u64) else {
        return;
    };
    let Ok(index) = ColdFileBlockIndex::new("o", file, &bytes[table.start as usize..]) else {
        return;
    };
    for from in [file.base, Offset(file.end.0 - 1)] {
        let part = index.part(from, 100);
        assert!(part.offsets.contains(&from), "{part:?} for {from}");
        let content = &bytes[part.bytes.start as usize..part.bytes.end as usize];
        let reader = index.reader(&part, Bytes::copy_from_slice(content));
        let read = reader.read(from, file.end, 100, ReadMode::Cached);
        assert!(matches!(read, Ok(_) | Err(LogError::Corrupt { .. })), "{read:?}");
    }
}

/// Reads the input as a cold file. Every read must make progress or report corruption. If the file passes verification,
/// it must be readable to its end.
fn file(bytes: &[u8]) {
    let disk = SimDisk::new();
    let path = Path::new("/log/a.cold");
    disk.create_dir_all(Path::new("/log")).expect("an empty disk");
    disk.create_new(path).and_then(|file| file.write_at(&[bytes], 0)).expect("there is room");
    let reader = match ColdFileReader::open(&disk, path, None) {
        Ok(reader) => reader,
        Err(LogError::Corrupt { .. } | LogError::UnknownVersion { .. }) => return,
        Err(error) => panic!("{error}"),
    };
    let is_whole = reader.verify().is_ok();
    let file = reader.file();
    let mut from = file.base;
    let mut records = 0;
    loop {
        match reader.read(from, file.end, 100, ReadMode::Blocking) {
            Ok(Some(ReadOutcome::Chunk(chunk))) => {
                assert!(from < chunk.next && chunk.next <= file.end, "{chunk:?} from {from}");
                from = chunk.next;
                records += chunk.records;
            }
            Ok(None) => break,
            Err(LogError::Corrupt { .. }) if !is_whole => return,
            other => panic!("{other:?} from {from}"),
        }
    }
    assert!(!is_whole || records == file.records, "{records} records in {file:?}");
}

/// Rebuilds a batch with every second record removed, and checks that it holds exactly the remaining records.
fn rebuild(bytes: Bytes) {
    let Some(Ok((header, batch))) = batch::batches(&bytes).next() else { return };
    // Skip compressed batches, because stored batches are decompressed without a tight memory limit. The `batch` target
    // covers the codecs.
    if header.compression() != Ok(batch::Compression::None) {
        return;
    }
    let unpacked = DecompressedBatch::new(&header, &batch).expect("nothing to decompress");
    let mut target = Vec::new();
    let mut kept = Vec::new();
    let mut keeps = false;
    let mut every_other = |record: &batch::RawRecord<'_>| {
        keeps = !keeps;
        kept.extend(keeps.then_some((record.offset, record.timestamp)));
        keeps
    };
    let Ok(count) = unpacked.rebuild(&mut every_other, &mut target) else { return };
    let ascends = kept.is_sorted_by(|one, next| one.0 < next.0);
    if count == header.record_count || !ascends {
        return;
    }
    let header = batch::verify_crc(&target).expect("it was sealed");
    let mut found = Vec::new();
    let again = DecompressedBatch::new(&header, &target.into()).expect("nothing to decompress");
    again.each(&mut |record| found.push((record.offset, record.timestamp))).expect("written by us");
    assert_eq!(found, kept);
}

/// Corrects the checksums of a cold file's header and block table, so that mutations get past those checks. If the file
/// has a single block, also corrects the checksum of its batches.
fn with_checksums(mut bytes: Vec<u8>) -> Vec<u8> {
    let length = bytes.len();
    let is_rows = bytes.get(7) != Some(&0);
    let mut seal = |at: usize, covered: std::ops::Range<usize>| {
        let crc = crc32c::crc32c(&bytes[covered]);
        bytes[at..at + 4].copy_from_slice(&crc.to_be_bytes());
    };
    if length < HEADER_BYTES + ENTRY_BYTES {
        return bytes;
    }
    let table = length - ENTRY_BYTES;
    if !is_rows {
        seal(length - 4, HEADER_BYTES..table);
    }
    seal(56, if is_rows { length - 4..length } else { table..length });
    seal(60, 0..60);
    bytes
}

/// Builds a cold file with two records, starting at offset 5.
fn file_of(kind: u16, record_bytes: u32, count: u32, content: &[u8]) -> Vec<u8> {
    let mut bytes = b"DCLD\0\x01".to_vec();
    bytes.put_u16(kind);
    for number in [5, 7, 9, 2, (HEADER_BYTES + content.len()) as u64] {
        bytes.put_u64(number);
    }
    for number in [record_bytes, count, 0, 0] {
        bytes.put_u32(number);
    }
    bytes.extend_from_slice(content);
    with_checksums(bytes)
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let mut builder = BatchBuilder::new();
    for key in [b"a", b"b"] {
        builder.push_parts(Some(key), Some(b"value"), [], Timestamp(9)).expect("a small record");
    }
    let batch = builder.finish().expect("it has records").stamped(Offset(5), 1).into_bytes();
    let mut block = batch.to_vec();
    for number in [7, 9, (batch.len() as u64) << 32] {
        block.put_u64(number);
    }
    let mut rows = Vec::new();
    for part in [&b"ab"[..], b"cd", b""] {
        rows.put_u64(9);
        rows.put_slice(part);
    }
    rows.put_u32(crc32c::crc32c_append(crc32c::crc32c(&5u64.to_be_bytes()), &rows));
    let batches = file_of(0, 0, 1, &block);
    let rows = file_of(1, 2, 2, &rows);
    let mut list = Vec::new();
    for number in [5, 7, 7, 0, 100, 3, 9, 1 << 32 | 1, 7, 9] {
        list.put_u64(number);
    }
    list.extend_from_slice(&batches[..HEADER_BYTES]);
    let names =
        b"00000000000000000005-00000000000000000007-9-0000abcd.cold\nstart-00000000000000000006";
    [(0, &list[..]), (1, names), (1, &batches), (2, &batches), (2, &rows), (3, &batch)]
        .map(|(kind, bytes)| super::of_kind(kind, bytes))
        .into()
}
