//! Tests of the readers and consumers of a prefix across restores.

use client::Commit;
use protocol::{ErrorCode, LogRetention, LogStart};

use super::{append, contents, restore_live, with_client};
use crate::support::archive::Archive;
use crate::support::{Node, Run, words};

/// Reads as the consumer `c` of the prefix `p/`, and prints only the values.
fn consume(node: &Node, flags: &str) -> Run {
    node.run(&words(&format!("log read --prefix p/ --as c{flags} -- cut -f3")))
}

#[test]
fn every_kind_of_restore_keeps_the_consumers_of_a_prefix() {
    let (source, archive) = (Node::start(), Archive::new());
    // A restore finishes fewer logs than these at a time.
    with_client(&source, async |client| {
        for number in 0..40 {
            client.log(format!("p/{number}")).append(["read earlier"]).await.unwrap();
        }
    });
    // These names sort before and after `p/*`, the log of the consumer.
    let first = append(&source, "p/!", &["1"]);
    append(&source, "p/z", &["2"]);
    let agent = archive.follow(&source, &[]);
    agent.wait_for(1);
    append(&source, "p/!", &["3"]);
    append(&source, "p/z", &["4"]);
    assert_eq!(
        consume(&source, &format!(" --from {first} --limit 2")).expect(0, &[]).text(),
        "1\n2\n"
    );
    // This consumer is ahead of every message under the prefix.
    append(&source, "q", &["x"; 10]);
    source.text(&words("log read --prefix p/ --as ahead --from end"));
    agent.wait_for(source.put("city", "Ulm"));
    agent.stop();

    let (backup, targets) = (source.save(), [(); 3].map(|()| Node::start()));
    targets[0].restore(&backup, &[]).expect(0, &[]);
    targets[1].text(&["backup", "restore", &archive.url()]);
    restore_live(&targets[2], &backup, "p/", &["--yes"]).expect(0, &[]);
    for target in &targets {
        assert_eq!(contents(target)[..43], contents(&source)[..43]);
        append(target, "p/new", &["5"]);
        assert_eq!(consume(target, "").expect(0, &[]).text(), "3\n4\n5\n");
        assert_eq!(target.text(&words("log read --prefix p/ --as ahead -- cut -f3")), "5\n");
    }
}

#[test]
fn restored_consumer_of_a_prefix_still_misses_discarded_messages() {
    let [source, target] = [(); 2].map(|()| Node::start());
    // This log is restored before that of the consumer.
    let first = append(&source, "p/ ", &["1", "2", "3"]);
    with_client(&source, async |client| {
        for number in 0..40 {
            client.log(format!("p/!{number}")).retain(LogRetention::default()).await.unwrap();
        }
    });
    consume(&source, " --limit 1").expect(0, &[]);
    source.text(&["log", "trim", "p/ ", "--before", &(first + 2).to_string()]);
    target.restore(&source.save(), &[]).expect(0, &[]);
    consume(&target, "").expect(1, &["messages_missed"]);
    assert_eq!(consume(&target, " --skip-missed").expect(0, &[]).text(), "3\n");
}

/// Regression: a delete ignored the consumers of prefixes, and a backup forgot their loss.
#[test]
fn delete_of_unread_messages_needs_force_and_is_still_missed_after_a_restore() {
    let [source, target] = [(); 2].map(|()| Node::start());
    append(&source, "p/read", &["1"]);
    consume(&source, "").expect(0, &[]);
    append(&source, "p/gone", &["2"]);
    append(&source, "p/kept", &["3"]);
    source.text(&words("log delete p/read"));
    source.run(&words("log delete p/gone")).expect(1, &["consumer `c` of the prefix `p/`"]);
    source.text(&words("log delete p/gone --force"));
    target.restore(&source.save(), &[]).expect(0, &[]);
    consume(&target, "").expect(1, &["messages_missed"]);
    assert_eq!(consume(&target, " --skip-missed").expect(0, &[]).text(), "3\n");
    assert_eq!(consume(&target, "").expect(0, &[]).text(), "");
    target.text(&words("log move q/* new --to end"));
}

#[test]
fn restore_behind_the_position_of_a_prefix_is_reported_as_missed() {
    let node = Node::start();
    append(&node, "p/old", &["1"]);
    let backup = node.save();
    node.text(&words("log delete p/old"));
    append(&node, "p/new", &["2"]);
    assert_eq!(consume(&node, "").expect(0, &[]).text(), "2\n");
    with_client(&node, async |client| {
        let mut reader = client.log_prefix("p/").reader(LogStart::Beginning);
        assert_eq!(reader.next().await.unwrap().len(), 1);
        restore_live(&node, &backup, "p/old", &["--yes"]).expect(0, &[]);
        for _ in 0..2 {
            assert_eq!(reader.try_next().await.unwrap_err().code(), ErrorCode::MessagesMissed);
        }
        reader.skip_missed();
        assert_eq!(reader.try_next().await.unwrap(), []);
    });
    for _ in 0..2 {
        consume(&node, "").expect(1, &["messages_missed"]);
    }
    // The commit of a later message stores the skip.
    append(&node, "p/new", &["3"]);
    assert_eq!(consume(&node, " --skip-missed").expect(0, &["warning"]).text(), "3\n");
    assert_eq!(consume(&node, "").expect(0, &[]).text(), "");
    node.text(&words("log move p/* c --to beginning"));
    assert_eq!(consume(&node, "").expect(0, &[]).text(), "1\n2\n3\n");
}

#[test]
fn messages_of_a_log_and_its_restored_copy_are_delivered_together() {
    let node = Node::start();
    append(&node, "p/a", &["1", "2"]);
    let flags = words("--into-live --log p/a --new-name p/b --yes");
    node.restore(&node.save(), &flags).expect(0, &[]);
    for lines in ["1\n1\n", "2\n2\n"] {
        assert_eq!(node.text(&words("log read --prefix p/ --as one --limit 1 -- cut -f3")), lines);
    }
    with_client(&node, async |client| {
        for value in ["1", "2"] {
            let mut consumer = client.log_prefix("p/").consumer("c").await.unwrap();
            consumer.set_limits(1, 0);
            let messages = consumer.try_next().await.unwrap();
            assert_eq!(messages.iter().map(|it| it.value.clone()).collect::<Vec<_>>(), [value; 2]);
            consumer.commit(Commit::new()).await.unwrap();
        }
    });
}
