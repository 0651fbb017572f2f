//! Records that Kafka's consumers could not decompress are compressed again. All other batches are kept as they are.

use super::*;
use lz4_flex::frame::{BlockMode, FrameEncoder, FrameInfo};
use std::io::Write;

const LZ4_HEADER: &[u8] = b"\x04\x22\x4d\x18\x60\x40\x82";
const LZ4_LEGACY_HEADER: &[u8] = b"\x02\x21\x4c\x18";
const END_MARK: &[u8] = &[0; 4];

/// The encoded records end with zeros, which look like LZ4's end mark.
fn sample() -> Vec<Record> {
    vec![Record::of_value(vec![0u8; 100], Timestamp(1)); 2]
}

fn plain() -> Bytes {
    build(&sample(), Compression::None).into_bytes().slice(HEADER_BYTES..)
}

/// Builds a batch of the sample, whose compressed records consist of `parts`.
fn batch_of(compression: Compression, parts: &[&[u8]]) -> Vec<u8> {
    let mut batch = build(&sample(), compression).bytes()[..HEADER_BYTES].to_vec();
    batch.extend(parts.concat());
    let length = batch.len() as u32 - 12;
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    resealed(batch)
}

fn frame(info: FrameInfo, content: &[u8]) -> Vec<u8> {
    let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
    encoder.write_all(content).unwrap();
    encoder.finish().unwrap()
}

fn uncompressed_block(content: &[u8]) -> Vec<u8> {
    let field = content.len() as u32 | 0x8000_0000;
    [&field.to_le_bytes()[..], content].concat()
}

fn unportable_batches() -> Vec<(&'static str, Vec<u8>)> {
    let plain = plain();
    let (head, tail) = plain.split_at(20);
    let lz4 = |parts: &[&[u8]]| batch_of(Compression::Lz4, parts);
    let gzip = |parts: &[&[u8]]| batch_of(Compression::Gzip, parts);
    let member = |content: &[u8]| Compression::Gzip.compress(content).unwrap();
    let block = uncompressed_block;
    vec![
        ("linked", lz4(&[&frame(FrameInfo::new().block_mode(BlockMode::Linked), &plain)])),
        ("two frames", lz4(&[&frame(FrameInfo::new(), head), &frame(FrameInfo::new(), tail)])),
        ("empty block", lz4(&[LZ4_HEADER, &block(head), &block(&[]), &block(tail), END_MARK])),
        ("no end mark", lz4(&[LZ4_HEADER, &block(&plain)])),
        ("two end marks", lz4(&[LZ4_HEADER, &block(&plain), END_MARK, END_MARK])),
        ("legacy", lz4(&[LZ4_LEGACY_HEADER, &block(&plain), END_MARK])),
        ("two members", gzip(&[&member(head), &member(tail)])),
        ("empty first member", gzip(&[&member(&[]), &member(&plain)])),
    ]
}

#[test]
fn batches_that_consumers_cannot_decompress_are_recompressed() {
    let neighbour = build(&repetitive(2), Compression::Snappy).into_bytes();
    let twice_among_others = |batch: &[u8]| [&neighbour[..], batch, batch, &neighbour[..]].concat();
    for (form, batch) in unportable_batches() {
        let compression = BatchHeader::parse(&batch).unwrap().compression().unwrap();
        let expected = twice_among_others(build(&sample(), compression).bytes());
        assert_eq!(check(&twice_among_others(&batch)).unwrap().into_bytes(), expected, "{form}");
    }
}

#[test]
fn such_batches_are_readable_if_they_are_already_stored() {
    let expected = read(build(&sample(), Compression::None).into_bytes());
    for (form, batch) in unportable_batches() {
        assert_eq!(read(batch.into()), expected, "{form}");
    }
}

#[test]
fn the_optional_fields_of_an_lz4_frame_are_kept() {
    let plain = plain();
    let info = FrameInfo::new()
        .content_size(Some(plain.len() as u64))
        .block_checksums(true)
        .content_checksum(true);
    let batch = batch_of(Compression::Lz4, &[&frame(info, &plain)]);
    assert_eq!(check(&batch).unwrap().into_bytes(), batch);
}
