//! Invalid requests, and clients that would exhaust a node's memory.

use protocol::Limits;
use service::simulated::Cluster;

use crate::harness::*;

const BUDGET_BYTES: u64 = 8 << 20;

fn with_small_budget() -> Ensemble {
    Ensemble::of(Cluster::with_budget(1, Limits::default(), BUDGET_BYTES))
}

fn held_bytes(ensemble: &Ensemble) -> u64 {
    ensemble.cluster().budget(1).held_bytes()
}

#[test]
fn invalid_paths_are_rejected_and_find_nothing() {
    let mut client = Ensemble::start(1).open(1);
    client.create("/a", PERSISTENT);
    client.create("/a/b", PERSISTENT);
    // Keys encode a slash as 0 or 1, so two of these paths resemble the key of `/a/b`.
    for path in ["", "a", "/a/", "/.", "/a/..", "/a\0b", "/a\u{1}b", "/\u{7f}", "/\u{1f600}"] {
        let writes = [
            Request::create(path, &[7; 100], PERSISTENT),
            Request::set_data(path, &[7; 100], -1),
            Request::set_acl(path, Request::OPEN_ACL, -1),
        ];
        assert_eq!(writes.map(|it| client.code(&it)), [BAD_ARGUMENTS; 3], "{path:?}");
        let deleted = client.code(&Request::delete(path, -1));
        assert!([BAD_ARGUMENTS, NO_NODE].contains(&deleted), "{path:?}");
        let reads = [Request::get_data(path, true), Request::get_children(path, true)];
        assert_eq!(reads.map(|it| client.code(&it)), [NO_NODE; 2], "{path:?}");
    }
    assert_eq!(client.children("/a"), ["b"]);
}

#[test]
fn path_may_have_4000_bytes_including_its_sequence_number() {
    let mut client = Ensemble::start(1).open(1);
    let path = |bytes: usize| format!("/{}", "a".repeat(bytes - 1));
    let mut create = |bytes, flags| client.code(&Request::create(&path(bytes), &[7; 100], flags));
    assert_eq!([create(4_000, 0), create(3_990, SEQUENTIAL)], [OK; 2]);
    assert_eq!(
        [create(4_001, 0), create(3_991, SEQUENTIAL), create(70_000, 0)],
        [BAD_ARGUMENTS; 3]
    );
    assert_eq!(client.data(&path(4_000)), vec![7; 100]);
    for request in [Request::delete(&path(70_000), -1), Request::exists(&path(70_000), true)] {
        assert_eq!(client.code(&request), NO_NODE);
    }
}

#[test]
fn every_truncation_of_a_request_is_a_marshalling_error() {
    let mut client = Ensemble::start(1).open(1);
    let create = Request::create("/a", b"data", PERSISTENT);
    let requests = [
        Request::multi(&[create.clone(), Request::check("/a", 0), Request::delete("/a", 0)]),
        Request::multi(&[Request::get_data("/", false)]).with_opcode(22),
        Request::create("/a", b"", 5).with_opcode(21).long(1),
        create,
        Request::set_data("/", b"data", -1),
        Request::set_acl("/", Request::OPEN_ACL, -1),
        Request::get_children("/", true),
        Request::add_watch("/", true),
        Request::set_watches(0, [&["/a"]; 5]),
    ];
    let root = client.stat("/");
    for Request { opcode, body } in requests {
        for length in 0..body.len() {
            let request = Request { opcode, body: body[..length].into() };
            assert_eq!(client.code(&request), MARSHALLING_ERROR, "{request:?}");
        }
    }
    assert_eq!(client.stat("/"), root);
}

#[test]
fn negative_and_huge_lengths_within_a_request_are_marshalling_errors() {
    let mut client = Ensemble::start(1).open(1);
    for length in [-2, i32::MIN, i32::MAX] {
        let requests = [
            Request::new(4).int(length).bool(false),
            Request::new(5).string("/").int(length).int(-1),
            Request::new(7).string("/").int(length).int(-1),
            Request::new(101).long(0).int(length),
        ];
        assert_eq!(requests.map(|it| client.code(&it)), [MARSHALLING_ERROR; 4], "{length}");
    }
    let nested = Request::multi(&[Request::multi(&[])]);
    for request in
        [nested, Request::new(106).string("/").int(2), Request::new(18).string("/").int(0)]
    {
        assert_eq!(client.code(&request), MARSHALLING_ERROR);
    }
}

#[test]
fn invalid_packet_length_closes_after_the_earlier_replies_and_spares_the_session() {
    let ensemble = Ensemble::start(1);
    let mut client = ensemble.open(1);
    for length in [-1, i32::MIN, 0, 7, 0x10_0000, i32::MAX] {
        client.raw.send(&Request::create("/e", b"", EPHEMERAL | SEQUENTIAL));
        client.raw.send_bytes(&Request::new(0).int(length).long(0).body);
        assert_eq!(client.reply().unwrap().code, OK, "{length}");
        client.assert_closes();
        client = ensemble.resume(1, &client);
    }
    assert_eq!(ensemble.sessions_and_ephemerals(), (1, 6));
}

#[test]
fn packet_may_have_exactly_the_configured_size() {
    let mut ensemble = Ensemble::start(1);
    ensemble.options.packet_bytes_max = 1_000;
    let mut client = ensemble.open(1);
    client.set("/", &[7; 979]);
    client.send(&Request::set_data("/", &[7; 980], -1));
    client.assert_closes();
}

/// Regression test: the allowance for the rest of the command also admitted up to 4 KiB more data.
#[test]
fn data_above_the_size_limit_for_values_is_rejected() {
    let mut client =
        Ensemble::of(Cluster::with_limits(1, Limits::with_value_bytes_max(1_000))).open(1);
    assert_eq!(client.code(&Request::set_data("/", &[7; 1_001], -1)), BAD_ARGUMENTS);
    assert_eq!(client.set("/", &[7; 1_000]).version, 1);
}

#[test]
fn packet_may_arrive_byte_by_byte_but_must_be_completed_in_time() {
    let ensemble = Ensemble::start(1);
    let mut client = ensemble.connect(1, Session { timeout_ms: 1_000, ..NEW }, 0).unwrap();
    for byte in *b"\0\0\0\x0e\0\0\0\x07\0\0\0\x03\0\0\0\x01/\0" {
        client.raw.send_bytes(&[byte]);
        client.run();
    }
    assert!(matches!(client.reply(), Some(Reply { xid: 7, code: OK, .. })));
    client.raw.send_bytes(b"\0\0\0\x0e\0\0");
    client.assert_closes();
}

#[test]
fn unknown_operation_is_unimplemented_and_closes() {
    let ensemble = Ensemble::start(1);
    for opcode in [0, 10, 20, 999, -1, -10, i32::MIN] {
        let mut client = ensemble.open(1);
        client.raw.send(&Request::new(opcode));
        client.raw.send(&Request::create("/after", b"", PERSISTENT));
        assert_eq!(client.reply().unwrap().code, UNIMPLEMENTED, "{opcode}");
        client.assert_closes();
    }
    assert_eq!(ensemble.open(1).stat("/after"), None);
}

#[test]
fn malformed_or_missing_handshake_opens_no_session() {
    let ensemble = Ensemble::start(1);
    for body in [&[0; 0][..], &[0; 27], &[0; 2_000]] {
        let mut client = ensemble.dial(1, |_| {});
        client.raw.send_packet(body);
        client.assert_closes();
    }
    assert!(ensemble.dial(1, |_| {}).next().is_none());
    assert_eq!(ensemble.sessions_and_ephemerals(), (0, 0));
}

#[test]
fn wrong_password_is_told_that_the_session_has_expired_and_does_not_disturb_it() {
    let ensemble = Ensemble::start(1);
    let mut owner = ensemble.open(1);
    let Session { id, password, .. } = owner.session;
    for (id, password) in [(id, password ^ 1), (id, 0), (id + 1, password), (u64::MAX, 0)] {
        let mut client = ensemble.connect(1, Session { id, password, ..NEW }, 0).unwrap();
        assert_eq!(client.session, Session::default());
        client.assert_closes();
    }
    owner.create("/e", EPHEMERAL);
}

#[test]
fn client_that_has_seen_a_later_zxid_is_closed_without_a_reply() {
    let ensemble = Ensemble::start(3);
    let mut owner = ensemble.open(1);
    owner.set("/", b"");
    for node in 1..=3 {
        assert!(ensemble.connect(node, NEW, owner.seen + 1).is_none());
        assert!(ensemble.connect(node, owner.session, 1 << 40).is_none());
    }
    owner.set("/", b"");
}

/// Regression test: while the handshake waited for a leader, the connection buffered everything
/// that followed an invalid length.
#[test]
fn input_stays_in_the_socket_during_the_handshake() {
    let ensemble = Ensemble::start(1);
    for length in [-1, i32::MAX] {
        let mut client = ensemble.dial(1, |_| {});
        client.raw.send_handshake(NEW, 0);
        client.raw.send_bytes(&Request::new(0).int(length).body);
        client.raw.send_bytes(&vec![0; 4 << 20]);
        client.run();
        assert!(client.raw.unsent_bytes() > 3 << 20, "{length}");
    }
}

#[test]
fn flood_of_watches_closes_only_its_connection_within_the_budget() {
    let ensemble = with_small_budget();
    let (mut flooder, mut other) = (ensemble.open(1), ensemble.open(1));
    other.ok(&Request::get_data("/", true));
    let accepted = (0..10_000).take_while(|number| {
        flooder.send(&Request::exists(&format!("/{number:02000}"), true));
        assert!(held_bytes(&ensemble) < BUDGET_BYTES / 2);
        flooder.reply().is_some()
    });
    assert!((500..2_000).contains(&accepted.count()));
    drop(flooder);
    assert_eq!(ensemble.watches(), 1);
    other.set("/", b"");
    assert_eq!(other.take_events(), ["changed /"]);
    drop(other);
    assert_eq!(held_bytes(&ensemble), 0);
}

#[test]
fn client_that_does_not_read_its_replies_is_paused_and_loses_none() {
    const READS: usize = 3_000;
    let ensemble = with_small_budget();
    let mut client = ensemble.open(1);
    client.set("/", &[7; 10_000]);
    for _ in 0..READS {
        client.raw.send(&Request::get_data("/", false));
    }
    for _ in 0..200 {
        client.run();
        ensemble.wait(1);
        assert!(held_bytes(&ensemble) < BUDGET_BYTES / 2);
    }
    ensemble.open(1).create("/other", PERSISTENT);
    for _ in 0..READS {
        assert_eq!(client.reply().unwrap().body.string().unwrap().len(), 10_000);
    }
}

#[test]
fn client_that_does_not_read_its_events_is_closed_within_the_budget() {
    let ensemble = with_small_budget();
    let (mut watcher, mut writer) = (ensemble.open(1), ensemble.open(1));
    let path = writer.create(&format!("/{}", "a".repeat(1_000)), PERSISTENT);
    // Other clients hold half of the budget.
    let mut others = ensemble.service(1).reservation();
    others.hold(4 << 20);
    watcher.ok(&Request::add_watch("/", true));
    let multi = Request::multi(&vec![Request::set_data(&path, b"", -1); 40]);
    for _ in 0..150 {
        writer.ok(&multi);
        watcher.run();
        assert!(held_bytes(&ensemble) < BUDGET_BYTES);
        if watcher.raw.connection.is_closed() {
            return;
        }
    }
    panic!("the connection is still open");
}

/// Regression test: a large request closed its connection while other clients held the memory.
#[test]
fn large_request_waits_for_memory() {
    let ensemble = with_small_budget();
    let mut client = ensemble.open(1);
    let hold = |_| {
        let mut other = ensemble.service(1).reservation();
        other.hold(128 << 10);
        other
    };
    let others: Vec<_> = (0..BUDGET_BYTES >> 17).map(hold).collect();
    client.raw.send(&Request::set_data("/", &vec![7; 100_000], -1));
    for _ in 0..10 {
        client.run();
        ensemble.wait(50);
    }
    assert!(client.raw.unsent_bytes() > 0 && !client.raw.connection.is_closed());
    drop(others);
    assert!(client.reply().is_some());
    assert_eq!(client.data("/").len(), 100_000);
}
