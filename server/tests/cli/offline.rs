//! Tests of the `member` commands that modify a stopped node's data directory.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use kit::{Capability, require, wait};
use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::support::{BINARY, Dir, Node, holdfast, run, run_until_timeout};

/// Regression test: after `rebuild` and `force-vote`, the only node of a cluster became leader with
/// an empty log and reported every key as missing.
#[test]
fn rebuilt_node_with_a_forced_vote_never_serves_an_empty_store() {
    let mut node = Node::start();
    node.put("city", "Berlin");
    node.stop();
    let dir = node.directory().to_str().unwrap().to_owned();
    let member = |arguments: &[&str]| run(holdfast(&["member"]).args(arguments).arg(&dir));
    member(&["force-vote"]).expect(0, &[]);
    member(&["rebuild"]).expect(1, &["would discard all data", "--yes"]);
    member(&["rebuild", "--yes", "--force"]).expect(0, &[]);
    assert_eq!(member(&["force-vote"]).expect(0, &[]).text(), "start the node: it can now vote\n");
    assert_eq!(
        member(&["force-vote"]).expect(0, &[]).text(),
        "nothing changed: the node can already vote\n"
    );
    node.start_without_waiting();
    wait::until("the node reports its status", || node.run(&["status"]).code == Some(0));
    run_until_timeout(|| node.client(&["get", "city"]), &["no leader is known"]);
}

/// Regression test: `rebuild` only warned that no other node had the data, and then reset the node.
#[test]
fn rebuild_refuses_to_reset_what_may_be_the_last_copy() {
    let mut node = Node::start();
    node.put("city", "Berlin");
    node.stop();
    let mut rebuild = node.client(&["member", "rebuild", "--yes", "--timeout", "100ms"]);
    run(rebuild.arg(node.directory())).expect(1, &["only intact copy", "is unchanged", "--force"]);
    node.start_again();
    assert_eq!(node.text(&["get", "city"]).trim(), "Berlin");
}

/// Regression test: `--force`, which skips the peer check, also permitted deleting the old log.
#[test]
fn rebuild_discards_the_old_log_only_on_request() {
    const LINKS: u64 = 8_000;
    let mut node = Node::start();
    node.stop();
    // Each hard link counts towards the size of the log, which becomes twice the free space.
    let (dir, segments) = (node.directory(), node.directory().join("seg"));
    let (space, filler) = (statvfs(&dir).unwrap(), segments.join("filler"));
    let bytes = 2 * space.f_bavail * space.f_frsize / LINKS;
    fallocate(fs::File::create(&filler).unwrap(), FallocateFlags::empty(), 0, bytes).unwrap();
    for link in 0..LINKS {
        fs::hard_link(&filler, segments.join(format!("filler-{link}"))).unwrap();
    }
    let rebuild = |flags: &[&str]| {
        let mut command = node.client(&["member", "rebuild", "--yes", "--timeout", "100ms"]);
        run(command.args(flags).arg(&dir))
    };
    rebuild(&["--force"]).expect(1, &["is unchanged", "--discard-old-log"]);
    rebuild(&["--discard-old-log"]).expect(1, &["only intact copy"]);
    let done = rebuild(&["--force", "--discard-old-log", "-o", "json"]).expect(0, &[]);
    assert!(done.json()["old_log"].is_null());
}

/// The user and group of a node that does not run as root.
const OWNER: u32 = 4242;

/// The paths of a directory and of everything in it, recursively.
fn tree(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten();
    entries.flat_map(|entry| tree(&entry.unwrap().path())).chain([path.to_owned()]).collect()
}

/// Returns the data directory of a stopped node, whose files belong to [`OWNER`]. Returns `None` if
/// the tests do not run as root.
fn data_of_another_user() -> Option<Dir> {
    let mut node = require(Capability::Root).then(Node::start)?;
    node.stop();
    // Other users may have no access to the build directory, which holds the node's data.
    let data = Dir::new();
    run(Command::new("cp").arg("-aT").arg(node.directory()).arg(data.root())).expect(0, &[]);
    for path in tree(data.root()) {
        chown(path, Some(OWNER), Some(OWNER)).unwrap();
    }
    Some(data)
}

/// Regression test: run as root, the offline commands left root-owned files, and the node could not
/// start.
#[test]
fn offline_commands_run_as_root_leave_every_file_to_the_owner() {
    let Some(data) = data_of_another_user() else { return };
    let dir = data.root();
    for arguments in [
        &["wal", "verify"][..],
        &["wal", "dump"],
        &["member", "force-new-cluster", "--yes"],
        &["member", "rebuild", "--yes", "--force"],
        &["member", "force-vote"],
    ] {
        fs::remove_file(dir.join("LOCK")).ok();
        run(holdfast(arguments).arg(dir)).expect(0, &[]);
        for path in tree(dir) {
            let file = fs::metadata(&path).unwrap();
            assert_eq!((file.uid(), file.gid()), (OWNER, OWNER), "{arguments:?}: {path:?}");
        }
    }

    // As on a Kubernetes volume: root owns the directory, and the node owns the files.
    chown(dir, Some(0), None).unwrap();
    let meta_owner = |flags: &[&str]| {
        run(holdfast(&["member", "rebuild", "--yes", "--force"]).args(flags).arg(dir))
            .expect(0, &[]);
        fs::metadata(dir.join("META")).unwrap().uid()
    };
    assert_eq!(meta_owner(&[]), OWNER);
    assert_eq!(meta_owner(&["--as-current-user"]), 0);
}

/// Regression test: a user ran an offline `member` command on another user's writable data
/// directory. The command replaced `META` with a file that the owner could not read.
#[test]
fn offline_commands_reject_a_user_that_is_neither_the_owner_nor_root() {
    let Some(data) = data_of_another_user() else { return };
    // Other users may have no access to the build directory, so run the binary through an open file
    // descriptor.
    let binary = fs::File::open(BINARY).unwrap();
    for path in tree(data.root()) {
        fs::set_permissions(path, Permissions::from_mode(0o777)).unwrap();
    }
    for arguments in
        [&["force-new-cluster", "--yes"][..], &["rebuild", "--yes", "--force"], &["force-vote"]]
    {
        let mut command = Command::new("/proc/self/fd/0");
        command.stdin(binary.try_clone().unwrap()).uid(OWNER + 1).gid(OWNER);
        run(command.arg("member").args(arguments).arg(data.root()))
            .expect(1, &["belongs to user 4242", "--as-current-user"]);
    }
}
