//! Tests of typical shell script usage against a single-node cluster.

use crate::support::{Node, run_with_input, words};

#[test]
fn raw_values_round_trip() {
    let node = Node::start();
    for bytes in [&b"\x00\xff\n\x80"[..], b"a line\n", b""] {
        run_with_input(&mut node.client(&["put", "raw", "-"]), bytes).expect(0, &[]);
        assert_eq!(node.run(&["get", "raw", "--raw"]).expect(0, &[]).stdout, bytes);
    }
}

/// Regression test: in a shell loop over lines of stdin, `put -- KEY -` treated `-` as "read stdin"
/// and consumed the remaining lines.
#[test]
fn loop_over_lines_can_put_any_word() {
    let node = Node::start();
    let script = "while read -r key value; do $H put -- \"$key\" \"$value\"; done";
    let mut shell = node.program("sh", &["-c", script]);
    run_with_input(&mut shell, b"dash -\nflag --all\nword x\n").expect(0, &[]);
    let all = node.run(&["range"]).expect(0, &[]);
    assert_eq!(all.text(), "dash\t-\nflag\t--all\nword\tx\n");
}

#[test]
fn removing_a_non_member_fails_and_transfer_to_the_leader_succeeds() {
    let node = Node::start();
    node.run(&["member", "remove", "9"]).expect(3, &["node 9 is not a member", "hint: "]);
    let transfer = node.run(&["member", "transfer", "1"]).expect(0, &[]);
    assert_eq!(transfer.text(), "node 1 is the leader\n");
}

#[test]
fn readiness_check_changes_no_key() {
    let node = Node::start();
    let ready = node.run(&["status", "--ready"]).expect(0, &[]);
    assert_eq!(ready.text(), "");
    assert_eq!(node.run(&["range", "-o", "json"]).json()["revision"], 1);
}

#[test]
fn member_list_and_status_use_the_same_json_names() {
    let node = Node::start();
    let status = node.run(&["status", "-o", "json"]).expect(0, &[]).json();
    let members = node.run(&["member", "list", "-o", "json"]).expect(0, &[]).json();
    let member = &members["members"][0];
    assert_eq!(member["address"], status[0]["address"]);
    for name in ["peer_address", "match", "lag"] {
        assert!(!member[name].is_null(), "{name}");
    }
}

/// Regression test: `get app/ --prefix`, in etcdctl's order, failed with "a value is required".
#[test]
fn prefix_may_follow_its_value_except_for_del() {
    let node = Node::start();
    for key in ["app/a", "app/b", "other"] {
        node.put(key, "v");
    }
    node.run(&["del", "app/", "--prefix"]).expect(2, &["hint: ", "`holdfast count --prefix app/`"]);
    node.run(&["del", "--prefix", "-o", "json", "a b"]).expect(2, &["count --prefix 'a b'"]);
    let text = |line: &str| node.text(&words(line));
    assert_eq!(text("get app/ --prefix"), "app/a\tv\napp/b\tv\n");
    assert_eq!(text("range app/ --prefix --keys-only"), "app/a\napp/b\n");
    assert_eq!(text("count app/ --prefix"), "2\n");
    assert_eq!(text("locks list app/ --prefix"), "");
    assert_eq!(text("watch app/ --prefix --revision 3 --limit 1"), "3\tcreated\tapp/b\tv\n");
    assert_eq!(text("watch app/ --now --limit 1 --prefix -- wc -l"), "2\n");
}

/// Regression test: a stored value could clear the screen of the operator who listed it.
#[test]
fn control_sequences_are_escaped_on_a_terminal_only() {
    let node = Node::start();
    let value = "\x1b[2J\u{9b}2J\n\\two";
    node.put("k\x1b[H", value);
    node.put("k", value);
    let on_terminal = |line: &str| {
        let (mut shell, terminal) = node.on_terminal(&[], line);
        let shown = std::io::read_to_string(terminal).unwrap();
        assert!(shell.wait().success(), "{line}: {shown}");
        shown.replace("\r\n", "\n")
    };
    assert_eq!(on_terminal("$H get k"), "\\u{1b}[2J\\u{9b}2J\n\\two\n");
    for line in [
        "$H range",
        "$H get --prefix k",
        "$H range -o json",
        "$H get k -o json",
        "$H watch --now --limit 2 -o json",
        "$H tail --from 2 --no-wait",
        r"printf '\nget k --prefix\n' | $H txn",
    ] {
        let shown = on_terminal(line);
        assert!(shown.contains("[2J") && !shown.contains(['\x1b', '\u{9b}']), "{line}: {shown:?}");
    }
    assert_eq!(on_terminal("$H get k --raw"), value);
    assert_eq!(node.run(&["get", "k"]).text(), format!("{value}\n"));
    let one_line = value.replace('\n', "");
    node.put("k", &one_line);
    assert_eq!(node.run(&["range", "--limit", "1"]).text(), format!("k\t{one_line}\n"));
}

/// Regression test: a value stored with `echo` looks like a number but ends with a newline. The
/// `add` operation rejected the value without mentioning the newline.
#[test]
fn add_to_a_value_with_a_trailing_newline_names_the_newline() {
    let node = Node::start();
    run_with_input(&mut node.client(&["put", "n", "-"]), b"5\n").expect(0, &[]);
    let add = br#"{"add": {"key": "n", "amount": 1}}"#;
    run_with_input(&mut node.client(&["txn"]), add).expect(1, &["trailing newline"]);
}
