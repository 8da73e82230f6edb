//! Tests of the key, range and status commands against a single-node cluster.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::process::Stdio;

use client::{ClientOptions, ErrorCode, KeyRange, Operation};
use serde_json::json;

use crate::support::{Node, dead_endpoint, run, run_with_input};

#[test]
fn put_get_and_del_have_the_documented_output_and_exit_codes() {
    let node = Node::start();
    assert_eq!(node.text(&["put", "city", "Berlin"]), "revision 2\n");
    assert_eq!(node.text(&["get", "city"]), "Berlin\n");
    assert_eq!(node.text(&["get", "city", "--stale"]), "Berlin\n");
    assert_eq!(node.text(&["del", "city"]), "deleted 1\n");
    assert_eq!(node.run(&["del", "city"]).expect(3, &[]).text(), "deleted 0\n");
    let absent = node.run(&["get", "city"]).expect(3, &["key `city` does not exist"]);
    assert!(absent.stdout.is_empty());
}

#[test]
fn binary_keys_and_values_round_trip() {
    let node = Node::start();
    let bytes = b"\x00\xff\n\x80";
    run_with_input(&mut node.client(&["put", "raw", "-"]), bytes).expect(0, &[]);
    assert_eq!(node.run(&["get", "raw"]).stdout, b"\x00\xff\n\x80\n");
    assert_eq!(node.run(&["get", "raw", "-o", "json"]).json()["value_hex"], "00ff0a80");

    let key = OsStr::from_bytes(b"\xfe\xff");
    run(node.client(&["put"]).arg(key).arg("-1")).expect(0, &[]);
    let got = run(node.client(&["get", "-o", "json"]).arg(key)).expect(0, &[]).json();
    assert_eq!((&got["key_hex"], &got["value"]), (&json!("feff"), &json!("-1")));
}

#[test]
fn conditional_put_applies_only_if_its_condition_holds() {
    let node = Node::start();
    node.run(&["put", "k", "1", "--if-value", "0"]).expect(4, &["key `k` does not exist"]);
    node.run(&["put", "k", "1", "--if-absent"]).expect(0, &[]);
    node.run(&["put", "k", "2", "--if-absent"]).expect(4, &["last changed at revision 2"]);
    node.run(&["put", "k", "2", "--if-value", "1"]).expect(0, &[]);
    let stale = node.run(&["put", "k", "3", "--if-revision", "2", "-o", "json"]).expect(4, &[]);
    assert_eq!(stale.json(), json!({ "swapped": false, "mod_revision": 3 }));
    node.run(&["put", "k", "3", "--if-revision", "3"]).expect(0, &[]);
    assert_eq!(node.run(&["get", "k"]).text(), "3\n");
}

#[test]
fn key_json_includes_revisions_and_version() {
    let node = Node::start();
    node.put("other", "x");
    let put = node.run(&["put", "k", "a", "-o", "json"]).expect(0, &[]);
    assert_eq!(put.json(), json!({ "swapped": true, "revision": 3 }));
    node.put("k", "b");
    let expected = json!({
        "key": "k", "value": "b", "create_revision": 3, "mod_revision": 4, "version": 2, "revision": 4
    });
    assert_eq!(node.run(&["get", "k", "-o", "json"]).json(), expected);
    let del = node.run(&["del", "k", "-o", "json"]).expect(0, &[]);
    assert_eq!(del.json(), json!({ "deleted": 1, "revision": 5 }));
}

#[test]
fn range_returns_keys_in_order_within_its_bounds() {
    let node = Node::start();
    for key in ["b/2", "a", "b/1", "c"] {
        node.run(&["put", key, &format!("value of {key}")]).expect(0, &[]);
    }
    let keys = |arguments: &[&str]| {
        let run = node.run(&[&["range", "--keys-only"], arguments].concat()).expect(0, &[]);
        run.text().lines().map(str::to_owned).collect::<Vec<String>>()
    };
    assert_eq!(keys(&[]), ["a", "b/1", "b/2", "c"]);
    assert_eq!(keys(&["b/"]), ["b/1", "b/2"]);
    assert_eq!(keys(&["--prefix", "b/"]), ["b/1", "b/2"]);
    assert_eq!(keys(&["--from", "b/2"]), ["b/2", "c"]);
    assert_eq!(keys(&["--to", "b/2"]), ["a", "b/1"]);
    assert_eq!(keys(&["--from", "a", "--to", "c", "--limit", "2"]), ["a", "b/1"]);
    assert_eq!(keys(&["x"]), [""; 0]);
    assert_eq!(node.run(&["range", "b/1"]).text(), "b/1\tvalue of b/1\n");

    let json = node.run(&["range", "--limit", "1", "-o", "json"]).expect(0, &[]).json();
    assert_eq!((&json["items"][0]["key"], &json["more"]), (&json!("a"), &json!(true)));
    let empty = node.run(&["range", "x", "-o", "json"]).expect(0, &[]).json();
    assert_eq!(empty, json!({ "items": [], "more": false, "revision": 5 }));

    assert_eq!(node.text(&["del", "--prefix", "b/"]), "deleted 2\n");
    assert_eq!(node.run(&["del", "--from", "b", "--to", "d"]).text(), "deleted 1\n");
    assert_eq!(node.run(&["del", "--all"]).text(), "deleted 1\n");
    node.run(&["del", "--all"]).expect(3, &[]);
}

/// Regression: a range with only a start deleted every later key.
#[test]
fn delete_without_an_end_must_name_that() {
    let node = Node::start();
    for key in ["a", "b", "c", "d"] {
        node.put(key, "");
    }
    let txn = |range| {
        run_with_input(&mut node.client(&["txn"]), json!({ "del": range }).to_string().as_bytes())
    };
    node.run(&["del", "--from", "b"]).expect(2, &["nothing was deleted", "--to-end"]);
    for flags in [&["--to-end"][..], &["b", "--to-end"], &["--from", "b", "--to", "c", "--to-end"]]
    {
        run(node.client(&["del"]).args(flags)).expect(2, &[]);
    }
    for range in [
        json!({ "from": "b" }),
        json!({ "from_hex": "62" }),
        json!({ "from": "b", "to_end": false }),
        json!({ "from": "b", "to": "c", "to_end": true }),
    ] {
        txn(range).expect(2, &["to_end"]);
    }
    assert_eq!(node.text(&["count"]), "4\n");
    assert_eq!(txn(json!({ "from": "d", "to_end": true })).expect(0, &[]).text(), "deleted 1\n");
    assert_eq!(node.text(&["del", "--from", "b", "--to-end"]), "deleted 2\n");
}

/// Regression: the Rust client deleted every key for a prefix from an empty string.
#[test]
fn rust_client_reads_an_empty_prefix_but_does_not_delete_it() {
    let node = Node::start();
    node.put("a", "");
    node.put("b", "");
    node.with_client(ClientOptions::default(), async |client| {
        let empty = KeyRange::prefix(String::new());
        let direct = client.delete_range(empty.clone()).await.unwrap_err();
        let nested = client.transaction([Operation::Delete(empty.clone())]).await.unwrap_err();
        assert_eq!([direct.code(), nested.code()], [ErrorCode::BadRequest; 2]);
        assert_eq!(client.count(0, empty).await.unwrap().count, 2);
        assert_eq!(client.delete_range(KeyRange::from("b")).await.unwrap().deleted, 1);
        assert_eq!(client.delete_range(KeyRange::all()).await.unwrap().deleted, 1);
    });
}

#[test]
fn multi_page_range_is_complete() {
    let node = Node::start();
    let big = vec![b'v'; 700_000];
    for key in ["1", "2", "3", "4"] {
        run_with_input(&mut node.client(&["put", key, "-"]), &big).expect(0, &[]);
    }
    let plain = node.run(&["range"]).expect(0, &[]);
    assert_eq!(plain.stdout.len(), 4 * (700_000 + 3));
    let json = node.run(&["range", "-o", "json"]).expect(0, &[]).json();
    assert_eq!(json["items"].as_array().unwrap().len(), 4);
    assert_eq!(json["more"], false);
}

#[test]
fn reader_of_a_range_may_stop_early() {
    let node = Node::start();
    run_with_input(&mut node.client(&["put", "k", "-"]), &vec![b'v'; 1_000_000]).expect(0, &[]);
    let mut range = node.client(&["range"]).stdout(Stdio::piped()).spawn().unwrap();
    drop(range.stdout.take());
    assert!(range.wait().unwrap().success());
}

#[test]
fn oversized_keys_and_values_are_rejected_with_the_limit() {
    let node = Node::start();
    node.run(&["put", &"k".repeat(4097), "v"]).expect(1, &["error: ", "4096"]);
    node.run(&["put", "", "v"]).expect(2, &["error: "]);
    let long = vec![b'v'; (1 << 20) + 1];
    run_with_input(&mut node.client(&["put", "k", "-"]), &long)
        .expect(1, &["1048576", "hint: ", "--value-bytes-max"]);
    node.run(&["get", "k"]).expect(3, &[]);
}

#[test]
fn status_shows_reachable_and_unreachable_endpoints() {
    let node = Node::start();
    let table = node.run(&["status"]).expect(0, &[]);
    let rows: Vec<&str> = table.text().lines().collect();
    assert!(rows[0].starts_with("NODE  ADDRESS"), "{rows:?}");
    assert!(rows[1].starts_with(&format!("1     {}", node.endpoint)), "{rows:?}");
    assert!(rows[1].contains("leader"), "{rows:?}");

    let dead = dead_endpoint();
    let both = format!("{dead},{}", node.endpoint);
    let status = node.run(&["status", "-o", "json", "--endpoints", &both]).expect(0, &[]).json();
    let [one, other] = status.as_array().unwrap().as_slice() else { panic!("{status}") };
    assert_eq!(
        (&one["role"], &one["node"], &one["leader"]),
        (&json!("leader"), &json!(1), &json!(1))
    );
    assert!(
        one["durable"].as_u64() >= one["commit"].as_u64(),
        "a single node commits only durable entries: {one}"
    );
    assert_eq!((&other["reachable"], &other["address"]), (&json!(false), &json!(dead)));
}
