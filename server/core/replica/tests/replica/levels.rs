//! The leader rejects a command while some member's release may be too old to apply it.

use bytes::{Bytes, BytesMut};
use protocol::IfNotLeader;
use raft::RoleKind;
use replica::{Answer, Input, Proposal, SpaceNeed};
use state::{Command, HISTORY_LEVEL, Origin, Outcome, encode_command};

use crate::cluster::Cluster;

/// Proposes a command that the cluster accepts only at `HISTORY_LEVEL`, the feature level (format
/// version) that added MVCC history. Returns the reply.
fn propose(cluster: &mut Cluster, leader: u64) -> Answer {
    let mut command = BytesMut::new();
    let place = Command::KeepPlace { reader: Bytes::from_static(b"reader"), revision: 1 };
    encode_command(Origin::NONE, &place, &mut command);
    let (reply_to, command) = (cluster.reply_to(), command.freeze());
    let (room, wait, level) = (SpaceNeed::Needs, None, HISTORY_LEVEL);
    cluster.push(
        leader,
        Input::Propose(Proposal {
            reply_to,
            if_not_leader: IfNotLeader::Refuse,
            command,
            room,
            wait,
            level,
            party: 0,
        }),
    );
    cluster.answer(leader, reply_to.request)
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
    let leads = |cluster: &mut Cluster, id: u64| cluster.node(id).raft().role() == RoleKind::Leader;
    let leader = cluster.run_until(|cluster| (1..=3).find(|id| leads(cluster, *id)));
    let level = cluster.node(leader).state().read().level();
    assert!(level < HISTORY_LEVEL, "the leader had applied its log before it was asked");
    let answer = propose(&mut cluster, leader);
    assert!(matches!(answer, Answer::Outcome(Outcome::PlaceKept)), "{answer:?}");
}
