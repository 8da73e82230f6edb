//! What a node assumes about its files, its file system, its limits and the kernel.

#![expect(clippy::disallowed_methods, reason = "the tests move files as an operator would")]

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use client::Client;
use kit::cluster::Cluster;
use kit::small_disk::SmallDisk;
use kit::{Capability, require, tool, wait};
use protocol::ErrorCode;
use support::condition::Condition;
use tests::cluster::{Observe, until};

use super::{STABLE, Shell, nodes, ready, run};

/// Flags for small log files and frequent checkpoints.
const SMALL: [&str; 6] =
    ["--slot-bytes", "1MiB", "--value-bytes-max", "160KiB", "--checkpoint-interval-bytes", "4MiB"];
/// The number of keys that fill about five log files.
const KEYS: u64 = 30;
const BACKENDS: [&str; 2] = ["auto", "syscall"];

fn node_on(disk: &Arc<SmallDisk>, backend: &str) -> Cluster {
    Cluster::new(nodes(1).at(Arc::clone(disk) as _).flags(SMALL).flags(["--io", backend]))
}

async fn start(cluster: &mut Cluster) -> Client {
    cluster.start_node(1);
    cluster.wait_until_ready(1);
    ready(cluster).await
}

async fn put(client: &Client, number: u64) -> Result<(), client::Error> {
    client.put(format!("key-{number}"), vec![7; 150_000]).await.map(drop)
}

/// Puts keys until new data is rejected, and returns their number.
async fn fill(cluster: &mut Cluster) -> u64 {
    let (client, mut count, mut stored_at) = (cluster.client(), 0, tokio::time::Instant::now());
    loop {
        assert_eq!(cluster.try_exit_status(1), None, "the node has exited");
        match put(&client, count).await {
            Ok(()) => (count, stored_at) = (count + 1, tokio::time::Instant::now()),
            Err(error) if error.code() == ErrorCode::ResourceExhausted => return count,
            Err(error) => {
                // A panic prints the node's log, which the test's own time limit does not.
                let has_time = stored_at.elapsed() < 2 * wait::TIMEOUT;
                assert!(has_time, "put {count} is neither stored nor refused: {error}");
            }
        }
    }
}

/// Checks that a node that rejects new data restarts, reads and deletes.
async fn check_full_node(cluster: &mut Cluster) {
    cluster.kill(1);
    cluster.start_node(1);
    cluster.leader().await;
    let client = cluster.client().with_timeout(wait::TIMEOUT);
    assert!(client.get("key-0").await.expect("reads still succeed").item.is_some());
    client.delete("key-0").await.expect("deletes still succeed");
    assert!(cluster.stop(1).success());
}

/// Fills the node, deletes all keys, and checks that `count` puts then succeed.
async fn check_deletes_make_room(cluster: &mut Cluster, count: u64) {
    let filled = fill(cluster).await;
    let client = cluster.client().with_timeout(wait::TIMEOUT);
    for number in 0..filled.max(KEYS) {
        client.delete(format!("key-{number}")).await.expect("deletes still succeed");
    }
    for number in 0..count {
        until("the put succeeds", async || {
            assert_eq!(cluster.try_exit_status(1), None, "the node has exited");
            put(&cluster.client(), number).await.is_ok()
        })
        .await;
    }
}

/// Whether `status` warns of `condition`, and the node exports it to the alert rules.
fn shows(cluster: &Cluster, condition: Condition) -> bool {
    let (text, metrics) = (condition.describe(), cluster.page(1, "/metrics").unwrap_or_default());
    let warning = format!("\nwarning: on node 1, {}; {}\n", text.cause, text.remedy);
    String::from_utf8_lossy(&cluster.run(&["status"]).stdout).contains(&warning)
        && metrics.contains(&format!("\nholdfast_condition{{condition=\"{}\"}} 1\n", text.name))
        && metrics.contains("\nholdfast_writes_refused 1\n")
}

/// Puts new keys until the node [`shows`] `condition`. The first rejections may only mean that the
/// node is still freeing its log.
async fn fill_until_shown(cluster: &Cluster, condition: Condition) {
    let (client, mut number) = (cluster.client(), 1_000_000);
    until("the condition is shown", async || {
        number += 1;
        put(&client, number).await.is_err() && shows(cluster, condition)
    })
    .await;
}

fn wait_for_log(cluster: &Cluster, part: &str) {
    wait::until(part, || cluster.log(1).contains(part));
}

/// Waits until a new node has created and renamed all its files.
fn wait_for_files(cluster: &Cluster) {
    wait::until("all log files exist", || {
        // After a slow write, a node postpones its files until later writes are fast again.
        cluster.run(&["del", "missing"]);
        cluster.data(1).join("seg/00000006.seg").exists()
    });
    wait::until("the spare file exists", || cluster.data(1).join("ckpt/spare.tmp").exists());
}

fn xfs() -> Option<Arc<SmallDisk>> {
    SmallDisk::format(320 << 20, ("mkfs.xfs", &["-m", "reflink=1"]), &[]).map(Arc::new)
}

fn reflink(from: &Path) {
    let flags = ["-a", "--reflink=always"];
    tool::run(Command::new("cp").args(flags).arg(from).arg(from.with_extension("copy")))
        .expect("XFS shares blocks");
}

/// Regression: the copy shared the blocks of the preallocated log files, so a write on the full
/// disk failed, and so did every restart.
#[test]
fn reflink_copy_does_not_cancel_the_space_reserve() {
    for backend in BACKENDS {
        let Some(disk) = xfs() else { return };
        run(async {
            let mut cluster = node_on(&disk, backend);
            put(&start(&mut cluster).await, 0).await.unwrap();
            wait_for_files(&cluster);
            reflink(&cluster.data(1));
            disk.fill().unwrap();
            fill(&mut cluster).await;
            check_full_node(&mut cluster).await;
            disk.free().unwrap();
            put(&start(&mut cluster).await, 0).await.unwrap();
        });
    }
}

/// Regression: the node filled the disk itself, and exited when it reused a log file that a copy
/// shared.
#[test]
fn log_files_that_a_copy_shares_are_reused_on_a_full_disk() {
    let Some(disk) = xfs() else { return };
    run(async {
        let mut cluster = node_on(&disk, "auto");
        let client = start(&mut cluster).await;
        for number in 0..KEYS {
            put(&client, number).await.unwrap();
        }
        assert!(cluster.stop(1).success());
        reflink(&cluster.data(1));
        // Leave 30 MiB free.
        let gap = disk.path().join("gap");
        tool::run(Command::new("fallocate").arg("-l30M").arg(&gap)).unwrap();
        disk.fill().unwrap();
        fs::remove_file(gap).unwrap();
        start(&mut cluster).await;
        check_deletes_make_room(&mut cluster, 60).await;
    });
}

#[test]
fn status_names_shared_blocks_when_their_reserve_runs_out() {
    let Some(disk) = xfs() else { return };
    run(async {
        let mut cluster = node_on(&disk, "auto");
        let client = start(&mut cluster).await;
        for number in 0..KEYS / 2 {
            put(&client, number).await.unwrap();
        }
        wait_for_files(&cluster);
        reflink(&cluster.data(1));
        // Take half of the reserve, as an overwrite would, and all space that could replenish it.
        let (reserve, mut round) = (cluster.data(1).join("RESERVE"), 0);
        wait::until("the condition is shown", || {
            round += 1;
            fs::File::options().write(true).open(&reserve).and_then(|it| it.set_len(1 << 20)).ok();
            kit::small_disk::fill(&disk.path().join(format!("filler-{round}"))).ok();
            shows(&cluster, Condition::SharedBlocks)
        });
    });
}

/// Regression: XFS needs free space to create a file, and so every checkpoint failed.
#[test]
fn deletes_make_room_on_an_xfs_that_another_program_has_filled() {
    for backend in BACKENDS {
        let Some(disk) = xfs() else { return };
        run(async {
            let mut cluster = node_on(&disk, backend);
            let client = start(&mut cluster).await;
            for number in 0..KEYS {
                put(&client, number).await.unwrap();
            }
            disk.fill().unwrap();
            check_deletes_make_room(&mut cluster, 10).await;
        });
    }
}

/// Regression: without `fallocate`, a full disk caused a short write, which counted as a failure of
/// the device.
#[test]
fn short_write_on_a_full_disk_rejects_new_data() {
    for backend in BACKENDS {
        let mkfs = ("mkfs.ext3", &["-b", "4096", "-m", "0"][..]);
        let Some(disk) = SmallDisk::format(24 << 20, mkfs, &["data=journal"]) else { return };
        run(async {
            let mut cluster = node_on(&Arc::new(disk), backend);
            start(&mut cluster).await;
            fill(&mut cluster).await;
            check_full_node(&mut cluster).await;
        });
    }
}

/// Regression: a new log file took the last descriptor, and the node exited when it opened the
/// directory to sync it.
#[test]
fn log_stops_growing_before_the_descriptors_run_out() {
    run(async {
        let limited = Shell(r#"ulimit -n 80; exec "$0" "$@""#);
        let mut cluster = Cluster::new(nodes(1).at(Arc::new(limited)).flags(SMALL));
        start(&mut cluster).await;
        fill(&mut cluster).await;
        wait_for_log(&cluster, "the log files have reached the limit on open files");
        wait_for_log(&cluster, "the limit on open files allows 40");
        check_full_node(&mut cluster).await;
    });
}

/// Regression: the node and `doctor` blamed disk space and the directory's owner.
#[test]
fn lack_of_inodes_is_named_and_does_not_prevent_a_start() {
    let Some(disk) = SmallDisk::format(64 << 20, ("mkfs.ext4", &["-N", "32"]), &[]) else { return };
    run(async {
        let mut cluster = node_on(&Arc::new(disk), "auto");
        start(&mut cluster).await;
        fill(&mut cluster).await;
        wait_for_log(&cluster, "the disk has no free inodes");
        fill_until_shown(&cluster, Condition::OutOfInodes).await;
        check_full_node(&mut cluster).await;
        // Take the inodes that the delete may have freed.
        let data = cluster.data(1);
        (0..32).for_each(|number| drop(fs::write(data.with_extension(number.to_string()), "")));
        let mut doctor = Command::new(cluster.program());
        doctor.args(
            cluster
                .serve(1, &[])
                .get_args()
                .map(|it| if it == "serve" { "doctor".as_ref() } else { it }),
        );
        let report = String::from_utf8(doctor.output().unwrap().stdout).unwrap();
        assert!(report.contains("no inodes are left"), "{report}");
    });
}

/// Regression: `status` showed a healthy node.
#[test]
fn status_warns_of_a_full_disk() {
    run(async {
        let sizes = ["--space-max", "8MiB", "--slot-bytes", "1MiB", "--value-bytes-max", "128KiB"];
        let mut cluster = Cluster::new(nodes(1).flags(sizes));
        let client = start(&mut cluster).await;
        let status =
            |format| String::from_utf8(cluster.run(&["status", "-o", format]).stdout).unwrap();
        assert!(!status("table").contains("warning"));
        // The first rejections may only mean that the node is still freeing its log.
        let mut count = 0;
        until("status warns of the full disk", async || {
            while client.put(format!("key-{count}"), vec![7; 100_000]).await.is_ok() {
                count += 1;
            }
            let json: serde_json::Value = serde_json::from_str(&status("json")).unwrap();
            json[0]["out_of_space"] == 1 && shows(&cluster, Condition::OutOfSpace)
        })
        .await;
    });
}

/// Regression: the node stayed ready, and acknowledged writes that no restart would find.
#[test]
fn node_whose_directory_is_deleted_rejects_writes_and_can_be_backed_up() {
    run(async {
        let mut cluster = Cluster::new(nodes(1).flags(SMALL));
        put(&start(&mut cluster).await, 0).await.unwrap();
        // A new file would make the removal fail.
        wait_for_files(&cluster);
        let status = |format| String::from_utf8(cluster.run(&["status", "-o", format]).stdout);
        assert!(!status("table").unwrap().contains("warning"));
        fs::remove_dir_all(cluster.data(1)).unwrap();
        wait_for_log(&cluster, "this node acknowledges no writes");
        // Regression: `status` showed a healthy node.
        assert!(shows(&cluster, Condition::FilesMissing), "{:?}", status("table"));
        let json: serde_json::Value = serde_json::from_str(&status("json").unwrap()).unwrap();
        assert_eq!(json[0]["files_missing"], 1);
        assert!(cluster.page(1, "/readyz?exclude=disk").unwrap().contains("deleted, moved or"));
        assert!(!cluster.run(&["put", "key", "value", "--timeout", "1s"]).status.success());
        let backup = cluster.run(&["backup", "save", "-", "--timeout", "60s"]);
        assert!(backup.status.success(), "{}", String::from_utf8_lossy(&backup.stderr));
        assert!(!cluster.stop(1).success());
    });
}

#[test]
fn leader_whose_directory_is_moved_hands_over_and_resumes_when_it_is_back() {
    run(async {
        let mut cluster = Cluster::start(nodes(3).flags(SMALL).flags(STABLE));
        let (leader, client) = (cluster.formed().await, ready(&cluster).await);
        let (data, moved) = (cluster.data(leader), cluster.dir().join("moved"));
        fs::rename(&data, &moved).unwrap();
        let has_moved = async || cluster.current_leader().await.is_some_and(|it| it != leader);
        until("another node leads", has_moved).await;
        until("a put succeeds", async || put(&client, 0).await.is_ok()).await;
        fs::rename(moved, data).unwrap();
        cluster.wait_until_ready(leader);
        cluster.converged().await;
    });
}

#[test]
fn directory_that_a_mount_hides_counts_as_missing() {
    let Some(disk) = SmallDisk::mount(32 << 20).map(Arc::new) else { return };
    run(async {
        let mut cluster = node_on(&disk, "auto");
        start(&mut cluster).await;
        let mut mount = Command::new("mount");
        tool::run(mount.args(["-t", "tmpfs", "none"]).arg(cluster.data(1))).unwrap();
        wait_for_log(&cluster, "this node acknowledges no writes");
        tool::run(Command::new("umount").arg("--lazy").arg(cluster.data(1))).unwrap();
        cluster.wait_until_ready(1);
    });
}

/// Regression: the ring kept its registered files open after the process had exited.
#[test]
fn volume_can_be_unmounted_right_after_a_clean_stop() {
    let Some(disk) = SmallDisk::mount(32 << 20).map(Arc::new) else { return };
    run(async {
        let mut cluster = node_on(&disk, "auto");
        start(&mut cluster).await;
        // Polling for the exit would give the kernel time to free the ring.
        let script = r#"kill "$1"; while [ -e "/proc/$1/cwd" ]; do :; done; umount "$2""#;
        let mut stop = Command::new("sh");
        stop.args(["-c", script, "sh", &cluster.pid(1).unwrap().to_string()]).arg(disk.path());
        tool::run(&mut stop).unwrap();
        assert!(cluster.wait_for_exit(1).success());
    });
}

/// Regression: the backend was chosen before the ring that it uses existed or had worked, and a
/// forbidden call was reported as an old kernel.
#[test]
fn node_serves_whichever_io_uring_call_fails() {
    macro_rules! failing {
        ($call:literal, $how:literal) => {
            Shell(concat!(
                "exec strace -D -f --seccomp-bpf -o /dev/null -e trace=",
                $call,
                " -e inject=",
                $call,
                ":error=",
                $how,
                r#" "$0" "$@""#
            ))
        };
    }
    if !(require(Capability::IoUring) && require(Capability::Strace)) {
        return;
    }
    for (site, logged) in [
        (failing!("io_uring_setup", "ENOMEM:when=2"), "log opened"),
        (failing!("io_uring_enter", "EPERM"), "seccomp profile forbids it"),
        (failing!("io_uring_register", "EPERM"), "seccomp profile forbids it"),
    ] {
        run(async {
            let mut cluster = Cluster::new(nodes(1).at(Arc::new(site)).flags(SMALL));
            put(&start(&mut cluster).await, 0).await.unwrap();
            wait_for_log(&cluster, logged);
        });
    }
}

/// Regression: the hint was about the systemd sandbox.
#[test]
fn failed_file_system_is_named() {
    let Some(disk) = SmallDisk::mount(32 << 20).map(Arc::new) else { return };
    run(async {
        let mut cluster = node_on(&disk, "auto");
        start(&mut cluster).await;
        wait_for_files(&cluster);
        tool::run(Command::new("mount").arg("-oremount,abort").arg(disk.path())).unwrap();
        cluster.run(&["put", "key", "value", "--timeout", "1s"]);
        assert!(!cluster.wait_for_exit(1).success());
        let log = cluster.log(1);
        assert!(log.contains("read the kernel log") && !log.contains("ReadWritePaths"), "{log}");
    });
}

/// Regression: the error was "Not a directory".
#[test]
fn symbolic_link_for_the_log_directory_is_explained() {
    let mut cluster = Cluster::new(nodes(1));
    fs::create_dir(cluster.data(1)).unwrap();
    symlink(cluster.dir(), cluster.data(1).join("seg")).unwrap();
    cluster.start_node(1);
    assert!(!cluster.wait_for_exit(1).success());
    assert!(cluster.log(1).contains("it is a symbolic link"));
}

/// Regression: `lost+found` prevented the first start, and only the top directory's file system was
/// checked for durability.
#[test]
fn log_directory_may_be_a_mount_of_its_own() {
    let Some(disk) = SmallDisk::mount(32 << 20).map(Arc::new) else { return };
    run(async {
        let mut cluster = node_on(&disk, "auto");
        let slots = cluster.data(1).join("seg");
        fs::create_dir_all(&slots).unwrap();
        tool::run(Command::new("mount").args(["-t", "tmpfs", "none"]).arg(&slots)).unwrap();
        fs::create_dir(slots.join("lost+found")).unwrap();
        start(&mut cluster).await;
        wait_for_log(&cluster, "its subdirectory seg: it is on an in-memory file system");
    });
}
