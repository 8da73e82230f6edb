//! Tests of backups of the batches that a cluster stores outside its keys.

use protocol::{LogChanges, LogPlace, LogRequest};

use super::*;

/// Returns the end offset of each stored batch.
fn end_offsets(node: &Node) -> Vec<u64> {
    with_client(node, async |client| {
        let revision = client.count(0, KeyRange::all()).await.unwrap().revision;
        let changes = LogChanges { after: 0, revision, from: LogPlace::default() };
        let page = client.log_batches(LogRequest::Changes(changes)).await.unwrap();
        page.logs.iter().flat_map(|log| &log.batches).map(|it| it.end_offset).collect()
    })
}

/// Regression: the offsets of a restored log started at 0.
#[test]
fn offsets_continue_after_a_restore() {
    let [source, target] = [(); 2].map(|()| Node::start());
    let emptied = append(&source, "emptied", &["a", "b"]);
    append(&source, "trimmed", &["a", "b", "c"]);
    let kept = append(&source, "trimmed", &["d"]);
    with_client(&source, async |client| {
        client.log("emptied").trim(emptied + 2).await.unwrap();
        client.log("trimmed").trim(kept).await.unwrap();
    });
    target.restore(&source.save(), &[]).expect(0, &[]);
    append(&target, "emptied", &["c"]);
    assert_eq!(end_offsets(&target), [3, 4]);
}

/// Regression: a backup had the heads of logs without their messages.
#[test]
fn backup_has_the_batches_of_more_logs_than_one_request_names() {
    let [source, target] = [(); 2].map(|()| Node::start());
    with_client(&source, async |client| {
        for number in 0..100 {
            client.log(format!("{number:0200}")).append([number.to_string()]).await.unwrap();
        }
    });
    target.restore(&source.save(), &[]).expect(0, &[]);
    assert_eq!(contents(&target), contents(&source));
}

/// Regression: the agent archived neither the appends nor their revisions.
#[test]
fn archive_has_appends_that_change_no_key_even_if_they_are_trimmed_at_once() {
    let (node, archive) = (Node::start(), Archive::new());
    append(&node, "queue", &["a"]);
    let agent = archive.follow(&node, &[]);
    agent.wait_for(node.put("city", "Bonn"));
    let last = append(&node, "queue", &["b"]);
    let revision =
        with_client(&node, async |client| client.count(0, KeyRange::all()).await.unwrap().revision);
    let expected = contents(&node);
    with_client(&node, async |client| client.log("queue").trim(last + 1).await.unwrap());
    agent.wait_for(revision + 1);
    agent.stop();
    archive.run("verify", &["--deep"]).expect(0, &[]);

    let target = Node::start();
    target.text(&["backup", "restore", &archive.url(), "--revision", &revision.to_string()]);
    assert_eq!(contents(&target), expected);
}
