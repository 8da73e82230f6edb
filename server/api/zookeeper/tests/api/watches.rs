//! Which changes trigger which watches, and how a client restores its watches.

use service::authenticator::Caller;

use crate::harness::*;

/// Creates `/a`, gives it data, a child and a grandchild, and deletes all three.
fn life_cycle() -> [Request; 8] {
    [
        Request::create("/a", b"", PERSISTENT),
        Request::set_data("/a", b"x", -1),
        Request::set_acl("/a", &[(31, "ip", "10.0.0.1")], -1),
        Request::create("/a/b", b"", PERSISTENT),
        Request::create("/a/b/c", b"", PERSISTENT),
        Request::delete("/a/b/c", -1),
        Request::delete("/a/b", -1),
        Request::delete("/a", -1),
    ]
}

/// Sets `watches` after `start` steps of the life cycle, and returns the events of the other steps.
fn events_from(start: usize, watches: &[Request]) -> Vec<String> {
    let ensemble = Ensemble::start(1);
    let (mut client, mut writer) = (ensemble.open(1), ensemble.open(1));
    for (step, write) in life_cycle().iter().enumerate() {
        for watch in watches.iter().filter(|_| step == start) {
            client.call(watch);
        }
        writer.ok(write);
    }
    client.sync_events()
}

#[test]
fn one_time_watch_fires_once_for_its_kind_of_change() {
    let (data, children) = (Request::get_data("/a", true), Request::get_children("/a", true));
    let exists = Request::exists("/a", true);
    let cases = [
        (0, &exists, "created /a"),
        (1, &exists, "changed /a"),
        (1, &data, "changed /a"),
        (2, &data, "deleted /a"),
        (1, &children, "children /a"),
        (4, &children, "children /a"),
        (7, &children, "deleted /a"),
    ];
    for (start, watch, event) in cases {
        assert_eq!(events_from(start, std::slice::from_ref(watch)), [event], "{start} {watch:?}");
    }
    let all = [data, children, exists];
    assert_eq!(events_from(7, &all), ["deleted /a"], "one event serves all watches");
    assert!(events_from(0, &all[..2]).is_empty(), "a failed read sets no watch");
}

#[test]
fn persistent_watch_reports_a_znode_and_its_list_of_children() {
    let expected = ["created /a", "changed /a", "children /a", "children /a", "deleted /a"];
    assert_eq!(events_from(0, &[Request::add_watch("/a", false)]), expected);
}

#[test]
fn recursive_watches_report_each_change_in_the_subtree_once() {
    let created = ["created /a", "changed /a", "created /a/b", "created /a/b/c"];
    let expected = [&created[..], &["deleted /a/b/c", "deleted /a/b", "deleted /a"]].concat();
    let watches = ["/a", "/", "/a/b"].map(|path| Request::add_watch(path, true));
    assert_eq!(events_from(0, &watches[..1]), expected);
    assert_eq!(events_from(0, &watches), expected);
}

#[test]
fn idle_client_of_a_follower_gets_the_event_with_the_zxid_of_the_change() {
    let ensemble = Ensemble::start(3);
    let [_, mut watcher, mut writer] = ensemble.roles().map(|node| ensemble.open(node));
    watcher.ok(&Request::get_data("/", true));
    let zxid = writer.set("/", b"").mzxid;
    assert!(matches!(watcher.next(), Some(Packet::Event(event)) if event.zxid == zxid));
}

#[test]
fn removed_watch_is_silent_and_leaves_the_other_kinds() {
    let ensemble = Ensemble::start(1);
    let mut client = ensemble.open(1);
    let [check, remove] = [17, 18].map(|op| move |kind| Request::new(op).string("/").int(kind));
    let watches = [
        (1, Request::get_children("/", true)),
        (2, Request::get_data("/", true)),
        (4, Request::add_watch("/", false)),
        (5, Request::add_watch("/", true)),
    ];
    for (_, watch) in &watches {
        client.ok(watch);
    }
    for (kind, _) in watches {
        let steps = [check(3), check(kind), remove(kind), check(kind), remove(kind)];
        assert_eq!(steps.map(|it| client.code(&it)), [OK, OK, OK, NO_WATCHER, NO_WATCHER]);
    }
    assert_eq!(ensemble.watches(), 0);
    client.set("/", b"");
    client.create("/a", PERSISTENT);
    assert!(client.sync_events().is_empty());
}

#[test]
fn watch_reports_only_znodes_that_the_client_may_read() {
    let ensemble = Ensemble::start(1);
    let (mut watcher, mut writer) = (ensemble.open(1), ensemble.open(1));
    watcher.ok(&Request::add_watch("/", true));
    // The ACLs that apply are those at the time of the change, although they no longer exist.
    ensemble.cluster().pause_hubs(true);
    for (path, address) in [("/hidden", "10.9.9.9"), ("/shown", "10.0.0.1")] {
        writer.ok(&Request::create_with_acl(path, &[(31, "ip", address)]));
        writer.ok(&Request::delete(path, -1));
    }
    assert_eq!(watcher.sync_events(), ["created /shown", "deleted /shown"]);
}

#[test]
fn restored_watches_report_missed_changes_and_then_new_ones() {
    let ensemble = Ensemble::start(3);
    let (mut old, mut writer) = (ensemble.open(1), ensemble.open(2));
    for path in ["/changed", "/deleted", "/parent", "/same"] {
        old.create(path, PERSISTENT);
    }
    writer.set("/changed", b"");
    writer.ok(&Request::delete("/deleted", -1));
    writer.create("/parent/child", PERSISTENT);
    writer.create("/created", PERSISTENT);

    let mut client = ensemble.resume(3, &old);
    let (data, absent) = (["/changed", "/deleted", "/same"], ["/created", "/later"]);
    let lists = [&data[..], &absent, &["/parent", "/same"], &["/p"], &["/parent/child"]];
    let reply = client.call(&Request::set_watches(old.seen, lists));
    assert_eq!((reply.code, reply.zxid), (OK, old.seen), "more watches may follow");
    let missed = ["changed /changed", "deleted /deleted", "created /created", "children /parent"];
    assert_eq!(client.take_events(), missed);

    for path in ["/changed", "/same"] {
        writer.set(path, b"");
    }
    for path in ["/later", "/same/child", "/p", "/parent/child/x", "/parent/other"] {
        writer.create(path, PERSISTENT);
    }
    let new = ["changed /same", "created /later", "children /same", "created /p"];
    assert_eq!(client.sync_events(), [&new[..], &["created /parent/child/x"]].concat());

    client.ok(&Request::new(101).long(old.seen).strings(&["/same"]).strings(&[]).strings(&[]));
    assert_eq!(client.take_events(), ["changed /same"], "the older request has three lists");
}

#[test]
fn compaction_of_unmatched_changes_loses_no_event() {
    // Regression test: a full disk compacts all history, and that disconnected every watcher.
    let ensemble = Ensemble::start(1);
    let (mut watcher, mut writer) = (ensemble.open(1), ensemble.open(1));
    watcher.ok(&Request::add_watch("/", true));
    ensemble.cluster().pause_hubs(true);
    for paths in [["/a", "/b"], ["/c", "/d"]] {
        for path in paths {
            writer.create(path, PERSISTENT);
        }
        ensemble
            .native(Caller::Nobody, protocol::Request::Compact { revision: writer.seen })
            .unwrap();
    }
    writer.set("/", b"");
    let expected = ["created /a", "created /b", "created /c", "created /d", "changed /"];
    assert_eq!(watcher.sync_events(), expected);
}

#[test]
fn revision_with_more_changes_than_one_matching_step_delivers_every_event_before_a_reply() {
    let ensemble = Ensemble::start(1);
    let (mut client, mut writer) = (ensemble.open(1), ensemble.open(1));
    client.ok(&Request::add_watch("/", true));
    let paths = || (0..2_500).map(|number| format!("/{number}"));
    let creates: Vec<_> = paths().map(|path| Request::create(&path, b"", PERSISTENT)).collect();
    writer.ok(&Request::multi(&creates));
    let expected: Vec<_> = paths().map(|path| format!("created {path}")).collect();
    assert_eq!(client.sync_events(), expected);
}
