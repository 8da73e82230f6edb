//! Tests of the requests for logs: validation, retry safety and the sizes of pages.

use bytes::{Bytes, BytesMut};
use protocol::{
    Condition, CursorKind, DecodeError, ErrorCode, Fingerprint, KeyRange, LOG_NAME_BYTES_MAX,
    LOG_OPERATION_BYTES, Lifetime, Limits, LogAction, LogRead, LogRequest, LogResponse,
    LogRetention, LogStart, LogStatus, LogWrite, Operation, Origin, StoredBatch, frame, kind,
};

use crate::log_samples::{self, PLAIN_BATCH};

const INVALID: Option<ErrorCode> = Some(ErrorCode::BadRequest);

fn error_of(request: &LogRequest) -> Option<ErrorCode> {
    request.validate(&Limits::default()).err().map(|error| error.code)
}

fn write(actions: impl IntoIterator<Item = LogAction>) -> LogWrite {
    LogWrite::new("orders", actions)
}

fn write_error(write: LogWrite) -> Option<ErrorCode> {
    error_of(&LogRequest::Write(write))
}

fn append() -> LogAction {
    LogAction::Append { batch: PLAIN_BATCH.into(), last: None }
}

fn open(kind: CursorKind, name: &'static str) -> LogAction {
    LogAction::Open { kind, name: name.into() }
}

fn advance(kind: CursorKind, name: &'static str) -> LogAction {
    LogAction::Advance { kind, name: name.into(), epoch: 9, sequence: 0, progress: 1 }
}

#[test]
fn every_sample_request_is_valid() {
    for (name, request) in log_samples::requests() {
        assert_eq!(error_of(&request), None, "{name}");
    }
}

#[test]
fn name_is_short_utf8_without_control_characters() {
    let long = [b'n'; LOG_NAME_BYTES_MAX + 1];
    let names: [(&[u8], _); 7] = [
        (&long[1..], None),
        ("app/größe 1".as_bytes(), None),
        (&long, INVALID),
        (b"", INVALID),
        (b"a\0b", INVALID),
        (b"a\x7f", INVALID),
        (b"a\xff", INVALID),
    ];
    for (name, error) in names {
        let name = Bytes::copy_from_slice(name);
        let read =
            LogRead { log: name.clone(), id: 0, start: LogStart::End, wait: false, consumer: None };
        assert_eq!(error_of(&LogRequest::Read(read)), error, "{name:?}");
        assert_eq!(write_error(LogWrite::new(name.clone(), [append()])), error, "{name:?}");
        let consumer = LogAction::Move { name: name.clone(), position: 0 };
        assert_eq!(write_error(write([consumer])), error, "{name:?}");
    }
}

#[test]
fn only_a_running_producer_may_have_no_name() {
    let (producer, consumer) = (CursorKind::Producer, CursorKind::Consumer);
    let forget = |kind, epoch| LogAction::Forget { kind, name: Bytes::new(), epoch };
    let restore =
        LogAction::RestoreCursor { id: 7, kind: producer, name: Bytes::new(), progress: 1 };
    for valid in [open(producer, ""), advance(producer, ""), forget(producer, 9)] {
        assert_eq!(write_error(write([valid.clone()])), None, "{valid:?}");
    }
    for bad in [
        open(consumer, ""),
        advance(consumer, ""),
        forget(consumer, 9),
        forget(producer, 0),
        restore,
    ] {
        assert_eq!(write_error(write([bad.clone()])), INVALID, "{bad:?}");
    }
}

#[test]
fn advance_comes_first_and_open_stands_alone() {
    let (opening, advancing) =
        (open(CursorKind::Producer, "p"), advance(CursorKind::Producer, "p"));
    assert_eq!(write_error(write([advancing.clone(), append()])), None);
    assert_eq!(write_error(write([append(), advancing])), INVALID);
    assert_eq!(write_error(write([opening, append()])), INVALID);
    assert_eq!(write_error(write([])), INVALID);
}

#[test]
fn write_rejects_operations_with_results_and_invalid_ones() {
    let branch = Operation::If { conditions: Vec::new(), then: Vec::new(), otherwise: Vec::new() };
    let sequential = Operation::put_sequential(Lifetime::Endless, "queue/", "job");
    let numbered = Operation::put_numbered(Lifetime::Endless, "queue/", "job");
    for bad in [branch, Operation::get("city"), sequential, numbered, Operation::put("", "value")] {
        let write = LogWrite { operations: vec![bad.clone()], ..write([append()]) };
        assert_eq!(write_error(write), INVALID, "{bad:?}");
    }
    let origin = Origin { session: 0, sequence: 1, lowest_unanswered: 0 };
    assert_eq!(write_error(LogWrite { origin, ..write([append()]) }), INVALID);
}

#[test]
fn restored_position_is_below_two_to_the_63() {
    for (position, error) in [((1 << 63) - 1, None), (1 << 63, INVALID)] {
        let batch =
            LogAction::RestoreBatch { id: 7, position, time_ms: 0, batch: PLAIN_BATCH.into() };
        assert_eq!(write_error(write([batch])), error);
        let finish = LogAction::FinishRestore { id: 7, deleted: position, floor: 0 };
        assert_eq!(write_error(write([finish])), error);
    }
}

#[test]
fn batches_keys_and_further_log_operations_share_the_value_limit() {
    let limit = protocol::VALUE_BYTES_MAX_DEFAULT;
    let sized = |bytes, trims| {
        let append = LogAction::Append { batch: vec![0_u8; bytes].into(), last: None };
        write(std::iter::repeat_n(LogAction::Trim { before: 1 }, trims).chain([append]))
    };
    let too_large = Some(ErrorCode::TooLarge);
    assert_eq!(write_error(sized(limit, 2)), None);
    assert_eq!(write_error(sized(limit + 1, 0)), too_large);
    assert_eq!(write_error(sized(limit - LOG_OPERATION_BYTES, 3)), None);
    assert_eq!(write_error(sized(limit - LOG_OPERATION_BYTES + 1, 3)), too_large);
    let operations = vec![Operation::put("k", "v")];
    assert_eq!(write_error(LogWrite { operations, ..sized(limit, 0) }), too_large);
    let names = KeyRange::from(Bytes::from(vec![b'n'; 5_000]));
    assert_eq!(error_of(&LogRequest::List(names)), too_large);
}

#[test]
fn write_is_idempotent_in_a_session_behind_an_advance_or_if_repeating_is_harmless() {
    let origin = Origin { session: 5, sequence: 1, lowest_unanswered: 1 };
    let operations = vec![Operation::Require(Condition::holds("job", 41)), Operation::add("n", 1)];
    let with_keys = |action| LogWrite { operations: operations.clone(), ..write([action]) };
    for safe in [
        LogWrite { origin, ..write([append()]) },
        write([advance(CursorKind::Producer, ""), append()]),
        with_keys(advance(CursorKind::Consumer, "billing")),
        write([open(CursorKind::Consumer, "billing")]),
        write([LogAction::Trim { before: 5 }]),
    ] {
        assert!(safe.is_idempotent(), "{safe:?}");
    }
    for risky in [
        write([append()]),
        write([LogAction::Trim { before: 5 }, append()]),
        with_keys(LogAction::Trim { before: 5 }),
        write([LogAction::Retain(LogRetention::default())]),
        write([LogAction::Delete]),
    ] {
        assert!(!risky.is_idempotent(), "{risky:?}");
    }
}

#[test]
fn unknown_action_or_start_is_rejected() {
    let action = [&[0; 28][..], b"\x01\0\0\0\x01\0\0\0l\xff"].concat();
    let error = DecodeError::BadField { field: "log operation", value: 255 };
    assert_eq!(LogRequest::decode(kind::LOG_WRITE, action.into()), Err(error));
    let start = Bytes::from_static(b"\x01\0\0\0l\0\0\0\0\0\0\0\0\x05\0");
    let error = DecodeError::BadField { field: "start", value: 5 };
    assert_eq!(LogRequest::decode(kind::LOG_READ, start), Err(error));
}

#[test]
fn announced_sizes_add_up_to_the_encoded_page() {
    for (name, response) in log_samples::responses() {
        let expected = if let LogResponse::Page(page) = &response {
            29 + page.batches.iter().map(StoredBatch::encoded_bytes).sum::<usize>()
        } else if let LogResponse::List { logs, .. } = &response {
            5 + logs.iter().map(LogStatus::encoded_bytes).sum::<usize>()
        } else {
            continue;
        };
        let mut wire = BytesMut::new();
        response.encode_into(1, &mut wire);
        assert_eq!(wire.len() - frame::HEADER_BYTES, expected, "{name}");
    }
}

#[test]
fn checksum_of_messages_does_not_depend_on_their_batches() {
    let (mut batch, mut checksum) = (protocol::BatchBuilder::new(), 0);
    for message in ["paid", "", "sent"] {
        batch.push(message.as_bytes());
        checksum = Fingerprint::with_message(checksum, message.as_bytes());
    }
    assert_eq!([checksum, Fingerprint::with_batch(0, &batch)], [log_samples::PLAIN_CHECKSUM; 2]);
    assert_ne!(Fingerprint::with_message(0, b"paidsent"), checksum);
}

#[test]
fn source_and_retention_change_are_validated() {
    let save = |bytes| {
        let fingerprint = Fingerprint { checksum: 1, source: vec![0; bytes].into() };
        write_error(write([LogAction::save_fingerprint("shop".into(), 1, fingerprint)]))
    };
    assert_eq!([save(52), save(53)], [None, INVALID]);
    assert_eq!(
        write_error(write([LogAction::Limit(protocol::RetentionChange::default())])),
        INVALID
    );
    let open_at = LogAction::OpenAt { name: "billing".into(), position: 1 };
    assert_eq!(write_error(write([open_at, append()])), INVALID);
}
