//! The operations on znodes, their create modes, and `multi`.

use znode::Stat;

use crate::harness::*;

fn create_with_ttl(path: &str, flags: i32, ttl_ms: u64) -> Request {
    Request::create(path, b"", flags).with_opcode(21).long(ttl_ms)
}

/// Returns the error code of each operation of a `multi` that fails.
pub(crate) fn multi_errors(client: &mut Client, operations: &[Request]) -> Vec<i32> {
    let mut body = client.ok(&Request::multi(operations));
    let next = || {
        let (kind, code) = result_header(&mut body)?;
        assert_eq!((kind, body.i32()), (-1, Ok(code)));
        Some(code)
    };
    std::iter::from_fn(next).collect()
}

#[test]
fn new_tree_has_the_built_in_znodes_which_cannot_be_deleted() {
    let mut client = Ensemble::start(1).open(1);
    assert_eq!(client.children("/"), ["zookeeper"]);
    assert_eq!(client.children("/zookeeper"), ["config", "quota"]);
    assert_eq!(client.stat("/"), Some(Stat { cversion: -1, num_children: 1, ..Stat::default() }));
    assert_eq!(client.data("/zookeeper/config"), "");
    assert_eq!(client.code(&Request::set_data("/zookeeper/config", b"", -1)), NO_AUTH);
    for path in ["/", "/zookeeper", "/zookeeper/quota", "/zookeeper/config"] {
        assert_eq!(client.code(&Request::delete(path, -1)), BAD_ARGUMENTS, "{path}");
    }
    assert_eq!(client.code(&Request::new(16)), RECONFIG_DISABLED);
}

#[test]
fn config_znode_lists_the_configured_servers() {
    let mut ensemble = Ensemble::start(1);
    let servers = [(1, "zk-1:2181".to_owned()), (2, "[::1]:2182".to_owned())];
    ensemble.options.ensemble = zookeeper::Ensemble::new(&servers.into());
    let mut client = ensemble.open(1);
    let list = "server.1=zk-1:2888:3888:participant;zk-1:2181\n\
                server.2=[::1]:2888:3888:participant;[::1]:2182\nversion=0";
    assert_eq!(client.data("/zookeeper/config"), list);
    assert_eq!(client.stat("/zookeeper/config").unwrap().data_length as usize, list.len());
    assert_eq!(client.data("/zookeeper/quota"), "");
    let reads = Request::multi(&[Request::get_data("/zookeeper/config", false)]).with_opcode(22);
    let mut body = client.ok(&reads);
    assert_eq!((result_header(&mut body), text(&mut body)), (Some((4, OK)), list.to_owned()));
}

#[test]
fn disabled_ttl_znode_is_rejected_and_the_connection_stays_open() {
    let mut ensemble = Ensemble::start(1);
    ensemble.options.rejects_ttl_znodes = true;
    let (mut client, create) = (ensemble.open(1), create_with_ttl("/a", 5, 1_000));
    assert_eq!(client.code(&create), UNIMPLEMENTED);
    assert_eq!(multi_errors(&mut client, &[create]), [UNIMPLEMENTED]);
    assert_eq!(client.stat("/a"), None);
}

#[test]
fn stat_follows_each_change_to_a_znode_and_its_children() {
    let ensemble = Ensemble::start(3);
    let mut client = ensemble.open(ensemble.roles()[1]);
    let Reply { zxid: czxid, mut body, .. } = client.call(&Request::create("/a", b"one", 0));
    let (path, created) = (text(&mut body), body.stat().unwrap());
    let (mzxid, pzxid, ctime, mtime) = (czxid, czxid, created.ctime, created.ctime);
    let expected = Stat { czxid, mzxid, pzxid, ctime, mtime, data_length: 3, ..Stat::default() };
    assert_eq!((&path[..], created), ("/a", expected));

    ensemble.wait(50);
    let written = client.set("/a", b"three");
    let (mzxid, mtime) = (czxid + 1, written.mtime);
    assert_eq!(written, Stat { mzxid, mtime, version: 1, data_length: 5, ..created });
    assert!(mtime >= ctime + 50);

    client.create("/a/b", PERSISTENT);
    client.create("/a/c", PERSISTENT);
    client.ok(&Request::delete("/a/b", 0));
    let parent = Stat { cversion: 3, num_children: 1, pzxid: czxid + 4, ..written };
    assert_eq!(client.stat("/a"), Some(parent));

    let stat = client.ok(&Request::set_acl("/a", Request::OPEN_ACL, 0)).stat();
    assert_eq!(stat, Ok(Stat { aversion: 1, ..parent }));
}

#[test]
fn failed_operation_reports_its_reason_and_changes_nothing() {
    let mut client = Ensemble::start(1).open(1);
    client.create("/a", PERSISTENT);
    client.create("/a/e", EPHEMERAL);
    let zxid = client.seen;
    let cases = [
        (Request::create("/a", b"", 0), NODE_EXISTS),
        (Request::create("/", b"", 0), NODE_EXISTS),
        (Request::create("/b/c", b"", 0), NO_NODE),
        (Request::create("/a/e/c", b"", 0), NO_CHILDREN_FOR_EPHEMERALS),
        (Request::create("/b", b"", 7), BAD_ARGUMENTS),
        (Request::create("/b", b"", 5), BAD_ARGUMENTS),
        (create_with_ttl("/b", 5, 0), BAD_ARGUMENTS),
        (create_with_ttl("/b", 5, 1 << 40), BAD_ARGUMENTS),
        (create_with_ttl("/b", PERSISTENT, 1), BAD_ARGUMENTS),
        (Request::delete("/a", -1), NOT_EMPTY),
        (Request::delete("/a", 1), BAD_VERSION),
        (Request::delete("/b", -1), NO_NODE),
        (Request::set_data("/a", b"", 1), BAD_VERSION),
        (Request::set_data("/b", b"", -1), NO_NODE),
        (Request::set_acl("/a", Request::OPEN_ACL, 1), BAD_VERSION),
        (Request::exists("/b", false), NO_NODE),
        (Request::get_data("/b", false), NO_NODE),
        (Request::get_children("/b", false), NO_NODE),
        (Request::get_acl("/b"), NO_NODE),
    ];
    for (request, code) in cases {
        let reply = client.call(&request);
        assert_eq!((reply.code, reply.zxid, reply.body.0.len()), (code, zxid, 0), "{request:?}");
    }
}

/// Up to 64 bytes are kept in memory. Longer data is read from the log, and has a different key if
/// a sequential create has written it.
#[test]
fn data_of_every_size_is_read_back_on_every_node() {
    let ensemble = Ensemble::start(3);
    let mut clients = [1, 2, 3].map(|node| ensemble.open(node));
    let sizes = [0, 1, 64, 65, 20_000];
    for (flags, first) in [PERSISTENT, SEQUENTIAL].into_iter().flat_map(|it| sizes.map(|n| (it, n)))
    {
        let path = text(&mut clients[0].ok(&Request::create("/a", &vec![1; first], flags)));
        assert_eq!(clients[1].data(&path), vec![1; first]);
        for size in sizes.into_iter().rev() {
            clients[1].set(&path, &vec![2; size]);
            assert_eq!(clients[2].data(&path), vec![2; size]);
        }
        clients[2].ok(&Request::delete(&path, 5));
    }
}

#[test]
fn null_data_differs_from_empty_data() {
    let mut client = Ensemble::start(1).open(1);
    client.ok(&Request::create_with_acl("/a", Request::OPEN_ACL));
    assert_eq!(client.ok(&Request::get_data("/a", false)).buffer(), Ok(None));
    client.set("/a", b"");
    assert_eq!(client.data("/a"), "");
}

#[test]
fn sequence_number_counts_the_children_ever_created() {
    let mut client = Ensemble::start(1).open(1);
    client.create("/q", PERSISTENT);
    assert_eq!(client.create("/q/n-", SEQUENTIAL), "/q/n-0000000000");
    client.create("/q/plain", PERSISTENT);
    client.ok(&Request::delete("/q/n-0000000000", -1));
    assert_eq!(client.create("/q/", EPHEMERAL | SEQUENTIAL), "/q/0000000002");
    assert_eq!(client.stat("/q/0000000002").unwrap().ephemeral_owner, client.session.id);
    assert_eq!(text(&mut client.ok(&create_with_ttl("/q/t", 6, 9_000))), "/q/t0000000003");
}

#[test]
fn older_operations_reply_without_a_stat() {
    let mut client = Ensemble::start(1).open(1);
    assert_eq!(client.ok(&Request::create("/a", b"", 0).with_opcode(1)).0, "\0\0\0\x02/a");
    assert_eq!(client.ok(&Request::get_children("/a", false).with_opcode(8)).0, "\0\0\0\0");
    assert_eq!(client.ok(&Request::sync("/b")).0, "\0\0\0\x02/b");
}

#[test]
fn descendants_and_own_ephemerals_are_listed() {
    let ensemble = Ensemble::start(1);
    let (mut client, mut other) = (ensemble.open(1), ensemble.open(1));
    for (path, flags) in [("/a", 0), ("/a/b", 0), ("/a/b/e", 1), ("/ab", 0), ("/e", 1)] {
        client.create(path, flags);
    }
    other.create("/a/other", EPHEMERAL);
    assert_eq!(client.ok(&Request::new(104).string("/a")).i32(), Ok(3));
    let mut all = texts(&mut client.ok(&Request::new(103).string("/")));
    all.sort();
    assert_eq!(all, ["/a/b/e", "/e"]);
    assert_eq!(texts(&mut client.ok(&Request::new(103).string("/a"))), ["/a/b/e"]);
}

#[test]
fn container_is_deleted_only_after_its_last_child() {
    let mut ensemble = Ensemble::start(1);
    ensemble.options.container_grace_ms = 300;
    let mut client = ensemble.open(1);
    for path in ["/unused", "/outer", "/outer/inner"] {
        client.ok(&Request::create(path, b"", 4).with_opcode(19));
    }
    client.create("/outer/inner/child", PERSISTENT);
    ensemble.wait(1_000);
    client.ok(&Request::delete("/outer/inner/child", -1));
    client.ok(&Request::add_watch("/", true));
    ensemble.wait(250);
    assert!(client.sync_events().is_empty());
    assert_eq!([client.event(), client.event()], ["deleted /outer/inner", "deleted /outer"]);
    assert_eq!(client.children("/"), ["unused", "zookeeper"]);
}

#[test]
fn ttl_counts_from_the_last_write_and_spares_a_parent() {
    let ensemble = Ensemble::start(1);
    let mut client = ensemble.open(1);
    for path in ["/idle", "/parent", "/written"] {
        client.ok(&create_with_ttl(path, 5, 1_000));
    }
    client.create("/parent/child", PERSISTENT);
    ensemble.wait(900);
    client.set("/written", b"");
    assert!(client.stat("/idle").is_some());
    ensemble.wait(900);
    assert_eq!(client.children("/"), ["parent", "written", "zookeeper"]);
    client.ok(&Request::delete("/parent/child", -1));
    ensemble.wait(900);
    assert_eq!(client.children("/"), ["zookeeper"]);
}

#[test]
fn multi_has_one_zxid_and_reports_the_stat_after_each_operation() {
    let mut client = Ensemble::start(1).open(1);
    let Reply { zxid, mut body, .. } = client.call(&Request::multi(&[
        Request::create_with_acl("/a", &[(31, "ip", "10.0.0.1")]),
        Request::create("/a/", &[7; 100], SEQUENTIAL).with_opcode(1),
        Request::set_data("/a", b"x", 0),
        Request::check("/a", 1),
        Request::delete("/a/0000000000", 0),
        Request::set_data("/a", &[8; 100], 1),
    ]));
    let counters = |it: Stat| (it.czxid, it.version, it.cversion, it.num_children, it.data_length);
    assert_eq!((result_header(&mut body), text(&mut body)), (Some((15, OK)), "/a".into()));
    assert_eq!(body.stat().map(counters), Ok((zxid, 0, 0, 0, 0)));
    assert_eq!(result_header(&mut body), Some((1, OK)));
    assert_eq!(text(&mut body), "/a/0000000000");
    assert_eq!(result_header(&mut body), Some((5, OK)));
    assert_eq!(body.stat().map(counters), Ok((zxid, 1, 1, 1, 1)));
    for kind in [13, 2, 5] {
        assert_eq!(result_header(&mut body), Some((kind, OK)));
    }
    assert_eq!(body.stat().map(counters), Ok((zxid, 2, 2, 0, 100)));
    assert_eq!((result_header(&mut body), body.0.len()), (None, 0));
    assert_eq!(client.data("/a"), vec![8; 100]);
    assert_eq!(result_header(&mut client.ok(&Request::multi(&[]))), None);
}

#[test]
fn failed_multi_is_rolled_back_and_names_its_first_failure() {
    let mut client = Ensemble::start(1).open(1);
    client.ok(&Request::add_watch("/", true));
    let (root, create) = (client.stat("/"), Request::create("/a", &[7; 100], EPHEMERAL));
    let invalid = Request::create_with_acl("/b", &[]);
    let stale = [create.clone(), Request::check("/a", 1), invalid.clone()];
    assert_eq!(multi_errors(&mut client, &stale), [OK, BAD_VERSION, RUNTIME_INCONSISTENCY]);
    let rejected = [create, invalid, Request::check("/a", 1)];
    assert_eq!(multi_errors(&mut client, &rejected), [OK, INVALID_ACL, RUNTIME_INCONSISTENCY]);
    assert_eq!((client.stat("/"), client.stat("/a")), (root, None));
    assert!(client.sync_events().is_empty());
}

/// Regression test: a batch of reads dropped a multi-read that was too large, but still fetched its
/// first value from disk, and the unused value aborted the node.
#[test]
fn multi_read_that_exceeds_its_batch_is_answered_in_the_next_batch() {
    let mut client = Ensemble::start(1).open(1);
    let large = vec![2; 50_000];
    client.ok(&Request::create("/disk", &[1; 100], PERSISTENT));
    client.ok(&Request::create("/large", &large, PERSISTENT));
    let mut znodes = vec![("/disk", &[1; 100][..])];
    znodes.extend([("/large", &large[..]); 6]);
    let reads: Vec<_> = znodes.iter().map(|(path, _)| Request::get_data(path, false)).collect();
    // The connection runs only after both requests have arrived, so they form one batch.
    client.raw.send(&Request::get_data("/zookeeper", false));
    client.send(&Request::multi(&reads).with_opcode(22));
    assert_eq!(client.reply().unwrap().code, OK);
    let mut body = client.reply().unwrap().body;
    for (_, data) in znodes {
        assert_eq!(result_header(&mut body), Some((4, OK)));
        assert_eq!(body.string().unwrap(), data);
        body.stat().unwrap();
    }
}

#[test]
fn each_read_of_a_multi_read_has_its_own_result() {
    let mut client = Ensemble::start(1).open(1);
    let znodes = [("/long", &[1; 100][..]), ("/empty", b""), ("/short", b"s"), ("/z", &[2; 200])];
    let mut reads = vec![Request::get_data("/none", false)];
    for (path, data) in znodes {
        client.ok(&Request::create(path, data, PERSISTENT));
        reads.push(Request::get_data(path, false));
    }
    reads.push(Request::get_children("/zookeeper", false).with_opcode(8));
    let mut body = client.ok(&Request::multi(&reads).with_opcode(22));
    assert_eq!((result_header(&mut body), body.i32()), (Some((-1, NO_NODE)), Ok(NO_NODE)));
    for (path, data) in znodes {
        assert_eq!(result_header(&mut body), Some((4, OK)));
        assert_eq!(body.string().unwrap(), data);
        assert_eq!(body.stat().ok(), client.stat(path));
    }
    assert_eq!(result_header(&mut body), Some((8, OK)));
    assert_eq!(texts(&mut body), ["config", "quota"]);
    assert_eq!(result_header(&mut body), None);
}
