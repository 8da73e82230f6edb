//! Compresses the records of a batch, and decompresses them within a limit.

use std::borrow::Cow;
use std::io::{self, Read, Write};

use bytes::Buf;
use lz4_flex::frame::{BlockSize, FrameEncoder, FrameInfo};

use crate::error::RecordsError;

/// The maximum size of a batch's records after decompression.
pub const DECOMPRESSED_BYTES_MAX: usize = 16 << 20;

/// The start of the framing that Java's clients put around Snappy's blocks. Two versions follow.
const SNAPPY_JAVA_MAGIC: &[u8] = b"\x82SNAPPY\0";
const SNAPPY_JAVA_HEADER_BYTES: usize = 16;

const MALFORMED: RecordsError = RecordsError::Invalid("its records cannot be decompressed");
const TOO_LARGE: RecordsError =
    RecordsError::TooLarge { what: "the decompressed batch", bytes_max: DECOMPRESSED_BYTES_MAX };

/// The codec of a record batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Compression {
    /// The records are not compressed.
    #[default]
    None = 0,
    /// gzip.
    Gzip = 1,
    /// Snappy, as one raw block or in the framing of Java's clients.
    Snappy = 2,
    /// LZ4's frame format.
    Lz4 = 3,
    /// Zstandard.
    Zstd = 4,
}

impl Compression {
    /// Returns the codec that the attributes of a batch name.
    pub fn of(attributes: u16) -> Result<Compression, RecordsError> {
        Ok(match attributes & 7 {
            0 => Compression::None,
            1 => Compression::Gzip,
            2 => Compression::Snappy,
            3 => Compression::Lz4,
            4 => Compression::Zstd,
            _ => return Err(RecordsError::Invalid("its compression codec is unknown")),
        })
    }

    /// Appends the compressed `records` to `out`.
    pub(crate) fn compress(self, records: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        match self {
            Compression::None => out.write_all(records),
            Compression::Gzip => {
                let mut encoder =
                    flate2::write::GzEncoder::new(out, flate2::Compression::default());
                encoder.write_all(records).and_then(|()| encoder.try_finish())
            }
            Compression::Snappy => out.write_all(&snap::raw::Encoder::new().compress_vec(records)?),
            Compression::Lz4 => {
                let frame = FrameInfo::new().block_size(BlockSize::Max64KB);
                let mut encoder = FrameEncoder::with_frame_info(frame, out);
                encoder.write_all(records).and_then(|()| Ok(encoder.try_finish()?))
            }
            Compression::Zstd => out.write_all(&zstd::bulk::compress(records, 0)?),
        }
    }

    pub(crate) fn decompress(self, bytes: &[u8]) -> Result<Cow<'_, [u8]>, RecordsError> {
        let mut rest = bytes;
        let records = match self {
            Compression::None => return Ok(Cow::Borrowed(bytes)),
            Compression::Gzip => read_all(Ok(flate2::bufread::GzDecoder::new(&mut rest)))?,
            Compression::Snappy => snappy(std::mem::take(&mut rest))?,
            Compression::Lz4 if !has_independent_blocks(bytes) => return Err(MALFORMED),
            Compression::Lz4 => read_all(Ok(lz4_flex::frame::FrameDecoder::new(&mut rest)))?,
            Compression::Zstd => read_all(zstd::stream::read::Decoder::with_buffer(&mut rest))?,
        };
        // Some consumers would ignore a second gzip member or LZ4 frame.
        if rest.is_empty() { Ok(Cow::Owned(records)) } else { Err(MALFORMED) }
    }
}

/// Returns whether an LZ4 frame has the only form that Java's consumers can decode.
fn has_independent_blocks(frame: &[u8]) -> bool {
    matches!(frame, [0x04, 0x22, 0x4d, 0x18, flags, ..] if flags & 0x21 == 0x20)
}

fn read_all(decoder: io::Result<impl Read>) -> Result<Vec<u8>, RecordsError> {
    let mut out = Vec::new();
    let limit = DECOMPRESSED_BYTES_MAX as u64 + 1;
    decoder.and_then(|it| it.take(limit).read_to_end(&mut out)).map_err(|_| MALFORMED)?;
    if out.len() > DECOMPRESSED_BYTES_MAX { Err(TOO_LARGE) } else { Ok(out) }
}

fn snappy(bytes: &[u8]) -> Result<Vec<u8>, RecordsError> {
    let mut out = Vec::new();
    if !bytes.starts_with(SNAPPY_JAVA_MAGIC) {
        return append_snappy_block(bytes, &mut out).map(|()| out);
    }
    let mut rest = bytes.get(SNAPPY_JAVA_HEADER_BYTES..).ok_or(MALFORMED)?;
    while !rest.is_empty() {
        let length = rest.try_get_u32().map_err(|_| MALFORMED)?;
        append_snappy_block(rest.split_off(..length as usize).ok_or(MALFORMED)?, &mut out)?;
    }
    Ok(out)
}

fn append_snappy_block(block: &[u8], out: &mut Vec<u8>) -> Result<(), RecordsError> {
    let (start, length) = (out.len(), snap::raw::decompress_len(block).map_err(|_| MALFORMED)?);
    if length > DECOMPRESSED_BYTES_MAX - start {
        return Err(TOO_LARGE);
    }
    out.resize(start + length, 0);
    let (_, room) = out.split_at_mut(start);
    snap::raw::Decoder::new().decompress(block, room).map(drop).map_err(|_| MALFORMED)
}
