//! Surveys: a leader's evidence that its peers, and the links between them, work now.
//!
//! A link that drops its traffic silently looks healthy until its timeout. A check that permits a
//! change therefore begins a survey, and counts only what has answered since.
//!
//! | subject | evidence |
//! | --- | --- |
//! | a peer | its reply to a heartbeat of the survey's roll call |
//! | a link between two peers | a probe from the leader through both and back, in each direction |
//! | such a link, if a peer runs release 0.1.6 | no report that the link is broken |
//!
//! Peers forward probes without keeping any state, and nothing is sent between surveys.

use engine::disk::Disk;
use raft::{Lane, Micros, NodeId, RollCall};
use state::RELEASE_0_2_LEVEL;
use support::cluster_report::ClusterReport;

use crate::context::Context;
use crate::input::Outbox;
use crate::peer_message::{LinkProbe, PeerMessage};
use crate::timing::PEER_RESPONSE;

/// One survey. Its answers are stored in the Raft core and in the peer table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Survey {
    pub(crate) call: RollCall,
    begun: Micros,
}

impl Survey {
    /// Asks every member to answer, and to test its links. Requires: this node is the leader.
    pub(crate) fn begin(cx: &mut Context<'_, impl Disk, impl Outbox>) -> Survey {
        let call = cx.raft.roll_call().expect("only a leader begins a survey");
        let (leader, RollCall { term, round, .. }) = (cx.raft.id(), call);
        for via in cx.raft.membership().members() {
            send(cx, via, LinkProbe { leader, term, round, via });
        }
        Survey { call, begun: cx.now }
    }

    /// Whether the missing answers are overdue.
    pub(crate) fn is_over(self, cx: &Context<'_, impl Disk, impl Outbox>) -> bool {
        cx.is_overdue(self.begun, PEER_RESPONSE)
    }

    /// Whether waiting longer reveals nothing: the survey is over, or every member and every link
    /// has answered or is known to have failed.
    pub(crate) fn is_settled(self, cx: &Context<'_, impl Disk, impl Outbox>) -> bool {
        let mut peers = cx.raft.membership().members();
        peers.retain(|id| cx.peers.link(*id).is_some());
        let is_known = |one, other| {
            self.has_crossed(cx, one, other) || cx.peers.broken_since(one, other).is_some()
        };
        self.is_over(cx)
            || peers.iter().all(|one| {
                self.has_answered(cx, *one)
                    && peers.iter().all(|other| one >= other || is_known(*one, *other))
            })
    }

    /// Whether the member `id` has answered. The leader always has.
    pub(crate) fn has_answered(self, cx: &Context<'_, impl Disk, impl Outbox>, id: NodeId) -> bool {
        cx.raft.has_answered(id, self.call)
    }

    /// Whether probes have crossed the link between two members that have answered, or that link
    /// needs or allows none.
    pub(crate) fn has_crossed(
        self,
        cx: &Context<'_, impl Disk, impl Outbox>,
        one: NodeId,
        other: NodeId,
    ) -> bool {
        let id = Some((self.call.term, self.call.round));
        // The leader has no link to itself, so its own links need no probe.
        [one, other].into_iter().any(|peer| link_for_probes(cx, peer).is_none())
            || (cx.peers.last_probe(one, other) >= id && cx.peers.last_probe(other, one) >= id)
    }

    /// Removes from `report` the members and the links that have not answered.
    pub(crate) fn correct(
        self,
        cx: &Context<'_, impl Disk, impl Outbox>,
        report: &mut ClusterReport,
    ) {
        let membership = cx.raft.membership();
        let mut up = membership.members();
        up.retain(|id| self.has_answered(cx, *id));
        let pairs = up.iter().flat_map(|one| up.iter().map(move |other| (*one, *other)));
        let silent =
            pairs.filter(|(one, other)| one < other && !self.has_crossed(cx, *one, *other));
        report.unreachable.extend(silent.map(|(one, other)| (one.0, other.0)));
        report.running = up.iter().map(|id| id.0).collect();
        // A recovering member answers, but counts toward no quorum.
        up.retain(|id| !cx.raft.peers().any(|peer| peer.id == *id && peer.is_in_doubt));
        report.has_leader = membership.commits(&up);
    }
}

/// Forwards a probe that has arrived from the peer `from`, or records its return to this node.
pub(crate) fn handle_probe(
    cx: &mut Context<'_, impl Disk, impl Outbox>,
    from: NodeId,
    probe: LinkProbe,
) {
    let (own, LinkProbe { leader, term, round, via }) = (cx.raft.id(), probe);
    if own == leader {
        if cx.raft.membership().contains(via) && term == cx.raft.term() {
            cx.peers.set_last_probe(via, from, (term, round));
        }
    } else if (from, via) == (leader, own) {
        for peer in cx.peers.linked().into_iter().filter(|peer| *peer != leader) {
            send(cx, peer, probe);
        }
    } else if from == via {
        send(cx, leader, probe);
    }
}

fn send(cx: &mut Context<'_, impl Disk, impl Outbox>, to: NodeId, probe: LinkProbe) {
    if let Some(link) = link_for_probes(cx, to) {
        cx.out.send(to, link, Lane::Urgent, PeerMessage::LinkProbe(probe));
    }
}

/// Returns the link to `peer`, if both of its ends know probes.
fn link_for_probes(cx: &Context<'_, impl Disk, impl Outbox>, peer: NodeId) -> Option<raft::Link> {
    let link = cx.peers.link_supporting(peer, RELEASE_0_2_LEVEL);
    link.filter(|_| cx.tuning.level_max >= RELEASE_0_2_LEVEL)
}
