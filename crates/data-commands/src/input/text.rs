//! Decodes bytes, and splits the text into numbered lines. CRLF and CR become LF.

use super::InputError;
use encoding_rs::{Decoder, DecoderResult, Encoding};

/// The number of bytes of text that are decoded at once.
const DECODED_BYTES: usize = 16 << 10;
const UNPACK: &str = "unpack a compressed file, and save a spreadsheet as \"CSV UTF-8\"";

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
    decoder: Decoder,
    /// The part of the current line that has been read so far.
    line: String,
    number: u64,
    line_bytes_max: usize,
    /// Whether a lone CR is ordinary text, so that only LF and CRLF end a line.
    is_cr_text: bool,
    is_after_cr: bool,
}

impl InputLineSplitter {
    /// Creates a splitter for text in `encoding`. A byte-order mark overrides that encoding.
    pub fn new(encoding: &'static Encoding, line_bytes_max: usize, is_cr_text: bool) -> Self {
        Self {
            decoder: encoding.new_decoder(),
            line: String::new(),
            number: 1,
            line_bytes_max,
            is_cr_text,
            is_after_cr: false,
        }
    }

    /// Decodes the next piece of input, and calls `take` for each line that it completes. If `is_last` is true, a final
    /// line without a newline is passed to `take` too.
    pub fn push_bytes<E: From<InputError>>(
        &mut self,
        mut piece: &[u8],
        is_last: bool,
        mut take: impl FnMut(InputLine<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut text = String::with_capacity(DECODED_BYTES);
        loop {
            text.clear();
            let (result, read) =
                self.decoder.decode_to_string_without_replacement(piece, &mut text, is_last);
            piece = &piece[read..];
            self.split(&text, &mut take)?;
            match result {
                DecoderResult::InputEmpty => break,
                DecoderResult::OutputFull => {}
                DecoderResult::Malformed(..) => return Err(self.malformed().into()),
            }
        }
        if is_last && !self.line.is_empty() { self.end_line(&mut take) } else { Ok(()) }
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
            let end = text
                .bytes()
                .position(|byte| matches!(byte, b'\n' | 0) || byte == b'\r' && !self.is_cr_text);
            self.line.push_str(&text[..end.unwrap_or(text.len())]);
            if self.line.len() > self.line_bytes_max {
                return Err(self.too_long().into());
            }
            let Some(end) = end else { break };
            if text.as_bytes()[end] == 0 {
                return Err(self.contains_nul().into());
            }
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

    fn malformed(&self) -> InputError {
        InputError::new(
            self.number,
            format!("is not {} text", self.decoder.encoding().name()),
            "the file has another encoding, or is cut off or binary",
            format!(
                "name the encoding, such as --encoding windows-1252 for Excel in Western Europe \
                 and the Americas, or --encoding utf-16le\n{UNPACK}"
            ),
        )
    }

    /// UTF-16 without a mark is often valid UTF-8, with a NUL beside each character, so NUL must be an error.
    fn contains_nul(&self) -> InputError {
        InputError::new(
            self.number,
            "contains NUL",
            "the file is binary, UTF-32, or UTF-16 without a byte-order mark, or is padded with NUL",
            format!(
                "give --encoding utf-16le or --encoding utf-16be, or save the file as UTF-8\n\
                 {UNPACK}\n\
                 remove padding: tr -d '\\0' < FILE | duramen produce …"
            ),
        )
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
