//! Rejects what the compiler would follow by recursion without a limit: options in options, and long paths.

use crate::Error;
use prost_reflect::{DynamicMessage, Value};

/// Levels of brackets, and parts of a name. `protoc` permits as many levels of messages.
const LEVELS_MAX: usize = 32;
/// Each field and each reference to a type repeats the names around it.
const NAME_BYTES_MAX: usize = 512;

fn too_deep() -> Error {
    Error::limit(format!(
        "it nests more than {LEVELS_MAX} levels, or a name has more than {NAME_BYTES_MAX} bytes"
    ))
}

pub fn check(source: &str) -> Result<(), Error> {
    let (mut rest, mut levels, mut parts, mut name_bytes) = (source.as_bytes(), 0_usize, 0, 0);
    while let [first, tail @ ..] = rest {
        rest = tail;
        match first {
            b'{' | b'[' | b'<' => levels += 1,
            b'}' | b']' | b'>' => levels = levels.saturating_sub(1),
            b'.' => parts += 1,
            b'"' | b'\'' => rest = after_string(rest, *first),
            b'#' => rest = after(rest, b"\n"),
            b'/' if rest.starts_with(b"/") => rest = after(rest, b"\n"),
            b'/' if rest.starts_with(b"*") => rest = after_comment(&rest[1..]),
            _ => {}
        }
        if b";=,:{}[]".contains(first) {
            parts = 0;
        }
        name_bytes =
            if first.is_ascii_alphanumeric() || b"_.".contains(first) { name_bytes + 1 } else { 0 };
        if levels > LEVELS_MAX || parts > LEVELS_MAX || name_bytes > NAME_BYTES_MAX {
            return Err(too_deep());
        }
    }
    Ok(())
}

fn after<'t>(text: &'t [u8], end: &[u8]) -> &'t [u8] {
    text.windows(end.len()).position(|it| it == end).map_or(&[], |at| &text[at + end.len()..])
}

/// The compiler's comments nest.
fn after_comment(mut text: &[u8]) -> &[u8] {
    let mut open = 1;
    while open > 0 {
        (open, text) = match text {
            [b'*', b'/', rest @ ..] => (open - 1, rest),
            [b'/', b'*', rest @ ..] => (open + 1, rest),
            [_, rest @ ..] => (open, rest),
            [] => break,
        };
    }
    text
}

fn after_string(mut text: &[u8], quote: u8) -> &[u8] {
    loop {
        text = match text {
            [b'\\', _, rest @ ..] => rest,
            [first, rest @ ..] if *first == quote || *first == b'\n' => return rest,
            [_, rest @ ..] => rest,
            [] => return text,
        };
    }
}

/// A descriptor's own depth was limited when it was decoded.
pub fn check_descriptor(message: &DynamicMessage) -> Result<(), Error> {
    for (field, value) in message.fields() {
        match (field.name(), value) {
            ("uninterpreted_option", _) => {
                return Err(Error::new(
                    "the descriptor has options that its compiler has not resolved",
                ));
            }
            ("name" | "package" | "type_name" | "extendee", Value::String(name))
                if name.len() > NAME_BYTES_MAX =>
            {
                return Err(too_deep());
            }
            _ => {}
        }
        let parts = value.as_list().unwrap_or(std::slice::from_ref(value));
        parts.iter().filter_map(Value::as_message).try_for_each(check_descriptor)?;
    }
    Ok(())
}
