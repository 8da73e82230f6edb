//! Tests of `holdfast log read --prefix`.

use client::{ClientOptions, LogEnd, LogStart};
use serde_json::json;

use super::{log, positions, read, status};
use crate::support::{Node, words};

/// Starts a node with two logs under the prefix `p/` and one outside, and returns the positions of
/// the messages `1` to `3`.
fn node_with_logs() -> (Node, [u64; 3]) {
    let node = Node::start();
    let append = |line| positions(log(&node, &format!("append {line}")))[0];
    let [first, second, _, third] = ["p/b 1", "p/a 2", "q other", "p/b 3"].map(append);
    (node, [first, second, third])
}

#[test]
fn prefix_is_read_in_commit_order_with_the_names_of_the_logs() {
    let (node, [first, second, third]) = node_with_logs();
    let expected = format!("{first}\tp/b\t1\n{second}\tp/a\t2\n{third}\tp/b\t3\n");
    assert_eq!(log(&node, "read --prefix p/").expect(0, &[]).text(), expected);
    assert_eq!(read(&node, &format!("--prefix p/ --from {second} --before {third}")), "p/a\t2");
    assert_eq!(read(&node, "--prefix '' --limit 3"), "p/b\t1 p/a\t2 q\tother");
    for line in
        ["--prefix none", "--prefix p/ --from end", "--prefix p/ --until 2020-01-01T00:00:00Z"]
    {
        assert_eq!(read(&node, line), "");
    }
    let message = log(&node, "read --prefix p/ --limit 1 -o json").json();
    assert_eq!([&message["log"], &message["value"]], ["p/b", "1"]);
    assert_eq!(log(&node, "read p/a -o json").json().get("log"), None);
    assert_eq!(log(&node, "read --prefix p/ -- cut -f3").expect(0, &[]).text(), "1\n2\n3\n");
}

#[test]
fn follower_of_a_prefix_gets_the_messages_of_new_logs_across_a_restart() {
    let (mut node, [.., third]) = node_with_logs();
    let mut reader = node.spawn(&words(&format!("log read --prefix p/ --from {third} --follow")));
    assert_eq!(reader.read_line(), format!("{third}\tp/b\t3"));
    for name in ["p/new", "p/newer"] {
        log(&node, "append q other").expect(0, &[]);
        let position = positions(log(&node, &format!("append {name} x")))[0];
        assert_eq!(reader.read_line(), format!("{position}\t{name}\tx"));
        node.restart();
    }
}

#[test]
fn consumer_of_a_prefix_is_listed_moved_and_forgotten_like_any_other() {
    let (node, _) = node_with_logs();
    assert_eq!(read(&node, "--prefix p/ --as c --limit 1"), "p/b\t1");
    let listed = status(&node);
    assert_eq!(json!([listed["name"], listed["consumers"][0]["lag"]]), json!(["p/*", 2]));
    assert_eq!(read(&node, "--prefix p/ --as c --from end"), "p/a\t2 p/b\t3");
    assert_eq!(read(&node, "--prefix p/ --as c"), "");
    log(&node, "move p/* c --to beginning").expect(0, &[]);
    assert_eq!(read(&node, "--prefix p/ --as c --limit 1"), "p/b\t1");
    log(&node, "forget p/* --consumer c").expect(0, &[]);
    assert_eq!(read(&node, "--prefix p/ --as c --from end"), "");
    log(&node, "append p/c 4").expect(0, &[]);
    assert_eq!(read(&node, "--prefix p/ --as c"), "p/c\t4");
}

#[test]
fn skip_continues_with_the_retained_messages_after_the_position() {
    let (node, [_, second, _]) = node_with_logs();
    assert_eq!(read(&node, "--prefix p/ --as c --limit 1"), "p/b\t1");
    log(&node, &format!("trim p/a --before {}", second + 1)).expect(0, &[]);
    log(&node, "read --prefix p/ --as c").expect(1, &["messages_missed"]);
    assert_eq!(read(&node, "--prefix p/ --as c --skip-missed"), "p/b\t3");
    assert_eq!(read(&node, "--prefix p/ --as c"), "");
    assert_eq!(read(&node, "--prefix p/"), "p/b\t1 p/b\t3");
}

#[test]
fn prefix_excludes_a_name_and_the_starts_of_a_single_log() {
    let node = Node::start();
    let too_long = format!("read --prefix {}", "p".repeat(255));
    for line in ["read", "read l --prefix p", "read --prefix p --last 1", &too_long] {
        log(&node, line).expect(2, &[]);
    }
    log(&node, "read --prefix p --since 2020-01-01T00:00:00Z").expect(2, &["--since"]);
}

#[test]
fn stopped_reader_continues_to_a_later_end() {
    let (node, [first, second, third]) = node_with_logs();
    node.with_client(ClientOptions::default(), async |client| {
        let mut reader = client.log_prefix("p/").reader(LogStart::Beginning);
        let mut read_to = async |end| {
            reader.stop_before(LogEnd::Position(end));
            let messages = reader.next().await.unwrap();
            assert_eq!(reader.next().await.unwrap(), []);
            messages.iter().map(|message| message.position).collect::<Vec<_>>()
        };
        assert_eq!(read_to(second).await, [first]);
        assert_eq!(read_to(u64::MAX).await, [second, third]);
        let later = client.log("p/c").append(["4"]).await.unwrap().start;
        assert_eq!(read_to(u64::MAX).await, [later]);
    });
}
