//! Decodes text from users' files and requests, and handles the byte-order marks that some editors and shells add.

use std::borrow::Cow;
use std::io::{Error, ErrorKind, Result};

/// The byte-order mark of UTF-8.
const UTF8_MARK: &[u8] = b"\xEF\xBB\xBF";

/// Strips a byte-order mark, and converts UTF-16 with a mark to UTF-8. Only that conversion copies the bytes. Input
/// without a mark is returned unchanged, whatever its encoding.
///
/// # Errors
/// Fails if the mark indicates UTF-16 but the bytes are not valid UTF-16.
pub fn unmarked(bytes: &[u8]) -> Result<Cow<'_, [u8]>> {
    let (rest, unit): (_, fn([u8; 2]) -> u16) = match bytes {
        [0xFF, 0xFE, rest @ ..] => (rest, u16::from_le_bytes),
        [0xFE, 0xFF, rest @ ..] => (rest, u16::from_be_bytes),
        _ => return Ok(Cow::Borrowed(bytes.strip_prefix(UTF8_MARK).unwrap_or(bytes))),
    };
    let odd = || invalid("its byte-order mark says UTF-16, and it is not; save it as UTF-8");
    let (units, []) = rest.as_chunks::<2>() else { return Err(odd()) };
    let text: std::result::Result<String, _> =
        char::decode_utf16(units.iter().map(|two| unit(*two))).collect();
    text.map(|text| Cow::Owned(text.into_bytes())).map_err(|_| odd())
}

/// Decodes a file's bytes as text, and strips any byte-order mark.
///
/// # Errors
/// Fails if the bytes are neither UTF-8 nor UTF-16 with a mark.
pub fn text_of(bytes: Vec<u8>) -> Result<String> {
    let bytes = match unmarked(&bytes)? {
        Cow::Borrowed(rest) if rest.len() == bytes.len() => bytes,
        unmarked => unmarked.into_owned(),
    };
    String::from_utf8(bytes).map_err(|_| invalid("it is not UTF-8 text; save it as UTF-8"))
}

/// Splits a hand-written file into lines. Lines may end in LF, in CR LF, or in CR, which some macOS programs write.
pub fn lines_of(text: &str) -> impl Iterator<Item = &str> {
    text.lines().flat_map(|line| line.split('\r'))
}

fn invalid(what: &str) -> Error {
    Error::new(ErrorKind::InvalidData, what)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_the_same_whatever_its_byte_order_mark_says() {
        let text = "p, Jürgen 🦀, *, consume\n";
        let utf16 = |mark: [u8; 2], bytes: fn(u16) -> [u8; 2]| {
            [mark.to_vec(), text.encode_utf16().flat_map(bytes).collect()].concat()
        };
        for bytes in [
            text.as_bytes().to_vec(),
            [UTF8_MARK, text.as_bytes()].concat(),
            utf16([0xFF, 0xFE], u16::to_le_bytes),
            utf16([0xFE, 0xFF], u16::to_be_bytes),
        ] {
            assert_eq!(text_of(bytes).unwrap(), text);
        }
        assert_eq!(text_of(Vec::new()).unwrap(), "");
    }

    #[test]
    fn text_in_another_encoding_is_rejected_and_says_what_to_do() {
        // The inputs are a Windows code page, half a UTF-16 code unit, and an unpaired surrogate.
        for odd in [&b"J\xFCrgen"[..], b"\xFF\xFEa", b"\xFF\xFE\x00\xD8"] {
            let error = text_of(odd.to_vec()).unwrap_err();
            assert!(error.to_string().ends_with("save it as UTF-8"), "{error}");
        }
    }
}
