//! Encodes lines or values as record batches. One thread reads and one
//! encodes, so that neither waits for the network, nor the network for them.
//!
//! Batches are sent in runs. A run holds consecutive lines, even if keys spread them
//! over several partitions. So the number of acknowledged lines shows where to continue.

#[cfg(test)]
mod tests;

use super::lines::LineSplitter;
use crate::cli::{Class, Failure};
use bytes::Bytes;
use duramen::log::batch::{BatchBuilder, BatchError, Compression};
use duramen::model::{Clock, SystemClock, Timestamp};
use duramen::wire::client::partition_of_key;
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::num::NonZeroU32;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::thread;
use tokio::sync::mpsc;

/// How much is read at once.
const PIECE_BYTES: usize = 256 << 10;
/// Pieces that were read and not yet split.
const PIECES_WAITING_MAX: usize = 4;
/// Runs that may wait to be sent.
const BATCHES_WAITING_MAX: usize = 2;
/// The most input in a run, however many batches it has (unit: bytes).
const RUN_BYTES_MAX: u64 = 16 << 20;

/// The source of the records.
pub enum Input {
    /// Each line is a record.
    Lines(Box<dyn Read + Send>),
    /// Each value is a record, newlines included.
    Values(Vec<Vec<u8>>),
}

/// How lines become batches.
#[derive(Debug, Clone)]
pub struct EncodeOptions {
    /// A batch is sent when it has this many records.
    pub records_max: usize,
    /// A batch is sent when it has this many bytes, or one larger record.
    pub bytes_max: usize,
    /// The part of a line before the first of these is the key.
    pub key_separator: Option<Vec<u8>>,
    /// The key of records whose line has none.
    pub key: Option<Vec<u8>>,
    /// The headers of every record.
    pub headers: Vec<(String, Vec<u8>)>,
    /// How records are spread over partitions; `None`: all go to one.
    pub spread: Option<Spread>,
    /// How batches are compressed.
    pub compression: Compression,
}

/// How records are spread over partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Spread {
    pub partitions: NonZeroU32,
    /// A record with a key goes to that key's partition; all others go to each in turn.
    pub by_key: bool,
    /// The first partition: random, so that many single records are spread as well.
    pub turn: u32,
}

/// A run of lines, ready to send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Encoded {
    /// The batches as they are stored, each with its partition if records are spread.
    pub batches: Vec<(Option<u32>, Bytes)>,
    /// How many records it holds.
    pub records: u64,
    /// Their size in the input, newlines included (unit: bytes).
    pub input_bytes: u64,
    /// Its largest line.
    pub largest: Largest,
}

/// The largest line of a run, which may exceed a node's limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Largest {
    /// Counted from 1.
    pub line: u64,
    pub bytes: usize,
}

/// Starts to read and encode `input`. If that fails, the error comes last.
pub fn start(
    input: Input,
    options: EncodeOptions,
) -> io::Result<mpsc::Receiver<Result<Encoded, Failure>>> {
    let (pieces, cut) = sync_channel(PIECES_WAITING_MAX);
    let (batches, encoded) = mpsc::channel(BATCHES_WAITING_MAX);
    let values = match input {
        Input::Lines(input) => {
            thread::Builder::new().name("reader".into()).spawn(move || read(input, &pieces))?;
            Vec::new()
        }
        Input::Values(values) => values,
    };
    thread::Builder::new().name("encoder".into()).spawn(move || {
        let mut encoder = Encoder::new(&options);
        let mut send = |encoded| batches.blocking_send(Ok(encoded)).map_err(|_| Stop::Unwanted);
        let mut outcome = encoder.take_values(&values, SystemClock::new().wall(), &mut send);
        if outcome.is_ok() {
            outcome = encode(&mut encoder, &cut, &mut send);
        }
        if let Err(Stop::Failed(failure)) = outcome {
            // Send everything before the failed line first, so that this line is always the one to continue with.
            if encoder.flush(&mut send).is_err() {
                return;
            }
            // If nobody receives any more, another failure was reported first.
            let _ = batches.blocking_send(Err(failure));
        }
    })?;
    Ok(encoded)
}

fn read(mut input: Box<dyn Read + Send>, pieces: &SyncSender<io::Result<Vec<u8>>>) {
    loop {
        let mut piece = vec![0; PIECE_BYTES];
        let read = input.read(&mut piece);
        let sent = match read {
            Ok(0) => return,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Ok(length) => {
                piece.truncate(length);
                pieces.send(Ok(piece))
            }
            Err(error) => {
                // Stop after an error: later input would follow a gap.
                let _ = pieces.send(Err(error));
                return;
            }
        };
        if sent.is_err() {
            return;
        }
    }
}

/// Why encoding stops early.
enum Stop {
    Failed(Failure),
    /// The receiver is gone.
    Unwanted,
}

fn encode(
    encoder: &mut Encoder,
    pieces: &Receiver<io::Result<Vec<u8>>>,
    send: Emit<'_>,
) -> Result<(), Stop> {
    let clock = SystemClock::new();
    loop {
        let piece = match pieces.try_recv() {
            Ok(piece) => piece,
            Err(TryRecvError::Empty) => {
                // The input pauses: send what there is now, without waiting for more.
                encoder.flush(send)?;
                match pieces.recv() {
                    Ok(piece) => piece,
                    Err(_) => break,
                }
            }
            Err(TryRecvError::Disconnected) => break,
        };
        let piece = piece.map_err(|error| {
            Stop::Failed(Failure::io(
                format!("cannot read the input after line {}", encoder.lines),
                &error,
            ))
        })?;
        encoder.take(&piece, clock.wall(), send)?;
    }
    encoder.finish(clock.wall(), send)
}

/// Splits and encodes. Pure.
struct Encoder {
    splitter: LineSplitter,
    writer: Writer,
    /// Lines encoded so far.
    lines: u64,
}

struct Writer {
    /// One builder for each partition; only partition 0 if records are not spread.
    builders: BTreeMap<u32, BatchBuilder>,
    options: EncodeOptions,
    records: u64,
    input_bytes: u64,
    largest: Largest,
    /// The next partition in turn.
    turn: u32,
}

type Emit<'s> = &'s mut dyn FnMut(Encoded) -> Result<(), Stop>;

impl Encoder {
    fn new(options: &EncodeOptions) -> Self {
        let writer = Writer {
            builders: BTreeMap::new(),
            options: options.clone(),
            records: 0,
            input_bytes: 0,
            largest: Largest::default(),
            turn: options.spread.map_or(0, |spread| spread.turn),
        };
        Self { splitter: LineSplitter::default(), writer, lines: 0 }
    }

    fn take(&mut self, piece: &[u8], now: Timestamp, send: Emit<'_>) -> Result<(), Stop> {
        let Self { splitter, writer, lines } = self;
        splitter.split(piece, |line| {
            *lines += 1;
            writer.push(line, 1, now, *lines, send)
        })?;
        let unfinished = splitter.unfinished_bytes();
        if unfinished > UNFINISHED_BYTES_MAX {
            return Err(too_large(*lines + 1, unfinished, UNFINISHED_BYTES_MAX));
        }
        Ok(())
    }

    fn take_values(
        &mut self,
        values: &[Vec<u8>],
        now: Timestamp,
        send: Emit<'_>,
    ) -> Result<(), Stop> {
        for value in values {
            self.lines += 1;
            self.writer.push(value, 0, now, self.lines, send)?;
        }
        Ok(())
    }

    fn flush(&mut self, send: Emit<'_>) -> Result<(), Stop> {
        self.writer.flush(send)
    }

    fn finish(&mut self, now: Timestamp, send: Emit<'_>) -> Result<(), Stop> {
        let Self { splitter, writer, lines } = self;
        splitter.finish(|line| {
            *lines += 1;
            writer.push(line, 0, now, *lines, send)
        })?;
        writer.flush(send)
    }
}

/// A longer line exceeds any node's limit, so it is not read further.
const UNFINISHED_BYTES_MAX: usize = 1 << 30;

fn too_large(line: u64, bytes: usize, bytes_max: usize) -> Stop {
    Stop::Failed(
        Failure::new(Class::BadInput, format!("line {line} is too large for a record"))
            .cause(format!("it has at least {bytes} bytes; {bytes_max} are allowed"))
            .advice("split or leave out that line"),
    )
}

impl Writer {
    fn push(
        &mut self,
        line: &[u8],
        newline_bytes: u64,
        now: Timestamp,
        number: u64,
        send: Emit<'_>,
    ) -> Result<(), Stop> {
        let (key, value) = split_key(line, self.options.key_separator.as_deref());
        let place = self.place(key);
        let pushed = match self.push_to(place, key, value, now) {
            Err(BatchError::Full) => {
                self.flush(send)?;
                self.push_to(place, key, value, now)
            }
            pushed => pushed,
        };
        pushed.map_err(|error| match error {
            BatchError::RecordTooLarge { record_bytes, record_bytes_max } => {
                too_large(number, record_bytes, record_bytes_max)
            }
            error => Stop::Failed(
                Failure::new(Class::BadInput, format!("line {number} cannot be a record"))
                    .cause(error.to_string()),
            ),
        })?;
        self.input_bytes += line.len() as u64 + newline_bytes;
        self.records += 1;
        if line.len() >= self.largest.bytes {
            self.largest = Largest { line: number, bytes: line.len() };
        }
        let builder = &self.builders[&place];
        let is_full = builder.len() >= self.options.records_max
            || builder.estimated_bytes() >= self.options.bytes_max
            || self.input_bytes >= RUN_BYTES_MAX;
        if is_full { self.flush(send) } else { Ok(()) }
    }

    /// The partition for a record; 0 if records are not spread.
    fn place(&mut self, key: Option<&[u8]>) -> u32 {
        let Some(Spread { partitions, by_key, .. }) = self.options.spread else { return 0 };
        match key.or(self.options.key.as_deref()).filter(|_| by_key) {
            Some(key) => partition_of_key(key, partitions.get()),
            None => {
                let turn = self.turn % partitions;
                self.turn = turn + 1;
                turn
            }
        }
    }

    fn push_to(
        &mut self,
        place: u32,
        key: Option<&[u8]>,
        value: &[u8],
        now: Timestamp,
    ) -> Result<(), BatchError> {
        let compression = self.options.compression;
        let new = || BatchBuilder::new().with_compression(compression);
        let builder = self.builders.entry(place).or_insert_with(new);
        let key = key.or(self.options.key.as_deref());
        let headers = self.options.headers.iter();
        let headers = headers.map(|(name, value)| (name.as_str(), Some(value.as_slice())));
        builder.push_parts(key, Some(value), headers, now)
    }

    fn flush(&mut self, send: Emit<'_>) -> Result<(), Stop> {
        let records = std::mem::take(&mut self.records);
        if records == 0 {
            return Ok(());
        }
        let input_bytes = std::mem::take(&mut self.input_bytes);
        let largest = std::mem::take(&mut self.largest);
        let is_parted = self.options.spread.is_some();
        let finished = self.builders.iter_mut().filter_map(|(place, builder)| {
            let batch = builder.finish()?.into_bytes();
            Some((is_parted.then_some(*place), batch))
        });
        send(Encoded { batches: finished.collect(), records, input_bytes, largest })
    }
}

/// Splits a line into key and value. Without a separator there is no key.
fn split_key<'l>(line: &'l [u8], separator: Option<&[u8]>) -> (Option<&'l [u8]>, &'l [u8]) {
    let found = separator.and_then(|separator| {
        let at = line.windows(separator.len()).position(|window| window == separator)?;
        Some((&line[..at], &line[at + separator.len()..]))
    });
    found.map_or((None, line), |(key, value)| (Some(key), value))
}
