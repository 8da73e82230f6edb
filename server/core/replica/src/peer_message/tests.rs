//! Round trips of every peer message, and the handling of malformed frames.

use bytes::{Bytes, BytesMut};
use engine::bytes_reader::length_u32;
use protocol::ErrorCode;
use raft::{
    AppendOutcome, Batch, Kind, LogId, LogIndex, Message, Micros, NodeId, PeerReport, RecoveryId,
    Round, SendId, SnapshotMeta, Term,
};

use super::codec::FrameKind;
use super::framing::HEADER_BYTES;
use super::{Hello, PeerMessage};
use crate::membership::{ClusterView, InitialMembership, Member, MemberTable};

use super::{
    BODY_BYTES_MAX, Forward, ForwardReply, HELLO_BYTES_MAX, PEER_VERSION, PeerFrameError, Probe,
    Release, SpaceNeed, Versions, decode, decode_with_probes, encode, encode_probe, encode_refusal,
    keep_alive,
};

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
        is_encrypted: false,
        known,
    };
    let command = payload.clone();
    let command = Forward::Command { room: SpaceNeed::Frees, sender: None, wait_ms: 70, command };
    let placed = ForwardReply::Placed { entry: log_id(5, 11), position: 3 };
    let (code, message) = (ErrorCode::Unavailable, "no leader".to_owned());
    let refused = ForwardReply::Refused { code, retry_after_ms: 50, message };
    raft.into_iter()
        .map(PeerMessage::Raft)
        .chain([
            PeerMessage::Hello(hello(None)),
            PeerMessage::Hello(hello(Some(known))),
            PeerMessage::Refused { reason: "wiped".to_owned() },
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
            PeerMessage::Readiness { can_lead: true },
            PeerMessage::StateHash { index: LogIndex(64), hash: 1 << 100 | 7 },
        ])
        .chain(later_samples().map(|(message, _)| message))
        .collect()
}

/// Returns the messages that versions 6 to 8 have added, each with its kind, version and body in hex.
fn later_samples() -> [(PeerMessage, &'static str); 11] {
    [
        (
            PeerMessage::SnapshotAck { send: SendId(6), offset: 4096, reuse_upto: 9 },
            "2d06 060000000000000000100000000000000900000000000000",
        ),
        (
            PeerMessage::HistoryPull { id: 1, before: 2, received: 3 },
            "2e06 010000000000000002000000000000000300000000000000",
        ),
        (
            PeerMessage::HistoryPage { id: 1, is_complete: true, bytes: Bytes::from_static(b"ab") },
            "2f06 0100000000000000016162",
        ),
        (PeerMessage::DiscardRequest, "3006 "),
        (PeerMessage::DiscardPermit { snapshot_bytes: 258 }, "3106 0201000000000000"),
        (
            PeerMessage::FeedPull { id: 1, after: 2.into(), until: 3.into() },
            "3207 01000000000000000200000000000000000000000000000003000000000000000000000000000000",
        ),
        (
            PeerMessage::FeedRun { id: 1, held_from: 2.into(), bytes: Bytes::from_static(b"ab") },
            "3307 0100000000000000020000000000000000000000000000006162",
        ),
        (
            PeerMessage::Health(super::Health {
                unreachable: vec![NodeId(3)],
                ..Default::default()
            }),
            "3407 000000000000000001000000000000000300000000000000",
        ),
        (
            PeerMessage::Clock(super::ClockReport { wall_ms: 258, cluster_ms: 3 }),
            "3508 02010000000000000300000000000000",
        ),
        (
            PeerMessage::LinkProbe(super::LinkProbe {
                leader: NodeId(1),
                term: Term(2),
                round: raft::Round(258),
                via: NodeId(3),
            }),
            "3608 0100000000000000020000000000000002010000000000000300000000000000",
        ),
        (
            PeerMessage::Memory(super::MemoryReport { used_bytes: 258, bytes_max: 3 }),
            "3708 02010000000000000300000000000000",
        ),
    ]
}

#[test]
fn forwarded_command_names_its_sender() {
    let (sender, command) = (Some(super::Sender { party: 3, connection: 4 }), "ab".into());
    let relay = Forward::Command { room: SpaceNeed::Needs, sender, wait_ms: 2, command };
    let message = PeerMessage::Relay { id: 1, relay };
    let mut wire = joined(&message);
    let [id, wait_ms, party, connection] = [1, 2, 3, 4].map(u64::to_le_bytes);
    assert_eq!(
        wire[HEADER_BYTES..],
        [&id[..], &[12], &wait_ms, &party, &connection, b"ab"].concat()
    );
    assert_eq!(decode(&mut wire, BODY_BYTES_MAX), Ok(Some(message)));
}

#[test]
fn only_the_messages_of_later_versions_have_those_versions() {
    let hex =
        |bytes: &[u8]| bytes.iter().map(|it| format!("{it:02x}")).collect::<Vec<_>>().concat();
    for message in samples() {
        let wire = joined(&message);
        match later_samples().into_iter().find(|(sample, _)| *sample == message) {
            Some((_, golden)) => {
                assert_eq!(format!("{} {}", hex(&wire[8..10]), hex(&wire[HEADER_BYTES..])), golden);
            }
            None => assert_eq!(wire[9], 5, "{message:?}"),
        }
    }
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
            let crc = engine::crc(&cut[8..]);
            cut[4..8].copy_from_slice(&crc.to_le_bytes());
            let decoded = decode(&mut cut, BODY_BYTES_MAX);
            // Some messages end with a byte string that has no length prefix. They are still valid
            // after truncation.
            let is_open = matches!(
                message,
                PeerMessage::SnapshotChunk { .. }
                    | PeerMessage::HistoryPage { .. }
                    | PeerMessage::FeedRun { .. }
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

/// Regression: a follower retained entries, and each entry kept its 256 KiB receive buffer alive.
/// One client's writes used gigabytes of memory, and zeroing that memory took half of the CPU.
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
fn probes_have_golden_bytes_and_unknown_probes_are_skipped() {
    let release = Release { major: 1, minor: 2, patch: 0x0304 };
    for (probe, tail) in [
        (Probe::Ping(0x0102_0304), [1, 0, 4, 3, 2, 1]),
        (Probe::Pong(7), [2, 0, 7, 0, 0, 0]),
        (Probe::Release(release), [3, 0, 4, 3, 2, 1]),
        (Probe::HasClients(false), [4, 0, 0, 0, 0, 0]),
        (Probe::HasClients(true), [4, 0, 1, 0, 0, 0]),
    ] {
        let mut wire = BytesMut::from(&encode_probe(probe).concat()[..]);
        assert_eq!((&wire[..4], &wire[8..10], &wire[10..]), (&[0; 4][..], &[3, 5][..], &tail[..]));
        let mut unknown = wire.clone();
        unknown[10] = 200;
        let crc = engine::crc(&unknown[8..]);
        unknown[4..8].copy_from_slice(&crc.to_le_bytes());
        wire.extend_from_slice(&unknown);
        let mut probes = Vec::new();
        assert_eq!(decode_with_probes(&mut wire, 0, |probe| probes.push(probe)), Ok(None));
        assert_eq!((probes, wire.len()), (vec![probe], 0));
    }
}

#[test]
fn keep_alive_with_a_body_is_refused() {
    let mut wire = joined(&PeerMessage::SnapshotGone { send: SendId(6) });
    wire[8] = FrameKind::KeepAlive as u8;
    let crc = engine::crc(&wire[8..]);
    wire[4..8].copy_from_slice(&crc.to_le_bytes());
    assert!(matches!(decode(&mut wire, 4096), Err(PeerFrameError::Malformed(_))));
}

#[test]
fn hello_reports_encryption_in_a_header_byte_that_was_padding() {
    let plain = samples().into_iter().find(|message| matches!(message, PeerMessage::Hello(_)));
    let Some(PeerMessage::Hello(hello)) = plain.clone() else { panic!("no sample is a hello") };
    let message = PeerMessage::Hello(Hello { is_encrypted: true, ..hello });
    let mut wire = joined(&message);
    assert_eq!(wire[8..16], [1, 5, 7, PEER_VERSION, 1, 0, 0, 0]);
    assert_eq!(wire[16..], joined(&plain.unwrap())[16..]);
    assert_eq!(decode(&mut wire, HELLO_BYTES_MAX), Ok(Some(message)));
}

/// Regression: node IDs start at 1, and a handshake message with ID 0 crashed the link's reader.
#[test]
fn hello_of_node_0_is_refused() {
    let hello = samples().into_iter().find(|message| matches!(message, PeerMessage::Hello(_)));
    let Some(PeerMessage::Hello(mut hello)) = hello else { panic!("the samples include a hello") };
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
    let crc = engine::crc(&wire[8..]);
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
    assert!(refused.to_string().contains("supports peer protocol version 9 to 11"), "{refused}");
}

/// The peer supports the current protocol version and the next one.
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

/// Release 0.1.4 offers the versions 5 and 6.
#[test]
fn hello_of_an_older_release_gets_a_refusal_with_advice() {
    let hello = with(&with(&joined(&hello()), 10, 5), 11, 6);
    let theirs = Versions { oldest: 5, newest: 6 };
    assert_eq!(
        decode(&mut hello.clone(), HELLO_BYTES_MAX),
        Err(PeerFrameError::Version { theirs })
    );
    let mut wire = BytesMut::from(&encode_refusal(theirs).concat()[..]);
    assert_eq!(wire[8..12], [FrameKind::Refused as u8, 5, 0, 0]);
    let Ok(Some(PeerMessage::Refused { reason })) = decode(&mut wire, HELLO_BYTES_MAX) else {
        panic!("the refusal does not decode")
    };
    assert!(reason.contains("stop all nodes"), "{reason}");
}
