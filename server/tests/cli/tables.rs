//! Tests of `-o table`.

use crate::support::{Node, holdfast, run};

#[test]
fn lists_are_written_in_columns_below_headings() {
    let node = Node::start();
    let long = "x".repeat(100);
    for (key, value) in [("größe", "1,80 m"), ("größe", "two\nlines"), ("ort", &long)] {
        node.put(key, value);
    }
    let table = |arguments: &[&str]| node.text(&[arguments, &["-o", "table"]].concat());
    let cut = "x".repeat(59);
    let expected = format!(
        "\
KEY    REVISION  VERSION  VALUE
größe  3         2        two\\nlines
ort    4         1        {cut}…
"
    );
    assert_eq!(table(&["range"]), expected);
    assert_eq!(table(&["get", "--prefix", "o"]), table(&["get", "ort"]));
    assert_eq!(table(&["range", "o", "--keys-only"]), "KEY  REVISION  VERSION\nort  4         1\n");
    assert_eq!(table(&["range", "nobody"]), "");
    let history = "\
REVISION  CHANGE   VALUE
3         set      two\\nlines
2         created  1,80 m
";
    assert_eq!(table(&["history", "größe"]), history);
    for command in [&["status"][..], &["member", "list"]] {
        assert!(table(command).starts_with("NODE  "));
    }
}

#[test]
fn table_format_is_rejected_for_single_results() {
    for (code, command) in [
        (2, &["count"][..]),
        (2, &["put", "k", "v"]),
        (2, &["watch", "k"]),
        (2, &["locks", "waiters", "l"]),
        (2, &["txn"]),
        (64, &["wal", "dump", "/nowhere"]),
    ] {
        let parts = ["error: ", "'table'", "--output", "`range`", "plain and json"];
        run(holdfast(command).args(["-o", "table"])).expect(code, &parts);
    }
    run(&mut holdfast(&["count", "-o", "xml"])).expect(2, &["'xml'", "plain, json"]);
}
