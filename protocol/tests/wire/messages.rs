//! Tests of message bodies: round trips, and rejection of invalid messages.

use bytes::{BufMut, Bytes, BytesMut};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use protocol::{
    BulkRequest, BulkResponse, Certainty, ChangePosition, Consistency, ConsumerOffset, DecodeError,
    Error, ErrorCode, Event, EventKind, Expect, Filter, Hello, Item, KeyChange, KeyRange,
    LABEL_BYTES_MAX, LeaderHint, Limits, LockClaimant, LockHolder, LockMode, LockStatus,
    LogRequest, LogResponse, Order, Origin, RangeItem, Request, Response, SESSION_TTL_MS_MAX, Scan,
    Stat, StreamRequest, StreamResponse, Wait, Watch, frame, fuzzing, kind,
};

use crate::samples;

fn bytes() -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..300).prop_map(Bytes::from)
}

fn origin() -> impl Strategy<Value = Origin> {
    any::<[u64; 3]>().prop_map(|[session, sequence, lowest_unanswered]| Origin {
        session,
        sequence,
        lowest_unanswered,
    })
}

fn range() -> impl Strategy<Value = KeyRange> {
    (bytes(), option::of(bytes())).prop_map(|(start, end)| KeyRange { start, end })
}

fn lock_status() -> impl Strategy<Value = LockStatus> {
    let claim = (any::<[u64; 4]>(), bytes(), any::<u32>()).prop_map(|(words, label, mode)| {
        let [session, sequence, token, since_ms] = words;
        let mode = LockMode::from_word(mode);
        LockClaimant { session, sequence, label, token, mode, since_ms }
    });
    let counts = any::<(u64, u32, u32)>();
    (bytes(), counts, vec(claim, 0..4)).prop_map(|(name, counts, claims)| {
        let (closed_until_ms, holders, waiters) = counts;
        LockStatus { name, closed_until_ms, holders, waiters, claims }
    })
}

fn consistency() -> impl Strategy<Value = Consistency> {
    prop_oneof![Just(Consistency::Linearizable), Just(Consistency::Stale)]
}

fn expect() -> impl Strategy<Value = Expect> {
    prop_oneof![
        Just(Expect::Absent),
        bytes().prop_map(Expect::Value),
        any::<u64>().prop_map(Expect::Revision),
    ]
}

fn scan() -> impl Strategy<Value = Scan> {
    let order = prop_oneof![Just(Order::Ascending), Just(Order::Descending)];
    (consistency(), any::<[u64; 5]>(), range(), order, any::<u32>(), any::<bool>()).prop_map(
        |(consistency, revisions, range, order, limit, keys_only)| {
            let [revision, create_revision_min, create_revision_max, mod_revision_min, last] =
                revisions;
            let filter = Filter {
                create_revision_min,
                create_revision_max,
                mod_revision_min,
                mod_revision_max: last,
            };
            Scan { consistency, revision, range, order, limit, keys_only, filter }
        },
    )
}

fn position() -> impl Strategy<Value = ChangePosition> {
    any::<[u64; 2]>().prop_map(|[revision, changes]| ChangePosition { revision, changes })
}

fn watch() -> impl Strategy<Value = Watch> {
    let kind = prop_oneof![Just(EventKind::Any), Just(EventKind::Set), Just(EventKind::Deleted)];
    (range(), option::of(position()), kind, any::<[bool; 3]>()).prop_map(
        |(range, after, kind, [previous, keys_only, wait])| Watch {
            range,
            after,
            kind,
            previous,
            keys_only,
            wait,
        },
    )
}

fn mvcc_request() -> impl Strategy<Value = Request> {
    prop_oneof![
        any::<u64>().prop_map(|revision| Request::Compact { revision }),
        any::<u64>().prop_map(|number| Request::JumpAhead { number }),
        (consistency(), any::<u64>(), bytes())
            .prop_map(|(consistency, revision, key)| Request::GetAt { consistency, revision, key }),
        scan().prop_map(Request::Scan),
        watch().prop_map(Request::Watch),
        (bytes(), any::<u64>())
            .prop_map(|(reader, revision)| Request::KeepPlace { reader, revision }),
        consistency().prop_map(|consistency| Request::Readers { consistency }),
        (consistency(), any::<u64>(), range()).prop_map(|(consistency, revision, range)| {
            Request::Count { consistency, revision, range }
        }),
        (consistency(), bytes(), any::<u64>(), any::<u32>()).prop_map(
            |(consistency, key, before, limit)| Request::History {
                consistency,
                key,
                before,
                limit
            }
        ),
    ]
}

fn request() -> impl Strategy<Value = Request> {
    let wait = any::<u64>().prop_map(Wait::from_millis);
    prop_oneof![
        mvcc_request(),
        Just(Request::Ping),
        Just(Request::Status),
        (origin(), bytes(), bytes()).prop_map(|(origin, key, value)| Request::Put {
            origin,
            key,
            value
        }),
        (origin(), bytes()).prop_map(|(origin, key)| Request::Delete { origin, key }),
        (origin(), range()).prop_map(|(origin, range)| Request::DeleteRange { origin, range }),
        (origin(), bytes(), expect(), option::of(bytes())).prop_map(
            |(origin, key, expect, value)| Request::CompareAndSet { origin, key, expect, value }
        ),
        (consistency(), bytes()).prop_map(|(consistency, key)| Request::Get { consistency, key }),
        (consistency(), range(), any::<u32>(), any::<bool>()).prop_map(
            |(consistency, range, limit, keys_only)| Request::Range {
                consistency,
                range,
                limit,
                keys_only
            }
        ),
        (any::<u128>(), any::<u64>(), bytes())
            .prop_map(|(nonce, ttl_ms, label)| Request::SessionOpen { nonce, ttl_ms, label }),
        any::<u64>().prop_map(|session| Request::SessionKeepAlive { session }),
        any::<u64>().prop_map(|session| Request::SessionClose { session }),
        (origin(), bytes(), wait).prop_map(|(origin, name, wait)| Request::LockAcquire {
            origin,
            name,
            wait
        }),
        (origin(), bytes(), any::<u64>()).prop_map(|(origin, name, token)| Request::LockRelease {
            origin,
            name,
            token
        }),
        (consistency(), bytes())
            .prop_map(|(consistency, name)| Request::LockQuery { consistency, name }),
        (origin(), prop::collection::vec(bytes(), 0..4), any::<(u32, u32)>(), any::<u64>())
            .prop_map(|(origin, names, (mode, delay_ms), wait_ms)| {
                let (mode, wait) = (LockMode::from_word(mode), Wait::from_millis(wait_ms));
                Request::LockClaim { origin, names, mode, delay_ms, wait }
            }),
        (consistency(), range(), any::<u32>())
            .prop_map(|(consistency, range, limit)| Request::Locks { consistency, range, limit }),
    ]
}

fn item() -> impl Strategy<Value = Item> {
    (bytes(), any::<[u64; 4]>()).prop_map(|(value, counters)| {
        let [create_revision, mod_revision, version, session] = counters;
        Item { value, create_revision, mod_revision, version, session }
    })
}

fn error() -> impl Strategy<Value = Error> {
    let certainty =
        prop_oneof![Just(Certainty::NotDone), Just(Certainty::Done), Just(Certainty::Unknown)];
    let leader = (any::<u64>(), any::<String>()).prop_map(|(node, addr)| LeaderHint { node, addr });
    let code = any::<u16>().prop_map(ErrorCode::from_u16);
    (code, certainty, any::<String>(), option::of(leader), option::of(any::<u32>())).prop_map(
        |(code, certainty, message, leader, retry_after_ms)| Error {
            code,
            certainty,
            message,
            leader,
            retry_after_ms,
            last_position: retry_after_ms.filter(|it| it % 2 == 0).map(u64::from),
        },
    )
}

fn response() -> impl Strategy<Value = Response> {
    let items = vec((bytes(), item()).prop_map(|(key, item)| RangeItem { key, item }), 0..20);
    let change = (any::<u64>(), option::of(item()))
        .prop_map(|(revision, item)| KeyChange { revision, item });
    let states = [option::of(item()), option::of(item())];
    let event = (any::<[u64; 2]>(), any::<String>(), bytes(), states).prop_map(
        |([revision, time_ms], user, key, [item, previous])| Event {
            revision,
            time_ms,
            user,
            key,
            item,
            previous,
        },
    );
    let place =
        (bytes(), any::<u64>()).prop_map(|(name, revision)| ConsumerOffset { name, revision });
    let figure = (any::<String>(), any::<u64>()).prop_map(|(name, value)| Stat { name, value });
    let holder = any::<[u64; 2]>().prop_map(|[session, token]| LockHolder { session, token });
    prop_oneof![
        any::<u64>().prop_map(|revision| Response::Put { revision }),
        any::<[u64; 2]>().prop_map(|[revision, deleted]| Response::Deleted { revision, deleted }),
        (any::<[u64; 2]>(), any::<bool>()).prop_map(|([revision, mod_revision], swapped)| {
            Response::CompareAndSet { revision, swapped, mod_revision }
        }),
        (any::<u64>(), option::of(item()))
            .prop_map(|(revision, item)| Response::Get { revision, item }),
        (any::<u64>(), items, any::<bool>()).prop_map(|(revision, items, more)| Response::Range {
            revision,
            items,
            more
        }),
        (any::<u64>(), vec(place, 0..20))
            .prop_map(|(revision, readers)| Response::Readers { revision, readers }),
        (position(), vec(event, 0..20), any::<bool>())
            .prop_map(|(upto, events, more)| Response::Events { upto, events, more }),
        any::<[u64; 2]>().prop_map(|[revision, count]| Response::Counted { revision, count }),
        (any::<[u64; 2]>(), vec(change, 0..20), any::<bool>()).prop_map(
            |([revision, compacted], changes, more)| Response::History {
                revision,
                compacted,
                changes,
                more
            }
        ),
        vec(figure, 0..20).prop_map(Response::Figures),
        any::<[u64; 3]>().prop_map(|[session, generation, ttl_ms]| Response::SessionOpened {
            session,
            generation,
            ttl_ms
        }),
        (any::<u64>(), option::of(holder), any::<u32>()).prop_map(|(revision, holder, waiters)| {
            Response::LockState { revision, holder, waiters }
        }),
        (any::<u64>(), prop::collection::vec(lock_status(), 0..3), any::<bool>())
            .prop_map(|(now_ms, locks, more)| Response::Locks { now_ms, locks, more }),
        error().prop_map(Response::Error),
    ]
}

fn stream_request() -> impl Strategy<Value = StreamRequest> {
    prop_oneof![
        watch().prop_map(StreamRequest::Open),
        any::<u64>().prop_map(|stream| StreamRequest::Cancel { stream }),
        Just(StreamRequest::Progress),
    ]
}

fn stream_response() -> impl Strategy<Value = StreamResponse> {
    prop_oneof![
        Just(StreamResponse::Canceled),
        any::<u64>().prop_map(|revision| StreamResponse::Progress { revision }),
    ]
}

proptest! {
    #[test]
    fn any_request_round_trips(request in request(), id in any::<u64>()) {
        let mut wire = BytesMut::new();
        request.encode_into(id, &mut wire);
        let frame = frame::decode(&mut wire, u32::MAX).unwrap().expect("the frame is complete");
        prop_assert!(wire.is_empty());
        prop_assert_eq!(frame.header.request_id, id);
        prop_assert_eq!(Request::decode(frame.header.kind, frame.body), Ok(request));
    }

    #[test]
    fn any_response_round_trips(response in response(), id in any::<u64>()) {
        let mut wire = BytesMut::new();
        response.encode_into(id, &mut wire);
        let frame = frame::decode(&mut wire, u32::MAX).unwrap().expect("the frame is complete");
        prop_assert!(wire.is_empty());
        prop_assert_eq!(frame.header.request_id, id);
        prop_assert_eq!(Response::decode(frame.header.kind, frame.body), Ok(response));
    }

    #[test]
    fn any_stream_request_round_trips(request in stream_request(), id in any::<u64>()) {
        let mut wire = BytesMut::new();
        request.encode_into(id, &mut wire);
        let frame = frame::decode(&mut wire, u32::MAX).unwrap().expect("the frame is complete");
        prop_assert!(wire.is_empty());
        prop_assert_eq!(frame.header.request_id, id);
        prop_assert_eq!(StreamRequest::decode(frame.header.kind, frame.body), Ok(request));
    }

    #[test]
    fn any_stream_response_round_trips(response in stream_response(), id in any::<u64>()) {
        let mut wire = BytesMut::new();
        response.encode_into(id, &mut wire);
        let frame = frame::decode(&mut wire, u32::MAX).unwrap().expect("the frame is complete");
        prop_assert!(wire.is_empty());
        prop_assert_eq!(frame.header.request_id, id);
        prop_assert_eq!(StreamResponse::decode(frame.header.kind, frame.body), Ok(response));
    }

    #[test]
    fn watch_open_has_the_body_of_watch(watch in watch()) {
        let (mut poll, mut open) = (BytesMut::new(), BytesMut::new());
        Request::Watch(watch.clone()).encode_into(1, &mut poll);
        StreamRequest::Open(watch).encode_into(1, &mut open);
        prop_assert_eq!(&poll[frame::HEADER_BYTES..], &open[frame::HEADER_BYTES..]);
    }

    #[test]
    fn arbitrary_bytes_decode_without_panic(data in vec(any::<u8>(), 0..2000)) {
        fuzzing::frame_decode(&data);
    }

    /// Simulates a faulty client, which sends a corrupt body in a valid frame.
    #[test]
    fn corrupt_body_decodes_without_panic(
        sample in any::<prop::sample::Index>(),
        corruption in vec((any::<prop::sample::Index>(), any::<u8>()), 1..8),
        cut in any::<prop::sample::Index>(),
    ) {
        let samples = samples::all();
        let (_, message) = sample.get(&samples);
        let wire = message.encode();
        let mut body = wire[frame::HEADER_BYTES..].to_vec();
        for (at, byte) in corruption {
            if !body.is_empty() {
                let at = at.index(body.len());
                body[at] = byte;
            }
        }
        body.truncate(body.len() - cut.index(body.len() + 1));
        let mut again = BytesMut::new();
        frame::encode(wire[12], 1, &mut again, |out| out.put_slice(&body));
        fuzzing::frame_decode(&again);
    }
}

#[test]
fn truncated_or_extended_body_is_rejected() {
    for (name, message) in samples::all() {
        let wire = message.encode();
        let (kind, body) = (wire[12], &wire[frame::HEADER_BYTES..]);
        // An extension is optional, so a body may end before its 14 bytes.
        let without_extension = (name == "error_last_position").then(|| body.len() - 14);
        for cut in (0..body.len()).filter(|cut| Some(*cut) != without_extension) {
            let decoded = message.decode_like(kind, Bytes::copy_from_slice(&body[..cut]));
            assert!(decoded.is_err(), "{name} cut to {cut} bytes gave {decoded:?}");
        }
        let longer = Bytes::from([body, &[0]].concat());
        let decoded = message.decode_like(kind, longer);
        if kind::can_grow(kind) {
            assert!(matches!(decoded, Err(DecodeError::Truncated { .. })), "{name}: {decoded:?}");
        } else {
            assert_eq!(decoded, Err(DecodeError::TrailingBytes { left: 1 }), "{name}");
        }
    }
}

/// Regression: both sides rejected unknown trailing fields, so the handshake could never be
/// extended.
#[test]
fn unknown_extensions_of_hello_welcome_and_error_are_ignored() {
    let mut extensions = BytesMut::new();
    for (tag, extension) in [(9, &b"new"[..]), (0xffff, b"")] {
        extensions.put_u16_le(tag);
        extensions.put_u32_le(u32::try_from(extension.len()).unwrap());
        extensions.put_slice(extension);
    }
    let mut grown = 0;
    for (name, message) in samples::all() {
        let wire = message.encode();
        let (kind, body) = (wire[12], &wire[frame::HEADER_BYTES..]);
        let longer = Bytes::from([body, &extensions].concat());
        let decoded = message.decode_like(kind, longer);
        assert_eq!(decoded.is_ok_and(|read| read == message), kind::can_grow(kind), "{name}");
        grown += usize::from(kind::can_grow(kind));
    }
    assert!(grown >= 7, "{grown}");
}

#[test]
fn declared_item_count_does_not_allocate() {
    let mut body = BytesMut::new();
    body.put_u64_le(1); // The revision.
    body.put_u8(0); // The `more` flag.
    body.put_u32_le(u32::MAX); // The item count.
    let decoded = Response::decode(kind::RANGE_PAGE, body.freeze());
    assert!(matches!(decoded, Err(DecodeError::Truncated { .. })), "{decoded:?}");
    let decoded = Response::decode(kind::FIGURE_LIST, Bytes::from_static(&[0xff; 4]));
    assert!(matches!(decoded, Err(DecodeError::Truncated { .. })), "{decoded:?}");
}

#[test]
fn frame_type_in_wrong_direction_is_rejected() {
    assert_eq!(
        Request::decode(kind::PONG, Bytes::new()),
        Err(DecodeError::UnknownKind { kind: kind::PONG })
    );
    assert_eq!(
        Response::decode(kind::PING, Bytes::new()),
        Err(DecodeError::UnknownKind { kind: kind::PING })
    );
    assert_eq!(
        Request::decode(kind::HELLO, Bytes::new()),
        Err(DecodeError::UnknownKind { kind: kind::HELLO }),
        "a second hello is not a request"
    );
}

#[test]
fn every_frame_type_has_at_most_one_decoder() {
    for kind in 0..=u8::MAX {
        let knows = |error| error != Some(DecodeError::UnknownKind { kind });
        let stream_request = knows(StreamRequest::decode(kind, Bytes::new()).err());
        let stream_response = knows(StreamResponse::decode(kind, Bytes::new()).err());
        assert_eq!(stream_request, StreamRequest::has_kind(kind), "{kind:#04x}");
        assert_eq!(stream_response, StreamResponse::has_kind(kind), "{kind:#04x}");
        let request = knows(Request::decode(kind, Bytes::new()).err());
        let response = knows(Response::decode(kind, Bytes::new()).err());
        let bulk_request = knows(BulkRequest::decode(kind, Bytes::new()).err());
        let bulk_response = knows(BulkResponse::decode(kind, Bytes::new()).err());
        assert_eq!(bulk_request, BulkRequest::has_kind(kind), "{kind:#04x}");
        assert_eq!(bulk_response, BulkResponse::has_kind(kind), "{kind:#04x}");
        let log_request = knows(LogRequest::decode(kind, Bytes::new()).err());
        let log_response = knows(LogResponse::decode(kind, Bytes::new()).err());
        assert_eq!(log_request, LogRequest::has_kind(kind), "{kind:#04x}");
        assert_eq!(log_response, LogResponse::has_kind(kind), "{kind:#04x}");
        let decoders = [
            request,
            response,
            stream_request,
            stream_response,
            bulk_request,
            bulk_response,
            log_request,
            log_response,
        ];
        assert!(decoders.into_iter().filter(|knows| *knows).count() <= 1, "{kind:#04x}");
    }
}

/// Every error code with its wire number and name. Clients and scripts depend on these numbers and
/// names. Add rows; never change one.
const STABLE_ERROR_CODES: [(ErrorCode, u16, &str); 32] = [
    (ErrorCode::BadFrame, 100, "bad_frame"),
    (ErrorCode::BadRequest, 101, "bad_request"),
    (ErrorCode::UnsupportedVersion, 102, "unsupported_version"),
    (ErrorCode::WrongCluster, 103, "wrong_cluster"),
    (ErrorCode::TooLarge, 104, "too_large"),
    (ErrorCode::Unauthenticated, 105, "unauthenticated"),
    (ErrorCode::PermissionDenied, 106, "permission_denied"),
    (ErrorCode::NotLeader, 200, "not_leader"),
    (ErrorCode::Unavailable, 201, "unavailable"),
    (ErrorCode::Timeout, 202, "timeout"),
    (ErrorCode::LeadershipLost, 203, "leadership_lost"),
    (ErrorCode::ShuttingDown, 204, "shutting_down"),
    (ErrorCode::TooManyRequests, 205, "too_many_requests"),
    (ErrorCode::ResourceExhausted, 206, "resource_exhausted"),
    (ErrorCode::UpgradePending, 207, "upgrade_pending"),
    (ErrorCode::SessionUnknown, 300, "session_unknown"),
    (ErrorCode::SessionExpired, 301, "session_expired"),
    (ErrorCode::SequenceStale, 302, "sequence_stale"),
    (ErrorCode::SequenceTooFar, 303, "sequence_too_far"),
    (ErrorCode::NotHolder, 304, "not_holder"),
    (ErrorCode::SequenceReused, 305, "sequence_reused"),
    (ErrorCode::TokenPassed, 306, "token_passed"),
    (ErrorCode::LimitDiffers, 307, "limit_differs"),
    (ErrorCode::Fenced, 308, "fenced"),
    (ErrorCode::Compacted, 400, "compacted"),
    (ErrorCode::FutureRevision, 401, "future_revision"),
    (ErrorCode::ConditionFailed, 402, "condition_failed"),
    (ErrorCode::NotACounter, 403, "not_a_counter"),
    (ErrorCode::NotEmpty, 404, "not_empty"),
    (ErrorCode::MessagesMissed, 405, "messages_missed"),
    (ErrorCode::Internal, 500, "internal"),
    (ErrorCode::Corrupt, 501, "corrupt"),
];

#[test]
fn every_error_code_keeps_its_number_and_its_name() {
    for (code, number, name) in STABLE_ERROR_CODES {
        assert_eq!((code.to_u16(), code.name()), (number, name));
    }
    for code in ErrorCode::all() {
        assert_eq!(ErrorCode::from_u16(code.to_u16()), code);
        assert_ne!(code.name(), "other");
    }
    assert_eq!(ErrorCode::from_u16(65_000), ErrorCode::Other(65_000));
    assert_eq!(ErrorCode::Other(65_000).to_u16(), 65_000);
}

fn refused(request: &Request) -> ErrorCode {
    let error = request.validate(&Limits::default()).expect_err("the request is invalid");
    assert_eq!(error.certainty, Certainty::NotDone);
    error.code
}

fn delete(origin: Origin) -> Request {
    Request::Delete { origin, key: Bytes::from_static(b"k") }
}

#[test]
fn inconsistent_origin_is_rejected() {
    let origin =
        |session, sequence, lowest_unanswered| Origin { session, sequence, lowest_unanswered };
    for valid in [Origin::NONE, origin(1, 1, 1), origin(1, 1024, 1), origin(1, u64::MAX, u64::MAX)]
    {
        assert_eq!(delete(valid).validate(&Limits::default()), Ok(()), "{valid:?}");
    }
    for bad in [origin(0, 1, 0), origin(0, 0, 1), origin(1, 0, 0), origin(1, 1, 0), origin(1, 1, 2)]
    {
        assert_eq!(refused(&delete(bad)), ErrorCode::BadRequest, "{bad:?}");
    }
    assert_eq!(refused(&delete(origin(1, 1025, 1))), ErrorCode::SequenceTooFar);
}

#[test]
fn lock_requests_need_a_session() {
    let name = Bytes::from_static(b"l");
    let acquire =
        Request::LockAcquire { origin: Origin::NONE, name: name.clone(), wait: Wait::Try };
    assert_eq!(refused(&acquire), ErrorCode::BadRequest);
    // A release needs no session: any client that knows the token can revoke the lock.
    let release = Request::LockRelease { origin: Origin::NONE, name, token: 1 };
    assert_eq!(release.validate(&Limits::default()), Ok(()));
}

#[test]
fn invalid_lock_claim_is_rejected_with_reason() {
    let name = |text: &'static str| Bytes::from_static(text.as_bytes());
    let origin = Origin { session: 1, sequence: 1, lowest_unanswered: 1 };
    let claim = |names, mode, delay_ms| {
        let claim = Request::LockClaim { origin, names, mode, delay_ms, wait: Wait::Try };
        claim.validate(&Limits::default()).map_err(|error| (error.code, error.message))
    };
    let many = (0..101).map(|number: u32| Bytes::from(number.to_string())).collect();
    assert_eq!(claim(vec![name("b"), name("a")], LockMode::Limited(100_000), 3_600_000), Ok(()));
    for (names, mode, delay_ms, code, reason) in [
        (vec![], LockMode::Shared, 0, ErrorCode::BadRequest, "at least one lock"),
        (
            vec![name("a"), name("a")],
            LockMode::Shared,
            0,
            ErrorCode::BadRequest,
            "\"a\" is named twice",
        ),
        (vec![name("")], LockMode::Shared, 0, ErrorCode::BadRequest, "at least one byte"),
        (many, LockMode::Shared, 0, ErrorCode::TooLarge, "101 locks"),
        (
            vec![name("a")],
            LockMode::Limited(100_001),
            0,
            ErrorCode::BadRequest,
            "permits, not 100001",
        ),
        (vec![name("a")], LockMode::Shared, 3_600_001, ErrorCode::BadRequest, "3600001 ms"),
    ] {
        let (found, message) = claim(names, mode, delay_ms).unwrap_err();
        assert_eq!(found, code, "{message}");
        assert!(message.contains(reason), "{message}");
    }
}

#[test]
fn empty_and_oversized_keys_are_rejected() {
    let get = |bytes| Request::Get {
        consistency: Consistency::Linearizable,
        key: Bytes::from(vec![b'k'; bytes]),
    };
    assert_eq!(refused(&get(0)), ErrorCode::BadRequest);
    assert_eq!(get(4096).validate(&Limits::default()), Ok(()));
    assert_eq!(refused(&get(4097)), ErrorCode::TooLarge);
}

#[test]
fn range_after_longest_key_can_be_read_but_not_deleted() {
    let range = KeyRange::all().after(&[b'k'; 4096]);
    let read = Request::Range {
        consistency: Consistency::Linearizable,
        range: range.clone(),
        limit: 0,
        keys_only: false,
    };
    assert_eq!(read.validate(&Limits::default()), Ok(()));
    let delete = Request::DeleteRange { origin: Origin::NONE, range };
    assert_eq!(refused(&delete), ErrorCode::TooLarge);
}

#[test]
fn mvcc_reads_have_same_key_limits_as_latest_reads() {
    let consistency = Consistency::Linearizable;
    let after_longest = KeyRange::all().after(&[b'k'; 4096]);
    let key = |bytes| Bytes::from(vec![b'k'; bytes]);
    for valid in [
        Request::GetAt { consistency, revision: 0, key: key(4096) },
        Request::History { consistency, key: key(1), before: 0, limit: 0 },
        Request::Count { consistency, revision: 0, range: after_longest.clone() },
        Request::Scan(Scan::new(after_longest.clone())),
        Request::Watch(Watch::new(after_longest.clone())),
    ] {
        assert_eq!(valid.validate(&Limits::default()), Ok(()), "{:#04x}", valid.kind());
    }
    let too_long = after_longest.after(&[b'k'; 4097]);
    for (bad, code) in [
        (Request::GetAt { consistency, revision: 0, key: key(0) }, ErrorCode::BadRequest),
        (Request::GetAt { consistency, revision: 0, key: key(4097) }, ErrorCode::TooLarge),
        (Request::History { consistency, key: key(0), before: 0, limit: 0 }, ErrorCode::BadRequest),
        (Request::Count { consistency, revision: 0, range: too_long.clone() }, ErrorCode::TooLarge),
        (Request::Watch(Watch::new(too_long.clone())), ErrorCode::TooLarge),
        (Request::Scan(Scan::new(too_long)), ErrorCode::TooLarge),
        (Request::KeepPlace { reader: key(0), revision: 1 }, ErrorCode::BadRequest),
        (Request::KeepPlace { reader: key(256), revision: 1 }, ErrorCode::TooLarge),
    ] {
        assert_eq!(refused(&bad), code, "{:#04x}", bad.kind());
    }
}

#[test]
fn invalid_revision_error_names_field() {
    let filtered = |filter| Request::Scan(Scan { filter, ..Scan::new(KeyRange::all()) });
    let created = Filter { create_revision_min: 9, create_revision_max: 8, ..Filter::default() };
    let changed = Filter { mod_revision_min: 9, mod_revision_max: 8, ..Filter::default() };
    let open = Filter { create_revision_min: 9, mod_revision_min: 9, ..Filter::default() };
    assert_eq!(filtered(open).validate(&Limits::default()), Ok(()));
    for (request, field) in [
        (filtered(created), "create_revision_min"),
        (filtered(changed), "mod_revision_min"),
        (Request::Compact { revision: 0 }, "revision"),
    ] {
        let error = request.validate(&Limits::default()).expect_err("the request is invalid");
        assert_eq!(error.code, ErrorCode::BadRequest);
        assert!(error.message.contains(field), "{error}");
    }
}

#[test]
fn expected_and_new_value_share_one_limit() {
    let half = Bytes::from(vec![0; 512 << 10]);
    let compare = |value: &Bytes| Request::CompareAndSet {
        origin: Origin::NONE,
        key: Bytes::from_static(b"k"),
        expect: Expect::Value(half.clone()),
        value: Some(value.clone()),
    };
    assert_eq!(compare(&half).validate(&Limits::default()), Ok(()));
    let more = Bytes::from(vec![0; (512 << 10) + 1]);
    assert_eq!(refused(&compare(&more)), ErrorCode::TooLarge);
}

#[test]
fn out_of_range_session_ttl_is_rejected() {
    let open = |ttl_ms| Request::SessionOpen { nonce: 1, ttl_ms, label: Bytes::new() };
    for ttl_ms in [1_000, 10_000, SESSION_TTL_MS_MAX] {
        assert_eq!(open(ttl_ms).validate(&Limits::default()), Ok(()));
    }
    for ttl_ms in [0, 999, SESSION_TTL_MS_MAX + 1, u64::MAX] {
        assert_eq!(refused(&open(ttl_ms)), ErrorCode::BadRequest, "{ttl_ms}");
    }
}

#[test]
fn oversized_session_label_is_rejected() {
    let open = |bytes| {
        let label = Bytes::from(vec![b'l'; bytes]);
        Request::SessionOpen { nonce: 1, ttl_ms: 10_000, label }
    };
    assert_eq!(open(LABEL_BYTES_MAX).validate(&Limits::default()), Ok(()));
    assert_eq!(refused(&open(LABEL_BYTES_MAX + 1)), ErrorCode::TooLarge);
}

#[test]
fn hello_with_wrong_version_or_cluster_is_rejected() {
    let code = |hello: &Hello| hello.accept(7).map_err(|error| error.code);
    assert_eq!(code(&Hello::new("c")), Ok(11));
    assert_eq!(code(&Hello { cluster_id: Some(7), ..Hello::new("c") }), Ok(11));
    for version_min in [1, 8, 10] {
        assert_eq!(code(&Hello { version_min, version_max: 10, ..Hello::new("c") }), Ok(10));
    }
    let other = Hello { cluster_id: Some(8), ..Hello::new("c") };
    assert_eq!(code(&other), Err(ErrorCode::WrongCluster));
    for (version_min, version_max) in [(12, 13), (1, 1), (1, 9), (0, 0), (11, 10)] {
        let foreign = Hello { version_min, version_max, ..Hello::new("c") };
        assert_eq!(code(&foreign), Err(ErrorCode::UnsupportedVersion));
    }
    let wide = Hello { version_min: 1, version_max: 12, ..Hello::new("c") };
    assert_eq!(code(&wide), Ok(11));
}

#[test]
fn page_respects_limit_but_accepts_one_item_of_any_size() {
    let value = vec![0; 300 << 10];
    let item = protocol::ItemRef {
        value: &value,
        create_revision: 2,
        mod_revision: 2,
        version: 1,
        session: 0,
    };
    let mut out = BytesMut::new();
    let mut page = protocol::RangeReply::begin(1, 2, &mut out);
    let taken = (0..10).take_while(|_| page.push(b"k", item)).count();
    assert_eq!(taken, 3);
    page.finish(true);
    let cap = Limits::default().reply_body_bytes_max();
    assert!(frame::decode(&mut out, cap).unwrap().is_some());

    let mut page = protocol::HistoryReply::begin(1, 9, 2, &mut out);
    let taken = (0..10).take_while(|revision| page.push(*revision, Some(item))).count();
    assert_eq!((taken, page.count()), (3, 3));
    page.finish(true);
    assert!(frame::decode(&mut out, cap).unwrap().is_some());

    let large = vec![0; protocol::VALUE_BYTES_MAX];
    let item = protocol::ItemRef { value: &large, ..item };
    let key = [b'k'; 4096];
    let mut page = protocol::RangeReply::begin(1, 2, &mut out);
    assert!(page.push(&key, item));
    assert!(!page.push(&key, item));
    page.finish(true);
    let cap = Limits::with_value_bytes_max(protocol::VALUE_BYTES_MAX).reply_body_bytes_max();
    assert!(frame::decode(&mut out, cap).unwrap().is_some());

    let mut page = protocol::EventsReply::begin(1, 2.into(), &mut out);
    let (item, previous) = (Some(item), Some(item));
    let (user, key) = ("ada", &key[..]);
    let event = protocol::EventRef { revision: 3, time_ms: 4, user, key, item, previous };
    assert!(page.push(event));
    assert!(!page.push(event));
    page.finish(true);
    assert!(frame::decode(&mut out, cap).unwrap().is_some());
}
