//! Encodes and decodes the body of each peer message. All integers are little-endian.

use bytes::Bytes;
use engine::bytes_reader::{Malformed, Reader, length_u32};
use protocol::ChangePosition;
use raft::{
    AppendOutcome, Batch, Kind, LogIndex, Membership, Message, Micros, NodeId, PeerReport,
    RecoveryId, Round, SendId, SnapshotMeta, Term,
};

use super::fields::{log_id, put_log_id, put_string, put_u64};
use super::forward::{Forward, ForwardReply};
use super::{ClockReport, Hello, LinkProbe, MemoryReport, PeerMessage};
use crate::log_store::{kind_code, kind_of};
use crate::membership::{ADDRESS_BYTES_MAX, ClusterView, InitialMembership, Member, MemberTable};

use bytes::Buf;
/// Maximum number of entry batches in one peer message. A correct peer never sends more.
const BATCHES_COUNT_MAX: usize = 65_536;

/// The kind byte in a frame header.
#[derive(Clone, Copy)]
#[repr(u8)]
pub(super) enum FrameKind {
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
    Readiness = 44,
    SnapshotAck = 45,
    HistoryPull = 46,
    HistoryPage = 47,
    DiscardRequest = 48,
    DiscardPermit = 49,
    FeedPull = 50,
    FeedRun = 51,
    Health = 52,
    Clock = 53,
    LinkProbe = 54,
    Memory = 55,
}

#[expect(clippy::too_many_lines, reason = "one arm per message")]
pub(super) fn encode_body(
    message: &PeerMessage,
    body: &mut Vec<u8>,
    tail: &mut Vec<Bytes>,
) -> FrameKind {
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
        PeerMessage::SnapshotChunk { send, offset, total, bytes } => {
            put_u64(body, send.0);
            put_u64(body, *offset);
            put_u64(body, *total);
            tail.push(bytes.clone());
            FrameKind::SnapshotChunk
        }
        PeerMessage::SnapshotAck { send, offset, reuse_upto } => {
            for number in [send.0, *offset, *reuse_upto] {
                put_u64(body, number);
            }
            FrameKind::SnapshotAck
        }
        PeerMessage::HistoryPull { id, before, received } => {
            for number in [*id, *before, *received] {
                put_u64(body, number);
            }
            FrameKind::HistoryPull
        }
        PeerMessage::HistoryPage { id, is_complete, bytes } => {
            put_u64(body, *id);
            body.push(u8::from(*is_complete));
            tail.push(bytes.clone());
            FrameKind::HistoryPage
        }
        PeerMessage::FeedPull { id, after, until } => {
            for number in [*id, after.revision, after.changes, until.revision, until.changes] {
                put_u64(body, number);
            }
            FrameKind::FeedPull
        }
        PeerMessage::FeedRun { id, held_from, bytes } => {
            for number in [*id, held_from.revision, held_from.changes] {
                put_u64(body, number);
            }
            tail.push(bytes.clone());
            FrameKind::FeedRun
        }
        PeerMessage::DiscardRequest => FrameKind::DiscardRequest,
        PeerMessage::DiscardPermit { snapshot_bytes } => {
            put_u64(body, *snapshot_bytes);
            FrameKind::DiscardPermit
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
        PeerMessage::Readiness { can_lead } => {
            body.push(u8::from(*can_lead));
            FrameKind::Readiness
        }
        PeerMessage::Health(health) => {
            health.encode_into(body);
            FrameKind::Health
        }
        PeerMessage::Clock(report) => {
            put_u64(body, report.wall_ms);
            put_u64(body, report.cluster_ms);
            FrameKind::Clock
        }
        PeerMessage::LinkProbe(LinkProbe { leader, term, round, via }) => {
            for number in [leader.0, term.0, round.0, via.0] {
                put_u64(body, number);
            }
            FrameKind::LinkProbe
        }
        PeerMessage::Memory(report) => {
            put_u64(body, report.used_bytes);
            put_u64(body, report.bytes_max);
            FrameKind::Memory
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

pub(super) fn decode_body(kind: u8, frame: &Bytes) -> Result<PeerMessage, Malformed> {
    if kind == FrameKind::Append as u8 {
        return decode_append(frame);
    }
    if kind == FrameKind::SnapshotChunk as u8 {
        return decode_chunk(frame);
    }
    if kind == FrameKind::HistoryPage as u8 {
        let mut reader = Reader::new(frame);
        let (id, is_complete) = (reader.u64("history page")?, reader.bool("history page")?);
        let bytes = frame.slice(frame.len() - reader.remaining()..);
        return Ok(PeerMessage::HistoryPage { id, is_complete, bytes });
    }
    if kind == FrameKind::FeedRun as u8 {
        let mut reader = Reader::new(frame);
        let (id, held_from) = (reader.u64("run")?, decode_position(&mut reader)?);
        let bytes = frame.slice(frame.len() - reader.remaining()..);
        return Ok(PeerMessage::FeedRun { id, held_from, bytes });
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
    if is(FrameKind::SnapshotAck) {
        let (send, offset) = (SendId(reader.u64(WHAT)?), reader.u64(WHAT)?);
        return Ok(PeerMessage::SnapshotAck { send, offset, reuse_upto: reader.u64(WHAT)? });
    }
    if is(FrameKind::HistoryPull) {
        let (id, before) = (reader.u64(WHAT)?, reader.u64(WHAT)?);
        return Ok(PeerMessage::HistoryPull { id, before, received: reader.u64(WHAT)? });
    }
    if is(FrameKind::FeedPull) {
        let (id, after) = (reader.u64(WHAT)?, decode_position(reader)?);
        return Ok(PeerMessage::FeedPull { id, after, until: decode_position(reader)? });
    }
    if is(FrameKind::DiscardRequest) {
        return Ok(PeerMessage::DiscardRequest);
    }
    if is(FrameKind::DiscardPermit) {
        return Ok(PeerMessage::DiscardPermit { snapshot_bytes: reader.u64(WHAT)? });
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
    if is(FrameKind::Readiness) {
        return Ok(PeerMessage::Readiness { can_lead: reader.bool(WHAT)? });
    }
    if is(FrameKind::Health) {
        return super::Health::decode(reader).map(PeerMessage::Health);
    }
    if is(FrameKind::LinkProbe) {
        let (leader, term) = (NodeId(reader.u64(WHAT)?), Term(reader.u64(WHAT)?));
        let (round, via) = (Round(reader.u64(WHAT)?), NodeId(reader.u64(WHAT)?));
        return Ok(PeerMessage::LinkProbe(LinkProbe { leader, term, round, via }));
    }
    if is(FrameKind::Clock) {
        let (wall_ms, cluster_ms) = (reader.u64(WHAT)?, reader.u64(WHAT)?);
        return Ok(PeerMessage::Clock(ClockReport { wall_ms, cluster_ms }));
    }
    if is(FrameKind::Memory) {
        let (used_bytes, bytes_max) = (reader.u64(WHAT)?, reader.u64(WHAT)?);
        return Ok(PeerMessage::Memory(MemoryReport { used_bytes, bytes_max }));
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
    // `is_encrypted` is in the frame header.
    Ok(Hello { from, to, advertise, address, joins, is_encrypted: false, known })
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

/// Decodes the entry batches at the end of a message. `frame` is the message body, and `reader` is
/// positioned at the batch count.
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

fn decode_position(reader: &mut Reader<'_>) -> Result<ChangePosition, Malformed> {
    Ok(ChangePosition { revision: reader.u64("position")?, changes: reader.u64("position")? })
}

fn decode_chunk(frame: &Bytes) -> Result<PeerMessage, Malformed> {
    const WHAT: &str = "snapshot chunk";
    let mut reader = Reader::new(frame);
    let send = SendId(reader.u64(WHAT)?);
    let (offset, total) = (reader.u64(WHAT)?, reader.u64(WHAT)?);
    let bytes = frame.slice(frame.len() - reader.remaining()..);
    Ok(PeerMessage::SnapshotChunk { send, offset, total, bytes })
}

/// Appends the status that a follower reports to its leader: last log index (u64), the entry bytes
/// that the leader may send (u32), and recovery ID (u64, 0 if the follower is not recovering).
fn put_report(out: &mut Vec<u8>, report: &PeerReport) {
    put_u64(out, report.last_index.0);
    out.extend_from_slice(&report.credit_bytes.to_le_bytes());
    put_u64(out, report.doubt.map_or(0, |doubt| doubt.0));
}
