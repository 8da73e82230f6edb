//! The leader rejects a command while some member's release may be too old to apply it.

use bytes::{Bytes, BytesMut};
use protocol::{ErrorCode, IfNotLeader};
use raft::RoleKind;
use replica::simulated::Recorder;
use replica::{Answer, Input, Proposal, SpaceNeed};
use state::{
    Command, FIRST_LEVEL, HISTORY_LEVEL, LEVEL_MIN, Origin, Outcome, SUPPORTED_LEVEL, State,
    encode_command,
};

use crate::cluster::Cluster;

/// Proposes a command that is invalid below `HISTORY_LEVEL`, and that claims to need `level`.
/// Returns the reply.
fn propose(cluster: &mut Cluster, node: u64, level: u16) -> Answer {
    let mut command = BytesMut::new();
    let place = Command::KeepPlace { reader: Bytes::from_static(b"reader"), revision: 1 };
    encode_command(Origin::NONE, &place, &mut command);
    let (reply_to, command) = (cluster.reply_to(), command.freeze());
    let (room, wait) = (SpaceNeed::Needs, None);
    cluster.push(
        node,
        Input::Propose(Proposal {
            reply_to,
            if_not_leader: IfNotLeader::Relay,
            command,
            room,
            wait,
            level,
            party: 0,
        }),
    );
    cluster.answer(node, reply_to.request)
}

/// Runs until a node has won an election, and returns it before it has committed anything.
fn elected(cluster: &mut Cluster) -> u64 {
    cluster.run_until(|cluster| {
        let leader = cluster.nodes().find(|node| node.raft().role() == RoleKind::Leader);
        leader.map(|node| node.raft().id().0)
    })
}

/// Regression: after a cluster-wide power failure, a new leader returned `UpgradePending` while it
/// was still replaying its log. `holdfast tail --as` and transactions treat that error as
/// permanent.
#[test]
fn replaying_leader_does_not_report_a_pending_upgrade() {
    let (mut cluster, leader) = Cluster::led();
    cluster.run_until(|cluster| cluster.node(leader).state().read().retained());
    cluster.put(leader);
    (1..=3).for_each(|id| cluster.restart(id));
    let leader = elected(&mut cluster);
    let level = cluster.node(leader).state().read().level();
    assert!(level < HISTORY_LEVEL, "the leader had applied its log before it was asked");
    let answer = propose(&mut cluster, leader, HISTORY_LEVEL);
    assert!(matches!(answer, Answer::Outcome(Outcome::PlaceKept)), "{answer:?}");
}

#[test]
fn first_command_of_a_new_cluster_waits_for_the_raise() {
    let mut cluster = Cluster::stopped(1..=3);
    cluster.start_all();
    let leader = elected(&mut cluster);
    let answer = propose(&mut cluster, leader, FIRST_LEVEL);
    assert!(matches!(answer, Answer::Outcome(Outcome::PlaceKept)), "{answer:?}");
}

/// A leader of the previous release would reject the command as malformed, and close the link.
#[test]
fn follower_forwards_only_the_commands_that_its_leader_supports() {
    let (mut cluster, leader) = Cluster::led_with(|settings| settings.tuning.level_max = LEVEL_MIN);
    let follower = leader % 3 + 1;
    cluster.settings.tuning.level_max = SUPPORTED_LEVEL;
    cluster.restart(follower);
    cluster.assert_converges();
    let old = propose(&mut cluster, follower, LEVEL_MIN);
    assert!(matches!(old, Answer::Outcome(Outcome::PlaceKept)), "{old:?}");
    let new = propose(&mut cluster, follower, SUPPORTED_LEVEL);
    assert!(matches!(&new, Answer::Error(error) if error.code == ErrorCode::NotLeader), "{new:?}");
}

/// Release 0.1.5 passes the hello. With its vote, a leader would raise the level to one that its
/// quorum cannot apply.
#[test]
fn peer_below_the_minimum_level_is_no_part_of_a_quorum() {
    let mut cluster = Cluster::stopped(1..=3);
    cluster.start(1, Recorder::default());
    cluster.settings.tuning.level_max = LEVEL_MIN - 1;
    cluster.start(2, Recorder::default());
    for links in 1..=2 {
        cluster.reconnect_all();
        for _ in 0..5_000 {
            cluster.step();
            assert!(cluster.nodes().all(|node| node.raft().leader().is_none()));
        }
        assert_eq!(cluster.node(1).outbox().closed.len(), links);
    }
    assert_eq!(cluster.read(1, State::level), FIRST_LEVEL);
}
