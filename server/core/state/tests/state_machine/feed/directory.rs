//! The directory of runs: which runs it accepts, and which slots it keeps.

use std::collections::BTreeSet;

use engine::ValueRequest;
use state::fuzzing::backfill::state_snapshot;
use state::fuzzing::harness::{Node, checkpoint, put, restore};
use state::{HistoryPart, Restorer, Run};

use super::runs::{fetched, overwritten};
use super::{SIZE, compact, restart, store, write_runs};
use crate::shorthands::execute;

/// Returns a node whose runs end at the revisions 3, 5 and 7.
fn with_three_runs() -> Node {
    let mut node = overwritten(6);
    write_runs(&mut node, SIZE, u64::MAX);
    node
}

fn requests(node: &Node) -> Vec<ValueRequest> {
    node.state.feed().runs().requests().map(|(request, _)| request).collect()
}

fn slots(node: &Node) -> BTreeSet<u32> {
    node.state.feed().runs().slots().collect()
}

/// Returns the start and the end of each run, and whether it is trusted.
fn listed(node: &Node) -> Vec<(u64, u64, bool)> {
    let runs = node.state.feed().runs().requests().map(|(request, is_trusted)| {
        let run = Run::decode(node.log.read(&request)).unwrap();
        (run.start().revision, run.end().revision, is_trusted)
    });
    runs.collect()
}

#[test]
fn run_keeps_its_slots_exactly_as_long_as_its_last_change_needs_them() {
    let floors = (2..=8).flat_map(|feed| (2..=8).map(move |window| (feed, window)));
    for ((feed, window), is_trusted) in floors.flat_map(|it| [(it, true), (it, false)]) {
        let (mut node, mut expected) = (with_three_runs(), BTreeSet::new());
        for request in requests(&node) {
            let run = Run::decode(node.log.read(&request)).unwrap();
            if run.end().revision >= feed {
                let (_, values) = run.select(&(run.start()..run.end()), SIZE);
                expected.extend(values.iter().map(|value| value.location.slot()));
            }
            if run.end().revision >= if is_trusted { feed.min(window) } else { feed } {
                expected.insert(request.location.slot());
            }
            assert!(is_trusted || node.state.runs_mut().distrust(&request));
        }
        compact(&mut node, HistoryPart::Feed, feed);
        compact(&mut node, HistoryPart::Window, window);
        node.state.trim_runs(usize::MAX);
        assert_eq!(slots(&node), expected, "feed {feed}, window {window}, trusted: {is_trusted}");
    }
}

#[test]
fn rewritten_run_below_the_feed_releases_its_values_too() {
    let mut node = with_three_runs();
    compact(&mut node, HistoryPart::Feed, 8);
    node.state.trim_runs(usize::MAX);
    let middle = requests(&node).remove(1);
    node.state.runs_mut().distrust(&middle);
    assert!(write_runs(&mut node, SIZE, u64::MAX));
    node.state.trim_runs(usize::MAX);
    assert_eq!(slots(&node), requests(&node).iter().map(|run| run.location.slot()).collect());
}

#[test]
fn run_that_overlaps_a_trusted_one_is_ignored() {
    let mut node = overwritten(6);
    for (start, end) in [(3, 5), (2, 4), (4, 6), (3, 5), (2, 6)] {
        store(&mut node, fetched(start, end));
        assert_eq!(listed(&node), [(3, 5, true)]);
    }
}

#[test]
fn distrusted_run_stays_until_all_of_it_is_replaced() {
    for [first, second] in [[3, 4], [4, 3]] {
        let mut node = with_three_runs();
        let corrupt = requests(&node).remove(1);
        assert!(node.state.runs_mut().distrust(&corrupt));
        assert_eq!(slots(&restart(&node)), slots(&node));
        store(&mut node, fetched(first, first + 1));
        assert!(listed(&node).contains(&(3, 5, false)));
        store(&mut node, fetched(second, second + 1));
        // A late read error concerns the old run, although a new one has the same end.
        assert!(!node.state.runs_mut().distrust(&corrupt));
        assert_eq!(listed(&node), [(1, 3, true), (3, 4, true), (4, 5, true), (5, 7, true)]);
    }
}

#[test]
fn gap_before_a_run_is_missing() {
    let mut node = overwritten(6);
    compact(&mut node, HistoryPart::Window, 8);
    node.state.discard_runs();
    assert!(!node.state.feed().has_backlog(), "discarded changes wait for no run");
    store(&mut node, fetched(3, 5));
    let lacking = (2..=7).filter(|revision| node.state.feed().lacks(*revision));
    assert_eq!(lacking.collect::<Vec<_>>(), [2, 3, 6, 7]);
}

#[test]
fn size_limit_is_met_if_the_excess_only_awaits_trimming() {
    let mut node = with_three_runs();
    compact(&mut node, HistoryPart::Feed, 4);
    // Each run keeps three slots.
    let targets = [6, 5].map(|max| node.state.feed().compactable_by_size(max, |_| 1));
    assert_eq!(targets, [None, Some(6)]);
}

#[test]
fn snapshot_adopts_only_earlier_runs_and_distrusts_those_in_its_window() {
    let own = with_three_runs();
    let adopted = |peer: &Node| {
        let mut state = restore(&state_snapshot(peer, 0)).state;
        state.adopt_runs(own.state.feed().runs().clone());
        listed(&Node::of(state, own.log.clone()))
    };
    assert_eq!(adopted(&overwritten(5)), []);
    let mut peer = own.clone();
    compact(&mut peer, HistoryPart::Window, 5);
    assert_eq!(adopted(&peer), [(1, 3, true), (3, 5, false), (5, 7, false)]);
}

#[test]
fn incomplete_window_is_neither_written_to_runs_nor_left_to_them() {
    let mut node = restore(&state_snapshot(&overwritten(6), 0));
    execute(&mut node, put("later", ""));
    assert!(node.state.feed().unwritten(1, u64::MAX).is_none());
    store(&mut node, fetched(1, 3));
    assert_eq!(restart(&node).state.missing_history(), node.state.missing_history());
}

#[test]
fn checkpoint_with_an_impossible_run_is_rejected() {
    let valid = checkpoint(&with_three_runs().state);
    let positions = |start: u64, end: u64| [start, 0, end, 0].map(u64::to_le_bytes).concat();
    let at = valid.windows(32).rposition(|bytes| bytes == positions(5, 7)).unwrap();
    for (start, end, reason) in [(7, 7, "positions"), (5, 8, "positions"), (4, 7, "overlaps")] {
        let mut invalid = valid.clone();
        invalid[at..at + 32].copy_from_slice(&positions(start, end));
        let error = Restorer::new().push(&invalid).unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
}
