//! Tests of `holdfast txn` against a single-node cluster.

use serde_json::json;

use crate::support::{Node, Run, holdfast, run, run_with_input};

/// Starts a node with `city` set at revision 2.
fn start() -> Node {
    let node = Node::start();
    node.put("city", "Bonn");
    node
}

fn txn(node: &Node, flags: &[&str], input: &[u8]) -> Run {
    run_with_input(&mut node.client(&[&["txn"], flags].concat()), input)
}

const SCRIPT: &str = "value(\"city\") = \"Bonn\"\n\nput city \"Köln am Rhein\"\nget c --prefix\ndel town\n\nget city\nget town";

#[test]
fn script_runs_and_reports_the_branch_that_its_compares_select() {
    let node = start();
    let done = txn(&node, &[], SCRIPT.as_bytes()).expect(0, &[]);
    assert_eq!(done.text(), "SUCCESS\n\nrevision 3\n\ncity\tKöln am Rhein\n\ndeleted 0\n");
    let other = txn(&node, &[], SCRIPT.as_bytes()).expect(4, &[]);
    assert_eq!((other.text(), &other.stderr[..]), ("FAILURE\n\ncity\tKöln am Rhein\n\n", ""));
    // Tabs, trailing spaces and trailing empty lines do not change the meaning.
    node.put("city", "Bonn");
    let padded = format!("{SCRIPT}\n\n\n").replace(' ', "\t").replace('\n', "  \n");
    txn(&node, &[], padded.as_bytes()).expect(0, &[]);
    assert_eq!(node.text(&["get", "city"]), "Köln\tam\tRhein\n");
}

#[test]
fn json_transaction_returns_json_results() {
    let node = start();
    let operations = json!([
        { "require": { "key": "city", "mod_revision": 2 } },
        { "put": { "key": "raw", "value_hex": "00ff" } },
        { "add": { "key": "count", "amount": 7 } },
        { "if": [{ "key": "town", "version": 0 }],
          "then": [{ "get": { "all": true, "order": "descending", "limit": 2 } }] },
        { "del": { "key": "city" } },
    ]);
    let input = operations.to_string();
    let done = txn(&node, &["-o", "json"], input.as_bytes()).expect(0, &[]).json();
    let item = |key, name: &str, value| json!({ "key": key, name: value, "create_revision": 3, "mod_revision": 3, "version": 1 });
    let items = [item("raw", "value_hex", "00ff"), item("count", "value", "7")];
    let read = json!({ "held": true, "results": [{ "items": items, "more": true }] });
    let results = json!([{}, {}, { "number": 7 }, read, { "deleted": 1 }]);
    assert_eq!(done, json!({ "results": results, "revision": 3 }));

    let rejected = txn(&node, &[], input.as_bytes());
    rejected.expect(4, &["error: ", "operation 0", "condition_failed"]);
    assert_eq!(node.run(&["get", "count"]).text(), "7\n", "the transaction changed nothing");
}

/// Regression: conditions compared only byte strings, so a stock of 9 was greater than 10.
#[test]
fn counter_condition_compares_numbers_in_both_formats() {
    let node = start();
    node.put("stock", "9");
    let take = |key: &str, amount: i64| {
        let require = json!({ "key": key, "counter": { ">": amount - 1 } });
        let input = json!([{ "require": require }, { "add": { "key": key, "amount": -amount } }]);
        txn(&node, &[], input.to_string().as_bytes())
    };
    take("stock", 11).expect(4, &["condition_failed"]);
    assert_eq!(take("stock", 9).expect(0, &[]).text(), "0\n");
    take("city", 1).expect(1, &["not_a_counter"]);
    txn(&node, &[], br#"counter("stock") > "-1""#).expect(0, &[]);
    txn(&node, &[], br#"counter("absent") != 0"#).expect(4, &[]);
    txn(&node, &[], br#"counter("city") = 0"#).expect(1, &["not_a_counter"]);
    txn(&node, &[], br#"counter("stock") = 1.5"#).expect(2, &["integer"]);
    txn(&node, &[], br#"{"require": {"prefix": "s", "counter": 0}}"#).expect(2, &["one key"]);
}

/// Regression: an `if` after an `add` tested the counter's old value.
#[test]
fn if_on_a_key_that_the_transaction_has_written_is_refused() {
    let node = start();
    node.put("stock", "1");
    let input = json!([
        { "add": { "key": "stock", "amount": -1 } },
        { "if": [{ "key": "stock", "value": "0" }], "then": [{ "del": { "key": "city" } }] },
    ]);
    txn(&node, &[], input.to_string().as_bytes()).expect(1, &["`stock`", "old values"]);
    assert_eq!(node.text(&["get", "stock"]), "1\n");
}

/// Regression: a truncated get only printed a warning, even if the transaction deleted its range.
#[test]
fn get_that_does_not_fit_fails_and_changes_nothing() {
    let node = start();
    for key in ["in/1", "in/2"] {
        run_with_input(&mut node.client(&["put", key, "-"]), &vec![b'v'; 700_000]).expect(0, &[]);
    }
    let drain = txn(&node, &[], b"\nget in/ --prefix\ndel in/ --prefix");
    drain.expect(1, &["too_large", "not applied", "in pages"]);
    assert_eq!(node.text(&["count", "in/"]), "2\n");
    for (flags, get, code) in [
        (&[][..], "", 1),
        (&["-o", "json"], "", 1),
        (&[], "--limit 1", 0),
        (&[], "--limit 2", 1),
        (&["-o", "json"], "--limit 2", 0),
    ] {
        let read = txn(&node, flags, format!("\nget in/ --prefix {get}").as_bytes());
        assert_eq!((read.code, read.stderr.contains("omits keys")), (Some(code), code == 1));
    }
}

/// Regression: `txn` had no numbered put, and its sequential put landed below the last number.
#[test]
fn numbered_put_follows_the_last_number_atomically() {
    let node = start();
    node.put_numbered("log/", "earlier", 50);
    let put = json!({ "put_numbered": { "prefix": "log/", "value": "paid" } });
    let input = json!([{ "require": { "key": "city", "value": "Bonn" } }, put, { "del": { "key": "city" } }]);
    let done = txn(&node, &["-o", "json"], input.to_string().as_bytes()).expect(0, &[]).json();
    txn(&node, &[], input.to_string().as_bytes()).expect(4, &["condition_failed"]);
    let (keys, key) = (node.text(&["range", "log/"]), done["results"][1]["key"].as_str().unwrap());
    assert_eq!(keys.lines().skip(50).collect::<Vec<_>>(), [format!("{key}\tpaid")]);

    let put = txn(&node, &[], br#"{"put_sequential": {"prefix": "log/", "value": "late"}}"#);
    assert!(node.text(&["range", "log/"]).starts_with(&keys), "{put:?}");
}

#[test]
fn numbered_put_excludes_an_if_and_a_sequential_put() {
    let put = json!({ "prefix": "log/", "value": "v" });
    for (input, path) in [
        (json!([{ "put_numbered": put }, { "if": [] }]), ".[1]"),
        (json!([{ "put_sequential": put }, { "put_numbered": put }]), ".[0]"),
        (json!({ "if": [], "else": [{ "put_numbered": put }] }), ".else[0]"),
    ] {
        run_with_input(&mut holdfast(&["txn"]), input.to_string().as_bytes())
            .expect(2, &[path, "with a `put_numbered`"]);
    }
}

#[test]
fn removed_append_names_its_replacement() {
    let append = json!({ "append": { "prefix": "log/", "value": "v" } });
    for input in [json!({ "if": [], "then": [append] }), append] {
        run_with_input(&mut holdfast(&["txn"]), input.to_string().as_bytes())
            .expect(2, &["expected `put_numbered`", "holdfast log append"]);
    }
}

#[test]
fn invalid_input_exits_with_2_before_connecting() {
    for (input, parts) in [
        (&b""[..], &["stdin is empty"][..]),
        (b" \r\n\n", &["stdin is empty"]),
        (b"put k v", &["stdin: line 1, column 1: found `put k v`", "an empty line ends"]),
        (b"\n\nput k \"v", &["stdin: line 3, column 7: found `\"v`"]),
        (b"\nput k M\xfcnchen", &["stdin: line 2: the byte 0xFC", "UTF-8"]),
        (b"[{\"put\": {\"key\": 7}}]", &["stdin: .[0].put.key: found `7`, expected a string"]),
        (b"[{\"put\": ", &["stdin: ", "line 1 column 9"]),
    ] {
        run_with_input(&mut holdfast(&["txn"]), input).expect(2, parts);
    }
    let absent = run_with_input(&mut holdfast(&["txn", "--file", "/nowhere.txt"]), b"");
    absent.expect(1, &["cannot read /nowhere.txt"]);
}

#[test]
fn wal_dump_shows_the_operations_of_a_transaction() {
    let mut node = start();
    txn(&node, &[], SCRIPT.as_bytes()).expect(0, &[]);
    node.stop();
    let dump = |format| {
        let arguments = ["wal", "dump", "--commands", "-o", format];
        run(holdfast(&arguments).arg(node.directory())).expect(0, &[])
    };
    let text = dump("plain").text().to_owned();
    let lines: Vec<&str> = text
        .lines()
        .map(|line| {
            line.trim_start_matches([' ', '0', '1', '2', '3', '4', '5', '6', '7', '8', '9'])
        })
        .collect();
    let expected = [
        "if ",
        "conditions",
        "condition city: value = 4 bytes",
        "then",
        "put city, 14-byte value",
        "read c: up to d, revision 0",
        "delete town",
    ];
    assert!(lines.windows(expected.len()).any(|lines| lines == expected), "{text}");
    let lines = dump("json").json_lines();
    let then = lines.iter().map(|line| &line["operations"][0]["then"]).find(|then| then.is_array());
    assert_eq!(then.unwrap()[2]["key"], "town");
}

#[test]
fn appends_to_several_logs_are_atomic() {
    let node = start();
    let paid =
        json!({ "value_hex": "ff", "key": "17", "headers": [{ "name": "n", "value": "v" }] });
    let operations = json!([
        { "log_append": { "log": "a", "messages": ["opened", paid], "after": 0 } },
        { "if": [{ "key": "city", "value": "Bonn" }],
          "then": [{ "log_append": { "log": "b", "messages": ["then"] } }],
          "else": [{ "log_append": { "log": "b", "messages": ["else"] } }] },
        { "add": { "key": "count", "amount": 1 } },
    ]);
    let input = operations.to_string();
    let results = txn(&node, &["-o", "json"], input.as_bytes()).expect(0, &[]).json();
    txn(&node, &[], input.as_bytes()).expect(4, &["condition_failed"]);
    assert_eq!(node.text(&["get", "count"]), "1\n");

    let stored = node.run(&["log", "read", "--prefix", "", "-o", "json"]).json_lines();
    let [first, last, then] = &stored[..] else { panic!("{stored:?}") };
    let expected = json!({ "first": first["position"], "last": last["position"] });
    assert_eq!(results["results"][0], expected);
    assert_eq!(results["results"][1]["results"][0]["first"], then["position"]);
    assert_eq!(then["value"], "then");
    assert!(["value_hex", "key", "headers"].iter().all(|it| last[it] == paid[it]), "{last}");

    let append = json!({ "log": "a", "messages": ["x", "y"], "after": last["position"] });
    let input = json!({ "log_append": append }).to_string();
    let printed = txn(&node, &[], input.as_bytes()).expect(0, &[]);
    let stored = node.text(&["log", "read", "a", "--last", "2"]);
    assert_eq!(printed.text(), stored.replace("\tx", "").replace("\ty", ""));
}

#[test]
fn malformed_log_append_names_its_place() {
    for (messages, parts) in [
        (json!([]), [".log_append.messages: ", "at least one message"]),
        (json!(["a", 7]), [".log_append.messages[1]: ", "a string or an object"]),
        (json!([{ "key": "k" }]), [".log_append.messages[0]: ", "either `value` or `value_hex`"]),
        (json!([{ "value": "", "header": [] }]), [".log_append.messages[0]: ", "field `header`"]),
    ] {
        let input = json!({ "log_append": { "log": "l", "messages": messages } }).to_string();
        run_with_input(&mut holdfast(&["txn"]), input.as_bytes()).expect(2, &parts);
    }
}
