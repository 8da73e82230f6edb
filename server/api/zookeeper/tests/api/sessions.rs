//! The lifetime of sessions and their ephemeral znodes, and read-only connections.

use crate::harness::*;

const SHORT: Session = Session { timeout_ms: 1_000, ..NEW };
const READ_ONLY: Session = Session { is_read_only: true, ..NEW };

#[test]
fn timeout_is_clamped_and_each_session_has_its_own_id_and_password() {
    let ensemble = Ensemble::start(1);
    let open = |timeout_ms| ensemble.connect(1, Session { timeout_ms, ..NEW }, 0).unwrap().session;
    let [first, second, third, negative] = [1, 5_000, 900_000, u32::MAX].map(open);
    let timeouts = [first, second, third, negative].map(|it| it.timeout_ms);
    assert_eq!(timeouts, [1_000, 5_000, 40_000, 1_000]);
    assert!(first.id != 0 && first.id != second.id && first.password != second.password);
}

#[test]
fn close_follows_earlier_writes_and_deletes_all_ephemerals_in_one_step() {
    let ensemble = Ensemble::start(3);
    let (mut owner, mut watcher) = (ensemble.open(1), ensemble.open(2));
    watcher.create("/a", PERSISTENT);
    watcher.create("/a/kept", EPHEMERAL);
    for path in ["/a/1", "/a/2", "/b"] {
        owner.raw.send(&Request::create(path, &[7; 100], EPHEMERAL));
    }
    owner.raw.send(&Request::close());
    owner.raw.send(&Request::create("/after", b"", PERSISTENT));
    let [.., created, closed] = [(); 4].map(|()| owner.reply().unwrap());
    assert_eq!((created.code, closed.code, closed.zxid), (OK, OK, created.zxid + 1));
    owner.assert_closes();
    assert_eq!(watcher.children("/a"), ["kept"]);
    assert_eq!(watcher.children("/"), ["a", "zookeeper"]);
    assert_eq!(["/", "/a"].map(|path| watcher.stat(path).unwrap().pzxid), [closed.zxid; 2]);
    assert_eq!(ensemble.resume(3, &owner).session, Session::default());
}

#[test]
fn silent_session_expires_after_its_timeout_and_is_told_so() {
    let ensemble = Ensemble::start(3);
    let mut watcher = ensemble.open(1);
    let mut owner = ensemble.connect(ensemble.roles()[1], SHORT, 0).unwrap();
    ensemble.wait(100);
    let last_ms = ensemble.cluster().now_ms();
    owner.create("/e", EPHEMERAL);
    let (session, seen) = (owner.session, owner.seen);
    drop(owner);
    watcher.ok(&Request::exists("/e", true));
    assert_eq!(watcher.event(), "deleted /e");
    let silent_ms = ensemble.cluster().now_ms() - last_ms;
    assert!((1_000..1_500).contains(&silent_ms), "{silent_ms} ms");
    let mut late = ensemble.connect(2, session, seen).unwrap();
    assert_eq!(late.session, Session::default());
    late.assert_closes();
}

#[test]
fn pings_and_reads_on_a_follower_keep_a_session_alive() {
    let ensemble = Ensemble::start(3);
    for request in [Request::ping(), Request::exists("/", false)] {
        let mut client = ensemble.connect(ensemble.roles()[1], SHORT, 0).unwrap();
        let path = client.create("/e", EPHEMERAL | SEQUENTIAL);
        for _ in 0..8 {
            ensemble.wait(330);
            client.ok(&request);
        }
        assert!(client.stat(&path).is_some());
    }
}

#[test]
fn connection_of_a_session_that_an_operator_ends_is_closed() {
    let ensemble = Ensemble::start(1);
    let mut client = ensemble.open(1);
    client.create("/e", EPHEMERAL);
    let close = protocol::Request::SessionClose { session: client.session.id };
    ensemble.native(service::authenticator::Caller::Administrator, close).unwrap();
    client.assert_closes();
    assert_eq!(ensemble.open(1).stat("/e"), None);
}

#[test]
fn isolated_node_closes_its_connections_and_by_default_accepts_none() {
    let ensemble = Ensemble::start(3);
    let node = ensemble.roles()[1];
    let mut client = ensemble.connect(node, Session { timeout_ms: 9_000, ..NEW }, 0).unwrap();
    ensemble.isolate(node);
    client.assert_closes();
    assert!(ensemble.connect(node, READ_ONLY, 0).is_none());
}

#[test]
fn read_only_connection_reads_stale_data_until_the_node_has_a_leader() {
    let mut ensemble = Ensemble::start(3);
    ensemble.options.serves_read_only = true;
    let [leader, node, _] = ensemble.roles();
    let (mut writer, mut old) = (ensemble.open(leader), ensemble.open(node));
    old.set("/", b"old");
    assert!(!ensemble.connect(node, READ_ONLY, 0).unwrap().session.is_read_only);
    ensemble.isolate(node);
    writer.set("/", b"new");

    let resumed = Session { is_read_only: true, ..old.session };
    assert!(ensemble.connect(node, NEW, 0).is_none(), "the client must accept stale reads");
    assert!(ensemble.connect(node, READ_ONLY, writer.seen).is_none(), "it would see the past");
    assert!(ensemble.connect(node, Session { password: 1, ..resumed }, 0).is_none());
    assert_eq!(ensemble.connect(node, resumed, old.seen).unwrap().session, resumed);

    let mut client = ensemble.connect(node, READ_ONLY, 0).unwrap();
    assert!(client.session.is_read_only);
    assert_eq!(client.data("/"), "old");
    client.ok(&Request::ping());
    for request in [Request::set_data("/", b"", -1), Request::multi(&[]), Request::sync("/")] {
        assert_eq!(client.code(&request), NOT_READ_ONLY);
    }
    ensemble.cluster().reconnect();
    client.assert_closes();
}

/// Regression: a node that had restarted without a quorum accepted no read-only connection.
#[test]
fn restarted_node_serves_read_only_connections_unless_its_log_may_change_an_acl() {
    let close = Request::set_acl("/a", &[(31, "digest", "a:b")], -1);
    for (uncommitted, is_served) in [(Request::set_data("/a", b"lost", -1), true), (close, false)] {
        let mut ensemble = Ensemble::start(3);
        ensemble.options.serves_read_only = true;
        let [node, ..] = ensemble.roles();
        let mut writer = ensemble.open(node);
        writer.ok(&Request::create("/a", b"committed", PERSISTENT));
        ensemble.cluster().isolate(node);
        writer.send(&uncommitted);
        ensemble.wait(10);
        ensemble.cluster().restart(node);
        ensemble.wait(3_000);
        let data = ensemble.connect(node, READ_ONLY, 0).map(|mut client| client.data("/a"));
        assert_eq!(data, is_served.then(|| "committed".into()));
    }
}
