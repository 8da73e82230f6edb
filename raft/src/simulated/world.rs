//! A simulated cluster: the nodes, their disks, the network, and a checker that observes all of
//! them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;

use super::checker::{Checker, commits};
use super::disk::{Disk, Entry, Image, Snapshot};
use crate::{
    Batch, Config, Envelope, Event, HardState, InstallId, Kind, Link, Load, LogId, LogIndex,
    Membership, Message, Micros, More, NodeId, PeerState, Raft, ReadError, ReadReady, ReadToken,
    Ready, RecoveryId, RoleKind, SendId, SnapshotMeta, SnapshotOrder, StepError, Stored, Term,
};

/// An upper bound on the size of any entry in these tests. A membership entry can exceed the small
/// `entry_bytes_max` that randomized tests configure.
const LARGEST_ENTRY_BYTES: u64 = 1 << 10;

/// A message in flight.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct InFlight {
    pub from: NodeId,
    pub envelope: Envelope,
}

/// A snapshot that one node sends to another.
#[derive(Clone, Debug)]
pub struct SnapshotSend {
    pub id: SendId,
    pub peer: NodeId,
    /// The snapshot that the sender offered; `None` until it has made the offer.
    pub snapshot: Option<Snapshot>,
}

/// A snapshot that a node receives.
#[derive(Clone, Debug)]
pub struct SnapshotInstall {
    pub id: InstallId,
    pub meta: SnapshotMeta,
    pub from: NodeId,
    pub send: SendId,
}

/// A node's action, recorded for the trace that scenario files show below each command.
pub enum Recorded {
    /// The output (`Ready`) of a node's Raft core, and the membership in force at that time.
    Output(NodeId, Box<Ready>, Membership),
    /// The node installed a snapshot.
    Installed(NodeId, LogId),
}

/// A node's term, commit index and applied index at the last check, which must never decrease while
/// the node runs. `led` is the term that the node led at that check, if any.
#[derive(Clone, Copy, Default)]
struct Watermarks {
    term: Term,
    commit: LogIndex,
    applied: LogIndex,
    led: Option<Term>,
}

/// One member, running or not.
pub struct Node {
    pub id: NodeId,
    pub config: Config,
    pub raft: Option<Raft>,
    pub disk: Disk,
    pub links: BTreeMap<NodeId, Link>,
    pub to_apply: VecDeque<Batch>,
    pub state: u64,
    pub loads: Vec<Load>,
    pub snapshot_sends: Vec<SnapshotSend>,
    pub installing: Option<SnapshotInstall>,
    pub read: Vec<ReadReady>,
    pub events: Vec<Event>,
    pub ticks: u64,
    /// Whether the node's disk is stalled.
    pub disk_hangs: bool,
    /// The number of snapshots installed.
    pub installs: u64,
    /// The number of ticks during which the node led with a stalled disk.
    pub stalls: u64,
    out: Ready,
    /// The pending reads, each with the lowest read index that keeps it linearizable.
    reads: BTreeMap<ReadToken, LogIndex>,
    /// One tick per unacknowledged write, used to detect a stalled disk. It is the later of the
    /// write's issue time and the disk's last progress.
    issued: VecDeque<u64>,
    /// The tick of each peer's newest message in the current term.
    heard: BTreeMap<NodeId, u64>,
    /// The node's membership, and the tick at which the harness first saw it.
    members: (Membership, u64),
    /// The newest term that this node led, and the tick at which it became leader.
    led_since: (Term, u64),
    /// The newest term in which this node was a candidate, and the tick at which it became one.
    campaigned_since: (Term, u64),
    /// The term and tick of the newest message from a leader.
    contact: Option<(Term, u64)>,
    watermarks: Watermarks,
}

impl Node {
    pub fn raft(&mut self) -> &mut Raft {
        self.raft.as_mut().expect("the node is running")
    }

    pub fn is_up(&self) -> bool {
        self.raft.is_some()
    }

    /// Returns true if the disk is idle: either it is stalled, or all its writes are complete.
    fn is_idle(&self) -> bool {
        self.disk_hangs || self.disk.unacknowledged.is_empty()
    }

    /// The number of pending reads.
    pub fn open_reads(&self) -> usize {
        self.reads.len()
    }

    pub fn role(&self) -> RoleKind {
        self.raft.as_ref().map_or(RoleKind::Follower, Raft::role)
    }

    /// Records the term and tick if the node has just become a candidate or the leader.
    fn note_role(&mut self) {
        let Some(raft) = &self.raft else { return };
        if raft.role() == RoleKind::Candidate && raft.term() > self.campaigned_since.0 {
            self.campaigned_since = (raft.term(), self.ticks);
        }
        if raft.role() == RoleKind::Leader && raft.term() > self.led_since.0 {
            self.led_since = (raft.term(), self.ticks);
        }
    }

    /// Whether this node must reject vote requests because a leader is alive.
    fn is_sticky(&self) -> bool {
        let Some(raft) = &self.raft else { return false };
        let timeout = u64::from(self.config.election_ticks);
        let hears = self
            .contact
            .is_some_and(|(term, tick)| term == raft.term() && self.ticks - tick < timeout);
        let hears_quorum = raft.quorum_silence().0 < timeout * self.config.tick.0;
        (raft.role() == RoleKind::Leader && hears_quorum)
            || (raft.role() == RoleKind::Follower && raft.leader().is_some() && hears)
    }
}

/// A simulated cluster.
pub struct World {
    pub nodes: Vec<Node>,
    pub wire: Vec<InFlight>,
    pub checker: Checker,
    /// If true, nodes apply committed entries and complete log reads as soon as the core asks. If
    /// false, the test triggers these steps.
    pub applies_immediately: bool,
    /// Simulates full disks on all nodes. While set, a node cannot end its recovery from data loss,
    /// because it cannot persist that change.
    pub is_full: bool,
    /// The cluster's simulated time. A node's own clock runs ahead of it if that node has ticked
    /// more often.
    pub now: Micros,
    /// The node actions that were recorded for a scenario file's trace and not yet collected.
    /// `None` if recording is off.
    pub seen: Option<Vec<Recorded>>,
    /// Whether to print every step, for replaying a seed (`RAFT_TRACE`).
    is_tracing: bool,
    trace: DefaultHasher,
    last_link: u64,
    last_token: u64,
    last_payload: u64,
    /// Entries that were proposed as slow to apply.
    long: BTreeSet<LogIndex>,
    /// The last entry that any node has applied.
    visible: LogIndex,
    seed: u64,
}

impl World {
    /// Creates `count` voters, running and connected.
    pub fn new(count: u64, seed: u64, config: impl Fn(NodeId) -> Config) -> World {
        let membership = Membership::of_voters((1..=count).map(NodeId));
        World::bootstrap(&membership, count, seed, config)
    }

    /// Creates `count` nodes, running and connected, with the given initial membership.
    pub fn bootstrap(
        membership: &Membership,
        count: u64,
        seed: u64,
        config: impl Fn(NodeId) -> Config,
    ) -> World {
        let node = |id| Node {
            id,
            config: config(id),
            raft: None,
            disk: Disk::new(membership.clone()),
            links: BTreeMap::new(),
            to_apply: VecDeque::new(),
            state: 0,
            loads: Vec::new(),
            snapshot_sends: Vec::new(),
            installing: None,
            read: Vec::new(),
            events: Vec::new(),
            ticks: 0,
            disk_hangs: false,
            installs: 0,
            stalls: 0,
            out: Ready::default(),
            reads: BTreeMap::new(),
            issued: VecDeque::new(),
            heard: BTreeMap::new(),
            members: (Membership::default(), 0),
            led_since: (Term(0), 0),
            campaigned_since: (Term(0), 0),
            contact: None,
            watermarks: Watermarks::default(),
        };
        let mut world = World {
            nodes: (1..=count).map(NodeId).map(node).collect(),
            wire: Vec::new(),
            checker: Checker::new(),
            applies_immediately: true,
            is_full: false,
            now: Micros(0),
            seen: None,
            is_tracing: std::env::var_os("RAFT_TRACE").is_some(),
            trace: DefaultHasher::new(),
            last_link: 0,
            last_token: 0,
            last_payload: 0,
            long: BTreeSet::new(),
            visible: LogIndex(0),
            seed,
        };
        for id in 1..=count {
            world.start(id);
        }
        world.connect_all();
        world
    }

    /// Prints a trace line if tracing is on.
    pub fn print_trace(&self, what: impl FnOnce() -> String) {
        if self.is_tracing {
            eprintln!("{}", what());
        }
    }

    /// Records an action if recording is on.
    fn note(&mut self, what: Recorded) {
        if let Some(seen) = &mut self.seen {
            seen.push(what);
        }
    }

    pub fn node(&mut self, id: u64) -> &mut Node {
        &mut self.nodes[usize::try_from(id - 1).unwrap()]
    }

    pub fn raft(&mut self, id: u64) -> &mut Raft {
        self.node(id).raft()
    }

    pub fn ids(&self) -> Vec<u64> {
        (1..=self.nodes.len() as u64).collect()
    }

    pub fn trace_hash(&self) -> u64 {
        self.trace.finish()
    }

    /// The leader with the newest term, if any.
    pub fn leader(&self) -> Option<u64> {
        let leaders = self.nodes.iter().filter(|node| node.role() == RoleKind::Leader);
        let newest = leaders.max_by_key(|node| node.raft.as_ref().map(Raft::term));
        newest.map(|node| node.id.0)
    }

    /// Replaces the contents of a node's disk and restarts the node.
    pub fn restore(&mut self, id: u64, hard_state: HardState, terms: &[u64]) {
        self.crash(id, 0, 0);
        let at = usize::try_from(id - 1).unwrap();
        let disk = &mut self.nodes[at].disk;
        disk.durable = Image { hard_state, ..Image::default() };
        for (&term, index) in terms.iter().zip(1..) {
            let payload = Bytes::from(format!("t{term} i{index}"));
            let entry = Entry { term: Term(term), kind: Kind::Normal, payload };
            let prev = disk.durable.id(LogIndex(index - 1)).unwrap();
            let id = LogId { term: Term(term), index: LogIndex(index) };
            self.checker.found(id, &entry, prev);
            disk.durable.entries.push(entry);
        }
        disk.volatile = disk.durable.clone();
        self.start(id);
        self.connect_all();
    }
}

// Starting, stopping and connecting nodes.
impl World {
    pub fn start(&mut self, id: u64) {
        self.print_trace(|| format!("{id} starts"));
        self.seed = self.seed.wrapping_add(0x9E37_79B9);
        let seed = self.seed ^ id;
        let node = self.node(id);
        let stored: Stored = node.disk.stored();
        let raft =
            Raft::recover(node.config.clone(), stored, seed).expect("the stored state is valid");
        node.state = node.disk.snapshot.state;
        node.watermarks = Watermarks {
            term: raft.term(),
            commit: raft.commit_index(),
            applied: raft.applied_index(),
            led: None,
        };
        node.raft = Some(raft);
    }

    /// Crashes a node. The first `writes` unacknowledged writes survive. Of the next write, only
    /// the first `steps` steps survive. The hard state, the reset, the truncation and each repaired
    /// or appended entry are one step each.
    pub fn crash(&mut self, id: u64, writes: usize, steps: usize) {
        self.print_trace(|| format!("{id} crashes, keeps {writes} writes and {steps} steps"));
        for peer in self.ids() {
            self.cut(id, peer);
        }
        let node = self.node(id);
        node.raft = None;
        node.disk.crash(writes, steps);
        node.to_apply.clear();
        node.loads.clear();
        node.snapshot_sends.clear();
        node.installing = None;
        node.reads.clear();
        node.issued.clear();
        node.heard.clear();
        node.contact = None;
    }

    pub fn is_connected(&mut self, a: u64, b: u64) -> bool {
        let link = self.node(a).links.get(&NodeId(b)).copied();
        link.is_some() && link == self.node(b).links.get(&NodeId(a)).copied()
    }

    pub fn connect(&mut self, a: u64, b: u64) {
        if a == b || !self.node(a).is_up() || !self.node(b).is_up() || self.is_connected(a, b) {
            return;
        }
        self.cut(a, b);
        self.last_link += 1;
        let link = Link(self.last_link);
        for (from, to) in [(a, b), (b, a)] {
            self.node(from).links.insert(NodeId(to), link);
            self.raft(from).peer_up(NodeId(to), link);
        }
    }

    pub fn connect_all(&mut self) {
        for a in self.ids() {
            for b in a + 1..=self.nodes.len() as u64 {
                self.connect(a, b);
            }
        }
    }

    /// Breaks the connection and notifies both ends. Messages in flight may still be delivered, as
    /// stale messages.
    pub fn cut(&mut self, a: u64, b: u64) {
        self.lose(a, b);
        self.lose(b, a);
    }

    /// Notifies only `id` that its connection to `peer` is lost.
    pub fn lose(&mut self, id: u64, peer: u64) {
        let has_leases = self.node(peer).config.lease.is_some();
        let node = self.node(id);
        let Some(link) = node.links.remove(&NodeId(peer)) else { return };
        let Some(raft) = &mut node.raft else { return };
        if raft.leader() == Some(NodeId(peer)) && !has_leases {
            node.contact = None;
        }
        raft.peer_lost(NodeId(peer), link);
        let Some(status) = raft.peers().find(|status| status.id.0 == peer) else { return };
        assert_eq!(status.inflight_bytes, 0, "a lost connection still carries entries");
        assert_eq!(status.state, PeerState::Probe);
        if raft.role() == RoleKind::Leader {
            let known = status.match_index.max(raft.log_start().index);
            assert!(status.next_index <= known.next().max(raft.last_index().next()));
        }
    }
}

// Inputs to a node, such as ticks, messages, completed writes, proposals and reads.
impl World {
    pub fn tick(&mut self, id: u64) {
        let now = self.now;
        let node = self.node(id);
        node.ticks += 1;
        let now = now.max(Micros(node.ticks * 10_000));
        let raft = node.raft.as_mut().expect("the node is running");
        let was = raft.role();
        raft.tick(now);
        self.check_after_tick(id, was);
    }

    /// Checks that a leader steps down if its quorum is silent, and that a node with a stalled
    /// disk does not campaign.
    fn check_after_tick(&mut self, id: u64, was: RoleKind) {
        let node = self.node(id);
        let timeout = u64::from(node.config.election_ticks);
        let hangs = node.issued.front().is_some_and(|issued| node.ticks - issued >= 2 * timeout);
        let role = node.role();
        if role == RoleKind::Leader {
            let raft = node.raft.as_ref().expect("the node is running");
            let adapted = raft.election_timeout().0 / node.config.tick.0;
            assert!((timeout..=8 * timeout).contains(&adapted));
            let timeout = (3 * adapted).min(8 * timeout);
            // The first replies may take as long as the votes did.
            let election = node.led_since.1 - node.campaigned_since.1.min(node.led_since.1);
            let is_new = node.ticks - node.led_since.1 < timeout + election;
            let is_heard = |peer: NodeId| {
                let heard = node.heard.get(&peer);
                peer.0 == id || heard.is_some_and(|tick| node.ticks - tick < timeout)
            };
            let (members, since) = (raft.membership(), node.members.1);
            // Require a responsive quorum only if the leader has been in office, with an unchanged
            // membership, for three election timeouts. A newly added member counts as responsive
            // for that long.
            let is_sure = !is_new && *members == node.members.0 && node.ticks - since >= timeout;
            let is_fine = !is_sure || commits(members, is_heard);
            assert!(is_fine, "node {id} leads although a quorum is silent");
        }
        let members = node.raft.as_ref().expect("the node is running").membership();
        if *members != node.members.0 {
            node.members = (members.clone(), node.ticks);
        }
        self.node(id).stalls += u64::from(hangs && was == RoleKind::Leader);
        if was == RoleKind::Follower && role != RoleKind::Follower {
            assert!(!hangs, "node {id} campaigns although its disk is stalled");
        }
    }

    pub fn ticks(&mut self, id: u64, count: u64) {
        (0..count).for_each(|_| self.tick(id));
    }

    /// Delivers the in-flight message at position `at`.
    pub fn deliver_at(&mut self, at: usize) {
        let in_flight = self.wire.remove(at);
        self.deliver(in_flight);
    }

    pub fn deliver(&mut self, in_flight: InFlight) {
        let result = self.step(in_flight);
        assert_eq!(result, Ok(()), "a correct node's message is rejected");
    }

    /// Passes a message to its receiver, if that node is running.
    pub fn step(&mut self, in_flight: InFlight) -> Result<(), StepError> {
        let InFlight { from, envelope } = in_flight;
        let Envelope { to, link, message, .. } = envelope;
        self.print_trace(|| format!("{from} -> {to} {link:?} {message:?}"));
        if !self.node(to.0).is_up() {
            return Ok(());
        }
        let asks =
            matches!(message, Message::PreVote { .. } | Message::Vote { transfer: false, .. });
        if asks {
            self.ready(to.0);
        }
        let node = self.node(to.0);
        let is_current = node.links.get(&from) == Some(&link);
        let term = node.raft().term();
        let is_next_term = matches!(message, Message::PreVote { term: next, .. } if next > term);
        if is_current && is_next_term && node.raft().leader() == Some(from) {
            node.contact = None; // The leader has stepped down.
        }
        let is_sticky = node.is_sticky();
        let is_leaders = matches!(
            message,
            Message::Append { .. } | Message::Heartbeat { .. } | Message::Snapshot { .. }
        );
        let message_term = message.term();
        let sent_before = self.wire.len();
        let node = self.node(to.0);
        let result = node.raft().step(from, link, message);
        if is_current && message_term >= term {
            if is_leaders && result.is_ok() {
                node.contact = Some((message_term, node.ticks));
            }
            node.heard.insert(from, node.ticks);
        }
        node.note_role();
        // A node that hears a live leader must neither adopt a candidate's term nor grant its
        // request. Check only requests for a newer term: a vote in the leader's own term cannot
        // unseat the leader.
        if asks && is_sticky && message_term > term {
            assert_eq!(self.raft(to.0).term(), term, "node {to} lets a candidate depose a leader");
            self.ready(to.0);
            let granted = self.wire[sent_before..].iter().any(|in_flight| {
                matches!(
                    in_flight.envelope.message,
                    Message::PreVoteReply { granted: true, .. }
                        | Message::VoteReply { granted: true, .. }
                )
            });
            assert!(!granted, "node {to} helps to depose a leader that it still hears from");
        }
        result
    }

    /// Simulates the arrival of part of a large message from `from`.
    pub fn deliver_part(&mut self, from: u64, to: u64) {
        let node = self.node(to);
        let Some(&link) = node.links.get(&NodeId(from)) else { return };
        let Some(raft) = &mut node.raft else { return };
        raft.partial_message_received(NodeId(from), link);
        if raft.role() == RoleKind::Leader {
            node.heard.insert(NodeId(from), node.ticks);
        }
    }

    /// Makes the oldest `count` writes of a node durable, unless its disk hangs.
    pub fn sync(&mut self, id: u64, count: usize) {
        let node = self.node(id);
        if node.disk_hangs {
            return;
        }
        let synced = count.min(node.disk.unacknowledged.len());
        let upto = node.disk.unacknowledged.get(synced.wrapping_sub(1)).map(|write| write.number);
        node.issued.drain(..synced);
        if synced > 0 {
            node.issued.iter_mut().for_each(|issued| *issued = node.ticks);
        }
        self.print_trace(|| format!("{id} has synced {upto:?}"));
        let node = self.node(id);
        if let Some(number) = node.disk.sync(count) {
            node.raft().wrote(number);
            node.note_role();
        }
    }

    /// Reports partial progress on a node's oldest write.
    pub fn move_disk(&mut self, id: u64) {
        let node = self.node(id);
        node.issued.iter_mut().for_each(|issued| *issued = node.ticks);
        node.raft().disk_progressed();
    }

    /// Proposes a new payload.
    pub fn propose(&mut self, id: u64) -> Option<LogId> {
        let payload = self.next_payload();
        self.raft(id).propose(payload).ok()
    }

    /// Proposes a new payload that takes long to apply.
    pub fn propose_long(&mut self, id: u64) -> Option<LogId> {
        let payload = self.next_payload();
        let proposed = self.raft(id).propose_long(payload).ok()?;
        self.long.insert(proposed.index);
        Some(proposed)
    }

    fn next_payload(&mut self) -> Bytes {
        self.last_payload += 1;
        let size = usize::try_from(self.last_payload % 40).unwrap();
        Bytes::from(format!("{:>size$}", self.last_payload))
    }

    /// Requests a read; returns its token if the node accepted it.
    pub fn read(&mut self, id: u64) -> Option<ReadToken> {
        self.try_read(id).ok()
    }

    /// Like [`World::read`], but returns the reason for a rejection.
    pub fn try_read(&mut self, id: u64) -> Result<ReadToken, ReadError> {
        self.last_token += 1;
        let token = ReadToken(self.last_token);
        let least = self.least_index(id);
        let node = self.node(id);
        node.raft().read(token)?;
        node.reads.insert(token, least);
        Ok(token)
    }

    /// Returns the lowest valid read index for a read that starts now on node `id`. Normally this
    /// is the cluster's commit index. On a leader, it may stop before a slow-to-apply entry if no
    /// node has applied that entry.
    fn least_index(&mut self, id: u64) -> LogIndex {
        let committed = self.checker.commit_index();
        let long = self.long.range(self.visible.next()..).next().copied();
        match long {
            Some(long) if self.raft(id).role() == RoleKind::Leader => committed.min(long.prev()),
            _ => committed,
        }
    }

    /// Applies the oldest `count` batches that a node was given.
    pub fn apply(&mut self, id: u64, count: usize) {
        for _ in 0..count {
            let Some(batch) = self.node(id).to_apply.pop_front() else { return };
            let state = self.node(id).state;
            let state = self.checker.applied(NodeId(id), &batch, state);
            let node = self.node(id);
            node.state = state;
            node.raft().applied(batch.last());
            self.visible = self.visible.max(batch.last());
        }
    }

    /// Completes a node's oldest request to read entries from its disk.
    pub fn answer_load(&mut self, id: u64) {
        let node = self.node(id);
        if node.loads.is_empty() {
            return;
        }
        let load = node.loads.remove(0);
        let batches = node.disk.read(load.first, load.last, u64::from(load.bytes_max));
        node.raft().loaded(load.id, batches);
    }

    /// Snapshots the applied state if it is durable, and purges the log except for the last `keep`
    /// applied entries.
    pub fn snapshot(&mut self, id: u64, keep: u64) {
        let node = self.node(id);
        let raft = node.raft.as_ref().expect("the node is running");
        let applied = raft.applied_index();
        if !node.to_apply.is_empty() || applied > raft.durable_index() {
            return;
        }
        let Some(last) = node.disk.durable.id(applied) else { return };
        let Some(membership) = raft.membership_at(applied).cloned() else { return };
        let meta = SnapshotMeta { last, membership };
        node.disk.store_snapshot(Snapshot { meta, state: node.state });
        let start = LogIndex(applied.0.saturating_sub(keep));
        if let Some(start) = node.disk.durable.id(start) {
            node.disk.purge(start);
            node.raft().purged(start);
        }
    }

    /// Starts the snapshot transfers that the node's core has requested, by offering the newest
    /// snapshot. Skips transfers that already have an offer.
    pub fn offer_snapshots(&mut self, id: u64) {
        let node = self.node(id);
        let snapshot = node.disk.snapshot.clone();
        let raft = node.raft.as_mut().expect("the node is running");
        for transfer in
            node.snapshot_sends.iter_mut().filter(|transfer| transfer.snapshot.is_none())
        {
            transfer.snapshot = Some(snapshot.clone());
            raft.snapshot_offered(transfer.id, snapshot.meta.clone());
        }
    }

    /// Finishes a node's snapshot install. The install succeeds if `ok` is set and the sender still
    /// has the snapshot.
    pub fn finish_install(&mut self, id: u64, ok: bool) {
        let Some(install) = self.node(id).installing.take() else { return };
        let sender = self.node(install.from.0);
        let wanted = |s: &&SnapshotSend| (s.id, s.peer) == (install.send, NodeId(id));
        let snapshot = sender.snapshot_sends.iter().find(wanted).and_then(|s| s.snapshot.clone());
        let snapshot = snapshot.filter(|snapshot| ok && snapshot.meta == install.meta);
        let sent = snapshot.is_some();
        if sender.is_up() {
            sender.raft().snapshot_sent(NodeId(id), install.send, sent);
            sender.snapshot_sends.retain(|s| s.id != install.send || sent);
        }
        let node = self.node(id);
        if let Some(snapshot) = snapshot {
            let last = snapshot.meta.last;
            node.state = snapshot.state;
            node.to_apply.clear();
            node.disk.store_snapshot(snapshot);
            node.installs += 1;
            self.note(Recorded::Installed(NodeId(id), last));
        }
        self.raft(id).snapshot_received(install.id, sent);
        if self.applies_immediately {
            self.ready(id);
        }
    }
}

// Corruption, data loss and repair.
impl World {
    /// Simulates data loss on a stopped node: it loses its term, its vote and its entries from
    /// index `from` on. The node detects the loss and restarts in recovery.
    pub fn lose_from(&mut self, id: u64, from: LogIndex) {
        self.last_token += 1;
        let recovery_id = RecoveryId(self.last_token);
        self.print_trace(|| format!("{id} loses everything from {from} on"));
        self.node(id).disk.lose_from(from, recovery_id);
        self.checker.forgets(NodeId(id));
    }

    /// Stops a node, which discards its log and its snapshot.
    pub fn discard(&mut self, id: u64) {
        self.print_trace(|| format!("{id} discards its log"));
        let record = self.raft(id).discard();
        self.node(id).disk.recovery_id = self.raft(id).recovery_id();
        self.node(id).disk.discard(record);
        self.crash(id, 0, 0);
    }

    /// Restores a stopped node from an older copy of its disk that ends before `from`. The node
    /// cannot detect this.
    pub fn restore_old_copy(&mut self, id: u64, from: LogIndex) {
        self.lose_from(id, from);
        self.node(id).disk.recovery_id = None;
    }

    /// Repairs one of the node's unreadable entries from any running node that can read it.
    pub fn repair_from_peer(&mut self, id: u64) {
        for (term, first, last) in self.raft(id).faulty() {
            for other in self.ids().into_iter().filter(|&other| other != id) {
                let other = self.node(other);
                let disk = &other.disk;
                for index in (first.0..=last.0).map(LogIndex) {
                    let is_readable = !disk.volatile.damaged.contains(&index);
                    let is_there = disk.volatile.contains(LogId { term, index });
                    let has_it = other.is_up() && is_there && is_readable;
                    let Some(entry) = disk.volatile.entry(index).filter(|_| has_it) else {
                        continue;
                    };
                    let payloads = std::slice::from_ref(&entry.payload);
                    let batch = Batch::new(term, index, entry.kind, payloads);
                    self.nodes[usize::try_from(id - 1).unwrap()].raft().repair(&[batch]);
                    return;
                }
            }
        }
    }
}

// Failed snapshot transfers.
impl World {
    pub fn break_transfers(&mut self, id: u64) {
        self.finish_install(id, false);
        let node = self.node(id);
        for transfer in node.snapshot_sends.drain(..) {
            let raft = node.raft.as_mut().expect("the node is running");
            raft.snapshot_sent(transfer.peer, transfer.id, false);
        }
    }
}

// Collecting and checking the nodes' output.
impl World {
    /// Collects and checks all of a node's output.
    pub fn ready(&mut self, id: u64) {
        if !self.node(id).is_up() {
            return;
        }
        let now = self.now;
        self.raft(id).set_now(now);
        loop {
            self.persist_recovery_state(id);
            let mut out = std::mem::take(&mut self.node(id).out);
            let more = self.raft(id).ready(&mut out);
            out.hash(&mut self.trace);
            if self.seen.is_some() {
                let members = self.raft(id).membership().clone();
                self.note(Recorded::Output(NodeId(id), Box::new(out.clone()), members));
            }
            self.take_write(id, &mut out);
            self.check_node(id);
            self.take_messages(id, &mut out);
            self.take_rest(id, &mut out);
            self.node(id).out = out;
            if self.applies_immediately {
                self.apply(id, usize::MAX);
                while !self.node(id).loads.is_empty() {
                    self.answer_load(id);
                }
            }
            if more == More::No && !(self.applies_immediately && self.has_more(id)) {
                return;
            }
        }
    }

    /// Persists whether the node is recovering from data loss, and ends the recovery when possible.
    /// Also removes the record of a discarded log once it is redundant.
    fn persist_recovery_state(&mut self, id: u64) {
        self.node(id).disk.recovery_id = self.raft(id).recovery_id();
        if !self.is_full && self.raft(id).can_end_recovery() {
            self.node(id).disk.recovery_id = None;
            self.raft(id).end_recovery();
        }
        if !self.is_full && self.raft(id).can_forget_discarded() {
            self.node(id).disk.discarded = None;
        }
    }

    /// Whether the node's core has more output, for example after entries were read back from disk.
    fn has_more(&mut self, id: u64) -> bool {
        let mut copy = self.raft(id).clone();
        let mut out = Ready::default();
        copy.ready(&mut out);
        out != Ready::default()
    }

    fn take_write(&mut self, id: u64, out: &mut Ready) {
        self.print_trace(|| format!("{id} {out:?}"));
        if let Some(write) = out.write.take() {
            let node = &mut self.nodes[usize::try_from(id - 1).unwrap()];
            self.checker.wrote(NodeId(id), &node.disk, &write);
            node.issued.push_back(node.ticks);
            node.disk.write(write);
        }
    }

    /// Checks that a node's reported state is consistent and never moves backwards.
    fn check_node(&mut self, id: u64) {
        let disks: Vec<&Disk> = self.nodes.iter().map(|node| &node.disk).collect();
        let node = &self.nodes[usize::try_from(id - 1).unwrap()];
        let raft = node.raft.as_ref().expect("the node is running");
        assert!(raft.term() >= node.watermarks.term);
        assert!(raft.commit_index() >= node.watermarks.commit);
        assert!(raft.applied_index() >= node.watermarks.applied);
        assert_eq!(raft.last_index(), node.disk.volatile.last_index());
        if raft.faulty().is_empty() {
            assert_eq!(*raft.membership(), node.disk.membership());
        }
        self.checker.role(node.id, raft.role(), raft.term(), &node.disk);
        let now = raft.membership();
        let then = raft.membership_at(raft.commit_index()).unwrap_or(now);
        self.checker.committed(node.id, raft.commit_index(), [then, now], &disks);
        let leads = (raft.role() == RoleKind::Leader).then(|| raft.term());
        if leads.is_some()
            && leads == node.watermarks.led
            && raft.commit_index() > node.watermarks.commit
        {
            self.checker.leader_committed(raft.term(), raft.commit_index());
        }
        for peer in raft.peers().filter(|_| leads.is_some()) {
            assert!(peer.match_index < peer.next_index);
            assert!(peer.state == PeerState::Replicate || peer.inflight_bytes == 0);
            let largest = LARGEST_ENTRY_BYTES.max(u64::from(node.config.entry_bytes_max));
            let limit = node.config.window_bytes_max + largest;
            assert!(peer.inflight_bytes <= limit);
        }
        let watermarks = Watermarks {
            term: raft.term(),
            commit: raft.commit_index(),
            applied: raft.applied_index(),
            led: leads,
        };
        let node = self.node(id);
        node.watermarks = watermarks;
    }

    fn take_messages(&mut self, id: u64, out: &mut Ready) {
        let from = NodeId(id);
        for envelope in out.messages.drain(..) {
            let node = &self.nodes[usize::try_from(id - 1).unwrap()];
            assert_eq!(node.links.get(&envelope.to), Some(&envelope.link), "the link is down");
            self.checker.check_sent(from, envelope.to, &envelope.message, &node.disk);
            self.wire.push(InFlight { from, envelope });
        }
    }

    fn take_rest(&mut self, id: u64, out: &mut Ready) {
        let node = self.node(id);
        node.to_apply.extend(out.committed.drain(..));
        for read in out.reads.drain(..) {
            let least = node.reads.remove(&read.token).expect("each read is answered once");
            if let Ok(index) = read.outcome {
                assert!(index >= least, "node {id} serves a stale read");
            }
            node.read.push(read);
        }
        node.loads.append(&mut out.loads);
        for order in out.snapshots.drain(..) {
            match order {
                SnapshotOrder::Send { id, peer, .. } => {
                    node.snapshot_sends.push(SnapshotSend { id, peer, snapshot: None });
                }
                SnapshotOrder::StopSending { id } => node.snapshot_sends.retain(|s| s.id != id),
                SnapshotOrder::Install { id, meta, from, send } => {
                    node.installing = Some(SnapshotInstall { id, meta, from, send });
                }
                SnapshotOrder::StopInstalling { id } => {
                    node.installing.take_if(|installing| installing.id == id);
                }
            }
        }
        node.events.append(&mut out.events);
    }
}

// Helpers for scripted tests.
impl World {
    /// Describes the state of every node, for debugging a stuck cluster.
    pub fn describe(&self) -> String {
        let describe = |node: &Node| {
            let Some(raft) = &node.raft else { return format!("{}: down", node.id) };
            let peers: Vec<_> = raft.peers().collect();
            format!(
                "{}: {:?} term {} start {} applied {} commit {} durable {} last {} faulty {:?} doubt {:?}\n   \
                 {:?}\n   {peers:?}\n   loads {:?} sendings {:?} installing {:?} open reads {}",
                node.id,
                raft.role(),
                raft.term(),
                raft.log_start().index,
                raft.applied_index(),
                raft.commit_index(),
                raft.durable_index(),
                raft.last_index(),
                raft.faulty(),
                raft.recovery_id(),
                raft.membership(),
                node.loads,
                node.snapshot_sends,
                node.installing,
                node.open_reads(),
            )
        };
        self.nodes.iter().map(describe).collect::<Vec<_>>().join("\n")
    }

    /// Completes writes and delivers messages in order until the cluster is idle.
    pub fn settle(&mut self) {
        self.settle_among(&self.ids());
    }

    /// Like [`World::settle`], for the given nodes only. Their messages to other nodes stay in
    /// flight.
    pub fn settle_among(&mut self, ids: &[u64]) {
        let among: BTreeSet<NodeId> = ids.iter().map(|&id| NodeId(id)).collect();
        for _ in 0..10_000 {
            for &id in ids {
                if !self.node(id).is_up() {
                    continue;
                }
                self.ready(id);
                self.sync(id, usize::MAX);
                self.ready(id);
                self.offer_snapshots(id);
                self.finish_install(id, true);
                self.repair_from_peer(id);
                self.ready(id);
            }
            let inside = |f: &InFlight| among.contains(&f.from) && among.contains(&f.envelope.to);
            if let Some(at) = self.wire.iter().position(inside) {
                self.deliver_at(at);
            } else if ids.iter().all(|&id| self.node(id).is_idle()) {
                return;
            }
        }
        panic!("the cluster does not become idle");
    }

    /// Makes `id` campaign and win, with all nodes voting.
    pub fn elect(&mut self, id: u64) {
        self.elect_among(id, &self.ids());
    }

    /// Makes `id` campaign and win, with only `ids` voting. First advances those voters by an
    /// election timeout, so that they give up on their leader. Their own campaign messages are
    /// dropped.
    pub fn elect_among(&mut self, id: u64, ids: &[u64]) {
        self.forget_leader(id, ids);
        for _ in 0..3 {
            // Campaign up to three times, because an attempt can fail when the node's term is
            // behind. The node then adopts the newer term.
            self.campaign(id);
            self.settle_among(ids);
            if self.node(id).role() == RoleKind::Leader {
                return;
            }
        }
        panic!("node {id} does not win:\n{}", self.describe());
    }

    /// Like [`World::elect_among`], but stops after the deciding vote, before any message of the
    /// new leader is delivered.
    pub fn win(&mut self, id: u64, ids: &[u64]) {
        self.forget_leader(id, ids);
        self.campaign(id);
        while self.node(id).role() != RoleKind::Leader {
            for &id in ids {
                self.ready(id);
                self.sync(id, usize::MAX);
                self.ready(id);
            }
            let inside = |f: &InFlight| ids.contains(&f.from.0) && ids.contains(&f.envelope.to.0);
            let at = self
                .wire
                .iter()
                .position(|in_flight| is_about_election(in_flight) && inside(in_flight));
            self.deliver_at(at.expect("an election message is in flight"));
        }
    }

    /// Advances each node in `ids`, except `id`, by an election timeout, so that it gives up on its
    /// leader. Drops the messages that those nodes send.
    fn forget_leader(&mut self, id: u64, ids: &[u64]) {
        for &other in ids.iter().filter(|&&other| other != id) {
            let timeout = self.raft(other).election_timeout().0 / self.node(other).config.tick.0;
            self.ticks(other, timeout);
            self.ready(other);
            self.wire.retain(|in_flight| in_flight.from.0 != other);
        }
    }

    /// Ticks `id` until it starts a pre-vote.
    pub fn campaign(&mut self, id: u64) {
        let timeout = u64::from(self.node(id).config.election_ticks);
        // The wait is at most twice the longest adapted timeout.
        for _ in 0..16 * timeout {
            self.tick(id);
            self.ready(id);
            let asks = |f: &InFlight| {
                f.from.0 == id && matches!(f.envelope.message, Message::PreVote { .. })
            };
            if self.wire.iter().any(asks) || self.node(id).role() == RoleKind::Candidate {
                return;
            }
        }
        panic!("node {id} does not campaign:\n{}", self.describe());
    }
}

/// Whether a message is a vote or pre-vote request or reply.
pub fn is_about_election(in_flight: &InFlight) -> bool {
    matches!(
        in_flight.envelope.message,
        Message::PreVote { .. }
            | Message::PreVoteReply { .. }
            | Message::Vote { .. }
            | Message::VoteReply { .. }
    )
}
