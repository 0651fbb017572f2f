//! Authentication between nodes without TLS. A node sends an HMAC made with `gossip.key`, the secret that all nodes
//! share. The key itself is never sent.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use http::{HeaderMap, HeaderValue};
use ring::hmac;
use std::fmt;
use tonic::metadata::AsciiMetadataValue;

/// The name of the gRPC metadata header that carries the proof.
const HEADER: &str = "duramen-peer-proof";
/// The fixed message whose HMAC a node sends as its proof. The gossip key signs this message for no other purpose.
const PURPOSE: &[u8] = b"duramen.v1 peer";

/// A proof that a node knows the gossip key. The default value has no key, so it adds no proof to outgoing calls and
/// rejects every proof from another node.
#[derive(Clone, Default)]
pub struct PeerProof(Option<(hmac::Key, AsciiMetadataValue)>);

/// Formats the value without revealing the HMAC.
impl fmt::Debug for PeerProof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PeerProof").field(&self.0.is_some()).finish()
    }
}

impl PartialEq for PeerProof {
    fn eq(&self, other: &Self) -> bool {
        let value = |proof: &Self| proof.0.as_ref().map(|(_, value)| value.clone());
        value(self) == value(other)
    }
}

impl PeerProof {
    /// Derives from the shared gossip key the HMAC with which a node proves that it belongs to the cluster.
    pub fn of(key: &[u8]) -> Self {
        let key = hmac::Key::new(hmac::HMAC_SHA256, key);
        let tag = STANDARD_NO_PAD.encode(hmac::sign(&key, PURPOSE));
        Self(tag.parse().ok().map(|tag| (key, tag)))
    }

    /// Returns whether this value holds an HMAC made with a gossip key. The default value holds none.
    pub fn is_set(&self) -> bool {
        self.0.is_some()
    }

    /// Authenticates a gRPC request to another node, by adding the HMAC to the request's metadata.
    pub fn show<T>(&self, request: &mut tonic::Request<T>) {
        if let Some((_, proof)) = &self.0 {
            let mut proof = proof.clone();
            proof.set_sensitive(true);
            request.metadata_mut().insert(HEADER, proof);
        }
    }

    /// Returns the HMAC that the calling node sent in a request's headers, if any.
    pub fn shown_in(headers: &HeaderMap) -> Option<&[u8]> {
        headers.get(HEADER).map(HeaderValue::as_bytes)
    }

    /// Returns whether the proof that another node sent was made from this node's gossip key.
    pub fn accepts(&self, shown: Option<&[u8]>) -> bool {
        let (Some((key, _)), Some(shown)) = (&self.0, shown) else { return false };
        let tag = STANDARD_NO_PAD.decode(shown);
        tag.is_ok_and(|tag| hmac::verify(key, PURPOSE, &tag).is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_with_the_key_is_accepted_and_the_key_is_not_sent() {
        let own = PeerProof::of(&[7; 32]);
        let same = PeerProof::of(&[7; 32]);
        let other = PeerProof::of(&[8; 32]);
        let headers = |proof: &PeerProof| {
            let mut request = tonic::Request::new(());
            proof.show(&mut request);
            request.metadata().clone().into_headers()
        };
        let accepts =
            |own: &PeerProof, headers: HeaderMap| own.accepts(PeerProof::shown_in(&headers));
        assert!(accepts(&own, headers(&same)));
        assert!(!accepts(&own, headers(&other)));
        assert!(!accepts(&own, HeaderMap::new()));
        assert!(!accepts(&PeerProof::default(), headers(&own)), "no key: nobody is believed");
        let (_, secret) = own.0.as_ref().unwrap();
        assert!(!format!("{own:?} {:?}", headers(&own)).contains(secret.to_str().unwrap()));
    }
}
