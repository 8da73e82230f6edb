//! A bounded model checker that runs the real core with three members. It explores every message
//! order, including delay, duplication and loss, every timer at any time, and every prefix of the
//! write stream that a crash can leave.
//!
//! `RAFT_EXPLORE=2,1,1 cargo test -p holdfast-raft explore::wanted -- --nocapture` checks other
//! bounds. The numbers are terms, entries other than no-ops, crashes and, optionally, reconnects
//! and a 1 that allows discards.

#![allow(clippy::unwrap_used, reason = "test code outside #[test] functions")]

mod history;
mod mail;
mod map;
mod member;
mod reduction;
mod search;
mod space;
mod terms;

use search::{Counters, Search};
use space::Bounds;

/// The number of states that the model checker visits between two progress lines on standard error.
const PROGRESS_EVERY: u64 = 1 << 20;

const ONE_TERM: Bounds =
    Bounds { terms: 1, entries: 1, crashes: 1, reconnects: 0, discards: false };
const TWO_TERMS: Bounds =
    Bounds { terms: 2, entries: 0, crashes: 1, reconnects: 0, discards: false };
const DISCARD: Bounds = Bounds { discards: true, ..TWO_TERMS };

/// Runs the search to completion. If an invariant fails, panics with the shortest known path to the
/// violation.
fn explore(mut search: Search) -> Counters {
    let mut steps = Vec::new();
    loop {
        match search.advance(&mut steps) {
            Ok(true) => {}
            Ok(false) => return search.counters,
            Err(violation) => panic!("{}", search.describe(&violation)),
        }
        if search.counters.visited.is_multiple_of(PROGRESS_EVERY) {
            eprintln!("{:?}", search.counters);
        }
    }
}

#[test]
fn three_members_keep_every_invariant_within_small_bounds() {
    let counters = explore(Search::new(DISCARD, |_| {}));
    eprintln!("{DISCARD:?}: {counters:?}");
    assert!(counters.states > 100_000, "the search visits too few states");
}

/// Verifies the partial-order reduction in `raft/tests/explore/reduction.rs`, within one term. With
/// a second term, the check would report a false failure. The cause is state normalization: it lets
/// a node acknowledge less than is durable, which a real node does not do.
#[test]
fn partial_order_reduction_is_sound_within_one_term() {
    let bounds = Bounds { reconnects: 1, ..ONE_TERM };
    let mut search = Search::new(bounds, |_| {});
    search.verifies_reduction = true;
    let counters = explore(search);
    eprintln!("{bounds:?}: {counters:?}");
    assert!(counters.states > 30_000, "the search visits too few states");
}

/// The model checker must find each of these injected bugs, which shows that its state-space
/// reductions do not hide bugs.
#[cfg(feature = "mutants")]
#[test]
fn deliberate_bugs_are_found_within_small_bounds() {
    use raft::Mutant;

    let two_terms = Bounds { crashes: 0, ..TWO_TERMS };
    for (mutant, bounds) in [
        (Mutant::AckWithoutDurableTerm, ONE_TERM),
        (Mutant::AckWithoutDurableEntries, ONE_TERM),
        (Mutant::VoteRequestAtOnce, ONE_TERM),
        (Mutant::VoteGrantAtOnce, ONE_TERM),
        (Mutant::VotesTwice, ONE_TERM),
        (Mutant::VoteForgottenInTerm, ONE_TERM),
        (Mutant::LeaderCountsLastIndex, ONE_TERM),
        (Mutant::EmptyAppendTruncates, ONE_TERM),
        (Mutant::DuplicateAppendTruncates, ONE_TERM),
        (Mutant::NoClampOnTruncate, two_terms),
        (Mutant::CommitsBeyondMatched, two_terms),
        (Mutant::VotesForOldLog, two_terms),
        (Mutant::DiscardForgetsAll, Bounds { discards: true, ..ONE_TERM }),
        (Mutant::VotesByNewLog, DISCARD),
        (Mutant::CampaignsAfterDiscard, DISCARD),
    ] {
        let search = || explore(Search::new(bounds, |config| config.mutant = Some(mutant)));
        let outcome = std::panic::catch_unwind(search);
        assert!(outcome.is_err(), "{mutant:?} is not found: {outcome:?}");
    }
}

#[test]
fn wanted_bounds_hold() {
    let Ok(wanted) = std::env::var("RAFT_EXPLORE") else { return };
    let mut numbers = wanted.split(',').map(|number| number.parse::<u8>().unwrap());
    let mut next = || numbers.next().unwrap_or(0);
    let (terms, entries) = (u64::from(next()), usize::from(next()));
    let bounds =
        Bounds { terms, entries, crashes: next(), reconnects: next(), discards: next() > 0 };
    eprintln!("{bounds:?}: {:?}", explore(Search::new(bounds, |_| {})));
}
