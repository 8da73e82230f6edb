//! Tests of `holdfast backup` against a single-node cluster.

use std::fs;
use std::io::Read;
use std::os::unix::fs::{PermissionsExt, symlink};

use serde_json::json;

use crate::support::{Dir, Node, SNAPSHOT, dead_endpoint, holdfast, run, run_with_input};

mod users;

/// The golden backup file, which contains the keys `city` and `empty` and one binary key.
const GOLDEN: &[u8] = include_bytes!("../../tools/backup/tests/golden_backup/backup.hfb");

#[test]
fn backups_are_saved_verified_and_restored_through_files_and_streams() {
    let (node, dir) = (Node::start(), Dir::new());
    node.put("city", "Berlin");
    node.put("empty", "");
    let backup = dir.path("backup");
    let saved = node.run(&["backup", "save", &backup]).expect(0, &[]);
    assert_eq!(saved.text(), "saved 2 keys at revision 3\n");
    let mode = fs::metadata(&backup).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600, "a backup is as sensitive as the data directory");

    // An existing file is replaced only with `--force`, and a symlink stays a symlink.
    let link = dir.path("link");
    symlink(&backup, &link).unwrap();
    node.put("town", "Ulm");
    node.run(&["backup", "save", &link]).expect(1, &["already exists", "hint: --force"]);
    let saved = node.run(&["backup", "save", "--force", &link, "-o", "json"]).expect(0, &[]).json();
    assert_eq!((&saved["keys"], &saved["revision"]), (&json!(3), &json!(4)));
    assert_eq!(Dir::names(dir.root()), ["backup", "link"]);
    assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
    let verified = run(&mut holdfast(&["backup", "verify", &backup, "-o", "json"])).expect(0, &[]);
    assert_eq!(verified.json(), saved);

    let stream = node.save();
    let verified =
        run_with_input(&mut holdfast(&["backup", "verify", "-"]), &stream).expect(0, &[]);
    assert!(verified.text().starts_with("3 keys, 22 bytes, revision 4, "), "{verified:?}");

    let rejected = node.run(&["backup", "restore", &backup]);
    let rejected = rejected.expect(4, &["3 keys", "empty", "hint: ", "--into-live"]);
    assert!(!rejected.stderr.contains("del --all"), "the hint would delete live data");
    node.run(&["del", "--all"]).expect(0, &[]);
    assert_eq!(node.restore(&stream, &[]).expect(0, &[]).text(), "restored 3 keys\n");
    assert_eq!(node.run(&["range"]).text(), "city\tBerlin\nempty\t\ntown\tUlm\n");
    let revision = node.run(&["get", "town", "-o", "json"]).json()["mod_revision"].as_u64();
    assert!(revision > Some(1 << 40), "{revision:?}");
    node.run(&["get", "town", "--revision", "4"]).expect(1, &["compacted"]);

    // Empty the cluster, then restore from a truncated stream. That leaves a partial restore, and
    // the error explains how to start over.
    node.run(&["del", "--all"]).expect(0, &[]);
    let cut = node.restore(&stream[..stream.len() - 1], &[]);
    cut.expect(1, &["after about 3 keys", "truncated", "hint: ", "--restart"]);
    node.run(&["backup", "restore", &backup, "--restart"]).expect(0, &[]);
    assert_eq!(node.run(&["count"]).text(), "3\n");
}

/// Regression: the hint suggested decompressing the file.
#[test]
fn etcd_snapshot_is_referred_to_the_import() {
    for command in ["restore", "verify"] {
        run(&mut holdfast(&["backup", command, SNAPSHOT]))
            .expect(1, &["an etcd snapshot", "`holdfast import etcd FILE`"]);
    }
}

#[test]
fn invalid_backup_is_rejected_and_changes_nothing() {
    let (node, dir) = (Node::start(), Dir::new());
    let mut flipped = GOLDEN.to_vec();
    flipped[80] ^= 1;
    let text: Vec<u8> = GOLDEN.iter().flat_map(|&byte| [byte, 0]).collect();
    let crlf: Vec<u8> = GOLDEN.iter().copied().filter(|&byte| byte != b'\r').collect();
    let directory = dir.root().to_str().unwrap().to_owned();
    let cases = [
        (dir.write("empty", b""), "truncated: it ends after 0 bytes"),
        (dir.write("cut", &GOLDEN[..100]), "truncated: it ends after 100 bytes"),
        (dir.write("flipped", flipped), "corrupt: the block at byte 56 fails its checksum"),
        (dir.write("longer", [GOLDEN, b"\n"].concat()), "more data follows"),
        (dir.write("gzip", b"\x1f\x8b\x08\x00"), "not a holdfast backup"),
        (dir.write("utf16", [b"\xff\xfe", &text[..]].concat()), "not a holdfast backup"),
        (dir.write("crlf", crlf), "fails its checksum"),
        (dir.path("absent"), "No such file"),
        (directory, "holds no archive"),
    ];
    for (backup, expected) in &cases {
        for command in ["verify", "restore"] {
            let rejected = node.run(&["backup", command, backup]).expect(1, &["error: ", expected]);
            assert!(rejected.stdout.is_empty() && rejected.stderr.contains(backup), "{rejected:?}");
        }
        assert_eq!(node.run(&["count"]).text(), "0\n");
    }
    run(&mut holdfast(&["backup", "verify", &dir.write("golden", GOLDEN)])).expect(0, &[]);
}

#[test]
fn failed_save_names_the_target_and_leaves_no_file() {
    let (node, dir) = (Node::start(), Dir::new());
    for (target, expected) in [
        (dir.path("absent/backup"), "No such file"),
        (dir.root().to_str().unwrap().to_owned(), "Is a directory"),
        ("/dev/full".to_owned(), "No space left"),
    ] {
        let parts = ["error: cannot write the backup to ", &target, expected];
        node.run(&["backup", "save", &target]).expect(1, &parts);
    }
    run(&mut holdfast(&["backup", "save", ""])).expect(2, &["error: ", "<FILE>"]);
    let unreachable = dead_endpoint();
    let unreachable = ["--endpoints", &unreachable, "--timeout", "200ms"];
    let backup = dir.path("backup");
    run(holdfast(&["backup", "save", &backup]).args(unreachable)).expect(5, &["hint: "]);
    assert!(dir.is_empty());
    node.run(&["backup", "save", "/dev/null"]).expect(0, &[]);

    // Store a value that exceeds a pipe's capacity, so that the backup is still being written when
    // the test closes the pipe.
    let value = vec![b'x'; 512 << 10];
    run_with_input(&mut node.client(&["put", "long", "-"]), &value).expect(0, &[]);
    let mut save = node.spawn(&["backup", "save", "-"]);
    save.0.stdout.take().unwrap().read_exact(&mut [0; 100]).unwrap();
    save.finish().expect(1, &["cannot write the backup to stdout: Broken pipe"]);
}
