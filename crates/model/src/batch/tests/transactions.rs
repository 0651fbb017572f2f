//! Tests who may submit transactional batches and transaction markers, and how both are decoded.

use super::super::header::seal;
use crate::batch::{
    BatchBuilder, BatchKind, BatchLimits, HEADER_BYTES, Marker, receive, records, validate,
    validate_transactional,
};
use crate::{Record, Timestamp};
use bytes::Bytes;

const MARKER: Marker = Marker { producer_id: 7, epoch: 2, number: 258, is_commit: true };

/// Validates the batch as if it came from a plain producer, from a transactional producer, and from the partition's
/// leader. Returns whether it is accepted in each of the three cases.
fn accepted(batch: &Bytes) -> [bool; 3] {
    let limits = BatchLimits::default();
    [validate, validate_transactional, receive].map(|check| check(batch.clone(), &limits).is_ok())
}

fn batch(mut builder: BatchBuilder) -> Bytes {
    builder.push(&Record::of_value("x", Timestamp(1))).unwrap();
    builder.finish().unwrap().into_bytes()
}

fn changed(batch: &Bytes, at: usize, bits: u8) -> Bytes {
    let mut bytes = batch.to_vec();
    bytes[at] ^= bits;
    seal(&mut bytes);
    bytes.into()
}

#[test]
fn clients_bring_no_markers_and_transactional_batches_only_where_they_are_expected() {
    let of_producer = || BatchBuilder::new().with_producer(7, 2, 0);
    let marker = MARKER.to_batch(Timestamp(1)).unwrap().into_bytes();
    assert_eq!(accepted(&batch(of_producer())), [true, false, true]);
    assert_eq!(accepted(&batch(of_producer().transactional())), [false, true, true]);
    assert_eq!(accepted(&marker), [false, false, true]);
    assert_eq!(
        accepted(&changed(&batch(BatchBuilder::new()), 22, 0x10)),
        [false; 3],
        "no producer"
    );
    assert_eq!(accepted(&changed(&batch(of_producer()), 22, 0x30)), [false; 3], "no marker");
    for at in (HEADER_BYTES..marker.len()).filter(|at| !(13..16).contains(&(at - HEADER_BYTES))) {
        assert_eq!(accepted(&changed(&marker, at, 0x80)), [false; 3], "byte {at}");
    }
}

#[test]
fn a_marker_is_kafkas_control_record() {
    let marker = MARKER.to_batch(Timestamp(1)).unwrap();
    let (_, record) =
        records(marker.bytes().clone(), BatchLimits::default()).next().unwrap().unwrap();
    assert_eq!(record.key.as_deref(), Some(&[0, 0, 0, 1][..]));
    assert_eq!(record.value.as_deref(), Some(&[0, 0, 0, 0, 1, 2][..]));
    let kinds: Vec<_> = marker.producer_batches().map(|batch| batch.kind).collect();
    assert_eq!(kinds, [BatchKind::Marker { number: 258, is_commit: true }]);
    assert_eq!(Marker { number: 0, ..MARKER }.to_batch(Timestamp(1)), None);
}
