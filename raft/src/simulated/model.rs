//! Randomized tests. A seed determines the cluster, its limits, the mix of faults and the schedule.
//!
//! Each seed disables some kinds of faults and draws the frequency of the others (swarm testing),
//! so that rare combinations dominate some seeds. A fault-free phase follows, in which the cluster
//! must elect a leader, commit, and bring every member up to date.

use std::ops::AddAssign;

use super::arbitrary_peers;
use super::random::Random;
use super::world::World;
use crate::{
    Config, Event, LogId, LogIndex, Membership, Micros, NodeId, Quorums, Raft, RoleKind, RollCall,
    Voters,
};

/// Coverage counters, which show that a run exercised the interesting cases.
#[derive(Clone, Copy, Default, Debug)]
pub struct Counts {
    pub committed: u64,
    pub leaders: u64,
    pub truncations: u64,
    pub lost: u64,
    pub installs: u64,
    pub loads: u64,
    pub reads: u64,
    pub reads_failed: u64,
    pub crashes: u64,
    pub torn: u64,
    pub stalls: u64,
    pub changes: u64,
    pub transfers: u64,
    pub repairs: u64,
    pub recoveries: u64,
    pub discards: u64,
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Counts) {
        self.committed += other.committed;
        self.leaders += other.leaders;
        self.truncations += other.truncations;
        self.lost += other.lost;
        self.installs += other.installs;
        self.loads += other.loads;
        self.reads += other.reads;
        self.reads_failed += other.reads_failed;
        self.crashes += other.crashes;
        self.torn += other.torn;
        self.stalls += other.stalls;
        self.changes += other.changes;
        self.transfers += other.transfers;
        self.repairs += other.repairs;
        self.recoveries += other.recoveries;
        self.discards += other.discards;
    }
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Tick,
    TickAll,
    Flow,
    Deliver,
    Drop,
    Duplicate,
    Sync,
    Ready,
    Propose,
    Read,
    Cut,
    LoseOneSide,
    Connect,
    Partition,
    Heal,
    Crash,
    Start,
    Hang,
    Pause,
    Snapshot,
    Apply,
    Load,
    Offer,
    Install,
    Credit,
    Change,
    Transfer,
    Repair,
    Fill,
    Discard,
}

/// A follower's request to discard its log, which its leader has yet to permit.
#[derive(Clone, Copy)]
struct DiscardRequest {
    id: u64,
    /// The follower's last entry when it asked.
    last: LogId,
    leader: u64,
    call: RollCall,
}

/// The relative frequency of each action, such as a delivery or a crash, in one randomized run.
/// Unlisted actions never happen.
type Mix = Vec<(Action, u64)>;

/// The size limit of a fuzz input, in bytes. Bytes beyond the limit are ignored, because they add
/// run time but no coverage.
const BYTES_MAX: usize = 4_000;

struct Model {
    random: Random,
    world: World,
    mix: Mix,
    /// The percentage of deliveries that reorder messages.
    reorder: u64,
    /// The percentage of inputs after which the test collects the node's output (`Ready`)
    /// immediately instead of in a later step.
    eager: u64,
    /// For each node, which side of the partition it is on.
    apart: Vec<bool>,
    hangs: Vec<bool>,
    /// Whether simulated crashes may make log entries unreadable.
    damages: bool,
    loses: bool,
    discards: Vec<DiscardRequest>,
    counts: Counts,
}

/// The fuzz target. If the first byte is even, the remaining bytes choose a cluster and its faults.
/// If it is odd, they choose arbitrary messages to a single node; see [`arbitrary_peers`].
pub fn raft_step(bytes: &[u8]) {
    let Some((first, rest)) = bytes.split_first() else { return };
    let random = Random::of_bytes(&rest[..rest.len().min(BYTES_MAX)]);
    if first % 2 == 1 {
        return arbitrary_peers::run(random);
    }
    let mut model = Model::new(random, 0, |_| {});
    while !model.random.is_over() {
        model.step();
    }
    model.check_liveness();
    model.finish();
}

/// Runs one seed. Returns a hash of all node output, and the coverage counters.
pub fn run(seed: u64, configure: impl Fn(&mut Config)) -> (u64, Counts) {
    let mut model = Model::new(Random::new(seed), seed, configure);
    let steps = 400 + model.random.below(1_600);
    for _ in 0..steps {
        model.step();
    }
    model.check_liveness();
    (model.world.trace_hash(), model.finish())
}

impl Model {
    fn new(mut random: Random, seed: u64, configure: impl Fn(&mut Config)) -> Model {
        let voters = random.one_of(&[1, 2, 3, 3, 3, 3, 4, 5, 5, 5]);
        let count = voters + random.one_of(&[0, 0, 1, 2]);
        let mut config = draw_config(&mut random);
        configure(&mut config);
        let damages = voters >= 3 && random.chance(40);
        let loses = voters >= 3 && random.chance(25);
        let initial = draw_membership(&mut random, voters, voters, damages || loses);
        let mut world =
            World::bootstrap(&initial, count, seed, |id| Config { id, ..config.clone() });
        world.applies_immediately = false;
        let nodes = usize::try_from(count).unwrap();
        let mut mix = draw_mix(&mut random, config.lease.is_some());
        mix.extend(loses.then_some((Action::Fill, 2)));
        mix.extend((!damages && random.chance(50)).then_some((Action::Discard, 30)));
        Model {
            mix,
            discards: Vec::new(),
            damages,
            loses,
            reorder: random.one_of(&[0, 0, 5, 50]),
            eager: random.one_of(&[40, 80, 100]),
            random,
            world,
            apart: vec![false; nodes],
            hangs: vec![false; nodes],
            counts: Counts::default(),
        }
    }

    fn step(&mut self) {
        let total: u64 = self.mix.iter().map(|(_, weight)| weight).sum();
        let mut at = self.random.below(total);
        let chosen = self.mix.iter().find(|(_, weight)| {
            let here = at < *weight;
            at = at.saturating_sub(*weight);
            here
        });
        let action = chosen.expect("weights sum to the total").0;
        self.act(action);
        self.maybe_discard();
        if self.world.wire.len() > 400 {
            self.world.wire.drain(..200);
        }
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::TickAll => self.tick_all(),
            Action::Fill => self.world.is_full = !self.world.is_full,
            Action::Discard => self.request_discard(),
            Action::Flow => self.flow(),
            Action::Deliver => self.deliver(false),
            Action::Duplicate => self.deliver(true),
            Action::Drop => {
                if let Some(at) = self.pick_message() {
                    self.world.wire.remove(at);
                }
            }
            Action::Cut => {
                let (a, b) = self.pair();
                self.world.cut(a, b);
            }
            Action::LoseOneSide => {
                let (a, b) = self.pair();
                self.world.lose(a, b);
            }
            Action::Connect => {
                let (a, b) = self.pair();
                self.connect(a, b);
            }
            Action::Partition => self.partition(),
            Action::Pause => self.pause_leader(),
            Action::Heal => {
                self.apart.fill(false);
                self.connect_all();
            }
            Action::Start => {
                let down = |id: &u64| !self.world.nodes[at(*id)].is_up();
                if let Some(id) = self.world.ids().into_iter().find(down) {
                    self.start(id);
                }
            }
            Action::Tick
            | Action::Sync
            | Action::Ready
            | Action::Propose
            | Action::Read
            | Action::Crash
            | Action::Hang
            | Action::Snapshot
            | Action::Apply
            | Action::Load
            | Action::Offer
            | Action::Install
            | Action::Change
            | Action::Transfer
            | Action::Repair
            | Action::Credit => {
                let id = self.pick_node();
                if self.world.node(id).is_up() {
                    self.act_on(action, id);
                    self.maybe_ready(id);
                }
            }
        }
    }

    fn act_on(&mut self, action: Action, id: u64) {
        match action {
            Action::Tick => {
                let count = self.random.one_of(&[1, 1, 1, 3, 8]);
                self.world.ticks(id, count);
            }
            Action::Sync if !self.hangs[at(id)] => {
                let count = self.random.one_of(&[1, 1, 2, usize::MAX]);
                self.world.sync(id, count);
            }
            Action::Ready => self.world.ready(id),
            Action::Propose => {
                let to = self.leader_or(id);
                if self.random.chance(15) {
                    self.world.propose_long(to);
                } else {
                    self.world.propose(to);
                }
                self.maybe_ready(to);
            }
            Action::Read => {
                let to = self.reader_or(id);
                self.world.read(to);
                self.maybe_ready(to);
            }
            Action::Crash => self.crash(id),
            Action::Hang => self.hangs[at(id)] = !self.hangs[at(id)],
            Action::Snapshot => {
                let keep = self.random.below(6);
                self.world.snapshot(id, keep);
            }
            Action::Apply => {
                let count = self.random.one_of(&[1, 3, usize::MAX]);
                self.world.apply(id, count);
            }
            Action::Load => {
                self.counts.loads += u64::from(!self.world.node(id).loads.is_empty());
                self.world.answer_load(id);
            }
            Action::Offer => self.world.offer_snapshots(id),
            Action::Install => {
                let ok = self.random.chance(70);
                self.world.finish_install(id, ok);
            }
            Action::Credit => {
                let bytes = self.random.one_of(&[0, 10, 100, u32::MAX]);
                self.world.raft(id).set_credit(bytes);
                // Half of the credits also make the node prefer snapshots to its log.
                let below = if bytes >= 100 { self.world.raft(id).commit_index().0 } else { 0 };
                self.world.raft(id).prefer_snapshot_below(LogIndex(below));
            }
            Action::Change => {
                let to = self.leader_or(id);
                let nodes = self.world.nodes.len() as u64;
                let spares_one = self.damages || self.loses;
                let least = if spares_one { 3 } else { 1 };
                let voters = least + self.random.below(nodes.min(5) + 1 - least);
                let target = draw_membership(&mut self.random, nodes, voters, spares_one);
                let is_taken = self.world.raft(to).propose_membership(target).is_ok();
                self.counts.changes += u64::from(is_taken);
                self.maybe_ready(to);
            }
            Action::Transfer => {
                let to = self.leader_or(id);
                let target = self.random.chance(50).then_some(NodeId(id));
                self.counts.transfers += u64::from(self.world.raft(to).transfer(target).is_ok());
            }
            Action::Repair => {
                self.counts.repairs += u64::from(!self.world.raft(id).faulty().is_empty());
                self.world.repair_from_peer(id);
            }
            Action::Sync
            | Action::TickAll
            | Action::Fill
            | Action::Discard
            | Action::Flow
            | Action::Deliver
            | Action::Drop
            | Action::Duplicate
            | Action::Cut
            | Action::LoseOneSide
            | Action::Connect
            | Action::Partition
            | Action::Pause
            | Action::Heal
            | Action::Start => {}
        }
    }

    fn tick_all(&mut self) {
        self.world.now = Micros(self.world.now.0 + 10_000);
        for id in self.world.ids() {
            if self.world.node(id).is_up() {
                self.world.tick(id);
                self.maybe_ready(id);
            }
        }
    }

    /// Delivers messages and completes writes normally for a while.
    fn flow(&mut self) {
        for _ in 0..self.random.below(40) {
            for id in self.world.ids() {
                if self.world.node(id).is_up() {
                    self.world.ready(id);
                    self.act_on(Action::Sync, id);
                    self.world.ready(id);
                }
            }
            self.deliver(false);
        }
    }

    /// Pauses the leader while the other nodes continue. They may elect a new leader and commit
    /// entries before the old one resumes.
    fn pause_leader(&mut self) {
        let Some(paused) = self.world.leader() else { return };
        for _ in 0..self.random.below(60) {
            self.world.now = Micros(self.world.now.0 + 10_000);
            for id in self.world.ids().into_iter().filter(|&id| id != paused) {
                if self.world.node(id).is_up() {
                    self.world.tick(id);
                    self.act_on(Action::Sync, id);
                    self.world.ready(id);
                }
            }
            while let Some(at) = self.world.wire.iter().position(|f| f.envelope.to.0 != paused) {
                self.world.deliver_at(at);
            }
            if let Some(leader) = self.world.leader().filter(|&leader| leader != paused) {
                self.world.propose(leader);
            }
        }
    }

    fn deliver(&mut self, keep: bool) {
        let Some(at) = self.pick_message() else { return };
        let in_flight = if keep { self.world.wire[at].clone() } else { self.world.wire.remove(at) };
        let to = in_flight.envelope.to.0;
        self.world.deliver(in_flight);
        if self.world.node(to).is_up() {
            self.maybe_ready(to);
        }
    }

    fn crash(&mut self, id: u64) {
        let open = self.world.node(id).disk.unacknowledged.len();
        let writes = self.random.index(open + 1);
        let steps = self.random.index(5);
        self.counts.crashes += 1;
        self.counts.torn += u64::from(steps > 0 && writes < open);
        self.note_events(id);
        self.world.crash(id, writes, steps);
        self.maybe_damage(id);
        self.maybe_lose(id);
        if self.random.chance(50) {
            self.start(id);
        }
    }

    /// Lets a follower ask whether it may discard its log. It need not lag, so that discards are
    /// frequent.
    fn request_discard(&mut self) {
        let id = self.pick_node();
        let Some(follower) = &self.world.node(id).raft else { return };
        let (last, leader) = (follower.discard().last, follower.leader());
        let Some(NodeId(leader)) = leader.filter(|leader| leader.0 != id) else { return };
        let call = self.world.node(leader).raft.as_mut().and_then(Raft::roll_call);
        self.discards.extend(call.map(|call| DiscardRequest { id, last, leader, call }));
    }

    /// Lets a follower discard its log if its leader can spare it, and the log has not changed.
    fn maybe_discard(&mut self) {
        let raft = |id| self.world.nodes[at(id)].raft.as_ref();
        self.discards.retain(|it| raft(it.id).is_some_and(|raft| raft.discard().last == it.last));
        let is_permitted = |it: &&DiscardRequest| {
            raft(it.leader).is_some_and(|leader| leader.can_spare(NodeId(it.id), it.call))
        };
        let Some(&DiscardRequest { id, .. }) = self.discards.iter().find(is_permitted) else {
            return;
        };
        self.discards.clear();
        self.world.discard(id);
        self.counts.discards += 1;
        self.start(id);
    }

    /// May corrupt some of the node's newest entries, provided that another node has readable
    /// copies.
    fn maybe_damage(&mut self, id: u64) {
        let is_recovering = self.world.nodes.iter().any(|node| node.disk.recovery_id.is_some());
        if !self.damages || is_recovering || self.random.chance(25) {
            return;
        }
        let last = self.world.node(id).disk.durable.last_index();
        let first = LogIndex(last.0.saturating_sub(self.random.below(6)));
        let last = LogIndex(last.0.min(first.0 + self.random.below(4)));
        let is_elsewhere = |index| {
            let entry = self.world.nodes[at(id)].disk.durable.id(LogIndex(index));
            let mut others = self.world.nodes.iter().filter(|node| node.id.0 != id);
            others.any(|node| {
                let image = &node.disk.durable;
                image.id(LogIndex(index)) == entry && !image.damaged.contains(&LogIndex(index))
            })
        };
        if (first.0..=last.0).all(is_elsewhere) {
            self.world.node(id).disk.damage(first, last);
        }
    }

    /// May drop the node's durable log tail and vote. At most one node has lost data at a time.
    fn maybe_lose(&mut self, id: u64) {
        let is_free = |disk: &super::disk::Disk| {
            disk.recovery_id.is_none() && disk.durable.damaged.is_empty()
        };
        let are_free = self.world.nodes.iter().all(|node| is_free(&node.disk));
        if self.loses && are_free && self.random.chance(40) {
            let last = self.world.node(id).disk.durable.last_index();
            let from = LogIndex(last.next().0.saturating_sub(self.random.below(6)));
            self.world.lose_from(id, from);
            self.counts.recoveries += 1;
        }
    }

    fn start(&mut self, id: u64) {
        self.world.start(id);
        for peer in self.world.ids() {
            self.connect(id, peer);
        }
    }

    fn connect(&mut self, a: u64, b: u64) {
        if self.apart[at(a)] == self.apart[at(b)] {
            self.world.connect(a, b);
        }
    }

    fn connect_all(&mut self) {
        for a in self.world.ids() {
            for b in self.world.ids() {
                self.connect(a, b);
            }
        }
    }

    fn partition(&mut self) {
        for side in &mut self.apart {
            *side = self.random.chance(40);
        }
        for a in self.world.ids() {
            for b in self.world.ids() {
                if self.apart[at(a)] != self.apart[at(b)] {
                    self.world.cut(a, b);
                }
            }
        }
        self.connect_all();
    }

    fn maybe_ready(&mut self, id: u64) {
        if self.random.chance(self.eager) {
            self.world.ready(id);
        }
    }

    fn pick_node(&mut self) -> u64 {
        1 + self.random.below(self.world.nodes.len() as u64)
    }

    fn pair(&mut self) -> (u64, u64) {
        (self.pick_node(), self.pick_node())
    }

    /// Picks the node that receives a request. Usually this is a node that believes it is the
    /// leader; otherwise it is `id`.
    fn leader_or(&mut self, id: u64) -> u64 {
        if self.random.chance(20) || self.world.node(id).role() == RoleKind::Leader {
            return id;
        }
        self.world.leader().unwrap_or(id)
    }

    /// Picks the node that receives a read. Usually this is the leader with the oldest term,
    /// because it may be deposed without knowing it. Otherwise it is `id`.
    fn reader_or(&mut self, id: u64) -> u64 {
        let leaders = self.world.nodes.iter().filter(|node| node.role() == RoleKind::Leader);
        let oldest = leaders.min_by_key(|node| node.raft.as_ref().map(Raft::term));
        let oldest = oldest.map_or(id, |node| node.id.0);
        if self.random.chance(20) { id } else { oldest }
    }

    fn pick_message(&mut self) -> Option<usize> {
        let count = self.world.wire.len();
        if count == 0 {
            return None;
        }
        let overtakes = self.random.chance(self.reorder);
        Some(if overtakes { self.random.index(count) } else { 0 })
    }

    /// Drops the messages in flight one last time, with or without breaking their connections, and
    /// stops injecting faults.
    fn end_faults(&mut self) {
        self.world.applies_immediately = true;
        self.world.is_full = false;
        self.world.wire.clear();
        let with_connections = self.random.chance(60);
        for id in self.world.ids() {
            if !self.world.node(id).is_up() {
                self.world.start(id);
            }
            self.world.raft(id).set_credit(u32::MAX);
            self.world.break_transfers(id);
            for peer in self.world.ids().into_iter().filter(|_| with_connections) {
                self.world.cut(id, peer);
            }
        }
        self.world.connect_all();
    }

    /// Checks liveness: the cluster must elect a leader, commit an entry, and bring every member up
    /// to date.
    fn check_liveness(&mut self) {
        self.end_faults();
        let timeout = u64::from(self.world.nodes[0].config.election_ticks);
        let mut wanted = None;
        for _ in 0..100 * timeout {
            self.world.now = Micros(self.world.now.0 + 10_000);
            for id in self.world.ids() {
                self.world.tick(id);
                self.world.ready(id);
            }
            self.world.settle();
            if wanted.is_some() && self.is_caught_up() {
                return;
            }
            let ready = self.world.leader().filter(|&id| self.world.raft(id).is_leader_ready());
            if let Some(id) = ready.filter(|_| wanted.is_none()) {
                wanted = self.world.propose(id);
                // Start a read too. It is rejected only if the limit on pending reads is reached.
                self.world.read(id);
            }
        }
        panic!("the cluster does not recover:\n{}", self.world.describe());
    }

    /// Whether every member has applied the whole log and finished recovering, and every read has
    /// completed.
    fn is_caught_up(&mut self) -> bool {
        let last = self.world.checker.commit_index();
        let leader = self.world.leader().and_then(|id| self.world.nodes[at(id)].raft.as_ref());
        let Some(members) = leader.map(|leader| leader.membership().clone()) else { return false };
        let is_caught_up = |raft: &Raft| {
            raft.applied_index() == last
                && raft.last_index() == last
                && raft.recovery_id().is_none()
        };
        !members.is_joint()
            && self.world.nodes.iter().all(|node| {
                let raft = node.raft.as_ref().expect("all nodes are running");
                node.open_reads() == 0 && (is_caught_up(raft) || !members.contains(node.id))
            })
    }

    fn note_events(&mut self, id: u64) {
        let node = self.world.node(id);
        let counts = &mut self.counts;
        for event in node.events.drain(..) {
            match event {
                Event::RoleChanged { role, .. } => {
                    counts.leaders += u64::from(role == RoleKind::Leader);
                }
                Event::Truncated { .. } => counts.truncations += 1,
                Event::ProposalsLost { .. } => counts.lost += 1,
                Event::LeaderReady { .. }
                | Event::SteppedDown { .. }
                | Event::MembershipChanged
                | Event::TransferFailed { .. }
                | Event::PeerForgot { .. }
                | Event::DoubtEnded { .. } => {}
            }
        }
        for read in node.read.drain(..) {
            counts.reads += u64::from(read.outcome.is_ok());
            counts.reads_failed += u64::from(read.outcome.is_err());
        }
        counts.installs += std::mem::take(&mut node.installs);
        counts.stalls += std::mem::take(&mut node.stalls);
    }

    fn finish(mut self) -> Counts {
        for id in self.world.ids() {
            self.note_events(id);
        }
        self.counts.committed = self.world.checker.commit_index().0;
        self.counts
    }
}

fn at(id: u64) -> usize {
    usize::try_from(id - 1).unwrap()
}

/// Draws a configuration with small limits, so that runs reach every limit.
fn draw_config(random: &mut Random) -> Config {
    let heartbeat_ticks = random.one_of(&[1, 2]);
    let append_bytes_max = random.one_of(&[1, 16, 64, 4096]);
    let config = Config {
        tick: Micros(10_000),
        heartbeat_ticks,
        election_ticks: 3 * heartbeat_ticks + random.one_of(&[0, 2, 6]),
        append_bytes_max,
        window_bytes_max: u64::from(append_bytes_max) + random.one_of(&[0, 30, 300, 100_000]),
        window_count_max: random.one_of(&[1, 2, 3, 8]),
        cache_bytes_max: random.one_of(&[0, 0, 400, 100_000]),
        uncommitted_bytes_max: random.one_of(&[300, 1_000, 100_000]),
        entry_bytes_max: 64,
        committed_bytes_per_ready: random.one_of(&[1, 50, 4096]),
        reads_max: 8,
        load_bytes_max: random.one_of(&[1, 50, 4096]),
        ..Config::new(NodeId(1))
    };
    let lease = random.chance(30).then(|| config.lease_max());
    Config { lease, retained_bytes_max: config.cache_bytes_max / 500, ..config }
}

/// Draws a random membership: `voters` voters among the first `nodes` nodes, and some of the others
/// as learners. Sometimes uses non-majority quorums. With `spares_one`, always uses majorities, so
/// that elections can succeed without one voter.
fn draw_membership(random: &mut Random, nodes: u64, voters: u64, spares_one: bool) -> Membership {
    let mut ids: Vec<NodeId> = (1..=nodes).map(NodeId).collect();
    while ids.len() as u64 > voters {
        ids.remove(random.index(ids.len()));
    }
    let others = (1..=nodes).map(NodeId).filter(|id| !ids.contains(id));
    let learners = others.filter(|_| random.chance(40)).collect();
    let mut voters = Voters::by_majority(ids);
    if !spares_one && random.chance(20) {
        let count = voters.ids.len();
        let election = count / 2 + 1 + random.index(count.div_ceil(2));
        voters.quorums = Quorums::with_election(election.min(count), count);
    }
    Membership { voters, learners, ..Membership::default() }
}

/// Draws how often each action and fault occurs in a run. With `same_clocks`, all nodes tick at the
/// same rate.
fn draw_mix(random: &mut Random, same_clocks: bool) -> Mix {
    let mut mix = vec![
        (Action::Deliver, 60 + random.below(120)),
        (Action::Tick, if same_clocks { 0 } else { random.below(10) }),
        (Action::TickAll, 4 + random.below(40)),
        (Action::Flow, random.one_of(&[0, 1, 5])),
        (Action::Sync, 20 + random.below(80)),
        (Action::Ready, 10),
        (Action::Propose, 5 + random.below(30)),
        (Action::Apply, 5 + random.below(20)),
        (Action::Connect, 2 + random.below(8)),
        (Action::Start, 2 + random.below(4)),
        (Action::Load, 10 + random.below(20)),
        (Action::Offer, 10),
    ];
    let sometimes = [
        (Action::Drop, 20),
        (Action::Duplicate, 20),
        (Action::Read, 20),
        (Action::Cut, 4),
        (Action::LoseOneSide, 4),
        (Action::Partition, 3),
        (Action::Heal, 4),
        (Action::Crash, 4),
        (Action::Hang, 3),
        (Action::Pause, 2),
        (Action::Snapshot, 12),
        (Action::Install, 10),
        (Action::Credit, 4),
        (Action::Change, 6),
        (Action::Transfer, 3),
        (Action::Repair, 10),
    ];
    for (action, most) in sometimes {
        if random.chance(60) {
            mix.push((action, 1 + random.below(most)));
        }
    }
    mix
}
