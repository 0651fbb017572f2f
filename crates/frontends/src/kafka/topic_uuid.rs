//! Topic UUIDs, which newer Kafka clients use instead of topic names.

use ring::digest::{Context, SHA256};

/// Derives a topic's UUID from the cluster id and the topic's numeric id, so nothing has to be stored. Numeric ids are
/// never reused, so a topic that is recreated under the same name gets a different UUID.
pub fn topic_uuid(cluster_id: &str, number: u32) -> [u8; 16] {
    let mut context = Context::new(&SHA256);
    context.update(cluster_id.as_bytes());
    context.update(&number.to_be_bytes());
    let digest = context.finish();
    *digest.as_ref().first_chunk().expect("a digest has 32 bytes")
}
