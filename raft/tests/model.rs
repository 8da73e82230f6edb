//! Random histories of one to five nodes, with every invariant checked at every step.
//!
//! `RAFT_SEEDS=100000 cargo test -p holdfast-raft model` runs more seeds. `RAFT_SEED=17 cargo test
//! -p holdfast-raft model replayed` runs one seed, and `RAFT_TRACE=1` prints its steps.

use raft::simulated::model::{Counts, run};

/// Prints the command that replays the seed if the test panics.
struct Replay(u64);

impl Drop for Replay {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("replay: RAFT_SEED={} cargo test -p holdfast-raft model replayed", self.0);
        }
    }
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|value| value.parse().ok())
}

fn run_seeds(first: u64, count: u64) -> Counts {
    let mut counts = Counts::default();
    for seed in first..first + count {
        let _replay = Replay(seed);
        counts += run(seed, |_| {}).1;
    }
    counts
}

#[test]
fn invariants_hold_and_the_cluster_recovers_whatever_happens() {
    let seeds = number("RAFT_SEEDS").unwrap_or(500);
    let counts = run_seeds(0, seeds);
    eprintln!("{seeds} seeds: {counts:?}");
    // Check the coverage: a run that exercised too little proves nothing.
    assert!(counts.committed > 10 * seeds);
    assert!(counts.leaders > 2 * seeds);
    assert!(counts.crashes > seeds);
    for (what, count) in [
        ("truncations", counts.truncations),
        ("lost leaderships", counts.lost),
        ("installs", counts.installs),
        ("loads", counts.loads),
        ("reads", counts.reads),
        ("failed reads", counts.reads_failed),
        ("torn writes", counts.torn),
        ("stalled disks", counts.stalls),
        ("membership changes", counts.changes),
        ("transfers", counts.transfers),
        ("repairs", counts.repairs),
        ("recoveries", counts.recoveries),
        ("discards", counts.discards),
    ] {
        assert!(count > seeds / 20, "only {count} {what}");
    }
}

/// Replays the corpus of the `raft_step` fuzz target on a stable compiler.
#[test]
fn corpus_breaks_no_invariant() {
    let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/../fuzz/corpus/raft_step");
    let mut count = 0;
    for input in std::fs::read_dir(corpus).expect("the corpus is in the repository") {
        raft::simulated::model::raft_step(&std::fs::read(input.unwrap().path()).unwrap());
        count += 1;
    }
    assert!(count >= 20);
}

#[test]
fn equal_seeds_make_equal_histories() {
    for seed in 0..20 {
        assert_eq!(run(seed, |_| {}).0, run(seed, |_| {}).0);
    }
    assert_ne!(run(1, |_| {}).0, run(2, |_| {}).0);
}

#[test]
fn replayed_seed_holds() {
    if let Some(seed) = number("RAFT_SEED") {
        run_seeds(seed, 1);
    }
}
