//! The metadata that a node gossips about itself, also called its *report*. The encoding has at most 512 bytes, and
//! begins with a format version. Received metadata is validated, because anybody can send it if no gossip key is set.

use duramen_api::presence::ReportVersion;
use std::collections::BTreeMap;

/// The maximum size of a node's metadata that the gossip library, `memberlist`, allows.
pub const META_BYTES_MAX: usize = 512;
const FORMAT: u8 = 1;
const TEXT_BYTES_MAX: usize = 255;

/// The metadata that a node gossips about itself. Unknown fields are skipped, so that newer releases can add some.
#[derive(Clone, PartialEq, prost::Message)]
pub struct GossipMetadata {
    /// The id of the node's cluster, or an empty string if the node is not a member of a cluster.
    #[prost(string, tag = "1")]
    pub cluster_id: String,
    /// The node's id, or 0 if it is not a member of a cluster.
    #[prost(uint32, tag = "2")]
    pub node: u32,
    #[prost(string, tag = "3")]
    pub name: String,
    /// The address at which clients and other nodes reach the node.
    #[prost(string, tag = "4")]
    pub rpc_addr: String,
    /// The highest cluster protocol version that the node supports.
    #[prost(uint32, tag = "5")]
    pub protocol_max: u32,
    /// A number that increases at each start of the node.
    #[prost(uint64, tag = "6")]
    pub generation: u64,
    /// A number that increases each time the metadata changes within a generation.
    #[prost(uint64, tag = "7")]
    pub version: u64,
    /// Whether the node is about to leave, so that its exit does not count as a failure.
    #[prost(bool, tag = "8")]
    pub leaves: bool,
    /// The node's labels, for example `rack`.
    #[prost(btree_map = "string, string", tag = "9")]
    pub labels: BTreeMap<String, String>,
}

/// The reason why a node's gossip metadata is ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum GossipMetadataError {
    /// The bytes are not a node's gossip metadata, or use a newer format than this binary knows.
    #[error("its format is unknown to this binary")]
    Format,
    /// The metadata has a known format, but cannot be decoded.
    #[error("it cannot be read")]
    Unreadable,
    /// The named field is empty, is too long, or has characters that are not allowed in a name or an address.
    #[error("its {0} is invalid")]
    Text(&'static str),
}

impl GossipMetadata {
    /// Returns whether the node belongs to a cluster other than `own`. Returns false if either side has no cluster yet.
    pub fn is_foreign_to(&self, own: &str) -> bool {
        !own.is_empty() && !self.cluster_id.is_empty() && self.cluster_id != own
    }

    /// Returns the message to log if this metadata belongs to a node of another cluster. `own` is the local cluster id.
    pub fn foreign_cluster_message(&self, own: &str) -> String {
        let Self { name, cluster_id, .. } = self;
        format!(
            "{name} is a node of another cluster ({cluster_id}), this node is in {own}: start it \
             with the --join addresses of its own cluster, or with an empty --data-dir to join \
             this one"
        )
    }

    /// Encodes the metadata. If it exceeds `META_BYTES_MAX`, the labels are omitted and the name is truncated.
    pub fn encode_bounded(&self) -> Vec<u8> {
        let encode = |meta: &Self| {
            let mut bytes = vec![FORMAT];
            bytes.extend(prost::Message::encode_to_vec(meta));
            bytes
        };
        let whole = encode(self);
        if whole.len() <= META_BYTES_MAX {
            return whole;
        }
        let cut = |text: &str| text.chars().take(63).collect();
        let bare = encode(&Self { labels: BTreeMap::new(), name: cut(&self.name), ..self.clone() });
        assert!(bare.len() <= META_BYTES_MAX, "identity, name and address are bounded by settings");
        bare
    }

    /// Decodes and validates the gossip metadata that a node has sent.
    ///
    /// # Errors
    /// Returns the reason why the metadata must be ignored.
    pub fn decode_checked(bytes: &[u8]) -> Result<Self, GossipMetadataError> {
        let Some((&FORMAT, rest)) = bytes.split_first() else {
            return Err(GossipMetadataError::Format);
        };
        let meta: Self =
            prost::Message::decode(rest).map_err(|_| GossipMetadataError::Unreadable)?;
        // The strings are validated because they end up in the terminals, logs and data directories of other nodes.
        let is_sound =
            |text: &str| text.len() <= TEXT_BYTES_MAX && text.bytes().all(|b| b.is_ascii_graphic());
        let texts = [
            ("cluster", meta.cluster_id.as_str(), true),
            ("name", &meta.name, false),
            ("address", &meta.rpc_addr, false),
        ];
        for (what, text, may_be_empty) in texts {
            if !is_sound(text) || text.is_empty() && !may_be_empty {
                return Err(GossipMetadataError::Text(what));
            }
        }
        if !meta.labels.iter().all(|(name, value)| is_sound(name) && is_sound(value)) {
            return Err(GossipMetadataError::Text("labels"));
        }
        let port = meta.rpc_addr.rsplit_once(':').map(|(_, port)| port.parse::<u16>());
        if !matches!(port, Some(Ok(_))) {
            return Err(GossipMetadataError::Text("address"));
        }
        Ok(meta)
    }

    pub fn report_version(&self) -> ReportVersion {
        ReportVersion { generation: self.generation, version: self.version }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn meta() -> GossipMetadata {
        GossipMetadata {
            cluster_id: "c0ffee".into(),
            node: 3,
            name: "n3".into(),
            rpc_addr: "127.0.0.1:8400".into(),
            protocol_max: 1,
            generation: 1_770_000_000_000,
            version: 2,
            leaves: false,
            labels: BTreeMap::from([("rack".into(), "a".into())]),
        }
    }

    #[test]
    fn a_report_is_read_back_and_labels_that_do_not_fit_are_dropped() {
        assert_eq!(GossipMetadata::decode_checked(&meta().encode_bounded()), Ok(meta()));
        let labels = (0..8).map(|i| (format!("{i:032}"), "v".repeat(32))).collect();
        let crowded = GossipMetadata { labels, ..meta() };
        let bytes = crowded.encode_bounded();
        assert!(bytes.len() <= META_BYTES_MAX);
        let bare = GossipMetadata { labels: BTreeMap::new(), ..meta() };
        assert_eq!(GossipMetadata::decode_checked(&bytes), Ok(bare));
    }

    #[test]
    fn a_report_that_no_node_would_send_is_refused() {
        let of = |meta: GossipMetadata| GossipMetadata::decode_checked(&meta.encode_bounded());
        assert_eq!(GossipMetadata::decode_checked(&[]), Err(GossipMetadataError::Format));
        assert_eq!(GossipMetadata::decode_checked(b"\x02abc"), Err(GossipMetadataError::Format));
        assert_eq!(
            GossipMetadata::decode_checked(b"\x01\xff\xff"),
            Err(GossipMetadataError::Unreadable)
        );
        let name = |name: &str| of(GossipMetadata { name: name.into(), ..meta() });
        assert_eq!(name("\u{1b}[2J"), Err(GossipMetadataError::Text("name")));
        assert_eq!(name(""), Err(GossipMetadataError::Text("name")));
        let rpc_addr = |text: &str| of(GossipMetadata { rpc_addr: text.into(), ..meta() });
        assert_eq!(rpc_addr("nowhere"), Err(GossipMetadataError::Text("address")));
    }

    proptest! {
        #[test]
        fn no_bytes_make_the_reader_panic(bytes in prop::collection::vec(any::<u8>(), 0..600)) {
            let _ = GossipMetadata::decode_checked(&bytes);
        }
    }
}
