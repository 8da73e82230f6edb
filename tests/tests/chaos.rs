//! Short runs of `holdfast-chaos`: power cuts on a real file system, and mixed faults.

use std::process::Command;

use kit::disk::FileSystem;
use kit::{Capability, require};

/// Checks that `holdfast-chaos` exits with `code` and prints `expected`.
fn expect(arguments: &str, code: i32, expected: &str) {
    // The disks, the nodes and the load together keep a core busy.
    let _permit = kit::limit::core();
    let _deadline = kit::wait::Deadline::start();
    let mut chaos = Command::new(env!("CARGO_BIN_EXE_holdfast-chaos"));
    let output = chaos.args(arguments.split(' ')).output().expect("holdfast-chaos can be started");
    let stdout = String::from_utf8_lossy(&output.stdout);
    eprintln!("{stdout}{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(output.status.code(), Some(code));
    assert!(stdout.contains(expected));
}

fn can_cut_power() -> bool {
    require(Capability::Namespaces) && FileSystem::Ext4.needs().into_iter().all(require)
}

#[test]
fn power_cuts_lose_no_acknowledged_write_with_io_uring() {
    if can_cut_power() && require(Capability::IoUring) {
        expect("power --seed 1 --cuts 6 --io uring", 0, "no data lost");
    }
}

#[test]
fn power_cuts_lose_no_acknowledged_write_with_system_calls() {
    if can_cut_power() {
        expect("power --seed 2 --cuts 6 --io syscall", 0, "no data lost");
    }
}

#[test]
fn encrypted_writes_survive_power_cuts_without_the_leaders_disk() {
    if can_cut_power() && require(Capability::IoUring) {
        expect("power --seed 3 --cuts 3 --nodes 3", 0, "storage    encrypted");
    }
}

#[test]
fn power_cuts_while_log_files_are_returned_lose_no_acknowledged_write() {
    if can_cut_power() {
        expect("power --return-files --seed 5 --cuts 3 --io syscall", 0, "no data lost");
    }
}

#[test]
fn power_cuts_lose_no_synced_entry_of_a_wal() {
    if can_cut_power() {
        expect("power --wal --seed 3 --cuts 12 --io syscall", 0, "no data lost");
        expect("power --wal --seed 4 --cuts 1 --io syscall --ignore-flushes", 1, "data is lost");
    }
}

/// The control: the tests above would notice a write that was not flushed.
#[test]
fn disk_that_ignores_flushes_loses_acknowledged_writes() {
    if can_cut_power() {
        let arguments = "power --seed 4 --cuts 1 --io syscall --ignore-flushes";
        expect(arguments, 1, "acknowledged writes are lost");
    }
}

#[test]
#[ignore = "long: scripts/soak runs it"]
fn cluster_stays_linearizable_under_process_disk_clock_and_network_faults() {
    if require(Capability::Namespaces) {
        expect("--seed 1 --seconds 10", 0, "no data lost");
    }
}
