//! A follower that has no room for a snapshot beside its old data.

use std::io::ErrorKind;
use std::path::Path;

use bytes::Bytes;
use engine::OpenError;
use engine::disk::simulated::OpKind;
use protocol::Operation;
use raft::{Discarded, NodeId, RecoveryId};
use replica::membership::LocalMembership;
use replica::peer_message::PeerMessage;
use replica::simulated::{Recorder, charter};
use replica::{Input, ReplicaError, finish_discard};
use state::{Command, RELEASE_0_2_LEVEL, State, encode_operations};

use crate::capacity::random_key;
use crate::cluster::Cluster;
use crate::space::{check_count, delete, fill, fill_equal_disks, put};

const KEYS: u64 = 300;

/// Fills half of each disk, and isolates a follower while the first `changed` keys are overwritten
/// until it needs a snapshot. Returns the cluster, the leader and the follower.
fn with_half_full_follower(changed: u64) -> (Cluster, u64, u64) {
    leave_half_full(Cluster::led_with_short_logs(), changed)
}

fn leave_half_full((mut cluster, leader): (Cluster, u64), changed: u64) -> (Cluster, u64, u64) {
    let follower = leader % 3 + 1;
    cluster.disk(follower).set_capacity(Some(24 << 20));
    (0..KEYS).for_each(|number| assert!(put(&mut cluster, leader, number)));
    check_count(&mut cluster, usize::try_from(KEYS).expect("the number is small"));
    cluster.isolate(follower);
    let needed = cluster.node(follower).raft().last_index();
    for written in 0.. {
        if written >= changed && cluster.node(leader).raft().log_start().index > needed {
            break;
        }
        assert!(put(&mut cluster, leader, written % changed));
    }
    // The checkpoint that is sent must cover the changes.
    (0..60).for_each(|_| assert!(put(&mut cluster, leader, 0)));
    (cluster, leader, follower)
}

fn await_revision(cluster: &mut Cluster, leader: u64, follower: u64) {
    let revision = cluster.read(leader, State::revision);
    cluster.await_state(follower, |state| state.revision() == revision);
}

fn record(cluster: &mut Cluster, node: u64) -> LocalMembership {
    let stored = &cluster.node(node).engine().meta().application;
    LocalMembership::decode(stored).expect("the record is valid")
}

fn assert_values_are_readable(cluster: &mut Cluster, node: u64) {
    let wanted = cluster.read(node, |state| {
        state.scan(b"", None).filter_map(|(key, item)| item.value_request(&key.bytes())).collect()
    });
    let values = cluster.fetch(node, wanted);
    let first_bytes = values.iter().map(|value| value.as_ref().map(|value: &Bytes| value[0]));
    assert!(first_bytes.eq((0..KEYS).map(|number| Some(number.to_le_bytes()[0]))));
}

/// Regression: the follower received a second copy of every value, ran out of space, and started
/// over forever. With another node down, the cluster accepted no writes.
#[test]
fn half_full_follower_reuses_its_unchanged_values() {
    let (mut cluster, leader, follower) = with_half_full_follower(1);
    cluster.isolate(follower % 3 + 1);
    cluster.reconnect(follower);
    await_revision(&mut cluster, leader, follower);
    let sent = cluster.node(leader).outbox().chunk_bytes;
    assert!((40_000..100_000).contains(&sent), "{sent} bytes");

    // The old log files keep the reused values through a power failure and further checkpoints.
    cluster.disk(follower).set_capacity(None);
    cluster.restart(follower);
    cluster.reconnect_all();
    let leader = cluster.leader();
    (0..150).for_each(|_| assert!(put(&mut cluster, leader, 0)));
    await_revision(&mut cluster, leader, follower);
    cluster.restart(follower);
    cluster.isolate(follower);
    assert_values_are_readable(&mut cluster, follower);
}

/// Release 0.1.6 must be able to open the directory, and would vote with the empty log.
#[test]
fn follower_that_may_be_rolled_back_gives_up_its_vote_with_its_data() {
    let cluster = Cluster::led_with(|settings| {
        settings.checkpoint_interval_bytes = 1 << 20;
        settings.tuning.level_max = RELEASE_0_2_LEVEL - 1;
    });
    let (mut cluster, leader, follower) = leave_half_full(cluster, KEYS);
    cluster.reconnect(follower);
    cluster.run_until(|cluster| cluster.node(follower).is_stopped().then_some(()));
    assert!(matches!(cluster.node(follower).ended(), Err(ReplicaError::Discarding)));
    let stored = record(&mut cluster, follower);
    assert!(stored.doubt.is_some() && stored.is_discarding && stored.discarded.is_none());
    assert_eq!(cluster.read(follower, State::keys) as u64, KEYS);

    cluster.restart(follower);
    let raft = cluster.node(follower).raft();
    assert!(raft.recovery_id().is_some() && raft.last_index().0 == 0);
    await_revision(&mut cluster, leader, follower);
    cluster
        .run_until(|cluster| cluster.node(follower).raft().recovery_id().is_none().then_some(()));
    cluster.restart(follower);
    cluster.isolate(follower);
    assert_values_are_readable(&mut cluster, follower);
}

/// Returns a cluster whose follower has decided to discard its data and has lost power, that
/// follower, and what it has promised.
fn with_discarding_follower() -> (Cluster, u64, Discarded) {
    let (mut cluster, _, follower) = with_half_full_follower(KEYS);
    cluster.reconnect(follower);
    cluster.run_until(|cluster| cluster.node(follower).ended().err());
    assert!(!cluster.node(follower).takes_part());
    let promised = cluster.node(follower).raft().discard();
    assert!(promised.last.index.0 >= KEYS);
    cluster.crash(follower);
    (cluster, follower, promised)
}

/// Regression: the follower gave up its vote with its data, and could not get it back without the
/// third node. Two healthy voters then served nothing.
#[test]
fn cluster_serves_if_the_third_node_fails_during_a_discard() {
    for leader_restarts in [false, true] {
        let (mut cluster, follower, _) = with_discarding_follower();
        let leader = cluster.leader();
        cluster.crash(6 - leader - follower);
        cluster.start(follower, Recorder::default());
        cluster.reconnect(follower);
        if leader_restarts {
            cluster.restart(leader);
        }
        await_revision(&mut cluster, leader, follower);
        assert_eq!(cluster.leader(), leader);
        assert!(put(&mut cluster, leader, 0));
        cluster.run_until(|cluster| record(cluster, follower).discarded.is_none().then_some(()));
        cluster.restart(follower);
        cluster.isolate(follower);
        assert_values_are_readable(&mut cluster, follower);
    }
}

/// Regression: the leader counted the third node until its timeout.
#[test]
fn discard_is_permitted_only_if_the_third_node_answers_after_the_request() {
    let (mut cluster, leader, follower) = with_half_full_follower(KEYS);
    cluster.reconnect(follower);
    let is_request =
        |input: &Input| matches!(input, Input::Peer { message: PeerMessage::DiscardRequest, .. });
    cluster.run_until(|cluster| cluster.inputs(leader).iter().any(is_request).then_some(()));
    cluster.isolate(6 - leader - follower);
    cluster.advance(2_000);
    assert!(cluster.node(follower).ended().is_ok());
}

#[test]
fn follower_sends_no_raft_message_after_it_has_recorded_the_discard() {
    let (mut cluster, leader, follower) = with_half_full_follower(KEYS);
    cluster.reconnect(follower);
    let is_permit = |message: &PeerMessage| matches!(message, PeerMessage::DiscardPermit { .. });
    let permit = cluster.run_until(|cluster| cluster.hold_back(follower, is_permit).pop());
    let has_raft_message = |inputs: &[Input], sender| {
        inputs.iter().any(|input| {
            matches!(input, Input::Peer { from, message: PeerMessage::Raft(_), .. } if *from == NodeId(sender))
        })
    };
    cluster.run_until(|cluster| has_raft_message(cluster.inputs(follower), leader).then_some(()));
    cluster.inputs(follower).insert(0, permit);
    cluster.advance(1);
    assert!(record(&mut cluster, follower).is_discarding);
    assert!(!has_raft_message(cluster.inputs(leader), follower));
}

/// Its last entry does not cover what it has acknowledged, so it must not vote by that entry.
#[test]
fn recovering_follower_stays_in_recovery_through_a_discard() {
    let (mut cluster, _, follower) = with_half_full_follower(KEYS);
    let recovering = LocalMembership { doubt: Some(RecoveryId(7)), ..charter(3) };
    cluster.crash(follower);
    let mut engine = cluster.settings.open(follower, cluster.disk(follower)).0.engine;
    engine.set_application_meta(recovering.encode()).expect("no fault is injected");
    cluster.disk(follower).crash_drop_all();
    cluster.start(follower, Recorder::default());
    cluster.reconnect(follower);
    cluster.run_until(|cluster| cluster.node(follower).is_stopped().then_some(()));
    let stored = record(&mut cluster, follower);
    assert!(stored.is_discarding && stored.doubt.is_some() && stored.discarded.is_none());
}

fn assert_starts_empty(cluster: &mut Cluster, node: u64, promised: Discarded) {
    cluster.start(node, Recorder::default());
    let raft = cluster.node(node).raft();
    assert_eq!((raft.discard(), raft.recovery_id(), raft.last_index().0), (promised, None, 0));
    cluster.crash(node);
}

#[test]
fn power_failure_at_any_step_of_a_discard_leaves_an_empty_node_that_keeps_its_promises() {
    let (mut cluster, follower, promised) = with_discarding_follower();
    let disk = cluster.disk(follower).clone();
    let (image, mut crashes) = (disk.snapshot(), 0);
    for kind in [OpKind::Remove, OpKind::Write, OpKind::Sync, OpKind::Rename, OpKind::SyncDir] {
        for skip in 0.. {
            disk.restore(&image);
            disk.fail_after(kind, skip, ErrorKind::Other);
            let open = || Ok::<_, OpenError>(disk.handle());
            let is_finished = finish_discard(open, Path::new("simulated"), 77).is_ok();
            disk.clear_pending_faults();
            disk.reseed(skip);
            disk.crash();
            assert_starts_empty(&mut cluster, follower, promised);
            if is_finished {
                break;
            }
            crashes += 1;
        }
    }
    assert!(crashes > 20, "{crashes} crashes");
}

/// Regression: the discard wrote `META` before it deleted anything, so a full disk prevented every
/// start. So did a file system that refused the first removal.
#[test]
fn discard_needs_no_free_space() {
    let (mut cluster, follower, promised) = with_discarding_follower();
    cluster.disk(follower).fail_next(OpKind::Remove, ErrorKind::StorageFull);
    cluster.disk(follower).set_capacity(Some(cluster.disk(follower).used_bytes()));
    assert_starts_empty(&mut cluster, follower, promised);
}

/// Regression: the full members had dropped their runs, so the leader never let the follower
/// discard the last copy.
#[test]
fn follower_installs_the_largest_state_that_equal_disks_accept() {
    let (mut cluster, _) = Cluster::led_with_short_logs();
    (1..=3).for_each(|id| cluster.disk(id).set_capacity(Some(24 << 20)));
    let (old, leader) = fill_equal_disks(&mut cluster, 0);
    check_count(&mut cluster, usize::try_from(old).expect("the number is small"));
    let follower = leader % 3 + 1;
    // With an open link, the leader would pin a checkpoint and its history for the follower.
    cluster.isolate(follower);
    cluster.close_links(follower);
    delete(&mut cluster, leader, (0..old).collect());
    cluster.advance(5_000);
    let new = fill(&mut cluster, leader, 10_000);
    assert!(new > old * 3 / 4, "{new} keys fit after {old}");
    cluster.reconnect(follower);
    cluster.run_until(|cluster| cluster.node(follower).is_stopped().then_some(()));
    cluster.restart(follower);
    await_revision(&mut cluster, leader, follower);
}

#[test]
fn follower_keeps_its_data_while_the_others_are_no_quorum() {
    let (mut cluster, _, follower) = with_half_full_follower(KEYS);
    cluster.isolate(follower % 3 + 1);
    cluster.reconnect(follower);
    cluster
        .run_until(|cluster| (cluster.node(follower).outbox().installs_begun() > 3).then_some(()));
    assert!(cluster.node(follower).ended().is_ok());
}

/// Regression: the follower compared the snapshot only with the space that it occupied, and so
/// ignored every permit.
#[test]
fn follower_counts_the_free_space_beside_its_data() {
    let (mut cluster, leader) = Cluster::led_with_short_logs();
    let follower = leader % 3 + 1;
    (0..150).for_each(|number| assert!(put(&mut cluster, leader, number)));
    check_count(&mut cluster, 150);
    cluster.isolate(follower);
    cluster.close_links(follower);
    let used_bytes = cluster.disk(follower).used_bytes();
    cluster.disk(follower).set_capacity(Some(used_bytes * 7 / 4));
    delete(&mut cluster, leader, (0..150).collect());
    // A snapshot of keys is one file, so a failed attempt leaves the follower no larger.
    let mut numbers = 0..;
    while cluster.read(leader, State::current_bytes) < used_bytes {
        let put = |number| Operation::put(random_key(number), "");
        let puts: Vec<_> = numbers.by_ref().take(500).map(put).collect();
        cluster.execute(leader, &Command::Transaction { operations: encode_operations(&puts) });
    }
    let keys_end = cluster.node(leader).raft().last_index();
    while cluster.node(leader).raft().log_start().index < keys_end {
        assert!(put(&mut cluster, leader, 0));
    }
    cluster.reconnect(follower);
    cluster.run_until(|cluster| cluster.node(follower).is_stopped().then_some(()));
    cluster.restart(follower);
    await_revision(&mut cluster, leader, follower);
}
