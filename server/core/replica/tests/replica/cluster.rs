//! A simulated cluster with one client, which sends requests directly to the replicas. A step is one
//! millisecond.

use std::ops::{Deref, DerefMut};
use std::sync::mpsc::Receiver;

use bytes::{Bytes, BytesMut};
use engine::{Options, ValueRequest};
use protocol::IfNotLeader;
use raft::{LogIndex, Micros, RecoveryId};
use replica::membership::LocalMembership;
use replica::peer_message::{PeerMessage, Sender};
use replica::simulated::{self, Recorder, STEP_US, Settings, charter};
use replica::{
    AcquireWait, Answer, ClientId, Finding, Input, Job, KnownNodes, MembersRequest, Proposal,
    Replica, ReplicaError, ReplyTo, SpaceNeed,
};
use state::{Command, Credential, Origin, Outcome, State, Wait, encode_command, set_principal};

pub(crate) struct Cluster {
    nodes: simulated::Cluster<Recorder>,
    last_request: u64,
    /// The party and the connection of later proposals. Party 0 is the node itself.
    pub(crate) sender: Sender,
    /// The user of later proposals, or 0 for none.
    pub(crate) user: u64,
    /// Whether a follower rejects the test's requests or forwards them to the leader.
    if_not_leader: IfNotLeader,
    is_intercepted: Option<fn(&PeerMessage) -> bool>,
    /// The messages that were intercepted, with their receivers.
    pub(crate) intercepted: Vec<(u64, PeerMessage)>,
    jobs: Option<Receiver<Job>>,
}

impl Deref for Cluster {
    type Target = simulated::Cluster<Recorder>;

    fn deref(&self) -> &Self::Target {
        &self.nodes
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.nodes
    }
}

impl Cluster {
    /// Creates the disks of the nodes `ids`, without starting any. The nodes will have caches, and
    /// take a checkpoint only when they need one.
    pub(crate) fn stopped(ids: impl IntoIterator<Item = u64>) -> Cluster {
        let Options { tail_bytes_max, cache_bytes_max, .. } = Options::default();
        let settings = Settings {
            engine: Options { tail_bytes_max, cache_bytes_max, ..Settings::default().engine },
            checkpoint_interval_bytes: 1 << 30,
            entry_bytes_max: Some(128 << 10),
            ..Settings::default()
        };
        let nodes = simulated::Cluster::new(ids, settings);
        Cluster {
            nodes,
            last_request: 0,
            sender: Sender { party: 0, connection: 1 },
            user: 0,
            if_not_leader: IfNotLeader::Refuse,
            is_intercepted: None,
            intercepted: Vec::new(),
            jobs: None,
        }
    }

    /// Returns a cluster of three nodes and its leader, once the leader is ready.
    pub(crate) fn led() -> (Cluster, u64) {
        Cluster::led_with(|_| ())
    }

    /// Like [`Cluster::led`], with the settings that `configure` makes.
    pub(crate) fn led_with(configure: impl FnOnce(&mut Settings)) -> (Cluster, u64) {
        let mut cluster = Cluster::stopped(1..=3);
        configure(&mut cluster.settings);
        cluster.start_all();
        let leader = cluster.leader();
        (cluster, leader)
    }

    /// Returns a cluster and its leader. The nodes purge their logs early, so a lagging node needs
    /// a snapshot.
    pub(crate) fn led_with_short_logs() -> (Cluster, u64) {
        Cluster::led_with_interval(1 << 20)
    }

    /// Returns a cluster with this checkpoint interval, and its leader.
    pub(crate) fn led_with_interval(interval_bytes: u64) -> (Cluster, u64) {
        Cluster::led_with(|settings| settings.checkpoint_interval_bytes = interval_bytes)
    }

    pub(crate) fn start_all(&mut self) {
        self.ids().into_iter().for_each(|id| self.start(id, Recorder::default()));
        self.reconnect_all();
    }

    /// Runs until a leader is ready to serve, and returns its ID.
    pub(crate) fn leader(&mut self) -> u64 {
        self.run_until(|cluster| cluster.ready_leader())
    }

    /// Makes later requests allow forwarding to the leader.
    pub(crate) fn relay(&mut self) {
        self.if_not_leader = IfNotLeader::Relay;
    }

    /// Simulates a power failure and a restart. Data that was not durable is lost.
    pub(crate) fn restart(&mut self, id: u64) {
        self.crash(id);
        self.start(id, Recorder::default());
        self.reconnect(id);
    }

    /// Replaces a replica whose state failed verification with a new one, as the process does.
    /// Returns why the verification failed.
    pub(crate) fn reload(&mut self, id: u64) -> Finding {
        let ended = self.node(id).ended().expect_err("the replica is quarantined");
        let ReplicaError::Quarantined { finding, renewals } = ended else { panic!("{ended}") };
        let others = std::mem::replace(&mut self.settings.reloads, renewals);
        self.restart(id);
        self.settings.reloads = others;
        finding
    }

    /// Restarts a node in recovery with an empty disk, as `member rebuild` does.
    pub(crate) fn rebuild(&mut self, id: u64) {
        self.crash(id);
        self.wipe(id);
        let doubt = Some(RecoveryId(7));
        let charter = LocalMembership { admitted: LogIndex(1), doubt, ..charter(3) };
        let mut engine = self.settings.open(id, self.disk(id)).0.engine;
        engine.set_application_meta(charter.encode()).expect("no fault is injected");
        self.disk(id).crash_drop_all();
        self.start(id, Recorder::default());
        self.reconnect(id);
    }

    /// Removes and returns the matching messages from the node's inbox.
    pub(crate) fn hold_back(&mut self, id: u64, is_held: fn(&PeerMessage) -> bool) -> Vec<Input> {
        let is_held =
            |input: &mut Input| matches!(input, Input::Peer { message, .. } if is_held(message));
        self.inputs(id).extract_if(.., is_held).collect()
    }

    /// From now on, collects the matching messages to all nodes instead of delivering them.
    pub(crate) fn intercept(&mut self, is_intercepted: fn(&PeerMessage) -> bool) {
        self.is_intercepted = Some(is_intercepted);
    }

    /// From now on, each step runs the jobs of a queue that the test has taken from a node.
    pub(crate) fn resume_jobs(&mut self, jobs: Receiver<Job>) {
        self.jobs = Some(jobs);
    }

    pub(crate) fn reply_to(&mut self) -> ReplyTo {
        self.last_request += 1;
        ReplyTo::new(ClientId(self.sender.connection), self.last_request)
    }

    /// Whether the node's next event-loop turn is due immediately.
    pub(crate) fn is_busy(&mut self, id: u64) -> bool {
        self.node(id).next_due() <= Micros(self.now_us())
    }

    /// Submits a command to a node and returns the request ID.
    pub(crate) fn propose(&mut self, id: u64, origin: Origin, command: &Command) -> u64 {
        self.propose_waiting(id, origin, command, (SpaceNeed::Needs, None))
    }

    /// Submits a command that needs no disk space, and returns the request ID.
    pub(crate) fn propose_freeing(&mut self, id: u64, command: &Command) -> u64 {
        self.propose_waiting(id, Origin::NONE, command, (SpaceNeed::Frees, None))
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
        if self.user != 0 {
            set_principal(self.user, Credential::NONE, &mut encoded);
        }
        let (reply_to, command) = (self.reply_to(), encoded.freeze());
        let (if_not_leader, party) = (self.if_not_leader, self.sender.party);
        self.push(
            id,
            Input::Propose(Proposal {
                reply_to,
                if_not_leader,
                command,
                room,
                wait,
                level: 0,
                party,
            }),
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

    /// Submits a command without a session, and runs until the node has answered.
    pub(crate) fn execute(&mut self, id: u64, command: &Command) -> Answer {
        let request = self.propose(id, Origin::NONE, command);
        self.answer(id, request)
    }

    /// Reads the values that are not inline in a node's state.
    pub(crate) fn fetch(&mut self, id: u64, wanted: Vec<ValueRequest>) -> Vec<Option<Bytes>> {
        let (reply_to, pin) = (self.reply_to(), self.node(id).reader().pin());
        self.push(id, Input::Fetch { reply_to, wanted, pin });
        let answer = self.answer(id, reply_to.request);
        let Answer::Values(values) = answer else { panic!("{answer:?}") };
        values.into_iter().map(Result::ok).collect()
    }

    /// Inspects the state of a node.
    pub(crate) fn read<T>(&mut self, id: u64, probe: impl FnOnce(&State) -> T) -> T {
        probe(&self.node(id).state().read())
    }

    /// Runs until the state of a node satisfies `condition`.
    pub(crate) fn await_state(&mut self, id: u64, condition: impl Fn(&State) -> bool) {
        self.run_until(|cluster| cluster.read(id, &condition).then_some(()));
    }

    /// Runs until all running nodes have applied the longest log and have all history. Asserts that their
    /// states are equal and intact.
    pub(crate) fn assert_converges(&mut self) {
        self.leader();
        self.run_until(|cluster| {
            let last = cluster.nodes().map(|node| node.raft().last_index()).max();
            let is_done = |node: &Replica<_, _>| {
                Some(node.raft().applied_index()) == last
                    && node.state().read().missing_history().is_none()
            };
            cluster.nodes().all(is_done).then_some(())
        });
        let mut hashes = Vec::new();
        for state in self.nodes().map(Replica::state) {
            let state = state.read();
            assert_eq!(state.hash(), state.recompute_hash());
            hashes.push((state.hash(), state.hash_history()));
        }
        assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:x?}");
    }

    pub(crate) fn advance(&mut self, ms: u64) {
        (0..ms).for_each(|_| self.step());
    }

    /// Steps until `look` returns a value. Panics after ten simulated seconds.
    #[track_caller]
    pub(crate) fn run_until<T>(&mut self, mut look: impl FnMut(&mut Cluster) -> Option<T>) -> T {
        for _ in 0..10_000 {
            if let Some(found) = look(self) {
                return found;
            }
            self.step();
        }
        panic!("nothing within ten seconds");
    }

    /// Steps until a replica returns an error, for at most `ms` milliseconds.
    pub(crate) fn error_within(&mut self, ms: u64) -> Option<ReplicaError> {
        (0..ms).find_map(|_| self.step_by(STEP_US).err())
    }

    pub(crate) fn step(&mut self) {
        self.step_for(STEP_US);
    }

    /// Like [`Cluster::advance`], with fewer and longer steps.
    pub(crate) fn advance_seconds(&mut self, seconds: u64) {
        (0..50 * seconds).for_each(|_| self.step_for(20 * STEP_US));
    }

    fn step_for(&mut self, us: u64) {
        self.step_by(us).expect("no fault is injected");
        self.jobs.iter().flat_map(Receiver::try_iter).for_each(|job| job());
        let Some(is_intercepted) = self.is_intercepted else { return };
        for id in self.nodes().map(|node| node.raft().id().0).collect::<Vec<_>>() {
            for input in self.hold_back(id, is_intercepted) {
                let Input::Peer { message, .. } = input else { unreachable!("it is a message") };
                self.intercepted.push((id, message));
            }
        }
    }
}
