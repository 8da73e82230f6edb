//! The order of writes, replies and events, also across leader changes and session moves.

use protocol::Limits;
use service::simulated::Cluster;

use crate::harness::*;

/// Creates a sequential child of `/q`, whose name starts with `number`.
fn enqueue(number: usize) -> Request {
    Request::create(&format!("/q/{number:010}-"), b"", SEQUENTIAL)
}

/// Asserts that the children of `/q` are the first requests from [`enqueue`], each executed once
/// and in order. Returns their number.
fn queue_length(client: &mut Client) -> usize {
    let children = client.children("/q");
    for (number, name) in children.iter().enumerate() {
        assert_eq!(*name, format!("{number:010}-{number:010}"));
    }
    children.len()
}

#[test]
fn pipelined_reads_see_exactly_the_earlier_writes_and_replies_keep_their_order() {
    let ensemble = Ensemble::start(3);
    let mut client = ensemble.open(ensemble.roles()[1]);
    let mut sent = Vec::new();
    for round in 0..40_u8 {
        // Every second value is read from disk.
        let data = vec![round; 1 + usize::from(round % 2) * 100];
        sent.push((client.raw.send(&Request::set_data("/", &data, round.into())), OK, None));
        let (other, code) = match round % 4 {
            0 => (Request::ping(), OK),
            1 => (Request::create("invalid", b"", 0), BAD_ARGUMENTS),
            2 => (Request::delete("/none", -1), NO_NODE),
            _ => (Request::new(107), OK),
        };
        sent.push((client.raw.send(&other), code, None));
        sent.push((client.raw.send(&Request::get_data("/", false)), OK, Some(data)));
    }
    for (xid, code, data) in sent {
        let (seen, mut reply) = (client.seen, client.reply().unwrap());
        assert_eq!((reply.xid, reply.code), (xid, code));
        assert!(reply.zxid >= seen);
        assert!(data.is_none_or(|data| reply.body.string().unwrap() == data), "request {xid}");
    }
}

#[test]
fn event_precedes_the_reply_that_shows_its_change() {
    let ensemble = Ensemble::start(3);
    let [mut writer, mut watcher, _] = ensemble.roles().map(|node| ensemble.open(node));
    ensemble.cluster().pause_hubs(true);
    watcher.ok(&Request::get_data("/", true));
    writer.set("/", b"theirs");
    assert_eq!(watcher.data("/"), "theirs");
    assert_eq!(watcher.take_events(), ["changed /"]);
    watcher.ok(&Request::get_data("/", true));
    watcher.set("/", b"own");
    assert_eq!(watcher.take_events(), ["changed /"]);
}

/// A client registers its watcher when it gets the reply, and would drop an earlier event.
#[test]
fn event_follows_the_reply_that_set_its_watch() {
    let ensemble = Ensemble::start(1);
    let (mut watcher, mut writer) = (ensemble.open(1), ensemble.open(1));
    writer.set("/", &[1; 1_000]);
    ensemble.wait(100);
    // The change is applied while the read waits for its data from disk.
    watcher.send(&Request::get_data("/", true));
    writer.set("/", b"new");
    assert_eq!(watcher.reply().unwrap().body.string().unwrap(), vec![1; 1_000]);
    assert!(watcher.take_events().is_empty());
    assert_eq!(watcher.event(), "changed /");
}

#[test]
fn writes_after_a_rejected_write_take_effect_once_and_in_order() {
    let ensemble = Ensemble::of(Cluster::with_limits(1, Limits::with_value_bytes_max(1_024)));
    let mut client = ensemble.open(1);
    client.create("/q", PERSISTENT);
    for request in [enqueue(0), Request::set_data("/q", &[0; 9_000], -1), enqueue(1), enqueue(2)] {
        client.raw.send(&request);
    }
    assert_eq!([(); 4].map(|()| client.reply().unwrap().code), [OK, BAD_ARGUMENTS, OK, OK]);
    assert_eq!(queue_length(&mut client), 3);
}

/// Regression test: a stopping node closed a connection whose requests it had read, so that the
/// client saw a connection loss, also for a write that took effect.
#[test]
fn stopping_node_answers_the_requests_that_it_has_read_and_then_closes() {
    for role in 0..2 {
        let ensemble = Ensemble::start(3);
        let node = ensemble.roles()[role];
        let mut client = ensemble.open(node);
        client.create("/q", PERSISTENT);
        // Each request waits for the previous one.
        for request in [enqueue(0), Request::exists("/q", false), enqueue(1)] {
            client.send(&request);
        }
        ensemble.cluster().stop(node);
        assert_eq!([(); 3].map(|()| client.reply().map(|reply| reply.code)), [Some(OK); 3]);
        client.assert_closes();
        ensemble.wait(500);
        assert_eq!(ensemble.service(node).availability(), service::Availability::Stopping);
        assert_eq!(queue_length(&mut ensemble.resume(ensemble.roles()[0], &client)), 2);
    }
}

#[test]
fn result_for_a_closed_connection_does_not_reach_the_next_connection() {
    let ensemble = Ensemble::start(3);
    let mut old = ensemble.open(1);
    let (session, seen) = (old.session, old.seen);
    old.send(&Request::create("/a", b"", PERSISTENT));
    drop(old);
    // The new connection has the same session, and uses the same xid.
    let mut new = ensemble.connect(1, session, seen).unwrap();
    assert_eq!(new.code(&Request::create("/a", b"", PERSISTENT)), NODE_EXISTS);
}

#[test]
fn old_connection_cannot_write_after_its_session_has_moved() {
    let ensemble = Ensemble::start(3);
    let mut old = ensemble.open(1);
    // The old connection's node does not notice the move on its own.
    ensemble.cluster().pause_hubs(true);
    let mut new = ensemble.resume(2, &old);
    old.send(&Request::create("/late", b"", PERSISTENT));
    old.assert_closes();
    assert_eq!(new.stat("/late"), None);
}

#[test]
fn old_connection_can_neither_read_nor_close_a_session_that_has_moved() {
    let ensemble = Ensemble::start(3);
    ensemble.cluster().pause_hubs(true);
    for request in [Request::get_data("/", false), Request::close()] {
        let mut old = ensemble.open(1);
        let mut new = ensemble.resume(2, &old);
        old.send(&request);
        old.assert_closes();
        new.set("/", b"");
    }
}

#[test]
fn session_that_moves_to_a_lagging_node_never_sees_the_past() {
    let ensemble = Ensemble::start(3);
    let [leader, lagging, _] = ensemble.roles();
    let mut old = ensemble.open(leader);
    ensemble.cluster().isolate(lagging);
    old.create("/e", EPHEMERAL);
    let written = old.set("/e", b"new");
    assert!(ensemble.service(lagging).view().revision < old.seen);
    ensemble.cluster().reconnect();
    let mut new = ensemble.resume(lagging, &old);
    assert_eq!(new.session, old.session);
    assert_eq!(new.stat("/e"), Some(written));
    old.assert_closes();
}

#[test]
fn deposed_leader_answers_neither_a_read_nor_a_ping() {
    let ensemble = Ensemble::start(3);
    let [leader, follower, _] = ensemble.roles();
    let connect = |node| ensemble.connect(node, Session { timeout_ms: 9_000, ..NEW }, 0).unwrap();
    let [mut reader, mut pinger] = [leader; 2].map(connect);
    ensemble.cluster().isolate(leader);
    let has_successor = |it: &mut Cluster| it.service(follower).view().leader;
    ensemble.cluster().run_until(|it| has_successor(it).filter(|hint| hint.node != leader));
    ensemble.open(follower).set("/", b"new");
    reader.send(&Request::get_data("/", false));
    pinger.send(&Request::ping());
    reader.assert_closes();
    pinger.assert_closes();
}

#[test]
fn writes_that_survive_a_leader_change_are_a_prefix_with_all_acknowledged_ones() {
    const WRITES: usize = 20;
    for (role, lost_at) in [(0, 1), (0, 8), (1, 1), (1, 2), (1, 5), (1, 12)] {
        let ensemble = Ensemble::start(3);
        let roles = ensemble.roles();
        let mut old = ensemble.open(roles[role]);
        old.create("/q", PERSISTENT);
        for number in 0..WRITES {
            if number == lost_at {
                ensemble.cluster().isolate(roles[0]);
            }
            old.send(&enqueue(number));
            ensemble.wait(1);
        }
        let replies = std::iter::from_fn(|| old.reply()).take(WRITES);
        let acknowledged = replies.inspect(|reply| assert_eq!(reply.code, OK)).count();
        let resumed = (0..20).find_map(|_| {
            ensemble.wait(200);
            ensemble.connect(roles[2], old.session, old.seen)
        });
        let mut new = resumed.unwrap();
        let length = queue_length(&mut new);
        assert!(length >= acknowledged, "{length} of {acknowledged} writes, case {role} {lost_at}");
        ensemble.cluster().reconnect();
        ensemble.wait(500);
        assert_eq!(queue_length(&mut new), length, "no write takes effect after the move");
    }
}

#[test]
fn idle_follower_keeps_its_sessions_and_watches_across_a_leader_change() {
    let ensemble = Ensemble::start(3);
    let [leader, first, second] = ensemble.roles();
    let mut watcher = ensemble.open(first);
    watcher.create("/e", EPHEMERAL);
    watcher.ok(&Request::get_data("/e", true));
    ensemble.cluster().stop(leader);
    ensemble.wait(1_500);
    ensemble.open(second).set("/e", b"new");
    assert_eq!(watcher.event(), "changed /e");
    assert_eq!(watcher.data("/e"), "new");
}
