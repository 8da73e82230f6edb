//! Tests of logs in backups, archives, restores, exports and imports.

use client::{
    Client, ClientOptions, Commit, KeyRange, Message, NewMessage, Operation, ProducerOptions,
};
use protocol::{BatchBuilder, ErrorCode, LogAction, LogRetention, LogStart, LogStatus};

use crate::support::archive::Archive;
use crate::support::{Dir, Node, Run, SNAPSHOT, holdfast, run};

mod extents;
mod prefixes;
mod safety;

const RETENTION: LogRetention = LogRetention { age_ms: 86_400_000, bytes: 1 << 30 };

/// What a restore must reproduce of a log.
#[derive(PartialEq, Debug)]
struct Contents {
    name: String,
    last: u64,
    retention: LogRetention,
    producers: u64,
    consumers: Vec<(Vec<u8>, u64)>,
    messages: Vec<Message>,
}

fn with_client<T>(node: &Node, work: impl AsyncFnOnce(Client) -> T) -> T {
    node.with_client(ClientOptions::default(), work)
}

/// Appends one batch, and returns the position of its first message.
fn append(node: &Node, log: &'static str, messages: &[&str]) -> u64 {
    with_client(node, async |client| client.log(log).append(messages).await.unwrap().start)
}

fn contents(node: &Node) -> Vec<Contents> {
    with_client(node, async |client| {
        let mut logs = Vec::new();
        for status in client.logs(KeyRange::all()).await.unwrap() {
            let LogStatus { name, last, retention, producers, consumers, .. } = status;
            let mut reader = client.log(name.clone()).reader(LogStart::Beginning);
            let mut messages = Vec::new();
            while let page = reader.try_next().await.unwrap()
                && !page.is_empty()
            {
                messages.extend(page);
            }
            let name = String::from_utf8(name.to_vec()).unwrap();
            let consumers = consumers.iter().map(|it| (it.name.to_vec(), it.position)).collect();
            logs.push(Contents { name, last, retention, producers, consumers, messages });
        }
        logs
    })
}

fn names(node: &Node) -> Vec<String> {
    contents(node).into_iter().map(|log| log.name).collect()
}

/// Creates the log `name` as an interrupted restore leaves it, with several writes of batches.
fn begin_restore(node: &Node, name: &'static str) {
    with_client(node, async |client| {
        let log = client.log(name);
        let (id, _) = log.write(vec![LogAction::BeginRestore { replace: true }]).await.unwrap();
        for position in 1..=4 {
            let mut builder = BatchBuilder::new();
            builder.push(&vec![b'x'; 600 << 10]);
            let batch = builder.finish().unwrap();
            let action = LogAction::RestoreBatch { id, position, time_ms: 1, batch };
            log.write(vec![action]).await.unwrap();
        }
    });
}

/// Starts a node with one key, and with four logs that have every kind of record.
fn node_with_logs() -> Node {
    let node = Node::start();
    node.put("city", "Berlin");
    with_client(&node, async |client| {
        let orders = client.log("orders");
        let producer = orders.producer(ProducerOptions::new().named("shop")).await.unwrap();
        producer.send("first").await.unwrap().await.unwrap();
        producer.close().await.unwrap();
        let positions = orders.append(["a", "b", "c"]).await.unwrap();
        let mut consumer = orders.consumer("billing").await.unwrap();
        consumer.next().await.unwrap();
        consumer.commit(Commit::new()).await.unwrap();
        orders.append([NewMessage::new("d").key("17").header("source", [0xff])]).await.unwrap();
        orders.trim(positions.start + 1).await.unwrap();
        orders.retain(RETENTION).await.unwrap();

        let emptied = client.log("emptied");
        emptied.trim(emptied.append(["gone"]).await.unwrap().end).await.unwrap();
        for byte in 0..12 {
            client.log("large").append([vec![byte; 300 << 10]]).await.unwrap();
        }
        for number in 0..1_100 {
            client.log("packed").append([number.to_string()]).await.unwrap();
        }
    });
    node
}

/// Checks a copy of [`node_with_logs`], including what only its clients can observe.
fn assert_copied(source: &Node, target: &Node) {
    let expected = contents(source);
    let counts: Vec<_> = expected.iter().map(|log| log.messages.len()).collect();
    assert_eq!(counts, [0, 12, 3, 1_100]);
    assert!(contents(target) == expected, "the logs differ");
    assert_eq!(target.text(&["range"]), "city\tBerlin\n");
    with_client(target, async |client| {
        let orders = client.log("orders");
        let producer = orders.producer(ProducerOptions::new().named("shop")).await.unwrap();
        assert_eq!(producer.resumed_count(), 1);
        let unread = orders.consumer("billing").await.unwrap().next().await.unwrap();
        assert_eq!(unread.iter().map(|it| it.value.clone()).collect::<Vec<_>>(), ["d"]);
        let mut late = client.log("emptied").reader(LogStart::Position(expected[0].last));
        assert_eq!(late.try_next().await.unwrap_err().code(), ErrorCode::MessagesMissed);
    });
    assert!(append(target, "emptied", &["new"]) > expected[2].last);
}

fn restore_live(node: &Node, backup: &[u8], prefix: &str, flags: &[&str]) -> Run {
    node.restore(backup, &[&["--into-live", "--prefix", prefix], flags].concat())
}

#[test]
fn every_kind_of_restore_reproduces_logs() {
    let (source, dir) = (node_with_logs(), Dir::new());
    let [key, file] = ["key", "backup"].map(|name| dir.path(name));
    run(&mut holdfast(&["backup", "keygen", &key])).expect(0, &[]);
    let saved = source.text(&["backup", "save", &file, "--key-file", &key]);
    assert!(saved.starts_with("saved 1 key and 4 logs at"), "{saved}");
    let summary =
        source.files().run(&["backup", "verify", &file, "--key-file", &key, "-o", "json"]);
    assert_eq!([&summary.json()["keys"], &summary.json()["logs"]], [1, 4]);

    let from_file = Node::start();
    let restored = from_file.text(&["backup", "restore", &file, "--key-file", &key]);
    assert_eq!(restored, "restored 1 key and 4 logs\n");
    assert_copied(&source, &from_file);

    let (backup, from_pipe) = (source.save(), Node::start());
    from_pipe.restore(&backup, &[]).expect(0, &[]);
    assert_copied(&source, &from_pipe);

    let live = Node::start();
    for prefix in names(&source).iter().map(String::as_str).chain(["city"]) {
        restore_live(&live, &backup, prefix, &["--yes"]).expect(0, &[]);
        let again = restore_live(&live, &backup, prefix, &["--yes"]).expect(0, &[]);
        assert!(again.text().starts_with("nothing to restore"), "{again:?}");
    }
    assert_copied(&source, &live);
}

#[test]
fn archive_restores_logs_at_a_point_and_excludes_them_by_name() {
    let (node, archive) = (Node::start(), Archive::new());
    append(&node, "tmp/base", &["x"]);
    let first = append(&node, "orders", &["a", "b"]);
    let agent = archive.follow(&node, &["--exclude", "tmp/"]);
    agent.wait_for(1);
    append(&node, "tmp/change", &["excluded message"]);
    let last = with_client(&node, async |client| {
        let message = NewMessage::new("c").key("17").header("source", "shop");
        client.transaction([Operation::log_append("orders", [message])]).await.unwrap();
        client.log("orders").status().await.unwrap().unwrap().last
    });
    let (before_trim, mut expected) = (node.put("city", "Bonn"), contents(&node));
    expected.retain(|log| log.name == "orders");
    with_client(&node, async |client| client.log("orders").trim(last).await.unwrap());
    agent.wait_for(node.put("city", "Ulm"));
    agent.stop();
    archive.run("verify", &["--deep"]).expect(0, &[]);

    let [earlier, latest] = [(); 2].map(|()| Node::start());
    earlier.text(&["backup", "restore", &archive.url(), "--revision", &before_trim.to_string()]);
    assert_eq!(contents(&earlier), expected);
    assert_eq!(expected[0].messages[0].position, first);
    latest.text(&["backup", "restore", &archive.url()]);
    expected[0].messages.drain(..2);
    assert_eq!(contents(&latest), expected);
}

#[test]
fn replacing_a_log_undoes_a_trim_and_ends_its_readers_and_producers() {
    let node = Node::start();
    append(&node, "app/orders", &["a", "b"]);
    let last = append(&node, "app/orders", &["c"]);
    append(&node, "app/deleted", &["x"]);
    append(&node, "other", &["x"]);
    let (backup, mut expected) = (node.save(), contents(&node));
    with_client(&node, async |client| {
        client.log("app/orders").trim(last).await.unwrap();
        client.log("app/deleted").delete().await.unwrap();
        client.log("other").delete().await.unwrap();
    });

    let preview = restore_live(&node, &backup, "app/", &["--dry-run"]).expect(0, &[]);
    let lines = "+ app/deleted (log)\n! app/orders (skipped: the log exists and differs)\n";
    assert_eq!(preview.text(), format!("{lines}would create 1 log, skip 1 log\n"));
    restore_live(&node, &backup, "app/", &["--yes"]).expect(4, &["app/orders", "--replace-logs"]);
    restore_live(&node, &backup, "app/", &["--only-missing"]).expect(0, &[]);
    restore_live(&node, &backup, "app/orders", &["--replace-logs"]).expect(2, &["replace 1 log"]);
    let counts: Vec<_> = contents(&node).iter().map(|log| log.messages.len()).collect();
    assert_eq!(counts, [1, 1]);

    with_client(&node, async |client| {
        let log = client.log("app/orders");
        let mut reader = log.reader(LogStart::Beginning);
        reader.next().await.unwrap();
        let producer = log.producer(ProducerOptions::new().named("shop")).await.unwrap();
        restore_live(&node, &backup, "app/orders", &["--replace-logs", "--yes"]).expect(0, &[]);
        assert_eq!(reader.try_next().await.unwrap_err().code(), ErrorCode::MessagesMissed);
        let receipt = producer.send("late").await.unwrap();
        assert_eq!(receipt.await.unwrap_err().code(), ErrorCode::Fenced);
    });
    expected.retain(|log| log.name != "other");
    assert_eq!(contents(&node), expected);

    begin_restore(&node, "app/orders");
    restore_live(&node, &backup, "app/", &["--yes"]).expect(0, &[]);
    assert_eq!(contents(&node), expected);
}

#[test]
fn log_of_another_cluster_is_compared_by_its_messages_and_replaced_only_on_request() {
    let [source, target] = [(); 2].map(|()| Node::start());
    let mut builder = BatchBuilder::new();
    builder.push(&NewMessage::new("same value").key("theirs"));
    let (position, batch) = (append(&source, "orders", &["same value"]), builder.finish().unwrap());
    with_client(&target, async |client| {
        let log = client.log("orders");
        let (id, _) = log.write(vec![LogAction::BeginRestore { replace: false }]).await.unwrap();
        let finish = LogAction::FinishRestore { id, deleted: 0, floor: 0 };
        let batch = LogAction::RestoreBatch { id, position, time_ms: 1, batch };
        log.write(vec![batch, finish]).await.unwrap();
    });
    let (backup, flags) = (source.save(), ["--replace-logs", "--yes", "--other-cluster"]);
    restore_live(&target, &backup, "orders", &flags[..2]).expect(2, &["--other-cluster"]);
    restore_live(&target, &backup, "orders", &flags).expect(0, &[]);
    assert_eq!(contents(&target), contents(&source));
}

/// Regression: the restore omitted the log, and exited with 0.
#[test]
fn log_that_was_being_restored_is_skipped_only_on_request() {
    let source = Node::start();
    begin_restore(&source, "app/partial");
    append(&source, "app/whole", &["a"]);
    let backup = source.files().write("backup", source.save());
    for flags in [&[][..], &["--into-live", "--prefix", "app/", "--yes"]] {
        let target = Node::start();
        let restore = [&["backup", "restore", &backup], flags].concat();
        target.run(&restore).expect(1, &["log `app/partial`", "--accept-incomplete"]);
        assert!(names(&target).is_empty());
        target.run(&[&restore[..], &["--accept-incomplete"]].concat()).expect(0, &[]);
        assert_eq!(names(&target), ["app/whole"]);
    }
}

#[test]
fn cluster_with_a_log_is_not_empty_and_a_restart_deletes_it() {
    let [source, target] = [(); 2].map(|()| Node::start());
    append(&source, "new", &["a"]);
    append(&target, "old", &["a"]);
    let backup = source.save();
    for flags in [&[][..], &["--restart"]] {
        target.restore(&backup, flags).expect(4, &["holds 1 log"]);
    }
    target.run(&["import", "etcd", SNAPSHOT]).expect(4, &["holds 1 log"]);

    with_client(&target, async |client| client.log("old").delete().await.unwrap());
    target.restore(&backup[..backup.len() - 1], &[]).expect(1, &["truncated", "--restart"]);
    target.as_importer(async |client| client.log("left").append(["a"]).await.unwrap());
    target.restore(&backup, &["--restart"]).expect(0, &[]);
    assert_eq!(contents(&target), contents(&source));
}

/// Regression: a cluster refused a backup, because a batch exceeded its size limit.
#[test]
fn batch_above_the_size_limit_is_split() {
    let (source, target) = (Node::start(), Node::start_with(&["--value-bytes-max", "64KiB"]));
    let positions: Vec<_> = with_client(&source, async |client| {
        let text = |number| format!("{number:01000}");
        let messages =
            (0..150).map(|it| NewMessage::new(text(it)).key(text(it)).header("h", text(it)));
        client.log("orders").append(messages).await.unwrap().collect()
    });
    // This position is in the batch, but not in the first of its pieces.
    with_client(&source, async |client| client.log("orders").trim(positions[50]).await.unwrap());
    let (file, backup) = (source.files().path("backup"), source.save());
    source.text(&["backup", "save", &file]);
    let expected = contents(&source);
    assert_eq!(expected[0].messages.len(), 100);
    target.run(&["backup", "restore", &file]).expect(0, &[]);
    assert_eq!(contents(&target), expected);
    append(&source, "orders", &["later"]);
    let replace = ["--into-live", "--log", "orders", "--replace-logs", "--yes"];
    source.restore(&backup, &replace).expect(0, &[]);
    assert_eq!(contents(&source), expected);
}

#[test]
fn message_above_the_size_limit_is_reported_with_its_log() {
    let (source, target) = (Node::start(), Node::start_with(&["--value-bytes-max", "64KiB"]));
    source.put("city", "Berlin");
    append(&source, "orders", &[&"x".repeat(100 << 10)]);
    let (file, backup) = (source.files().path("backup"), source.save());
    source.text(&["backup", "save", &file]);
    let problem = ["a message of log `orders`", "--value-bytes-max"];
    target.run(&["backup", "restore", &file]).expect(1, &problem);
    restore_live(&target, &backup, "orders", &["--yes"]).expect(1, &problem);
    assert_eq!(target.text(&["range"]), "");
    target.restore(&backup, &[]).expect(1, &problem);
}

/// Regression: the export omitted the logs, and exited with 0.
#[test]
fn export_omits_logs_only_on_request() {
    let [source, target] = [(); 2].map(|()| Node::start());
    source.put("city", "Berlin");
    append(&source, "orders", &["a"]);
    let file = source.files().path("export");
    source.run(&["export", "etcd", &file]).expect(1, &["would omit all logs", "--partial"]);
    let exported = source.run(&["export", "etcd", &file, "--partial", "-o", "json"]);
    let exported = exported.expect(0, &["omits all logs"]);
    assert_eq!([&exported.json()["keys"], &exported.json()["omitted_logs"]], [1, 1]);
    target.run(&["import", "etcd", &file]).expect(0, &["omits all logs"]);
    assert_eq!(target.text(&["range"]), "city\tBerlin\n");
    assert!(names(&target).is_empty());
}

/// Regression: a copy inferred the counter from the surviving keys, so positions started again
/// after the copy of a drained prefix.
#[test]
fn positions_continue_after_the_copy_of_drained_numbered_keys() {
    let position = |node: &Node| node.put_numbered("log/", "v", 1);
    let source = Node::start();
    for _ in 0..10 {
        source.put_numbered("log/", "v", 500);
    }
    let last = position(&source);
    source.text(&["del", "--prefix", "log/"]);
    source.put("reader", &last.to_string());
    let [backup, export] = ["backup", "export"].map(|name| source.files().path(name));
    source.text(&["backup", "save", &backup]);
    source.text(&["export", "etcd", &export]);
    let live =
        ["backup", "restore", &backup, "--into-live", "--other-cluster", "--yes", "--prefix"];
    for copy in [
        [&live[..], &["log/"]].concat(),
        vec!["import", "etcd", &export, "--first-revision", "source"],
    ] {
        let target = Node::start();
        target.run(&copy).expect(0, &[]);
        assert!(position(&target) > last, "{copy:?}");
        assert!(names(&target).is_empty(), "{copy:?}");
    }
}
