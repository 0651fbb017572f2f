//! The flags that control how an input file is parsed, and the validation of their combinations.

use crate::input::{CsvEscapeStyle, CsvQuoteCharacter, Encoding, InputFormat, InputOptions};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ValueEnum, value_parser};
use duramen_commands::{Failure, FailureClass};

/// The format of the input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum InputFormatArg {
    /// Each line is a record, byte for byte
    Lines,
    /// Each row becomes a JSON object with string values
    Csv,
    /// Each line is a JSON value
    Jsonl,
    /// The output of `consume --format json`: keys, values, headers, timestamps and partitions
    Records,
}

/// The convention for backslash escapes in a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum CsvEscapeStyleArg {
    /// Backslashes are ordinary characters
    None,
    /// Within quotes, a backslash escapes a quote or a backslash
    Spark,
    /// A backslash escapes the next character in any cell, and \N is null; also for PostgreSQL's COPY
    Mysql,
}

/// Arguments of `duramen produce` about the input's format.
#[derive(Debug, Args)]
#[command(next_help_heading = "Files")]
pub struct FileArgs {
    /// Input format [default: lines].
    #[arg(long, value_name = "FORMAT", conflicts_with = "values")]
    input: Option<InputFormatArg>,
    /// csv, jsonl: take the key from this column, or from a JSON path such as user.id, and partition by key.
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    key_field: Option<String>,
    /// csv: column names, for a file without a header.
    #[arg(long, value_name = "A,B,…", value_parser = columns, conflicts_with = "header_line")]
    columns: Option<ColumnNames>,
    /// csv: the field separator, or `tab` [default: detected from the file].
    #[arg(long, value_name = "CHARACTER", value_parser = separator)]
    separator: Option<u8>,
    /// csv: the quote character, or `none` to disable quoting, as in many tab-separated files [default: "].
    #[arg(long, value_name = "CHARACTER", value_parser = quote)]
    quote: Option<CsvQuoteCharacter>,
    /// csv: the style of backslash escapes, named after the program that wrote the file [default: none].
    #[arg(long, value_name = "STYLE")]
    escapes: Option<CsvEscapeStyleArg>,
    /// csv: line number of the header; earlier lines are skipped.
    #[arg(long, value_name = "LINE", value_parser = value_parser!(u64).range(1..))]
    header_line: Option<u64>,
    /// csv: treat missing cells at the end of a row as empty.
    #[arg(long)]
    pad_rows: bool,
    /// csv, jsonl, records, and lines with keys: the encoding of a file without a byte-order mark, such as
    /// windows-1252 [default: utf-8].
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    encoding: Option<&'static Encoding>,
    /// csv, jsonl, records: skip the records before this line, to resume after an error.
    #[arg(long, value_name = "LINE", value_parser = value_parser!(u64).range(1..))]
    from_line: Option<u64>,
}

/// The names that `--columns` gives.
#[derive(Debug, Clone)]
pub struct ColumnNames(pub Vec<String>);

impl FileArgs {
    /// Returns the input format, or `None` for plain lines.
    pub fn format(&self) -> Option<InputFormat> {
        match self.input? {
            InputFormatArg::Lines => None,
            InputFormatArg::Csv => Some(InputFormat::Csv),
            InputFormatArg::Jsonl => Some(InputFormat::Jsonl),
            InputFormatArg::Records => Some(InputFormat::Records),
        }
    }

    pub fn default_to_jsonl(&mut self) {
        self.input.get_or_insert(InputFormatArg::Jsonl);
    }

    pub fn has_key_field(&self) -> bool {
        self.key_field.is_some()
    }

    pub fn options(&self) -> InputOptions {
        InputOptions {
            encoding: self.encoding,
            key_field: self.key_field.clone(),
            from_line: self.from_line.unwrap_or(0),
            columns: self.columns.clone().map(|columns| columns.0),
            separator: self.separator,
            header_line: self.header_line,
            pads_rows: self.pad_rows,
            quote: self.quote,
            escapes: self.escapes.map(|writer| match writer {
                CsvEscapeStyleArg::None => CsvEscapeStyle::None,
                CsvEscapeStyleArg::Spark => CsvEscapeStyle::Spark,
                CsvEscapeStyleArg::Mysql => CsvEscapeStyle::Mysql,
            }),
            ..InputOptions::default()
        }
    }

    /// Rejects flags that would have no effect on this format.
    pub fn check(
        &self,
        has_record_key: bool,
        has_key_separator: bool,
        has_keys_in_lines: bool,
    ) -> Result<(), Failure> {
        use InputFormatArg::{Csv, Jsonl, Lines, Records};
        let flags: [(&str, bool, &[InputFormatArg]); 11] = [
            ("--key-field", self.key_field.is_some(), &[Csv, Jsonl]),
            ("--columns", self.columns.is_some(), &[Csv]),
            ("--separator", self.separator.is_some(), &[Csv]),
            ("--quote", self.quote.is_some(), &[Csv]),
            ("--escapes", self.escapes.is_some(), &[Csv]),
            ("--header-line", self.header_line.is_some(), &[Csv]),
            ("--pad-rows", self.pad_rows, &[Csv]),
            ("--encoding", self.encoding.is_some() && !has_keys_in_lines, &[Csv, Jsonl, Records]),
            ("--from-line", self.from_line.is_some(), &[Csv, Jsonl, Records]),
            ("--record-key", has_record_key, &[Lines, Csv, Jsonl]),
            ("--key-separator", has_key_separator, &[Lines]),
        ];
        let kind = self.input.unwrap_or(Lines);
        let name = |kind: &InputFormatArg| format!("--input {kind:?}").to_lowercase();
        match flags.iter().find(|(_, is_given, kinds)| *is_given && !kinds.contains(&kind)) {
            None => self.check_separator(),
            Some((flag, _, kinds)) => {
                let kinds = kinds.iter().map(name).collect::<Vec<_>>().join(" or ");
                let error = format!("{flag} does not apply to {}", name(&kind));
                Err(Failure::new(FailureClass::BadInput, error)
                    .advice(format!("leave it out, or give {kinds}")))
            }
        }
    }

    fn check_separator(&self) -> Result<(), Failure> {
        let has_escapes = self.escapes.is_some_and(|writer| writer != CsvEscapeStyleArg::None);
        let other = match self.separator {
            Some(separator) if self.quote == Some(CsvQuoteCharacter::Character(separator)) => {
                "--quote"
            }
            Some(b'\\') if has_escapes => "--escapes",
            _ => return Ok(()),
        };
        let error = format!("--separator and {other} need the same character");
        Err(Failure::new(FailureClass::BadInput, error).advice("correct or leave out one of them"))
    }
}

fn quote(text: &str) -> Result<CsvQuoteCharacter, String> {
    match text.as_bytes() {
        b"none" | b"" => Ok(CsvQuoteCharacter::None),
        [byte] if byte.is_ascii_punctuation() && !b",;|\\".contains(byte) => {
            Ok(CsvQuoteCharacter::Character(*byte))
        }
        _ => {
            Err("expected `none`, or one punctuation mark other than , ; | \\ such as \"'\"".into())
        }
    }
}

/// Parses the value of `--columns`.
pub fn columns(text: &str) -> Result<ColumnNames, String> {
    let names: Vec<String> = text.split(',').map(|name| name.trim().to_owned()).collect();
    for (position, name) in names.iter().enumerate() {
        if name.is_empty() || names[..position].contains(name) {
            return Err("each column needs a name of its own, as in id,name,city".into());
        }
    }
    Ok(ColumnNames(names))
}

fn separator(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        b"tab" | b"\t" | b"\\t" => Ok(b'\t'),
        [byte] if byte.is_ascii_punctuation() && *byte != b'"' => Ok(*byte),
        _ => Err("expected `tab` or one punctuation mark, such as ';'".into()),
    }
}

fn encoding(text: &str) -> Result<&'static Encoding, String> {
    Encoding::for_label_no_replacement(text.as_bytes()).ok_or_else(|| {
        "expected an encoding such as utf-8, utf-16le, windows-1252, shift_jis or gbk".into()
    })
}
