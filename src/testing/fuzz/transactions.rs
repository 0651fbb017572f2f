//! Fuzzes the decoding of the records in which coordinators store their state. These describe transactional ids,
//! share groups, and the members of consumer groups, including their subscriptions and assignments.

use duramen_api::groups::consumer;
use duramen_model::Payload;
use duramen_services::groups::{reencode_member, reencode_reset, reencode_share};
use duramen_services::transactions::reencode;

/// Checks that once a record has been decoded and re-encoded, a second round trip leaves its bytes unchanged.
pub(super) fn run(bytes: &[u8]) {
    for reencode in [reencode, reencode_member, reencode_reset, reencode_share] {
        if let Some(written) = reencode(bytes) {
            assert_eq!(reencode(&written), Some(written));
        }
    }
    let metadata = Payload(bytes.to_vec().into());
    consumer::has_user_data(&metadata);
    assert!(consumer::owned_partitions(&metadata).len() <= bytes.len() / 4);
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let open = [&[1, 1, 0][..], &[0; 66]].concat();
    let participants = [1, 0, 0, 0, 7, 0, 0, 0, 3, 2, 0, 0, 0, 1, b'g'];
    let one = [0, 0, 0, 1];
    let topic = [0, 0, 0, 7];
    let partition = [0, 0, 0, 3];
    // This seed encodes a consumer group member that subscribes to topic `t`, is assigned one partition, and has none
    // to release. The 45 zero bytes include its epochs, a timeout and six empty strings.
    let member =
        [&[1][..], &[0; 45], &one, &one, b"t", &one, &topic, &one, &topic, &partition, &[0; 4]]
            .concat();
    assert!(reencode_member(&member).is_some());
    // This seed encodes a share group's delivery state for topic `t`. No records have been dropped, and the only
    // member, `m`, has locked one range of offsets.
    let run = [&[0; 15][..], &[1, 0, 1], &one, &[0; 16]].concat();
    let deliveries =
        [&[1][..], &one, b"t", &[1; 32], &[0; 4], &one, &one, b"m", &one, &run].concat();
    let settings =
        [&[1][..], &one, &[0, 0, 0, 23], b"share.auto.offset.reset", &one, b"x"].concat();
    assert!(reencode_share(&deliveries).is_some() && reencode_share(&settings).is_some());
    vec![[&open[..], &participants].concat(), open, member, deliveries, settings]
}
