//! The frames of the peer protocol, and version negotiation.
//!
//! A frame has a 16-byte header and a body. The header contains, in order:
//!
//! - the body length (u32)
//! - a CRC-32 of the rest of the header and the body (u32)
//! - the frame kind (u8)
//! - the protocol version that introduced the frame kind (u8)
//! - the sender's oldest and newest version (two u8) and its flags (u8) in a hello, a [`Probe`]
//!   (six bytes) in a keep-alive, otherwise zeros
//! - zero padding
//!
//! Encoding never copies entry payloads: a frame is a list of shared buffers, sent with a vectored
//! write.
//!
//! A keep-alive is a frame without a body, which [`decode`] skips. A node sends one after
//! [`KEEP_ALIVE_AFTER`] without other traffic, so a link that stays silent for longer is dead.
//!
//! A link starts with a hello in each direction, which lists the [`Versions`] that its sender
//! supports. The layouts of hello and refusal never change, so that any two releases can report why
//! they are incompatible. A node sends the frame kinds of version 8 only to peers that have
//! announced feature level 13.

use std::fmt;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use engine::bytes_reader::{Malformed, Reader, length_u32};
use thiserror::Error;

use super::PeerMessage;
use super::codec::{FrameKind, decode_body, encode_body};
use super::probe::Probe;

/// The newest peer protocol version that this release supports.
pub const PEER_VERSION: u8 = Versions::SUPPORTED.newest;
/// The protocol version in the header of the handshake messages `Hello` and `Refused`. It never
/// changes, so that any later release can decode these messages.
const GREETING_VERSION: u8 = 5;
/// Maximum size of a frame body before the handshake completes.
pub const HELLO_BYTES_MAX: usize = 32 << 10;
/// Maximum size of a frame body after the handshake: the largest entry plus its header.
pub const BODY_BYTES_MAX: usize = 20 << 20;
/// Idle time after which a node sends a keep-alive.
pub const KEEP_ALIVE_AFTER: Duration = Duration::from_secs(1);

pub(super) const HEADER_BYTES: usize = 16;
/// The offset of a hello's flags among the header fields after the length and the checksum. A node
/// ignores the flags that it does not know.
const HELLO_FLAGS: usize = 4;
/// The flag of a sender that encrypts its data directory.
const ENCRYPTED: u8 = 1;
/// The decoder copies a frame of up to this size out of the receive buffer. A small message
/// therefore does not keep the whole buffer in memory.
pub const COPIED_BYTES_MAX: usize = 128 << 10;

/// An inclusive range of peer protocol versions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Versions {
    /// The oldest version in the range.
    pub oldest: u8,
    /// The newest version in the range.
    pub newest: u8,
}

impl Versions {
    /// The versions that this build supports.
    pub const SUPPORTED: Versions = Versions { oldest: 7, newest: 8 };

    /// Returns the newest protocol version that is in both ranges, or `None` if they do not
    /// overlap. Two peers use this version on their link.
    pub fn common(self, others: Versions) -> Option<u8> {
        let newest = self.newest.min(others.newest);
        (newest >= self.oldest.max(others.oldest)).then_some(newest)
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Versions { oldest, newest } = self;
        if oldest == newest { write!(f, "{newest}") } else { write!(f, "{oldest} to {newest}") }
    }
}

/// A frame cannot be decoded. The link must be closed.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum PeerFrameError {
    /// The body length in the frame header is above the limit.
    #[error("a peer frame of {bytes} bytes is above the limit of {bytes_max}")]
    TooLarge {
        /// The body length in the header.
        bytes: usize,
        /// The limit that currently applies to the link.
        bytes_max: usize,
    },
    /// The peer uses TLS, but this node does not.
    #[error(
        "the peer uses TLS, but this node does not: start this node with --tls-cert, --tls-key \
         and --tls-ca"
    )]
    Tls,
    /// The frame was corrupted in transit, or the sender is not a holdfast peer.
    #[error("a peer frame has a wrong checksum; is this the peer port of a holdfast node?")]
    Checksum,
    /// The two nodes have no protocol version in common.
    #[error(
        "the peer supports peer protocol version {theirs}, but this node supports {}: {INCOMPATIBLE_HINT}",
        Versions::SUPPORTED
    )]
    Version {
        /// The versions that the peer supports.
        theirs: Versions,
    },
    /// A field is malformed.
    #[error(transparent)]
    Malformed(#[from] Malformed),
}

/// Advice for the operator when two nodes cannot form a cluster.
pub(crate) const INCOMPATIBLE_HINT: &str =
    "these releases are incompatible; stop all nodes, then start them all with the same release";

/// An encoded frame, as buffers to write in order.
pub type Parts = Vec<Bytes>;

/// Encodes a message.
pub fn encode(message: &PeerMessage) -> Parts {
    let mut parts = Vec::new();
    encode_into(message, &mut Vec::new(), &mut parts);
    parts
}

/// Appends the buffers of a message's frame to `parts`. `scratch` is overwritten.
pub fn encode_into(message: &PeerMessage, scratch: &mut Vec<u8>, parts: &mut Parts) {
    scratch.clear();
    scratch.extend_from_slice(&[0; HEADER_BYTES]);
    let first = parts.len();
    parts.push(Bytes::new());
    let kind = encode_body(message, scratch, parts);
    let mut fields = fields_of(kind as u8);
    if matches!(message, PeerMessage::Hello(hello) if hello.is_encrypted) {
        fields[HELLO_FLAGS] = ENCRYPTED;
    }
    parts[first] = finish_head(fields, scratch, &parts[first + 1..]);
}

/// Encodes a message that rejects a peer because it has no protocol version in common with this
/// node. `theirs` is the peer's version range.
pub fn encode_refusal(theirs: Versions) -> Parts {
    let ours = Versions::SUPPORTED;
    let reason = format!(
        "the peer supports peer protocol version {ours}, but this node supports {theirs}: {INCOMPATIBLE_HINT}"
    );
    encode(&PeerMessage::Refused { reason })
}

/// Encodes a keep-alive frame.
pub fn keep_alive() -> Parts {
    encode_frame(FrameKind::KeepAlive as u8, &[])
}

/// Encodes a keep-alive frame that carries `probe`.
pub fn encode_probe(probe: Probe) -> Parts {
    let kind = FrameKind::KeepAlive as u8;
    let mut fields = [kind, version_of(kind), 0, 0, 0, 0, 0, 0];
    fields[2..].copy_from_slice(&probe.encode());
    encode_frame_as(fields, &[])
}

pub(crate) fn encode_frame(kind: u8, body: &[u8]) -> Parts {
    encode_frame_as(fields_of(kind), body)
}

/// Returns the header fields of a frame of this `kind`, after the length and the checksum.
fn fields_of(kind: u8) -> [u8; 8] {
    let Versions { oldest, newest } = Versions::SUPPORTED;
    let versions = if kind == FrameKind::Hello as u8 { [oldest, newest] } else { [0; 2] };
    [kind, version_of(kind), versions[0], versions[1], 0, 0, 0, 0]
}

/// Returns the protocol version to write in the header of a frame of this `kind`.
fn version_of(kind: u8) -> u8 {
    let added = [FrameKind::SnapshotAck, FrameKind::FeedPull, FrameKind::Clock]
        .map(|first| kind >= first as u8);
    GREETING_VERSION + added.into_iter().map(u8::from).sum::<u8>()
}

/// Encodes a frame whose header has `fields` after the length and the checksum.
fn encode_frame_as(fields: [u8; 8], body: &[u8]) -> Parts {
    vec![finish_head(fields, &mut [&[0; HEADER_BYTES], body].concat(), &[])]
}

/// Fills in the header of a frame that consists of `head` and `tail`, and returns a copy of `head`.
fn finish_head(fields: [u8; 8], head: &mut [u8], tail: &[Bytes]) -> Bytes {
    let body_bytes = head.len() - HEADER_BYTES + tail.iter().map(Bytes::len).sum::<usize>();
    head[..4].copy_from_slice(&length_u32(body_bytes).to_le_bytes());
    head[8..HEADER_BYTES].copy_from_slice(&fields);
    let mut crc = crc32fast::Hasher::new();
    crc.update(&head[8..]);
    for part in tail {
        crc.update(part);
    }
    head[4..8].copy_from_slice(&crc.finalize().to_le_bytes());
    Bytes::copy_from_slice(head)
}

/// Removes the first message from `buf`, skipping keep-alives. Returns `None` if more bytes are
/// needed.
pub fn decode(buf: &mut BytesMut, bytes_max: usize) -> Result<Option<PeerMessage>, PeerFrameError> {
    decode_with_probes(buf, bytes_max, drop)
}

/// Like [`decode`], but passes the probes of the skipped keep-alives to `on_probe`.
pub(crate) fn decode_with_probes(
    buf: &mut BytesMut,
    bytes_max: usize,
    mut on_probe: impl FnMut(Probe),
) -> Result<Option<PeerMessage>, PeerFrameError> {
    while let Some((kind, mut frame)) = decode_frame(buf, bytes_max)? {
        if kind != FrameKind::KeepAlive as u8 {
            let flags = frame[8 + HELLO_FLAGS];
            frame.advance(HEADER_BYTES);
            let mut message = decode_body(kind, &frame)?;
            if let PeerMessage::Hello(hello) = &mut message {
                hello.is_encrypted = flags & ENCRYPTED != 0;
            }
            return Ok(Some(message));
        }
        if frame.len() > HEADER_BYTES {
            return Err(Malformed { what: "keep-alive: trailing bytes" }.into());
        }
        if let Some(probe) = frame.last_chunk().copied().and_then(Probe::decode) {
            on_probe(probe);
        }
    }
    Ok(None)
}

/// Removes the first complete frame from `buf`, and returns its kind and all its bytes.
fn decode_frame(
    buf: &mut BytesMut,
    bytes_max: usize,
) -> Result<Option<(u8, Bytes)>, PeerFrameError> {
    let Some(header) = buf.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
    let mut reader = Reader::new(header);
    let bytes = reader.u32("header")? as usize;
    let crc = reader.u32("header")?;
    let (kind, version) = (reader.u8("header")?, reader.u8("header")?);
    let (oldest, newest) = (reader.u8("header")?, reader.u8("header")?);
    if bytes > bytes_max {
        // An oversized frame that starts with these two bytes is really a TLS handshake.
        if header.starts_with(&[0x16, 3]) {
            return Err(PeerFrameError::Tls);
        }
        return Err(PeerFrameError::TooLarge { bytes, bytes_max });
    }
    if buf.len() < HEADER_BYTES + bytes {
        buf.reserve(HEADER_BYTES + bytes - buf.len());
        return Ok(None);
    }
    let frame = take(buf, HEADER_BYTES + bytes);
    if engine::crc(&frame[8..]) != crc {
        return Err(PeerFrameError::Checksum);
    }
    let theirs = if version != version_of(kind) {
        Versions { oldest: version, newest: version }
    } else if kind == FrameKind::Hello as u8 {
        Versions { oldest, newest }
    } else {
        Versions::SUPPORTED
    };
    if theirs.common(Versions::SUPPORTED).is_none() || version != version_of(kind) {
        return Err(PeerFrameError::Version { theirs });
    }
    Ok(Some((kind, frame)))
}

/// Splits `bytes` bytes off `buf`. Small frames are copied, because entries are retained for a long
/// time and a slice would keep the whole receive buffer alive.
fn take(buf: &mut BytesMut, bytes: usize) -> Bytes {
    if bytes > COPIED_BYTES_MAX {
        return buf.split_to(bytes).freeze();
    }
    let frame = Bytes::copy_from_slice(&buf[..bytes]);
    buf.advance(bytes);
    frame
}
