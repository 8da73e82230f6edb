//! Revisions without changes.

use protocol::{ChangePosition, Operation};
use state::fuzzing::backfill::state_snapshot;
use state::fuzzing::harness::{Node, put, restore, snapshot, trim};
use state::{
    Backfill, Command, EncodedRun, FEED_LEVEL, HistoryPart, NextPage, Origin, Retention, Run,
    RunSize,
};

use super::{SIZE, compact, replay, restart, store, window, write_runs};
use crate::golden::check;
use crate::shorthands::{execute, node_at, transact};

const ALL: Retention = Retention { since_ms: 0, changes: u64::MAX, value_bytes: u64::MAX };

/// Returns a node at revision 5,005. Its revisions 1,002, 2,003, 3,004 and 4,005 overwrite one key,
/// at 10, 20, 30 and 40 seconds.
fn sparse() -> Node {
    let mut node = node_at(FEED_LEVEL);
    for number in 1..=4_u64 {
        node.state.take_revisions(1_000);
        let put = put("key", &number.to_string().repeat(100));
        node.apply_at(number * 10_000, &[(Origin::NONE, put)]);
    }
    node.state.take_revisions(1_000);
    node
}

#[test]
fn revision_without_changes_shows_the_keys_of_the_last_change() {
    let node = restore(&snapshot(&sparse()));
    let written = [2, 1_002, 2_002, 4_500].map(|revision| {
        assert_eq!(node.state.readable(revision), Ok(revision));
        node.state.get_at(b"key", revision).map(|item| item.mod_revision)
    });
    assert_eq!(written, [None, Some(1_002), Some(1_002), Some(4_005)]);
}

#[test]
fn run_keeps_its_bytes() {
    let unwritten = sparse().state.feed().unwritten(1, u64::MAX).unwrap();
    check("run_sparse.bin", unwritten.encode(RunSize { changes: 100, ..SIZE })[0].bytes());
}

#[test]
fn revisions_that_left_the_window_wait_for_a_run_although_they_have_no_changes() {
    let mut node = sparse();
    let expected = replay(&node, 1);
    write_runs(&mut node, SIZE, u64::MAX);
    assert!(!write_runs(&mut node, SIZE, u64::MAX), "the window has the last revisions");
    compact(&mut node, HistoryPart::Window, 4_500);
    trim(&mut node.state);
    assert!(node.state.feed().has_backlog() && node.state.feed().gap().is_none());

    let mut slow = node.clone();
    slow.state.drop_backlog();
    assert!(!slow.state.feed().has_backlog());
    assert_eq!(slow.state.feed().gap(), Some(4_005.into()..4_499.into()));

    assert!(write_runs(&mut node, SIZE, u64::MAX) && !node.state.feed().has_backlog());
    let node = restart(&node);
    assert_eq!((node.state.missing_history(), node.state.feed().gap()), (None, None));
    assert_eq!((replay(&node, 1), replay(&node, 4_200)), (expected, Ok(Vec::new())));
    assert_eq!(node.state.feed().compactable_by_age(u64::MAX), Some(4_006));
}

#[test]
fn gap_is_filled_wherever_it_starts_and_ends() {
    let mut peer = sparse();
    transact(&mut peer, &["a", "b", "c"].map(|key| Operation::put(key, "v".repeat(200))));
    peer.state.take_revisions(10);
    compact(&mut peer, HistoryPart::Window, 5_012);
    while write_runs(&mut peer, SIZE, u64::MAX) {}
    for (first, record_bytes_max) in [(2, 600), (500, 1 << 20), (2_003, 600), (5_008, 1 << 20)] {
        let mut peer = peer.clone();
        compact(&mut peer, HistoryPart::Feed, first);
        let mut node =
            restore(&snapshot(&Node { state: super::without_runs(&peer), ..peer.clone() }));
        while let Some(gap) = node.state.feed().gap() {
            let gap = gap.start..gap.end.min((gap.start.revision + 700).into());
            let request = peer.state.feed().run_after(gap.start).unwrap().unwrap();
            let run = Run::decode(peer.log.read(&request)).unwrap();
            let (selected, wanted) = run.select(&gap, RunSize { record_bytes_max, ..SIZE });
            let values: Vec<_> = wanted.iter().map(|wanted| peer.log.read(wanted)).collect();
            let sent = run.for_peer(&selected, &values);
            store(&mut node, EncodedRun::received(sent, &gap, SIZE).unwrap());
        }
        assert_eq!(replay(&restart(&node), first - 1), replay(&peer, first - 1));
    }
}

#[test]
fn window_is_fetched_backwards_to_its_first_revision() {
    let (peer, mut pages) = (sparse(), Vec::new());
    let mut node = restore(&state_snapshot(&peer, 0));
    let (mut backfill, mut end) = (Backfill::new(300), ChangePosition::from(5_005));
    while let NextPage::Page(page) = peer.state.history_page(end, 1) {
        let mut bytes = Vec::new();
        page.encode(&mut bytes, |wanted, out| out.extend(peer.log.read(&wanted)));
        for mut batch in backfill.push(&bytes).unwrap() {
            backfill.set_batch_location(node.log.put(&batch.take()));
        }
        node.state.backfill(&mut backfill, usize::MAX).unwrap();
        end = page.start();
        pages.push(bytes);
    }
    assert_eq!((node.state.missing_history(), window(&node)), (None, window(&peer)));

    let oldest = pages.pop().unwrap();
    check("history_page_no_changes.bin", &oldest);
    let mut backfill = Backfill::new(300);
    backfill.push(&oldest).unwrap();
    let mut node = restore(&state_snapshot(&peer, 0));
    assert!(node.state.backfill(&mut backfill, 1).is_err(), "the page skips changes");
}

#[test]
fn limits_count_changes_and_spare_the_revisions_after_the_last_expired_change() {
    let mut node = sparse();
    let floor = |keep| node.state.compactable(&keep);
    assert_eq!(floor(ALL), None);
    assert_eq!(floor(Retention { since_ms: 25_000, ..ALL }), Some(2_003));
    assert_eq!(floor(Retention { since_ms: u64::MAX, ..ALL }), Some(4_006));
    assert_eq!(floor(Retention { changes: 3, ..ALL }), Some(1_003));
    assert_eq!(floor(Retention { value_bytes: 0, ..ALL }), Some(2_004));
    assert_eq!([9, 3, 0].map(|changes| node.state.floor_within(changes)), [1_003, 2_004, 4_006]);
    assert_eq!([9, 2, 0].map(|count| node.state.floor_by_revisions(count)), [0, 2_003, 4_005]);

    execute(&mut node, Command::Compact { revision: 4_006, by_leader: true });
    trim(&mut node.state);
    node.state.take_revisions(1_000);
    let nothing = Retention { since_ms: u64::MAX, changes: 0, value_bytes: 0 };
    assert_eq!((node.state.compactable(&nothing), replay(&node, 4_005)), (None, Ok(Vec::new())));
}
