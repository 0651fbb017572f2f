//! Counts a connection's bytes in both directions. A connection counts as in use while a response is being written.

use super::connections::ConnectionActivityTracker;
use super::stream::MaybeTlsStream;
use duramen_observe::metrics::ProtocolMetrics;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::io::{InspectReader, InspectWriter};

pub fn with_byte_counts(
    stream: MaybeTlsStream,
    metrics: Arc<ProtocolMetrics>,
    slot: ConnectionActivityTracker,
) -> impl AsyncRead + AsyncWrite + Unpin + use<> {
    let sent = Arc::clone(&metrics);
    let writer = InspectWriter::new(stream, move |bytes: &[u8]| {
        sent.sent.add(bytes.len() as u64);
        slot.record_write();
    });
    InspectReader::new(writer, move |bytes: &[u8]| metrics.received.add(bytes.len() as u64))
}
