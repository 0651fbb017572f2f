//! Prints chunks of records. The printer verifies checksums, and skips records outside the requested range, filter and
//! count. It runs on its own thread, separate from the one that receives chunks.

use super::decode::{DecodedKeyAndValue, RegistryRecordDecoder};
use super::fields::JsonToCsvWriter;
use super::filter::ConsumeFilterArgs;
use super::format::{RecordOutputFormat, RecordPosition, write_json};
use duramen_client::Chunk;
use duramen_commands::support::progress::ProgressLine;
use duramen_commands::support::stdout::check_write;
use duramen_commands::{Failure, FailureClass};
use duramen_model::batch::{BatchLimits, batches, records, verify_crc};
use duramen_model::{Offset, Record};
use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};

/// The approximate amount of formatted output that is collected before a write.
const WRITE_BUFFER_BYTES: usize = 64 << 10;

/// A chunk of record batches fetched from one partition, and the range of offsets to print from it.
#[derive(Debug)]
pub struct FetchedRecordsToPrint {
    pub partition: u32,
    /// The first offset to print. Batches arrive whole, and may begin earlier.
    pub first: Offset,
    /// The exclusive end of the offsets to print.
    pub end: Offset,
    pub chunk: Chunk,
}

/// For each partition, the next offset after the records that were printed or filtered out. Other tasks can watch it.
pub type PrintedOffsets = Arc<watch::Sender<BTreeMap<u32, Offset>>>;

/// Prints records.
pub struct RecordPrinter<W> {
    /// The destination of the output.
    pub output: W,
    /// The decoder, if records are decoded before they are printed.
    pub decoder: Option<RegistryRecordDecoder>,
    /// The filter that selects the records to print.
    pub filter: ConsumeFilterArgs,
    /// The output format.
    pub format: RecordOutputFormat,
    /// The columns from `--columns`, which replace those of the format.
    pub fields: Option<JsonToCsvWriter>,
    /// Whether the output is a terminal.
    pub for_terminal: bool,
    /// The number of records still to print, or `None` for no limit.
    pub remaining_records: Option<u64>,
    /// The progress display.
    pub progress: ProgressLine,
    /// Tells a consumer group member which offsets are safe to commit. If this is set, the printer flushes its output
    /// after each chunk, and then publishes the offset that follows the chunk.
    pub printed: Option<PrintedOffsets>,
}

/// Whether the printer wants more chunks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PrinterControlFlow {
    /// The printer wants more chunks.
    More,
    /// Enough records were printed, or the reader of the output has gone away.
    Enough,
}

impl<W: Write> RecordPrinter<W> {
    /// Prints chunks until the channel is closed or no more records are wanted. Flushes the output whenever no further
    /// chunk is waiting. This method blocks.
    pub fn run(mut self, mut pieces: mpsc::Receiver<FetchedRecordsToPrint>) -> Result<(), Failure> {
        let outcome = self.run_through(&mut pieces);
        self.progress.end();
        outcome.and_then(|()| {
            self.decoder.as_ref().map_or(Ok(()), RegistryRecordDecoder::check_all_decoded)
        })
    }

    fn run_through(
        &mut self,
        pieces: &mut mpsc::Receiver<FetchedRecordsToPrint>,
    ) -> Result<(), Failure> {
        let header = match &self.fields {
            Some(fields) => fields.header(self.for_terminal),
            None => self.format.header().into(),
        };
        if !check_write(self.output.write_all(&header))? {
            return Ok(());
        }
        loop {
            let piece = match pieces.try_recv() {
                Ok(piece) => piece,
                Err(_) => {
                    if !check_write(self.output.flush())? {
                        return Ok(());
                    }
                    match pieces.blocking_recv() {
                        Some(piece) => piece,
                        None => return Ok(()),
                    }
                }
            };
            if self.print(piece)? == PrinterControlFlow::Enough {
                return check_write(self.output.flush()).map(|_| ());
            }
        }
    }

    /// Prints the selected records of one chunk.
    ///
    /// # Errors
    /// Fails if a batch has a wrong checksum or offset. None of that batch's records are printed.
    pub fn print(&mut self, piece: FetchedRecordsToPrint) -> Result<PrinterControlFlow, Failure> {
        let FetchedRecordsToPrint { partition, first, end, chunk } = piece;
        let mut next = chunk.base;
        let mut text = Vec::with_capacity(WRITE_BUFFER_BYTES * 2);
        let bytes = chunk.batches.len() as u64;
        let mut printed = 0;
        let mut unprinted = None;
        for batch in batches(&chunk.batches) {
            let checked =
                batch.and_then(|(_, batch)| verify_crc(&batch).map(|header| (header, batch)));
            let (header, batch) = checked.map_err(|error| damaged(next, error.to_string()))?;
            if header.base_offset < next {
                let what = format!("its base offset is {}", header.base_offset);
                return Err(damaged(next, what));
            }
            // Use the limits for stored batches, because the node already applied its own size limits when it stored
            // them.
            for record in records(batch, BatchLimits::STORED) {
                let (offset, mut record) =
                    record.map_err(|error| damaged(next, error.to_string()))?;
                if offset < first || offset >= end {
                    continue;
                }
                if self.remaining_records == Some(0) {
                    unprinted.get_or_insert(offset);
                    break;
                }
                let decoded = self.decode(&mut record, partition, offset);
                if !self.filter.accepts(&record) {
                    continue;
                }
                self.remaining_records = self.remaining_records.map(|wanted| wanted - 1);
                if let Some(decoding) = &self.decoder
                    && self.format == RecordOutputFormat::Text
                    && self.fields.is_none()
                {
                    decoding.quote_value(&mut record, &decoded);
                }
                self.write(&mut text, partition, offset, &record, &decoded);
                printed += 1;
                if text.len() >= WRITE_BUFFER_BYTES {
                    if !check_write(self.output.write_all(&text))? {
                        return Ok(PrinterControlFlow::Enough);
                    }
                    text.clear();
                }
            }
            next = header.next_offset();
        }
        if next > chunk.next {
            return Err(damaged(
                next,
                format!("the node announced that it ends at {}", chunk.next),
            ));
        }
        self.progress.advance(printed, bytes);
        let mut is_read = check_write(self.output.write_all(&text))?;
        if is_read && let Some(report) = &self.printed {
            is_read = check_write(self.output.flush())?;
            if is_read {
                let next = unprinted.unwrap_or(chunk.next);
                report.send_modify(|printed| printed.extend([(partition, next)]));
            }
        }
        Ok(if is_read && self.remaining_records != Some(0) {
            PrinterControlFlow::More
        } else {
            PrinterControlFlow::Enough
        })
    }

    fn decode(
        &mut self,
        record: &mut Record,
        partition: u32,
        offset: Offset,
    ) -> DecodedKeyAndValue {
        self.decoder
            .as_mut()
            .map_or([None, None], |it| it.apply(record, partition, offset, &self.progress))
    }

    fn write(
        &mut self,
        text: &mut Vec<u8>,
        partition: u32,
        offset: Offset,
        record: &Record,
        decoded: &DecodedKeyAndValue,
    ) {
        let Some(fields) = &mut self.fields else {
            let place = RecordPosition { partition: Some(partition), offset };
            return match self.format {
                RecordOutputFormat::Json => {
                    write_json(text, place, record, decoded, self.for_terminal)
                }
                _ => self.format.write(text, place, record, self.for_terminal),
            };
        };
        for note in
            fields.write(text, partition, offset, record.value.as_deref(), self.for_terminal)
        {
            self.progress.note(&note);
        }
    }
}

fn damaged(offset: Offset, what: String) -> Failure {
    Failure::new(FailureClass::Io, format!("the batch at offset {offset} arrived damaged"))
        .cause(what)
        .advice("`duramen partition check` shows whether it is damaged on disk too")
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::{Bytes, BytesMut};
    use duramen_model::Timestamp;
    use duramen_model::batch::BatchBuilder;
    use std::ops::Range;

    /// Builds a batch of `count` records that starts at offset `base`. Each record's value is its offset as text, and
    /// its timestamp is ten times its offset.
    fn batch(base: u64, count: u64) -> Bytes {
        let mut builder = BatchBuilder::new();
        for offset in base..base + count {
            let time = Timestamp(offset as i64 * 10);
            builder.push(&Record::of_value(offset.to_string().into_bytes(), time)).unwrap();
        }
        builder.finish().unwrap().stamped(Offset(base), 1).into_bytes()
    }

    fn chunk(base: u64, next: u64, batches: &[Bytes]) -> Chunk {
        let mut all = BytesMut::new();
        batches.iter().for_each(|batch| all.extend_from_slice(batch));
        let batches = all.freeze();
        Chunk { base: Offset(base), next: Offset(next), high_watermark: Offset(next), batches }
    }

    /// Wraps a chunk of partition 0 so that all its records are printed.
    fn everything(chunk: Chunk) -> FetchedRecordsToPrint {
        FetchedRecordsToPrint { partition: 0, first: Offset(0), end: Offset(u64::MAX), chunk }
    }

    fn printer<W: Write>(output: W, wanted: Option<u64>) -> RecordPrinter<W> {
        let progress = ProgressLine::begin(None);
        let format = RecordOutputFormat::Text;
        let for_terminal = false;
        let printed = None;
        RecordPrinter {
            output,
            decoder: None,
            filter: ConsumeFilterArgs::default(),
            format,
            fields: None,
            for_terminal,
            remaining_records: wanted,
            progress,
            printed,
        }
    }

    fn printed(
        range: Range<u64>,
        wanted: Option<u64>,
        chunks: Vec<Chunk>,
    ) -> (String, PrinterControlFlow) {
        let mut output = Vec::new();
        let mut printer = printer(&mut output, wanted);
        let mut demand = PrinterControlFlow::More;
        for chunk in chunks {
            let first = Offset(range.start);
            let end = Offset(range.end);
            demand =
                printer.print(FetchedRecordsToPrint { first, end, ..everything(chunk) }).unwrap();
            if demand == PrinterControlFlow::Enough {
                break;
            }
        }
        (String::from_utf8(output).unwrap().replace('\n', " "), demand)
    }

    #[test]
    fn records_outside_of_the_range_are_left_out_and_no_more_than_wanted_are_printed() {
        let chunks = || vec![chunk(0, 5, &[batch(0, 3), batch(3, 2)]), chunk(5, 9, &[batch(5, 4)])];
        let all = ("0 1 2 3 4 5 6 7 8 ".to_owned(), PrinterControlFlow::More);
        assert_eq!(printed(0..99, None, chunks()), all);
        assert_eq!(printed(4..99, None, chunks()).0, "4 5 6 7 8 ");
        assert_eq!(printed(4..6, None, chunks()).0, "4 5 ");
        let some = ("1 2 3 ".to_owned(), PrinterControlFlow::Enough);
        assert_eq!(printed(1..99, Some(3), chunks()), some);
    }

    #[test]
    fn a_report_names_the_next_record_that_is_not_printed() {
        let reached = |wanted| {
            let mut output = Vec::new();
            let printed = PrintedOffsets::default();
            let mut printer = printer(&mut output, wanted);
            printer.printed = Some(Arc::clone(&printed));
            printer.print(everything(chunk(0, 5, &[batch(0, 3), batch(3, 2)]))).unwrap();
            printed.borrow()[&0]
        };
        assert_eq!((reached(None), reached(Some(5))), (Offset(5), Offset(5)));
        assert_eq!((reached(Some(2)), reached(Some(3))), (Offset(2), Offset(3)));
    }

    #[test]
    fn every_damaged_byte_behind_the_stamp_is_noticed_and_nothing_of_the_batch_printed() {
        let whole = batch(7, 2);
        for at in 16..whole.len() {
            let mut bytes = BytesMut::from(&whole[..]);
            bytes[at] ^= 0x10;
            let mut output = Vec::new();
            let mut printer = printer(&mut output, None);
            let outcome = printer.print(everything(chunk(7, 9, &[bytes.freeze()])));
            assert_eq!(
                outcome.map_err(|failure| failure.class),
                Err(FailureClass::Io),
                "byte {at}"
            );
            drop(printer);
            assert!(output.is_empty(), "byte {at}");
        }
    }

    #[test]
    fn holes_are_passed_and_a_batch_outside_of_its_chunk_is_noticed() {
        let holes = vec![chunk(0, 12, &[batch(3, 2), batch(9, 1)]), chunk(12, 14, &[])];
        assert_eq!(printed(0..99, None, holes).0, "3 4 9 ");
        for wrong in [chunk(8, 9, &[batch(7, 2)]), chunk(7, 8, &[batch(7, 2)])] {
            assert!(printer(Vec::new(), None).print(everything(wrong)).is_err());
        }
    }

    /// A writer that fails like a pipe whose reading end has been closed.
    struct BrokenPipeWriter;

    impl Write for BrokenPipeWriter {
        fn write(&mut self, _: &[u8]) -> std::io::Result<usize> {
            Err(std::io::ErrorKind::BrokenPipe.into())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_reader_that_goes_away_ends_it_without_a_failure() {
        let mut printer = printer(BrokenPipeWriter, None);
        assert_eq!(
            printer.print(everything(chunk(0, 1, &[batch(0, 1)]))),
            Ok(PrinterControlFlow::Enough)
        );
    }
}
