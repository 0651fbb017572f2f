//! Writes CSV cells (RFC 4180) such that no spreadsheet interprets them as formulas. This module does no I/O.

use super::format::push_escaped;
use duramen_model::escape;

/// The header row.
pub const HEADER: &str = "partition,offset,timestamp,key,value,headers\n";

/// The characters besides the comma that can start a new cell. A spreadsheet that expects semicolons or tabs ignores
/// the CSV quotes, and splits the text at each of these characters.
const OTHER_SEPARATORS: [char; 4] = [';', '\t', '\r', '\n'];

/// Writes one cell. Null is written as nothing, and an empty string as `""`.
pub fn push_cell(output: &mut Vec<u8>, bytes: Option<&[u8]>, for_terminal: bool) {
    let Some(bytes) = bytes else { return };
    let mut escaped = Vec::with_capacity(bytes.len());
    push_escaped(&mut escaped, bytes, |c| match c {
        '\t' => false,
        _ if for_terminal => escape::is_odd(c),
        // Escape control characters, because some spreadsheets drop them and would then evaluate a formula that
        // follows.
        _ => c.is_control() && !matches!(c, '\r' | '\n'),
    });
    let text = String::from_utf8_lossy(&escaped);
    let is_quoted = text.is_empty() || text.contains([',', '"']) || text.contains(OTHER_SEPARATORS);
    if is_quoted {
        output.push(b'"');
    }
    for part in text.split_inclusive(OTHER_SEPARATORS) {
        if is_formula(part) {
            output.push(b'\'');
        }
        for &byte in part.as_bytes() {
            if byte == b'"' {
                output.push(b'"');
            }
            output.push(byte);
        }
    }
    if is_quoted {
        output.push(b'"');
    }
}

/// Returns whether a spreadsheet might evaluate this text as a formula. Some spreadsheets trim the text first, or
/// accept full-width signs.
fn is_formula(text: &str) -> bool {
    let is_trimmed = |c: char| c.is_whitespace() || matches!(c, '"' | '\u{feff}' | '\u{200b}');
    let signs = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];
    text.trim_start_matches(is_trimmed).starts_with(signs) && !is_negative_number(text)
}

fn is_negative_number(text: &str) -> bool {
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    text.strip_prefix('-').is_some_and(|number| number.splitn(2, '.').all(is_digits))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cell(bytes: Option<&[u8]>) -> String {
        let mut output = Vec::new();
        push_cell(&mut output, bytes, false);
        String::from_utf8(output).unwrap()
    }

    #[test]
    fn ordinary_text_is_only_quoted() {
        for (text, written) in [
            ("a=b é", "a=b é"),
            ("-12.50", "-12.50"),
            ("", "\"\""),
            ("a,=b", "\"a,=b\""),
            ("say \"hi\"\r\nbye", "\"say \"\"hi\"\"\r\nbye\""),
        ] {
            assert_eq!(cell(Some(text.as_bytes())), written);
        }
        assert_eq!((cell(None), cell(Some(b"\xff"))), (String::new(), "\\xff".into()));
    }

    #[test]
    fn a_formula_gets_an_apostrophe_wherever_a_cell_could_begin() {
        for (text, written) in [
            ("=1+1", "'=1+1"),
            ("+49", "'+49"),
            ("-1+A1", "'-1+A1"),
            ("@SUM(A1)", "'@SUM(A1)"),
            (" =1", "' =1"),
            ("＝1", "'＝1"),
            ("\0=1", "\\x00=1"),
            ("-1\n*A1", "\"'-1\n*A1\""),
            ("\t=1", "\"\t'=1\""),
            ("a;=1;\"=2", "\"a;'=1;'\"\"=2\""),
            ("a\r\n=1", "\"a\r\n'=1\""),
        ] {
            assert_eq!(cell(Some(text.as_bytes())), written);
        }
    }
}
