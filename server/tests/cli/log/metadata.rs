//! Tests of the keys and headers of messages.

use kit::wait;
use serde_json::{Value, json};

use super::{append_lines, log, read};
use crate::support::{Node, words};

/// Returns the messages of a log without their positions and times.
fn messages(node: &Node, name: &str) -> Vec<Value> {
    let mut messages = log(node, &format!("read {name} -o json")).json_lines();
    for message in &mut messages {
        let fields = message.as_object_mut().unwrap();
        fields.retain(|name, _| name != "position" && name != "time_ms");
    }
    messages
}

#[test]
fn every_form_of_append_stores_the_key_and_the_headers() {
    let node = Node::start();
    let flags = "--message-key 17 --header b=x=y --header a= --header b=2";
    log(&node, &format!("append l a {flags}")).expect(0, &[]);
    log(&node, &format!("append l b --as one {flags}")).expect(0, &[]);
    append_lines(&node, &format!("l {flags}"), "c\nd\n").expect(0, &[]);
    node.files().write("app.log", "e\n");
    let _shipper = node.spawn(&words(&format!("log append l --follow app.log --as file {flags}")));
    wait::until("the file is stored", || read(&node, "l") == "a b c d e");
    let headers = [("b", "x=y"), ("a", ""), ("b", "2")]
        .map(|(name, value)| json!({ "name": name, "value": value }));
    let expected =
        ["a", "b", "c", "d", "e"].map(|it| json!({ "key": "17", "headers": headers, "value": it }));
    assert_eq!(messages(&node, "l"), expected);
}

#[test]
fn json_copy_keeps_keys_and_headers() {
    let node = Node::start();
    let empty_headers = vec![json!({ "name": "", "value": "" }); 400_000];
    let expected = [
        json!({ "value": "plain" }),
        json!({ "key": "", "value": "" }),
        json!({ "key_hex": "ff00", "value_hex": "fe" }),
        json!({ "headers": [{ "name": "\"größe\"\n", "value_hex": "80" }], "value": "v" }),
        json!({ "headers": empty_headers, "value": "the longest line" }),
    ];
    let input = expected.each_ref().map(|it| format!("{it}\n")).concat();
    append_lines(&node, "a --from-json", &input).expect(0, &[]);
    let copy = "$H log read a -o json | $H log append b --lines --from-json --as copier";
    node.shell(copy).expect(0, &[]);
    node.shell(copy).expect(0, &["skipping 5 lines"]);
    assert!(messages(&node, "b") == expected, "the copy differs");
}

#[test]
fn producer_does_not_resume_with_another_key() {
    let node = Node::start();
    append_lines(&node, "l --as p --message-key 1", "a\n").expect(0, &[]);
    append_lines(&node, "l --as p --message-key 2", "a\nb\n").expect(1, &["--message-key"]);
    append_lines(&node, "l --as p --message-key 1", "a\nb\n").expect(0, &["skipping 1 line"]);
    assert_eq!(read(&node, "l"), "a b");
}

#[test]
fn truncated_line_leaves_room_for_its_headers() {
    let node = Node::start_with(&["--value-bytes-max", "64KiB"]);
    let flags = format!("l --oversized truncate --header h={}", "v".repeat(1_000));
    append_lines(&node, &flags, &("x".repeat(65_000) + "\n")).expect(0, &["truncated line 1"]);
}

#[test]
fn malformed_keys_and_headers_are_refused() {
    let node = Node::start();
    for flags in ["--header name", "--header =value", "--from-json --message-key k"] {
        append_lines(&node, &format!("l {flags}"), "a\n").expect(2, &[]);
    }
    for (fields, problem) in [
        (r#""key": "a", "key_hex": "61""#, "either `key` or `key_hex`"),
        (r#""headers": [{"name": "n"}]"#, "header `n`"),
        (r#""headers": [{"value": "v"}]"#, "missing field `name`"),
    ] {
        append_lines(&node, "l --from-json", &format!("{{\"value\": \"v\", {fields}}}\n"))
            .expect(1, &["line 1 is not a message", problem]);
    }
}
