//! Tests of how the console shows the data of etcd and ZooKeeper clients.

use kit::cluster::Port;
use kit::wait;
use serde_json::{Value, json};
use znode::{AclEntry, Permissions, Scheme};

use crate::support::http::{get, get_console, post};
use crate::support::{Node, PASSWORD, layout};
use crate::znodes::session::Session;

/// Starts a node that listens on `port`. Returns it with that address and its admin address.
fn start(port: Port) -> (Node, String, String) {
    let node = Node::of(layout(1).listen(port).listen(Port::Admin));
    let (api, admin) = (node.address(port), node.address(Port::Admin));
    (node, api, admin)
}

/// Regression test: a leased key expired "with session 1", which the console did not list.
#[test]
fn leases_are_listed_and_named_at_their_keys() {
    let (_node, etcd, admin) = start(Port::Etcd);
    for (path, body) in [
        ("/v3/lease/grant", r#"{"ID":"254","TTL":"600"}"#),
        ("/v3/lease/grant", r#"{"ID":"255","TTL":"600"}"#),
        ("/v3/kv/put", r#"{"key":"YQ==","lease":"255"}"#),
        ("/v3/lease/revoke", r#"{"ID":"254"}"#),
    ] {
        wait::until(path, || post(&etcd, path, body).0 == 200);
    }
    assert_eq!(get_console(&admin, "keys", "").1["items"][0]["lease"], "00000000000000ff");
    let (_, page) = get_console(&admin, "leases", "");
    let [lease] = page["leases"].as_array().unwrap().as_slice() else { panic!("{page}") };
    assert_eq!((&lease["lease"], &lease["ttl_ms"]), (&json!("00000000000000ff"), &json!(600_000)));
    let (_, rest) = get_console(&admin, &format!("leases?after={}", lease["session"]), "");
    assert_eq!(rest["leases"], json!([]));
}

/// Regression test: the records of znodes counted as keys, and ZooKeeper's watches were missing.
#[test]
fn znodes_are_not_counted_as_keys_and_their_watches_are_listed() {
    let (node, zookeeper, admin) = start(Port::Zookeeper);
    node.put("a", "1");
    let mut session = Session::open(&zookeeper, 0);
    session.create("/app", Some(b"one"), 0);
    session.watch("/app");
    let status: Value = serde_json::from_str(&get(&admin, "/status").1).unwrap();
    assert_eq!(status["application_keys"], 1);
    assert!(node.run(&["top", "--once"]).text().contains("; 1 key, 1 session, 0 locks\n"));
    assert_eq!(
        get_console(&admin, "watches", "").1["znodes"],
        json!([{ "path": "/app", "count": 1 }])
    );
}

/// Regression test: the console showed the password hashes of ACLs, and showed protected znodes to
/// a client without a login.
#[test]
fn acls_apply_without_a_login_and_their_hashes_are_masked() {
    let (node, zookeeper, admin) = start(Port::Zookeeper);
    let mut session = Session::open(&zookeeper, 0);
    for path in ["/secret", "/secret/child", "/shared"] {
        session.create(path, Some(b"one"), 0);
    }
    let id = "ada:aGFzaA==".to_owned();
    let owner = AclEntry { permissions: Permissions::ALL, scheme: Scheme::Digest, id };
    session.set_acl("/secret", &[owner.clone(), AclEntry::anyone(Permissions::WRITE)]);
    session.set_acl("/shared", &[owner, AclEntry::anyone(Permissions::READ)]);
    let page =
        |path: &str, login: &str| get_console(&admin, &format!("znodes?path={path}"), login).1;
    let protected = json!({ "path": "/secret", "is_protected": true });
    assert_eq!(page("/secret", ""), json!({ "znode": protected, "children": [], "more": false }));
    assert_eq!(page("/", "")["children"][0], protected);
    let shared = &page("/shared", "")["znode"];
    assert_eq!([&shared["data"], &shared["acl"][0]], ["one", "digest:ada:x:cdrwa"]);
    let data_key: Vec<_> =
        znode::keys::data(b"/secret").iter().map(|it| format!("%{it:02x}")).collect();
    for query in ["keys?prefix", "key?key"] {
        assert_eq!(get_console(&admin, &format!("{query}={}", data_key.concat()), "").0, 400);
    }

    node.add_root();
    let secret = page("/secret", &format!("root:{PASSWORD}"));
    assert_eq!(
        [&secret["znode"]["data"], &secret["children"][0]["path"]],
        ["one", "/secret/child"]
    );
}
