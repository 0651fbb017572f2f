//! Encodes lines, values or files as record batches. One thread reads and another encodes, so that both overlap with
//! sending over the network.
//!
//! Batches are sent in groups called runs. A run holds a range of consecutive input lines, with at most one batch per
//! partition. After a failure, the acknowledged runs therefore tell the user from which line to resume.

mod writer;

#[cfg(test)]
mod tests;

use super::line_warnings::InputLineWarnings;
use super::lines::LineSplitter;
use super::schemas::KeyValueSchemas;
use crate::input::{
    Encoding, InputError, InputFileReader, InputLine, InputLineSplitter, InputRecord,
    InputRecordSink, ROW_BYTES_MAX,
};
use bytes::Bytes;
use duramen_commands::support::progress::ProgressLine;
use duramen_commands::{Failure, FailureClass};
use duramen_model::batch::Compression;
use duramen_model::{Clock, SystemClock, Timestamp};
use duramen_schemas::limits::STACK_BYTES;
use std::io::{self, Read};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TryRecvError, sync_channel};
use std::thread;
use std::time::Duration;
use tokio::sync::mpsc;
use writer::PerPartitionBatchBuilder;

/// The number of bytes read at once.
const READ_BUFFER_BYTES: usize = 256 << 10;
/// The maximum number of input buffers that have been read but not yet split into records.
const PIECES_WAITING_MAX: usize = 4;
/// The maximum number of `EncodedInputChunk` values that can wait between the encoder thread and the sender.
const BATCHES_WAITING_MAX: usize = 2;
/// How long the input may be idle before the CSV reader stops waiting for more rows to detect the header from, and
/// emits the rows that it has buffered.
const INPUT_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum length of an incomplete line. A longer line exceeds any node's limit, so reading stops.
const UNFINISHED_BYTES_MAX: usize = 1 << 30;

/// The input from which `duramen produce` reads its records.
pub enum ProduceInputSource {
    /// Each line is a record.
    Lines(Box<dyn Read + Send>),
    /// A file, and the reader that parses its records.
    File(Box<dyn Read + Send>, Box<InputFileReader>),
    /// A list of values. Each becomes one record, even if it contains newlines.
    Values(Vec<Vec<u8>>),
}

/// Options for encoding the input as batches.
#[derive(Debug, Clone)]
pub struct EncodeOptions {
    /// A batch is sent when it has this many records.
    pub records_max: usize,
    /// A batch is sent when it reaches this size. A record that exceeds the size is sent in a batch of its own.
    pub bytes_max: usize,
    /// The separator between key and value. Each input line is split where the separator first occurs.
    pub key_separator: Option<Vec<u8>>,
    /// The default key, used for records that have no key in the input.
    pub key: Option<Vec<u8>>,
    /// Whether to treat each line as a key, and write a tombstone for it.
    pub are_tombstones: bool,
    /// The encoding of lines that hold keys, if it is not UTF-8.
    pub encoding: Option<&'static Encoding>,
    /// The headers of every record.
    pub headers: Vec<(String, Vec<u8>)>,
    /// The partitioning of records, or `None` if all go to one partition.
    pub spread: Option<PartitioningOptions>,
    /// The compression of batches.
    pub compression: Compression,
    /// The schemas that keys and values are written with.
    pub schemas: Arc<KeyValueSchemas>,
    /// The progress display, through which notes are printed.
    pub progress: ProgressLine,
}

/// The way in which records are distributed over partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitioningOptions {
    pub partitions: NonZeroU32,
    pub strategy: PartitionStrategy,
    /// The partition at which round-robin starts. It is chosen at random, so that repeated commands with one record
    /// each do not all write to the same partition.
    pub first_partition: u32,
}

/// The strategy that chooses a record's partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PartitionStrategy {
    /// Round-robin over all partitions.
    RoundRobin,
    /// By the record's key. Records without a key are distributed round-robin.
    Key,
    /// The partition that the input specifies for the record. If it specifies none, the key's partition, or else 0.
    Record,
}

/// A run of consecutive input lines, encoded as at most one batch per partition and ready to send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedInputChunk {
    /// The encoded batches, each with its target partition. The partition is `None` if all records go to the same one.
    pub batches: Vec<(Option<u32>, Bytes)>,
    /// The total number of records in `batches`.
    pub records: u64,
    /// The number of input bytes that the records were read from, including newlines.
    pub input_bytes: u64,
    /// The largest of the input lines that the records were read from.
    pub largest: LargestInputLine,
    /// The number of the input line on which the last record ends.
    pub last_line: u64,
}

/// The largest input line in a group of batches. It is named in the error if a node rejects a record as too large.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LargestInputLine {
    /// The line number, counted from 1.
    pub line: u64,
    pub bytes: usize,
}

/// Starts the threads that read and encode `input`. If either fails, the error is the last item in the channel.
pub fn start(
    input: ProduceInputSource,
    options: EncodeOptions,
) -> io::Result<mpsc::Receiver<Result<EncodedInputChunk, Failure>>> {
    let (pieces, cut) = sync_channel(PIECES_WAITING_MAX);
    let (batches, encoded) = mpsc::channel(BATCHES_WAITING_MAX);
    let (bytes, reader, values) = match input {
        ProduceInputSource::Lines(bytes) => (Some(bytes), None, Vec::new()),
        ProduceInputSource::File(bytes, reader) => (Some(bytes), Some(reader), Vec::new()),
        ProduceInputSource::Values(values) => (None, None, values),
    };
    if let Some(bytes) = bytes {
        thread::Builder::new().name("reader".into()).spawn(move || read(bytes, &pieces))?;
    }
    thread::Builder::new().name("encoder".into()).stack_size(STACK_BYTES).spawn(move || {
        let mut encoder = InputParserAndEncoder::new(options, reader);
        let mut send = |encoded| {
            batches.blocking_send(Ok(encoded)).map_err(|_| EncodeAbortReason::ReceiverDropped)
        };
        let mut outcome = encoder.encode_values(&values, SystemClock::new().wall(), &mut send);
        if outcome.is_ok() {
            outcome = encode(&mut encoder, &cut, &mut send);
        }
        if let Err(EncodeAbortReason::Failed(failure)) = outcome {
            // Send everything before the failed line first, so that the user can always resume from that line.
            if encoder.flush(&mut send).is_err() {
                return;
            }
            // A send error can be ignored, because the receiver is only dropped after another failure has been
            // reported.
            let _ = batches.blocking_send(Err(failure));
        }
    })?;
    Ok(encoded)
}

fn read(mut input: Box<dyn Read + Send>, pieces: &SyncSender<io::Result<Vec<u8>>>) {
    loop {
        let mut piece = vec![0; READ_BUFFER_BYTES];
        let read = input.read(&mut piece);
        let sent = match read {
            Ok(0) => return,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Ok(length) => {
                piece.truncate(length);
                pieces.send(Ok(piece))
            }
            Err(error) => {
                // Stop after a read error, because continuing could leave a gap in the input.
                let _ = pieces.send(Err(error));
                return;
            }
        };
        if sent.is_err() {
            return;
        }
    }
}

/// The reason why encoding stops early.
enum EncodeAbortReason {
    Failed(Failure),
    /// The receiver of the encoded batches was dropped.
    ReceiverDropped,
}

fn encode(
    encoder: &mut InputParserAndEncoder,
    pieces: &Receiver<io::Result<Vec<u8>>>,
    send: EmitRunFn<'_>,
) -> Result<(), EncodeAbortReason> {
    let clock = SystemClock::new();
    loop {
        let piece = match pieces.try_recv() {
            Ok(piece) => piece,
            Err(TryRecvError::Empty) => {
                // No input is ready, so send what has been encoded instead of waiting for a full batch.
                encoder.flush(send)?;
                let mut next = pieces.recv_timeout(INPUT_IDLE_TIMEOUT);
                if matches!(next, Err(RecvTimeoutError::Timeout)) {
                    encoder.pause(clock.wall(), send)?;
                    next = pieces.recv().map_err(Into::into);
                }
                let Ok(piece) = next else { break };
                piece
            }
            Err(TryRecvError::Disconnected) => break,
        };
        let piece = piece.map_err(|error| {
            EncodeAbortReason::Failed(Failure::io(
                format!("cannot read the input after line {}", encoder.output.writer.last_line),
                &error,
            ))
        })?;
        encoder.encode_piece(&piece, clock.wall(), send)?;
    }
    encoder.finish(clock.wall(), send)
}

type EmitRunFn<'s> = &'s mut dyn FnMut(EncodedInputChunk) -> Result<(), EncodeAbortReason>;

impl From<InputError> for EncodeAbortReason {
    fn from(error: InputError) -> Self {
        let failure = Failure::new(FailureClass::BadInput, error.to_string());
        Self::Failed(failure.cause(error.cause).advice(error.advice))
    }
}

/// Finds the records in the input, and encodes them.
struct InputParserAndEncoder {
    parser: InputParser,
    output: InputRecordEncoder,
}

enum InputParser {
    /// Lines that are stored byte for byte.
    Bytes(LineSplitter),
    /// Lines that hold keys. They are decoded, because a stray carriage return would make another key.
    Keys(InputLineSplitter),
    File(Box<InputFileReader>),
}

struct InputRecordEncoder {
    writer: PerPartitionBatchBuilder,
    notes: InputLineWarnings,
    options: EncodeOptions,
}

/// The sink that encodes the records which the file parser finds in one piece of input.
struct EncodingRecordSink<'s> {
    output: &'s mut InputRecordEncoder,
    now: Timestamp,
    send: EmitRunFn<'s>,
}

impl InputRecordSink for EncodingRecordSink<'_> {
    type Error = EncodeAbortReason;

    fn record(&mut self, entry: InputRecord<'_>) -> Result<(), EncodeAbortReason> {
        self.output.writer.push(entry, 0, self.now, self.send)
    }

    fn note(&mut self, text: &str) {
        self.output.options.progress.note(text);
    }
}

impl InputParserAndEncoder {
    fn new(options: EncodeOptions, reader: Option<Box<InputFileReader>>) -> Self {
        let parser = match reader {
            Some(reader) => InputParser::File(reader),
            None if options.are_tombstones || options.key_separator.is_some() => {
                let encoding = options.encoding.unwrap_or(encoding_rs::UTF_8);
                // A value may contain a carriage return, but a key does not.
                let is_cr_text = !options.are_tombstones;
                InputParser::Keys(InputLineSplitter::new(encoding, ROW_BYTES_MAX, is_cr_text))
            }
            None => InputParser::Bytes(LineSplitter::default()),
        };
        let output = InputRecordEncoder {
            writer: PerPartitionBatchBuilder::new(&options),
            notes: InputLineWarnings::default(),
            options,
        };
        Self { parser, output }
    }

    fn encode_piece(
        &mut self,
        piece: &[u8],
        now: Timestamp,
        send: EmitRunFn<'_>,
    ) -> Result<(), EncodeAbortReason> {
        let Self { parser, output } = self;
        if !matches!(parser, InputParser::Bytes(_)) {
            // Count the input bytes here rather than per line, because decoding changes the size of a line.
            output.writer.input_bytes += piece.len() as u64;
        }
        match parser {
            InputParser::File(reader) => {
                reader.push_bytes(piece, &mut EncodingRecordSink { output, now, send })
            }
            InputParser::Keys(lines) => {
                lines.push_bytes(piece, false, |line| output.push_keyed_line(line, now, send))
            }
            InputParser::Bytes(splitter) => {
                splitter.split(piece, |line| output.push_line(line, true, now, send))?;
                let unfinished = splitter.unfinished_bytes();
                if unfinished > UNFINISHED_BYTES_MAX {
                    let line = output.writer.last_line + 1;
                    return Err(too_large(line, unfinished, UNFINISHED_BYTES_MAX));
                }
                Ok(())
            }
        }
    }

    fn encode_values(
        &mut self,
        values: &[Vec<u8>],
        now: Timestamp,
        send: EmitRunFn<'_>,
    ) -> Result<(), EncodeAbortReason> {
        (1..).zip(values).try_for_each(|(number, value)| {
            self.output.push_value(number, value, value.len() as u64, now, send)
        })
    }

    fn flush(&mut self, send: EmitRunFn<'_>) -> Result<(), EncodeAbortReason> {
        self.output.writer.flush(send)
    }

    fn pause(&mut self, now: Timestamp, send: EmitRunFn<'_>) -> Result<(), EncodeAbortReason> {
        if let InputParser::File(reader) = &mut self.parser {
            reader.pause(&mut EncodingRecordSink { output: &mut self.output, now, send })?;
        }
        self.flush(send)
    }

    fn finish(&mut self, now: Timestamp, send: EmitRunFn<'_>) -> Result<(), EncodeAbortReason> {
        let Self { parser, output } = self;
        match parser {
            InputParser::File(reader) => {
                reader.finish(&mut EncodingRecordSink { output, now, send })?;
            }
            InputParser::Keys(lines) => {
                lines.push_bytes(&[], true, |line| output.push_keyed_line(line, now, send))?;
            }
            InputParser::Bytes(splitter) => {
                splitter.finish(|line| output.push_line(line, false, now, send))?;
            }
        }
        self.flush(send)
    }
}

impl InputRecordEncoder {
    fn push_line(
        &mut self,
        line: &[u8],
        has_newline: bool,
        now: Timestamp,
        send: EmitRunFn<'_>,
    ) -> Result<(), EncodeAbortReason> {
        let number = self.writer.last_line + 1;
        if number == 1
            && let Some(note) = InputLineWarnings::encoding(line)
        {
            self.options.progress.note(&note);
        }
        if has_newline && let Some(note) = self.notes.line_end(number, line) {
            self.options.progress.note(&note);
        }
        self.push_value(number, line, line.len() as u64 + u64::from(has_newline), now, send)
    }

    fn push_keyed_line(
        &mut self,
        line: InputLine<'_>,
        now: Timestamp,
        send: EmitRunFn<'_>,
    ) -> Result<(), EncodeAbortReason> {
        match line.without_bom().trim_end_matches('\n') {
            "" => Ok(()),
            text => self.push_value(line.number, text.as_bytes(), 0, now, send),
        }
    }

    fn push_value(
        &mut self,
        line: u64,
        text: &[u8],
        input_bytes: u64,
        now: Timestamp,
        send: EmitRunFn<'_>,
    ) -> Result<(), EncodeAbortReason> {
        let separator = self.options.key_separator.as_deref();
        let (key, value) = split_key(text, separator);
        if let (Some(separator), None) = (separator, key)
            && let Some(note) = self.notes.lacks_separator(line, separator)
        {
            self.options.progress.note(&note);
        }
        let (key, value) =
            if self.options.are_tombstones { (Some(text), None) } else { (key, Some(value)) };
        let entry = InputRecord { line, last_line: line, key, value, ..InputRecord::default() };
        self.writer.push(entry, input_bytes, now, send)
    }
}

fn too_large(line: u64, bytes: usize, bytes_max: usize) -> EncodeAbortReason {
    EncodeAbortReason::Failed(
        Failure::new(FailureClass::BadInput, format!("line {line} is too large for a record"))
            .cause(format!("it has at least {bytes} bytes; {bytes_max} are allowed"))
            .advice("split or leave out that line"),
    )
}

/// Splits a line into key and value. Without a separator there is no key.
fn split_key<'l>(line: &'l [u8], separator: Option<&[u8]>) -> (Option<&'l [u8]>, &'l [u8]) {
    let found = separator.and_then(|separator| {
        let at = line.windows(separator.len()).position(|window| window == separator)?;
        Some((&line[..at], &line[at + separator.len()..]))
    });
    found.map_or((None, line), |(key, value)| (Some(key), value))
}
