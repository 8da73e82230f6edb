//! Tests of encrypted backups, of `holdfast backup keygen` and of backup URLs.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;

use kit::cluster::Port;
use kit::wait;
use rustix::process::Signal;

use crate::support::archive::Archive;
use crate::support::http::post;
use crate::support::{
    Dir, Node, Process, Run, assert_contains, holdfast, run, run_with_input, words,
};

fn backup(arguments: &[&str]) -> Run {
    run(holdfast(&["backup"]).args(arguments))
}

#[test]
fn encrypted_backup_restores_after_a_rotation_and_a_rename() {
    let node = Node::start();
    let [key, other, saved, moved] =
        ["key", "other", "a.hfb", "moved"].map(|it| node.files().path(it));
    let id = backup(&["keygen", &key, "-o", "json"]).expect(0, &[]).json()["key_id"].clone();
    let id = id.as_str().unwrap();
    assert_eq!(fs::metadata(&key).unwrap().permissions().mode() & 0o777, 0o600);
    backup(&["keygen", &key]).expect(1, &["already exists", "hint: --rotate"]);
    fs::write(&other, backup(&["keygen", "-"]).expect(0, &[]).stdout).unwrap();

    node.put("city", "Berlin");
    node.run(&["backup", "save", &format!("file://{saved}"), "--key-file", &key]).expect(0, &[]);
    let bytes = fs::read(&saved).unwrap();
    assert!(!bytes.windows(6).any(|window| window == b"Berlin"));
    backup(&["verify", &saved]).expect(1, &[id, "hint: pass the key file"]);
    backup(&["verify", &saved, "--key-file", &other]).expect(1, &["wrong key", id]);
    let plain = node.save();
    let verify = || holdfast(&["backup", "verify", "-", "--key-file", &key]);
    run_with_input(&mut verify(), &plain).expect(1, &["stdin", "not encrypted"]);
    run_with_input(&mut verify(), &bytes).expect(0, &[]);

    backup(&["keygen", "--rotate", &key]).expect(0, &[]);
    assert!(fs::read_to_string(&key).unwrap().lines().nth(1).unwrap().ends_with(id));
    node.run(&["del", "--all"]).expect(0, &[]);
    let restore = || node.run(&["backup", "restore", &moved, "--key-file", &key]);
    fs::write(&moved, &bytes[..bytes.len() - 1]).unwrap();
    restore().expect(1, &["moved", "truncated or altered"]);
    assert_eq!(node.run(&["range"]).text(), "");
    fs::write(&moved, &bytes).unwrap();
    restore().expect(0, &[]);
    assert_eq!(node.run(&["range"]).text(), "city\tBerlin\n");
}

#[test]
fn bad_key_file_is_rejected_without_showing_its_contents() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let key = file.path().to_str().unwrap();
    for (contents, problem) in [
        (&b"# old\r\nhunter2\r\n"[..], "line 2 is not a key"),
        (b"", "contains no key"),
        (b"hunter2\xff", "not UTF-8"),
    ] {
        fs::write(key, contents).unwrap();
        let rejected = backup(&["verify", "-", "--key-file", key]).expect(1, &[key, problem]);
        assert!(!format!("{rejected:?}").contains("hunter2"));
        backup(&["keygen", "--rotate", key]).expect(1, &[problem]);
        assert_eq!(fs::read(key).unwrap(), contents);
    }
    backup(&["verify", "-", "--key-file", "/dev/zero"]).expect(1, &["larger than 1 MiB"]);
}

#[test]
fn unusable_url_is_rejected_before_any_request() {
    backup(&["save", "s3://bucket/daily"]).expect(1, &["archive", "ends in `.hfb`"]);
    backup(&["save", "ftp://host/a.hfb"]).expect(2, &["unsupported URL scheme `ftp`"]);
    backup(&["save", "s3:/bucket/a.hfb"]).expect(2, &["starts with `s3://`"]);
    backup(&["verify", "file://backups/a.hfb"]).expect(2, &["absolute path"]);
}

/// Regression: the command ignored signals while it waited for the store.
#[test]
fn signal_ends_an_upload_that_the_store_does_not_answer() {
    let (node, store) = (Node::start(), TcpListener::bind("127.0.0.1:0").unwrap());
    let mut save = node.client(&words("backup save s3://bucket/a.hfb --force --store-allow-http"));
    save.arg(format!("--store-endpoint=http://{}", store.local_addr().unwrap()));
    save.arg("--store-timeout=1h")
        .envs([("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret")]);
    let save = Process::piped(&mut save);
    store.set_nonblocking(true).unwrap();
    let _request = wait::until_some("the upload begins", || store.accept().ok());
    save.stop(Signal::TERM).expect(143, &[]);
}

/// Regression: every kind of copy of an encrypted cluster was plaintext, without a word.
#[test]
fn copy_of_an_encrypted_cluster_is_plaintext_only_on_request() {
    let (dir, archive) = (Dir::new(), Archive::new());
    let (key, url) = (&dir.path("key"), &archive.url());
    backup(&["keygen", key]).expect(0, &[]);
    let (node, etcd) = Node::listening(Port::Etcd, &["--data-key-file", key]);
    let revision = node.put("card", "4111");
    for copy in [["backup", "save", "-"], ["export", "etcd", "-"], ["backup", "follow", url]] {
        let refused = node.run(&copy).expect(2, &["encrypts its data", "--plaintext"]);
        assert!(refused.stdout.is_empty());
    }
    let snapshot = |address: &str| post(address, "/v3/maintenance/snapshot", "{}").1;
    assert_contains(&snapshot(&etcd), &["encrypts its data", "--etcd-plaintext-snapshots"]);

    node.run(&["backup", "save", "-", "--key-file", key]).expect(0, &[]);
    node.run(&["backup", "save", "-", "--plaintext"]).expect(0, &[]);
    node.run(&["export", "etcd", "-", "--plaintext"]).expect(0, &[]);
    archive.follow(&node, &["--plaintext"]).wait_for(revision);
    let flags = ["--data-key-file", key, "--etcd-plaintext-snapshots"];
    let (_node, etcd) = Node::listening(Port::Etcd, &flags);
    assert_contains(&snapshot(&etcd), &["blob"]);
}
