//! Tests that a restore of logs destroys nothing that the user has not named, and nothing in vain.

use client::ProducerOptions;
use kit::cluster::Port;
use kit::wait;
use protocol::{BatchBuilder, ErrorCode, LogAction, LogRetention};

use super::{append, contents, names, restore_live, with_client};
use crate::support::http::post;
use crate::support::{Node, Run, SNAPSHOT, assert_contains, words};

fn restore_log(node: &Node, backup: &[u8], log: &str, flags: &str) -> Run {
    node.restore(backup, &[&["--into-live", "--log", log], &words(flags)[..]].concat())
}

fn message_counts(node: &Node) -> Vec<usize> {
    contents(node).iter().map(|log| log.messages.len()).collect()
}

/// Saves the log `team/orders` with ten messages of 100 kB, and then trims the first nine.
fn save_and_trim(node: &Node) -> Vec<u8> {
    let message = "x".repeat(100_000);
    let last = (0..10).map(|_| append(node, "team/orders", &[&message])).max().unwrap();
    let backup = node.save();
    with_client(node, async |client| client.log("team/orders").trim(last).await.unwrap());
    backup
}

/// Regression: undoing a trim of `orders` also discarded the newer messages of `orders-eu`.
#[test]
fn only_a_log_with_its_exact_name_is_replaced() {
    let node = Node::start();
    for log in ["orders", "orders-eu"] {
        append(&node, log, &["old"]);
    }
    let backup = node.save();
    for log in ["orders", "orders-eu"] {
        append(&node, log, &["new"]);
    }
    node.put("orders", "a key with the log's name");
    restore_live(&node, &backup, "orders", &["--replace-logs", "--yes"])
        .expect(2, &["log `orders-eu`", "nothing was restored", "--log"]);
    assert_eq!(message_counts(&node), [2, 2]);

    restore_log(&node, &backup, "order", "--yes").expect(3, &["has no log `order`"]);
    restore_log(&node, &backup, "orders", "--yes").expect(4, &["--new-name", "--replace-logs"]);
    restore_log(&node, &backup, "orders", "--replace-logs --yes")
        .expect(0, &["log `orders` now holds 1 message"]);
    assert_eq!(message_counts(&node), [1, 2]);
    assert_eq!(node.text(&["count"]), "1\n");
}

/// Regression: the messages of a backup could be read only by destroying the newer ones.
#[test]
fn log_is_restored_under_another_name() {
    let node = Node::start();
    append(&node, "audit", &["a", "b"]);
    let (backup, mut saved) = (node.save(), contents(&node).remove(0));
    append(&node, "audit", &["c"]);
    let restored = restore_log(&node, &backup, "audit", "--new-name copy --yes -o json");
    let logs = restored.expect(0, &[]).json()["restored_logs"].clone();
    assert_eq!(logs, serde_json::json!([{"name": "copy", "messages": 2}]));
    "copy".clone_into(&mut saved.name);
    assert_eq!((message_counts(&node)[0], &contents(&node)[1]), (3, &saved));

    restore_log(&node, &backup, "audit", "--log b --new-name c").expect(2, &["exactly one --log"]);
    append(&node, "copy", &["d"]);
    restore_log(&node, &backup, "audit", "--new-name copy --yes").expect(4, &["`copy`"]);
}

/// Regression: the restore deleted the log, and then failed at the quota. A dry run did not warn.
#[test]
fn log_that_exceeds_a_quota_replaces_nothing() {
    let node = Node::start();
    let backup = save_and_trim(&node);
    let set_quota = |limits: &str| {
        node.text(&words(&format!("quota set --prefix team/ {limits}")));
        wait::until("the usage is counted", || {
            !node.text(&words("quota list -o json")).replace(' ', "").contains("counting\":true")
        });
    };
    for limits in ["--bytes 1000000 --keys 100", "--bytes 2MiB --keys 10"] {
        set_quota(limits);
        for flags in ["--dry-run", "--yes"] {
            restore_live(&node, &backup, "team/orders", &["--replace-logs", flags])
                .expect(1, &["`team/`", "but its quota is", "nothing was restored"]);
        }
        assert_eq!(message_counts(&node), [1]);
    }
    // The log fits only because the restore frees the old one.
    set_quota("--bytes 1010000 --keys 11");
    restore_live(&node, &backup, "team/orders", &["--replace-logs", "--yes"]).expect(0, &[]);
    assert_eq!(message_counts(&node), [10]);
}

/// Regression: the restore deleted the log although it could not know that the backup would fit,
/// and a dry run succeeded without the permission to restore.
#[test]
fn replacement_checks_permissions_and_needs_readable_quotas() {
    let node = Node::start();
    let backup = node.files().write("backup", save_and_trim(&node));
    node.add_root();
    node.add_user("app", "app");
    let grant = |verbs| node.run_as("root", &["role", "grant", "app", verbs, "--prefix", "team/"]);
    let restore = |flags: &str| {
        let line = format!("backup restore {backup} --into-live --log team/orders --replace-logs");
        node.run_as("app", &[words(&line), words(flags)].concat())
    };
    grant("read,write").expect(0, &[]);
    restore("--dry-run --skip-capacity-check").expect(1, &["nothing was restored", "`manage`"]);
    grant("manage").expect(0, &[]);
    restore("--yes").expect(1, &["only an administrator", "--skip-capacity-check"]);
    restore("--yes --skip-capacity-check").expect(0, &["now holds 10 messages"]);
}

/// Regression: a restore applied the age limit to the saved times, and so emptied the log.
#[test]
fn messages_older_than_the_age_limit_survive_their_restore() {
    let (source, retention) = (Node::start(), LogRetention { age_ms: 3_600_000, bytes: 0 });
    with_client(&source, async |client| {
        let (log, mut builder) = (client.log("audit"), BatchBuilder::new());
        builder.push(b"from 1970");
        let (id, _) = log.write(vec![LogAction::BeginRestore { replace: false }]).await.unwrap();
        let batch = builder.finish().unwrap();
        let batch = LogAction::RestoreBatch { id, position: 1, time_ms: 1, batch };
        let finish = LogAction::FinishRestore { id, deleted: 0, floor: 0 };
        log.write(vec![batch, finish, LogAction::Retain(retention)]).await.unwrap();
    });
    let (backup, [new, live]) = (source.save(), [(); 2].map(|()| Node::start()));
    new.restore(&backup, &[]).expect(0, &["holds 1 message in 1 log", "discards them in 3600 s"]);
    restore_log(&live, &backup, "audit", "--yes").expect(0, &["holds 1 message; its age limit"]);
    restore_log(&live, &backup, "audit", "--yes --new-name kept --without-retention")
        .expect(0, &[]);
    assert_eq!((message_counts(&new), message_counts(&live)), (vec![1], vec![1, 1]));
    let limits: Vec<_> = contents(&live).iter().map(|log| log.retention).collect();
    assert_eq!(limits, [retention, LogRetention::default()]);
}

/// Regression: `etcdctl snapshot save` succeeded with a file that had no logs.
#[test]
fn etcd_snapshot_omits_logs_only_with_a_setting() {
    let snapshot = |address: &str| post(address, "/v3/maintenance/snapshot", "{}").1;
    let (node, address) = Node::listening(Port::Etcd, &[]);
    append(&node, "orders", &["a"]);
    assert_contains(&snapshot(&address), &["holdfast backup save", "--etcd-partial-snapshots"]);
    with_client(&node, async |client| client.log("orders").delete().await.unwrap());
    assert!(names(&node).is_empty());
    assert_contains(&snapshot(&address), &["blob"]);

    let (node, address) = Node::listening(Port::Etcd, &["--etcd-partial-snapshots"]);
    append(&node, "orders", &["a"]);
    assert_contains(&snapshot(&address), &["blob"]);
}

#[test]
fn marker_of_a_deleted_log_is_no_log() {
    let node = Node::start();
    append(&node, "gone", &["a"]);
    with_client(&node, async |client| {
        for log in ["gone", "awaited"] {
            client.log(log).consumer("billing").await.unwrap();
        }
        client.log("gone").delete().await.unwrap();
    });
    assert!(node.text(&words("backup save backup")).starts_with("saved 0 keys at"));
    node.text(&words("export etcd export"));
    let backup = node.save();
    restore_log(&node, &backup, "gone", "--yes").expect(3, &["has no log `gone`"]);
    let live = restore_live(&node, &backup, "gone", &["--yes"]).expect(0, &[]);
    assert!(live.text().starts_with("nothing to restore"), "{live:?}");

    // A cluster that has only markers is empty.
    assert_eq!(node.restore(&backup, &[]).expect(0, &[]).text(), "restored 0 keys\n");
    assert!(names(&node).is_empty());
    node.restore(&backup[..backup.len() - 1], &[]).expect(1, &["truncated"]);
    node.text(&["import", "etcd", SNAPSHOT, "--without-users", "--restart"]);
    assert_eq!(node.text(&["count"]), "2\n");
}

/// Regression: an empty log that had been deleted and created again differed from its own backup.
#[test]
fn log_that_was_created_again_equals_its_backup() {
    let node = Node::start();
    append(&node, "again", &["a"]);
    node.text(&words("log delete again"));
    node.text(&words("log retain again --age 1d"));
    let live = restore_live(&node, &node.save(), "again", &["--yes"]).expect(0, &[]);
    assert!(live.text().starts_with("nothing to restore"), "{live:?}");
}

#[test]
fn restored_producer_still_recognizes_its_input() {
    let named = || ProducerOptions::new().named("import");
    let (source, [new, live]) = (Node::start(), [(); 2].map(|()| Node::start()));
    with_client(&source, async |client| {
        let producer = client.log("orders").producer(named()).await.unwrap();
        producer.send("monday").await.unwrap();
        producer.close().await.unwrap();
    });
    let backup = source.save();
    new.restore(&backup, &[]).expect(0, &[]);
    restore_log(&live, &backup, "orders", "--yes").expect(0, &[]);
    for node in [new, live] {
        with_client(&node, async |client| {
            let producer = client.log("orders").producer(named()).await.unwrap();
            let other = producer.resume(["tuesday"]).map(drop).unwrap_err();
            assert_eq!(other.code(), ErrorCode::ConditionFailed);
            assert_eq!(producer.resume(["monday", "more"]).unwrap().count(), 1);
        });
    }
}
