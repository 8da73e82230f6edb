//! Tests of `holdfast backup` against a single-node cluster.

use std::fs;
use std::io::Read;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Stdio;

use serde_json::json;
use tempfile::TempDir;

use crate::support::{Node, dead_endpoint, holdfast, run, run_with_input};

/// The golden backup file, which contains the keys `city` and `empty` and one binary key.
const GOLDEN: &[u8] = include_bytes!("../../backup/tests/golden_backup/backup.hfb");

fn path(dir: &TempDir, name: &str) -> String {
    dir.path().join(name).to_str().unwrap().to_owned()
}

fn file(dir: &TempDir, name: &str, bytes: &[u8]) -> String {
    let path = path(dir, name);
    fs::write(&path, bytes).unwrap();
    path
}

/// The sorted file names in a directory, for detecting leftover files.
fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let mut names: Vec<String> =
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort_unstable();
    names
}

#[test]
fn backups_are_saved_verified_and_restored_through_files_and_streams() {
    let (node, dir) = (Node::start(), tempfile::tempdir().unwrap());
    node.run(&["put", "city", "Berlin"]).expect(0, &[]);
    node.run(&["put", "empty", ""]).expect(0, &[]);
    let backup = path(&dir, "backup");
    let saved = node.run(&["backup", "save", &backup]).expect(0, &[]);
    assert_eq!(saved.text(), "saved 2 keys at revision 3\n");
    let mode = fs::metadata(&backup).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600, "a backup is as sensitive as the data directory");

    // An existing file is replaced only with `--force`, and a symlink stays a symlink.
    let link = path(&dir, "link");
    symlink(&backup, &link).unwrap();
    node.run(&["put", "town", "Ulm"]).expect(0, &[]);
    node.run(&["backup", "save", &link]).expect(1, &["already exists", "hint: --force"]);
    let saved = node.run(&["backup", "save", "--force", &link, "-o", "json"]).expect(0, &[]).json();
    assert_eq!((&saved["keys"], &saved["revision"]), (&json!(3), &json!(4)));
    assert_eq!(names(dir.path()), ["backup", "link"]);
    assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
    let verified = run(&mut holdfast(&["backup", "verify", &backup, "-o", "json"])).expect(0, &[]);
    assert_eq!(verified.json(), saved);

    let stream = node.run(&["backup", "save", "-"]).expect(0, &[]).stdout;
    let verified =
        run_with_input(&mut holdfast(&["backup", "verify", "-"]), &stream).expect(0, &[]);
    assert!(verified.text().starts_with("3 keys, 22 bytes, revision 4, "), "{verified:?}");

    let rejected = node.run(&["backup", "restore", &backup]);
    let rejected = rejected.expect(4, &["3 keys", "empty", "hint: ", "--into-live"]);
    assert!(!rejected.stderr.contains("del --all"), "the hint would delete live data");
    let restore =
        |input: &[u8]| run_with_input(&mut node.client(&["backup", "restore", "-"]), input);
    node.run(&["del", "--all"]).expect(0, &[]);
    assert_eq!(restore(&stream).expect(0, &[]).text(), "restored 3 keys\n");
    assert_eq!(node.run(&["range"]).text(), "city\tBerlin\nempty\t\ntown\tUlm\n");
    let revision = node.run(&["get", "town", "-o", "json"]).json()["mod_revision"].as_u64();
    assert!(revision > Some(1 << 40), "{revision:?}");
    node.run(&["get", "town", "--revision", "4"]).expect(1, &["compacted"]);

    // Empty the cluster, then restore from a truncated stream. That leaves a partial restore, and
    // the error explains how to start over.
    node.run(&["del", "--all"]).expect(0, &[]);
    let cut = restore(&stream[..stream.len() - 1]);
    cut.expect(1, &["after about 3 keys", "truncated", "hint: ", "--restart"]);
    node.run(&["backup", "restore", &backup, "--restart"]).expect(0, &[]);
    assert_eq!(node.run(&["count"]).text(), "3\n");
}

/// Regression: the hint suggested decompressing the file.
#[test]
fn etcd_snapshot_is_referred_to_the_import() {
    for command in ["restore", "verify"] {
        run(&mut holdfast(&["backup", command, crate::migrate::SNAPSHOT]))
            .expect(1, &["an etcd snapshot", "`holdfast import etcd FILE`"]);
    }
}

#[test]
fn invalid_backup_is_rejected_and_changes_nothing() {
    let (node, dir) = (Node::start(), tempfile::tempdir().unwrap());
    let mut flipped = GOLDEN.to_vec();
    flipped[80] ^= 1;
    let text: Vec<u8> = GOLDEN.iter().flat_map(|&byte| [byte, 0]).collect();
    let crlf: Vec<u8> = GOLDEN.iter().copied().filter(|&byte| byte != b'\r').collect();
    let directory = dir.path().to_str().unwrap().to_owned();
    let cases = [
        (file(&dir, "empty", b""), "truncated: it ends after 0 bytes"),
        (file(&dir, "cut", &GOLDEN[..100]), "truncated: it ends after 100 bytes"),
        (file(&dir, "flipped", &flipped), "corrupt: the block at byte 56 fails its checksum"),
        (file(&dir, "longer", &[GOLDEN, b"\n"].concat()), "more data follows"),
        (file(&dir, "gzip", b"\x1f\x8b\x08\x00"), "not a holdfast backup"),
        (file(&dir, "utf16", &[b"\xff\xfe", &text[..]].concat()), "not a holdfast backup"),
        (file(&dir, "crlf", &crlf), "fails its checksum"),
        (path(&dir, "absent"), "No such file"),
        (directory, "holds no archive"),
    ];
    for (backup, expected) in &cases {
        for command in ["verify", "restore"] {
            let rejected = node.run(&["backup", command, backup]).expect(1, &["error: ", expected]);
            assert!(rejected.stdout.is_empty() && rejected.stderr.contains(backup), "{rejected:?}");
        }
        assert_eq!(node.run(&["count"]).text(), "0\n");
    }
    run(&mut holdfast(&["backup", "verify", &file(&dir, "golden", GOLDEN)])).expect(0, &[]);
}

#[test]
fn failed_save_names_the_target_and_leaves_no_file() {
    let (node, dir) = (Node::start(), tempfile::tempdir().unwrap());
    for (target, expected) in [
        (path(&dir, "absent/backup"), "No such file"),
        (dir.path().to_str().unwrap().to_owned(), "Is a directory"),
        ("/dev/full".to_owned(), "No space left"),
    ] {
        let parts = ["error: cannot write the backup to ", &target, expected];
        node.run(&["backup", "save", &target]).expect(1, &parts);
    }
    run(&mut holdfast(&["backup", "save", ""])).expect(2, &["error: ", "<FILE>"]);
    let unreachable = dead_endpoint();
    let unreachable = ["--endpoints", &unreachable, "--timeout", "200ms"];
    let backup = path(&dir, "backup");
    run(holdfast(&["backup", "save", &backup]).args(unreachable)).expect(5, &["hint: "]);
    assert!(names(dir.path()).is_empty());
    node.run(&["backup", "save", "/dev/null"]).expect(0, &[]);

    // Store a value that exceeds a pipe's capacity, so that the backup is still being written when
    // the test closes the pipe.
    let value = vec![b'x'; 512 << 10];
    run_with_input(&mut node.client(&["put", "long", "-"]), &value).expect(0, &[]);
    let mut save = node.client(&["backup", "save", "-"]);
    let mut save = save.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stdout = save.stdout.take().unwrap();
    stdout.read_exact(&mut [0; 100]).unwrap();
    drop(stdout);
    let ended = save.wait_with_output().unwrap();
    let stderr = String::from_utf8(ended.stderr).unwrap();
    assert_eq!(ended.status.code(), Some(1), "{stderr}");
    assert!(stderr.contains("cannot write the backup to stdout: Broken pipe"), "{stderr}");
}
