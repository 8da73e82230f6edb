//! Tests of `holdfast locks` against a single-node cluster.

use bytes::Bytes;
use kit::wait;
use protocol::{LockMode, Origin, Request, Response, Wait};
use rustix::process::Signal;

use crate::lock::SHORT_TTL;
use crate::rejections::send_raw;
use crate::support::{Node, Process, login, words};

/// Starts `holdfast lock` with the given arguments in the background.
fn lock(node: &Node, names: &[&str]) -> Process {
    node.spawn(&[&["lock"], names].concat())
}

/// Polls `locks why` until its output contains `part`, and returns the output.
fn why_until(node: &Node, name: &str, part: &str) -> String {
    let why = || node.run(&["locks", "why", name]).text().to_owned();
    wait::until_some(part, || Some(why()).filter(|shown| shown.contains(part)))
}

#[test]
fn holders_waiters_and_blocking_locks_are_shown() {
    let node = Node::start();
    let (mut a, mut b) = (lock(&node, &["a"]), lock(&node, &["b"]));
    let [token_a, token_b] = [&mut a, &mut b].map(Process::read_line);
    let mut both = lock(&node, &["a", "b"]);
    let why = why_until(&node, "a", "waiting: ");
    let lines: Vec<&str> = why.lines().collect();
    assert!(lines[0].starts_with("held by session "), "{why}");
    assert!(lines[0].contains("(holdfast lock a) since 20"), "{why}");
    assert!(lines[0].ends_with(&format!("UTC, token {token_a}")), "{why}");
    assert!(lines[1].contains("(holdfast lock a b) since 20"), "{why}");
    assert!(lines[2].starts_with("  also for `b`: held by session "), "{why}");

    let list = node.run(&["locks", "list"]).expect(0, &[]);
    let lines: Vec<&str> = list.text().lines().collect();
    assert_eq!(lines.len(), 2, "{list:?}");
    assert!(lines[0].starts_with("a\theld by session ") && lines[0].ends_with("; waiting: 1"));
    assert_eq!(node.text(&["locks", "list", "--prefix", "c"]), "");
    let json = node.run(&["locks", "list", "--prefix", "b", "-o", "json"]).expect(0, &[]).json();
    assert_eq!(json["locks"][0]["name"], "b");
    assert_eq!(json["locks"][0]["holders"][0]["token"].to_string(), token_b);
    assert_eq!(json["locks"][0]["waiters"][0]["label"], "holdfast lock a b");

    let waiters = node.run(&["locks", "waiters", "a"]).expect(0, &[]);
    assert!(waiters.text().contains("(holdfast lock a b) since 20"), "{waiters:?}");
    let why = node.run(&["locks", "why", "a", "-o", "json"]).expect(0, &[]).json();
    assert_eq!(why["waiters"][0]["also_waits_for"][0]["lock"], "b");

    // After this release, lock `a` has no holder. It still cannot be acquired, because another
    // process is queued for both `a` and `b`.
    node.run(&["locks", "release", "a", "--token", &token_a]).expect(0, &[]);
    let free = node.run(&["locks", "list", "--prefix", "a"]).expect(0, &[]);
    assert!(free.text().contains("not held"), "{free:?}");
    node.run(&["lock", "a", "--try", "--", "true"]).expect(4, &["holdfast locks why"]);
    node.run(&["locks", "release", "b", "--token", &token_b, "-o", "json"]).expect(0, &[]);
    let token_both = both.read_line();
    // The old token no longer releases the lock, and the old holder's exit does not affect the new
    // grant.
    node.run(&["locks", "release", "a", "--token", &token_a]).expect(4, &[&token_both]);
    drop(a);
    node.run(&["lock", "b", "--try", "--", "true"]).expect(4, &[]);
}

/// Regression: without the permission to list all locks, the command first printed nothing, and
/// later omitted the blocking locks with exit code 0.
#[test]
fn explanation_without_the_blocking_locks_is_printed_and_fails() {
    let node = Node::start();
    node.add_root();
    node.run_as("root", &words("role grant app read,write --locks --name a")).expect(0, &[]);
    node.add_user("ann", "app");
    let why = || node.run_as("ann", &words("locks why a"));
    let lock = || Process::piped(&mut node.client(&[&login("ann")[..], &["lock", "a"]].concat()));
    let mut holder = lock();
    holder.read_line();
    why().expect(0, &[]);
    let _waiter = lock();
    let partial =
        wait::until_some("the waiter", || Some(why()).filter(|it| it.text().contains("waiting: ")));
    partial.expect(1, &["cannot show which other locks", "permission_denied"]);
}

#[test]
fn lock_delay_is_shown_with_its_end_time() {
    let node = Node::start();
    let open = Request::SessionOpen { nonce: 1, ttl_ms: 4_000, label: Bytes::from_static(b"x") };
    let Response::SessionOpened { session, .. } = send_raw(&node, &open) else {
        panic!("open failed")
    };
    let origin = Origin { session, sequence: 1, lowest_unanswered: 1 };
    let names = vec![Bytes::from_static(b"disk")];
    let (mode, delay_ms, wait) = (LockMode::Exclusive, 3_600_000, Wait::Try);
    let claim = Request::LockClaim { origin, names, mode, delay_ms, wait };
    let Response::LockGranted { .. } = send_raw(&node, &claim) else {
        panic!("the lock was not granted")
    };
    // Wait for the lock delay to begin. The holder's session gets no keep-alives, so it expires
    // after its 4 s TTL.
    let why = why_until(&node, "disk", "closed until 20");
    assert!(why.contains("lock delay after a holder failed"), "{why}");
    let list = node.run(&["locks", "list"]).expect(0, &[]);
    assert!(list.text().starts_with("disk\tclosed until 20"), "{list:?}");
    let closed = "error: the lock `disk` is closed until 20";
    node.run(&["lock", "disk", "--try", "--", "true"]).expect(4, &[closed]);
    node.run(&["lock", "a", "disk", "--try", "--", "true"]).expect(4, &[closed]);
    node.run(&["locks", "release", "disk", "--token", "1"]).expect(4, &[closed, "hint: "]);
}

/// Regression test: when `holdfast lock` was killed, its supervisor process closed the session.
/// That released the lock immediately, despite `--delay`.
#[test]
fn lock_delay_applies_after_a_kill_but_not_after_a_clean_exit() {
    let node = Node::start();
    node.run(&["lock", "disk", "--delay", "1h", "--", "true"]).expect(0, &[]);
    let command = ["--", "sh", "-c", "echo runs; exec sleep 1000"];
    let mut holder =
        lock(&node, &[&["disk", "--ttl", SHORT_TTL, "--delay", "1h"], &command[..]].concat());
    holder.read_until(|line| line == "runs");
    holder.signal(Signal::KILL);
    wait::until("the holder is gone", || {
        !node.text(&["locks", "list"]).contains("held by session")
    });
    let closed = "error: the lock `disk` is closed until 20";
    node.run(&["lock", "disk", "--try", "--", "true"]).expect(4, &[closed]);
}

/// Regression test: `--try` reported a free lock with a queue as "held by another session".
#[test]
fn try_on_a_free_lock_with_a_queue_does_not_claim_that_it_is_held() {
    let node = Node::start();
    let mut holder = lock(&node, &["a"]);
    holder.read_line();
    let _set = lock(&node, &["a", "b"]);
    why_until(&node, "b", "waiting: ");
    let queued = ["the lock `b` is not held, but other sessions wait for it"];
    node.run(&["lock", "b", "--try", "--", "true"]).expect(4, &queued);
    node.run(&["lock", "c", "b", "--try", "--", "true"]).expect(4, &queued);
    let held = ["is held by another session", "holdfast locks why"];
    node.run(&["lock", "a", "--try", "--", "true"]).expect(4, &held);
}
