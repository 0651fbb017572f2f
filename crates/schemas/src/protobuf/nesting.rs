//! Rejects schemas that would make the Protobuf compiler recurse too deeply, such as those with deeply nested options
//! or with names of very many components.

use crate::Error;
use prost_reflect::{DynamicMessage, Value};

/// The maximum nesting depth of brackets, and the maximum number of components in a dotted name. The value matches
/// `protoc`'s limit on message nesting.
const LEVELS_MAX: usize = 32;
/// The maximum length of a name. It bounds memory, because the full name of each field and type repeats the names of
/// all enclosing messages.
const NAME_BYTES_MAX: usize = 512;
/// The maximum total length of the names of all enclosing messages.
const SCOPE_BYTES_MAX: usize = 768;

fn too_deep() -> Error {
    Error::limit(format!(
        "it nests more than {LEVELS_MAX} levels, or a fully qualified name has more than \
         {NAME_BYTES_MAX} bytes"
    ))
}

pub fn check(source: &str) -> Result<(), Error> {
    // `scopes` has one entry for each open bracket: the length of the qualified name of the scope that it opens.
    let mut rest = source.as_bytes();
    let mut scopes = Vec::new();
    let mut parts = 0;
    let mut name_bytes = 0;
    while let [first, tail @ ..] = rest {
        rest = tail;
        match first {
            b'{' | b'[' | b'<' => scopes.push(scopes.last().unwrap_or(&0) + name_bytes),
            b'}' | b']' | b'>' => _ = scopes.pop(),
            b'.' => parts += 1,
            b'"' | b'\'' => rest = after_string(rest, *first),
            b'#' => rest = after(rest, b"\n"),
            b'/' if rest.starts_with(b"/") => rest = after(rest, b"\n"),
            b'/' if rest.starts_with(b"*") => rest = after_comment(&rest[1..]),
            _ => {}
        }
        if b";=,:{}[]".contains(first) {
            parts = 0;
            name_bytes = 0;
        }
        // White space may appear between the components of a name.
        name_bytes += usize::from(first.is_ascii_alphanumeric() || b"_.".contains(first));
        if scopes.len().max(parts) > LEVELS_MAX
            || name_bytes > NAME_BYTES_MAX
            || scopes.last().is_some_and(|scope| *scope > SCOPE_BYTES_MAX)
        {
            return Err(too_deep());
        }
    }
    Ok(())
}

fn after<'t>(text: &'t [u8], end: &[u8]) -> &'t [u8] {
    text.windows(end.len()).position(|it| it == end).map_or(&[], |at| &text[at + end.len()..])
}

/// Skips the rest of a block comment. The compiler allows block comments to nest.
fn after_comment(mut text: &[u8]) -> &[u8] {
    let mut open = 1;
    while open > 0 {
        text = match text {
            [b'*', b'/', rest @ ..] => {
                open -= 1;
                rest
            }
            [b'/', b'*', rest @ ..] => {
                open += 1;
                rest
            }
            [_, rest @ ..] => rest,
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

/// Checks the name lengths in a descriptor, and rejects unresolved options. The descriptor's depth was already limited
/// when it was decoded.
pub fn check_descriptor(message: &DynamicMessage, mut scope_bytes: usize) -> Result<(), Error> {
    scope_bytes +=
        message.get_field_by_name("name").map_or(0, |it| it.as_str().map_or(0, str::len));
    if scope_bytes > SCOPE_BYTES_MAX + NAME_BYTES_MAX {
        return Err(too_deep());
    }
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
        parts
            .iter()
            .filter_map(Value::as_message)
            .try_for_each(|part| check_descriptor(part, scope_bytes))?;
    }
    Ok(())
}
