//! Tests of `holdfast backup follow` with real processes and a directory store.

use std::fs::{self, File};
use std::net::TcpStream;
use std::path::PathBuf;
use std::time::Duration;

use client::{Client, ClientOptions, Operation};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::admin::get;
use crate::migrate::SNAPSHOT;
use crate::support::{Node, Process, free_port, holdfast, run, run_with_input};

const POLL: Duration = Duration::from_millis(20);
const POLLS_MAX: usize = 3_000;

/// A directory with an archive and the logs of its agents.
pub(crate) struct Archive(TempDir);

pub(crate) struct Agent {
    pub(crate) process: Process,
    http: String,
    log: PathBuf,
}

impl Archive {
    pub(crate) fn new() -> Archive {
        Archive(tempfile::tempdir().unwrap())
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_str().unwrap().to_owned()
    }

    pub(crate) fn url(&self) -> String {
        self.path("archive")
    }

    pub(crate) fn follow(&self, node: &Node, flags: &[&str]) -> Agent {
        let http = format!("127.0.0.1:{}", free_port());
        let log = self.0.path().join(&http);
        let mut command = node.client(&["backup", "follow", &self.url(), "--http", &http]);
        if !flags.contains(&"--every") {
            command.args(["--every", "100ms"]);
        }
        let process = Process::spawn(command.args(flags).stderr(File::create(&log).unwrap()));
        let agent = Agent { process, http, log };
        agent.wait_until("it listens", |it| TcpStream::connect(&it.http).is_ok());
        agent
    }

    /// Begins an outage of the store.
    #[expect(clippy::disallowed_methods, reason = "the rename stands for an unmount")]
    pub(crate) fn unmount(&self) {
        fs::rename(self.url(), self.path("away")).unwrap();
        fs::write(self.url(), "not a directory").unwrap();
    }

    #[expect(clippy::disallowed_methods, reason = "the rename stands for a mount")]
    pub(crate) fn mount(&self) {
        fs::remove_file(self.url()).unwrap();
        fs::rename(self.path("away"), self.url()).unwrap();
    }

    /// Restores a point of the archive into a new node, and returns its keys.
    fn restored_keys(&self, flags: &[&str]) -> String {
        let node = Node::start();
        run(node.client(&["backup", "restore", &self.url()]).args(flags)).expect(0, &[]);
        node.run(&["range"]).text().to_owned()
    }
}

impl Agent {
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    fn metric(&self, name: &str) -> Option<u64> {
        let (text, prefix) = (get(&self.http, "/metrics").1, format!("holdfast_backup_{name} "));
        text.lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok())
    }

    fn wait_until(&self, claim: &str, holds: impl Fn(&Agent) -> bool) {
        for _ in 0..POLLS_MAX {
            if holds(self) {
                return;
            }
            std::thread::park_timeout(POLL);
        }
        panic!("timed out waiting for `{claim}`:\n{}", self.log());
    }

    pub(crate) fn wait_for_log(&self, text: &str) {
        self.wait_until(text, |it| it.log().contains(text));
    }

    /// Waits until a change that the store has not taken is in the spool.
    pub(crate) fn wait_for_spool(&self) {
        self.wait_until("it spools", |it| it.metric("spool_bytes") > Some(0));
    }

    /// Waits until `revision` is restorable.
    pub(crate) fn wait_for(&self, revision: u64) {
        self.wait_until("it catches up", |it| it.metric("restorable_revision") >= Some(revision));
    }

    pub(crate) fn stop(mut self) -> String {
        self.process.signal(Signal::TERM);
        assert!(self.process.wait().success(), "{}", self.log());
        self.log()
    }
}

pub(crate) fn put(node: &Node, key: &str, value: &str) -> u64 {
    node.run(&["put", key, value, "-o", "json"]).expect(0, &[]).json()["revision"].as_u64().unwrap()
}

#[test]
fn spare_takes_over_and_a_stopping_agent_uploads_its_last_changes() {
    let (mut node, archive) = (Node::start(), Archive::new());
    let first = archive.follow(&node, &["--exclude", "tmp/"]);
    put(&node, "tmp/base", "x");
    first.wait_for(put(&node, "city", "Berlin"));
    assert_eq!(get(&first.http, "/readyz").0, 200);
    let spare = archive.follow(&node, &["--exclude", "tmp/", "--every", "1h"]);
    spare.wait_for_log("waiting as a spare");
    assert_eq!((spare.metric("active"), spare.metric("restorable_revision")), (Some(0), None));

    node.restart();
    let before_delete = put(&node, "town", "Ulm");
    node.run(&["del", "city"]).expect(0, &[]);
    first.wait_for(put(&node, "tmp/change", "x"));
    first.stop();
    spare.wait_for(put(&node, "village", "Au"));
    put(&node, "town", "Bonn");
    spare.stop();

    assert_eq!(archive.restored_keys(&[]), "town\tBonn\nvillage\tAu\n");
    let earlier = archive.restored_keys(&["--revision", &before_delete.to_string()]);
    assert_eq!(earlier, "city\tBerlin\ntown\tUlm\n");
}

/// Regression: without a change file, nothing recorded the exclusion, and `--into-live` deleted the
/// excluded keys.
#[test]
fn base_alone_tells_a_restore_which_keys_it_excludes() {
    let (node, archive) = (Node::start(), Archive::new());
    put(&node, "app/tmp/kept", "x");
    let revision = put(&node, "app/city", "Berlin");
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
    agent.wait_for(put(&node, "city", "Berlin"));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let deleted = runtime.block_on(async {
        let client =
            Client::connect(std::slice::from_ref(&node.endpoint), ClientOptions::default());
        let client = client.unwrap().with_timeout(Duration::from_mins(1));
        for batch in 0..4 {
            let puts = (0..9_000).map(|key| Operation::put(format!("many/{batch}/{key}"), ""));
            client.transaction(puts).await.unwrap();
        }
        client.delete_range(client::KeyRange::prefix("many/")).await.unwrap().revision
    });
    agent.wait_for(deleted);
    for (revision, keys) in [(deleted - 1, 36_001), (deleted, 1)] {
        let (file, revision) = (archive.path(&format!("{revision}.hfb")), revision.to_string());
        let make = ["backup", "make", &archive.url(), &file, "--revision", &revision, "-o", "json"];
        assert_eq!(run(&mut holdfast(&make)).expect(0, &[]).json()["keys"], keys);
    }
}

#[test]
fn agent_lets_an_import_fill_an_empty_cluster_and_reports_lost_history() {
    let (node, archive) = (Node::start(), Archive::new());
    let agent = archive.follow(&node, &[]);
    agent.wait_for_log("waiting for the cluster's first key");
    node.run(&["import", "etcd", SNAPSHOT, "--without-users"]).expect(0, &[]);
    agent.wait_for(put(&node, "city", "Berlin"));

    agent.process.signal(Signal::STOP);
    let lost = put(&node, "city", "Bonn").to_string();
    let newest = put(&node, "city", "Ulm");
    node.run(&["compact", &newest.to_string()]).expect(0, &[]);
    agent.process.signal(Signal::CONT);
    agent.wait_for(newest);
    assert_eq!([agent.metric("gaps"), agent.metric("history_losses_total")], [Some(1); 2]);
    assert!(agent.stop().contains("the archive has a gap"));

    assert_eq!(archive.restored_keys(&[]), "city\tUlm\nleased\tx\n");
    run(&mut holdfast(&["backup", "make", &archive.url(), "-", "--revision", &lost]))
        .expect(1, &["gap"]);
}

#[test]
fn agent_needs_its_permissions_and_archives_users_encrypted() {
    let (node, archive) = (Node::start(), Archive::new());
    let (password, key) = (archive.path("password"), archive.path("key"));
    fs::write(&password, "correct horse\n").unwrap();
    run(&mut holdfast(&["backup", "keygen", &key])).expect(0, &[]);
    let login = |user| ["--user", user, "--password-file", &password];
    let as_root =
        |arguments: &[&str]| run(node.client(arguments).args(login("root"))).expect(0, &[]);
    let add = |user, role| ["user", "add", user, "--role", role, "--new-password-file", &password];
    put(&node, "city", "Berlin");
    node.run(&add("root", "admin")).expect(0, &[]);
    as_root(&add("archiver", "archiver"));
    as_root(&["role", "grant", "archiver", "read,watch,tail", "--all"]);
    as_root(&["role", "grant", "archiver", "write", "--locks", "--prefix", "holdfast/backup/"]);
    let refused = run(node.client(&["backup", "follow", &archive.url()]).args(login("archiver")));
    refused.expect(1, &["ROLE backup,tail"]);

    as_root(&["role", "grant", "archiver", "backup"]);
    let agent = archive.follow(&node, &[&login("archiver")[..], &["--key-file", &key]].concat());
    agent.wait_for(1);
    as_root(&add("second", "admin"));
    agent.stop();

    run(node.client(&["backup", "follow", &archive.url()]).args(login("archiver")))
        .expect(1, &["--key-file"]);
    let made = run(&mut holdfast(&["backup", "make", &archive.url(), "-", "--key-file", &key]));
    let target = Node::start();
    let mut restore = target.client(&["backup", "restore", "-", "--key-file", &key]);
    run_with_input(&mut restore, &made.stdout).expect(0, &["administrators: root, second"]);
}

#[test]
fn bad_flags_are_rejected_before_anything_is_written() {
    let (node, archive) = (Node::start(), Archive::new());
    let follow =
        |flags: &[&str]| run(node.client(&["backup", "follow", &archive.url()]).args(flags));
    follow(&["--keep", "always"]).expect(2, &["forever"]);
    follow(&["--every", "1ms"]).expect(2, &["100ms to 1h"]);
    follow(&["--exclude", ""]).expect(2, &["empty"]);
    follow(&["--spool-dir", &archive.path("missing")]).expect(1, &["--spool-dir"]);
    follow(&["--http", &format!("https://{}", node.endpoint)]).expect(2, &["only plain HTTP"]);
    follow(&["--http", &node.endpoint]).expect(1, &["cannot listen"]);
    node.run(&["backup", "follow", &archive.path("one.hfb")]).expect(2, &["a folder"]);
    assert_eq!(fs::read_dir(archive.0.path()).unwrap().count(), 0);
}

/// Regression: each of these became a new local directory.
#[test]
fn mistyped_url_and_missing_parent_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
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
        let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let http = taken.local_addr().unwrap().to_string();
        run(holdfast(&["backup", "follow", url, "--http", &http]).current_dir(&dir))
            .expect(code, &[problem]);
    }
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
}

/// Regression: the agent exited when its cluster was replaced, and discarded the only copy of the
/// changes that waited for the store.
#[test]
fn agent_of_a_lost_cluster_uploads_its_spool_or_names_the_lost_revisions() {
    for does_store_return in [true, false] {
        let (mut node, archive) = (Node::start(), Archive::new());
        let mut agent = archive.follow(&node, &[]);
        agent.wait_for(put(&node, "city", "Berlin"));
        archive.unmount();
        let revision = put(&node, "town", "Ulm");
        agent.wait_for_spool();
        node.process.signal(Signal::KILL);
        node.process.wait();
        fs::remove_dir_all(node.directory()).unwrap();
        node.start_again();
        let unsaved = format!("uploading the changes of revisions {revision} to {revision}");
        agent.wait_for_log(&format!("{unsaved} before exiting"));
        if does_store_return {
            // The agent's earlier limit was 20 s, and each failure is followed by at most 1 s.
            agent.wait_until("it keeps trying", |it| it.metric("store_errors_total") > Some(30));
            archive.mount();
        } else {
            agent.process.signal(Signal::TERM);
            agent.process.signal(Signal::INT);
        }
        assert_eq!(agent.process.wait().code(), Some(1));
        assert_eq!(agent.log().contains(&format!("stopped before {unsaved}")), !does_store_return);
        if does_store_return {
            assert_eq!(archive.restored_keys(&[]), "city\tBerlin\ntown\tUlm\n");
        }
    }
}

/// Regression: SIGHUP stopped the agent with exit code 0, so systemd did not restart it.
#[test]
fn agent_survives_sighup() {
    let (node, archive) = (Node::start(), Archive::new());
    let agent = archive.follow(&node, &[]);
    agent.wait_for(put(&node, "city", "Berlin"));
    agent.process.signal(Signal::HUP);
    for city in ["Bonn", "Ulm", "Au"] {
        agent.wait_for(put(&node, "city", city));
    }
    agent.stop();
}

/// Regression: the agent took only one address, so it could not serve both families.
#[test]
fn agent_listens_on_several_addresses() {
    let (node, archive) = (Node::start(), Archive::new());
    let second = format!("127.0.0.1:{}", free_port());
    let agent = archive.follow(&node, &["--http", &second]);
    agent.wait_for_log("waiting for the cluster's first key");
    assert_eq!([&agent.http, &second].map(|address| get(address, "/livez").0), [200; 2]);
}

/// Regression: the agent waited for its lock, which a full cluster cannot store.
#[test]
fn agent_archives_a_cluster_whose_disk_is_full() {
    let (node, archive) = (Node::start_with(&["--space-max", "128MiB"]), Archive::new());
    let value = vec![b'x'; 1 << 20];
    let fill =
        |key: &u32| run_with_input(&mut node.client(&["put", &key.to_string(), "-"]), &value);
    // The first rejections may only mean that the node is still freeing its log.
    let is_full = || node.run(&["status", "--ready", "--timeout", "3s"]).code != Some(0);
    (0..1_000).find(|key| fill(key).code != Some(0) && is_full()).unwrap();
    let agent = archive.follow(&node, &[]);
    agent.wait_for(1);
    agent.wait_for_log("locking failed");
}
