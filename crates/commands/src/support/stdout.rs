//! Writes to standard output without a lock or a flush per line. A closed pipe, as with `| head`, is not an error.

use crate::{Failure, FailureClass};
use duramen_model::escape;
use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Write};
use std::os::fd::AsFd;

/// The size of the output buffer.
const BUFFER_BYTES: usize = 256 << 10;

/// Returns a writer for standard output that flushes when its buffer is full, not at each line.
pub fn buffered() -> Result<BufWriter<File>, Failure> {
    let owned = io::stdout().as_fd().try_clone_to_owned();
    let owned = owned.map_err(|error| Failure::io("cannot use standard output", &error))?;
    Ok(BufWriter::with_capacity(BUFFER_BYTES, File::from(owned)))
}

/// Writes bytes to standard output. A closed pipe is not a failure, because it means that the reader has seen enough.
pub fn write(bytes: &[u8]) -> Result<(), Failure> {
    let mut output = buffered()?;
    check_write(output.write_all(bytes).and_then(|()| output.flush())).map(|_| ())
}

/// Like [`write()`], but writes in the background, for a command that must handle signals even while nobody reads its
/// output.
pub async fn write_in_background(text: String) -> Result<(), Failure> {
    let outcome = duramen_ops::output::in_background(move || write(text.as_bytes())).await;
    outcome.map_err(|error| Failure::io("cannot write to standard output", &error))?
}

/// Writes human-readable text. Control characters are escaped, because a node's response can contain text from its
/// clients.
pub fn write_text(text: &str) -> Result<(), Failure> {
    write(escape::lines(text).as_bytes())
}

/// Writes JSON, with terminal control characters replaced by JSON escapes. Do not use [`write_text`] for JSON, because
/// its escapes would make the JSON invalid.
pub fn write_json(json: &str) -> Result<(), Failure> {
    write(super::shape::escape_json(json).as_bytes())
}

/// Writes `text` with `write_json` if `is_json` is true, and otherwise with `write_text`.
pub fn write_as(is_json: bool, text: &str) -> Result<(), Failure> {
    if is_json { write_json(text) } else { write_text(text) }
}

/// Checks the result of a write to standard output. Returns `true` on success, and `false` if the pipe was closed.
#[inline]
pub fn check_write(outcome: io::Result<()>) -> Result<bool, Failure> {
    match outcome {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(Failure::new(FailureClass::Io, "cannot write to standard output")
            .cause(error.to_string())),
    }
}
