//! Reads the `SETTINGS` frame with which each side opens an HTTP/2 connection. hyper does not expose its values.

pub(super) const MAX_CONCURRENT_STREAMS: u16 = 3;
const INITIAL_WINDOW_SIZE: u16 = 4;
const SETTINGS_FRAME_TYPE: u8 = 4;

/// Enough bytes for a frame with every setting that is defined.
pub const SETTINGS_BYTES_MAX: usize = 128;

/// The receive window that a node announces on its connection for Raft entries. It receives only acknowledgements there,
/// so the value is free to mark the connection. A server must choose its own window before it reads any request.
pub(super) const ENTRIES_MARKER_WINDOW: u32 = 0x0001_d07a;

/// Returns whether the bytes after a client's preface claim that the connection carries Raft entries.
pub fn announces_entries(bytes: &[u8]) -> bool {
    let window = payload(bytes).and_then(|settings| value(settings, INITIAL_WINDOW_SIZE));
    window == Some(ENTRIES_MARKER_WINDOW)
}

/// Returns the frame's payload, if `bytes` start with a complete `SETTINGS` frame.
pub(super) fn payload(bytes: &[u8]) -> Option<&[u8]> {
    let (&[high, middle, low, kind, ..], rest) = bytes.split_first_chunk::<9>()?;
    let length = u32::from_be_bytes([0, high, middle, low]);
    rest.get(..length as usize).filter(|_| kind == SETTINGS_FRAME_TYPE)
}

pub(super) fn value(payload: &[u8], id: u16) -> Option<u32> {
    let (settings, _) = payload.as_chunks::<6>();
    let [_, _, value @ ..] = settings.iter().rfind(|it| it.starts_with(&id.to_be_bytes()))?;
    Some(u32::from_be_bytes(*value))
}
