//! The node's status and statistics.

use engine::disk::Disk;
use protocol::{DiskStatus, NodeStatus, PeerState, PeerStatus, Role, Stat};
use raft::RoleKind;
use support::latency::latency_stats;

use crate::{Outbox, Replica};

impl<D: Disk, O: Outbox> Replica<D, O> {
    /// Returns the node's status. `connections` is 0; the network layer fills it in.
    pub fn node_status(&self) -> NodeStatus {
        let disk = self.engine.status();
        let state = self.state.read();
        NodeStatus {
            node: self.raft.id().0,
            cluster_id: self.options.cluster_id.0,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            role: role_of(self.raft.role()),
            term: self.raft.term().0,
            leader: self.leader_hint(),
            commit_index: self.raft.commit_index().0,
            applied_index: self.applied.index.0,
            last_index: self.raft.last_index().0,
            durable_index: disk.durable.index,
            revision: state.revision(),
            keys: state.keys() as u64,
            sessions: state.sessions_count() as u64,
            locks: state.locks_count() as u64,
            connections: 0,
            disk: DiskStatus {
                backend: disk.backend.to_owned(),
                direct: disk.direct,
                damaged: disk.scrub.damaged,
            },
            peers: self.peer_status(),
        }
    }

    /// Named statistics that `NodeStatus` has no field for.
    pub(crate) fn figures(&self) -> Vec<Stat> {
        let (retained, token) = {
            let state = self.state.read();
            (state.retained(), state.grants())
        };
        let history = retained.into_iter().flat_map(|retained| {
            let age_ms = retained.ms.map_or(0, |ms| self.wall_ms.saturating_sub(ms));
            [
                ("history_revision", retained.revision),
                ("history_ms", age_ms),
                ("history_changes", retained.changes),
            ]
        });
        let figures = history
            .chain([("fencing_token", token), ("watches", self.watches.len() as u64)])
            .chain([("clock_ms", self.wall_ms)])
            .chain(self.self_check.figures());
        let figures = figures.map(|(name, value)| Stat { name: name.to_owned(), value });
        figures.chain(latency_stats("disk", &self.engine.status().writes)).collect()
    }

    pub(crate) fn peer_status(&self) -> Vec<PeerStatus> {
        let last = self.raft.last_index().0;
        let leads = self.raft.role() == RoleKind::Leader;
        let peers = self.raft.peers().map(|peer| PeerStatus {
            node: peer.id.0,
            addr: self.peers.advertise(peer.id).to_owned(),
            match_index: peer.match_index.0,
            lag_entries: if leads { last.saturating_sub(peer.match_index.0) } else { 0 },
            state: match peer.state {
                _ if !leads => PeerState::Unknown,
                raft::PeerState::Probe => PeerState::Probe,
                raft::PeerState::Replicate => PeerState::Replicate,
                raft::PeerState::Snapshot => PeerState::Snapshot,
            },
            connected: self.peers.link(peer.id).is_some(),
        });
        peers.collect()
    }
}

fn role_of(role: RoleKind) -> Role {
    match role {
        RoleKind::Follower => Role::Follower,
        RoleKind::PreCandidate | RoleKind::Candidate => Role::Candidate,
        RoleKind::Leader => Role::Leader,
    }
}
