//! Which changes a node writes to a run, and which runs it accepts from a peer.

use bytes::Bytes;
use protocol::{ChangePosition, Operation};
use state::fuzzing::harness::{Node, put};
use state::{EncodedRun, FEED_LEVEL, HistoryPart, Run, RunSize, Runs, ValueRef};

use super::{SIZE, compact, store, write_runs};
use crate::large_deletes::{apply_in_steps, delete_from, filled};
use crate::shorthands::{execute, node_at, transact};

/// Returns a node that has written `count` large values to one key, and no run.
pub(super) fn overwritten(count: usize) -> Node {
    let mut node = node_at(FEED_LEVEL);
    for number in 0..count {
        execute(&mut node, put("key", &number.to_string().repeat(200)));
    }
    node
}

/// Returns the next batch of `node` as one run.
fn batch(node: &Node, changes_min: u64, changes_max: u64) -> Option<Bytes> {
    let unwritten = node.state.feed().unwritten(changes_min, changes_max)?;
    Some(unwritten.encode(RunSize { changes: 1_000, ..SIZE })[0].bytes().clone())
}

fn batch_end(node: &Node, changes_min: u64, changes_max: u64) -> Option<ChangePosition> {
    batch(node, changes_min, changes_max).map(|bytes| Run::decode(bytes).unwrap().end())
}

/// Returns the run that an [`overwritten`] peer sends for the changes between two positions.
pub(super) fn fetched(start: u64, end: u64) -> EncodedRun {
    let (peer, gap) = (overwritten(6), start.into()..end.into());
    let run = Run::decode(batch(&peer, 1, u64::MAX).unwrap()).unwrap();
    let (selected, wanted) = run.select(&gap, SIZE);
    let values: Vec<_> = wanted.iter().map(|wanted| peer.log.read(wanted)).collect();
    EncodedRun::received(run.for_peer(&selected, &values), &gap, SIZE).unwrap()
}

#[test]
fn short_batch_is_written_only_to_fill_a_hole_or_to_free_memory() {
    let mut node = overwritten(6);
    assert_eq!(batch_end(&node, 7, 100), None);
    let mut compacted = node.clone();
    compact(&mut compacted, HistoryPart::Window, 3);
    assert_eq!(batch_end(&compacted, 7, 100), Some(7.into()));
    store(&mut node, fetched(3, 5));
    assert_eq!(batch_end(&node, 7, 100), Some(3.into()));
}

#[test]
fn batch_splits_only_its_first_revision() {
    let mut node = overwritten(1);
    transact(&mut node, &["a", "b", "c"].map(|key| Operation::put(key, "")));
    assert_eq!(batch_end(&node, 1, 2), Some(2.into()));
    write_runs(&mut node, SIZE, 2);
    assert_eq!(batch_end(&node, 1, 2), Some(ChangePosition { revision: 2, changes: 2 }));
}

#[test]
fn batch_ends_before_the_deletes_of_unpurged_keys() {
    let mut node = filled(Some(FEED_LEVEL), 100);
    apply_in_steps(&mut node, delete_from("000"), |_| {});
    assert_eq!((node.state.unpurged(), batch_end(&node, 1, 1_000)), (100, Some(101.into())));
    node.state.purge(u64::MAX);
    assert_eq!(batch_end(&node, 1, 1_000), Some(102.into()));
}

#[test]
fn fetched_run_shares_only_the_current_version_and_nothing_during_a_repair() {
    let shared = |node: &Node| {
        let run = node.state.feed().share_current_values(fetched(1, 7));
        let run = Run::decode(run.bytes().clone()).unwrap();
        let changes = run.changes_after(run.start());
        let located = changes.filter(|it| matches!(it.after.unwrap().value, ValueRef::At(_)));
        located.map(|change| change.revision).collect::<Vec<_>>()
    };
    let mut node = overwritten(6);
    assert_eq!(shared(&node), [7]);
    write_runs(&mut node, SIZE, u64::MAX);
    let (corrupt, _) = node.state.feed().runs().requests().last().unwrap();
    node.state.runs_mut().distrust(&corrupt);
    assert!(shared(&node).is_empty());
}

#[test]
fn received_run_is_cut_to_fit_the_log() {
    let (whole, size) = (fetched(1, 7), RunSize { record_bytes_max: 1_000, ..SIZE });
    let cut = EncodedRun::received(whole.bytes().clone(), &(1.into()..7.into()), size).unwrap();
    assert!(Runs::batch_bytes(&whole) > 1_000 && Runs::batch_bytes(&cut) <= 1_000);
}

#[test]
fn received_run_must_start_its_gap_end_within_it_and_have_no_previous_items() {
    let is_accepted = |bytes: &Bytes, start: u64, end: u64| {
        EncodedRun::received(bytes.clone(), &(start.into()..end.into()), SIZE).is_ok()
    };
    let run = fetched(3, 5).bytes().clone();
    let gaps = [(3, 6), (2, 5), (4, 5), (3, 4)];
    assert_eq!(gaps.map(|(start, end)| is_accepted(&run, start, end)), [true, false, false, false]);
    assert!(!is_accepted(&[&run[..], &[0, 0]].concat().into(), 3, 5));
}

#[test]
fn run_with_an_unknown_format_or_wrong_positions_is_rejected() {
    // The offsets of the version, of the last revision, and of the first change's flags.
    let (version, end, flags) = (0, 3, 6);
    let cases: [(&[(usize, u8)], &str); 4] = [
        (&[(version, 2)], "unknown version"),
        (&[(flags, 1 << 6)], "unknown flags"),
        (&[(end, 1)], "do not match its positions"),
        // The first change skips a revision.
        (&[(end, 1), (flags, 1 << 4)], "do not match its positions"),
    ];
    for (additions, reason) in cases {
        let mut bytes = fetched(3, 5).bytes().to_vec();
        for (at, added) in additions {
            bytes[*at] += added;
        }
        let error = Run::decode(bytes.into()).unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
}
