//! A test cluster of three replicas on simulated disks, in one thread. A step is one millisecond.
//! Messages arrive in the receiver's next event-loop turn, unless the test partitions a node.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::{Bytes, BytesMut};
use engine::disk::simulated::{SimDisk, SimFaults, SimHandle};
use engine::{Identity, OnDamage, Opened, Options};
use protocol::{IfNotLeader, LeaderHint};
use raft::{Lane, Link, LogIndex, Message, Micros, NodeId, RecoveryId};
use replica::membership::{self, InitialMembership, LocalMembership, MemberTable};
use replica::peer_message::PeerMessage;
use replica::{
    AcquireWait, Answer, ClientId, Finding, HistoryLimits, Input, KnownNodes, LatencyBreakdown,
    Loader, MembersRequest, Outbox, Proposal, Replica, ReplicaError, ReplicaOptions, ReplyTo,
    SpaceNeed,
};
use state::{Command, Origin, Outcome, Wait, encode_command};

const STEP_US: u64 = 1_000;

/// An outbox that records a node's output.
#[derive(Default)]
pub(crate) struct Sent {
    messages: Vec<(NodeId, PeerMessage)>,
    answers: BTreeMap<u64, Answer>,
    /// The latency breakdowns of slow replies, by request.
    took: BTreeMap<u64, LatencyBreakdown>,
    closed: Vec<NodeId>,
    /// The offsets of the snapshot chunks that this node requested.
    pulls: Vec<u64>,
    /// How many snapshots were offered.
    offers: usize,
}

impl Sent {
    /// How many snapshots this node began to receive.
    pub(crate) fn installs_begun(&self) -> usize {
        self.pulls.iter().filter(|offset| **offset == 0).count()
    }

    /// The offsets of the snapshot chunks that this node requested, in order.
    pub(crate) fn pulls(&self) -> &[u64] {
        &self.pulls
    }

    /// Whether a reply to the request is waiting to be collected.
    pub(crate) fn has_answered(&self, request: u64) -> bool {
        self.answers.contains_key(&request)
    }

    /// The latency breakdown of a request, if it was slow.
    pub(crate) fn took(&self, request: u64) -> Option<LatencyBreakdown> {
        self.took.get(&request).copied()
    }

    /// How many snapshots this node has offered.
    pub(crate) fn offers(&self) -> usize {
        self.offers
    }

    /// The messages that were sent but not yet delivered.
    pub(crate) fn messages(&self) -> &[(NodeId, PeerMessage)] {
        &self.messages
    }

    /// The peers whose links were closed because they broke the protocol.
    pub(crate) fn closed(&self) -> &[NodeId] {
        &self.closed
    }
}

impl Outbox for Sent {
    fn send(&mut self, to: NodeId, _: Link, _: Lane, message: PeerMessage) {
        if let PeerMessage::SnapshotPull { offset, .. } = message {
            self.pulls.push(offset);
        }
        self.offers += usize::from(matches!(message, PeerMessage::Raft(Message::Snapshot { .. })));
        self.messages.push((to, message));
    }

    fn close(&mut self, peer: NodeId, _: Link) {
        self.closed.push(peer);
    }

    fn slow_us(&self) -> u64 {
        500_000
    }

    fn answer(&mut self, to: ReplyTo, answer: Answer) {
        if let Answer::Took(took) = answer {
            self.took.insert(to.request, took);
            return;
        }
        let earlier = self.answers.insert(to.request, answer);
        assert!(earlier.is_none(), "request {} was answered twice", to.request);
    }

    fn leader(&mut self, _: Option<LeaderHint>) {}

    fn members(&mut self, _: LogIndex, _: &MemberTable, _: MemberTable) {}

    fn flush(&mut self) {}
}

pub(crate) type Node = Replica<SimHandle, Sent>;

struct Member {
    disk: SimDisk,
    replica: Node,
    inbox: Vec<Input>,
    is_cut_off: bool,
    /// The node's connection generation. Two nodes get a new link when either reconnects.
    connected: u64,
}

/// The storage and history settings with which the test cluster's nodes start.
#[derive(Clone, Copy)]
struct Settings {
    /// Log bytes between two checkpoints.
    interval_bytes: u64,
    slot_bytes: u64,
    scrub_bytes_per_second: u64,
    /// The history retention limits; `None` for the defaults.
    history: Option<HistoryLimits>,
}

const DEFAULT_SETTINGS: Settings = Settings {
    interval_bytes: 1 << 30,
    slot_bytes: 1 << 20,
    scrub_bytes_per_second: 0,
    history: None,
};

pub(crate) struct Cluster {
    members: BTreeMap<u64, Member>,
    settings: Settings,
    now_us: u64,
    last_request: u64,
    /// Whether a follower rejects the test's requests or forwards them to the leader.
    if_not_leader: IfNotLeader,
}

impl Cluster {
    /// Creates three connected nodes without a leader.
    pub(crate) fn new() -> Cluster {
        Cluster::with(DEFAULT_SETTINGS)
    }

    fn with(settings: Settings) -> Cluster {
        let new = |id| (id, start(id, SimDisk::new(id, SimFaults::none()), settings));
        let members = (1..=3).map(new).collect();
        let if_not_leader = IfNotLeader::Refuse;
        Cluster { members, settings, now_us: 0, last_request: 0, if_not_leader }
    }

    /// Returns a cluster and its leader, once the leader is ready.
    pub(crate) fn led() -> (Cluster, u64) {
        Cluster::new().into_led()
    }

    /// Returns a cluster and its leader. The nodes purge their logs early, so a lagging node needs
    /// a snapshot.
    pub(crate) fn led_with_short_logs() -> (Cluster, u64) {
        Cluster::led_with_interval(1 << 20)
    }

    /// Returns a cluster with this checkpoint interval, and its leader.
    pub(crate) fn led_with_interval(interval_bytes: u64) -> (Cluster, u64) {
        Cluster::with(Settings { interval_bytes, ..DEFAULT_SETTINGS }).into_led()
    }

    /// Returns a cluster with 8 MiB log files, and its leader. With such large files, followers
    /// accept megabytes of entries at once.
    pub(crate) fn led_with_large_slots() -> (Cluster, u64) {
        Cluster::with(Settings { slot_bytes: 8 << 20, ..DEFAULT_SETTINGS }).into_led()
    }

    /// Returns a cluster with these history retention limits, and its leader.
    pub(crate) fn led_with_history(history: HistoryLimits) -> (Cluster, u64) {
        Cluster::with(Settings { history: Some(history), ..DEFAULT_SETTINGS }).into_led()
    }

    /// Makes later requests allow forwarding to the leader.
    pub(crate) fn relay(&mut self) {
        self.if_not_leader = IfNotLeader::Relay;
    }

    fn into_led(mut self) -> (Cluster, u64) {
        let leader = self.run_until(Cluster::ready_leader);
        (self, leader)
    }

    pub(crate) fn node(&mut self, id: u64) -> &mut Node {
        &mut self.member(id).replica
    }

    fn member(&mut self, id: u64) -> &mut Member {
        self.members.get_mut(&id).expect("nodes 1 to 3")
    }

    /// Returns the ID of the leader, if it is ready to serve reads and is not partitioned.
    pub(crate) fn ready_leader(&mut self) -> Option<u64> {
        let mut connected = self.members.iter().filter(|(_, member)| !member.is_cut_off);
        connected.find(|(_, member)| member.replica.raft().is_leader_ready()).map(|(id, _)| *id)
    }

    /// Partitions a node from the others.
    pub(crate) fn cut_off(&mut self, id: u64) {
        self.member(id).is_cut_off = true;
    }

    /// Ends a node's partition. Both sides see their old link close and a new one open.
    pub(crate) fn reconnect(&mut self, id: u64) {
        let others = (1..=3).filter(|peer| *peer != id);
        let before = others.map(|peer| (peer, self.link(id, peer))).collect::<Vec<_>>();
        let connected = self.members.values().map(|member| member.connected).max();
        let member = self.member(id);
        member.is_cut_off = false;
        member.connected = connected.expect("the cluster has nodes") + 1;
        for (peer, lost) in before {
            let link = self.link(id, peer);
            for (at, other) in [(id, peer), (peer, id)] {
                self.push(at, Input::PeerLost { peer: NodeId(other), link: lost });
                self.push(at, up(other, link));
            }
        }
    }

    fn link(&mut self, a: u64, b: u64) -> Link {
        Link(self.member(a).connected.max(self.member(b).connected))
    }

    /// Enables fast scrubbing on nodes that start from now on.
    pub(crate) fn scrub(&mut self) {
        self.settings.scrub_bytes_per_second = 16 << 20;
    }

    /// Simulates a power failure and a restart. Data that was not durable is lost.
    pub(crate) fn restart(&mut self, id: u64) {
        let settings = self.settings;
        let member = self.member(id);
        member.disk.crash_drop_all();
        let connected = member.connected;
        *member = Member { connected, ..start(id, member.disk.clone(), settings) };
        member.inbox.clear();
        self.reconnect(id);
    }

    /// Replaces a replica whose state failed verification with a new one, as the process does.
    /// Returns why the verification failed.
    pub(crate) fn reload(&mut self, id: u64) -> Finding {
        let ended = self.node(id).ended().expect_err("the replica is quarantined");
        let ReplicaError::Quarantined { finding, renewals } = ended else { panic!("{ended}") };
        self.restart(id);
        self.node(id).resume(renewals);
        finding
    }

    /// Restarts a node in recovery with an empty disk, as `member rebuild` does.
    pub(crate) fn rebuild(&mut self, id: u64) {
        let disk = SimDisk::new(id, SimFaults::none());
        let doubt = Some(RecoveryId(7));
        let charter = LocalMembership {
            admitted: LogIndex(1),
            doubt,
            ..LocalMembership::initial(founding())
        };
        let mut engine = open(id, &disk, self.settings).0.engine;
        engine.set_application_meta(charter.encode()).expect("no fault is injected");
        self.member(id).disk = disk;
        self.restart(id);
    }

    pub(crate) fn push(&mut self, id: u64, input: Input) {
        self.member(id).inbox.push(input);
    }

    pub(crate) fn push_all(&mut self, id: u64, inputs: Vec<Input>) {
        self.member(id).inbox.extend(inputs);
    }

    /// The inputs queued for the node's next event-loop turn.
    pub(crate) fn waiting(&mut self, id: u64) -> &[Input] {
        &self.member(id).inbox
    }

    /// Removes and returns the matching messages from the node's inbox.
    pub(crate) fn hold_back(&mut self, id: u64, is_held: fn(&PeerMessage) -> bool) -> Vec<Input> {
        let is_held =
            |input: &mut Input| matches!(input, Input::Peer { message, .. } if is_held(message));
        self.member(id).inbox.extract_if(.., is_held).collect()
    }

    pub(crate) fn reply_to(&mut self) -> ReplyTo {
        self.last_request += 1;
        ReplyTo::new(ClientId(1), self.last_request)
    }

    /// Whether the node's next event-loop turn is due immediately.
    pub(crate) fn is_busy(&mut self, id: u64) -> bool {
        self.member(id).replica.next_due() <= Micros(self.now_us)
    }

    /// Submits a command to a node and returns the request ID.
    pub(crate) fn propose(&mut self, id: u64, origin: Origin, command: &Command) -> u64 {
        self.propose_waiting(id, origin, command, (SpaceNeed::Needs, None))
    }

    /// Submits a command that needs no disk space, and returns the request ID.
    pub(crate) fn propose_freeing(&mut self, id: u64, command: &Command) -> u64 {
        self.propose_waiting(id, Origin::NONE, command, (SpaceNeed::Frees, None))
    }

    pub(crate) fn disk(&mut self, id: u64) -> &SimDisk {
        &self.member(id).disk
    }

    /// Submits a lock acquire that times out after `wait_ms`.
    pub(crate) fn acquire(&mut self, id: u64, origin: Origin, wait_ms: u64) -> u64 {
        let name = Bytes::from_static(b"lock");
        let command = Command::acquire(name.clone(), Wait::Queue);
        let Origin { session, sequence, .. } = origin;
        let wait = AcquireWait { session, sequence, name, wait_ms: Some(wait_ms) };
        self.propose_waiting(id, origin, &command, (SpaceNeed::Needs, Some(wait)))
    }

    fn propose_waiting(
        &mut self,
        id: u64,
        origin: Origin,
        command: &Command,
        (room, wait): (SpaceNeed, Option<AcquireWait>),
    ) -> u64 {
        let mut encoded = BytesMut::new();
        encode_command(origin, command, &mut encoded);
        let (reply_to, command) = (self.reply_to(), encoded.freeze());
        let if_not_leader = self.if_not_leader;
        self.push(
            id,
            Input::Propose(Proposal { reply_to, if_not_leader, command, room, wait, level: 0 }),
        );
        reply_to.request
    }

    /// Puts a key and returns the request ID.
    pub(crate) fn put(&mut self, id: u64) -> u64 {
        let (key, value) = (Bytes::from_static(b"key"), Bytes::from_static(b"value"));
        self.propose(id, Origin::NONE, &Command::Put { key, value })
    }

    /// Opens a session with a TTL of one minute.
    pub(crate) fn open_session(&mut self, leader: u64, nonce: u128) -> u64 {
        let command = Command::SessionOpen { ttl_ms: 60_000, nonce, label: Bytes::new() };
        let request = self.propose(leader, Origin::NONE, &command);
        let answer = self.answer(leader, request);
        let Answer::Outcome(Outcome::SessionOpened { session, .. }) = answer else {
            panic!("{answer:?}");
        };
        session
    }

    /// Submits a membership request and returns the request ID.
    pub(crate) fn ask(&mut self, id: u64, ask: MembersRequest) -> u64 {
        let (reply_to, nodes) = (self.reply_to(), KnownNodes::default());
        self.push(id, Input::Members { reply_to, ask, nodes });
        reply_to.request
    }

    /// Runs until the node has answered the request.
    pub(crate) fn answer(&mut self, id: u64, request: u64) -> Answer {
        self.run_until(|cluster| cluster.node(id).outbox().answers.remove(&request))
    }

    /// Steps until `look` returns a value. Panics after ten simulated seconds.
    pub(crate) fn run_until<T>(&mut self, mut look: impl FnMut(&mut Cluster) -> Option<T>) -> T {
        for _ in 0..10_000 {
            if let Some(found) = look(self) {
                return found;
            }
            self.step();
        }
        panic!("nothing within ten seconds");
    }

    /// Advances one millisecond: every node runs an event-loop turn, then messages are delivered.
    pub(crate) fn step(&mut self) {
        self.try_step().expect("no fault is injected");
    }

    /// Like `step`, but returns a replica's error. No messages are delivered after an error.
    pub(crate) fn try_step(&mut self) -> Result<(), ReplicaError> {
        self.now_us += STEP_US;
        for member in self.members.values_mut() {
            member.disk.advance(self.now_us);
            member.replica.turn(Micros(self.now_us), 1, &mut member.inbox)?;
        }
        self.deliver();
        Ok(())
    }

    fn deliver(&mut self) {
        let ids: Vec<u64> = self.members.keys().copied().collect();
        for from in ids {
            let sender = self.member(from);
            let is_cut_off = sender.is_cut_off;
            let messages = std::mem::take(&mut sender.replica.outbox().messages);
            for (to, message) in messages {
                let link = self.link(from, to.0);
                let receiver = self.member(to.0);
                if !is_cut_off && !receiver.is_cut_off {
                    let from = NodeId(from);
                    receiver.inbox.push(Input::Peer { from, link, message });
                }
            }
        }
    }
}

fn up(peer: u64, link: Link) -> Input {
    let (incarnation, advertise) = (u128::from(peer), format!("node-{peer}"));
    Input::PeerUp { peer: NodeId(peer), incarnation, known: None, link, advertise }
}

fn founding() -> InitialMembership {
    let founder = |id| membership::Member { id: NodeId(id), incarnation: u128::from(id) };
    InitialMembership::new((1..=3).map(founder).collect()).expect("valid initial members")
}

fn open(id: u64, disk: &SimDisk, settings: Settings) -> (Opened<SimHandle>, Loader) {
    let Settings { slot_bytes, scrub_bytes_per_second, .. } = settings;
    let options = Options {
        slot_bytes,
        seed: [id, 1],
        on_damage: OnDamage::HandUp,
        scrub_bytes_per_second,
        ..Options::default()
    };
    let identity = Identity { node: id, incarnation: u128::from(id), log_id: u128::from(id) };
    let (handle, path, mut loader) = (disk.handle(), Path::new("simulated"), Loader::inline());
    let opened = engine::open_with(handle, path, options, identity, &mut loader);
    (opened.expect("an intact disk opens"), loader)
}

fn start(id: u64, disk: SimDisk, settings: Settings) -> Member {
    let options = ReplicaOptions {
        history: Some(settings.history.unwrap_or_default()),
        raft: raft::Config { entry_bytes_max: 128 << 10, ..raft::Config::new(NodeId(id)) },
        checkpoint_interval_bytes: settings.interval_bytes,
        advertise: format!("node-{id}"),
        cluster_id: membership::ClusterId(7),
        seed: id,
    };
    let (Opened { engine, recovered, .. }, loader) = open(id, &disk, settings);
    let stored = &engine.meta().application;
    let charter = match stored.as_slice() {
        [] => LocalMembership::initial(founding()),
        stored => LocalMembership::decode(stored).expect("the stored record is valid"),
    };
    let replica = Replica::new(options, engine, (&recovered, loader), &charter, Sent::default());
    let peers = (1..=3).filter(|peer| *peer != id);
    let ups = peers.map(|peer| up(peer, Link(1)));
    let replica = replica.expect("an intact log recovers");
    Member { disk, replica, inbox: ups.collect(), is_cut_off: false, connected: 1 }
}
