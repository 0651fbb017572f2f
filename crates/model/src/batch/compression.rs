//! The compression codecs of record batches, in the formats that Kafka's Java client reads and writes.

use super::BatchError;
use bytes::Bytes;
use lz4_flex::frame::{BlockMode, BlockSize, FrameDecoder, FrameEncoder, FrameInfo};
use std::fmt;
use std::io::{self, Read, Write};
use std::str::FromStr;

/// The compression codec of a batch's records, stored in attribute bits 0 to 2.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Compression {
    /// No compression.
    #[default]
    None,
    /// The gzip format (RFC 1952).
    Gzip,
    /// Snappy in the framing of xerial's snappy-java. Raw snappy is also accepted when reading.
    Snappy,
    /// The LZ4 frame format with independent blocks.
    Lz4,
    /// The Zstandard format (RFC 8878).
    Zstd,
}

/// The header of xerial's snappy stream: the magic, version 1, and minimum compatible version 1.
const XERIAL_HEADER: [u8; 16] = *b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01";
/// The length of the magic in xerial's header. Only the magic identifies the framing, because writers differ in the
/// version fields.
const XERIAL_MAGIC_BYTES: usize = 8;
/// The size up to which the decompression buffer grows incrementally, which is enough for most batches. Beyond this
/// size, the buffer reserves its maximum capacity at once.
const SMALL_BYTES: u64 = 1 << 20;
/// The uncompressed size of a block in xerial's snappy framing.
const XERIAL_BLOCK_BYTES: usize = 32 * 1024;

impl Compression {
    /// All codecs, in the order of their ids.
    pub const ALL: [Self; 5] = [Self::None, Self::Gzip, Self::Snappy, Self::Lz4, Self::Zstd];

    /// The name used in configuration and on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Gzip => "gzip",
            Self::Snappy => "snappy",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        }
    }

    /// Returns the codec's id, as stored in a batch's attribute bits.
    pub const fn id(self) -> u8 {
        match self {
            Self::None => 0,
            Self::Gzip => 1,
            Self::Snappy => 2,
            Self::Lz4 => 3,
            Self::Zstd => 4,
        }
    }

    pub(super) fn from_id(id: u8) -> Result<Self, BatchError> {
        let known = Self::ALL.get(usize::from(id)).copied();
        known.ok_or(BatchError::UnknownCompression { id })
    }

    /// Compresses a batch's records.
    pub(super) fn compress(self, plain: &[u8]) -> io::Result<Vec<u8>> {
        match self {
            Self::None => Ok(plain.to_vec()),
            Self::Gzip => {
                let level = flate2::Compression::default();
                let mut encoder = flate2::write::GzEncoder::new(Vec::new(), level);
                encoder.write_all(plain)?;
                encoder.finish()
            }
            Self::Snappy => compress_xerial(plain),
            Self::Lz4 => compress_lz4(plain, BlockSize::Max64KB),
            Self::Zstd => zstd::bulk::compress(plain, zstd::DEFAULT_COMPRESSION_LEVEL),
        }
    }

    /// Compresses records again, in a form that all consumers read.
    pub(super) fn recompress(
        self,
        packed: &Bytes,
        bytes_max: usize,
    ) -> Result<Vec<u8>, BatchError> {
        let plain = self.decompress(packed, bytes_max)?;
        let repacked = match self {
            // Large blocks keep the result about as small as linked blocks, so that it stays within the size limits.
            Self::Lz4 => compress_lz4(&plain, BlockSize::Auto),
            _ => self.compress(&plain),
        };
        repacked.map_err(|error| self.damaged(error))
    }

    /// Decompresses a batch's records to at most `bytes_max`. Uncompressed records are returned without a copy.
    ///
    /// # Errors
    /// Returns [`BatchError::DecompressedTooLarge`] if the output exceeds `bytes_max`, or
    /// [`BatchError::Undecompressable`] if the input is corrupt.
    pub(super) fn decompress(self, packed: &Bytes, bytes_max: usize) -> Result<Bytes, BatchError> {
        match self.open(packed, bytes_max, bytes_max)? {
            DecompressedRecords::Whole(plain) => Ok(plain),
            DecompressedRecords::Parts(decoder) => self.drain(decoder, bytes_max).map(Bytes::from),
        }
    }

    /// Opens a batch's records for streaming decompression. Raw snappy consists of a single block and cannot be
    /// streamed, so it is decompressed immediately. `block_bytes_max` limits the decompressed size of a snappy block.
    ///
    /// # Errors
    /// Returns the errors of [`Compression::decompress`], or [`BatchError::SnappyBlockTooLarge`].
    pub(super) fn open(
        self,
        packed: &Bytes,
        bytes_max: usize,
        block_bytes_max: usize,
    ) -> Result<DecompressedRecords<'_>, BatchError> {
        let decoder: Box<dyn Read + '_> = match self {
            Self::None if packed.len() > bytes_max => return Err(too_large(bytes_max)),
            Self::None => return Ok(DecompressedRecords::Whole(packed.clone())),
            Self::Snappy if packed.starts_with(&XERIAL_HEADER[..XERIAL_MAGIC_BYTES]) => {
                let rest = packed.get(XERIAL_HEADER.len()..).ok_or(self.undecompressable())?;
                Box::new(XerialSnappyReader { rest, block: io::Cursor::default(), block_bytes_max })
            }
            Self::Snappy if snappy_length(packed)? > bytes_max => return Err(too_large(bytes_max)),
            Self::Snappy => {
                let plain = decompress_snappy_block(packed, block_bytes_max)?;
                return Ok(DecompressedRecords::Whole(plain.into()));
            }
            Self::Gzip => Box::new(flate2::bufread::MultiGzDecoder::new(&packed[..])),
            Self::Lz4 if !ends_as_lz4_frame(packed) => return Err(self.undecompressable()),
            Self::Lz4 => {
                Box::new(Lz4Reader { decoder: FrameDecoder::new(&packed[..]), has_ended: false })
            }
            // The limit on decompressed bytes also bounds resident memory. The decoder reserves the window size that
            // the frame declares (at most 128 MiB), but touches only the part that it fills with output.
            Self::Zstd => match zstd::stream::read::Decoder::with_buffer(&packed[..]) {
                Ok(decoder) => Box::new(decoder),
                Err(_) => return Err(self.undecompressable()),
            },
        };
        Ok(DecompressedRecords::Parts(decoder))
    }

    /// Reads all output of `decoder`. Fails as soon as the output exceeds `bytes_max`.
    fn drain(self, decoder: impl Read, bytes_max: usize) -> Result<Vec<u8>, BatchError> {
        let mut plain = Vec::new();
        let mut decoder = decoder.take((bytes_max as u64).saturating_add(1));
        let mut read = decoder.by_ref().take(SMALL_BYTES).read_to_end(&mut plain);
        if read.is_ok() && plain.len() as u64 == SMALL_BYTES {
            // Reserve the maximum capacity at once, because each reallocation would briefly need two buffers, whereas
            // unused capacity is never touched. If the reservation fails, the buffer still grows as needed.
            let _ = plain.try_reserve_exact((decoder.limit() as usize).min(bytes_max));
            read = decoder.read_to_end(&mut plain);
        }
        match read {
            Ok(_) if plain.len() > bytes_max => Err(too_large(bytes_max)),
            Ok(_) => Ok(plain),
            Err(error) => Err(self.damaged(error)),
        }
    }

    /// Converts an I/O error from the codec into a `BatchError`.
    pub(super) fn damaged(self, error: io::Error) -> BatchError {
        error.downcast().unwrap_or_else(|_| self.undecompressable())
    }

    const fn undecompressable(self) -> BatchError {
        BatchError::Undecompressable { compression: self }
    }
}

/// The records of a batch, either fully decompressed or as a stream.
pub(super) enum DecompressedRecords<'p> {
    /// All records, decompressed.
    Whole(Bytes),
    /// A decoder that yields the records incrementally. The caller must enforce the limit on the decompressed size.
    Parts(Box<dyn Read + 'p>),
}

impl fmt::Display for Compression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The error for an unknown compression codec name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown compression {name:?}; use none, gzip, snappy, lz4 or zstd")]
pub struct UnknownCompressionName {
    name: String,
}

impl FromStr for Compression {
    type Err = UnknownCompressionName;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        let known = Self::ALL.into_iter().find(|kind| kind.name() == name);
        known.ok_or_else(|| UnknownCompressionName { name: name.to_owned() })
    }
}

pub(super) const fn too_large(decompressed_bytes_max: usize) -> BatchError {
    BatchError::DecompressedTooLarge { decompressed_bytes_max }
}

/// Returns whether an LZ4 frame has its end mark. `lz4_flex` accepts frames without the mark, but Kafka's own reader
/// does not.
fn ends_as_lz4_frame(packed: &[u8]) -> bool {
    const END_MARK: [u8; 4] = [0; 4];
    let has_checksum = packed.get(4).is_some_and(|flags| flags & 0b100 != 0);
    let checksum_bytes = if has_checksum { 4 } else { 0 };
    let end = packed.len().saturating_sub(checksum_bytes);
    packed[..end].ends_with(&END_MARK)
}

/// Writes independent blocks, because Kafka's own reader rejects linked blocks.
fn compress_lz4(plain: &[u8], block_size: BlockSize) -> io::Result<Vec<u8>> {
    let info = FrameInfo::new().block_mode(BlockMode::Independent).block_size(block_size);
    let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
    encoder.write_all(plain)?;
    encoder.finish().map_err(io::Error::from)
}

/// A reader that continues after the end of an LZ4 frame, and after an empty block. At both, `lz4_flex` returns no bytes
/// once, which callers would take for the end of the records.
struct Lz4Reader<'p> {
    decoder: FrameDecoder<&'p [u8]>,
    has_ended: bool,
}

impl Read for Lz4Reader<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.has_ended || out.is_empty() {
            return Ok(0);
        }
        let mut read = self.decoder.read(out)?;
        if read == 0 {
            read = self.decoder.read(out)?;
        }
        self.has_ended = read == 0;
        Ok(read)
    }
}

fn compress_xerial(plain: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = snap::raw::Encoder::new();
    let mut packed = XERIAL_HEADER.to_vec();
    for block in plain.chunks(XERIAL_BLOCK_BYTES) {
        let block = encoder.compress_vec(block).map_err(io::Error::other)?;
        let length = u32::try_from(block.len()).expect("a block is about 32 KiB");
        packed.extend_from_slice(&length.to_be_bytes());
        packed.extend_from_slice(&block);
    }
    Ok(packed)
}

fn snappy_length(block: &[u8]) -> Result<usize, BatchError> {
    snap::raw::decompress_len(block).map_err(|_| Compression::Snappy.undecompressable())
}

fn decompress_snappy_block(block: &[u8], block_bytes_max: usize) -> Result<Vec<u8>, BatchError> {
    if snappy_length(block)? > block_bytes_max {
        return Err(BatchError::SnappyBlockTooLarge { block_bytes_max });
    }
    let plain = snap::raw::Decoder::new().decompress_vec(block);
    plain.map_err(|_| Compression::Snappy.undecompressable())
}

/// A reader that decompresses a snappy stream in xerial's framing, one block at a time.
struct XerialSnappyReader<'p> {
    rest: &'p [u8],
    block: io::Cursor<Vec<u8>>,
    block_bytes_max: usize,
}

impl<'p> XerialSnappyReader<'p> {
    fn next(&mut self) -> Option<&'p [u8]> {
        let (length, behind) = self.rest.split_first_chunk::<4>()?;
        let (block, rest) = behind.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        self.rest = rest;
        Some(block)
    }
}

impl Read for XerialSnappyReader<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.block.read(out)?;
            if read > 0 || out.is_empty() || self.rest.is_empty() {
                return Ok(read);
            }
            let block = self.next().ok_or(io::ErrorKind::UnexpectedEof)?;
            let plain = decompress_snappy_block(block, self.block_bytes_max);
            self.block = io::Cursor::new(plain.map_err(io::Error::other)?);
        }
    }
}
