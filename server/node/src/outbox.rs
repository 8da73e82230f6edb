//! The replica's outbox in production: queues that the peer and client tasks drain.

use std::collections::BTreeMap;
use std::sync::Arc;

use protocol::{LeaderHint, Response, Stat};
use raft::{Lane, Link, LogIndex, NodeId};
use replica::membership::MemberTable;
use replica::peer_message::PeerMessage;
use replica::{Answer, Notice, Outbox, ReplyTo};
use service::clients::Clients;
use service::outbox::ClientOutbox;
use tokio::runtime::Handle;

use crate::config::NodeConfig;
use crate::peer::{Links, PeerQueue};

/// The replica's outbox in a real node. Routes peer messages to peer links, and replies to client
/// connections.
pub(crate) struct NetworkOutbox {
    clients: ClientOutbox,
    connections: Arc<Clients>,
    links: Arc<Links>,
    /// A cache of the per-peer message queues in `links`, so that sending needs no lock to find a
    /// queue.
    peers: BTreeMap<NodeId, Arc<PeerQueue>>,
    touched_peers: Vec<Arc<PeerQueue>>,
    /// The settings that the node adds to its figures.
    limits: Vec<Stat>,
}

impl NetworkOutbox {
    /// Creates an outbox that delivers to `clients` and `links`.
    pub(crate) fn new(clients: Arc<Clients>, links: Arc<Links>) -> NetworkOutbox {
        let (connections, clients) = (Arc::clone(&clients), ClientOutbox::new(clients));
        let (peers, touched_peers, limits) = Default::default();
        NetworkOutbox { clients, connections, links, peers, touched_peers, limits }
    }

    /// See [`ClientOutbox::waking_on`].
    #[must_use]
    pub(crate) fn waking_on(self, runtime: Handle) -> NetworkOutbox {
        NetworkOutbox { clients: self.clients.waking_on(runtime), ..self }
    }

    /// Adds the settings against which an import checks its data to the node's figures. A limit
    /// that does not apply is omitted.
    #[must_use]
    pub(crate) fn with_limits(self, config: &NodeConfig) -> NetworkOutbox {
        let etcd = config.etcd.listen.as_ref().map(|_| &config.etcd.options);
        let zookeeper = config.zookeeper.listen.as_ref().map(|_| &config.zookeeper.options);
        let limits = [
            (
                "space_bytes_max",
                Some(config.space_bytes_max).filter(|max| (1..u64::MAX).contains(max)),
            ),
            ("etcd_request_bytes_max", etcd.map(|it| it.request_bytes_max as u64)),
            ("etcd_quota_bytes", etcd.map(|it| it.quota_bytes).filter(|max| *max > 0)),
            ("zookeeper_packet_bytes_max", zookeeper.map(|it| it.packet_bytes_max as u64)),
            ("zookeeper_anonymous", zookeeper.map(|it| it.admits_anonymous.into())),
            ("zookeeper_sasl", zookeeper.map(|it| (!it.sasl_users.is_empty()).into())),
        ];
        let stat = |(name, value): (&str, Option<u64>)| {
            Some(Stat { name: name.to_owned(), value: value? })
        };
        NetworkOutbox { limits: limits.into_iter().filter_map(stat).collect(), ..self }
    }
}

impl Outbox for NetworkOutbox {
    fn send(&mut self, to: NodeId, link: Link, lane: Lane, message: PeerMessage) {
        let queue = self.peers.entry(to).or_insert_with(|| self.links.queues.to(to));
        queue.push(link, lane, message);
        if !self.touched_peers.iter().any(|touched| Arc::ptr_eq(touched, queue)) {
            self.touched_peers.push(Arc::clone(queue));
        }
    }

    fn close(&mut self, peer: NodeId, link: Link) {
        self.links.disconnect(peer, link);
    }

    fn answer(&mut self, to: ReplyTo, mut answer: Answer) {
        if let Answer::Reply(reply) = &mut answer
            && let Response::Figures(figures) = &mut **reply
        {
            figures.extend_from_slice(&self.limits);
        }
        self.clients.answer(to, answer);
    }

    fn slow_us(&self) -> u64 {
        self.clients.slow_us()
    }

    fn notify(&mut self, notice: Notice) {
        self.clients.notify(notice);
    }

    fn matched_revision(&self) -> Option<u64> {
        self.clients.matched_revision()
    }

    fn are_clients_drained(&self) -> bool {
        self.clients.are_clients_drained()
    }

    fn leader(&mut self, leader: Option<LeaderHint>) {
        self.links.set_leader(leader.as_ref().map(|leader| NodeId(leader.node)));
        self.clients.leader(leader);
    }

    fn members(&mut self, index: LogIndex, roster: &MemberTable, in_force: MemberTable) {
        self.links.members(index, roster, in_force);
    }

    fn flush(&mut self) {
        // Tasks run in the order in which they are woken. A reply goes after new entries, whose
        // replication takes longer, but before the commit notices of its own entry.
        self.touched_peers.retain(|queue| {
            queue.set_has_clients(self.connections.count() > 0);
            let is_notice = queue.holds_only_notice();
            if !is_notice {
                queue.wake();
            }
            is_notice
        });
        self.clients.flush();
        self.touched_peers.drain(..).for_each(|queue| queue.wake());
    }
}
