//! Decodes bytes, and splits the text into numbered lines. CRLF and CR become LF.

use super::{InputError, InputRecordSink};
use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};

/// The number of leading bytes that identify the type of a file.
const SIGNATURE_BYTES: usize = 4;
/// The number of bytes of text that are decoded at once.
const DECODED_BYTES: usize = 16 << 10;

const SAVE_AS_CSV: &str = "save the sheet as \"CSV UTF-8\", or unpack the archive";
const CONVERT: &str = "convert it: iconv -f UTF-32 -t UTF-8 FILE | duramen produce …";

/// The file types that cannot be read, each with its magic bytes, a description and advice.
const UNREADABLE: [(&[u8], &str, &str); 7] = [
    (b"\x1f\x8b", "compressed with gzip", "unpack it: gzip -dc FILE | duramen produce …"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd", "unpack it: zstd -dc FILE | duramen produce …"),
    (b"\xfd7zX", "compressed with xz", "unpack it: xz -dc FILE | duramen produce …"),
    (b"PK\x03\x04", "a spreadsheet (.xlsx, .ods) or a zip archive", SAVE_AS_CSV),
    (b"\xd0\xcf\x11\xe0", "a spreadsheet (.xls)", "save the sheet as \"CSV UTF-8\""),
    (b"\xff\xfe\0\0", "UTF-32", CONVERT),
    (b"\0\0\xfe\xff", "UTF-32", CONVERT),
];

/// Detects the encoding from the first bytes of a text. Returns the encoding and the length of its byte-order mark.
/// UTF-16 without a mark is recognised if it starts with two ASCII characters, because each then has a zero byte.
pub fn unicode_of(start: &[u8]) -> Option<(&'static Encoding, usize)> {
    Encoding::for_bom(start).or(match start {
        [1..=127, 0, 1..=127, 0, ..] => Some((UTF_16LE, 0)),
        [0, 1..=127, 0, 1..=127, ..] => Some((UTF_16BE, 0)),
        _ => None,
    })
}

/// A line of the file.
#[derive(Debug, Clone, Copy)]
pub struct InputLine<'l> {
    /// The line number, counted from 1.
    pub number: u64,
    /// The text of the line. It contains exactly one newline, at its end.
    pub text: &'l str,
}

impl<'l> InputLine<'l> {
    /// Returns the line without a leading byte-order mark. Concatenating files can leave such a mark on any line.
    pub fn without_bom(self) -> &'l str {
        self.text.trim_start_matches('\u{feff}')
    }
}

pub struct InputLineSplitter {
    requested_encoding: Option<&'static Encoding>,
    /// The first bytes of the file, buffered until the decoder is chosen.
    start: Vec<u8>,
    decoder: Option<Decoder>,
    /// The part of the current line that has been read so far.
    line: String,
    number: u64,
    line_bytes_max: usize,
    /// Whether a lone CR is ordinary text, so that only LF and CRLF end a line.
    is_cr_text: bool,
    is_after_cr: bool,
}

impl InputLineSplitter {
    pub fn new(
        requested_encoding: Option<&'static Encoding>,
        line_bytes_max: usize,
        is_cr_text: bool,
    ) -> Self {
        let start = Vec::new();
        let line = String::new();
        Self {
            requested_encoding,
            start,
            decoder: None,
            line,
            number: 1,
            line_bytes_max,
            is_cr_text,
            is_after_cr: false,
        }
    }

    /// Decodes the next piece of input, and calls `take` for each line that it completes. If `is_last` is true, a final
    /// line without a newline is passed to `take` too.
    pub fn push_bytes<S: InputRecordSink>(
        &mut self,
        mut piece: &[u8],
        is_last: bool,
        sink: &mut S,
        mut take: impl FnMut(InputLine<'_>, &mut S) -> Result<(), S::Error>,
    ) -> Result<(), S::Error> {
        let mut decoder = match self.decoder.take() {
            Some(decoder) => decoder,
            None => {
                // Stop at a newline, so that a short first line is not delayed until more input arrives.
                while self.start.len() < SIGNATURE_BYTES && !self.start.ends_with(b"\n") {
                    match piece.split_off_first() {
                        Some(byte) => self.start.push(*byte),
                        None if is_last => break,
                        None => return Ok(()),
                    }
                }
                let (encoding, mark_bytes) = self.encoding(sink)?;
                let mut decoder = encoding.new_decoder_without_bom_handling();
                let start = self.start.split_off(mark_bytes);
                self.decode(&mut decoder, &start, false, &mut |line| take(line, sink))?;
                decoder
            }
        };
        let mut take = |line: InputLine<'_>| take(line, sink);
        self.decode(&mut decoder, piece, is_last, &mut take)?;
        self.decoder = Some(decoder);
        if is_last && !self.line.is_empty() { self.end_line(&mut take) } else { Ok(()) }
    }

    fn encoding(
        &self,
        sink: &mut impl InputRecordSink,
    ) -> Result<(&'static Encoding, usize), InputError> {
        if let Some((_, kind, advice)) =
            UNREADABLE.iter().find(|(signature, ..)| self.start.starts_with(signature))
        {
            return Err(InputError::new(
                1,
                "cannot be read",
                format!("the file is {kind}"),
                *advice,
            ));
        }
        Ok(match (unicode_of(&self.start), self.requested_encoding) {
            (None, requested_encoding) => (requested_encoding.unwrap_or(UTF_8), 0),
            (Some((_, 0)), Some(requested_encoding)) => (requested_encoding, 0),
            (Some((found, 0)), None) => {
                let name = found.name();
                sink.note(&format!(
                    "the file looks like {name}, and is decoded as such; --encoding overrides that"
                ));
                (found, 0)
            }
            (Some((found, mark_bytes)), requested_encoding) => {
                if requested_encoding.is_some_and(|requested_encoding| requested_encoding != found)
                {
                    let name = found.name();
                    sink.note(&format!(
                        "the file's byte-order mark says {name}, which overrides --encoding"
                    ));
                }
                (found, mark_bytes)
            }
        })
    }

    fn decode<E: From<InputError>>(
        &mut self,
        decoder: &mut Decoder,
        mut bytes: &[u8],
        is_last: bool,
        take: &mut impl FnMut(InputLine<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut text = String::with_capacity(DECODED_BYTES);
        loop {
            text.clear();
            let (result, read) =
                decoder.decode_to_string_without_replacement(bytes, &mut text, is_last);
            bytes = &bytes[read..];
            self.split(&text, take)?;
            match result {
                DecoderResult::InputEmpty => return Ok(()),
                DecoderResult::OutputFull => {}
                DecoderResult::Malformed(..) => {
                    return Err(InputError::new(
                        self.number,
                        format!("is not {} text", decoder.encoding().name()),
                        "the file has another encoding, or is cut off or binary",
                        "name the encoding, such as --encoding windows-1252 for Excel in Western \
                         Europe and the Americas",
                    )
                    .into());
                }
            }
        }
    }

    fn split<E: From<InputError>>(
        &mut self,
        mut text: &str,
        take: &mut impl FnMut(InputLine<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        while !text.is_empty() {
            if std::mem::take(&mut self.is_after_cr) {
                text = text.strip_prefix('\n').unwrap_or(text);
            }
            let end =
                text.bytes().position(|byte| byte == b'\n' || byte == b'\r' && !self.is_cr_text);
            self.line.push_str(&text[..end.unwrap_or(text.len())]);
            if self.line.len() > self.line_bytes_max {
                return Err(self.too_long().into());
            }
            let Some(end) = end else { break };
            self.is_after_cr = text.as_bytes()[end] == b'\r';
            text = &text[end + 1..];
            self.end_line(take)?;
        }
        Ok(())
    }

    fn end_line<E>(
        &mut self,
        take: &mut impl FnMut(InputLine<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        if self.line.ends_with('\r') {
            self.line.pop();
        }
        self.line.push('\n');
        take(InputLine { number: self.number, text: &self.line })?;
        self.line.clear();
        self.number += 1;
        Ok(())
    }

    fn too_long(&self) -> InputError {
        let advice = if self.line.starts_with('[') {
            super::jsonl::SPLIT_THE_ARRAY
        } else {
            "split or leave out that line"
        };
        let cause = format!("it has more than {} bytes", self.line_bytes_max);
        InputError::new(self.number, "is too large for a record", cause, advice)
    }
}
