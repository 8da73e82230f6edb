//! Tests that revisions and fencing tokens rise over any sequence of recoveries.

use crate::support::{Node, holdfast, run};

mod chains;
pub(crate) mod command;

/// The offsets of the revision, the time and the checksum in a backup's header.
const REVISION_AT: usize = 28;
const TIME_AT: usize = 44;
const CHECKSUM_AT: usize = 52;

/// Returns a new revision and a new fencing token.
fn counters(node: &Node) -> [u64; 2] {
    let token = node.fencing_token();
    [node.put("next", ""), token]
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
    let backup = node.save();
    let (future, ahead) =
        (with_field(backup.clone(), TIME_AT, 1 << 50), with_field(backup, REVISION_AT, 1 << 55));
    node.restore(&future, &[]).expect(1, &["clock is", "earlier", "--counter-floor"]);
    node.restore(&ahead, &[]).expect(1, &["could repeat", "--skip-clock-check"]);
    node.run(&["import", "status"]).expect(0, &[]);
    node.restore(&future, &["--skip-clock-check"]).expect(0, &[]);

    let floor = 1_u64 << 56;
    node.restore(&ahead, &["--counter-floor", &floor.to_string()]).expect(0, &[]);
    assert!(counters(&node).iter().all(|number| *number > floor));
    node.stop();
    let mut force = holdfast(&["member", "force-new-cluster", "--yes"]);
    run(force.arg(node.directory())).expect(1, &["could repeat", "--counter-floor"]);
    // The refusal has left the node intact.
    node.start_again();
    node.stop();
    run(force.args(["--counter-floor", &(2 * floor).to_string()])).expect(0, &[]);
    node.start_again();
    assert!(counters(&node).iter().all(|number| *number > 2 * floor));
}
