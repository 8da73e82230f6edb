//! Framing, which is the same in both directions of a connection.
//!
//! ```text
//!  byte   0       1       2       3       4       5       6       7
//!       +-------+-------+-------+-------+-------+-------+-------+-------+
//!     0 | 'H'     'F'     'D'   | version               checksum        |
//!       +-------+-------+-------+-------+-------+-------+-------+-------+
//!     8 |            length             | kind  | flags |   reserved    |
//!       +-------+-------+-------+-------+-------+-------+-------+-------+
//!    16 |                          request id                           |
//!       +-------+-------+-------+-------+-------+-------+-------+-------+
//!    24 | body: `length` bytes …
//! ```
//!
//! The magic comes first, so that other protocols are rejected at the first byte. The length is
//! checked against a limit before the body is awaited or buffered. The checksum is the CRC-32/IEEE
//! of bytes 0..4 followed by bytes 8 to the end of the body.

#![deny(clippy::indexing_slicing)]

use std::sync::LazyLock;

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// The first three bytes of every frame.
pub const MAGIC: [u8; 3] = *b"HFD";

/// The version of the frame layout, the fourth byte of every frame.
pub const FRAME_VERSION: u8 = 1;

/// The size of a frame header, in bytes.
pub const HEADER_BYTES: usize = 24;

/// The header flag that asks a follower to forward the request to the leader
/// ([`IfNotLeader::Relay`]). All other flag bits are reserved.
const RELAY_FLAG: u8 = 1;

const CHECKSUM_OFFSET: usize = 4;
const CHECKED_OFFSET: usize = 8;
const KIND_OFFSET: usize = 12;
const FLAGS_OFFSET: usize = 13;
const REQUEST_ID_OFFSET: usize = 16;
const START: [u8; CHECKSUM_OFFSET] = [MAGIC[0], MAGIC[1], MAGIC[2], FRAME_VERSION];
const START_CHECKSUM: u32 = crc32_of_start();
/// A hasher that has consumed [`START`]. Cloning it is cheaper than creating a hasher, which detects
/// the CPU's features each time.
static START_HASHER: LazyLock<crc32fast::Hasher> =
    LazyLock::new(|| crc32fast::Hasher::new_with_initial(START_CHECKSUM));

const _: () = assert!(CHECKED_OFFSET == CHECKSUM_OFFSET + size_of::<u32>());
const _: () = assert!(HEADER_BYTES == CHECKED_OFFSET + 4 + 1 + 1 + 2 + 8);

/// How a node that is not the leader handles a request that needs the leader.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum IfNotLeader {
    /// Reject the request with a leader hint.
    #[default]
    Refuse,
    /// Forward the request to the leader and return its response.
    Relay,
}

/// A decoded frame header.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Header {
    /// The message type: a constant from [`kind`](crate::kind).
    pub kind: u8,
    /// For a request, whether a follower may forward it to the leader or must reject it.
    pub if_not_leader: IfNotLeader,
    /// The client-chosen ID that matches a response to its request. 0 is reserved for
    /// connection-level errors.
    pub request_id: u64,
    /// The length of the body, in bytes.
    pub body_bytes: u32,
}

/// A complete frame. The body shares the buffer that it was read into.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Frame {
    /// The frame's header.
    pub header: Header,
    /// The frame's body.
    pub body: Bytes,
}

/// A framing error. The rest of the stream cannot be decoded, so the connection must be closed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FrameError {
    /// The bytes do not start with [`MAGIC`].
    #[error(
        "this is not a holdfast frame: it starts with {found:02x?}; connect with a holdfast client"
    )]
    BadMagic {
        /// The first bytes received, at most four.
        found: Vec<u8>,
    },
    /// The frame version is not supported.
    #[error("frame version {found} is not supported; expected version {FRAME_VERSION}")]
    UnsupportedVersion {
        /// The frame version that was received.
        found: u8,
    },
    /// The body exceeds the connection's current size limit.
    #[error("a frame with a body of {length} bytes exceeds the limit of {max} bytes")]
    TooLong {
        /// The body length in the header, in bytes.
        length: u32,
        /// The connection's size limit for frame bodies, in bytes.
        max: u32,
    },
    /// The frame header sets bits that are reserved and must be zero.
    #[error("the frame sets reserved bits: flags {flags:#04x}, reserved bytes {reserved:#06x}")]
    ReservedBits {
        /// The header's flags byte.
        flags: u8,
        /// The header's two reserved bytes.
        reserved: u16,
    },
    /// The checksum does not match: the frame was corrupted in transit or encoded incorrectly.
    #[error("frame checksum mismatch: the header has {stated:#010x}, computed {computed:#010x}")]
    BadChecksum {
        /// The checksum in the header.
        stated: u32,
        /// The checksum computed from the received bytes.
        computed: u32,
    },
    /// A request uses the reserved request ID 0.
    #[error("request ID 0 is reserved for connection-level errors")]
    NoRequestId,
}

/// Removes one frame from the front of `buf`. Returns `Ok(None)` if the frame is incomplete.
///
/// An invalid header is reported without waiting for the body. The body shares the buffer, so
/// nothing is allocated or copied. `body_bytes_max` depends on the connection's state:
/// [`HANDSHAKE_BODY_BYTES_MAX`](crate::HANDSHAKE_BODY_BYTES_MAX) during the handshake, then
/// [`Limits::request_body_bytes_max`](crate::Limits::request_body_bytes_max) for requests and
/// [`Limits::reply_body_bytes_max`](crate::Limits::reply_body_bytes_max) for responses.
pub fn decode(buf: &mut BytesMut, body_bytes_max: u32) -> Result<Option<Frame>, FrameError> {
    let Some((header, frame_bytes)) = verify(buf, body_bytes_max)? else {
        return Ok(None);
    };
    let mut body = buf.split_to(frame_bytes).freeze();
    body.advance(HEADER_BYTES);
    Ok(Some(Frame { header, body }))
}

/// Like [`decode`], but leaves the frame in `buf`. Returns its header and its total size in bytes.
#[inline]
pub fn verify(buf: &[u8], body_bytes_max: u32) -> Result<Option<(Header, usize)>, FrameError> {
    let Some((stated, header)) = read_header(buf, body_bytes_max)? else {
        return Ok(None);
    };
    let Some(checked) = usize::try_from(header.body_bytes)
        .ok()
        .and_then(|length| length.checked_add(HEADER_BYTES))
        .and_then(|frame_bytes| buf.get(CHECKED_OFFSET..frame_bytes))
    else {
        return Ok(None);
    };
    let computed = checksum(checked);
    if computed != stated {
        return Err(FrameError::BadChecksum { stated, computed });
    }
    Ok(Some((header, CHECKED_OFFSET + checked.len())))
}

/// Decodes the header at the front of `buf` without consuming it or waiting for the body. Returns
/// `Ok(None)` if the header is incomplete.
pub fn peek(buf: &[u8], body_bytes_max: u32) -> Result<Option<Header>, FrameError> {
    let found = read_header(buf, body_bytes_max)?;
    Ok(found.map(|(_, header)| header))
}

/// Decodes and validates the header at the front of `buf`. Returns its checksum field and the
/// header, or `None` if it is incomplete.
fn read_header(buf: &[u8], body_bytes_max: u32) -> Result<Option<(u32, Header)>, FrameError> {
    check_start(buf)?;
    let Some(mut fields) = buf.get(CHECKSUM_OFFSET..HEADER_BYTES) else {
        return Ok(None);
    };
    let stated = fields.get_u32_le();
    let length = fields.get_u32_le();
    let kind = fields.get_u8();
    let flags = fields.get_u8();
    let reserved = fields.get_u16_le();
    let request_id = fields.get_u64_le();

    if length > body_bytes_max {
        return Err(FrameError::TooLong { length, max: body_bytes_max });
    }
    let if_not_leader = match flags {
        0 => IfNotLeader::Refuse,
        RELAY_FLAG => IfNotLeader::Relay,
        _ => return Err(FrameError::ReservedBits { flags, reserved }),
    };
    if reserved != 0 {
        return Err(FrameError::ReservedBits { flags, reserved });
    }
    Ok(Some((stated, Header { kind, if_not_leader, request_id, body_bytes: length })))
}

/// Skips a rejected frame without buffering its body, so that the next frame can be decoded.
#[derive(Clone, Debug)]
pub struct SkippedFrame {
    header: Header,
    stated: u32,
    hasher: crc32fast::Hasher,
    /// The number of body bytes that have not arrived yet.
    left: usize,
}

impl SkippedFrame {
    /// Removes a frame header from the front of `buf`. Returns `Ok(None)` if the header is
    /// incomplete.
    pub fn begin(
        buf: &mut BytesMut,
        body_bytes_max: u32,
    ) -> Result<Option<SkippedFrame>, FrameError> {
        let Some((stated, header)) = read_header(buf, body_bytes_max)? else {
            return Ok(None);
        };
        let mut hasher = START_HASHER.clone();
        let bytes = buf.split_to(HEADER_BYTES);
        hasher.update(bytes.get(CHECKED_OFFSET..).unwrap_or_default());
        let left = usize::try_from(header.body_bytes).unwrap_or(usize::MAX);
        Ok(Some(SkippedFrame { header, stated, hasher, left }))
    }

    /// The frame's header.
    pub fn header(&self) -> Header {
        self.header
    }

    /// Discards the part of the body that is in `buf`, and returns whether the body is complete.
    /// Fails if the complete frame's checksum does not match.
    pub fn pass(&mut self, buf: &mut BytesMut) -> Result<bool, FrameError> {
        let arrived = buf.split_to(self.left.min(buf.len()));
        self.hasher.update(&arrived);
        self.left -= arrived.len();
        if self.left > 0 {
            return Ok(false);
        }
        let (stated, computed) = (self.stated, self.hasher.clone().finalize());
        if computed != stated {
            return Err(FrameError::BadChecksum { stated, computed });
        }
        Ok(true)
    }
}

/// Removes one request frame from the front of `buf`, like [`decode`], and rejects request ID 0.
pub fn decode_request(
    buf: &mut BytesMut,
    body_bytes_max: u32,
) -> Result<Option<Frame>, FrameError> {
    match decode(buf, body_bytes_max)? {
        Some(frame) if frame.header.request_id == 0 => Err(FrameError::NoRequestId),
        frame => Ok(frame),
    }
}

/// Appends one frame to `out`, calling `write_body` to append its body.
///
/// Panics if the body is 4 GiB or larger.
pub fn encode(
    kind: u8,
    request_id: u64,
    out: &mut BytesMut,
    write_body: impl FnOnce(&mut BytesMut),
) {
    let start = begin(kind, request_id, out);
    write_body(out);
    finish(start, out);
}

/// Appends one request frame to `out`, like [`encode`], with the forwarding flag from
/// `if_not_leader`.
pub(crate) fn encode_request(
    kind: u8,
    if_not_leader: IfNotLeader,
    request_id: u64,
    out: &mut BytesMut,
    write_body: impl FnOnce(&mut BytesMut),
) {
    let start = begin(kind, request_id, out);
    if if_not_leader == IfNotLeader::Relay {
        *out.get_mut(start + FLAGS_OFFSET).expect("`begin` appended a complete header") =
            RELAY_FLAG;
    }
    write_body(out);
    finish(start, out);
}

/// Appends a header and returns its offset in `out`. [`finish`] fills in the length and the
/// checksum.
pub(crate) fn begin(kind: u8, request_id: u64, out: &mut BytesMut) -> usize {
    let start = out.len();
    out.reserve(2 * HEADER_BYTES);
    // The checksum and the length are placeholders, and no flag is set.
    let mut header = [0; HEADER_BYTES];
    header[..CHECKSUM_OFFSET].copy_from_slice(&START);
    header[KIND_OFFSET] = kind;
    header[REQUEST_ID_OFFSET..].copy_from_slice(&request_id.to_le_bytes());
    out.put_slice(&header);
    start
}

/// Fills in the length and checksum of the frame that extends from `start` to the end of `out`.
pub(crate) fn finish(start: usize, out: &mut BytesMut) {
    let frame = out.get_mut(start..).expect("`begin` appended the header at `start`");
    let (header, body) =
        frame.split_at_mut_checked(HEADER_BYTES).expect("`begin` appended a complete header");
    let length = u32::try_from(body.len()).expect("a body is shorter than 4 GiB");
    put_at(header, CHECKED_OFFSET, length);
    let checksum = checksum(frame.get(CHECKED_OFFSET..).expect("the frame has a complete header"));
    put_at(frame, CHECKSUM_OFFSET, checksum);
}

fn put_at(frame: &mut [u8], offset: usize, value: u32) {
    frame
        .get_mut(offset..offset + size_of::<u32>())
        .expect("the offset is within the header")
        .copy_from_slice(&value.to_le_bytes());
}

/// Computes a frame's checksum. `checked` is all of the frame after the checksum field.
fn checksum(checked: &[u8]) -> u32 {
    let mut hasher = START_HASHER.clone();
    hasher.update(checked);
    hasher.finalize()
}

/// Validates the magic and the frame version at the start of `buf`. If fewer than four bytes have
/// arrived, checks only those.
fn check_start(buf: &[u8]) -> Result<(), FrameError> {
    let arrived = buf.get(..CHECKSUM_OFFSET.min(buf.len())).unwrap_or_default();
    if START.starts_with(arrived) {
        return Ok(());
    }
    match arrived {
        [magic @ .., version] if *magic == MAGIC => {
            Err(FrameError::UnsupportedVersion { found: *version })
        }
        _ => Err(FrameError::BadMagic { found: arrived.to_vec() }),
    }
}

/// Computes the CRC-32/IEEE of [`START`], the magic and version bytes, at compile time. It is the
/// initial state of every frame's checksum.
const fn crc32_of_start() -> u32 {
    let bytes = u32::from_le_bytes(START);
    let mut crc = !bytes;
    let mut bit = 0;
    while bit < u32::BITS {
        crc = (crc >> 1) ^ (0xedb8_8320 & (crc & 1).wrapping_neg());
        bit += 1;
    }
    !crc
}
