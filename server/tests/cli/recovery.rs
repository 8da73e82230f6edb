//! Tests that revisions and fencing tokens rise over any sequence of recoveries.

use rustix::process::Signal;

use crate::follow::put;
use crate::support::{Node, Run, holdfast, run, run_with_input};

mod chains;
mod command;

/// The offsets of the revision, the time and the checksum in a backup's header.
const REVISION_AT: usize = 28;
const TIME_AT: usize = 44;
const CHECKSUM_AT: usize = 52;

/// Returns a new revision and a new fencing token.
fn counters(node: &Node) -> [u64; 2] {
    let token = node.run(&["lock", "job", "--", "sh", "-c", "echo $HOLDFAST_FENCE"]).expect(0, &[]);
    [put(node, "next", ""), token.text().trim().parse().unwrap()]
}

fn save(node: &Node) -> Vec<u8> {
    node.run(&["backup", "save", "-"]).expect(0, &[]).stdout
}

fn restore(node: &Node, backup: &[u8], flags: &[&str]) -> Run {
    run_with_input(node.client(&["backup", "restore", "-"]).args(flags), backup)
}

fn force_new_cluster(node: &mut Node, flags: &[&str]) {
    node.process.signal(Signal::TERM);
    node.process.wait();
    let mut command = holdfast(&["member", "force-new-cluster", "--yes"]);
    run(command.args(flags).arg(node.directory())).expect(0, &[]);
    node.start_again();
}

fn with_field(mut backup: Vec<u8>, at: usize, value: u64) -> Vec<u8> {
    backup[at..][..8].copy_from_slice(&value.to_le_bytes());
    let checksum = engine::crc(&backup[..CHECKSUM_AT]);
    backup[CHECKSUM_AT..][..4].copy_from_slice(&checksum.to_le_bytes());
    backup
}

#[test]
fn clock_that_is_earlier_than_the_backup_needs_a_floor_or_the_override() {
    let mut node = Node::start();
    let backup = save(&node);
    let (future, ahead) =
        (with_field(backup.clone(), TIME_AT, 1 << 50), with_field(backup, REVISION_AT, 1 << 55));
    restore(&node, &future, &[]).expect(1, &["clock is", "earlier", "--counter-floor"]);
    restore(&node, &ahead, &[]).expect(1, &["could repeat", "--skip-clock-check"]);
    node.run(&["import", "status"]).expect(0, &[]);
    restore(&node, &future, &["--skip-clock-check"]).expect(0, &[]);

    let floor = 1_u64 << 56;
    restore(&node, &ahead, &["--counter-floor", &floor.to_string()]).expect(0, &[]);
    assert!(counters(&node).iter().all(|number| *number > floor));
    node.process.signal(Signal::TERM);
    node.process.wait();
    run(holdfast(&["member", "force-new-cluster", "--yes"]).arg(node.directory()))
        .expect(1, &["could repeat", "--counter-floor"]);
    node.start_again();
    force_new_cluster(&mut node, &["--counter-floor", &(2 * floor).to_string()]);
    assert!(counters(&node).iter().all(|number| *number > 2 * floor));
}
