//! Replays the committed corpora of the state machine's fuzz targets on the stable compiler.
//!
//! `HOLDFAST_REWRITE_GOLDEN=1` adds one seed for each kind of input to the inputs that fuzzing
//! has found.

use state::encode_raise;
use state::fuzzing;
use state::fuzzing::generator::{Clients, Spread};
use state::fuzzing::harness::{Node, checkpoint, entry, snapshot};
use support::corpus as inputs;

use crate::{feed, golden, kv_operations, packed, tree_golden};

const SPREAD: Spread = Spread { keys: 8, sessions: 4, locks: 3, tokens: 12 };

/// Replays the corpus of `target`, which must contain `seeds`.
fn replay(target: &str, seeds: &[(&str, Vec<u8>)], run: fn(&[u8])) {
    if std::env::var_os("HOLDFAST_REWRITE_GOLDEN").is_some() {
        std::fs::create_dir_all(inputs::dir(target)).unwrap();
        for (name, bytes) in seeds {
            std::fs::write(inputs::dir(target).join(name), bytes).unwrap();
        }
    }
    inputs::replay(target, seeds.len(), run);
}

fn prefixed(first: u8, bytes: &[u8]) -> Vec<u8> {
    [&[first], bytes].concat()
}

#[test]
fn snapshot_decode_corpus_gives_a_valid_state_or_an_error() {
    let empty = Node::new();
    let mut some = Node::new();
    let mut clients = Clients::new(3, SPREAD);
    while some.state.waiters().count() < 2 || some.state.keys() < 4 {
        some.apply(&clients.entry(4));
    }
    let scaled = packed::node_with_every_entry();
    let seeds = [
        ("own-empty", prefixed(0, &checkpoint(&empty.state))),
        ("own", prefixed(0, &checkpoint(&some.state))),
        ("own-in-pieces", prefixed(7 << 2, &checkpoint(&some.state))),
        ("own-packed", prefixed(0, &checkpoint(&scaled.state))),
        ("own-with-runs", prefixed(0, &checkpoint(&feed::node_with_runs().0.state))),
        ("run", prefixed(0, &feed::node_with_runs().1)),
        ("peers-version-5", prefixed(1, &snapshot(&scaled))),
        ("peers-empty", prefixed(1, &snapshot(&empty))),
        ("peers", prefixed(1, &snapshot(&some))),
        ("peers-with-leases", prefixed(1, &snapshot(&golden::node_with_leases()))),
        ("peers-in-pieces", prefixed(60 << 2 | 1, &snapshot(&some))),
    ];
    replay("snapshot_decode", &seeds, fuzzing::snapshot_decode);
}

#[test]
fn state_machine_corpus_matches_the_model() {
    let choices: Vec<u8> =
        (0..600_u32).map(|at| u8::try_from(at * at * 31 % 251).unwrap()).collect();
    let seeds = [
        ("few", prefixed(0, &choices)),
        ("many", prefixed(1, &choices)),
        ("entry", prefixed(2, &entry(9, &golden::every_command()))),
        ("entry-of-kv-operations", prefixed(2, &kv_operations::golden_entry())),
        ("entry-of-leases", prefixed(2, &entry(9, &golden::lease_commands()))),
        ("entry-of-tree", prefixed(2, &entry(9, &tree_golden::tree_commands()))),
        ("entry-of-one", prefixed(2, &golden::one_put())),
        ("entry-of-none", prefixed(2, &encode_raise(9, 1))),
    ];
    replay("state_machine", &seeds, fuzzing::state_machine);
}
