//! Slow disks and slow readers, which must cost a client neither its connection nor its session.

use bytes::Buf;

use crate::harness::*;

const SIX_SECONDS: Session = Session { timeout_ms: 6_000, ..NEW };

/// Sends a ping with the xid that every real client uses for pings.
pub(crate) fn ping(client: &mut Client) {
    client.raw.send_packet(&[0xff, 0xff, 0xff, 0xfe, 0, 0, 0, 11]);
}

/// Runs the cluster and the connection for `ms`, while the client reads `bytes_per_ms`.
fn read_for(ensemble: &Ensemble, client: &mut Client, ms: u64, bytes_per_ms: usize) {
    for _ in 0..ms / 10 {
        ensemble.cluster().step_by(10_000);
        client.run();
        let output = client.raw.connection.buffers().1;
        let bytes = output.len().min(10 * bytes_per_ms);
        if bytes > 0 {
            output.advance(bytes);
            client.raw.connection.process(ensemble.cluster().now_ms());
        }
    }
}

/// Returns a client that owns `/e`, and whose reply of 12 MB is waiting in the node.
fn with_large_reply(ensemble: &Ensemble) -> Client {
    let mut client = ensemble.connect(1, SIX_SECONDS, 0).unwrap();
    client.create("/e", EPHEMERAL);
    client.set("/", &vec![7; 100_000]);
    let reads: Vec<_> = (0..120).map(|_| Request::get_data("/", false)).collect();
    client.send(&Request::multi(&reads).with_opcode(22));
    read_for(ensemble, &mut client, 500, 0);
    assert!(client.raw.connection.buffers().1.len() > 12_000_000);
    client
}

fn is_alive(ensemble: &Ensemble, client: &Client) -> bool {
    let has_session = ensemble.open(1).stat("/e").is_some();
    assert_eq!(has_session, !client.raw.connection.is_closed());
    has_session
}

/// Regression: the node read no ping while a large reply was unsent, and the session expired.
#[test]
fn pings_keep_a_session_alive_while_a_large_reply_is_unsent() {
    let ensemble = Ensemble::start(1);
    let mut client = with_large_reply(&ensemble);
    for _ in 0..15 {
        ping(&mut client);
        read_for(&ensemble, &mut client, 1_000, 0);
    }
    assert!(is_alive(&ensemble, &client));
}

#[test]
fn client_with_a_large_reply_lives_exactly_while_it_reads() {
    for has_next_request in [true, false] {
        let ensemble = Ensemble::start(1);
        let mut client = with_large_reply(&ensemble);
        if has_next_request {
            client.send(&Request::exists("/", false));
        }
        read_for(&ensemble, &mut client, 15_000, 500);
        assert!(is_alive(&ensemble, &client));
        read_for(&ensemble, &mut client, 8_000, 0);
        assert!(!is_alive(&ensemble, &client));
    }
}

#[test]
fn client_that_sends_a_large_request_slowly_keeps_its_session() {
    let ensemble = Ensemble::start(1);
    let mut client = ensemble.connect(1, SIX_SECONDS, 0).unwrap();
    client.create("/e", EPHEMERAL);
    // The length of a packet of 960 KiB.
    client.raw.send_bytes(&[0, 0x0f, 0, 0]);
    for _ in 0..15 {
        client.raw.send_bytes(&vec![0; 50_000]);
        read_for(&ensemble, &mut client, 1_000, 0);
    }
    assert!(is_alive(&ensemble, &client));
}

/// Regression: every stall of all disks closed all connections.
#[test]
fn stalled_disks_delay_a_write_but_not_the_pings_behind_it() {
    for nodes in [1, 3] {
        let ensemble = Ensemble::start(nodes);
        let node = ensemble.cluster().follower();
        let mut client = ensemble.connect(node, SIX_SECONDS, 0).unwrap();
        (1..=nodes).for_each(|id| ensemble.cluster().disk(id).stall(4_000_000));
        let write = client.send(&Request::create("/a", b"", PERSISTENT));
        for _ in 0..3 {
            ensemble.wait(1_000);
            ping(&mut client);
            assert_eq!(client.reply().unwrap().xid, -2);
        }
        let reply = client.reply().unwrap();
        assert_eq!((reply.xid, reply.code), (write, OK));
    }
}

#[test]
fn handshake_waits_for_stalled_disks_as_long_as_the_session_timeout() {
    let ensemble = Ensemble::start(1);
    ensemble.cluster().disk(1).stall(12_000_000);
    assert!(ensemble.connect(1, NEW, 0).is_some());
}

/// Regression: the handshake waited for a commit, for which clients allow only their timeout divided
/// by the number of servers. With slow disks, they never resumed their sessions.
#[test]
fn resume_does_not_wait_for_the_disks_but_its_requests_do() {
    for node in 0..3 {
        let ensemble = Ensemble::start(3);
        let roles = ensemble.roles();
        let mut old = ensemble.connect(roles[(node + 1) % 3], SIX_SECONDS, 0).unwrap();
        old.create("/e", EPHEMERAL);
        ensemble.wait(100);
        (1..=3).for_each(|id| ensemble.cluster().disk(id).stall(4_000_000));
        old.send(&Request::set_data("/e", b"in flight", -1));
        ensemble.wait(10);
        let start_ms = ensemble.cluster().now_ms();
        let mut new = ensemble.resume(roles[node], &old);
        assert_eq!(new.session, old.session);
        assert!(ensemble.cluster().now_ms() < start_ms + 500);

        old.send(&Request::set_data("/e", b"too late", -1));
        let read = new.send(&Request::get_data("/e", false));
        for _ in 0..3 {
            ensemble.wait(1_000);
            ping(&mut new);
            assert_eq!(new.reply().unwrap().xid, -2);
        }
        let mut reply = new.reply().unwrap();
        assert_eq!((reply.xid, text(&mut reply.body).as_str()), (read, "in flight"));
        new.create("/f", EPHEMERAL);
        assert_eq!(new.data("/e"), "in flight");
    }
}

#[test]
fn wrong_password_is_rejected_without_the_disks() {
    let ensemble = Ensemble::start(3);
    let (old, node) = (ensemble.open(1), ensemble.cluster().follower());
    ensemble.wait(100);
    (1..=3).for_each(|id| ensemble.cluster().disk(id).stall(4_000_000));
    let start_ms = ensemble.cluster().now_ms();
    let wrong = Session { password: old.session.password ^ 2, ..old.session };
    assert_eq!(ensemble.connect(node, wrong, 0).unwrap().session.timeout_ms, 0);
    assert!(ensemble.cluster().now_ms() < start_ms + 500);
}

#[test]
fn resume_with_a_longer_timeout_waits_for_its_commit() {
    let ensemble = Ensemble::start(1);
    let old = ensemble.connect(1, SIX_SECONDS, 0).unwrap();
    ensemble.cluster().disk(1).stall(2_000_000);
    let start_ms = ensemble.cluster().now_ms();
    let new = ensemble.connect(1, Session { timeout_ms: 20_000, ..old.session }, 0).unwrap();
    assert_eq!(new.session.timeout_ms, 20_000);
    assert!(ensemble.cluster().now_ms() >= start_ms + 2_000);
}

/// Regression: a request failed after 3 s without a leader, whatever the session timeout was.
#[test]
fn write_waits_for_a_leader_for_a_third_of_the_session_timeout() {
    let ensemble = Ensemble::start(3);
    let [leader, node, _] = ensemble.roles();
    let mut client = ensemble.open(node);
    ensemble.cluster().isolate(leader);
    ensemble.cluster().isolate(node);
    read_for(&ensemble, &mut client, 2_000, 0);
    client.send(&Request::create("/a", b"", PERSISTENT));
    read_for(&ensemble, &mut client, 8_000, 0);
    ensemble.cluster().reconnect();
    assert_eq!(client.reply().map(|reply| reply.code), Some(OK));
}
