//! Lock grants, queues and fencing tokens.

use bytes::Bytes;
use protocol::LockMode;
use state::fuzzing::harness::*;
use state::{
    Command, HISTORY_LEVEL, LockTerms, LockView, Origin, Outcome, Wait, encode_lock_names,
};

use crate::shorthands::node_at;

fn granted(token: u64) -> Outcome {
    Outcome::Granted { token }
}

fn holder(node: &Node, name: &str) -> Option<(u64, u64)> {
    node.state.lock(name.as_bytes()).map(|lock| (lock.session, lock.token))
}

fn three() -> (Node, [u64; 3]) {
    let mut node = Node::new();
    let sessions = [node.open(1), node.open(2), node.open(3)];
    (node, sessions)
}

#[test]
fn a_lock_is_exclusive_and_every_grant_has_a_greater_token() {
    let (mut node, [a, b, _]) = three();
    assert_eq!(node.outcome(from(a, 1), acquire("l", Wait::Try)), granted(1));
    assert_eq!(node.outcome(from(b, 1), acquire("l", Wait::Try)), Outcome::NotAcquired);
    assert_eq!(node.outcome(from(b, 2), acquire("m", Wait::Try)), granted(2));
    assert_eq!(node.outcome(from(a, 2), release("l", 1)), Outcome::Released);
    assert_eq!(holder(&node, "l"), None);
    assert_eq!(node.outcome(from(b, 3), acquire("l", Wait::Queue)), granted(3));
    let expected = LockView { session: b, sequence: 3, token: 3, waiters: 0 };
    assert_eq!(node.state.lock(b"l"), Some(expected));
}

#[test]
fn released_lock_is_granted_in_fifo_order() {
    let (mut node, [a, b, c]) = three();
    node.outcome(from(a, 1), acquire("l", Wait::Queue));
    assert_eq!(node.outcome(from(c, 1), acquire("l", Wait::Queue)), Outcome::Queued);
    assert_eq!(node.outcome(from(b, 1), acquire("l", Wait::Queue)), Outcome::Queued);
    let waiters = node.state.waiters().collect::<Vec<_>>();
    assert_eq!(waiters, [(c, 1, b"l".as_slice()), (b, 1, b"l".as_slice())]);
    let (outcome, resolved_outcomes) = node.run(from(a, 2), release("l", 1));
    assert_eq!((outcome, resolved_outcomes), (Outcome::Released, vec![resolved(c, 1, granted(2))]));
    let (_, resolved_outcomes) = node.run(from(c, 2), release("l", 2));
    assert_eq!(resolved_outcomes, [resolved(b, 1, granted(3))]);
}

#[test]
fn lock_passes_to_next_waiter_when_session_expires() {
    let (mut node, [a, b, _]) = three();
    node.outcome(from(a, 1), acquire("l", Wait::Queue));
    node.outcome(from(b, 1), acquire("l", Wait::Queue));
    let expire = Command::SessionExpire { session: a, generation: 1 };
    let (outcome, resolved_outcomes) = node.run(Origin::NONE, expire);
    assert_eq!(outcome, Outcome::SessionClosed { session: a, existed: true });
    assert_eq!(resolved_outcomes, [resolved(b, 1, granted(2))]);
    assert_eq!(holder(&node, "l"), Some((b, 2)));
}

#[test]
fn only_the_holder_releases_and_only_under_its_token() {
    let (mut node, [a, b, _]) = three();
    node.outcome(from(a, 1), acquire("l", Wait::Queue));
    node.outcome(from(b, 1), acquire("l", Wait::Queue));
    assert_eq!(node.outcome(waiting_from(b, 2, 1), release("l", 1)), Outcome::NotHolder);
    assert_eq!(node.outcome(from(a, 2), release("l", 2)), Outcome::NotHolder);
    assert_eq!(node.outcome(from(a, 3), release("m", 1)), Outcome::NotHolder);
    assert_eq!(holder(&node, "l"), Some((a, 1)));
}

#[test]
fn retried_acquire_queues_once_and_learns_its_outcome() {
    let (mut node, [a, b, _]) = three();
    node.outcome(from(a, 1), acquire("l", Wait::Queue));
    for _ in 0..3 {
        assert_eq!(node.outcome(from(b, 1), acquire("l", Wait::Queue)), Outcome::Queued);
    }
    assert_eq!(node.state.lock(b"l").unwrap().waiters, 1);
    node.run(from(a, 2), release("l", 1));
    assert_eq!(node.outcome(from(b, 1), acquire("l", Wait::Queue)), granted(2));
    // A retried release gets the cached response and does not release the lock again.
    assert_eq!(node.outcome(from(a, 2), release("l", 1)), Outcome::Released);
    assert_eq!(holder(&node, "l"), Some((b, 2)));
}

#[test]
fn cancelled_waiter_is_not_granted_and_its_retry_fails() {
    let (mut node, [a, b, c]) = three();
    node.outcome(from(a, 1), acquire("l", Wait::Queue));
    node.outcome(from(b, 1), acquire("l", Wait::Queue));
    node.outcome(from(c, 1), acquire("l", Wait::Queue));
    let cancel = |session| Command::LockCancel { name: bytes("l"), session, sequence: 1 };
    let (outcome, resolved_outcomes) = node.run(Origin::NONE, cancel(b));
    assert_eq!(outcome, Outcome::Cancelled { existed: true });
    assert_eq!(resolved_outcomes, [resolved(b, 1, Outcome::NotAcquired)]);
    let retried = node.outcome(from(b, 1), acquire("l", Wait::Queue));
    assert_eq!(retried, Outcome::NotAcquired);
    let (_, resolved_outcomes) = node.run(from(a, 2), release("l", 1));
    assert_eq!(resolved_outcomes, [resolved(c, 1, granted(2))]);
}

#[test]
fn a_cancel_that_comes_after_the_grant_does_nothing() {
    let (mut node, [a, b, _]) = three();
    node.outcome(from(a, 1), acquire("l", Wait::Queue));
    node.outcome(from(b, 1), acquire("l", Wait::Queue));
    node.run(from(a, 2), release("l", 1));
    let cancel = Command::LockCancel { name: bytes("l"), session: b, sequence: 1 };
    assert_eq!(node.outcome(Origin::NONE, cancel), Outcome::Cancelled { existed: false });
    assert_eq!(holder(&node, "l"), Some((b, 2)));
}

#[test]
fn claims_of_one_session_exclude_each_other() {
    let (mut node, [a, _, _]) = three();
    let origin = |sequence| waiting_from(a, sequence, 1);
    assert_eq!(node.outcome(origin(1), acquire("l", Wait::Queue)), granted(1));
    assert_eq!(node.outcome(origin(2), acquire("l", Wait::Try)), Outcome::NotAcquired);
    assert_eq!(node.outcome(origin(3), acquire("l", Wait::Queue)), Outcome::Queued);
    let (outcome, resolved_outcomes) = node.run(origin(4), release("l", 1));
    assert_eq!((outcome, resolved_outcomes), (Outcome::Released, vec![resolved(a, 3, granted(2))]));
    assert_eq!(node.outcome(origin(5), release("l", 1)), Outcome::NotHolder);
    assert_eq!(node.outcome(origin(6), release("l", 2)), Outcome::Released);
    assert_eq!(holder(&node, "l"), None);
}

#[test]
fn session_end_releases_locks_and_withdraws_acquires() {
    let (mut node, [a, b, c]) = three();
    let origin = |sequence| waiting_from(a, sequence, 1);
    node.outcome(origin(1), acquire("z", Wait::Queue));
    node.outcome(from(b, 1), acquire("m", Wait::Queue));
    node.outcome(origin(2), acquire("m", Wait::Queue));
    node.outcome(origin(3), acquire("a", Wait::Queue));
    node.outcome(origin(4), acquire("z", Wait::Queue));
    node.outcome(from(c, 1), acquire("z", Wait::Queue));
    node.outcome(waiting_from(c, 2, 1), acquire("a", Wait::Queue));
    let (outcome, resolved_outcomes) = node.run(Origin::NONE, Command::SessionClose { session: a });
    assert_eq!(outcome, Outcome::SessionClosed { session: a, existed: true });
    let expected = [
        resolved(a, 2, Outcome::SessionEnded),
        resolved(a, 4, Outcome::SessionEnded),
        resolved(c, 1, granted(4)),
        resolved(c, 2, granted(5)),
    ];
    assert_eq!(resolved_outcomes, expected);
    assert_eq!(node.state.waiters().count(), 0);
    assert_eq!(holder(&node, "m"), Some((b, 2)));
}

#[test]
fn abandoned_acquire_leaves_the_queue() {
    let (mut node, [a, b, c]) = three();
    node.outcome(from(a, 1), acquire("l", Wait::Queue));
    node.outcome(from(b, 1), acquire("l", Wait::Queue));
    node.outcome(from(c, 1), acquire("l", Wait::Queue));
    // The client of session `b` abandons all sequence numbers below 2.
    let (outcome, resolved_outcomes) = node.run(from(b, 2), put("k", "v"));
    assert_eq!(outcome, Outcome::Put { revision: 2 });
    assert_eq!(resolved_outcomes, [resolved(b, 1, Outcome::NotAcquired)]);
    let (_, resolved_outcomes) = node.run(from(a, 2), release("l", 1));
    assert_eq!(resolved_outcomes, [resolved(c, 1, granted(2))]);
}

#[test]
fn queues_and_tokens_survive_a_snapshot() {
    let (mut node, [a, b, c]) = three();
    node.outcome(from(a, 1), acquire("l", Wait::Queue));
    node.outcome(from(c, 1), acquire("l", Wait::Queue));
    node.outcome(from(b, 1), acquire("l", Wait::Queue));
    let mut node = restore(&snapshot(&node));
    assert_eq!(node.outcome(from(b, 1), acquire("l", Wait::Queue)), Outcome::Queued);
    let (_, resolved_outcomes) = node.run(Origin::NONE, Command::SessionClose { session: a });
    assert_eq!(resolved_outcomes, [resolved(c, 1, granted(2))]);
    let (_, resolved_outcomes) = node.run(from(c, 2), release("l", 2));
    assert_eq!(resolved_outcomes, [resolved(b, 1, granted(3))]);
}

fn claim(names: &[&'static str], mode: LockMode, delay_ms: u32, wait: Wait) -> Command {
    let (name, others) = names.split_first().unwrap();
    let others = encode_lock_names(others.iter().map(|name| name.as_bytes()));
    let (name, terms) = (Bytes::from_static(name.as_bytes()), LockTerms { mode, delay_ms });
    Command::LockAcquire { name, others, terms, wait }
}

fn queue(names: &[&'static str], mode: LockMode) -> Command {
    claim(names, mode, 0, Wait::Queue)
}

fn five() -> (Node, [u64; 5]) {
    let mut node = node_at(HISTORY_LEVEL);
    let sessions = [1, 2, 3, 4, 5].map(|nonce| node.open(nonce));
    (node, sessions)
}

/// New readers must queue behind a waiting writer. Otherwise a steady stream of readers would
/// starve the writer.
#[test]
fn readers_share_a_lock_and_wait_behind_a_writer_that_came_first() {
    let (mut node, [a, b, writer, c, d]) = five();
    let read = || queue(&["l"], LockMode::Shared);
    assert_eq!(node.outcome(from(a, 1), read()), granted(1));
    assert_eq!(node.outcome(from(b, 1), read()), granted(2));
    assert_eq!(node.outcome(from(writer, 1), acquire("l", Wait::Queue)), Outcome::Queued);
    assert_eq!(node.outcome(from(c, 1), read()), Outcome::Queued);
    assert_eq!(node.outcome(from(d, 1), read()), Outcome::Queued);
    assert_eq!(node.run(from(a, 2), release("l", 1)).1, []);
    assert_eq!(node.run(from(b, 2), release("l", 2)).1, [resolved(writer, 1, granted(3))]);
    let both = [resolved(c, 1, granted(4)), resolved(d, 1, granted(5))];
    assert_eq!(node.run(from(writer, 2), release("l", 3)).1, both);
}

/// Regression test: readers stayed queued after the writer that blocked them had cancelled.
#[test]
fn cancelling_a_waiter_unblocks_later_waiters() {
    let (mut node, [a, writer, b, ..]) = five();
    node.outcome(from(a, 1), queue(&["l"], LockMode::Shared));
    node.outcome(from(writer, 1), acquire("l", Wait::Queue));
    node.outcome(from(b, 1), queue(&["l"], LockMode::Shared));
    let cancel = Command::LockCancel { name: bytes("l"), session: writer, sequence: 1 };
    let resolved_outcomes = [resolved(writer, 1, Outcome::NotAcquired), resolved(b, 1, granted(2))];
    assert_eq!(node.run(Origin::NONE, cancel).1, resolved_outcomes);
}

#[test]
fn semaphore_enforces_its_limit_and_rejects_other_limits() {
    let (mut node, [a, b, c, d, _]) = five();
    let two = || queue(&["l"], LockMode::Limited(2));
    assert_eq!(node.outcome(from(a, 1), two()), granted(1));
    assert_eq!(node.outcome(from(b, 1), two()), granted(2));
    assert_eq!(node.outcome(from(c, 1), two()), Outcome::Queued);
    let others = [LockMode::Limited(3), LockMode::Exclusive, LockMode::Shared];
    for (sequence, other) in (1..).zip(others) {
        assert_eq!(node.outcome(from(d, sequence), queue(&["l"], other)), Outcome::LimitDiffers);
    }
    assert_eq!(node.run(from(b, 2), release("l", 2)).1, [resolved(c, 1, granted(3))]);
    assert_eq!(holder(&node, "l"), Some((a, 1)));
}

/// Two clients that acquire the same locks one at a time can deadlock; an atomic acquire prevents
/// that.
#[test]
fn multi_lock_acquire_is_atomic() {
    let (mut node, [a, b, c, d, _]) = five();
    assert_eq!(node.outcome(from(a, 1), acquire("y", Wait::Queue)), granted(1));
    assert_eq!(node.outcome(from(d, 1), acquire("x", Wait::Queue)), granted(2));
    let both = || queue(&["x", "y"], LockMode::Exclusive);
    assert_eq!(node.outcome(from(b, 1), both()), Outcome::Queued);
    assert_eq!(node.run(from(d, 2), release("x", 2)).1, []);
    // The lock `x` is not held, but an earlier acquire waits for it.
    assert_eq!(node.outcome(from(c, 1), acquire("x", Wait::Try)), Outcome::NotAcquired);
    assert_eq!(node.outcome(from(c, 2), acquire("x", Wait::Queue)), Outcome::Queued);
    assert_eq!(holder(&node, "x"), None);
    assert_eq!(node.run(from(a, 2), release("y", 1)).1, [resolved(b, 1, granted(3))]);
    assert_eq!((holder(&node, "x"), holder(&node, "y")), (Some((b, 3)), Some((b, 3))));
    // Releasing one lock of a multi-lock acquire releases all of its locks.
    assert_eq!(node.run(from(b, 2), release("y", 3)).1, [resolved(c, 2, granted(4))]);
    assert_eq!((holder(&node, "x"), holder(&node, "y")), (Some((c, 4)), None));
}

/// A lock holder may be unable to use fencing tokens. The lock delay gives such a holder time to
/// notice that it has lost the lock.
#[test]
fn lock_delay_applies_after_session_expiry() {
    let (mut node, [a, b, c, ..]) = five();
    let closing = || claim(&["l"], LockMode::Exclusive, 500, Wait::Queue);
    node.outcome(from(a, 1), closing());
    node.outcome(from(b, 1), closing());
    let expire = Command::SessionExpire { session: a, generation: 1 };
    let (died, closed) = (node.apply_at(10_000, &[(Origin::NONE, expire)]), 10_500);
    assert_eq!(died.len(), 1, "the lock must not be granted yet: {died:?}");
    assert_eq!(node.state.next_expiry_ms(), Some(closed));
    assert_eq!(node.outcome(from(c, 1), acquire("l", Wait::Try)), Outcome::NotAcquired);
    let expire = || [(Origin::NONE, Command::Expire)];
    assert_eq!(node.apply_at(closed - 1, &expire()).len(), 1);
    assert_eq!(node.apply_at(closed, &expire())[1], resolved(b, 1, granted(2)));
    // Closing a session explicitly triggers no lock delay.
    node.outcome(from(c, 2), acquire("l", Wait::Queue));
    let close = Command::SessionClose { session: b };
    assert_eq!(node.run(Origin::NONE, close).1, [resolved(c, 2, granted(3))]);
    assert_eq!(node.state.next_expiry_ms(), None);
}

#[test]
fn expiry_batch_ends_lock_delays_whatever_its_key_limit() {
    let (mut node, [a, b, ..]) = five();
    node.raise(state::EXPIRY_BATCH_LEVEL);
    for session in [a, b] {
        node.outcome(from(session, 1), claim(&["l"], LockMode::Exclusive, 500, Wait::Queue));
    }
    node.apply_at(10_000, &[(Origin::NONE, Command::SessionExpire { session: a, generation: 1 })]);
    let batch = [(Origin::NONE, Command::ExpireBatch { keys_max: 0 })];
    assert_eq!(node.apply_at(10_499, &batch).len(), 1);
    assert_eq!(node.apply_at(10_500, &batch)[1], resolved(b, 1, granted(2)));
}

#[test]
fn revoked_lock_passes_to_the_next_waiter() {
    let (mut node, [a, b, ..]) = five();
    node.outcome(from(a, 1), acquire("l", Wait::Queue));
    node.outcome(from(b, 1), acquire("l", Wait::Queue));
    let revoke = |token| Command::LockRevoke { name: bytes("l"), token };
    assert_eq!(node.outcome(Origin::NONE, revoke(9)), Outcome::NotHolder);
    assert_eq!(
        node.run(Origin::NONE, revoke(1)),
        (Outcome::Revoked { session: a }, vec![resolved(b, 1, granted(2))])
    );
    assert_eq!(node.outcome(from(a, 2), release("l", 1)), Outcome::NotHolder);
}

#[cfg(feature = "mutants")]
#[test]
fn lock_mutants_are_caught() {
    state::mutant::Mutant::SharedBesideExclusive
        .assert_caught_by("locks::readers_share_a_lock_and_wait_behind_a_writer_that_came_first");
    state::mutant::Mutant::SetGrantedInPart.assert_caught_by("locks::multi_lock_acquire_is_atomic");
}

/// Regression test: a client abandoned two waiting lock acquisitions at once. Withdrawing the first
/// one granted the lock to the second. The session no longer recorded the second, so every node
/// panicked.
#[test]
fn abandoned_acquires_are_all_withdrawn_before_any_grant() {
    let (mut node, [a, b, ..]) = five();
    let read = || queue(&["l"], LockMode::Shared);
    node.outcome(from(a, 1), read());
    assert_eq!(node.outcome(waiting_from(b, 1, 1), acquire("l", Wait::Queue)), Outcome::Queued);
    assert_eq!(node.outcome(waiting_from(b, 2, 1), read()), Outcome::Queued);
    let (outcome, resolved_outcomes) = node.run(from(b, 3), put("k", "1"));
    assert_eq!(outcome, Outcome::Put { revision: 2 });
    assert_eq!(
        resolved_outcomes,
        [1, 2].map(|sequence| resolved(b, sequence, Outcome::NotAcquired))
    );
}

/// Each lock numbers its waiters with a counter. For compatibility with the first release, that
/// counter is not reset when the lock passes to its last waiter.
#[test]
fn ticket_counter_survives_a_lock_handoff() {
    let mut node = Node::new();
    let [a, b] = [node.open(1), node.open(2)];
    node.outcome(from(a, 1), acquire("name", Wait::Queue));
    node.outcome(from(b, 1), acquire("name", Wait::Queue));
    node.run(from(a, 2), release("name", 1));
    let snapshot = snapshot(&node);
    let at = snapshot.windows(4).position(|bytes| bytes == b"name").unwrap();
    let words = [b, 1, 2, 1].map(u64::to_le_bytes).concat();
    assert_eq!(snapshot[at - 32..at], words, "session, sequence, token, next ticket");
}

/// Replaying entries of the first release must grant the same tokens as that release did.
#[test]
fn locks_of_an_ended_session_are_granted_in_acquire_order() {
    let mut node = Node::new();
    let [s, x, y] = [node.open(1), node.open(2), node.open(3)];
    let own = |sequence| waiting_from(s, sequence, 2);
    assert_eq!(node.outcome(own(3), acquire("b", Wait::Queue)), granted(1));
    assert_eq!(node.outcome(own(4), acquire("a", Wait::Queue)), granted(2));
    assert_eq!(node.outcome(own(2), acquire("a", Wait::Queue)), Outcome::Queued);
    node.outcome(from(x, 1), acquire("a", Wait::Queue));
    node.outcome(from(y, 1), acquire("b", Wait::Queue));
    let resolved_outcomes = [
        resolved(s, 2, Outcome::SessionEnded),
        resolved(y, 1, granted(3)),
        resolved(x, 1, granted(4)),
    ];
    assert_eq!(node.run(Origin::NONE, Command::SessionClose { session: s }).1, resolved_outcomes);
}
