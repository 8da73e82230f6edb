//! Tests of point-in-time restore, and of restoring into a running cluster.

use std::fs;
use std::path::{Path, PathBuf};

use client::{BulkClient, ClientOptions};
use kit::wait;
use protocol::BulkRequest;
use serde_json::{Value, json};

use crate::support::archive::Archive;
use crate::support::{Node, Run, block_on, holdfast, run, run_with_input, words};

/// A backup in which `city` has the lease `0x1234`, and `empty` has expired.
const LEASED: &[u8] = include_bytes!("../../tools/backup/tests/golden_backup/version_2.hfb");

/// Waits until the node's current revision is restorable, and returns it with its time.
fn catch_up(archive: &Archive, node: &Node) -> (u64, u64) {
    let revision = node.run(&["range", "-o", "json"]).json()["revision"].as_u64().unwrap();
    wait::until_some("the archive lists the revision", || {
        let listed = archive.run("list", &["-o", "json"]);
        let listed: Value = serde_json::from_slice(&listed.stdout).ok()?;
        let last = &listed["clusters"][0]["spans"][0]["last"];
        (last["revision"].as_u64()? >= revision)
            .then(|| (revision, last["time_ms"].as_u64().unwrap()))
    })
}

fn newest_entry(dir: &Path) -> PathBuf {
    fs::read_dir(dir).unwrap().map(|it| it.unwrap().path()).max().unwrap()
}

fn newest_change_file(archive: &Archive) -> PathBuf {
    newest_entry(&newest_entry(Path::new(&archive.url())).join("changes"))
}

fn put_all(node: &Node, pairs: &[(&str, &str)]) {
    for (key, value) in pairs {
        node.put(key, value);
    }
}

fn into_live(node: &Node, backup: &[u8], flags: &[&str]) -> Run {
    node.restore(backup, &[&["--into-live"], flags].concat())
}

#[test]
fn archive_is_restored_to_a_revision_a_time_or_its_latest_state() {
    let (source, target) = (Node::start(), Node::start());
    put_all(&source, &[("app/a", "1")]);
    let archive = Archive::new();
    let _agent = archive.follow(&source, &[]);
    catch_up(&archive, &source);
    put_all(&source, &[("app/a", "2"), ("app/b", "3")]);
    let (revision, time_ms) = catch_up(&archive, &source);
    let (revision, saved) = (revision.to_string(), source.save());
    let time = ctl::date::utc(time_ms).replace(" UTC", &format!(".{:03}Z", time_ms % 1_000));
    // Repeat a write until the cluster's clock has advanced, so that the delete has a later time.
    while catch_up(&archive, &source).1 <= time_ms {
        put_all(&source, &[("tick", "")]);
    }
    source.run(&["del", "--prefix", "app/"]).expect(0, &[]);
    catch_up(&archive, &source);

    // Only the time and the fencing token in the header may differ from those of a saved backup.
    let made = archive.run("make", &["--revision", &revision, "-"]).expect(0, &[&revision]).stdout;
    assert_eq!((&made[..36], &made[56..]), (&saved[..36], &saved[56..]));

    let url = archive.url();
    let restore =
        |node: &Node, flags: &[&str]| run(node.client(&["backup", "restore", &url]).args(flags));
    for (flags, expected) in [(&["--at", &time][..], "app/a\t2\napp/b\t3\n"), (&[], "")] {
        restore(&target, flags).expect(0, &["using revision"]);
        assert_eq!(target.run(&["range", "app/"]).text(), expected);
        target.run(&["del", "--all"]).expect(0, &[]);
    }
    restore(&target, &["--at", "1d ago"]).expect(1, &["precedes the oldest base", "--revision"]);
    restore(&target, &["--at", "2026-01-01T00:00:00"]).expect(2, &["no zone"]);

    restore(&source, &["--at", &time, "--prefix", "app/", "--into-live", "--yes"]).expect(0, &[]);
    assert_eq!(source.run(&["range"]).text(), "app/a\t2\napp/b\t3\ntick\t\n");
    catch_up(&archive, &source);
    assert!(archive.run("verify", &["--deep"]).expect(0, &[]).text().contains("restorable"));

    let file = newest_change_file(&archive);
    fs::write(&file, &fs::read(&file).unwrap()[..100]).unwrap();
    let name = file.file_name().unwrap().to_str().unwrap();
    archive.run("verify", &[]).expect(1, &[name, "truncated"]);
    restore(&target, &[]).expect(1, &[name, "truncated", "nearest restorable point"]);
    assert_eq!(target.run(&["count"]).text(), "0\n");
}

#[test]
fn backup_with_a_value_above_the_limit_restores_nothing() {
    let (source, target) = (Node::start(), Node::start_with(&["--value-bytes-max", "65536"]));
    put_all(&source, &[("a", "small"), ("b", &"x".repeat(65_537))]);
    target
        .run(&["backup", "restore", &target.files().write("backup", source.save())])
        .expect(1, &["key `b` has 65537 bytes", "--value-bytes-max"]);
    assert_eq!(target.run(&["count"]).text(), "0\n");
}

#[test]
fn prefix_is_put_back_only_after_confirmation() {
    let node = Node::start();
    put_all(&node, &[("a", "0"), ("p/changed", "1"), ("p/deleted", "2"), ("p/same", "3")]);
    node.run(&["put", "p/ttl", "4", "--ttl", "1h"]).expect(0, &[]);
    let expires_ms = || node.run(&["get", "p/ttl", "-o", "json"]).json()["expires_ms"].as_u64();
    let (backup, deadline_ms) = (node.save(), expires_ms().unwrap());
    put_all(&node, &[("a", "outside"), ("p/changed", "new"), ("p/new", "5"), ("q", "outside")]);
    node.run(&["del", "p/deleted"]).expect(0, &[]);
    node.run(&["del", "p/ttl"]).expect(0, &[]);
    let before = node.run(&["range"]).stdout;

    let restore =
        |flags: &[&str]| into_live(&node, &backup, &[&["--prefix", "p/"], flags].concat());
    assert_eq!(
        restore(&["--dry-run"]).expect(0, &[]).text(),
        "~ p/changed\n+ p/deleted\n- p/new\n+ p/ttl\n\
         would create 2 keys, overwrite 1 key, delete 1 key\n"
    );
    restore(&[]).expect(2, &["nothing was changed", "--yes"]);
    into_live(&node, &backup[..backup.len() - 1], &["--prefix", "p/", "--yes"])
        .expect(1, &["truncated"]);
    into_live(&node, &backup, &["--yes"]).expect(2, &["--prefix"]);
    into_live(&node, &backup, &["--prefix", "", "--yes"]).expect(2, &[]);
    restore(&["--revision", "2"]).expect(2, &["need an archive"]);
    assert_eq!(node.run(&["range"]).stdout, before);

    let created = restore(&["--only-missing", "--yes", "-o", "json"]).expect(0, &[]).json();
    assert_eq!(created["differences"][0], json!({"key": "p/deleted", "action": "create"}));
    assert_eq!((&created["applied"], &created["conflicts"]), (&json!(2), &json!(0)));
    assert!(expires_ms().unwrap().abs_diff(deadline_ms) < 600_000);
    assert!(restore(&["--yes"]).expect(0, &[]).text().contains("restored 2 keys"));
    assert_eq!(
        node.run(&["range"]).text(),
        "a\toutside\np/changed\t1\np/deleted\t2\np/same\t3\np/ttl\t4\nq\toutside\n"
    );
    assert!(restore(&[]).expect(0, &[]).text().starts_with("nothing to restore"));
}

/// Regression: a long difference hid its overwrites, and an added TTL was not a difference.
#[test]
fn every_overwrite_and_delete_is_shown_before_the_confirmation() {
    let node = Node::start();
    let put = |index| json!({"put": {"key": format!("p/gone/{index}"), "value": ""}});
    let puts = (0..60).map(put).collect::<Value>().to_string();
    run_with_input(&mut node.client(&["txn"]), puts.as_bytes()).expect(0, &[]);
    put_all(&node, &[("p/permanent", "1")]);
    let backup = node.save();
    node.run(&["del", "--prefix", "p/gone/"]).expect(0, &[]);
    node.run(&["put", "p/permanent", "1", "--ttl", "1h"]).expect(0, &[]);
    put_all(&node, &[("p/recent", "2")]);
    let shown = into_live(&node, &backup, &["--prefix", "p/"]).expect(2, &["and 10 more"]);
    assert!(shown.text().ends_with("~ p/permanent\n- p/recent\n"), "{shown:?}");
}

#[test]
fn key_written_after_the_comparison_is_not_overwritten() {
    let node = Node::start();
    // The difference exceeds the capacity of a pipe, so the restore waits until it has been read.
    let long = |index| json!({"put": {"key": format!("p/{index:04000}"), "value": ""}});
    let puts = (0..40).map(long).collect::<Value>().to_string();
    run_with_input(&mut node.client(&["txn"]), puts.as_bytes()).expect(0, &[]);
    put_all(&node, &[("p/contended", "old")]);
    node.files().write("backup", node.save());
    node.run(&["del", "--all"]).expect(0, &[]);

    let mut restore = node.spawn(&words("backup restore backup --prefix p/ --into-live --yes"));
    restore.read_until(|line| line.starts_with('+'));
    put_all(&node, &[("p/contended", "new")]);
    restore.finish().expect(4, &["restored 40 keys", "`p/contended`"]);
    assert_eq!(node.run(&["get", "p/contended"]).text().trim(), "new");
}

#[test]
fn key_is_put_back_only_while_its_ttl_or_lease_lasts() {
    let node = Node::start();
    let restore = |prefix| into_live(&node, LEASED, &["--prefix", prefix, "--yes"]).expect(0, &[]);
    for key in ["city", "empty"] {
        assert!(restore(key).text().contains("its TTL or lease has ended"));
    }
    assert_eq!(node.run(&["count"]).text(), "0\n");

    let mut bulk = BulkClient::new(std::slice::from_ref(&node.endpoint), ClientOptions::default());
    let grant = [BulkRequest::GrantLease { id: 0x1234, ttl_s: 3_600, remaining_ms: 3_600_000 }];
    block_on(bulk.call_all(&grant)).unwrap();
    restore("city").expect(0, &["etcd lease"]);
    let item = node.run(&["get", "city", "-o", "json"]).json();
    assert!(item["value"] == "Berlin" && item["expires_ms"].is_u64(), "{item}");
}

/// Regression: restores wrapped each value in a transaction, which has the same size limit.
#[test]
fn values_at_the_size_limit_are_restored() {
    let flags = &["--value-bytes-max", "65536"];
    let (source, target) = (Node::start_with(flags), Node::start_with(flags));
    put_all(&source, &[("app/big", &"x".repeat(65_536)), ("app/z", "last")]);
    let put_ttl = |bytes| source.run(&["put", "app/ttl", &"x".repeat(bytes), "--ttl", "1h"]);
    (65_400..65_490).rev().find(|bytes| put_ttl(*bytes).code == Some(0)).unwrap();
    let (backup, keys) = (source.save(), source.run(&["range"]).stdout);
    target.restore(&backup, &[]).expect(0, &[]);
    assert!(target.run(&["range"]).stdout == keys);
    assert!(target.run(&["get", "app/ttl", "-o", "json"]).json()["expires_ms"].is_u64());

    source.run(&["del", "app/big"]).expect(0, &[]);
    into_live(&source, &backup, &["--prefix", "app/", "--yes"]).expect(0, &[]);
    assert!(source.run(&["range"]).stdout == keys);
    source.run(&["del", "--all"]).expect(0, &[]);
    into_live(&source, &backup, &["--prefix", "app/", "--yes"]).expect(0, &[]);
    assert!(source.run(&["range"]).stdout == keys);
    assert!(source.run(&["get", "app/ttl", "-o", "json"]).json()["expires_ms"].is_u64());

    let smaller = Node::start_with(&["--value-bytes-max", "65500"]);
    into_live(&smaller, &backup, &["--prefix", "app/", "--yes"])
        .expect(1, &["`app/big`", "nothing was restored", "--value-bytes-max"]);
    assert_eq!(smaller.text(&["count"]), "0\n");
}

/// Regression: the backup of one cluster deleted the keys of another without a word.
#[test]
fn backup_of_another_cluster_destroys_data_only_with_a_flag() {
    let (source, other) = (Node::start(), Node::start());
    put_all(&source, &[("p/saved", "1")]);
    put_all(&other, &[("p/own", "2")]);
    let backup = source.save();
    let restore = |flags: &[&str]| {
        into_live(&other, &backup, &[&["--prefix", "p/", "--yes"], flags].concat())
    };
    restore(&[]).expect(2, &["the backup is of cluster", "--other-cluster"]);
    restore(&["--only-missing"]).expect(0, &["warning: the backup is of cluster"]);
    assert_eq!(other.run(&["range"]).text(), "p/own\t2\np/saved\t1\n");
    restore(&["--other-cluster"]).expect(0, &[]);
    assert_eq!(other.run(&["range"]).text(), "p/saved\t1\n");
}

/// Regression: `restore` and `make` read the key file twice, and found a pipe empty the second time.
#[test]
fn key_file_may_be_a_pipe() {
    let node = Node::start();
    let key = run(&mut holdfast(&["backup", "keygen", "-"])).expect(0, &[]).stdout;
    put_all(&node, &[("city", "Berlin")]);
    for command in ["save", "restore"] {
        let mut backup = node.client(&["backup", command, "a.hfb", "--key-file", "/dev/stdin"]);
        run_with_input(&mut backup, &key).expect(0, &[]);
        assert_eq!(node.run(&["get", "city"]).text(), "Berlin\n");
        node.run(&["del", "--all"]).expect(0, &[]);
    }
}

/// Regression: a file that was made from an archive forgot the exclusions, so its restore deleted
/// the excluded keys. A base did the same.
#[test]
fn file_from_an_archive_leaves_excluded_keys_alone() {
    let (node, archive) = (Node::start(), Archive::new());
    put_all(&node, &[("app/cache/a", "1"), ("app/saved", "2")]);
    let _agent = archive.follow(&node, &["--exclude", "app/cache/"]);
    catch_up(&archive, &node);
    let made = archive.run("make", &["-"]).expect(0, &["`app/cache/`"]).stdout;
    let bases = newest_entry(Path::new(&archive.url())).join("base");
    let mut files = fs::read_dir(bases).unwrap().map(|it| it.unwrap().path());
    let base = files.find(|path| path.extension().is_some_and(|it| it == "hfb")).unwrap();
    for backup in [made, fs::read(base).unwrap()] {
        let verify = &mut holdfast(&words("backup verify - -o json"));
        assert_eq!(run_with_input(verify, &backup).json()["excluded"], json!(["app/cache/"]));
        node.text(&["del", "app/saved"]);
        into_live(&node, &backup, &["--prefix", "app/", "--yes"]).expect(0, &["`app/cache/`"]);
        assert_eq!(node.text(&["range"]), "app/cache/a\t1\napp/saved\t2\n");
    }
}

/// Regression: a restore deleted and overwrote keys, and only then met a quota or lacked a
/// permission. A dry run reported neither.
#[test]
fn prefix_that_cannot_be_restored_is_not_changed() {
    let node = Node::start();
    put_all(&node, &[("p/b", "1"), ("p/c", "2"), ("p/d", "3")]);
    node.files().write("backup", node.save());
    node.text(&["del", "--all"]);
    node.put("p/a", "new");
    node.text(&words("quota set --prefix p/ --keys 2"));
    node.add_root();
    node.add_user("app", "app");
    node.run_as("root", &words("role grant app read --prefix p/")).expect(0, &[]);
    for (user, problem) in [("root", "would hold 3 keys"), ("app", "may not write")] {
        for flag in ["--dry-run", "--yes"] {
            let line = format!("backup restore backup --into-live --prefix p/ {flag}");
            node.run_as(user, &words(&line)).expect(1, &[problem, "nothing was restored"]);
        }
    }
    assert_eq!(node.run_as("root", &["range"]).text(), "p/a\tnew\n");
}

/// Regression: a restore that had written some keys ended its error with "not applied".
#[test]
fn failure_after_the_first_writes_does_not_deny_them() {
    let node = Node::start();
    put_all(&node, &[("p/a", "1"), ("p/b", "2"), ("p/c", "3")]);
    let backup = node.save();
    node.text(&["del", "--all"]);
    node.text(&words("quota set --prefix p/b --keys 0"));
    let failed = into_live(&node, &backup, &words("--prefix p/ --yes --skip-capacity-check"));
    let failed = failed.expect(1, &["the restore wrote", "of 3 keys", "quota"]);
    assert!(!failed.stderr.contains("not applied"), "{failed:?}");
}

/// Regression: without the permission to advance the positions, a restore only warned.
#[test]
fn restore_fails_if_positions_could_repeat() {
    let (source, target) = (Node::start(), Node::start());
    for _ in 0..20 {
        source.put("p/a", "1");
    }
    target.files().write("backup", source.save());
    target.add_root();
    target.add_user("app", "app");
    for grant in ["read --prefix p/", "write --name p/a"] {
        target.run_as("root", &words(&format!("role grant app {grant}"))).expect(0, &[]);
    }
    target.run_as("root", &words("put p/a 1")).expect(0, &[]);
    let restore = |flag| {
        target.run_as(
            "app",
            &[&words("backup restore backup --into-live --prefix p/")[..], &[flag]].concat(),
        )
    };
    for flag in ["--dry-run", "--yes"] {
        restore(flag).expect(1, &["`p/.holdfast-positions`", "--allow-position-reuse"]);
    }
    restore("--allow-position-reuse").expect(0, &[]);
}

#[test]
fn dry_run_of_a_whole_restore_checks_the_target_and_changes_nothing() {
    let (source, target) = (Node::start(), Node::start_with(&["--value-bytes-max", "65536"]));
    source.put("a", "small");
    let small = source.save();
    assert_eq!(target.restore(&small, &["--dry-run"]).text(), "would restore 1 key\n");
    source.restore(&small, &["--dry-run"]).expect(4, &["empty cluster"]);
    source.put("b", &"x".repeat(65_537));
    target.restore(&source.save(), &["--dry-run"]).expect(1, &["key `b` has 65537 bytes"]);
    target.text(&["import", "status"]);
    assert_eq!(target.text(&["count"]), "0\n");
}
