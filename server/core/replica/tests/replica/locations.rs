//! The check of locations, which follows every turn of a simulated node, finds a wrong location.

use engine::Location;
use state::{Command, Origin};

use crate::cluster::Cluster;
use crate::space::put;

/// Points a key on the leader to the location that `wrong` returns, and writes until the leader
/// has a checkpoint. `wrong` gets the value's location and a free slot.
fn misplace(wrong: fn(Location, u32) -> Location) {
    let (mut cluster, leader) = Cluster::led_with_interval(256 << 10);
    cluster.await_state(leader, |state| state.level() >= state::FEED_LEVEL);
    let command = Command::Put { key: "key".into(), value: vec![7; 100].into() };
    cluster.propose(leader, Origin::NONE, &command);
    let value =
        cluster.run_until(|it| it.read(leader, |state| state.get(b"key")?.value_request(b"key")));
    let node = cluster.node(leader);
    let free = (0..).zip(node.engine().segment_salts()).find(|(_, salt)| salt.is_none());
    let to = wrong(value.location, free.expect("a slot is free").0);
    node.state().write().relocate(b"key", value.location, to, value.checksum);
    node.tuning_mut().run_changes = 1;
    (0..40).for_each(|_| assert!(put(&mut cluster, leader, 0)));
}

#[test]
#[should_panic(expected = "a value of the state is in the free log file")]
fn value_in_a_free_log_file_is_found() {
    misplace(|location, free| Location::new(free, location.offset()));
}

#[test]
#[should_panic(expected = "was its log file reused?")]
fn run_that_points_to_other_data_is_found() {
    misplace(|location, _| location.plus(16));
}
