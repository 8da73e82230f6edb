//! Tests of how `holdfast log append --lines --as` resumes.

use super::{append_lines, log, positions, read};
use crate::support::Node;

/// Regression: only the number of lines was compared, so the start of another input was skipped.
#[test]
fn named_producer_refuses_another_input() {
    let node = Node::start();
    append_lines(&node, "l --as p", "a\nb\n").expect(0, &[]);
    for other in ["x\ny\nz\n", "a\nB\nc\n", "ab\n\nc\n", "a\nx\n"] {
        let parts = ["does not start with the 2 messages", "has appended no line"];
        assert!(
            !append_lines(&node, "l --as p", other).expect(1, &parts).stderr.contains("skipping")
        );
    }
    append_lines(&node, "l --as p", "\u{feff}a\r\nb\r\nc\r\n").expect(0, &["skipping 2 lines"]);
    log(&node, "append l single --as q").expect(0, &[]);
    append_lines(&node, "l --as q", "first\nsecond\n").expect(1, &["does not start with"]);
    assert_eq!(read(&node, "l"), "a b c single");
}

/// Regression: half of a line was stored, and the whole line never was.
#[test]
fn named_producer_stores_a_line_without_an_ending_only_from_a_complete_input() {
    let node = Node::start();
    let parts = ["line 2 has no line ending", "line 1 is stored, and no later", "--complete"];
    append_lines(&node, "l --as p", "a\npay-25").expect(1, &parts);
    append_lines(&node, "l --as p", "a\npay-2500\n").expect(0, &[]);
    append_lines(&node, "l --as p --complete", "a\npay-2500\nb").expect(0, &[]);
    append_lines(&node, "l --as p", "a\npay-2500\nb").expect(0, &["skipping 3 lines"]);
    append_lines(&node, "l", "c").expect(0, &[]);
    assert_eq!(read(&node, "l"), "a pay-2500 b c");
}

/// Regression: every run failed at the same long line, so the later lines were never stored.
#[test]
fn oversized_line_is_skipped_or_truncated_on_request_in_every_run() {
    let node = Node::start_with(&["--value-bytes-max", "16KiB"]);
    let input = format!("a\n{}\nb\n", "x".repeat(9 << 20));
    let truncated = format!("a {} b c", "x".repeat((16 << 10) - 16));
    for (action, verb, stored) in
        [("skip", "skipped", "a b c"), ("truncate", "truncated", &truncated)]
    {
        let run = |flags: &str, input: &str| {
            append_lines(&node, &format!("{action} --as p{flags}"), input)
        };
        run("", &input).expect(1, &["line 2 exceeds the limit", "--oversized skip"]);
        let flags = format!(" --oversized {action}");
        run(&flags, &input).expect(0, &[&format!("warning: {verb} line 2")]);
        let resumed = run(&flags, &format!("{input}c\n")).expect(0, &["skipping 3 lines"]);
        assert_eq!((positions(resumed).len(), read(&node, action).as_str()), (1, stored));
    }
    append_lines(&node, "skip --as p --oversized truncate", &input).expect(1, &["--oversized"]);
}
