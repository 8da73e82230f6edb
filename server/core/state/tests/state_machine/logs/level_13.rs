//! The rules of feature level 13: markers, fingerprints, partial limits and the age after a restore.

use bytes::Bytes;
use protocol::{
    CursorKind, Fingerprint, KeyRange, LogAction, LogRetention, LogWrite, ProducerStatus,
    RetentionChange,
};
use state::fuzzing::harness::{entry, restore, snapshot};
use state::{
    AbortReason, Command, EntryError, LOG_KEYS, LOG_LEVEL, Origin, Outcome, RELEASE_0_2_LEVEL,
};

use super::{Pair, append, batch, command, number, produce};
use crate::golden::check;
use crate::shorthands::{abort_reason, node_at};

fn pair() -> Pair {
    Pair::at(RELEASE_0_2_LEVEL)
}

fn moving(name: &'static str, position: u64) -> LogAction {
    LogAction::Move { name: name.into(), position }
}

fn forgetting(kind: CursorKind, name: &'static str) -> LogAction {
    LogAction::Forget { kind, name: name.into(), epoch: 0 }
}

fn saving(count: u64) -> LogAction {
    LogAction::save_fingerprint(
        "p".into(),
        count,
        Fingerprint { checksum: 7, source: "file".into() },
    )
}

/// Returns the name of each consumer of `log`, and whether it has missed messages.
fn consumers(pair: &Pair) -> Vec<(Bytes, bool)> {
    let status = pair.node.state.log_or_marker(b"log").unwrap().status(0);
    status.consumers.into_iter().map(|it| (it.name, it.has_missed)).collect()
}

fn log_keys(pair: &Pair) -> u64 {
    pair.node.state.count(LOG_KEYS, None)
}

/// Regression: a delete removed the consumers and the last position, which showed the loss.
#[test]
fn new_log_keeps_only_the_evidence_of_its_deleted_predecessor() {
    let mut pair = pair();
    pair.write("log", [LogAction::Retain(LogRetention { age_ms: 60_000, bytes: 0 })]);
    let last = pair.append("log", &["a", "b"]) + 1;
    pair.write("log", [moving("behind", last), moving("done", last + 1)]);
    let (epoch, _) = pair.open(CursorKind::Consumer, "behind");
    pair.open(CursorKind::Producer, "p");
    pair.write("log", [LogAction::Delete]);
    assert!(pair.node.state.log(b"log").is_none() && pair.node.state.logs(b"", None).count() == 0);
    assert!(!pair.node.state.log_or_marker(b"log").unwrap().has_consumer_epoch(b"behind", epoch));

    let first =
        number(pair.write("log", [LogAction::Append { batch: batch(&["c"]), last: Some(0) }]));
    let log = pair.node.state.log(b"log").unwrap();
    assert_eq!((log.deleted(), log.status(0).first), (last, first));
    assert_eq!((log.status(0).retention, log.status(0).producers), (LogRetention::default(), 0));
    assert_eq!(consumers(&pair), [("behind".into(), true)]);
    assert_eq!(log_keys(&pair), 3, "the root, the head and the consumer");
}

#[test]
fn markers_are_bounded_and_short_lived_logs_evict_none_that_a_consumer_needs() {
    let mut pair = pair();
    pair.append("log", &["a"]);
    pair.write("log", [moving("behind", 0), LogAction::Delete]);
    let mut positions = Vec::new();
    for round in 0..11 {
        let names = (0..100).map(|index| Bytes::from(format!("short-{}", round * 100 + index)));
        let both = |log: Bytes| {
            [append(&["a"]), LogAction::Delete]
                .map(|action| protocol::LogOperation { log: log.clone(), action })
        };
        let log_operations = names.flat_map(both).collect();
        let write = LogWrite { log_operations, ..LogWrite::new("", []) };
        positions.push(number(pair.run(Origin::NONE, &command(&write))));
    }
    assert_eq!(log_keys(&pair), 2 + 3 + 2 * 1_000, "the root, the horizon and the markers");
    assert_eq!(consumers(&pair), [("behind".into(), true)]);
    assert!(pair.node.state.log_or_marker(b"short-99").is_none());
    assert!(pair.node.state.log_or_marker(b"short-100").is_some());
    assert_eq!(pair.node.state.log_horizon(), positions[1] - 1);
}

/// Regression: a consumer created its log, also a deleted one, and then without its retention.
#[test]
fn consumer_waits_for_its_log_without_creating_it() {
    let mut pair = pair();
    let (epoch, position) = pair.open(CursorKind::Consumer, "early");
    pair.write("log", [moving("moved", u64::MAX)]);
    assert!(pair.node.state.log(b"log").is_none());
    pair.write("log", [forgetting(CursorKind::Consumer, "moved")]);
    assert!(pair.append("log", &["a"]) >= position);
    assert!(pair.node.state.log(b"log").unwrap().has_consumer_epoch(b"early", epoch));
    assert_eq!(consumers(&pair), [("early".into(), false)]);

    let keys = log_keys(&pair);
    pair.write("typo", [moving("lost", 0)]);
    pair.write("typo", [forgetting(CursorKind::Consumer, "lost")]);
    assert_eq!(log_keys(&pair), keys);
}

/// Regression: markers had keys under their log's name, so deleted logs filled the quota of a prefix.
#[test]
fn marker_has_no_key_under_the_name_of_its_log() {
    let mut pair = pair();
    pair.append("log", &["a"]);
    pair.write("log", [moving("behind", 0), LogAction::Delete]);
    let (epoch, _) = pair.open(CursorKind::Consumer, "waiting");
    let (kind, name) = (CursorKind::Consumer, Bytes::from("waiting"));
    pair.write("log", [LogAction::Advance { kind, name, epoch, sequence: 0, progress: 1 }]);
    assert_eq!(consumers(&pair), [("behind".into(), true), ("waiting".into(), true)]);
    let named = state::log_key_range(&KeyRange::all());
    assert_eq!(pair.node.state.count(&named.start, named.end.as_deref()), 0);
}

#[test]
fn cluster_with_only_markers_is_empty_for_a_restore() {
    let mut pair = pair();
    let jump = |pair: &mut Pair| pair.run(Origin::NONE, &Command::JumpAhead { number: 1_000 });
    pair.append("log", &["a"]);
    pair.append("other", &["a"]);
    pair.write("log", [LogAction::Delete]);
    assert!(matches!(jump(&mut pair), Outcome::NotEmpty { .. }));
    pair.write("other", [LogAction::Delete]);
    assert!(matches!(jump(&mut pair), Outcome::JumpedAhead { .. }));
}

/// Regression: a commit of a future position made its consumer skip later messages.
#[test]
fn commit_of_a_future_position_is_rejected() {
    let mut pair = pair();
    let end = pair.append("log", &["a"]) + 1;
    let (epoch, _) = pair.open(CursorKind::Consumer, "c");
    let (kind, name) = (CursorKind::Consumer, Bytes::from("c"));
    let commit =
        |progress| LogAction::Advance { kind, name: name.clone(), epoch, sequence: 0, progress };
    assert_eq!(
        abort_reason(pair.write("log", [commit(end + 1)])),
        Some(AbortReason::FuturePosition)
    );
    assert_eq!(abort_reason(pair.write("log", [commit(end)])), None);
}

#[test]
fn start_applies_only_to_a_new_consumer() {
    let mut pair = pair();
    let at_end = || LogAction::OpenAt { name: "c".into(), position: u64::MAX };
    let end = pair.append("log", &["a"]) + 1;
    assert_eq!(number(pair.write("log", [at_end()])), end);
    pair.append("log", &["during the downtime"]);
    assert_eq!(number(pair.write("log", [at_end()])), end);
}

/// Regression: setting one limit removed the other.
#[test]
fn omitted_limit_is_kept() {
    let mut pair = pair();
    for (age_ms, bytes, expected) in
        [(Some(5), None, (5, 0)), (None, Some(9), (5, 9)), (Some(0), None, (0, 9))]
    {
        pair.write("log", [LogAction::Limit(RetentionChange { age_ms, bytes })]);
        let retention = pair.node.state.log(b"log").unwrap().status(0).retention;
        assert_eq!((retention.age_ms, retention.bytes), expected);
    }
}

#[test]
fn preview_equals_the_status_after_the_change() {
    let mut pair = pair();
    pair.write("log", [append(&["a", "b"]), append(&["c"]), moving("c", 0)]);
    let change = RetentionChange { age_ms: None, bytes: Some(1) };
    let preview = pair.node.state.log(b"log").unwrap().preview(change, pair.now_ms);
    assert_eq!((preview.messages, pair.values("log").len()), (1, 3));
    pair.write("log", [LogAction::Limit(change)]);
    assert_eq!(pair.node.state.log(b"log").unwrap().status(0), preview);
}

#[test]
fn fingerprint_is_listed_only_for_its_count_and_ends_with_its_producer() {
    let mut pair = pair();
    let listed = |pair: &Pair| -> Vec<_> {
        let log = pair.node.state.log(b"log").unwrap();
        let summary = |it: ProducerStatus| (it.count, it.fingerprint.map(|it| it.checksum));
        log.producers(&KeyRange::all()).map(summary).collect()
    };
    assert_eq!(abort_reason(pair.write("log", [saving(1)])), Some(AbortReason::Fenced));
    let (epoch, _) = pair.open(CursorKind::Producer, "p");
    let keys = log_keys(&pair);
    pair.write("log", produce("p", epoch, 0));
    let [(count, None)] = listed(&pair)[..] else { panic!("{:?}", listed(&pair)) };
    pair.write("log", [saving(count), saving(0)]);
    assert_eq!(listed(&pair), [(count, Some(7))]);
    pair.write("log", produce("p", epoch, 1));
    assert_eq!(listed(&pair)[0].1, None);
    pair.write("log", [forgetting(CursorKind::Producer, "p")]);
    assert_eq!(log_keys(&pair), keys - 1);
}

/// Regression: retention discarded the restored messages at once.
#[test]
fn age_of_restored_messages_counts_from_the_restore() {
    let mut pair = pair();
    pair.append("log", &["deleted"]);
    pair.write("log", [moving("of the deleted log", 0), LogAction::Delete]);
    pair.write("log", [LogAction::BeginRestore { replace: false }]);
    let id = pair.node.state.revision();
    pair.write(
        "log",
        [
            LogAction::RestoreBatch { id, position: 1, time_ms: 7, batch: batch(&["a"]) },
            LogAction::FinishRestore { id, deleted: 0, floor: 0 },
            LogAction::Retain(LogRetention { age_ms: 60_000, bytes: 0 }),
        ],
    );
    assert_eq!(consumers(&pair), []);
    for (elapsed_ms, expected) in [(59_000, vec![(1, 7, "a".into())]), (2_000, vec![])] {
        pair.now_ms += elapsed_ms;
        assert_eq!(pair.node.state.due_log_trims(pair.now_ms, b"").count(), 1 - expected.len());
        pair.maintain();
        assert_eq!(pair.messages("log"), expected);
    }
}

#[test]
fn new_operations_need_their_feature_level() {
    let limit = LogAction::Limit(RetentionChange { age_ms: Some(1), bytes: None });
    for action in [saving(1), limit, LogAction::OpenAt { name: "c".into(), position: 1 }] {
        let payload = entry(0, &[(Origin::NONE, command(&LogWrite::new("log", [action])))]);
        let early = node_at(LOG_LEVEL).apply_payload(2, &payload, &mut Vec::new()).unwrap_err();
        assert_eq!(early.source, EntryError::TooEarly { position: 0 });
    }
}

#[test]
fn entries_and_keys_keep_their_bytes() {
    let (mut pair, mut entries) = (pair(), Vec::new());
    let limit = LogAction::Limit(RetentionChange { age_ms: None, bytes: Some(1) });
    for (log, actions) in [
        ("log", vec![LogAction::Open { kind: CursorKind::Producer, name: "p".into() }]),
        ("log", vec![append(&["a"]), append(&["b"]), saving(0), limit]),
        ("gone", vec![LogAction::OpenAt { name: "c".into(), position: 1 }]),
        ("gone", vec![append(&["a"]), LogAction::Delete]),
    ] {
        let payload = pair.propose(Origin::NONE, &command(&LogWrite::new(log, actions)));
        assert_eq!(abort_reason(pair.apply(&payload)), None);
        entries.extend_from_slice(&payload);
    }
    check("entries_logs_13.bin", &entries);
    check("snapshot_logs_13.bin", &snapshot(&pair.node));
    assert_eq!(restore(&snapshot(&pair.node)).state.hash(), pair.node.state.hash());
}
