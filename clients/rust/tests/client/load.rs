//! Tests of the core under its own load: saturated links, overload, and many waiters and addresses.

use std::collections::VecDeque;

use bytes::Bytes;
use client::core::{Micros, SessionKey, Ticket, WatchId, WatchSpec};
use protocol::{Certainty, Consistency, KeyRange, Origin, Request, Response, Wait, Watch};

use crate::link::{BYTES_PER_MS, HELD, MS, World};

fn get(value_bytes: usize) -> Request {
    Request::Get { consistency: Consistency::Linearizable, key: value_bytes.to_string().into() }
}

fn put(value_bytes: usize) -> Request {
    Request::Put { origin: Origin::NONE, key: "k".into(), value: vec![0; value_bytes].into() }
}

fn acquire(name: &'static str, wait: Wait) -> Request {
    Request::LockAcquire { origin: Origin::NONE, name: name.into(), wait }
}

/// Acquires and releases a free lock, each within 100 ms.
fn use_free_lock(world: &mut World, session: SessionKey) {
    let ticket = world.call(Some(session), acquire("free", Wait::Millis(1_000)), 100);
    assert_eq!(world.finish(ticket), Ok(Response::LockGranted { token: 1 }));
    let release = Request::LockRelease { origin: Origin::NONE, name: "free".into(), token: 1 };
    let ticket = world.call(Some(session), release, 100);
    assert_eq!(world.finish(ticket), Ok(Response::LockReleased));
}

/// Lets the window grow to its largest, with small values on a fast link.
fn warm_up(world: &mut World) {
    world.bytes_per_ms = 1_000 * BYTES_PER_MS;
    let tickets: Vec<Ticket> = (0..5_000).map(|_| world.call(None, get(100), 5_000)).collect();
    assert!(tickets.into_iter().all(|ticket| world.finish(ticket).is_ok()));
    world.bytes_per_ms = BYTES_PER_MS;
}

/// Regression: keep-alives waited behind the client's own data, and its sessions expired.
#[test]
fn session_and_locks_work_while_the_client_saturates_its_link() {
    let loads: [fn(&mut World); 3] = [
        |world| (0..40).for_each(|_| _ = world.call(None, get(1_000_000), 60_000)),
        |world| (0..40).for_each(|_| _ = world.call(None, put(1_000_000), 60_000)),
        |world| {
            let spec = WatchSpec::new(Watch::new(KeyRange::all()), 1.into(), 5_000 * MS);
            world.core.open_watch(world.now, WatchId(1), spec);
        },
    ];
    for (load, is_warm) in loads.into_iter().flat_map(|load| [(load, false), (load, true)]) {
        let mut world = World::new();
        let session = world.open_session(5_000);
        if is_warm {
            warm_up(&mut world);
        }
        load(&mut world);
        for _ in 0..4 {
            world.run(5_000);
            assert_eq!(world.lost, []);
            use_free_lock(&mut world, session);
        }
    }
}

/// Regression: the responses to calls that had timed out filled the link for minutes.
#[test]
fn link_is_freed_of_responses_that_no_caller_wants() {
    let mut world = World::new();
    warm_up(&mut world);
    for _ in 0..60 {
        world.call(None, get(1_000_000), 2_000);
    }
    world.run(2_000);
    let small = world.call(None, get(10), 2_000);
    assert!(world.finish(small).is_ok());
}

/// How a call's time is limited.
#[derive(Clone, Copy, Debug)]
enum Limit {
    FixedMs(u64),
    Adaptive,
    /// The caller abandons the call after this many milliseconds.
    CallerMs(u64),
}

/// Makes a burst of calls, and then calls for twice the link's capacity. Returns the share of the
/// capacity that succeeds in the 10 s after the first minute, in percent.
fn goodput_percent(request: fn(usize) -> Request, value_bytes: usize, limit: Limit) -> usize {
    let (mut world, mut impatient) = (World::new(), VecDeque::new());
    let (mut offered_bytes, mut succeeded) = (0, 0);
    for ms in 0..70_000 {
        while offered_bytes < 2 * BYTES_PER_MS * (ms + 3_000) {
            offered_bytes += value_bytes;
            let timeout_ms = if let Limit::FixedMs(ms) = limit { ms } else { 5_000 };
            let ticket = world.call(None, request(value_bytes), timeout_ms);
            match limit {
                Limit::FixedMs(_) => {}
                Limit::Adaptive => world.core.adapt_deadline(ticket),
                Limit::CallerMs(ms) => impatient.push_back((world.now.plus(ms * MS), ticket)),
            }
        }
        while let Some((_, ticket)) = impatient.pop_front_if(|(at, _)| *at <= world.now) {
            world.core.abandon(world.now, ticket);
        }
        world.run(1);
        for result in std::mem::take(&mut world.done).into_values().filter(|_| ms >= 60_000) {
            match result {
                Ok(_) => succeeded += 1,
                Err(error) => {
                    let is_unsent = error.certainty() == Certainty::NotDone;
                    assert!(is_unsent && error.to_string().contains("queue"), "{limit:?}: {error}");
                }
            }
        }
    }
    100 * succeeded * value_bytes / (10_000 * BYTES_PER_MS)
}

/// Regression: the link carried only responses to calls that had timed out, so every call failed.
#[test]
fn reads_succeed_at_the_capacity_of_the_link_under_overload() {
    for limit in
        [Limit::FixedMs(5_000), Limit::FixedMs(300), Limit::Adaptive, Limit::CallerMs(1_000)]
    {
        let percent = goodput_percent(get, 10_000, limit);
        assert!(percent >= 90, "{limit:?}: {percent} %");
    }
}

#[test]
fn writes_and_large_values_succeed_at_the_capacity_of_the_link_under_overload() {
    let percent = goodput_percent(put, 10_000, Limit::FixedMs(5_000));
    assert!(percent >= 90, "writes: {percent} %");
    for timeout_ms in [5_000, 1_300] {
        let percent = goodput_percent(get, 500_000, Limit::FixedMs(timeout_ms));
        assert!(percent >= 90, "large values within {timeout_ms} ms: {percent} %");
    }
}

/// Regression: while callers abandoned calls, a newer write overtook older ones.
#[test]
fn writes_complete_in_the_order_of_their_calls_under_overload() {
    let (mut world, mut impatient, mut completed) = (World::new(), VecDeque::new(), Vec::new());
    for _ in 0..2_000 {
        impatient.push_back((world.now.plus(1_000 * MS), world.call(None, put(10_000), 5_000)));
        while let Some((_, ticket)) = impatient.pop_front_if(|(at, _)| *at <= world.now) {
            world.core.abandon(world.now, ticket);
        }
        world.run(4);
        completed.extend(std::mem::take(&mut world.done).into_keys());
    }
    assert!(completed.len() > 100, "only {} writes completed", completed.len());
    assert!(completed.is_sorted(), "{completed:?}");
}

#[test]
fn burst_completes_within_the_adaptive_timeout() {
    let mut world = World::new();
    let tickets: Vec<Ticket> = (0..250).map(|_| world.call(None, get(100_000), 5_000)).collect();
    for ticket in &tickets {
        world.core.adapt_deadline(*ticket);
    }
    assert!(tickets.into_iter().all(|ticket| world.finish(ticket).is_ok()));
}

#[test]
fn slow_disk_does_not_limit_the_writes_in_flight() {
    let mut world = World::new();
    (world.bytes_per_ms, world.flush_us) = (100 * BYTES_PER_MS, 2_000 * MS);
    let tickets: Vec<Ticket> = (0..1_000).map(|_| world.call(None, put(10_000), 3_500)).collect();
    assert!(tickets.into_iter().all(|ticket| world.finish(ticket).is_ok()));
}

/// Regression: with 2,048 waiting acquisitions, no further one was sent.
#[test]
fn free_lock_is_granted_beside_any_number_of_waiters() {
    let mut world = World::new();
    let sessions: Vec<SessionKey> = (0..11).map(|_| world.open_session(60_000)).collect();
    for session in &sessions[1..] {
        for _ in 0..900 {
            world.call(Some(*session), acquire(HELD, Wait::Forever), 600_000);
        }
    }
    world.run(1_000);
    use_free_lock(&mut world, sessions[0]);
    assert!(world.done.is_empty());
}

/// Regression: any unanswered blocking acquisition counted as waiting, which failed the queued writes
/// of its session.
#[test]
fn free_lock_does_not_fail_the_pipelined_writes_of_its_session() {
    let mut world = World::new();
    let session = world.open_session(60_000);
    let mut tickets = vec![world.call(Some(session), acquire("free", Wait::Millis(5_000)), 7_000)];
    tickets.extend((0..2_000).map(|_| world.call(Some(session), put(10), 5_000)));
    for ticket in tickets {
        world.finish(ticket).unwrap();
    }
}

/// Regression: the client ignored every address after the 64th.
#[test]
fn client_follows_any_number_of_address_changes() {
    let mut world = World::new();
    for moves in 0..200 {
        world.leader = format!("pod-{moves}:1");
        let ticket = world.call(None, put(1), 5_000);
        assert!(world.finish(ticket).is_ok(), "after {moves} moves");
        world.run(1_000);
    }
}

/// Regression: the end of each session scanned all calls of the client.
#[test]
#[expect(clippy::disallowed_methods, reason = "compares the CPU time of two operations")]
fn cost_of_ending_a_session_does_not_depend_on_other_calls() {
    // The minimum of many short measurements does not depend on the machine's load.
    let fastest_end = |other_calls| {
        let mut world = World::new();
        for _ in 0..other_calls {
            world.call(None, get(1), 5_000);
        }
        let end = |_| {
            let (_, ticket) =
                world.core.open_session(world.now, 5_000, Bytes::new(), Micros::NEVER);
            let began = std::time::Instant::now();
            world.core.abandon(world.now, ticket);
            began.elapsed()
        };
        (0..100).map(end).min().unwrap()
    };
    let (with_few, with_many) = (fastest_end(1), fastest_end(20_000));
    assert!(with_many < with_few * 10, "{with_many:?} compared with {with_few:?}");
}

/// Regression: closing a lost session succeeded without a request, although the cluster still had it.
#[test]
fn lost_session_is_closed_in_the_cluster_but_only_on_request() {
    let mut world = World::new();
    let session = world.open_session(2_000);
    let close = |world: &mut World| {
        let ticket = world.core.close_session(world.now, session, world.now.plus(1_000 * MS));
        world.finish(ticket)
    };
    world.is_down = true;
    world.run(2_000);
    assert_eq!(world.lost, [session]);
    assert!(close(&mut world).is_err());
    world.is_down = false;
    world.run(1_000);
    assert_eq!(world.closed_sessions, 0, "a close would cancel the lock delay");
    assert!(close(&mut world).is_ok() && close(&mut world).is_ok());
    assert_eq!(world.closed_sessions, 1);
}
