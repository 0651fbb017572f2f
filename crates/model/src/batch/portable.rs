//! Recognises compressed records that their codec allows, but that Kafka's consumers cannot read. Validation
//! compresses such records again, because a consumer would never get past them.
//!
//! | form | fails in |
//! |---|---|
//! | LZ4 with linked blocks, with an empty block, or without an end mark | Java |
//! | LZ4 with anything after the frame | librdkafka |
//! | LZ4 in several frames, or in the legacy format | both |
//! | gzip in several members | librdkafka |

use super::Compression;

const LZ4_MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];
const LZ4_INDEPENDENT_BLOCKS: u8 = 1 << 5;
const LZ4_BLOCK_CHECKSUMS: u8 = 1 << 4;
const LZ4_CONTENT_SIZE: u8 = 1 << 3;
const LZ4_CONTENT_CHECKSUM: u8 = 1 << 2;
/// The bit in a block's length field that marks the block as uncompressed.
const LZ4_UNCOMPRESSED: u32 = 1 << 31;
/// The length fields of blocks without content. A compressed one consists of a single token.
const LZ4_EMPTY_BLOCKS: [u32; 2] = [LZ4_UNCOMPRESSED, 1];
/// The checksum and length of an empty gzip member, followed by the magic of the next member.
const GZIP_EMPTY_MEMBER_END: &[u8] = b"\0\0\0\0\0\0\0\0\x1f\x8b";

/// Returns whether Kafka's consumers can read `packed`, which is known to decompress to `plain_bytes` bytes.
pub(super) fn is_portable(compression: Compression, packed: &[u8], plain_bytes: usize) -> bool {
    match compression {
        Compression::None | Compression::Snappy | Compression::Zstd => true,
        Compression::Gzip => is_one_gzip_member(packed, plain_bytes),
        Compression::Lz4 => skip_portable_lz4_frame(packed).is_some_and(<[u8]>::is_empty),
    }
}

/// A member ends with its decompressed length. If the last member holds everything, any earlier ones are empty.
fn is_one_gzip_member(packed: &[u8], plain_bytes: usize) -> bool {
    packed.ends_with(&(plain_bytes as u32).to_le_bytes())
        && !packed.windows(GZIP_EMPTY_MEMBER_END.len()).any(|bytes| bytes == GZIP_EMPTY_MEMBER_END)
}

/// Returns the bytes after the first frame, or `None` if the Java client cannot read that frame.
fn skip_portable_lz4_frame(packed: &[u8]) -> Option<&[u8]> {
    let (&flags, mut rest) = packed.strip_prefix(&LZ4_MAGIC)?.split_first()?;
    if flags & LZ4_INDEPENDENT_BLOCKS == 0 {
        return None;
    }
    let optional = |flag: u8, bytes: usize| if flags & flag == 0 { 0 } else { bytes };
    // The block size and the header's checksum take one byte each.
    rest = rest.get(2 + optional(LZ4_CONTENT_SIZE, 8)..)?;
    loop {
        let (field, content) = rest.split_first_chunk::<4>()?;
        let field = u32::from_le_bytes(*field);
        if field == 0 {
            return content.get(optional(LZ4_CONTENT_CHECKSUM, 4)..);
        }
        if LZ4_EMPTY_BLOCKS.contains(&field) {
            return None;
        }
        let block_bytes = (field & !LZ4_UNCOMPRESSED) as usize;
        rest = content.get(block_bytes + optional(LZ4_BLOCK_CHECKSUMS, 4)..)?;
    }
}
