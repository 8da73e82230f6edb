//! Tests of what `import zookeeper` checks, and of how it follows its source.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;

use rustix::process::Signal;
use znode::{AclEntry, Permissions, Scheme};

use super::{digest_acl, follow, start};
use crate::support::Node;
use crate::znodes::session::{PERSISTENT, Session};

/// Regression: a znode above the packet limit was imported silently, and writing it again closed
/// the client's connection.
#[test]
fn import_names_the_packet_limit_that_a_znode_exceeds() {
    let (_source, from) = start(&[]);
    Session::open(&from, 0).create("/big", Some(&[7; 2_000]), PERSISTENT);
    let target = |max| start(&["--zookeeper-packet-bytes-max", max, "--value-bytes-max", "65536"]);
    let ((small, _), (exact, to)) = (target("2023"), target("2024"));
    let warning =
        "`/big`, again: the request has 2024 bytes, and --zookeeper-packet-bytes-max is 2023";
    for mode in ["--dry-run", "--once"] {
        let import = ["import", "zookeeper", "--from", &from, mode];
        small.run(&import).expect(0, &[warning]);
        assert!(!exact.run(&import).expect(0, &[]).stderr.contains("warning"));
    }
    Session::open(&to, 0).set_data("/big", &[8; 2_000]);
}

/// Regression: nothing said that the native and admin ports ignore the imported ACLs.
#[test]
fn import_warns_where_acls_and_authentication_do_not_match() {
    let ((_source, from), (target, _)) = (start(&[]), start(&[]));
    let mut session = Session::open(&from, 0);
    session.create("/secret", Some(b"x"), PERSISTENT);
    let owner = AclEntry { permissions: Permissions::ALL, scheme: Scheme::Sasl, id: "ada".into() };
    session.set_acl("/secret", &[AclEntry::anyone(Permissions::READ), owner]);
    let dry_run = ["import", "zookeeper", "--from", &from, "--dry-run"];
    let open = "ACLs restrict access to 1 znode, but the cluster has no authentication";
    target.run(&dry_run).expect(0, &[open, "--zookeeper-sasl-users"]);

    target.add_root();
    let checked = target.run_as("root", &dry_run);
    assert!(!checked.expect(0, &["rejects ZooKeeper clients that are not"]).stderr.contains(open));
}

#[test]
fn zxid_continues_from_the_clock_or_above_the_source() {
    let (_source, from) = start(&[]);
    Session::open(&from, 0).create("/app", None, PERSISTENT);
    for (flags, bits) in [(&[][..], 50..53), (&["--first-revision", "source"], 40..41)] {
        let import =
            [&["import", "zookeeper", "--from", &from, "--once", "-o", "json"], flags].concat();
        let revision =
            Node::start().run(&import).expect(0, &[]).json()["revision"].as_u64().unwrap();
        assert!(bits.contains(&revision.ilog2()), "{revision}");
    }
}

#[test]
fn import_brings_hard_quotas_and_reports_soft_ones() {
    let ((_source, from), target) = (start(&[]), Node::start());
    let mut session = Session::open(&from, 0);
    for (name, limits) in
        [("hard", "count=-1,bytes=-1=;countHardLimit=5"), ("soft", "count=-1,bytes=9")]
    {
        session.create(&format!("/{name}"), Some(b"abc"), PERSISTENT);
        session.create(&format!("/zookeeper/quota/{name}"), None, PERSISTENT);
        let path = format!("/zookeeper/quota/{name}/zookeeper_limits");
        session.create(&path, Some(limits.as_bytes()), PERSISTENT);
    }
    let import = ["import", "zookeeper", "--from", &from, "--once"];
    target.run(&import).expect(0, &["1 hard quota", "soft limit on znode `/soft`", "--bytes 9"]);
    assert_eq!(crate::quota::quotas(&target), [serde_json::json!([null, "/hard", 5, null, 1, 3])]);
}

/// What a proxy does with a request for a recursive watch.
#[derive(Clone, Copy, PartialEq)]
enum Watches {
    Forwarded,
    /// The proxy answers as ZooKeeper 3.5 does.
    Unimplemented,
    /// The proxy closes the first connection that has a watch, at its second `sync`.
    LostOnce,
}

/// Starts a proxy for the ZooKeeper port `to`, and returns its address.
#[expect(clippy::big_endian_bytes, reason = "ZooKeeper's protocol is big-endian")]
fn proxy(to: &str, mut watches: Watches) -> String {
    let to = to.to_owned();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let mut serve = move |mut client: TcpStream| -> std::io::Result<()> {
        let mut server = TcpStream::connect(&to)?;
        let (mut replies, mut back) = (server.try_clone()?, client.try_clone()?);
        thread::spawn(move || std::io::copy(&mut replies, &mut back));
        let mut syncs_with_watch = None;
        loop {
            let mut length = [0; 4];
            client.read_exact(&mut length)?;
            let mut packet = vec![0; u32::from_be_bytes(length) as usize];
            client.read_exact(&mut packet)?;
            match (&packet[4..8], watches, &mut syncs_with_watch) {
                ([0, 0, 0, 106], Watches::Unimplemented, _) => {
                    let code = [0xff, 0xff, 0xff, 0xfa];
                    return client
                        .write_all(&[&[0, 0, 0, 16], &packet[..4], &[0; 8], &code].concat());
                }
                ([0, 0, 0, 106], ..) => syncs_with_watch = Some(0),
                ([0, 0, 0, 9], Watches::LostOnce, Some(1)) => {
                    watches = Watches::Forwarded;
                    return client.shutdown(std::net::Shutdown::Both);
                }
                ([0, 0, 0, 9], _, Some(syncs)) => *syncs += 1,
                _ => {}
            }
            server.write_all(&[&length, &packet[..]].concat())?;
        }
    };
    thread::spawn(move || listener.incoming().flatten().for_each(|client| drop(serve(client))));
    address
}

#[test]
fn switch_has_every_kind_of_change_with_and_without_a_watch() {
    for watches in [Watches::Forwarded, Watches::Unimplemented, Watches::LostOnce] {
        let ((_source, from), (target, to)) = (start(&[]), start(&[]));
        let mut writer = Session::open(&from, 0);
        for path in ["/a", "/a/b", "/a/b/c", "/a-b", "/acl"] {
            writer.create(path, Some(b"old"), PERSISTENT);
        }
        let import = follow(&target, &["--from", &proxy(&from, watches)]);
        for path in ["/a/b/c", "/a/b", "/a"] {
            writer.delete(path);
        }
        for path in ["/a", "/a/new", "/a/new/leaf"] {
            writer.create(path, Some(b"new"), PERSISTENT);
        }
        writer.set_data("/a-b", b"new");
        writer.set_acl("/acl", &digest_acl(Permissions::ALL));
        import.stop(Signal::USR1).expect(0, &[]);
        assert_eq!(Session::open(&to, 0).tree("/"), writer.tree("/"));
    }
}

#[test]
fn switch_waits_until_the_writers_have_stopped() {
    let ((_source, from), (target, to)) = (start(&[]), start(&[]));
    let mut writer = Session::open(&from, 0);
    writer.create("/counter", None, PERSISTENT);
    let mut import = follow(&target, &["--from", &from]);
    import.signal(Signal::USR1);
    thread::scope(|scope| {
        let noticed = scope.spawn(|| import.wait_for_stderr("still changing"));
        while !noticed.is_finished() {
            writer.set_data("/counter", b"x");
        }
    });
    import.finish().expect(0, &[]);
    assert_eq!(Session::open(&to, 0).tree("/"), writer.tree("/"));
}

/// Regression: only the command that wrote an etcd snapshot said that it omits the znodes.
#[test]
fn etcd_snapshot_records_the_data_that_it_omits() {
    let ((source, address), dir) = (start(&[]), tempfile::tempdir().unwrap());
    let file = dir.path().join("snapshot.db");
    let (export, import) =
        (["export", "etcd", "--force", "--partial"], ["import", "etcd", "--dry-run"]);
    let run = |node: &Node, command: &[&str]| {
        node.run(&[command, &[file.to_str().unwrap()]].concat()).expect(0, &[]).stderr
    };
    let (mut session, target) = (Session::open(&address, 0), Node::start());
    assert_eq!((run(&source, &export), run(&target, &import)), (String::new(), String::new()));
    session.create("/app", None, PERSISTENT);
    for stderr in [run(&source, &export), run(&target, &import)] {
        assert!(stderr.contains("omits 1 znode;"), "{stderr}");
    }
}
