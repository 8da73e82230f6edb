//! Tests that invalid requests are rejected, and that the command line and the server report the
//! same limits.

use std::io::{Read, Write};
use std::net::TcpStream;

use bytes::{Bytes, BytesMut};
use protocol::{
    Condition, Consistency, ErrorCode, Filter, Hello, KeyRange, Lifetime, Operation, Origin,
    Request, Response, Scan, frame,
};

use crate::support::{Node, run_with_input};

/// Sends a raw request to a node, bypassing all client-side validation.
pub(crate) fn send_raw(node: &Node, request: &Request) -> Response {
    let mut bytes = BytesMut::new();
    Hello::new("careless").encode_into(1, &mut bytes);
    request.encode_into(2, &mut bytes);
    let mut stream = TcpStream::connect(&node.endpoint).unwrap();
    stream.write_all(&bytes).unwrap();
    let (mut input, mut arrived) = (BytesMut::new(), [0; 4096]);
    loop {
        while let Some(frame) = frame::decode(&mut input, u32::MAX).unwrap() {
            if frame.header.request_id == 2 {
                return Response::decode(frame.header.kind, frame.body).unwrap();
            }
        }
        let bytes = stream.read(&mut arrived).unwrap();
        assert!(bytes > 0, "the node has closed the connection");
        input.extend_from_slice(&arrived[..bytes]);
    }
}

/// Starts a node on which revisions 2, 3 and 4 change `city`, and revisions below 3 are compacted.
fn compacted_node() -> Node {
    let node = Node::start();
    for name in ["Bonn", "Berlin", "Rome"] {
        node.run(&["put", "city", name]).expect(0, &[]);
    }
    node.run(&["compact", "3"]).expect(0, &[]);
    node
}

fn get(revision: u64) -> Request {
    Request::GetAt { consistency: Consistency::Linearizable, revision, key: "city".into() }
}

fn transaction(operations: Vec<Operation>) -> Request {
    Request::Transaction { origin: Origin::NONE, operations }
}

fn nested(ifs: u32) -> Vec<Operation> {
    (0..ifs).fold(Vec::new(), |then, _| {
        vec![Operation::If { conditions: Vec::new(), then, otherwise: Vec::new() }]
    })
}

/// A test case for a rejected request. The fields are:
///
/// 1. the arguments, stdin and exit code of a command;
/// 2. the equivalent raw request and its error code;
/// 3. text that both errors must contain.
type Row<'a> = (&'a [&'a str], &'a str, i32, Request, ErrorCode, &'a str);

#[test]
fn each_rejection_has_its_code_and_names_the_limit() {
    let node = compacted_node();
    let ifs = format!("[{}]", ["{\"if\": []}"; 65].join(","));
    let large =
        |bytes| format!("{{\"put\": {{\"key\": \"k\", \"value\": \"{}\"}}}}", "v".repeat(bytes));
    let filter = Filter { mod_revision_min: 9, mod_revision_max: 3, ..Filter::default() };
    let range = |filter| Scan { filter, ..Scan::new(KeyRange::all()) };
    let next_page = Scan::new(KeyRange::all()).after_page(2, b"city");
    let put = |key: &'static str| transaction(vec![Operation::put(key, "v")]);
    let holds = Operation::Require(Condition::holds("nobody", 5));
    let txn = &["txn"][..];
    let rows: [Row<'_>; 13] = [
        (&["get", "city", "--revision", "2"], "", 1, get(2), ErrorCode::Compacted, "3"),
        (&["get", "city", "--revision", "9"], "", 1, get(9), ErrorCode::FutureRevision, "4"),
        (&["range", "--revision", "2"], "", 1, Request::Scan(next_page), ErrorCode::Compacted, "3"),
        (
            &["compact", "9"],
            "",
            1,
            Request::Compact { revision: 9 },
            ErrorCode::FutureRevision,
            "4",
        ),
        (
            txn,
            r#"{"get": {"all": true, "mod_revision_min": 9, "mod_revision_max": 3}}"#,
            1,
            Request::Scan(range(filter)),
            ErrorCode::BadRequest,
            "mod_revision_min 9 is above mod_revision_max 3",
        ),
        (txn, "\nput \"\" v", 2, put(""), ErrorCode::BadRequest, "at least one byte"),
        (
            txn,
            r#"{"del": {"prefix": ""}}"#,
            2,
            Request::Delete { origin: Origin::NONE, key: Bytes::new() },
            ErrorCode::BadRequest,
            "at least one byte",
        ),
        (
            txn,
            &ifs,
            1,
            transaction((0..65).flat_map(|_| nested(1)).collect()),
            ErrorCode::BadRequest,
            "64",
        ),
        (txn, &ifs, 1, transaction(nested(65)), ErrorCode::BadRequest, "64"),
        (
            txn,
            &large(1 << 20),
            1,
            transaction(vec![Operation::put("k", vec![b'v'; 1 << 20])]),
            ErrorCode::TooLarge,
            "1048576",
        ),
        (
            txn,
            r#"{"require": {"lock": "nobody", "token": 5}}"#,
            4,
            transaction(vec![holds]),
            ErrorCode::NotHolder,
            "operation 0",
        ),
        (
            txn,
            r#"{"require": {"key": "city", "mod_revision": 3}}"#,
            4,
            transaction(vec![Operation::Require(Condition::unchanged("city", 3))]),
            ErrorCode::ConditionFailed,
            "operation 0",
        ),
        (
            txn,
            r#"{"add": {"key": "city", "amount": 1}}"#,
            1,
            transaction(vec![Operation::add("city", 1)]),
            ErrorCode::NotACounter,
            "is not an integer",
        ),
    ];
    assert_all_rejected(&node, &rows);
}

#[test]
fn invalid_key_lifetimes_are_rejected() {
    let node = compacted_node();
    let put_for = |life| transaction(vec![Operation::put_for(life, "k", "v")]);
    let (too_short, ended) = (put_for(Lifetime::Millis(999)), put_for(Lifetime::Session(77)));
    let rows: [Row<'_>; 3] = [
        (
            &["txn"],
            r#"{"put": {"key": "k", "value": "v", "ttl_ms": 999}}"#,
            1,
            too_short.clone(),
            ErrorCode::BadRequest,
            "1000",
        ),
        (&["put", "k", "v", "--ttl", "999ms"], "", 2, too_short, ErrorCode::BadRequest, "1"),
        (
            &["txn"],
            r#"{"put": {"key": "k", "value": "v", "session": 77}}"#,
            4,
            ended,
            ErrorCode::ConditionFailed,
            "operation 0",
        ),
    ];
    assert_all_rejected(&node, &rows);
}

/// A test case: the arguments of a command, its exit code, and text that its error contains.
type LockRow<'a> = (&'a [&'a str], i32, &'a [&'a str]);

#[test]
fn invalid_lock_and_session_requests_are_rejected_with_a_hint() {
    let node = Node::start();
    let held = ["lock", "job", "--limit", "3"];
    let mut holder = node.spawn(&held);
    let token = holder.read_line();
    let wrong = (token.parse::<u64>().unwrap() + 1).to_string();
    let many: Vec<String> = (0..101).map(|lock| format!("l{lock}")).collect();
    let many: Vec<&str> = ["lock"].into_iter().chain(many.iter().map(String::as_str)).collect();
    let rows: [LockRow<'_>; 13] = [
        (&["lock", "a", "b", "a", "--", "true"], 2, &["the lock `a` is specified twice", "hint: "]),
        (&many, 2, &["101 locks", "at most 100"]),
        (&["lock", "a", "--limit", "0", "--", "true"], 2, &["--limit", "1..=100000"]),
        (&["lock", "a", "--limit", "100001", "--", "true"], 2, &["--limit", "1..=100000"]),
        (&["lock", "a", "--delay", "61m", "--", "true"], 2, &["--delay", "0s to 1h"]),
        (&["lock", "a", "--ttl", "25h"], 2, &["--ttl", "1s to 24h"]),
        (&["lock", "job", "--limit", "4", "--", "true"], 1, &["same", "holdfast locks why"]),
        (&["locks", "release", "job", "--token", &wrong], 4, &["`job`", &wrong, &token]),
        (&["locks", "release", "other", "--token", &token], 3, &["the lock `other` has no holder"]),
        (&["locks", "why", "other"], 3, &["the lock `other` has no holders or waiters"]),
        (&["session", "--ttl", "999ms"], 2, &["--ttl", "1s to 24h"]),
        (&["put", "k", "v", "--session", "77"], 3, &["session 77 is closed", "holdfast session"]),
        (&["put", "k", "v", "--session", "0"], 2, &["--session", "holdfast session"]),
    ];
    for (arguments, exit, parts) in rows {
        node.run(arguments).expect(exit, &["error: "]).expect(exit, parts);
    }
    assert_eq!(node.text(&["range"]), "");
}

/// Checks that both the command line and the server reject each case, and that no key changes.
fn assert_all_rejected(node: &Node, rows: &[Row<'_>]) {
    for (arguments, input, exit, request, code, limit) in rows {
        run_with_input(&mut node.client(arguments), input.as_bytes())
            .expect(*exit, &["error: ", limit]);
        let Response::Error(error) = send_raw(node, request) else {
            panic!("{request:?} succeeded")
        };
        assert_eq!(error.code, *code, "{error}");
        assert!(error.message.contains(limit), "{error}");
    }
    assert_eq!(node.text(&["range"]), "city\tRome\n");
}

/// A range whose end precedes its start is empty, as in etcd and in the first release. Clients that
/// paginate rely on this.
#[test]
fn inverted_range_is_empty() {
    let node = compacted_node();
    let inverted = KeyRange::between("d", "a");
    let empty: Bytes =
        node.run(&["range", "--from", "d", "--to", "a"]).expect(0, &[]).stdout.into();
    assert_eq!(empty, "");
    node.run(&["del", "--from", "d", "--to", "a"]).expect(3, &[]);
    let Response::Range { items, more: false, .. } =
        send_raw(&node, &Request::Scan(Scan::new(inverted)))
    else {
        panic!("expected a final page")
    };
    assert_eq!(items, []);
    let history = Request::History {
        consistency: Consistency::Linearizable,
        key: "city".into(),
        before: 1,
        limit: 0,
    };
    let Response::History { changes, more: false, .. } = send_raw(&node, &history) else {
        panic!("expected a final page")
    };
    assert_eq!(changes, []);
}
