//! Tests of `holdfast append`, and of records under permissions, quotas and restores.

use rustix::process::Signal;

use crate::support::{Dir, Node, run_with_input, words};

/// Appends a record, and returns its position.
fn append(node: &Node, value: &str) -> u64 {
    let key = node.text(&["append", "log/", value]);
    key.trim().strip_prefix("log/").unwrap().parse().unwrap()
}

#[test]
fn append_prints_a_key_that_get_reads() {
    let node = Node::start();
    let key = node.text(&["append", "log/", "first"]);
    assert_eq!(key, "log/00000000000000000002\n");
    assert_eq!(node.text(&["get", key.trim()]), "first\n");
    let large = vec![b'x'; 1 << 20];
    let mut command = node.client(&["append", "log/", "--ttl", "1h", "-o", "json"]);
    let reply = run_with_input(&mut command, &large).expect(0, &[]).json();
    assert_eq!((reply["position"].as_u64(), reply["revision"].as_u64()), (Some(3), Some(3)));
    assert_eq!(node.text(&["get", reply["key"].as_str().unwrap()]).trim().as_bytes(), large);
}

#[test]
fn lines_become_records_in_order_also_if_a_batch_exceeds_the_limit() {
    let node = Node::start_with(&["--value-bytes-max", "16KiB"]);
    let lines: Vec<String> = (0..2_000).map(|line| "x".repeat(line % 70)).collect();
    let mut command = node.client(&["append", "log/", "--lines"]);
    let keys = run_with_input(&mut command, lines.join("\n").as_bytes()).expect(0, &[]);
    let expected = keys.text().lines().zip(&lines).map(|(key, line)| format!("{key}\t{line}"));
    assert_eq!(keys.text().lines().count(), lines.len());
    assert!(node.text(&["range", "log/"]).lines().eq(expected));
    let long = "x".repeat(17 << 10);
    run_with_input(&mut node.client(&["append", "log/", "--lines"]), long.as_bytes())
        .expect(1, &["16384"]);
}

#[test]
fn positions_rise_across_a_trim_a_restart_and_a_restore() {
    let mut node = Node::start();
    let first = append(&node, "saved");
    let backup = node.save();
    node.text(&["del", "--prefix", "log/"]);
    node.restart();
    let lost = append(&node, "lost");
    let restored = Node::start();
    restored.restore(&backup, &[]).expect(0, &[]);
    assert!(first < lost && lost < append(&restored, "new"));
    let values = restored.text(&["range", "log/"]);
    assert!(values.lines().map(|line| line.split_once('\t').unwrap().1).eq(["saved", "new"]));
}

/// Starts a node whose records are far ahead of its revision, and returns the last position.
fn node_with_a_batch() -> (Node, u64) {
    let node = Node::start();
    let lines = "record\n".repeat(500);
    run_with_input(&mut node.client(&words("append log/ --lines")), lines.as_bytes())
        .expect(0, &[]);
    let last = append(&node, "last");
    (node, last)
}

/// Regression: an import or a restore into a running cluster left the counter behind the copied
/// records, so appends failed, and repeated positions once the records were trimmed.
#[test]
fn positions_continue_after_copied_records_that_were_trimmed() {
    let ((source, last), dir) = (node_with_a_batch(), Dir::new());
    let (backup, export) = (dir.path("backup"), dir.path("export"));
    source.text(&["backup", "save", &backup]);
    source.text(&["export", "etcd", &export]);
    let restore = ["backup", "restore", &backup, "--into-live", "--prefix", "log/", "--yes"];
    for copy in [
        vec!["import", "etcd", &export, "--first-revision", "source"],
        [&restore[..], &["--other-cluster"]].concat(),
        [&restore[..], &["--only-missing"]].concat(),
    ] {
        let target = Node::start();
        target.run(&copy).expect(0, &[]);
        assert_eq!(target.text(&["range"]), source.text(&["range"]), "{copy:?}");
        target.text(&["del", "--prefix", "log/"]);
        assert!(append(&target, "new") > last, "{copy:?}");
    }
}

/// Regression: a record that a put had copied made all appends to its prefix fail.
#[test]
fn append_follows_a_record_that_was_put_unless_it_is_ahead_of_the_clock() {
    let node = Node::start();
    node.text(&["put", "log/00000000000000005000", "copied"]);
    node.text(&["put", "log/00000000000000005000/note", "no record"]);
    assert_eq!(append(&node, "next"), 5_001);
    node.text(&["put", "log/09000000000000000000", "would exhaust the counter"]);
    assert!(!node.run(&words("append log/ refused")).text().contains("log/"));
    node.text(&["del", "log/09000000000000000000"]);
    assert!((5_002..5_010).contains(&append(&node, "later")));
}

#[test]
fn user_needs_write_permission_for_all_positions_of_the_prefix() {
    let node = Node::start();
    node.add_root();
    for grant in ["--prefix log/", "--prefix other/0"] {
        node.run_as("root", &words(&format!("role grant app write {grant}"))).expect(0, &[]);
    }
    node.add_user("ann", "app");
    node.run_as("ann", &words("append log/ a")).expect(0, &[]);
    node.run_as("ann", &words("append other/ a")).expect(1, &["permission_denied"]);
}

#[test]
fn quota_limits_records() {
    let node = Node::start();
    node.text(&["quota", "set", "--prefix", "log/", "--keys", "1"]);
    append(&node, "a");
    let refused = node.run(&["append", "log/", "b"]);
    refused.expect(1, &["quota exceeded"]);
}

/// Regression: the error said "not applied", although the earlier lines had been appended.
#[test]
fn failure_after_some_lines_counts_the_appended_records() {
    let node = Node::start();
    node.text(&words("quota set --prefix log/ --keys 1"));
    let mut lines = node.spawn(&words("append log/ --lines --timeout 60s"));
    lines.write(b"a\n");
    lines.read_line();
    lines.write(b"b\n");
    let failed = lines.finish().expect(1, &["appended 1 record, but", "quota exceeded"]);
    assert!(!failed.stderr.contains("not applied"), "{failed:?}");
}

fn values(node: &Node, prefix: &str) -> Vec<String> {
    let records = node.text(&["range", prefix]);
    records.split_terminator('\n').map(|it| it.split_once('\t').unwrap().1.to_owned()).collect()
}

/// Regression: the documented range delete for `account-1` also emptied `account-10`.
#[test]
fn trim_deletes_only_the_older_records_of_its_prefix() {
    let node = Node::start();
    let append = |prefix, value| node.text(&["append", prefix, value]);
    append("account-10", "other");
    append("account-1", "old");
    append("account-100", "another");
    let kept = append("account-1", "kept");
    let trim = ["trim", "account-1", "--before", kept.trim().strip_prefix("account-1").unwrap()];
    assert_eq!(node.text(&trim), "deleted 1\n");
    assert_eq!(node.text(&trim), "deleted 0\n");
    assert_eq!(values(&node, "account-1"), ["another", "other", "kept"]);
}

/// Regression: the session had a TTL of 10 s, so a longer outage ended the command despite its
/// timeout.
#[test]
fn lines_continue_exactly_once_after_an_outage_that_is_shorter_than_the_timeout() {
    let mut node = Node::start();
    let mut lines = node.spawn(&words("append log/ --lines --timeout 10m"));
    lines.write(b"a\n");
    lines.read_line();
    node.kill();
    lines.write(b"b\n");
    // This request measures an outage that is longer than the former TTL.
    node.run(&words("get k --timeout 11s")).expect(5, &[]);
    node.start_again();
    lines.read_line();
    drop(lines.0.stdin.take());
    lines.finish().expect(0, &[]);
    assert_eq!(values(&node, "log/"), ["a", "b"]);
}

/// Regression: no failure said which lines were stored.
#[test]
fn oversized_line_and_signal_name_the_stored_lines() {
    let node = Node::start_with(&["--value-bytes-max", "16KiB"]);
    let input = format!("a\nb\n{}\nc\n", "x".repeat(17 << 10));
    run_with_input(&mut node.client(&words("append log/ --lines")), input.as_bytes())
        .expect(1, &["too_large", "lines 1 to 2 are stored, and no later line is stored"]);
    assert_eq!(values(&node, "log/"), ["a", "b"]);

    let mut lines = node.spawn(&words("append log/ --lines --timeout 60s"));
    lines.write(b"d\n");
    lines.read_line();
    lines.stop(Signal::INT).expect(130, &["line 1 is stored, and no later line is stored"]);
}

/// Regression: records kept the carriage return and the byte order mark, and UTF-16 was garbled.
#[test]
fn windows_files_give_the_same_records_as_a_clean_file() {
    let node = Node::start();
    let append =
        |input: &[u8]| run_with_input(&mut node.client(&words("append log/ --lines")), input);
    let text = "\u{feff}one\r\nzwölf\r\n";
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    append(text.as_bytes()).expect(0, &[]);
    append(&utf16).expect(0, &[]);
    append(&utf16[2..]).expect(2, &["UTF-16", "no line is stored"]);
    assert_eq!(values(&node, "log/"), ["one", "zwölf", "one", "zwölf"]);
}
