//! Tests that validation corrects a batch's maximum timestamp if it does not match the batch's records.

use super::*;

fn with_max(batch: &ValidBatches, max: i64) -> Vec<u8> {
    let mut batch = batch.bytes().to_vec();
    batch[35..43].copy_from_slice(&max.to_be_bytes());
    resealed(batch)
}

proptest! {
    #[test]
    fn the_latest_timestamp_is_that_of_the_records_whatever_the_header_says(
        requests in proptest::collection::vec((any_records(), any_compression()), 1..4),
        claimed in prop_oneof![Just(-1i64), Just(0), any::<i64>()],
    ) {
        let right: Vec<_> = requests.iter().map(|(records, codec)| build(records, *codec)).collect();
        let claims: Vec<u8> = right.iter().flat_map(|batch| with_max(batch, claimed)).collect();
        let right = ValidBatches::join(right).unwrap();
        prop_assert_eq!(check(&claims).unwrap(), right);
    }
}

#[test]
fn a_batch_that_is_right_is_kept_as_it_came_without_a_copy() {
    let batch = build(&repetitive(3), Compression::Zstd).into_bytes();
    let taken = validate(batch.clone(), &BatchLimits::default()).unwrap();
    assert_eq!(taken.bytes().as_ptr(), batch.as_ptr());
}
