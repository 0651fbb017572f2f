//! Ids of topics, as Kafka's newer clients use them in place of names.

use ring::digest::{Context, SHA256};

/// The id of the topic with this number. Nothing has to be stored for it: numbers are given out once, so a topic that
/// is created again under the same name has another id.
pub fn topic_uuid(cluster_id: &str, number: u32) -> [u8; 16] {
    let mut context = Context::new(&SHA256);
    context.update(cluster_id.as_bytes());
    context.update(&number.to_be_bytes());
    let digest = context.finish();
    *digest.as_ref().first_chunk().expect("a digest has 32 bytes")
}
