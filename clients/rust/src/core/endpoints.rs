//! The known nodes, and which of them the client presumes to be the leader.

use protocol::Error as Refusal;

use super::backoff::Jitter;
use super::class::Lane;
use super::link_estimate::LinkEstimate;
use super::{ConnId, Micros, Ticket};

/// The number of known endpoints from which a new address replaces the least recently used one.
const ENDPOINTS_MAX: usize = 64;
/// How long the cluster is expected to need to replace a failed leader, in microseconds.
const FAILOVER_US: u64 = 2_000_000;
/// How long the client prefers other nodes after a node has declined to serve, in microseconds.
const AVOIDED_US: u64 = 2_000_000;

/// One node's address and connection history.
#[derive(Clone, Debug)]
pub(super) struct Endpoint {
    pub(super) addr: String,
    /// The node that advertised this address, if any did.
    node: Option<u64>,
    /// When the address was last mentioned, as a value of `Endpoints::mentions`. `None` for an
    /// address that the application has configured, which is never replaced.
    mentioned_at: Option<u64>,
    /// The connections of each lane, oldest first.
    conns: [Vec<ConnId>; 2],
    /// The connections that have left their lane, and only await responses.
    draining: Vec<ConnId>,
    /// The number of pending calls that only this endpoint may receive.
    pub(super) pinned_calls: usize,
    /// The last request that asked this node whether it has become the leader.
    pub(super) probe: Option<Ticket>,
    /// The number of connection failures since the last successful handshake.
    pub(super) failures: u32,
    /// The earliest time for the next connection attempt.
    pub(super) retry_at: Micros,
    /// Set while the node is at its connection limit and both lanes share one connection: the
    /// earliest time to try for the second connection again.
    pub(super) unshare_at: Option<Micros>,
    /// Until this time, the search for a leader prefers other nodes.
    avoided_until: Micros,
    /// Whether the current connection attempt is slow to complete its handshake.
    pub(super) is_slow: bool,
    /// When the last established connection to this node closed.
    pub(super) disconnected_at: Option<Micros>,
    /// The error from the last connection attempt, if the node rejected this client permanently.
    pub(super) refusal: Option<Refusal>,
    pub(super) estimate: LinkEstimate,
    /// The average size of a response to a read on earlier connections.
    pub(super) reply_bytes: Option<u64>,
}

impl Endpoint {
    fn new(addr: &str) -> Endpoint {
        Endpoint {
            addr: addr.to_owned(),
            node: None,
            mentioned_at: None,
            conns: [Vec::new(), Vec::new()],
            draining: Vec::new(),
            pinned_calls: 0,
            probe: None,
            failures: 0,
            retry_at: Micros(0),
            unshare_at: None,
            avoided_until: Micros(0),
            is_slow: false,
            disconnected_at: None,
            refusal: None,
            estimate: LinkEstimate::new(),
            reply_bytes: None,
        }
    }

    pub(super) fn conns(&self, lane: Lane) -> &[ConnId] {
        &self.conns[lane as usize]
    }

    pub(super) fn all_conns(&self) -> impl Iterator<Item = ConnId> {
        self.conns.iter().flatten().chain(&self.draining).copied()
    }

    pub(super) fn add_conn(&mut self, lane: Lane, conn: ConnId) {
        self.conns[lane as usize].push(conn);
    }

    pub(super) fn remove_conn(&mut self, lane: Lane, conn: ConnId) {
        self.conns[lane as usize].retain(|other| *other != conn);
        self.draining.retain(|other| *other != conn);
    }

    pub(super) fn drain_conn(&mut self, lane: Lane, conn: ConnId) {
        self.remove_conn(lane, conn);
        self.draining.push(conn);
    }

    /// Records that the node has declined to serve, because it is behind, starting or stopping.
    pub(super) fn avoid(&mut self, now: Micros) {
        self.avoided_until = now.plus(AVOIDED_US);
    }

    /// Returns true if the client's attempts to connect to the node fail or are slow. Returns false
    /// if the node was connected within the last `FAILOVER_US`. Such a node has probably just
    /// crashed, and a new leader will be elected soon.
    pub(super) fn is_unreachable(&self, now: Micros) -> bool {
        let was_just_connected =
            self.disconnected_at.is_some_and(|until| now < until.plus(FAILOVER_US));
        (self.failures > 0 || self.is_slow) && !was_just_connected
    }
}

/// The list of known endpoints.
///
/// Invariants: `all` is never empty and has no duplicate addresses; `leader` is an index into
/// `all`. An index keeps its address while a connection or a call refers to it.
#[derive(Clone, Debug)]
pub(super) struct Endpoints {
    all: Vec<Endpoint>,
    leader: usize,
    /// How often the client has been told an address.
    mentions: u64,
    /// Whether a node has changed its address since the last [`Endpoints::take_moved`].
    has_moved: bool,
}

impl Endpoints {
    /// Creates the list with a random endpoint as the presumed leader.
    ///
    /// Requires: `addrs` is not empty.
    pub(super) fn new(addrs: &[String], jitter: &mut Jitter) -> Endpoints {
        let mut endpoints = Endpoints { all: Vec::new(), leader: 0, mentions: 0, has_moved: false };
        for addr in addrs {
            if endpoints.find(addr).is_none() {
                endpoints.all.push(Endpoint::new(addr));
            }
        }
        let count = endpoints.all.len();
        assert!(count > 0);
        // Start at a random node, so that clients that restart together after an outage spread
        // their load.
        let start =
            jitter.next() % u64::try_from(count).expect("the endpoint count fits in a `u64`");
        endpoints.leader = usize::try_from(start).expect("the index is below the endpoint count");
        endpoints
    }

    /// Returns the index of the endpoint `addr`, adding it if necessary. `node` is the node that
    /// advertises the address, if known.
    pub(super) fn learn(&mut self, addr: &str, node: Option<u64>) -> usize {
        self.mentions += 1;
        let index = self.find(addr).unwrap_or_else(|| self.add(addr, node));
        let endpoint = &mut self.all[index];
        endpoint.node = node.or(endpoint.node);
        endpoint.mentioned_at = endpoint.mentioned_at.and(Some(self.mentions));
        index
    }

    /// Returns whether a node has changed its address since the last call.
    pub(super) fn take_moved(&mut self) -> bool {
        std::mem::take(&mut self.has_moved)
    }

    /// Returns the index of the presumed leader.
    pub(super) fn leader(&self) -> usize {
        self.leader
    }

    /// Returns the indexes of all endpoints except `endpoint`.
    pub(super) fn others(&self, endpoint: usize) -> impl Iterator<Item = usize> + use<> {
        (0..self.all.len()).filter(move |other| *other != endpoint)
    }

    pub(super) fn set_leader(&mut self, endpoint: usize) {
        assert!(endpoint < self.all.len());
        self.leader = endpoint;
    }

    /// Picks another node to try as the leader. This is the next node whose reconnect backoff has
    /// expired or, if there is none, the node whose backoff expires first. A node with a slow
    /// handshake is picked only if all nodes are slow, and a node that has just declined to serve
    /// only if no other node is ready. With a single endpoint, nothing changes.
    pub(super) fn rotate(&mut self, now: Micros) {
        let count = self.all.len();
        let others = (1..=count).map(|step| (self.leader + step) % count);
        let soonest = others.min_by_key(|other| {
            let Endpoint { is_slow, retry_at, avoided_until, .. } = self.get(*other);
            (*is_slow, now.max(*retry_at), now < *avoided_until)
        });
        self.leader = soonest.expect("there is at least one endpoint");
    }

    pub(super) fn get(&self, endpoint: usize) -> &Endpoint {
        self.all.get(endpoint).expect("endpoints are never removed")
    }

    pub(super) fn get_mut(&mut self, endpoint: usize) -> &mut Endpoint {
        self.all.get_mut(endpoint).expect("endpoints are never removed")
    }

    /// Returns whether every node has permanently rejected this client. If so, clears the
    /// rejections, so that later calls try the nodes again.
    pub(super) fn take_refusals(&mut self) -> bool {
        let refused = self.all.iter().all(|endpoint| endpoint.refusal.is_some());
        if refused {
            self.all.iter_mut().for_each(|endpoint| endpoint.refusal = None);
        }
        refused
    }

    /// Returns whether the application has configured no address but that of `endpoint`.
    pub(super) fn is_only_configured(&self, endpoint: usize) -> bool {
        let mut all = self.all.iter().enumerate();
        all.all(|(index, known)| known.mentioned_at.is_none() == (index == endpoint))
    }

    /// Returns whether an attempt to connect to another node than `endpoint` is slow.
    pub(super) fn has_slow_other(&self, endpoint: usize) -> bool {
        self.all.iter().enumerate().any(|(other, known)| other != endpoint && known.is_slow)
    }

    /// Whether more than one node is known.
    pub(super) fn has_alternatives(&self) -> bool {
        self.all.len() > 1
    }

    fn find(&self, addr: &str) -> Option<usize> {
        self.all.iter().position(|endpoint| endpoint.addr == addr)
    }

    /// Adds an address and returns its index. It replaces the node's former address, which would
    /// otherwise slow down every search for a leader, or the least recently used one of a full
    /// list.
    fn add(&mut self, addr: &str, node: Option<u64>) -> usize {
        let is_former = |endpoint: &Endpoint| node.is_some() && endpoint.node == node;
        self.has_moved |= self.all.iter().any(is_former);
        let is_full = self.all.len() >= ENDPOINTS_MAX;
        let replaceable = self.others(self.leader).filter(|other| {
            let endpoint = self.get(*other);
            let is_used = endpoint.pinned_calls > 0 || endpoint.all_conns().next().is_some();
            !is_used && endpoint.mentioned_at.is_some() && (is_full || is_former(endpoint))
        });
        let replaced = replaceable
            .min_by_key(|other| (!is_former(self.get(*other)), self.get(*other).mentioned_at));
        let endpoint = Endpoint { mentioned_at: Some(self.mentions), ..Endpoint::new(addr) };
        if let Some(index) = replaced {
            self.all[index] = endpoint;
            return index;
        }
        self.all.push(endpoint);
        self.all.len() - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoints(addrs: &[&str]) -> Endpoints {
        let addrs: Vec<String> = addrs.iter().map(|addr| (*addr).to_owned()).collect();
        let mut endpoints = Endpoints::new(&addrs, &mut Jitter::new(1));
        endpoints.set_leader(0);
        endpoints
    }

    #[test]
    fn rotation_prefers_node_without_backoff() {
        let mut endpoints = endpoints(&["a", "b", "c"]);
        endpoints.get_mut(1).retry_at = Micros(100);
        endpoints.rotate(Micros(50));
        assert_eq!(endpoints.leader(), 2);
    }

    #[test]
    fn rotation_visits_every_available_node() {
        let mut endpoints = endpoints(&["a", "b", "c"]);
        let visited: Vec<usize> = (0..3)
            .map(|_| {
                endpoints.rotate(Micros(0));
                endpoints.leader()
            })
            .collect();
        assert_eq!(visited, [1, 2, 0]);
    }

    #[test]
    fn endpoints_are_deduplicated_and_bounded() {
        let mut endpoints = endpoints(&["a", "a", "b"]);
        assert_eq!(endpoints.all.len(), 2);
        for hint in 0..1000 {
            let addr = format!("host:{hint}");
            let index = endpoints.learn(&addr, None);
            assert_eq!(endpoints.get(index).addr, addr);
        }
        assert_eq!(endpoints.all.len(), ENDPOINTS_MAX);
        assert_eq!([endpoints.find("a"), endpoints.find("b")], [Some(0), Some(1)]);
    }

    #[test]
    fn new_address_of_a_node_replaces_its_unused_former_one() {
        let mut endpoints = endpoints(&["a"]);
        let first = endpoints.learn("first", Some(2));
        assert!(!endpoints.take_moved());
        assert_eq!(endpoints.learn("second", Some(2)), first);
        assert!(endpoints.take_moved());
        endpoints.get_mut(first).pinned_calls = 1;
        assert_ne!(endpoints.learn("third", Some(2)), first);
    }
}
