//! The replies to a peer that fetches the feed. The tests send the requests in place of the peer.

use std::ops::Range;

use replica::peer_message::PeerMessage;
use state::Run;

use super::{compact_window, discard_runs, put_small, with_small_feed};
use crate::cluster::Cluster;

/// The ID of the tests' requests. The nodes number their own from 1.
const ID: u64 = 0;

/// Lets `node` begin to serve a request for the changes between two positions.
fn request(cluster: &mut Cluster, node: u64, after: u64, until: u64) {
    cluster.intercept(|message| matches!(message, PeerMessage::FeedRun { .. }));
    let pull = PeerMessage::FeedPull { id: ID, after: after.into(), until: until.into() };
    cluster.deliver(node % 3 + 1, node, pull);
    cluster.step();
}

/// Returns the position before which the sender lacks the requested changes, and those of its run.
fn reply(cluster: &mut Cluster) -> (u64, Option<Range<u64>>) {
    cluster.run_until(|cluster| {
        let (_, PeerMessage::FeedRun { id: ID, held_from, bytes }) = cluster.intercepted.pop()?
        else {
            return None;
        };
        let run = (!bytes.is_empty()).then(|| Run::decode(bytes).expect("the run is valid"));
        Some((held_from.revision, run.map(|run| run.start().revision..run.end().revision)))
    })
}

/// The leader would otherwise count the changes in the reply as missing, and compact them.
#[test]
fn gap_within_a_reply_ends_it_and_is_reported_only_to_the_next_request() {
    let (mut cluster, leader) = with_small_feed();
    let _jobs = cluster.node(leader).take_jobs();
    put_small(&mut cluster, leader, 20);
    compact_window(&mut cluster, leader);
    cluster.node(leader).state().write().drop_backlog();
    request(&mut cluster, leader, 93, 121);
    assert_eq!(reply(&mut cluster), (93, Some(93..101)));
    request(&mut cluster, leader, 101, 121);
    assert_eq!(reply(&mut cluster), (121, None));
}

#[test]
fn sender_reads_only_the_requested_changes_and_at_most_sixteen_runs() {
    let (mut cluster, leader) = with_small_feed();
    let values_read = |it: &mut Cluster| it.node(leader).engine().status().values_read;
    for (after, until, end, runs) in [(2, 7, 7, 2), (1, 9, 9, 2), (1, 101, 65, 16)] {
        let before = values_read(&mut cluster);
        cluster.disk(leader).stall(5_000);
        request(&mut cluster, leader, after, until);
        assert_eq!(reply(&mut cluster), (after, Some(after..end)));
        assert_eq!(values_read(&mut cluster) - before, runs + end - after);
    }
}

#[test]
fn request_replaces_the_one_whose_read_is_in_flight_unless_it_is_empty() {
    let (mut cluster, leader) = with_small_feed();
    request(&mut cluster, leader, 1, 5);
    request(&mut cluster, leader, 41, 49);
    request(&mut cluster, leader, 9, 9);
    assert_eq!(reply(&mut cluster), (41, Some(41..49)));
}

/// The log files of the run's values may be free by then.
#[test]
fn run_that_is_discarded_during_its_read_is_not_sent() {
    let (mut cluster, leader) = with_small_feed();
    request(&mut cluster, leader, 1, 101);
    discard_runs(&mut cluster, leader);
    assert_eq!(reply(&mut cluster), (1, None));
}

#[test]
fn corrupt_state_neither_sends_a_run_nor_reports_a_gap() {
    let (mut cluster, leader) = with_small_feed();
    cluster.node(leader).state().write().quarantine();
    request(&mut cluster, leader, 1, 101);
    assert_eq!(reply(&mut cluster), (1, None));
    discard_runs(&mut cluster, leader);
    request(&mut cluster, leader, 1, 101);
    assert_eq!(reply(&mut cluster), (1, None));
}
