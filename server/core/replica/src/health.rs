//! Exchanges conditions and broken links with the peers, so that every node can report on the whole
//! cluster, and the leader knows whether the others could do without it.
//!
//! A peer's report holds until the next one, and only for the link that carried it. A new link
//! starts with the empty report, so a healthy cluster sends no messages.

use std::collections::BTreeMap;

use engine::disk::Disk;
use raft::{Lane, Link, NodeId, Raft};
use state::{MetadataKind, State};
use support::cluster_report::ClusterReport;
use support::condition::Conditions;

use crate::context::Context;
use crate::input::Outbox;
use crate::members::roles;
use crate::peer_message::{Health, PeerMessage};
use crate::peers::Peers;

/// Sends this node's [`Health`] whenever it changes.
#[derive(Debug, Default)]
pub(crate) struct HealthReporter {
    sent: BTreeMap<NodeId, (Link, Health)>,
}

impl HealthReporter {
    pub(crate) fn tick(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        conditions: Conditions,
    ) {
        let own = own_health(cx.raft, cx.peers, conditions.local());
        self.sent.retain(|peer, (link, _)| cx.peers.link(*peer) == Some(*link));
        if self.sent.is_empty() && own == Health::default() {
            return;
        }
        for (peer, link) in cx.peers.links() {
            let sent = self.sent.remove(&peer).map_or_default(|(_, health)| health);
            if sent != own {
                cx.out.send(peer, link, Lane::Urgent, PeerMessage::Health(own.clone()));
            }
            if own != Health::default() {
                self.sent.insert(peer, (link, own.clone()));
            }
        }
    }
}

/// Returns the report of the cluster, as this node knows it.
pub(crate) fn cluster_report(
    (raft, peers): (&Raft, &Peers),
    state: &State,
    conditions: Conditions,
) -> ClusterReport {
    let quorums = raft.membership().voters.quorums;
    let reserved = state.metadata().of_kind(MetadataKind::Reservation).map(|(id, _)| (id, None));
    let joined = roles(raft.membership()).into_iter().map(|(NodeId(id), role)| (id, Some(role)));
    let mut report = ClusterReport {
        // A node that has joined keeps its reservation for a moment.
        members: reserved.chain(joined).collect(),
        quorum: quorums.election.max(quorums.commit).into(),
        has_leader: raft.leader().is_some() && raft.hears_a_leader(),
        ..ClusterReport::default()
    };
    let others = raft.peers().filter_map(|peer| {
        peers.link(peer.id)?;
        Some((peer.id, peers.health(peer.id).map_or_default(|(it, _)| it.clone())))
    });
    for (NodeId(id), health) in others.chain([(raft.id(), own_health(raft, peers, conditions))]) {
        report.conditions.insert(id, health.conditions);
        report.unreachable.extend(health.unreachable.iter().map(|peer| (id, peer.0)));
    }
    // A member counts as running unless both this node and the leader report it as unreachable.
    // The reports of other peers do not count, because their membership may be out of date.
    let leader = raft.leader().map(|id| id.0).filter(|id| report.conditions.contains_key(id));
    let witnesses = || leader.into_iter().chain([raft.id().0]);
    let is_running = |id: &u64| witnesses().any(|it| !report.unreachable.contains(&(it, *id)));
    let members = raft.peers().map(|peer| peer.id.0).chain([raft.id().0]);
    report.running = members.filter(is_running).collect();
    report
}

fn own_health(raft: &Raft, peers: &Peers, conditions: Conditions) -> Health {
    let unreachable = raft.peers().map(|peer| peer.id).filter(|id| peers.link(*id).is_none());
    Health { conditions, unreachable: unreachable.collect() }
}

#[cfg(test)]
mod tests {
    use raft::Micros;

    use super::*;
    use crate::simulated::member;
    use crate::testing::{Fixture, LINK};

    fn sent(node: &mut Fixture, reporter: &mut HealthReporter, bits: u64) -> Vec<(u64, Health)> {
        reporter.tick(&mut node.cx(), Conditions(bits));
        let health = |(NodeId(to), message)| {
            let PeerMessage::Health(health) = message else { panic!("{message:?}") };
            (to, health)
        };
        node.out.messages.drain(..).map(health).collect()
    }

    #[test]
    fn health_is_sent_after_a_change_and_on_a_new_link() {
        let (node, reporter) = (&mut Fixture::follower(), &mut HealthReporter::default());
        assert_eq!(sent(node, reporter, 0), []);
        node.peers.lost(NodeId(3), LINK);
        let cut = Health { conditions: Conditions(2), unreachable: vec![NodeId(3)] };
        assert_eq!(sent(node, reporter, 2), [(2, cut.clone())]);
        assert_eq!(sent(node, reporter, 2), []);
        node.peers.up(member(2), None, Link(7), String::new());
        assert_eq!(sent(node, reporter, 2), [(2, cut)]);
        node.peers.up(member(3), None, Link(8), String::new());
        assert_eq!(sent(node, reporter, 2).len(), 2);
        assert_eq!(sent(node, reporter, 0), [(2, Health::default()), (3, Health::default())]);
    }

    #[test]
    fn member_is_running_if_this_node_or_the_leader_has_a_link_to_it() {
        let mut node = Fixture::follower();
        let is_running = |node: &Fixture| {
            let report =
                cluster_report((&node.raft, &node.peers), &node.state.read(), Conditions(0));
            report.running.contains(&3)
        };
        node.peers.lost(NodeId(3), LINK);
        assert!(is_running(&node));
        let health = Health { conditions: Conditions(0), unreachable: vec![NodeId(3)] };
        node.peers.set_health(NodeId(2), LINK, health, Micros(5));
        assert!(!is_running(&node));
    }

    #[test]
    fn report_of_a_peer_ends_with_its_link() {
        let mut node = Fixture::follower();
        let health = Health { conditions: Conditions(2), unreachable: vec![NodeId(3)] };
        node.peers.set_health(NodeId(2), LINK, health, Micros(5));
        let report = |node: &Fixture| {
            cluster_report((&node.raft, &node.peers), &node.state.read(), Conditions(0))
        };
        assert_eq!(node.peers.broken_since(NodeId(3), NodeId(2)), Some(Micros(5)));
        assert!(report(&node).is_broken(3, 2) && report(&node).conditions[&2] == Conditions(2));
        node.peers.up(member(2), None, Link(7), String::new());
        assert_eq!(node.peers.broken_since(NodeId(3), NodeId(2)), None);
        assert!(!report(&node).is_broken(3, 2) && report(&node).conditions[&2] == Conditions(0));
    }
}
