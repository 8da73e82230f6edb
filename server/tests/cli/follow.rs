//! Tests of `holdfast backup follow` with real processes and a directory store.

use std::time::Duration;

use client::{ClientOptions, Operation, Wait};
use kit::{ports, wait};
use rustix::process::Signal;

use crate::support::archive::Archive;
use crate::support::http::get;
use crate::support::{Dir, Node, SNAPSHOT, dead_endpoint, holdfast, login, run, run_with_input};

/// Restores a point of an archive into a new node, and returns its keys.
fn restored_keys(archive: &Archive, flags: &[&str]) -> String {
    let node = Node::start();
    run(node.client(&["backup", "restore", &archive.url()]).args(flags)).expect(0, &[]);
    node.text(&["range"])
}

#[test]
fn spare_takes_over_and_a_stopping_agent_uploads_its_last_changes() {
    let (mut node, archive) = (Node::start(), Archive::new());
    let first = archive.follow(&node, &["--exclude", "tmp/"]);
    node.put("tmp/base", "x");
    first.wait_for(node.put("city", "Berlin"));
    assert_eq!(get(&first.http, "/readyz").0, 200);
    let spare = archive.follow(&node, &["--exclude", "tmp/", "--every", "1h"]);
    spare.wait_for_log("waiting as a spare");
    assert_eq!((spare.metric("active"), spare.metric("restorable_revision")), (Some(0), None));

    node.restart();
    let before_delete = node.put("town", "Ulm");
    node.run(&["del", "city"]).expect(0, &[]);
    first.wait_for(node.put("tmp/change", "x"));
    first.stop();
    spare.wait_for(node.put("village", "Au"));
    node.put("town", "Bonn");
    spare.stop();

    assert_eq!(restored_keys(&archive, &[]), "town\tBonn\nvillage\tAu\n");
    let earlier = restored_keys(&archive, &["--revision", &before_delete.to_string()]);
    assert_eq!(earlier, "city\tBerlin\ntown\tUlm\n");
}

/// Regression: agents with the same URL text paired as active and spare although they wrote to
/// different stores, so one archive stayed empty.
#[test]
fn agents_with_one_url_and_different_stores_each_fill_their_archive() {
    let (node, archives) = (Node::start(), [Archive::new(), Archive::new()]);
    let agents = archives.each_ref().map(|archive| archive.follow_at("archive", &node, &[]));
    for city in ["Berlin", "Bonn"] {
        let revision = node.put("city", city);
        for agent in &agents {
            agent.wait_for(revision);
        }
    }
    let has_both = || node.text(&["tail", "--readers"]).lines().count() == 2;
    wait::until("each agent has a reader cursor", has_both);
    for archive in &archives {
        assert_eq!(restored_keys(archive, &[]), "city\tBonn\n");
    }
}

#[test]
fn agent_never_works_beside_one_of_release_0_1_6_and_inherits_its_cursor() {
    // The lock and the reader cursor of that release for the URL `./archive`.
    const NAME: &str = "holdfast/backup/c4fcbf87";
    let (node, archive) = (Node::start(), Archive::new());
    let revision = node.put("city", "Berlin");
    let agent = node.with_client(ClientOptions::default(), async |client| {
        let session = client.session(Duration::from_mins(5), "backup follow").await.unwrap();
        let _lock = session.acquire(NAME, Wait::Try).await.unwrap();
        client.commit_offset(NAME, revision).await.unwrap();
        let agent = archive.follow_at("archive", &node, &[]);
        agent.wait_for_log("waiting as a spare");
        session.close().await.unwrap();
        agent
    });
    agent.wait_for(revision);
    node.with_client(ClientOptions::default(), async |client| {
        let readers = client.readers().await.unwrap();
        assert!(matches!(&readers[..], [reader] if reader.name != NAME), "{readers:?}");
        let session = client.session(Duration::from_mins(5), "backup follow").await.unwrap();
        assert!(session.lock(NAME, Wait::Try).await.unwrap().is_none());
    });
}

/// Regression: without a change file, nothing recorded the exclusion, and `--into-live` deleted the
/// excluded keys.
#[test]
fn base_alone_tells_a_restore_which_keys_it_excludes() {
    let (node, archive) = (Node::start(), Archive::new());
    node.put("app/tmp/kept", "x");
    let revision = node.put("app/city", "Berlin");
    let agent = archive.follow(&node, &["--exclude", "app/tmp/"]);
    agent.wait_for(revision);
    agent.stop();
    node.run(&["del", "app/city"]).expect(0, &[]);
    node.run(&["backup", "restore", &archive.url(), "--into-live", "--yes", "--prefix", "app/"])
        .expect(0, &["excludes the prefix `app/tmp/`"]);
    assert_eq!(node.run(&["range"]).text(), "app/city\tBerlin\napp/tmp/kept\tx\n");
}

#[test]
fn delete_that_spans_many_pages_is_one_revision() {
    let (node, archive) = (Node::start(), Archive::new());
    let agent = archive.follow(&node, &[]);
    agent.wait_for(node.put("city", "Berlin"));
    let deleted = node.with_client(ClientOptions::default(), async |client| {
        for batch in 0..40 {
            let puts = (0..900).map(|key| Operation::put(format!("many/{batch}/{key}"), ""));
            client.transaction(puts).await.unwrap();
        }
        client.delete_range(client::KeyRange::prefix("many/")).await.unwrap().revision
    });
    agent.wait_for(deleted);
    for (revision, keys) in [(deleted - 1, 36_001), (deleted, 1)] {
        let (file, revision) = (archive.0.path(&format!("{revision}.hfb")), revision.to_string());
        let made = archive.run("make", &[&file, "--revision", &revision, "-o", "json"]);
        assert_eq!(made.expect(0, &[]).json()["keys"], keys);
    }
}

#[test]
fn agent_lets_an_import_fill_an_empty_cluster_and_reports_lost_history() {
    let (node, archive) = (Node::start(), Archive::new());
    let agent = archive.follow(&node, &[]);
    agent.wait_for_log("waiting for the cluster's first key");
    node.run(&["import", "etcd", SNAPSHOT, "--without-users"]).expect(0, &[]);
    agent.wait_for(node.put("city", "Berlin"));

    agent.process.signal(Signal::STOP);
    let lost = node.put("city", "Bonn").to_string();
    let newest = node.put("city", "Ulm");
    node.run(&["compact", "--force", &newest.to_string()]).expect(0, &[]);
    agent.process.signal(Signal::CONT);
    agent.wait_for(newest);
    assert_eq!([agent.metric("gaps"), agent.metric("history_losses_total")], [Some(1); 2]);
    assert!(agent.stop().contains("the archive has a gap"));

    assert_eq!(restored_keys(&archive, &[]), "city\tUlm\nleased\tx\n");
    archive.run("make", &["-", "--revision", &lost]).expect(1, &["gap"]);
}

#[test]
fn agent_needs_its_permissions_and_archives_users_encrypted() {
    let (node, archive) = (Node::start(), Archive::new());
    let key = archive.0.path("key");
    run(&mut holdfast(&["backup", "keygen", &key])).expect(0, &[]);
    let as_root = |arguments: &[&str]| node.run_as("root", arguments).expect(0, &[]);
    node.put("city", "Berlin");
    node.add_root();
    node.add_user("archiver", "archiver");
    as_root(&["role", "grant", "archiver", "read,watch,tail", "--all"]);
    as_root(&["role", "grant", "archiver", "write", "--locks", "--prefix", "holdfast/backup/"]);
    node.run_as("archiver", &["backup", "follow", &archive.url()]).expect(1, &["ROLE backup,tail"]);

    as_root(&["role", "grant", "archiver", "backup"]);
    let agent = archive.follow(&node, &[&login("archiver")[..], &["--key-file", &key]].concat());
    agent.wait_for(1);
    node.add_user("second", "admin");
    agent.stop();

    node.run_as("archiver", &["backup", "follow", &archive.url()]).expect(1, &["--key-file"]);
    let made = archive.run("make", &["-", "--key-file", &key]);
    Node::start()
        .restore(&made.stdout, &["--key-file", &key])
        .expect(0, &["administrators: root, second"]);
}

#[test]
fn bad_flags_are_rejected_before_anything_is_written() {
    let (node, archive) = (Node::start(), Archive::new());
    let follow =
        |flags: &[&str]| run(node.client(&["backup", "follow", &archive.url()]).args(flags));
    follow(&["--keep", "always"]).expect(2, &["forever"]);
    follow(&["--every", "1ms"]).expect(2, &["100ms to 1h"]);
    follow(&["--exclude", ""]).expect(2, &["empty"]);
    follow(&["--spool-dir", &archive.0.path("missing")]).expect(1, &["--spool-dir"]);
    follow(&["--http", &format!("https://{}", node.endpoint)]).expect(2, &["only plain HTTP"]);
    follow(&["--http", &node.endpoint]).expect(1, &["cannot listen"]);
    node.run(&["backup", "follow", &archive.0.path("one.hfb")]).expect(2, &["a folder"]);
    assert!(archive.0.is_empty());
}

/// Regression: each of these became a new local directory.
#[test]
fn mistyped_url_and_missing_parent_are_rejected() {
    let dir = Dir::new();
    for (url, code, problem) in [
        ("user@nas:/backups", 2, "remote location"),
        ("arn:aws:s3:::bucket", 2, "remote location"),
        ("s3//bucket/p", 2, "remote location"),
        ("~/backups", 2, "no shell has expanded"),
        ("\"s3://bucket/p\"", 2, "a quote or a space"),
        (" s3://bucket/p", 2, "a quote or a space"),
        ("mnt/holdfast", 1, "--create-parents"),
    ] {
        // The address cannot be bound, so an agent that accepts the URL exits too.
        dir.run(&["backup", "follow", url, "--http", &dead_endpoint()]).expect(code, &[problem]);
    }
    assert!(dir.is_empty());
}

/// Regression: the agent exited when its cluster was replaced, and discarded the only copy of the
/// changes that waited for the store.
#[test]
fn agent_of_a_lost_cluster_uploads_its_spool_or_names_the_lost_revisions() {
    for does_store_return in [true, false] {
        let (mut node, archive) = (Node::start(), Archive::new());
        let mut agent = archive.follow(&node, &[]);
        agent.wait_for(node.put("city", "Berlin"));
        archive.unmount();
        let revision = node.put("town", "Ulm");
        agent.wait_for_spool();
        node.kill();
        node.cluster.wipe(1);
        node.start_again();
        let unsaved = format!("uploading the changes of revisions {revision} to {revision}");
        agent.wait_for_log(&format!("{unsaved} before exiting"));
        if does_store_return {
            // The agent's earlier limit was 20 s, and each failure is followed by at most 1 s.
            wait::until("it keeps trying", || agent.metric("store_errors_total") > Some(30));
            archive.mount();
        } else {
            agent.process.signal(Signal::TERM);
            agent.process.signal(Signal::INT);
        }
        assert_eq!(agent.process.wait().code(), Some(1));
        assert_eq!(agent.log().contains(&format!("stopped before {unsaved}")), !does_store_return);
        if does_store_return {
            assert_eq!(restored_keys(&archive, &[]), "city\tBerlin\ntown\tUlm\n");
        }
    }
}

/// Regression: SIGHUP stopped the agent with exit code 0, so systemd did not restart it.
#[test]
fn agent_survives_sighup() {
    let (node, archive) = (Node::start(), Archive::new());
    let agent = archive.follow(&node, &[]);
    agent.wait_for(node.put("city", "Berlin"));
    agent.process.signal(Signal::HUP);
    for city in ["Bonn", "Ulm", "Au"] {
        agent.wait_for(node.put("city", city));
    }
    agent.stop();
}

/// Regression: the agent took only one address, so it could not serve both families.
#[test]
fn agent_listens_on_several_addresses() {
    let (node, archive) = (Node::start(), Archive::new());
    let second = ports::address();
    let agent = archive.follow(&node, &["--http", &second]);
    agent.wait_for_log("waiting for the cluster's first key");
    assert_eq!([&agent.http, &second].map(|address| get(address, "/livez").0), [200; 2]);
}

/// Regression: the agent waited for its lock, which a full cluster cannot store.
#[test]
fn agent_archives_a_cluster_whose_disk_is_full() {
    let sizes = ["--space-max", "8MiB", "--slot-bytes", "1MiB", "--value-bytes-max", "128KiB"];
    let (node, archive) = (Node::start_with(&sizes), Archive::new());
    let value = vec![b'x'; 128 << 10];
    let fill =
        |key: &u32| run_with_input(&mut node.client(&["put", &key.to_string(), "-"]), &value);
    // The first rejections may only mean that the node is still freeing its log.
    let is_full = || node.run(&["status", "--ready", "--timeout", "3s"]).stderr.contains("is full");
    (0..1_000).find(|key| fill(key).code != Some(0) && is_full()).unwrap();
    // Use up this host's share of the headroom for sessions, of which one connection gets only a
    // part. A forgotten session stays open for its TTL.
    let opens_sessions = || {
        node.with_client(ClientOptions::default(), async |client| {
            let mut has_opened = false;
            while let Ok(session) = client.session(Duration::from_mins(10), "").await {
                std::mem::forget(session);
                has_opened = true;
            }
            has_opened
        })
    };
    while opens_sessions() {}
    let agent = archive.follow(&node, &[]);
    agent.wait_for(1);
    agent.wait_for_log("locking failed");
}
