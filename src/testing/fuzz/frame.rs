//! Fuzzes the decoding of frames, the on-disk form of Raft entries.

use bytes::Bytes;
use crc32c::{crc32c, crc32c_append};
use duramen_log::batch::{BatchBuilder, PREFIX_BYTES, batches, stamp};
use duramen_log::frame::{FrameFault, FrameHeader, FrameKind, HEADER_BYTES, VERSION, verify};
use duramen_model::{Offset, Record, Timestamp};

pub(super) fn run(bytes: &[u8]) {
    check_frame(bytes);
    check_frame(&sealed(bytes));
}

fn check_frame(bytes: &[u8]) {
    let found = verify(bytes);
    assert_eq!(found, verify(bytes), "results differ for the same bytes");
    let Ok(header) = found else { return };
    assert_eq!(FrameHeader::parse(bytes), Ok(header), "the header alone says the same");
    let length = header.frame_bytes as usize;
    assert!(length <= bytes.len(), "no frame is longer than what is there");
    assert_eq!(header.version, VERSION);
    assert!(header.durable < header.index, "no frame proves itself");
    assert_eq!(verify(&bytes[..length]), Ok(header), "nothing behind it counts");
    assert_eq!(verify(&bytes[..length - 1]), Err(FrameFault::Short), "all of it counts");
    let payload = &bytes[HEADER_BYTES..length];
    if header.kind == FrameKind::Internal {
        return;
    }
    let mut next = header.base;
    for batch in batches(&Bytes::copy_from_slice(payload)) {
        let (batch, _) = batch.expect("a frame holds whole batches");
        assert_eq!(batch.base_offset, next, "offsets are dense");
        next = next.plus(u64::from(batch.record_count));
    }
    assert_eq!(next, header.next_offset(), "as many records as it says");
}

/// Turns the bytes into a frame with a valid length and checksums, so that mutations get past those checks.
fn sealed(bytes: &[u8]) -> Vec<u8> {
    let mut frame = bytes.to_vec();
    reseal(&mut frame);
    frame
}

/// Overwrites the length and checksum fields so that they match the bytes. Does nothing if there is no whole header.
pub(super) fn reseal(frame: &mut [u8]) {
    if frame.len() < HEADER_BYTES {
        return;
    }
    let length = frame.len() as u64 - 8;
    frame[..8].copy_from_slice(&length.to_be_bytes());
    let mut at = HEADER_BYTES;
    let is_data = frame[12] == 1;
    while is_data && frame.len() - at > PREFIX_BYTES {
        let length = u32::from_be_bytes(frame[at + 8..at + 12].try_into().expect("4 bytes"));
        let whole = (length as usize).saturating_add(12);
        if whole <= PREFIX_BYTES {
            break;
        }
        let Some(batch) = frame[at..].get_mut(..whole) else { break };
        let crc = crc32c(&batch[PREFIX_BYTES..]);
        batch[17..21].copy_from_slice(&crc.to_be_bytes());
        at += whole;
    }
    let crc = checksum(frame, is_data);
    frame[8..12].copy_from_slice(&crc.to_be_bytes());
}

/// Computes a frame's checksum as defined in `docs/dev/formats/segment.md`.
fn checksum(frame: &[u8], is_data: bool) -> u32 {
    let mut crc = crc32c_append(crc32c(&frame[..8]), &frame[12..HEADER_BYTES]);
    let mut rest = &frame[HEADER_BYTES..];
    if !is_data {
        return crc32c_append(crc, rest);
    }
    while rest.len() >= PREFIX_BYTES {
        crc = crc32c_append(crc, &rest[..PREFIX_BYTES]);
        let length = u32::from_be_bytes(rest[8..12].try_into().expect("4 bytes"));
        let Some(behind) = rest.get((length as usize).saturating_add(12)..) else { break };
        rest = behind;
    }
    crc
}

/// Builds a frame of `count` batches with one record each, or an internal frame if `count` is 0.
pub(super) fn frame(index: u64, base: u64, count: usize, value: &[u8]) -> Vec<u8> {
    let mut frame = vec![0; HEADER_BYTES];
    frame[12..14].copy_from_slice(&[if count > 0 { 1 } else { 2 }, VERSION]);
    let fields = [(16, 1), (24, index), (32, base), (48, index - 1)];
    for (at, value) in fields {
        frame[at..at + 8].copy_from_slice(&u64::to_be_bytes(value));
    }
    frame[40..44].copy_from_slice(&(count as u32).to_be_bytes());
    for at in 0..count {
        let mut builder = BatchBuilder::new();
        let record = Record::of_value(value.to_vec(), Timestamp(1_700_000_000_000));
        builder.push(&record).expect("it fits");
        let mut batch = builder.finish().expect("a record").into_bytes().to_vec();
        stamp(&mut batch, Offset(base + at as u64), 1);
        frame.extend(batch);
    }
    if count == 0 {
        frame.extend_from_slice(value);
    }
    reseal(&mut frame);
    frame
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = vec![
        frame(1, 0, 0, b""),
        frame(9, 17, 0, b"members"),
        frame(2, 5, 1, b"one"),
        frame(3, 0, 3, b"three of them"),
    ];
    let mut torn = frame(3, 0, 2, b"torn");
    torn.truncate(torn.len() - 9);
    let mut flipped = frame(3, 0, 2, b"flipped");
    flipped[80] ^= 4;
    let mut newer = frame(4, 0, 1, b"newer");
    newer[13] = VERSION + 1;
    seeds.extend([torn, flipped, newer]);
    seeds
}
