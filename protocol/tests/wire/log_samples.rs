//! A sample of every request, action and response for logs, each named after its golden file.

use bytes::Bytes;
use protocol::{
    Condition, ConsumerStatus, CursorKind, KeyRange, LogAction, LogOperation, LogPage, LogRead,
    LogRequest, LogResponse, LogRetention, LogStart, LogStatus, LogWrite, Operation, Origin,
    StoredBatch,
};

/// A batch of the messages `paid`, the empty one, and `sent`.
pub(crate) const PLAIN_BATCH: &[u8] = b"\x01\x00\x01\x00\x03\x00\x04paid\x00\x04sent";

/// The merge of [`PLAIN_BATCH`] and a batch of `done` that is 288 positions and 1 s later.
pub(crate) const MERGED_BATCH: &[u8] =
    b"\x01\x00\x02\xa0\x02\x03\xe8\x07\x00\x01\x00\x04paid\x00\x04sent\x04done";

const TIME_MS: u64 = 1_700_000_000_000;
const RETENTION: LogRetention = LogRetention { age_ms: 60_000, bytes: 1 << 30 };

pub(crate) fn requests() -> Vec<(&'static str, LogRequest)> {
    let read =
        |id, start, wait| LogRequest::Read(LogRead { log: "orders".into(), id, start, wait });
    let mut requests: Vec<_> =
        writes().into_iter().map(|(name, write)| (name, LogRequest::Write(write))).collect();
    requests.extend([
        ("log_read_beginning", read(0, LogStart::Beginning, false)),
        ("log_read_position", read(7, LogStart::Position(11), true)),
        ("log_read_time", read(0, LogStart::Time(TIME_MS), false)),
        ("log_read_end", read(0, LogStart::End, true)),
        ("log_list", LogRequest::List(KeyRange::prefix("or"))),
    ]);
    requests
}

fn writes() -> Vec<(&'static str, LogWrite)> {
    let (producer, consumer) = (CursorKind::Producer, CursorKind::Consumer);
    let one = |action| LogWrite::new("orders", [action]);
    let append = |last| LogAction::Append { batch: PLAIN_BATCH.into(), last };
    let advance = |kind, name: &'static str| LogAction::Advance {
        kind,
        name: name.into(),
        epoch: 9,
        sequence: 2,
        progress: 13,
    };
    let append_after = LogWrite {
        origin: Origin { session: 5, sequence: 18, lowest_unanswered: 17 },
        operations: vec![Operation::Require(Condition::holds("job", 41))],
        ..one(append(Some(9)))
    };
    let mut commit = one(advance(consumer, "billing"));
    commit.operations.push(Operation::put("city", "Berlin"));
    commit.log_operations.push(LogOperation { log: "invoices".into(), action: append(None) });
    let (id, batch) = (7, Bytes::from(MERGED_BATCH));
    let restore = [
        LogAction::RestoreBatch { id, position: 300, time_ms: TIME_MS, batch },
        LogAction::RestoreCursor { id, kind: consumer, name: "billing".into(), progress: 13 },
        LogAction::FinishRestore { id, deleted: 8, floor: 11 },
    ];
    vec![
        ("log_append", one(append(None))),
        ("log_append_after", append_after),
        ("log_open", one(LogAction::Open { kind: consumer, name: "billing".into() })),
        ("log_produce", LogWrite::new("orders", [advance(producer, "shop"), append(None)])),
        ("log_commit", commit),
        ("log_move", one(LogAction::Move { name: "billing".into(), position: 11 })),
        ("log_forget", one(LogAction::Forget { kind: producer, name: Bytes::new(), epoch: 9 })),
        ("log_trim", one(LogAction::Trim { before: 11 })),
        ("log_retain", one(LogAction::Retain(RETENTION))),
        ("log_delete", one(LogAction::Delete)),
        ("log_begin_restore", one(LogAction::BeginRestore { replace: true })),
        ("log_restore", LogWrite::new("orders", restore)),
    ]
}

pub(crate) fn responses() -> Vec<(&'static str, LogResponse)> {
    let batches = vec![
        StoredBatch { position: 300, time_ms: TIME_MS, bytes: MERGED_BATCH.into() },
        StoredBatch { position: 303, time_ms: TIME_MS + 5, bytes: PLAIN_BATCH.into() },
    ];
    let page = LogPage { id: 7, start: 11, next: 304, more: true, batches };
    let empty = LogPage { id: 0, start: 1, next: 1, more: false, batches: Vec::new() };
    let status = LogStatus {
        name: "orders".into(),
        first: 11,
        last: 303,
        messages: 6,
        bytes: 45,
        retention: RETENTION,
        is_restoring: false,
        producers: 2,
        consumers: vec![ConsumerStatus { name: "billing".into(), position: 13, lag: 4 }],
    };
    vec![
        ("log_written", LogResponse::Written { revision: 12, number: 10, bytes_max: 1 << 20 }),
        ("log_page", LogResponse::Page(page)),
        ("log_page_empty", LogResponse::Page(empty)),
        ("log_statuses", LogResponse::List { logs: vec![status], more: true }),
    ]
}
