//! The feed: runs, the checkpoints that refer to them, and the two floors of the history.

use bytes::Bytes;
use protocol::{ChangePosition, Lifetime, Operation};
use state::fuzzing::harness::*;
use state::fuzzing::trial::reopen;
use state::{
    ChangeRef, Command, CopiedValue, EncodedRun, FEED_LEVEL, HistoryPart, ItemRef, Origin,
    RevisionError, Run, RunSize, Runs, ValueRef, WindowThread,
};

use crate::golden::{check, history_commands, lease_commands};
use crate::shorthands::{execute, node_at, transact};

mod directory;
mod runs;
mod unchanged;

const SIZE: RunSize = RunSize { changes: 2, record_bytes_max: 1 << 20 };

/// A change with its time and values, which compares equal on all nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Seen {
    revision: u64,
    ms: u64,
    key: Vec<u8>,
    after: Option<(Bytes, String)>,
    before: Option<(Bytes, String)>,
}

fn seen(node: &Node, change: ChangeRef<'_>, ms: u64) -> Seen {
    let key = change.key.to_vec();
    let item = |item: ItemRef<'_>| {
        let fields = ItemRef { value: ValueRef::Inline(&[]), ..item };
        (node.value_in(&key, &item), format!("{fields:?}"))
    };
    let (after, before) = (change.after.map(item), change.before.map(item));
    Seen { revision: change.revision, ms, key, after, before }
}

fn window_after(node: &Node, revision: u64) -> Vec<Seen> {
    let changes = node.state.changes_after(revision.into()).unwrap();
    changes.map(|it| seen(node, it, node.state.revision_meta(it.revision).ms)).collect()
}

fn window(node: &Node) -> Vec<Seen> {
    window_after(node, node.state.feed().window_from().max(2) - 1)
}

/// Returns the changes after `revision` as a watch without previous values reads them.
fn replay(node: &Node, revision: u64) -> Result<Vec<Seen>, RevisionError> {
    let (mut at, mut all) = (ChangePosition::from(revision), Vec::new());
    while let Some(request) = node.state.feed().run_after(at)? {
        let run = Run::decode(node.log.read(&request)).unwrap();
        all.extend(run.changes_after(at).map(|it| seen(node, it, run.meta(it.revision).ms)));
        at = run.end();
    }
    let rest = window_after(node, at.revision).into_iter().skip(at.changes.try_into().unwrap());
    all.extend(rest.map(|change| Seen { before: None, ..change }));
    Ok(all)
}

fn store(node: &mut Node, run: EncodedRun) {
    let (mut batch, offset) = Runs::batch_of(&run);
    let location = node.log.put(&batch.take()).plus(offset);
    node.state.runs_mut().insert(run, location);
}

/// Writes up to `changes_max` changes to runs, and returns whether there were any.
fn write_runs(node: &mut Node, size: RunSize, changes_max: u64) -> bool {
    let unwritten = node.state.feed().unwritten(1, changes_max);
    let runs = unwritten.iter().flat_map(|unwritten| unwritten.encode(size));
    runs.map(|run| store(node, run)).count() > 0
}

fn compact(node: &mut Node, part: HistoryPart, revision: u64) {
    execute(node, Command::CompactPart { part, revision });
}

const THREADS: [WindowThread; 2] = [WindowThread::Caller, WindowThread::Separate];

fn restart(node: &Node) -> Node {
    let [first, second] = THREADS.map(|thread| {
        let mut node = reopen(node);
        let restored = state::restore_window(&mut node.state, thread, |runs, sink| {
            runs.iter().try_for_each(|run| sink(Some(node.log.read(run))))
        });
        restored.unwrap();
        node
    });
    assert_eq!(checkpoint(&first.state), checkpoint(&second.state));
    if first.state.missing_history().is_none() {
        assert_eq!(window(&first), window(&second));
    }
    second
}

/// Returns a node with `count` revisions, all of which are in runs.
fn written(count: usize) -> Node {
    let mut node = node_at(FEED_LEVEL);
    for number in 0..count {
        execute(&mut node, put(&format!("key-{}", number % 3), &"v".repeat(number * 10)));
    }
    write_runs(&mut node, SIZE, u64::MAX);
    node
}

/// Returns a node with a feed, a window in runs and a tail, and a run with every kind of entry.
pub(crate) fn node_with_runs() -> (Node, Bytes) {
    let (mut node, large) = (node_at(FEED_LEVEL), "large".repeat(20));
    node.apply(&history_commands());
    node.apply(&lease_commands());
    let put_for = |key, value| Operation::put_for(Lifetime::Millis(60_000), key, value);
    transact(&mut node, &[put_for("ttl/a", "1".to_owned()), put_for("ttl/b", large.clone())]);
    for command in [put("ttl/a", "2"), delete("ttl/b"), put("ttl/b", &large)] {
        node.apply_at(node.state.time_ms() + 60, &[(Origin::NONE, command)]);
    }
    let unwritten = node.state.feed().unwritten(1, u64::MAX).unwrap();
    let run = unwritten.encode(RunSize { changes: 100, ..SIZE }).remove(0);
    let bytes = run.bytes().clone();
    store(&mut node, run);
    let revision = node.state.revision() - 1;
    compact(&mut node, HistoryPart::Window, revision);
    execute(&mut node, put("ttl/b", "tail"));
    (node, bytes)
}

#[test]
fn run_entry_checkpoint_and_snapshot_keep_their_bytes() {
    let (node, run) = node_with_runs();
    check("run.bin", &run);
    check("checkpoint_runs.bin", &checkpoint(&node.state));
    check("snapshot_feed.bin", &snapshot(&node));
    let commands = [HistoryPart::Window, HistoryPart::Feed]
        .map(|part| (Origin::NONE, Command::CompactPart { part, revision: 7 }));
    check("entry_compact_part.bin", &entry(1_700_000_000_001, &commands));
    assert_eq!(restore(&snapshot(&node)).state.hash(), node.state.hash());
    assert_eq!(window(&restart(&node)), window(&node));
}

#[test]
fn checkpoint_does_not_grow_with_the_changes_that_runs_hold() {
    let mut node = node_at(FEED_LEVEL);
    for number in 0..2_000 {
        execute(&mut node, put(&format!("key-{}", number % 3), "value"));
    }
    let whole = checkpoint(&node.state).len();
    write_runs(&mut node, RunSize { changes: 1_000, ..SIZE }, u64::MAX);
    let referring = checkpoint(&node.state).len();
    assert!(whole > 20_000 && referring < 600, "{whole} and {referring} bytes");
}

/// Applies random writes, compactions, relocations and restarts. Runs lag by a random amount, and
/// end within revisions. Half of the seeds have revisions without changes.
#[test]
fn feed_and_window_match_the_applied_changes_across_restarts() {
    for seed in 1..=80_u64 {
        let mut state = seed;
        let mut below = move |bound: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) % bound
        };
        let (mut node, mut applied) = (node_at(FEED_LEVEL), Vec::new());
        for step in 0..150 {
            if seed > 40 && below(3) == 0 {
                node.state.take_revisions(1 + below(9));
            }
            let (revision, key) = (node.state.revision(), format!("key-{}", below(12)));
            let value = format!("{step}").repeat([1, 70][usize::from(below(2) == 0)]);
            match below(12) {
                0..4 => _ = execute(&mut node, put(&key, &value)),
                4 => _ = execute(&mut node, delete(&key)),
                5 => {
                    let keys = (0..=below(20)).map(|number| format!("key-{}", number % 12));
                    let puts: Vec<_> = keys.map(|key| Operation::put(key, value.clone())).collect();
                    transact(&mut node, &puts);
                }
                6 => {
                    _ = execute(&mut node, Command::DeleteRange { start: bytes(&key), end: None });
                }
                7 if seed % 2 == 0 => {
                    // The state changes between the read of the values and their move.
                    let copies = copy_sparse_values(&mut node, 1 + below(40));
                    match below(3) {
                        0 => relocate(&mut node, &key),
                        1 => _ = execute(&mut node, put(&key, &value)),
                        _ => {}
                    }
                    let before = window(&node);
                    node.state.use_copies(&copies);
                    assert_eq!(window(&node), before, "seed {seed}, step {step}");
                    write_runs(&mut node, SIZE, 1 + below(40));
                }
                7 => _ = write_runs(&mut node, SIZE, 1 + below(40)),
                8 => {
                    compact(
                        &mut node,
                        HistoryPart::Window,
                        (revision + 1).saturating_sub(below(9)),
                    );
                }
                9 => compact(&mut node, HistoryPart::Feed, revision.saturating_sub(below(60))),
                10 => relocate(&mut node, &key),
                _ => {
                    node.state.purge(u64::MAX);
                    while node.state.feed().has_backlog() {
                        assert!(write_runs(&mut node, SIZE, 3));
                        node.state.trim(2);
                    }
                    let restarted = restart(&node);
                    assert_eq!(window(&restarted), window(&node), "seed {seed}, step {step}");
                    node.state.trim(u64::MAX);
                    assert_eq!(restarted.state.view().slots(), node.state.view().slots());
                    // Both nodes must give the next change the same time.
                    let [ours, theirs] = [&node, &restarted].map(|node| {
                        let mut node = node.clone();
                        execute(&mut node, put("next", ""));
                        snapshot(&Node { state: without_runs(&node), ..node })
                    });
                    assert!(ours == theirs, "seed {seed}, step {step}");
                    node = restarted;
                    let first = node.state.feed().first_revision().max(2);
                    let expected = applied.iter().filter(|it: &&Seen| it.revision >= first);
                    assert_eq!(
                        replay(&node, first - 1),
                        Ok(expected.cloned().collect()),
                        "seed {seed}"
                    );
                }
            }
            let new = window_after(&node, revision).into_iter();
            applied.extend(new.map(|change| Seen { before: None, ..change }));
            node.state.trim(below(4));
            node.state.trim_runs(2);
        }
    }
}

fn without_runs(node: &Node) -> state::State {
    let mut state = node.state.clone();
    state.discard_runs();
    state
}

/// Copies the values of up to `changes_max` unwritten changes, as if all slots were sparse.
fn copy_sparse_values(node: &mut Node, changes_max: u64) -> Vec<CopiedValue> {
    let feed = node.state.feed();
    let sparse = feed.unwritten(1, changes_max).and_then(|it| feed.sparse_values(&it, |_| 1 << 30));
    let copy = |from: engine::ValueRequest| {
        let to = node.log.put(&[&from.key[..], &node.log.read(&from)].concat().into());
        CopiedValue { from, to }
    };
    sparse.into_iter().flat_map(|sparse| sparse.values).map(copy).collect()
}

#[test]
fn values_are_copied_only_from_sparse_slots_and_only_ahead_of_all_runs() {
    let mut node = runs::overwritten(6);
    let sparse = |node: &Node, filled_bytes| {
        let feed = node.state.feed();
        let sparse = feed.sparse_values(&feed.unwritten(1, 100).unwrap(), |_| filled_bytes);
        sparse.map(|sparse| sparse.values.len())
    };
    assert_eq!([800, 1_000].map(|bytes| sparse(&node, bytes)), [None, Some(6)]);
    let mut with_later_run = node.clone();
    store(&mut with_later_run, runs::fetched(3, 5));
    assert_eq!(sparse(&with_later_run, 1_000), None);

    let copies = copy_sparse_values(&mut node, 100);
    node.state.use_copies(&copies);
    let slots = copies.iter().map(|copy| copy.to.slot());
    assert_eq!(node.state.view().slots(), slots.collect::<Vec<_>>());
}

/// Moves a key's value, as the garbage collector does.
fn relocate(node: &mut Node, key: &str) {
    let key = key.as_bytes();
    let Some(from) = node.state.get(key).and_then(|item| item.value_request(key)) else { return };
    let to = node.log.put(&[key, &node.log.read(&from)].concat().into());
    node.state.relocate(key, from.location, to, from.checksum);
}

#[test]
fn change_that_left_the_window_stays_in_memory_until_a_run_holds_it() {
    let mut node = written(4);
    execute(&mut node, put("late", "1"));
    compact(&mut node, HistoryPart::Window, 7);
    node.state.trim(u64::MAX);
    assert!(node.state.untrimmed() == 1 && node.state.feed().has_backlog());
    assert_eq!(replay(&node, 1), Err(RevisionError::Missing { revision: 6 }));
    assert!(node.state.feed().lacks(6) && node.state.feed().gap().is_none());
    write_runs(&mut node, SIZE, 1);
    node.state.trim(u64::MAX);
    assert_eq!((node.state.untrimmed(), replay(&node, 1).unwrap().len()), (0, 5));
}

#[test]
fn errors_name_both_floors_and_an_ordinary_compaction_raises_both() {
    let mut node = written(10);
    compact(&mut node, HistoryPart::Feed, 4);
    compact(&mut node, HistoryPart::Window, 8);
    let error = RevisionError::BeforeWindow { revision: 3, oldest: 8, watch_from: 4 };
    assert_eq!((node.state.readable(3), replay(&node, 2)), (Err(error), Err(error)));
    assert_eq!([false, true].map(|previous| node.state.oldest_visible_change(previous)), [4, 8]);
    execute(&mut node, Command::Compact { revision: 9, by_leader: false });
    assert_eq!(replay(&node, 7), Err(RevisionError::Compacted { revision: 8, oldest: 9 }));
    compact(&mut node, HistoryPart::Window, 12);
    execute(&mut node, Command::Compact { revision: 12, by_leader: true });
    node.state.trim_runs(usize::MAX);
    assert!(node.state.feed().runs().is_empty() && node.state.feed().runs().slots().count() == 0);
}

#[test]
fn state_hash_covers_the_floor_of_the_feed() {
    let hash = |revision| {
        let mut node = written(10);
        compact(&mut node, HistoryPart::Feed, revision);
        node.state.hash()
    };
    assert_ne!(hash(4), hash(5));
}

#[test]
fn corrupt_run_at_startup_leaves_a_valid_state_without_the_window() {
    let node = written(40);
    // The reader finds an unreadable run, whereas only the builder finds a repeated one.
    for (thread, is_repeated) in THREADS.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let mut restarted = reopen(&node);
        let restored = state::restore_window(&mut restarted.state, thread, |runs, sink| {
            sink(is_repeated.then(|| node.log.read(&runs[0])))?;
            runs.iter().try_for_each(|run| sink(Some(node.log.read(run))))
        });
        let reason = if is_repeated { "out of order" } else { "unreadable" };
        assert!(restored.unwrap_err().to_string().contains(reason), "{restored:?}");
        assert_eq!(restarted.state.hash(), node.state.hash());
        assert_eq!(restarted.state.readable(2), Err(RevisionError::Missing { revision: 2 }));
        // The next checkpoint lacks the slots of the previous values, so the runs must stay unused.
        let mut again = reopen(&restarted);
        state::restore_window(&mut again.state, thread, |_, _| unreachable!("distrusted")).unwrap();
        assert!(again.state.missing_history().is_some());
    }
}

#[test]
fn checkpoint_without_history_fits_its_bound_and_no_run_rebuilds_a_later_window() {
    let mut node = written(10);
    for number in 0..50 {
        execute(&mut node, put("tail", &"t".repeat(number)));
    }
    let (mut view, mut bytes) = (node.state.view_without_history(), Vec::new());
    while view.next(1 << 20, &mut bytes) == state::ViewProgress::More {}
    assert!(bytes.len() as u64 <= node.state.smallest_view_bytes());
    assert!(bytes.len() < checkpoint(&node.state).len());

    let mut reader = state::Restorer::new();
    reader.push(&bytes).unwrap();
    let mut restored = Node::of(reader.finish().unwrap(), node.log.clone());
    assert_eq!(restored.state.hash(), node.state.hash());
    assert_eq!(restored.state.missing_history().unwrap().end, node.state.revision() + 1);
    let slots: Vec<u32> = restored.state.feed().runs().slots().collect();
    assert!(!slots.is_empty(), "the runs still serve watches");
    assert!(!slots.iter().any(|slot| restored.state.runs_mut().distrust_slot(*slot)));
}

#[test]
fn distrusted_run_in_the_window_is_written_again() {
    let mut node = written(10);
    let slot = node.state.feed().runs().slots().max().unwrap();
    assert!(node.state.runs_mut().distrust_slot(slot));
    assert_eq!(window(&restart(&node)), window(&node));
    assert!(write_runs(&mut node, SIZE, u64::MAX));
    assert!(!node.state.feed().runs().slots().any(|kept| kept == slot));
    assert_eq!(window(&restart(&node)), window(&node));
}

#[test]
fn gap_is_filled_with_the_runs_of_a_peer() {
    let mut peer = written(20);
    compact(&mut peer, HistoryPart::Window, 22);
    let mut node = restore(&snapshot(&peer));
    assert_eq!(replay(&node, 1), Err(RevisionError::Missing { revision: 2 }));
    while let Some(gap) = node.state.feed().gap() {
        let request = peer.state.feed().run_after(gap.start).unwrap().unwrap();
        let run = Run::decode(peer.log.read(&request)).unwrap();
        let (selected, wanted) = run.select(&gap, RunSize { record_bytes_max: 1_400, ..SIZE });
        let values: Vec<_> = wanted.iter().map(|wanted| peer.log.read(wanted)).collect();
        let sent = run.for_peer(&selected, &values);
        let mut flipped = sent.to_vec();
        *flipped.last_mut().unwrap() ^= 1;
        assert!(EncodedRun::received(flipped.into(), &gap, SIZE).is_err());
        assert!(EncodedRun::received(sent.clone(), &(selected.end..gap.end), SIZE).is_err());
        store(
            &mut node,
            EncodedRun::received(sent, &gap, RunSize { record_bytes_max: 900, ..SIZE }).unwrap(),
        );
    }
    assert_eq!(replay(&restart(&node), 1), replay(&peer, 1));
}

#[test]
fn consecutive_runs_for_a_peer_are_joined_if_they_fit() {
    let mut peer = written(20);
    transact(&mut peer, &["a", "b", "c"].map(|key| Operation::put(key, "v".repeat(200))));
    write_runs(&mut peer, SIZE, u64::MAX);
    compact(&mut peer, HistoryPart::Window, 23);
    let mut node = restore(&snapshot(&peer));
    let gap = node.state.feed().gap().unwrap();
    let (mut rest, mut parts) = (gap.clone(), Vec::new());
    // This limit also splits the transaction.
    let small = RunSize { record_bytes_max: 600, ..SIZE };
    while !rest.is_empty() {
        let request = peer.state.feed().run_after(rest.start).unwrap().unwrap();
        let run = Run::decode(peer.log.read(&request)).unwrap();
        let (selected, wanted) = run.select(&rest, small);
        let values: Vec<_> = wanted.iter().map(|wanted| peer.log.read(wanted)).collect();
        parts.push(run.for_peer(&selected, &values));
        rest.start = selected.end;
    }
    let join = |parts: &[Bytes], size| {
        parts[1..].iter().try_fold(parts[0].clone(), |all, next| Run::join(&all, next, size))
    };
    let medium = RunSize { record_bytes_max: 2_400, ..SIZE };
    assert!(join(&parts[..2], medium).is_some() && join(&parts, medium).is_none());
    assert_eq!(Run::join(&parts[0], &parts[2], SIZE), None);
    let joined = join(&parts, SIZE);
    store(&mut node, EncodedRun::received(joined.unwrap(), &gap, SIZE).unwrap());
    assert_eq!(replay(&restart(&node), 1), replay(&peer, 1));
}

/// Regression: the limits of a run counted its earlier revisions, so they split small transactions.
#[test]
fn transaction_below_the_limits_of_a_watch_stays_in_one_run() {
    let mut node = node_at(FEED_LEVEL);
    execute(&mut node, put("first", "1"));
    let puts = (0..8).map(|number| Operation::put(format!("key-{number}"), "v".repeat(100_000)));
    transact(&mut node, &puts.collect::<Vec<_>>());
    write_runs(&mut node, SIZE, u64::MAX);
    compact(&mut node, HistoryPart::Window, 4);
    let request = node.state.feed().run_after(1.into()).unwrap().unwrap();
    let (run, all) = (Run::decode(node.log.read(&request)).unwrap(), 1.into()..3.into());
    assert_eq!((run.end(), run.select(&all, SIZE).0), (all.end, all));
}
