//! Releases of more locks than the budget of one step allows.

use protocol::{Lifetime, LockMode, Operation};
use state::fuzzing::generator::Random;
use state::fuzzing::harness::*;
use state::{
    Applied, ApplyBudget, CheckStatus, Command, EntrySource, HISTORY_LEVEL, LoadedValues,
    LockTerms, Origin, Progress, State, Wait, encode_lock_names, encode_operations,
};

use crate::shorthands::node_at;

const STEP_LOCKS: u64 = 20;
const DELAY_MS: u32 = 5_000;

/// Formats everything that a reader can see of the keys, the sessions and the locks.
fn visible(state: &State) -> String {
    let (sessions, locks): (Vec<_>, Vec<_>) =
        (state.sessions().collect(), state.locks(b"").collect());
    let counts = (state.keys(), state.lock_waits(), state.grants(), state.next_expiry_ms());
    format!("{sessions:?} {locks:?} {counts:?}")
}

/// Applies a command at the time `ms` in small steps, and at once to a copy. Checks that both
/// agree, and that readers see nothing before the last step. Returns the number of steps.
fn steps_of(node: &mut Node, ms: u64, command: Command) -> u64 {
    let (commands, mut whole) = ([(Origin::NONE, command)], node.clone());
    let (index, payload) = (node.state.applied_index() + 1, entry(ms, &commands));
    let (place, loaded) = (node.log.put(&payload), LoadedValues::new());
    let source = EntrySource { payload: &payload, place, loaded: &loaded };
    let (before, budget) = (visible(&node.state), ApplyBudget::new(STEP_LOCKS));
    let (mut out, mut steps) = (Vec::<Applied>::new(), 1);
    while node.state.apply_step(index, &source, &mut budget.clone(), &mut out).unwrap()
        == Progress::Part
    {
        assert_eq!(visible(&node.state), before);
        assert_eq!(node.state.hash(), node.state.recompute_hash());
        assert_ne!(node.state.check(50), CheckStatus::Rotten);
        steps += 1;
    }
    assert!((0..100).all(|_| node.state.check(50) != CheckStatus::Rotten));
    assert_eq!(out, whole.apply_at(ms, &commands));
    assert_eq!((node.state.hash(), snapshot(node)), (whole.state.hash(), snapshot(&whole)));
    steps
}

fn acquire_all(names: &[String], mode: LockMode, delay_ms: u32) -> Command {
    let others = encode_lock_names(names[1..].iter().map(String::as_bytes));
    let terms = LockTerms { mode, delay_ms };
    Command::LockAcquire { name: bytes(&names[0]), others, terms, wait: Wait::Queue }
}

/// Returns a node whose first session holds `locks` locks with a lock delay.
fn holder_of(locks: u64) -> (Node, u64) {
    let mut node = node_at(HISTORY_LEVEL);
    let session = node.open(1);
    for sequence in 1..=locks {
        let acquire = acquire_all(&[sequence.to_string()], LockMode::Exclusive, DELAY_MS);
        node.outcome(from(session, sequence), acquire);
    }
    (node, session)
}

/// Regression: one step released all locks of a session, and blocked heartbeats and reads.
#[test]
fn session_releases_its_locks_in_steps() {
    let (mut node, session) = holder_of(10 * STEP_LOCKS);
    let (close, budget) = (Command::SessionClose { session }, ApplyBudget::new(STEP_LOCKS));
    assert!(node.state.exceeds_budget(&entry(0, &[(Origin::NONE, close.clone())]), &budget));
    assert_eq!((steps_of(&mut node, 10_000, close), node.state.locks_count()), (11, 0));
    assert!(!node.state.take_deferred_drop().expect("the old table is freed in steps").work(1));
}

/// Regression: one step ended all lock delays of an expired session.
#[test]
fn lock_delays_end_in_steps() {
    let (mut node, session) = holder_of(10 * STEP_LOCKS);
    assert_eq!(steps_of(&mut node, 10_000, Command::SessionExpire { session, generation: 1 }), 11);
    assert_eq!(steps_of(&mut node, 9_999 + u64::from(DELAY_MS), Command::Expire), 1);
    assert_eq!(steps_of(&mut node, 10_000 + u64::from(DELAY_MS), Command::Expire), 21);
    assert_eq!(node.state.locks_count(), 0);
}

#[test]
fn small_release_counts_against_the_budget() {
    let (mut node, session) = holder_of(STEP_LOCKS);
    let (index, mut budget) = (node.state.applied_index() + 1, ApplyBudget::new(STEP_LOCKS));
    let payload = entry(0, &[(Origin::NONE, Command::SessionClose { session })]);
    let (place, loaded) = (node.log.put(&payload), LoadedValues::new());
    let source = EntrySource { payload: &payload, place, loaded: &loaded };
    budget.spend(STEP_LOCKS / 2);
    let progress = node.state.apply_step(index, &source, &mut budget, &mut Vec::new());
    assert_eq!((progress, budget.is_spent()), (Ok(Progress::Whole), true));
}

#[test]
fn random_releases_grant_the_same_tokens_in_steps_as_at_once() {
    let mut grants = 0;
    for seed in 0..20 {
        let (mut node, mut random) = (node_at(HISTORY_LEVEL), Random::new(seed));
        let sessions = [node.open(1), node.open(2), node.open(3)];
        for (sequence, session) in (1..=60).flat_map(|at| sessions.map(|session| (at, session))) {
            let first = random.below(150);
            let names: Vec<_> =
                (first..=first + random.below(3)).map(|at| format!("{at:03}")).collect();
            let mode = [LockMode::Exclusive, LockMode::Shared][random.below_usize(2)];
            let acquire = acquire_all(&names, mode, [0, DELAY_MS][random.below_usize(2)]);
            node.outcome(waiting_from(session, sequence, 1), acquire);
        }
        let put = |at| Operation::put_for(Lifetime::Session(sessions[0]), format!("{at}"), "");
        let operations = encode_operations(&(0..=2 * seed).map(put).collect::<Vec<_>>());
        node.outcome(Origin::NONE, Command::Transaction { operations });
        let before = node.state.grants();
        let expire = Command::SessionExpire { session: sessions[0], generation: 1 };
        assert!(steps_of(&mut node, 10_000, expire) > 3);
        assert!(steps_of(&mut node, 10_000, Command::SessionClose { session: sessions[1] }) > 3);
        steps_of(&mut node, 20_000, Command::Expire);
        grants += node.state.grants() - before;
    }
    assert!(grants > 200, "{grants}");
}
