//! Runs random histories against the reference model and through snapshots.

use std::collections::BTreeMap;

use state::fuzzing::generator::{Clients, Spread};
use state::fuzzing::harness::{Node, checkpoint, entry, expand, restore};
use state::fuzzing::trial::Trial;
use state::{Applied, RESOLVED, Restorer, ViewProgress};

const SMALL: Spread = Spread { keys: 12, sessions: 6, locks: 3, tokens: 12 };
const WIDE: Spread = Spread { keys: 700, sessions: 90, locks: 40, tokens: 200 };

/// Returns the hash of the state that a checkpoint contains.
fn restored_hash(checkpoint: &[u8]) -> u128 {
    let mut restorer = Restorer::new();
    restorer.push(checkpoint).unwrap();
    restorer.finish().unwrap().hash()
}

/// Counts each kind of outcome, so that a test fails if its histories miss one.
type OutcomeCounts = BTreeMap<(bool, String), usize>;

fn count(counts: &mut OutcomeCounts, applied: &[Applied]) {
    for applied in applied {
        let name = format!("{:?}", applied.outcome);
        let name = name.split(' ').next().unwrap_or_default().to_owned();
        *counts.entry((applied.position == RESOLVED, name)).or_default() += 1;
    }
}

/// Prints the seed if a history fails.
struct Seed(u64);

impl Drop for Seed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("seed {}", self.0);
        }
    }
}

fn check(seed: u64, spread: Spread, entries: usize, counts: &mut OutcomeCounts) {
    let _seed = Seed(seed);
    let mut trial = Trial::new(Clients::new(seed, spread));
    for _ in 0..entries {
        count(counts, &trial.step());
    }
    *counts.entry((false, "Unpurged".to_owned())).or_default() += trial.unpurged_entries;
    trial.finish();
}

#[test]
fn random_histories_give_the_models_outcomes_and_survive_snapshots() {
    let mut counts = OutcomeCounts::new();
    for seed in 0..380 {
        check(seed, SMALL, 80, &mut counts);
    }
    let resolved = ["Granted", "NotAcquired", "SessionEnded"].map(|name| (true, name));
    let own = [
        "AlreadyHidden",
        "Appended",
        "Cancelled",
        "Compacted",
        "CompareAndSet",
        "Deleted",
        "Granted",
        "Imported",
        "JumpedAhead",
        "MetadataSet",
        "Lease(Ended",
        "Lease(Exists)",
        "Lease(Granted",
        "Lease(NotFound)",
        "Lease(Renewed",
        "NotAcquired",
        "NotEmpty",
        "NotHolder",
        "PlaceKept",
        "Put",
        "Queued",
        "Released",
        "Revoked",
        "SequenceReused",
        "SequenceStale",
        "SequenceTooFar",
        "SessionClosed",
        "SessionOpened",
        "SessionUnknown",
        "Transaction",
        "TransactionUndone",
        "Unpurged",
    ];
    for (is_late, name) in own.map(|name| (false, name)).into_iter().chain(resolved) {
        let times = counts.get(&(is_late, name.to_owned())).copied().unwrap_or_default();
        assert!(times >= 50, "{name} (late: {is_late}) was seen {times} times: {counts:?}");
    }
}

/// A long run of the model test, with snapshots, restarts and compactions at random points.
#[test]
#[ignore = "takes minutes; the soak runs it"]
fn a_million_steps_give_the_models_outcomes() {
    let mut steps = 0;
    for seed in 1_000.. {
        let mut counts = OutcomeCounts::new();
        check(seed, if seed % 4 == 0 { WIDE } else { SMALL }, 400, &mut counts);
        steps += counts.values().sum::<usize>();
        if steps >= 1_000_000 {
            return;
        }
    }
}

#[test]
fn wide_histories_give_the_models_outcomes_and_survive_snapshots() {
    for seed in 0..3 {
        check(seed, WIDE, 500, &mut OutcomeCounts::new());
    }
}

#[test]
fn view_is_unaffected_by_concurrent_commands() {
    for seed in 0..4 {
        let mut clients = Clients::new(seed, WIDE);
        let mut node = Node::new();
        for _ in 0..400 {
            node.apply(&clients.entry(6));
        }
        let expected = checkpoint(&node.state);
        node.state.view_begin();
        let mut streamed = Vec::new();
        let (mut applied, mut released) = (0, 0);
        let mut progress = ViewProgress::More;
        while applied < 10_000 || progress == ViewProgress::More {
            clients.observe(&node.state);
            let commands = clients.entry(40);
            applied += commands.len();
            let mut out = Vec::new();
            let index = node.state.applied_index() + 1;
            node.apply_payload(index, &entry(index, &commands), &mut out).unwrap();
            let bytes_max = 1 + clients.random.below_usize(expected.len() / 150);
            let before = streamed.len();
            progress = node.state.view_next(bytes_max, &mut streamed);
            assert!(streamed.len() - before <= bytes_max);
            released += usize::from(node.state.view_release_streamed().is_some());
        }
        assert!(streamed == expected, "seed {seed}");
        assert_eq!(released, 1, "seed {seed}");
        node.state.view_end();
        assert_eq!(node.state.hash(), node.state.recompute_hash());
        let streamed = expand(&streamed, &node.log, 1_000);
        assert_eq!(restore(&streamed).state.hash(), restored_hash(&expected));
        assert_ne!(checkpoint(&node.state), expected);
    }
}
