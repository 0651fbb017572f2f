//! Reads a text file that a user names on the command line.

use duramen_model::text_of;
use std::io::{self, Read};
use std::path::Path;

const FILE_BYTES_MAX: u64 = 32 << 20;
/// The name that stands for standard input.
pub const STANDARD_INPUT: &str = "-";

#[allow(clippy::disallowed_methods, reason = "reads the user's file")]
pub fn read(file: &Path) -> io::Result<String> {
    let source: Box<dyn Read> = if file == Path::new(STANDARD_INPUT) {
        Box::new(io::stdin())
    } else {
        Box::new(std::fs::File::open(file)?)
    };
    let mut bytes = Vec::new();
    if source.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
        let message = format!("the file may have at most {} MiB", FILE_BYTES_MAX >> 20);
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    text_of(bytes)
}
