//! Reads of logs, and their permissions, quotas and separation from keys.

use bytes::Bytes;
use protocol::{
    Batch, BatchBuilder, BulkRequest, CursorKind, Error, ErrorCode, KeyRange, LogAction,
    LogBatches, LogPage, LogRead, LogRequest, LogResponse, LogRetention, LogScan, LogStart,
    LogStatus, LogWrite, Origin, Quota, QuotaScope, Request, Response, Scan,
};
use service::authenticator::{Caller, Proof};
use service::kv::{self, Keys, KvOp, KvResult};
use service::simulated::{Cluster, Settings};
use service::{Op, OpResult, Output};
use state::{Grant, LEVEL_MIN, LOG_KEYS, RESERVED_KEYS, Record, ResourceKind, Verb, Verbs};

use crate::client::{Client, catch_up, execute, put};

mod busy;
mod prefixes;
mod transactions;

fn result_of(output: Output) -> Result<OpResult, Error> {
    if let Output::Value { value, .. } = output {
        return Ok(value);
    }
    let Output::Reply { result, .. } = output else { panic!("{output:?}") };
    result.map(OpResult::Response)
}

/// Calls through a follower, and retries as a client library does.
fn call_as(
    cluster: &mut Cluster,
    caller: &Caller,
    op: impl Into<Op>,
) -> Result<OpResult, ErrorCode> {
    let (mut client, op): (_, Op) = (Client::of(cluster, cluster.follower()), op.into());
    client.dispatcher.set_caller(caller.clone());
    let mut attempts = (0..1_000).map(|_| {
        client.submit(op.clone());
        result_of(client.next(cluster)).map_err(|error| error.code)
    });
    attempts.find(|it| !matches!(it, Err(ErrorCode::TooManyRequests))).expect("the leader decides")
}

fn call(cluster: &mut Cluster, op: impl Into<Op>) -> Result<OpResult, ErrorCode> {
    call_as(cluster, &Caller::Nobody, op)
}

fn write(log: &'static str, action: LogAction) -> Op {
    Op::Log(LogRequest::Write(LogWrite::new(log, [action])))
}

fn appending(log: &'static str, messages: &[&str]) -> Op {
    let mut builder = BatchBuilder::new();
    for message in messages {
        builder.push(message.as_bytes());
    }
    write(log, LogAction::Append { batch: builder.finish().unwrap(), last: None })
}

fn append(cluster: &mut Cluster, log: &'static str, messages: &[&str]) -> u64 {
    let result = call(cluster, appending(log, messages));
    let Ok(OpResult::Log(LogResponse::Written { number, .. })) = result else {
        panic!("{result:?}")
    };
    number
}

fn reading(log: &'static str, id: u64, start: LogStart, wait: bool) -> Op {
    Op::Log(LogRequest::Read(LogRead { log: log.into(), id, start, wait, consumer: None }))
}

fn page_of(result: OpResult) -> LogPage {
    let OpResult::Log(LogResponse::Page(page)) = result else { panic!("{result:?}") };
    page
}

/// Returns the position and the time of each message that a reader takes from `page`.
fn messages(page: &LogPage) -> Vec<(u64, u64)> {
    let mut found = Vec::new();
    for batch in &page.batches {
        let mut messages =
            Batch::open(&batch.bytes).unwrap().messages(batch.position, batch.time_ms);
        while let Some(message) = messages.next(&batch.bytes).unwrap() {
            found.extend(
                (message.position >= page.start).then_some((message.position, message.time_ms)),
            );
        }
    }
    found
}

/// Returns the position of the first message from `start` on.
fn first(cluster: &mut Cluster, start: LogStart) -> Result<Option<u64>, ErrorCode> {
    let page = page_of(call(cluster, reading("log", 0, start, false))?);
    Ok(messages(&page).first().map(|(position, _)| *position))
}

fn list(cluster: &mut Cluster, names: KeyRange) -> Vec<LogStatus> {
    let result = call(cluster, Op::Log(LogRequest::List(names)));
    let Ok(OpResult::Log(LogResponse::List { logs, more: false })) = result else {
        panic!("{result:?}")
    };
    logs
}

/// Appends `count` messages with gaps between them, and a large one that closes their extent.
fn append_with_gaps(cluster: &mut Cluster, count: usize) {
    for _ in 0..count {
        append(cluster, "log", &[&"x".repeat(100)]);
        append(cluster, "other", &["a", "gap"]);
    }
    append(cluster, "log", &[&"x".repeat(32 << 10)]);
}

/// Returns one cluster whose log has an unpacked extent, one with a packed extent, and one with a
/// batch that was merged before an upgrade. Each comes with the positions and times of the messages.
fn stored_forms() -> [(Cluster, Vec<(u64, u64)>); 3] {
    let page = |cluster: &mut Cluster| {
        page_of(call(cluster, reading("log", 0, LogStart::Beginning, false)).unwrap())
    };
    let mut settings = Settings::default();
    settings.tuning.level_max = LEVEL_MIN;
    let mut clusters = [Cluster::start(3), Cluster::start(3), Cluster::with_settings(3, settings)];
    for (cluster, count) in clusters.iter_mut().zip([3, 20, 3]) {
        append_with_gaps(cluster, count);
    }
    let merged = &mut clusters[2];
    assert!((0..1_000).any(|_| page(merged).batches.len() == 2), "the leader merges");
    merged.upgrade();
    clusters.map(|mut cluster| {
        (0..1_000).for_each(|_| cluster.step());
        let stored = messages(&page(&mut cluster));
        (cluster, stored)
    })
}

/// Regression: a reader that a trim had overtaken continued without an error.
#[test]
fn reader_fails_exactly_if_a_trim_has_discarded_a_message_that_it_has_not_read() {
    for (cluster, stored) in &mut stored_forms() {
        for &[(trimmed, _), (kept, _)] in stored.array_windows() {
            call(cluster, write("log", LogAction::Trim { before: kept })).unwrap();
            assert_eq!(first(cluster, LogStart::Position(trimmed)), Err(ErrorCode::MessagesMissed));
            for start in [LogStart::Position(trimmed + 1), LogStart::Beginning] {
                assert_eq!(first(cluster, start), Ok(Some(kept)));
            }
        }
        assert_eq!(first(cluster, LogStart::Position(1 << 40)), Err(ErrorCode::FutureRevision));
    }
}

#[test]
fn reader_starts_at_a_time_within_an_extent() {
    for (cluster, stored) in &mut stored_forms() {
        for (position, time_ms) in &*stored {
            assert_eq!(first(cluster, LogStart::Time(*time_ms)), Ok(Some(*position)));
        }
        for start in [LogStart::Time(stored[stored.len() - 1].1 + 1), LogStart::End] {
            assert_eq!(first(cluster, start), Ok(None));
        }
    }
}

#[test]
fn reader_starts_before_the_last_retained_messages() {
    for (cluster, stored) in &mut stored_forms()[..2] {
        call(cluster, write("log", LogAction::Trim { before: stored[1].0 })).unwrap();
        for (count, (position, _)) in (1..).zip(stored[1..].iter().rev()) {
            assert_eq!(first(cluster, LogStart::Last(count)), Ok(Some(*position)));
        }
        assert_eq!(first(cluster, LogStart::Last(u64::MAX)), Ok(Some(stored[1].0)));
        assert_eq!(first(cluster, LogStart::Last(0)), Ok(None));
    }
}

/// Regression: a read since a time succeeded although later messages had been trimmed.
#[test]
fn read_since_a_time_fails_exactly_if_a_later_message_was_discarded() {
    for (cluster, stored) in &mut stored_forms() {
        for &[(_, trimmed_ms), (kept, kept_ms)] in stored.array_windows() {
            call(cluster, write("log", LogAction::Trim { before: kept })).unwrap();
            assert!(trimmed_ms < kept_ms);
            assert_eq!(first(cluster, LogStart::Time(trimmed_ms)), Err(ErrorCode::MessagesMissed));
            assert_eq!(first(cluster, LogStart::Time(trimmed_ms + 1)), Ok(Some(kept)));
        }
    }
}

#[test]
fn backup_scan_reports_the_released_batches_of_one_log_and_returns_all_others() {
    let cluster = &mut Cluster::start(3);
    let [lost, kept] = ["a", "b"].map(|message| append(cluster, "fast", &[message]));
    let (gone, slow) = (append(cluster, "gone", &["c"]), append(cluster, "slow", &["d"]));
    let revision = cluster.service(cluster.leader()).view().revision;
    call(cluster, write("fast", LogAction::Trim { before: kept })).unwrap();
    call(cluster, write("gone", LogAction::Delete)).unwrap();
    let scan = |cluster: &mut Cluster| {
        let logs = ["fast", "gone", "slow"].map(Bytes::from).into();
        let result =
            call(cluster, Op::Log(LogRequest::Scan(LogScan { revision, position: 0, logs })));
        let Ok(OpResult::Log(LogResponse::Batches(page))) = result else { panic!("{result:?}") };
        let describe = |log: LogBatches| {
            let positions = log.batches.iter().map(|it| it.batch.position);
            (log.missed.map(|(position, _)| position), positions.collect::<Vec<_>>())
        };
        page.logs.into_iter().map(describe).collect::<Vec<_>>()
    };
    assert_eq!(scan(cluster), [(None, vec![lost, kept]), (None, vec![gone]), (None, vec![slow])]);
    // The scan's pin has ended by then.
    (0..1_000).for_each(|_| cluster.step_by(100_000));
    let expected = [(Some(lost), vec![kept]), (Some(u64::MAX), vec![]), (None, vec![slow])];
    assert_eq!(scan(cluster), expected);
}

/// Regression: a reader that resumed after its log was deleted and created again got no error.
#[test]
fn position_in_a_deleted_log_is_missed_also_after_its_marker_is_evicted() {
    let cluster = &mut Cluster::start(3);
    let untouched = append(cluster, "other", &["a"]);
    let unread = append(cluster, "log", &["a", "b", "c"]) + 2;
    call(cluster, write("log", LogAction::Delete)).unwrap();
    assert_eq!(first(cluster, LogStart::Position(unread)), Err(ErrorCode::MessagesMissed));
    assert_eq!(first(cluster, LogStart::Position(unread + 1)), Ok(None));
    for round in 0..4 {
        let mut churn = LogWrite::new("", []);
        for index in 0..250 {
            let Op::Log(LogRequest::Write(mut one)) = appending("", &["a"]) else { unreachable!() };
            let actions = [one.log_operations.remove(0).action, LogAction::Delete];
            churn
                .log_operations
                .extend(LogWrite::new(format!("{round}-{index}"), actions).log_operations);
        }
        call(cluster, Op::Log(LogRequest::Write(churn))).unwrap();
    }
    assert_eq!(first(cluster, LogStart::Position(unread)), Err(ErrorCode::MessagesMissed));
    let new = append(cluster, "log", &["d"]);
    assert_eq!(first(cluster, LogStart::Position(unread)), Err(ErrorCode::MessagesMissed));
    for start in [LogStart::Beginning, LogStart::Position(1), LogStart::Position(new)] {
        assert_eq!(first(cluster, start), Ok(Some(new)));
    }
    assert!(call(cluster, reading("other", 0, LogStart::Position(untouched), false)).is_ok());
}

/// Regression: a consumer that was moved or replaced kept waiting, and then got the next message.
#[test]
fn waiting_consumer_fails_as_soon_as_it_is_fenced() {
    let cluster = &mut Cluster::start(3);
    let end = append(cluster, "log", &["a"]) + 1;
    let (kind, name) = (CursorKind::Consumer, Bytes::from("c"));
    let open = |name: &Bytes| LogAction::Open { kind, name: name.clone() };
    let opened = |cluster: &mut Cluster, name| {
        let Ok(OpResult::Log(LogResponse::Written { revision, .. })) =
            call(cluster, write("log", open(name)))
        else {
            panic!("the consumer opens")
        };
        revision
    };
    let (other, mut reader) = (Bytes::from("other"), Client::of(cluster, cluster.follower()));
    let other_epoch = opened(cluster, &other);
    let forget = LogAction::Forget { kind, name: name.clone(), epoch: 0 };
    let fences = [open(&name), LogAction::Move { name: name.clone(), position: 0 }, forget];
    for (sequence, fence) in (0..).zip(fences) {
        let (consumer, start) =
            (Some((name.clone(), opened(cluster, &name))), LogStart::Position(end));
        reader.submit(Op::Log(LogRequest::Read(LogRead {
            log: "log".into(),
            id: 0,
            start,
            wait: true,
            consumer,
        })));
        reader.assert_silent(cluster, 50);
        let commit = LogAction::Advance {
            kind,
            name: other.clone(),
            epoch: other_epoch,
            sequence,
            progress: end,
        };
        call(cluster, write("log", commit)).unwrap();
        reader.assert_silent(cluster, 50);
        call(cluster, write("log", fence)).unwrap();
        assert_eq!(result_of(reader.next(cluster)).unwrap_err().code, ErrorCode::Fenced);
    }
}

/// Regression: a batch that had overtaken its predecessor was replicated before it was rejected.
#[test]
fn early_batch_is_rejected_without_an_entry() {
    let cluster = &mut Cluster::start(3);
    let (kind, name) = (CursorKind::Producer, Bytes::new());
    let opened = call(cluster, write("log", LogAction::Open { kind, name: name.clone() }));
    let Ok(OpResult::Log(LogResponse::Written { revision: epoch, .. })) = opened else {
        panic!("{opened:?}")
    };
    let advance = |sequence| {
        write("log", LogAction::Advance { kind, name: name.clone(), epoch, sequence, progress: 0 })
    };
    let mut client = Client::of(cluster, cluster.follower());
    client.submit(advance(1));
    let error = result_of(client.next(cluster)).unwrap_err();
    assert!(
        error.code == ErrorCode::TooManyRequests && error.message.contains("reached the leader"),
        "{error}"
    );
    (0..5).for_each(|sequence| _ = client.submit(advance(sequence)));
    (0..5).for_each(|_| _ = result_of(client.next(cluster)).unwrap());
}

#[test]
fn consumer_of_a_missing_log_wakes_for_its_creation_and_for_a_fence() {
    let cluster = &mut Cluster::start(3);
    let open = || write("log", LogAction::Open { kind: CursorKind::Consumer, name: "c".into() });
    let mut reader = Client::of(cluster, cluster.follower());
    for (event, expected) in [(open(), Err(ErrorCode::Fenced)), (appending("log", &["a"]), Ok(1))] {
        let Ok(OpResult::Log(LogResponse::Written { revision, number, .. })) =
            call(cluster, open())
        else {
            panic!("the consumer opens")
        };
        let (consumer, start) = (Some(("c".into(), revision)), LogStart::Position(number));
        reader.submit(Op::Log(LogRequest::Read(LogRead {
            log: "log".into(),
            id: 0,
            start,
            wait: true,
            consumer,
        })));
        reader.assert_silent(cluster, 50);
        call(cluster, event).unwrap();
        let page = result_of(reader.next(cluster)).map_err(|error| error.code);
        assert_eq!(page.map(|it| page_of(it).batches.len()), expected);
    }
}

#[test]
fn waiting_reader_wakes_for_a_new_log_a_message_and_a_delete() {
    let cluster = &mut Cluster::start(3);
    let (mut reader, mut id, mut start) =
        (Client::of(cluster, cluster.follower()), 0, LogStart::End);
    for _ in 0..2 {
        reader.submit(reading("log", id, start, true));
        reader.assert_silent(cluster, 50);
        append(cluster, "log-2", &["a"]);
        reader.assert_silent(cluster, 50);
        let position = append(cluster, "log", &["a"]);
        let page = page_of(result_of(reader.next(cluster)).unwrap());
        assert_eq!((page.start, page.next), (position, position + 1));
        (id, start) = (page.id, LogStart::Position(page.next));
    }
    reader.submit(reading("log", id, start, true));
    reader.assert_silent(cluster, 50);
    call(cluster, write("log", LogAction::Delete)).unwrap();
    assert_eq!(result_of(reader.next(cluster)).unwrap_err().code, ErrorCode::MessagesMissed);
    append(cluster, "log", &["a"]);
    assert_eq!(
        call(cluster, reading("log", id, start, false)).unwrap_err(),
        ErrorCode::MessagesMissed
    );
}

#[test]
fn leader_enforces_the_age_and_the_size() {
    let cluster = &mut Cluster::start(3);
    call(cluster, write("aged", LogAction::Retain(LogRetention { age_ms: 2_000, bytes: 0 })))
        .unwrap();
    call(cluster, write("sized", LogAction::Retain(LogRetention { age_ms: 0, bytes: 2_500 })))
        .unwrap();
    for log in ["aged", "sized"].repeat(4) {
        append(cluster, log, &[&"x".repeat(1_000)]);
    }
    for (ms, expected) in [(1_000, [4, 2]), (2_500, [0, 2])] {
        (0..ms).for_each(|_| cluster.step());
        assert_eq!(
            list(cluster, KeyRange::all()).iter().map(|it| it.messages).collect::<Vec<_>>(),
            expected
        );
    }
}

#[test]
fn malformed_batch_is_rejected_and_creates_no_log() {
    let cluster = &mut Cluster::start(3);
    let two_spans = b"\x01\0\x02\x05\x01\0\0\x01\0\x01a\x01b";
    for batch in
        [&b"plain value"[..], b"\x01\0\x01\0\x02\0\x01a", b"\x01\0\x01\0\x01\0\x01ab", two_spans]
    {
        let append =
            write("log", LogAction::Append { batch: Bytes::from_static(batch), last: None });
        assert_eq!(call(cluster, append).unwrap_err(), ErrorCode::BadRequest);
    }
    assert_eq!(list(cluster, KeyRange::all()), []);
}

#[test]
fn only_the_range_of_a_backup_includes_logs() {
    let cluster = &mut Cluster::start(3);
    execute(cluster, [put("key", 1)]);
    append(cluster, "log", &["a"]);
    let mut keys = |range| match call(cluster, Request::Scan(Scan::new(range))) {
        Ok(OpResult::Response(Response::Range { items, .. })) => items.len(),
        other => panic!("{other:?}"),
    };
    assert_eq!((keys(KeyRange::all()), keys(KeyRange::between("", RESERVED_KEYS))), (1, 3));
    let listed = call(cluster, KvOp::Range(kv::Range::new(Keys::Range(KeyRange::all()))));
    assert!(matches!(listed, Ok(OpResult::Kv(KvResult::Range { count: 1, .. }))), "{listed:?}");
    let delete = |range| Request::DeleteRange { origin: Origin::NONE, range };
    call(cluster, delete(KeyRange::between("", RESERVED_KEYS))).unwrap();
    assert_eq!(
        call(cluster, delete(KeyRange::prefix(LOG_KEYS))).unwrap_err(),
        ErrorCode::PermissionDenied
    );
    assert_eq!(list(cluster, KeyRange::key("log"))[0].messages, 1);
}

#[test]
fn quota_on_a_prefix_counts_its_logs_and_lets_them_be_trimmed() {
    let cluster = &mut Cluster::start(3);
    let large = "x".repeat(40_000);
    append(cluster, "t/log", &[&large]);
    let quota =
        Quota { scope: QuotaScope::Prefix("t/".into()), keys_max: None, bytes_max: Some(100_000) };
    call(cluster, BulkRequest::SetQuota(quota)).unwrap();
    append(cluster, "t/log", &[&large]);
    assert_eq!(
        call(cluster, appending("t/other", &[&large])).unwrap_err(),
        ErrorCode::ResourceExhausted
    );
    let before = append(cluster, "u/log", &[&large]);
    call(cluster, write("t/log", LogAction::Trim { before })).unwrap();
    append(cluster, "t/other", &[&large, &large]);
}

#[test]
fn permissions_apply_to_the_names_of_logs() {
    let cluster = &mut Cluster::start(3);
    append(cluster, "billing", &["secret"]);
    append(cluster, "orders", &["a"]);
    let grant = |verb, start: &'static [u8], end: Option<&'static [u8]>| {
        let grant = Grant { verbs: Verbs::of([verb]), over: ResourceKind::Keys, start, end };
        Record::Grant { role: "role", grant }
    };
    let records = [
        grant(Verb::Read, b"m", None),
        grant(Verb::Write, b"orders/consumers/mine", Some(b"orders/consumers/mine\0")),
        grant(Verb::Write, b"billing/consumers/", Some(b"billing/consumers0")),
        grant(Verb::Write, b"out/", Some(b"out0")),
        Record::Member { user: "app", role: "role" },
        Record::User("app"),
    ];
    let revision = execute(cluster, records.map(crate::client::put_record));
    let follower = cluster.follower();
    catch_up(cluster, follower, revision);
    let app = Caller::User { name: "app".to_owned(), proof: Proof::Password { revision } };
    let open = |log, name: &'static str| {
        write(log, LogAction::Open { kind: CursorKind::Consumer, name: name.into() })
    };
    let scan = |range| Op::from(Request::Scan(Scan::new(range)));
    for (op, is_allowed) in [
        (reading("orders", 0, LogStart::Beginning, false), true),
        (reading("billing", 0, LogStart::Beginning, false), false),
        (open("orders", "mine"), true),
        (open("orders", "theirs"), false),
        (open("billing", "mine"), false),
        (appending("orders", &["a"]), false),
        (write("orders", LogAction::Trim { before: 9 }), false),
        (appending("out/log", &["a"]), true),
        (Op::Log(LogRequest::List(KeyRange::from("m"))), true),
        (Op::Log(LogRequest::List(KeyRange::all())), false),
        (scan(KeyRange::from("m")), true),
        (scan(KeyRange::between("m", RESERVED_KEYS)), false),
        (scan(KeyRange::prefix([LOG_KEYS, b"billing"].concat())), false),
    ] {
        let denial = call_as(cluster, &app, op.clone()).err();
        assert_eq!(denial, (!is_allowed).then_some(ErrorCode::PermissionDenied), "{op:?}");
    }

    // Regression: after the delete of the last log, an open-ended grant covered their history.
    for log in ["billing", "orders", "out/log"] {
        call_as(cluster, &Caller::Administrator, write(log, LogAction::Delete)).unwrap();
    }
    call_as(cluster, &app, scan(KeyRange::from("m"))).unwrap();
    let past = Scan { revision, ..Scan::new(KeyRange::prefix(LOG_KEYS)) };
    assert_eq!(
        call_as(cluster, &app, Request::Scan(past)).err(),
        Some(ErrorCode::PermissionDenied)
    );
}
