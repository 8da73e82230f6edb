//! The peer protocol: messages between nodes and their encoding.
//!
//! A frame has a 16-byte header and a body. The header holds the body length (u32), a CRC-32 of the
//! rest of the header and the body (u32), the kind (u8), the version (u8), in a hello the sender's
//! version range (two u8), and zero padding. Entry payloads are never copied: a frame is a list of
//! shared buffers that one vectored write sends.
//!
//! A keep-alive is a frame without a body, which [`decode`] skips. A node sends one after
//! [`KEEP_ALIVE_AFTER`] without other traffic, so a link that stays silent for longer is dead.
//!
//! A link starts with a hello in each direction, which lists the [`Versions`] that its sender
//! supports. The layouts of hello and refusal never change, so that any two releases can report why
//! they are incompatible.

use std::fmt;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use raft::{
    AppendOutcome, Batch, Kind, LogId, LogIndex, Membership, Message, Micros, NodeId, PeerReport,
    RecoveryId, Round, SendId, SnapshotMeta, Term,
};
use state::bytes_reader::{Malformed, Reader, length_u32};
use thiserror::Error;

use crate::log_store::{kind_code, kind_of};
use crate::membership::{ADDRESS_BYTES_MAX, ClusterView, InitialMembership, Member, MemberTable};

mod forward;

pub use forward::{Forward, ForwardReply, SpaceNeed};

/// The protocol version that this release writes in frames.
pub const PEER_VERSION: u8 = Versions::SUPPORTED.newest;
/// The fixed version of hello and refusal frames.
const GREETING_VERSION: u8 = 5;
/// Maximum body size before the handshake completes.
pub const HELLO_BYTES_MAX: usize = 32 << 10;
/// Maximum body size after the handshake: the largest entry plus its header.
pub const BODY_BYTES_MAX: usize = 20 << 20;
/// Idle time after which a node sends a keep-alive.
pub const KEEP_ALIVE_AFTER: Duration = Duration::from_secs(1);

const HEADER_BYTES: usize = 16;
/// Frames up to this size are copied out of the receive buffer.
pub const COPIED_BYTES_MAX: usize = 128 << 10;
/// Maximum number of batches in a frame. A correct peer never sends more.
const BATCHES_COUNT_MAX: usize = 65_536;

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
    pub const SUPPORTED: Versions = Versions { oldest: 5, newest: 5 };

    /// The newest version that both ranges contain, which a link then uses.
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

/// One message between two nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PeerMessage {
    /// Opens a link. Both nodes send one.
    Hello(Hello),
    /// Rejects a link.
    Refused {
        /// The reason, for the operator.
        reason: String,
    },
    /// A Raft message.
    Raft(Message),
    /// Requests the next chunk of an offered snapshot.
    SnapshotPull {
        /// The transfer's ID.
        send: SendId,
        /// Byte offset of the requested chunk.
        offset: u64,
    },
    /// A chunk of a snapshot, in response to `SnapshotPull`.
    SnapshotChunk {
        /// The transfer's ID.
        send: SendId,
        /// Byte offset of the chunk in the snapshot.
        offset: u64,
        /// Size of the whole snapshot, in bytes.
        total: u64,
        /// The chunk's data.
        bytes: Bytes,
    },
    /// The sender aborted the snapshot transfer. The receiver waits for another offer.
    SnapshotGone {
        /// The transfer's ID.
        send: SendId,
    },
    /// Requests a value that is unreadable on the sender's disk.
    ValuePull {
        /// The request ID, chosen by the sender.
        id: u64,
        /// The value's key.
        key: Bytes,
        /// The revision that wrote the value.
        revision: u64,
    },
    /// The response to `ValuePull`.
    Value {
        /// The request ID.
        id: u64,
        /// The value, or `None` if the sender does not have it or cannot read it.
        value: Option<Bytes>,
    },
    /// Asks to retry a `ValuePull`: the sender has not applied the revision yet, or is busy.
    ValueLater {
        /// The request ID.
        id: u64,
    },
    /// Requests entries that are corrupt in the sender's log.
    EntriesPull {
        /// The request ID, chosen by the sender.
        id: u64,
        /// The term of all requested entries.
        term: Term,
        /// Index of the first requested entry.
        first: LogIndex,
        /// Index of the last requested entry.
        last: LogIndex,
    },
    /// The response to `EntriesPull`.
    Entries {
        /// The request ID.
        id: u64,
        /// The longest prefix of the requested entries that the sender holds with the requested
        /// term.
        batches: Vec<Batch>,
    },
    /// Announces feature levels. A node that never sends this supports only the first level.
    Levels {
        /// The feature level of the sender's state.
        state: u16,
        /// The highest feature level that the sender supports.
        supported: u16,
    },
    /// The sender's state hash after an entry. The leader picks the entry, and every member then
    /// sends its hash to all others.
    StateHash {
        /// Index of the entry. Index 0 retracts all hashes that the sender has sent.
        index: LogIndex,
        /// The state hash.
        hash: u128,
    },
    /// Forwards a client request to the leader. Sent only to nodes that support the history feature
    /// level.
    Relay {
        /// The request ID, chosen by the sender.
        id: u64,
        /// The forwarded request.
        relay: Forward,
    },
    /// The leader's response to a forwarded request.
    Relayed {
        /// The request ID.
        id: u64,
        /// The response.
        relayed: ForwardReply,
    },
}

/// The handshake message: the sender's identity and its view of the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hello {
    /// The sender.
    pub from: Member,
    /// The node that the sender expects to reach.
    pub to: NodeId,
    /// The sender's client address.
    pub advertise: String,
    /// The sender's peer address.
    pub address: String,
    /// Whether the sender is waiting to join a cluster.
    pub joins: bool,
    /// The sender's view of the cluster, if it is a member.
    pub known: Option<ClusterView>,
}

/// A frame cannot be decoded. The link must be closed.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum PeerFrameError {
    /// The announced length is above the limit.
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

/// Advice for the operator when two nodes have no protocol version in common.
const INCOMPATIBLE_HINT: &str =
    "these releases are incompatible; stop all nodes, then start them all with the same release";

/// An encoded frame, as buffers to write in order.
pub type Parts = Vec<Bytes>;

/// Encodes a message.
pub fn encode(message: &PeerMessage) -> Parts {
    let mut body = Vec::with_capacity(64);
    let mut tail = Vec::new();
    let kind = encode_body(message, &mut body, &mut tail);
    encode_frame(kind as u8, &body, tail)
}

/// Encodes the refusal for a peer that supports only the versions `theirs`. Releases older than
/// `GREETING_VERSION` can decode it too.
pub fn encode_refusal(theirs: Versions) -> Parts {
    let ours = Versions::SUPPORTED;
    let reason = format!(
        "the peer supports peer protocol version {ours}, but this node supports {theirs}: {INCOMPATIBLE_HINT}"
    );
    let mut body = Vec::new();
    put_string(&mut body, &reason);
    let version = theirs.newest.min(GREETING_VERSION);
    encode_frame_as([FrameKind::Refused as u8, version, 0, 0], &body, Vec::new())
}

/// Encodes a keep-alive frame.
pub fn keep_alive() -> Parts {
    encode_frame(FrameKind::KeepAlive as u8, &[], Vec::new())
}

pub(crate) fn encode_frame(kind: u8, body: &[u8], tail: Vec<Bytes>) -> Parts {
    let Versions { oldest, newest } = Versions::SUPPORTED;
    let versions = if kind == FrameKind::Hello as u8 { [oldest, newest] } else { [0; 2] };
    encode_frame_as([kind, version_of(kind), versions[0], versions[1]], body, tail)
}

/// The version that frames of this kind carry on a link of [`PEER_VERSION`].
fn version_of(kind: u8) -> u8 {
    let is_greeting = kind == FrameKind::Hello as u8 || kind == FrameKind::Refused as u8;
    if is_greeting { GREETING_VERSION } else { PEER_VERSION }
}

fn encode_frame_as(kind_and_versions: [u8; 4], body: &[u8], mut tail: Vec<Bytes>) -> Parts {
    let body_bytes = body.len() + tail.iter().map(Bytes::len).sum::<usize>();
    let mut head = Vec::with_capacity(HEADER_BYTES + body.len());
    head.extend_from_slice(&length_u32(body_bytes).to_le_bytes());
    head.extend_from_slice(&[0; 4]);
    head.extend_from_slice(&kind_and_versions);
    head.extend_from_slice(&[0; 4]);
    head.extend_from_slice(body);
    let mut crc = crc32fast::Hasher::new();
    crc.update(&head[8..]);
    for part in &tail {
        crc.update(part);
    }
    head[4..8].copy_from_slice(&crc.finalize().to_le_bytes());
    let mut parts = Vec::with_capacity(1 + tail.len());
    parts.push(Bytes::from(head));
    parts.append(&mut tail);
    parts
}

/// Removes the first message from `buf`, skipping keep-alives. Returns `None` if more bytes are
/// needed.
pub fn decode(buf: &mut BytesMut, bytes_max: usize) -> Result<Option<PeerMessage>, PeerFrameError> {
    while let Some((kind, body)) = decode_frame(buf, bytes_max)? {
        if kind != FrameKind::KeepAlive as u8 {
            return Ok(Some(decode_body(kind, &body)?));
        }
        if !body.is_empty() {
            return Err(Malformed { what: "keep-alive: trailing bytes" }.into());
        }
    }
    Ok(None)
}

/// Removes the first complete frame from `buf`, and returns its kind and body.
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
        // These bytes start a TLS handshake.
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
    if crc32fast::hash(&frame[8..]) != crc {
        return Err(PeerFrameError::Checksum);
    }
    let theirs = if version != version_of(kind) {
        Versions { oldest: version, newest: version }
    } else if kind == FrameKind::Hello as u8 {
        Versions { oldest, newest }
    } else {
        Versions::SUPPORTED
    };
    if theirs.common(Versions::SUPPORTED).is_none() {
        return Err(PeerFrameError::Version { theirs });
    }
    Ok(Some((kind, frame.slice(HEADER_BYTES..))))
}

/// Splits `bytes` bytes off `buf`. Small frames are copied, because entries are retained for a long
/// time and a slice would keep the whole receive buffer alive.
fn take(buf: &mut BytesMut, bytes: usize) -> Bytes {
    let frame = buf.split_to(bytes);
    if bytes <= COPIED_BYTES_MAX { Bytes::copy_from_slice(&frame) } else { frame.freeze() }
}

#[derive(Clone, Copy)]
#[repr(u8)]
enum FrameKind {
    Hello = 1,
    Refused = 2,
    KeepAlive = 3,
    Append = 16,
    AppendReply = 17,
    Heartbeat = 18,
    HeartbeatReply = 19,
    PreVote = 20,
    PreVoteReply = 21,
    Vote = 22,
    VoteReply = 23,
    Snapshot = 24,
    TimeoutNow = 25,
    Read = 26,
    ReadReply = 27,
    SnapshotPull = 32,
    SnapshotChunk = 33,
    SnapshotGone = 34,
    ValuePull = 35,
    Value = 36,
    EntriesPull = 37,
    Entries = 38,
    Levels = 39,
    ValueLater = 40,
    StateHash = 41,
    Relay = 42,
    Relayed = 43,
}

fn encode_body(message: &PeerMessage, body: &mut Vec<u8>, tail: &mut Vec<Bytes>) -> FrameKind {
    match message {
        PeerMessage::Hello(hello) => {
            body.extend_from_slice(&hello.from.id.0.to_le_bytes());
            body.extend_from_slice(&hello.from.incarnation.to_le_bytes());
            put_u64(body, hello.to.0);
            put_string(body, &hello.advertise);
            put_string(body, &hello.address);
            body.push(u8::from(hello.joins));
            body.push(u8::from(hello.known.is_some()));
            if let Some(known) = &hello.known {
                known.founding.encode_into(body);
                put_u64(body, known.admitted.0);
                put_u64(body, known.index.0);
                known.roster.encode_into(body);
            }
            FrameKind::Hello
        }
        PeerMessage::Refused { reason } => {
            put_string(body, reason);
            FrameKind::Refused
        }
        PeerMessage::Raft(message) => encode_raft(message, body, tail),
        PeerMessage::SnapshotPull { send, offset } => {
            put_u64(body, send.0);
            put_u64(body, *offset);
            FrameKind::SnapshotPull
        }
        PeerMessage::SnapshotChunk { send, offset, total, bytes } => {
            put_u64(body, send.0);
            put_u64(body, *offset);
            put_u64(body, *total);
            tail.push(bytes.clone());
            FrameKind::SnapshotChunk
        }
        PeerMessage::SnapshotGone { send } => {
            put_u64(body, send.0);
            FrameKind::SnapshotGone
        }
        PeerMessage::ValuePull { id, key, revision } => {
            put_u64(body, *id);
            put_u64(body, *revision);
            body.extend_from_slice(&length_u32(key.len()).to_le_bytes());
            tail.push(key.clone());
            FrameKind::ValuePull
        }
        PeerMessage::Value { id, value } => {
            put_u64(body, *id);
            body.push(u8::from(value.is_some()));
            if let Some(value) = value {
                body.extend_from_slice(&length_u32(value.len()).to_le_bytes());
                tail.push(value.clone());
            }
            FrameKind::Value
        }
        PeerMessage::ValueLater { id } => {
            put_u64(body, *id);
            FrameKind::ValueLater
        }
        PeerMessage::EntriesPull { id, term, first, last } => {
            for number in [*id, term.0, first.0, last.0] {
                put_u64(body, number);
            }
            FrameKind::EntriesPull
        }
        PeerMessage::Entries { id, batches } => {
            put_u64(body, *id);
            encode_batches(batches, body, tail);
            FrameKind::Entries
        }
        PeerMessage::Levels { state, supported } => {
            body.extend_from_slice(&state.to_le_bytes());
            body.extend_from_slice(&supported.to_le_bytes());
            FrameKind::Levels
        }
        PeerMessage::StateHash { index, hash } => {
            put_u64(body, index.0);
            body.extend_from_slice(&hash.to_le_bytes());
            FrameKind::StateHash
        }
        PeerMessage::Relay { id, relay } => {
            put_u64(body, *id);
            relay.encode_into(body, tail);
            FrameKind::Relay
        }
        PeerMessage::Relayed { id, relayed } => {
            put_u64(body, *id);
            relayed.encode_into(body);
            FrameKind::Relayed
        }
    }
}

fn encode_raft(message: &Message, body: &mut Vec<u8>, tail: &mut Vec<Bytes>) -> FrameKind {
    put_u64(body, message.term().0);
    match message {
        Message::Append { prev, commit, batches, .. } => {
            put_log_id(body, *prev);
            put_u64(body, commit.0);
            encode_batches(batches, body, tail);
            FrameKind::Append
        }
        Message::AppendReply { outcome, report, .. } => {
            match outcome {
                AppendOutcome::Accepted { match_index } => {
                    body.push(0);
                    put_u64(body, match_index.0);
                }
                AppendOutcome::Rejected { prev, hint } => {
                    body.push(1);
                    put_log_id(body, *prev);
                    put_log_id(body, *hint);
                }
            }
            put_report(body, report);
            FrameKind::AppendReply
        }
        Message::Heartbeat { commit, match_index, round, sent_at, .. } => {
            for number in [commit.0, match_index.0, round.0, sent_at.0] {
                put_u64(body, number);
            }
            FrameKind::Heartbeat
        }
        Message::HeartbeatReply { round, sent_at, report, .. } => {
            put_u64(body, round.0);
            put_u64(body, sent_at.0);
            put_report(body, report);
            FrameKind::HeartbeatReply
        }
        Message::PreVote { last, .. } => {
            put_log_id(body, *last);
            FrameKind::PreVote
        }
        Message::PreVoteReply { granted, .. } => {
            body.push(u8::from(*granted));
            FrameKind::PreVoteReply
        }
        Message::Vote { last, transfer, .. } => {
            put_log_id(body, *last);
            body.push(u8::from(*transfer));
            FrameKind::Vote
        }
        Message::VoteReply { granted, .. } => {
            body.push(u8::from(*granted));
            FrameKind::VoteReply
        }
        Message::Snapshot { meta, send, .. } => {
            put_u64(body, send.0);
            encode_snapshot_meta(meta, body);
            FrameKind::Snapshot
        }
        Message::TimeoutNow { .. } => FrameKind::TimeoutNow,
        Message::Read { request, .. } => {
            put_u64(body, *request);
            FrameKind::Read
        }
        Message::ReadReply { request, index, .. } => {
            put_u64(body, *request);
            put_u64(body, index.map_or(u64::MAX, |index| index.0));
            FrameKind::ReadReply
        }
    }
}

/// Appends the batch count and the batch headers to `body`, and the payloads to `tail`.
fn encode_batches(batches: &[Batch], body: &mut Vec<u8>, tail: &mut Vec<Bytes>) {
    body.extend_from_slice(&length_u32(batches.len()).to_le_bytes());
    for batch in batches {
        encode_batch(batch, body);
        tail.push(batch.body());
    }
}

fn encode_batch(batch: &Batch, body: &mut Vec<u8>) {
    put_u64(body, batch.term().0);
    put_u64(body, batch.first().0);
    body.push(kind_code(batch.kind()));
    let ends = batch.ends();
    body.extend_from_slice(&length_u32(ends.len()).to_le_bytes());
    for end in ends {
        body.extend_from_slice(&end.to_le_bytes());
    }
}

/// Appends the last entry's term and index, then the membership with a u32 length prefix.
pub fn encode_snapshot_meta(meta: &SnapshotMeta, body: &mut Vec<u8>) {
    put_log_id(body, meta.last);
    let membership = meta.membership.encode();
    body.extend_from_slice(&length_u32(membership.len()).to_le_bytes());
    body.extend_from_slice(&membership);
}

/// Reads what [`encode_snapshot_meta`] wrote.
pub(crate) fn decode_snapshot_meta(reader: &mut Reader<'_>) -> Result<SnapshotMeta, Malformed> {
    const WHAT: &str = "snapshot position";
    let last = log_id(reader, WHAT)?;
    let bytes = reader.u32(WHAT)? as usize;
    let membership = Membership::decode(reader.bytes(bytes, WHAT)?);
    Ok(SnapshotMeta { last, membership: membership.ok_or(Malformed { what: WHAT })? })
}

fn decode_body(kind: u8, frame: &Bytes) -> Result<PeerMessage, Malformed> {
    if kind == FrameKind::Append as u8 {
        return decode_append(frame);
    }
    if kind == FrameKind::SnapshotChunk as u8 {
        return decode_chunk(frame);
    }
    if kind == FrameKind::Entries as u8 {
        let mut reader = Reader::new(frame);
        let id = reader.u64("entries")?;
        return Ok(PeerMessage::Entries { id, batches: decode_batches(frame, reader)? });
    }
    if kind == FrameKind::Relay as u8 {
        let mut reader = Reader::new(frame);
        let id = reader.u64("relayed request")?;
        return Ok(PeerMessage::Relay { id, relay: Forward::decode(frame, reader)? });
    }
    let mut reader = Reader::new(frame);
    let message = decode_small(kind, &mut reader)?;
    reader.finish("message: trailing bytes")?;
    Ok(message)
}

fn decode_small(kind: u8, reader: &mut Reader<'_>) -> Result<PeerMessage, Malformed> {
    const WHAT: &str = "message";
    let is = |wanted: FrameKind| kind == wanted as u8;
    if is(FrameKind::Hello) {
        return decode_hello(reader).map(PeerMessage::Hello);
    }
    if is(FrameKind::Refused) {
        return Ok(PeerMessage::Refused { reason: reader.string("reason")?.to_owned() });
    }
    if is(FrameKind::SnapshotPull) {
        return Ok(PeerMessage::SnapshotPull {
            send: SendId(reader.u64(WHAT)?),
            offset: reader.u64(WHAT)?,
        });
    }
    if is(FrameKind::SnapshotGone) {
        return Ok(PeerMessage::SnapshotGone { send: SendId(reader.u64(WHAT)?) });
    }
    if is(FrameKind::ValuePull) {
        return Ok(PeerMessage::ValuePull {
            id: reader.u64(WHAT)?,
            revision: reader.u64(WHAT)?,
            key: decode_bytes(reader)?,
        });
    }
    if is(FrameKind::EntriesPull) {
        return Ok(PeerMessage::EntriesPull {
            id: reader.u64(WHAT)?,
            term: Term(reader.u64(WHAT)?),
            first: LogIndex(reader.u64(WHAT)?),
            last: LogIndex(reader.u64(WHAT)?),
        });
    }
    if is(FrameKind::Value) {
        let id = reader.u64(WHAT)?;
        let value = if reader.bool(WHAT)? { Some(decode_bytes(reader)?) } else { None };
        return Ok(PeerMessage::Value { id, value });
    }
    if is(FrameKind::ValueLater) {
        return Ok(PeerMessage::ValueLater { id: reader.u64(WHAT)? });
    }
    if is(FrameKind::Levels) {
        return Ok(PeerMessage::Levels { state: reader.u16(WHAT)?, supported: reader.u16(WHAT)? });
    }
    if is(FrameKind::StateHash) {
        let (index, hash) = (LogIndex(reader.u64(WHAT)?), reader.u128(WHAT)?);
        return Ok(PeerMessage::StateHash { index, hash });
    }
    if is(FrameKind::Relayed) {
        let id = reader.u64(WHAT)?;
        return Ok(PeerMessage::Relayed { id, relayed: ForwardReply::decode(reader)? });
    }
    decode_raft(kind, reader).map(PeerMessage::Raft)
}

/// Reads a byte string with a u32 length prefix.
fn decode_bytes(reader: &mut Reader<'_>) -> Result<Bytes, Malformed> {
    const WHAT: &str = "value";
    let bytes = reader.u32(WHAT)? as usize;
    reader.bytes(bytes, WHAT).map(Bytes::copy_from_slice)
}

fn decode_hello(reader: &mut Reader<'_>) -> Result<Hello, Malformed> {
    const WHAT: &str = "hello";
    let id = NodeId(reader.u64(WHAT)?);
    if id == NodeId(0) {
        return Err(Malformed { what: "peer ID" });
    }
    let from = Member { id, incarnation: reader.u128(WHAT)? };
    let to = NodeId(reader.u64(WHAT)?);
    let advertise = reader.string(WHAT)?.to_owned();
    let address = reader.string(WHAT)?.to_owned();
    if address.len() > ADDRESS_BYTES_MAX {
        return Err(Malformed { what: "peer address" });
    }
    let joins = reader.bool(WHAT)?;
    let known = if reader.bool(WHAT)? { Some(decode_known(reader)?) } else { None };
    Ok(Hello { from, to, advertise, address, joins, known })
}

fn decode_known(reader: &mut Reader<'_>) -> Result<ClusterView, Malformed> {
    const WHAT: &str = "membership";
    Ok(ClusterView {
        founding: InitialMembership::decode(reader)?,
        admitted: LogIndex(reader.u64(WHAT)?),
        index: LogIndex(reader.u64(WHAT)?),
        roster: MemberTable::decode(reader)?,
    })
}

fn decode_raft(kind: u8, reader: &mut Reader<'_>) -> Result<Message, Malformed> {
    const WHAT: &str = "raft message";
    let is = |wanted: FrameKind| kind == wanted as u8;
    let term = Term(reader.u64(WHAT)?);
    if is(FrameKind::AppendReply) {
        return decode_append_reply(term, reader);
    }
    if is(FrameKind::Heartbeat) {
        let (commit, match_index) = (LogIndex(reader.u64(WHAT)?), LogIndex(reader.u64(WHAT)?));
        let (round, sent_at) = (Round(reader.u64(WHAT)?), Micros(reader.u64(WHAT)?));
        return Ok(Message::Heartbeat { term, commit, match_index, round, sent_at });
    }
    if is(FrameKind::HeartbeatReply) {
        return Ok(Message::HeartbeatReply {
            term,
            round: Round(reader.u64(WHAT)?),
            sent_at: Micros(reader.u64(WHAT)?),
            report: decode_report(reader)?,
        });
    }
    if is(FrameKind::PreVote) {
        return Ok(Message::PreVote { term, last: log_id(reader, WHAT)? });
    }
    if is(FrameKind::PreVoteReply) {
        return Ok(Message::PreVoteReply { term, granted: reader.bool(WHAT)? });
    }
    if is(FrameKind::Vote) {
        let last = log_id(reader, WHAT)?;
        return Ok(Message::Vote { term, last, transfer: reader.bool(WHAT)? });
    }
    if is(FrameKind::VoteReply) {
        return Ok(Message::VoteReply { term, granted: reader.bool(WHAT)? });
    }
    if is(FrameKind::Snapshot) {
        let send = SendId(reader.u64(WHAT)?);
        return Ok(Message::Snapshot { term, meta: decode_snapshot_meta(reader)?, send });
    }
    if is(FrameKind::TimeoutNow) {
        return Ok(Message::TimeoutNow { term });
    }
    if is(FrameKind::Read) {
        return Ok(Message::Read { term, request: reader.u64(WHAT)? });
    }
    if is(FrameKind::ReadReply) {
        let (request, index) = (reader.u64(WHAT)?, reader.u64(WHAT)?);
        let index = (index != u64::MAX).then_some(LogIndex(index));
        return Ok(Message::ReadReply { term, request, index });
    }
    Err(Malformed { what: "message kind" })
}

fn decode_append_reply(term: Term, reader: &mut Reader<'_>) -> Result<Message, Malformed> {
    const WHAT: &str = "append reply";
    let outcome = match reader.u8(WHAT)? {
        0 => AppendOutcome::Accepted { match_index: LogIndex(reader.u64(WHAT)?) },
        1 => AppendOutcome::Rejected { prev: log_id(reader, WHAT)?, hint: log_id(reader, WHAT)? },
        _ => return Err(Malformed { what: WHAT }),
    };
    Ok(Message::AppendReply { term, outcome, report: decode_report(reader)? })
}

fn decode_report(reader: &mut Reader<'_>) -> Result<PeerReport, Malformed> {
    const WHAT: &str = "report";
    Ok(PeerReport {
        last_index: LogIndex(reader.u64(WHAT)?),
        credit_bytes: reader.u32(WHAT)?,
        doubt: Some(reader.u64(WHAT)?).filter(|doubt| *doubt != 0).map(RecoveryId),
    })
}

struct BatchHead {
    term: Term,
    first: LogIndex,
    kind: Kind,
    ends: Vec<u32>,
}

fn decode_append(frame: &Bytes) -> Result<PeerMessage, Malformed> {
    const WHAT: &str = "append";
    let mut reader = Reader::new(frame);
    let term = Term(reader.u64(WHAT)?);
    let prev = log_id(&mut reader, WHAT)?;
    let commit = LogIndex(reader.u64(WHAT)?);
    let batches = decode_batches(frame, reader)?;
    Ok(PeerMessage::Raft(Message::Append { term, prev, commit, batches }))
}

/// Decodes the batches that end `frame`. `reader` is positioned at their start.
fn decode_batches(frame: &Bytes, mut reader: Reader<'_>) -> Result<Vec<Batch>, Malformed> {
    const WHAT: &str = "entries";
    let count = reader.u32(WHAT)? as usize;
    if count > BATCHES_COUNT_MAX {
        return Err(Malformed { what: WHAT });
    }
    let mut heads = Vec::new();
    for _ in 0..count {
        heads.push(decode_batch_head(&mut reader)?);
    }
    let mut bodies = frame.slice(frame.len() - reader.remaining()..);
    let mut batches = Vec::with_capacity(heads.len());
    for head in heads {
        let bytes = head.ends.last().copied().unwrap_or(0) as usize;
        if bytes > bodies.len() {
            return Err(Malformed { what: WHAT });
        }
        let body = bodies.split_to(bytes);
        let batch = Batch::from_body(head.term, head.first, head.kind, &head.ends, body);
        batches.push(batch.ok_or(Malformed { what: WHAT })?);
    }
    if bodies.has_remaining() {
        return Err(Malformed { what: WHAT });
    }
    Ok(batches)
}

fn decode_batch_head(reader: &mut Reader<'_>) -> Result<BatchHead, Malformed> {
    const WHAT: &str = "batch";
    let term = Term(reader.u64(WHAT)?);
    let first = LogIndex(reader.u64(WHAT)?);
    let kind = kind_of(reader.u8(WHAT)?).ok_or(Malformed { what: WHAT })?;
    let count = reader.u32(WHAT)? as usize;
    let ends = reader.bytes(count.checked_mul(4).ok_or(Malformed { what: WHAT })?, WHAT)?;
    let (ends, _) = ends.as_chunks::<4>();
    Ok(BatchHead {
        term,
        first,
        kind,
        ends: ends.iter().copied().map(u32::from_le_bytes).collect(),
    })
}

fn decode_chunk(frame: &Bytes) -> Result<PeerMessage, Malformed> {
    const WHAT: &str = "snapshot chunk";
    let mut reader = Reader::new(frame);
    let send = SendId(reader.u64(WHAT)?);
    let (offset, total) = (reader.u64(WHAT)?, reader.u64(WHAT)?);
    let bytes = frame.slice(frame.len() - reader.remaining()..);
    Ok(PeerMessage::SnapshotChunk { send, offset, total, bytes })
}

fn log_id(reader: &mut Reader<'_>, what: &'static str) -> Result<LogId, Malformed> {
    Ok(LogId { term: Term(reader.u64(what)?), index: LogIndex(reader.u64(what)?) })
}

fn put_u64(out: &mut Vec<u8>, value: u64) {
    out.extend_from_slice(&value.to_le_bytes());
}

/// Appends last index (u64), credit (u32) and recovery ID (u64, 0 for none).
fn put_report(out: &mut Vec<u8>, report: &PeerReport) {
    put_u64(out, report.last_index.0);
    out.extend_from_slice(&report.credit_bytes.to_le_bytes());
    put_u64(out, report.doubt.map_or(0, |doubt| doubt.0));
}

fn put_log_id(out: &mut Vec<u8>, id: LogId) {
    put_u64(out, id.term.0);
    put_u64(out, id.index.0);
}

fn put_string(out: &mut Vec<u8>, text: &str) {
    // Truncate at a character boundary, since the length must fit in a u16.
    let mut end = text.len().min(usize::from(u16::MAX));
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    out.extend_from_slice(&u16::try_from(end).unwrap_or(u16::MAX).to_le_bytes());
    out.extend_from_slice(&text.as_bytes()[..end]);
}

#[cfg(test)]
mod tests {
    use protocol::ErrorCode;

    use super::*;

    fn joined(message: &PeerMessage) -> BytesMut {
        let mut wire = BytesMut::new();
        for part in encode(message) {
            wire.extend_from_slice(&part);
        }
        wire
    }

    fn log_id(term: u64, index: u64) -> LogId {
        LogId { term: Term(term), index: LogIndex(index) }
    }

    /// Returns at least one message of every kind.
    fn samples() -> Vec<PeerMessage> {
        let member = |id| Member { id: NodeId(id), incarnation: u128::from(id) << 100 | 7 };
        let founding = InitialMembership::new(vec![member(1), member(2)]).unwrap();
        let (term, payload) = (Term(5), Bytes::from_static(b"payload"));
        let batches = vec![
            Batch::new(
                Term(4),
                LogIndex(8),
                Kind::Normal,
                &[payload.clone(), Bytes::new(), payload.clone()],
            ),
            Batch::new(term, LogIndex(11), Kind::Noop, &[Bytes::new()]),
        ];
        let peer_reads = batches.clone();
        let meta = SnapshotMeta { last: log_id(4, 7), membership: founding.membership() };
        let accepted = AppendOutcome::Accepted { match_index: LogIndex(11) };
        let rejected = AppendOutcome::Rejected { prev: log_id(4, 9), hint: log_id(3, 2) };
        let report = |doubt| PeerReport { last_index: LogIndex(12), credit_bytes: 77, doubt };
        let reply = |outcome| Message::AppendReply { term, outcome, report: report(None) };
        let (commit, round, sent_at) = (LogIndex(10), Round(3), Micros(99));
        let raft = [
            Message::Append { term, prev: log_id(4, 7), commit, batches },
            Message::Append { term, prev: log_id(4, 7), commit, batches: Vec::new() },
            reply(accepted),
            reply(rejected),
            Message::Heartbeat { term, commit, match_index: LogIndex(11), round, sent_at },
            Message::HeartbeatReply { term, round, sent_at, report: report(Some(RecoveryId(8))) },
            Message::PreVote { term, last: log_id(4, 11) },
            Message::PreVoteReply { term, granted: true },
            Message::Vote { term, last: log_id(4, 11), transfer: true },
            Message::VoteReply { term, granted: false },
            Message::Snapshot { term, meta, send: SendId(6) },
            Message::TimeoutNow { term },
            Message::Read { term, request: 4 },
            Message::ReadReply { term, request: 4, index: Some(LogIndex(9)) },
            Message::ReadReply { term, request: 4, index: None },
        ];
        let (send, offset) = (SendId(6), 4096);
        let roster = MemberTable::initial(&founding);
        let known = ClusterView { founding, admitted: LogIndex(0), index: LogIndex(8), roster };
        let hello = |known| Hello {
            from: member(1),
            to: NodeId(2),
            advertise: "a:1".to_owned(),
            address: "a:2".to_owned(),
            joins: true,
            known,
        };
        let command = payload.clone();
        let command = Forward::Command { room: SpaceNeed::Frees, wait_ms: 70, command };
        let placed = ForwardReply::Placed { entry: log_id(5, 11), position: 3 };
        let (code, message) = (ErrorCode::Unavailable, "no leader".to_owned());
        let refused = ForwardReply::Refused { code, retry_after_ms: 50, message };
        raft.into_iter()
            .map(PeerMessage::Raft)
            .chain([
                PeerMessage::Hello(hello(None)),
                PeerMessage::Hello(hello(Some(known))),
                PeerMessage::Refused { reason: "wiped".to_owned() },
                PeerMessage::SnapshotPull { send, offset },
                PeerMessage::SnapshotChunk { send, offset, total: 8192, bytes: payload.clone() },
                PeerMessage::SnapshotGone { send },
                PeerMessage::Relay { id: 9, relay: command },
                PeerMessage::Relay { id: 9, relay: Forward::KeepAlive { session: 5 } },
                PeerMessage::Relay { id: 0, relay: Forward::Scan { revision: 5 } },
                PeerMessage::Relayed { id: 9, relayed: placed },
                PeerMessage::Relayed { id: 9, relayed: ForwardReply::Alive { ttl_ms: 10_000 } },
                PeerMessage::Relayed { id: 9, relayed: refused },
                PeerMessage::ValuePull { id: 9, key: payload.clone(), revision: 0x1234 },
                PeerMessage::Value { id: 9, value: Some(payload) },
                PeerMessage::Value { id: 9, value: None },
                PeerMessage::ValueLater { id: 9 },
                PeerMessage::EntriesPull { id: 9, term, first: LogIndex(3), last: LogIndex(4) },
                PeerMessage::Entries { id: 9, batches: peer_reads },
                PeerMessage::Entries { id: 9, batches: Vec::new() },
                PeerMessage::Levels { state: 1, supported: 2 },
                PeerMessage::StateHash { index: LogIndex(64), hash: 1 << 100 | 7 },
            ])
            .collect()
    }

    #[test]
    fn every_message_round_trips_byte_by_byte() {
        for message in samples() {
            let wire = joined(&message);
            let mut arrived = BytesMut::new();
            for (at, byte) in wire.iter().enumerate() {
                arrived.extend_from_slice(&[*byte]);
                let decoded = decode(&mut arrived, BODY_BYTES_MAX).unwrap();
                assert_eq!(decoded.is_some(), at + 1 == wire.len());
                assert!(decoded.is_none_or(|decoded| decoded == message));
            }
        }
    }

    #[test]
    fn any_flipped_bit_is_an_error_or_waits_for_more() {
        for message in samples() {
            let wire = joined(&message);
            for bit in 0..wire.len() * 8 {
                let mut flipped = wire.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                let decoded = decode(&mut flipped, BODY_BYTES_MAX);
                assert!(!matches!(decoded, Ok(Some(_))), "bit {bit} of {message:?}");
            }
        }
    }

    /// A valid checksum does not imply valid fields: every truncated body is rejected without a
    /// panic.
    #[test]
    fn truncated_bodies_with_valid_checksums_are_rejected() {
        for message in samples() {
            let wire = joined(&message);
            for bytes in 0..wire.len() - HEADER_BYTES {
                let mut cut = wire.clone();
                cut.truncate(HEADER_BYTES + bytes);
                cut[..4].copy_from_slice(&length_u32(bytes).to_le_bytes());
                let crc = crc32fast::hash(&cut[8..]);
                cut[4..8].copy_from_slice(&crc.to_le_bytes());
                let decoded = decode(&mut cut, BODY_BYTES_MAX);
                // Messages that end with an unsized byte string stay valid when truncated.
                let is_open = matches!(
                    message,
                    PeerMessage::SnapshotChunk { .. }
                        | PeerMessage::Relay { relay: Forward::Command { .. }, .. }
                );
                assert!(decoded.is_err() || is_open, "{bytes} bytes of {message:?}");
            }
        }
    }

    #[test]
    fn keep_alives_are_sixteen_bytes_and_are_skipped() {
        let message = PeerMessage::SnapshotGone { send: SendId(6) };
        let mut wire = BytesMut::new();
        wire.extend(keep_alive().into_iter().flatten());
        assert_eq!(wire[..], [0, 0, 0, 0, 0x2d, 0xf7, 0x95, 0xb9, 3, 5, 0, 0, 0, 0, 0, 0]);
        wire.extend_from_slice(&joined(&message));
        wire.extend(keep_alive().into_iter().flatten());
        assert_eq!(decode(&mut wire, HELLO_BYTES_MAX), Ok(Some(message)));
        assert_eq!(decode(&mut wire, HELLO_BYTES_MAX), Ok(None));
        assert!(wire.is_empty());
    }

    /// Regression: each entry that a follower retained kept its 256 KiB receive buffer alive. One
    /// client's puts used gigabytes, and zeroing that memory took half of the CPU.
    #[test]
    fn small_message_does_not_retain_the_receive_buffer() {
        let message = |bytes| PeerMessage::SnapshotChunk {
            send: SendId(6),
            offset: 0,
            total: 1 << 30,
            bytes: vec![7; bytes].into(),
        };
        for (bytes, is_free) in [(400, true), (1 << 20, false)] {
            let mut wire = BytesMut::with_capacity(2 << 20);
            wire.extend_from_slice(&joined(&message(bytes)));
            let kept = decode(&mut wire, BODY_BYTES_MAX).unwrap();
            assert_eq!(wire.try_reclaim(2 << 20), is_free);
            assert_eq!(kept, Some(message(bytes)));
        }
    }

    #[test]
    fn keep_alive_with_a_body_is_refused() {
        let mut wire = joined(&PeerMessage::SnapshotGone { send: SendId(6) });
        wire[8] = FrameKind::KeepAlive as u8;
        let crc = crc32fast::hash(&wire[8..]);
        wire[4..8].copy_from_slice(&crc.to_le_bytes());
        assert!(matches!(decode(&mut wire, 4096), Err(PeerFrameError::Malformed(_))));
    }

    /// Regression: node IDs start at 1, and a hello with ID 0 crashed the link's reader.
    #[test]
    fn hello_of_node_0_is_refused() {
        let hello = samples().into_iter().find(|message| matches!(message, PeerMessage::Hello(_)));
        let Some(PeerMessage::Hello(mut hello)) = hello else {
            panic!("the samples include a hello")
        };
        hello.from.id = NodeId(0);
        let refused = decode(&mut joined(&PeerMessage::Hello(hello)), HELLO_BYTES_MAX);
        assert!(matches!(refused, Err(PeerFrameError::Malformed(_))), "{refused:?}");
    }

    #[test]
    fn oversized_frame_is_rejected_before_its_body_arrives() {
        let mut wire = BytesMut::from(&u32::MAX.to_le_bytes()[..]);
        wire.extend_from_slice(&[0; HEADER_BYTES]);
        let refused = decode(&mut wire, HELLO_BYTES_MAX);
        assert!(matches!(refused, Err(PeerFrameError::TooLarge { .. })));
    }

    /// Returns the frame with one header byte replaced and the checksum corrected.
    fn with(wire: &BytesMut, at: usize, byte: u8) -> BytesMut {
        let mut wire = wire.clone();
        wire[at] = byte;
        let crc = crc32fast::hash(&wire[8..]);
        wire[4..8].copy_from_slice(&crc.to_le_bytes());
        wire
    }

    fn hello() -> PeerMessage {
        let is_hello = |message: &PeerMessage| matches!(message, PeerMessage::Hello(_));
        samples().into_iter().find(is_hello).expect("the samples include a hello")
    }

    #[test]
    fn unsupported_version_is_reported() {
        let versions = |oldest, newest| Versions { oldest, newest };
        let gone = joined(&PeerMessage::SnapshotGone { send: SendId(1) });
        let newer = PEER_VERSION + 1;
        let refused = decode(&mut with(&gone, 9, newer), 4096);
        assert_eq!(refused, Err(PeerFrameError::Version { theirs: versions(newer, newer) }));
        let hello = with(&joined(&hello()), 10, newer);
        let refused = decode(&mut with(&hello, 11, newer + 2), 4096).unwrap_err();
        assert_eq!(refused, PeerFrameError::Version { theirs: versions(newer, newer + 2) });
        assert!(refused.to_string().contains("supports peer protocol version 6 to 8"), "{refused}");
    }

    /// The peer supports the current version and the next one.
    #[test]
    fn hello_with_overlapping_versions_is_accepted() {
        let hello = hello();
        let mut wire = with(&joined(&hello), 11, PEER_VERSION + 1);
        assert_eq!(decode(&mut wire, HELLO_BYTES_MAX), Ok(Some(hello)));
    }

    #[test]
    fn link_uses_the_newest_common_version() {
        let common = |(a, b), (c, d)| {
            let of = |oldest, newest| Versions { oldest, newest };
            assert_eq!(of(a, b).common(of(c, d)), of(c, d).common(of(a, b)));
            of(a, b).common(of(c, d))
        };
        assert_eq!(common((5, 5), (5, 6)), Some(5));
        assert_eq!(common((5, 7), (6, 8)), Some(7));
        assert_eq!(common((5, 6), (7, 8)), None);
        assert_eq!(common((5, 5), (9, 0)), None);
    }

    /// A release with version 4 decodes only version 4 frames, so its refusal must use that
    /// version.
    #[test]
    fn refusal_of_an_older_release_has_its_version() {
        for (version, expected) in [(4, 4), (5, 5), (9, 5)] {
            let theirs = Versions { oldest: version, newest: version };
            let wire = encode_refusal(theirs).concat();
            assert_eq!(wire[8..12], [FrameKind::Refused as u8, expected, 0, 0]);
        }
    }
}
