//! A cluster that runs in simulated time, with slow disks, slow links and pauses. One client
//! proposes an entry whenever its previous one has committed.

use std::collections::{BTreeMap, VecDeque};

use super::world::{InFlight, World};
use crate::{Config, LogId, Micros, Raft, RoleKind};

/// The ticks in one second, with the default configuration.
pub const SECOND: u64 = 100;

/// The condition of one node. All times are in ticks.
#[derive(Clone, Copy, Default)]
pub struct Host {
    /// The duration of a flush, which covers the writes that were issued before it began.
    pub flush: u64,
    /// No flush completes before this tick.
    pub stalled_until: u64,
    /// The process does not run before this tick.
    pub paused_until: u64,
    /// The end of the flush in progress, and the number of writes that it covers.
    flushing: Option<(u64, usize)>,
}

pub struct Timed {
    pub world: World,
    pub hosts: Vec<Host>,
    /// The one-way delay of every link.
    pub delay: u64,
    /// The extra delay from one node to another. With `None`, that direction loses every message.
    pub routes: BTreeMap<(u64, u64), Option<u64>>,
    /// No message arrives before this tick. TCP delivers the delayed messages afterwards.
    pub dropping_until: u64,
    /// The client proposes only at multiples of this many ticks. The invariant checks slow down as
    /// the logs grow, so long runs raise it.
    pub proposal_interval: u64,
    pub now: u64,
    /// The messages in flight, each with its arrival tick.
    messages: VecDeque<(u64, InFlight)>,
    /// The client's uncommitted entry, and the node that accepted it.
    proposed: Option<(u64, LogId)>,
    commits: u64,
}

impl Timed {
    /// Starts `count` voters with the default timeouts.
    pub fn new(count: u64, seed: u64, configure: &dyn Fn(&mut Config)) -> Timed {
        let world = World::new(count, seed, |id| {
            let mut config = Config::new(id);
            configure(&mut config);
            config
        });
        let hosts = vec![Host::default(); world.nodes.len()];
        let messages = VecDeque::new();
        Timed {
            world,
            hosts,
            delay: 0,
            routes: BTreeMap::new(),
            dropping_until: 0,
            proposal_interval: 5,
            now: 0,
            messages,
            proposed: None,
            commits: 0,
        }
    }

    /// Like [`Timed::new`], and runs until the cluster has been committing for a second.
    pub fn serving(count: u64, seed: u64, configure: &dyn Fn(&mut Config)) -> Timed {
        let mut timed = Timed::new(count, seed, configure);
        timed.until_commit(SECOND);
        timed.run(SECOND);
        timed
    }

    pub fn host(&mut self, id: u64) -> &mut Host {
        &mut self.hosts[usize::try_from(id - 1).unwrap()]
    }

    pub fn leader(&self) -> u64 {
        self.world.leader().expect("the cluster has a leader")
    }

    /// The highest term of any running node.
    pub fn term(&self) -> u64 {
        self.running().map(|raft| raft.term().0).max().unwrap()
    }

    /// The highest election timeout of any running node.
    pub fn election_timeout(&self) -> Micros {
        self.running().map(Raft::election_timeout).max().unwrap()
    }

    fn running(&self) -> impl Iterator<Item = &Raft> {
        self.world.nodes.iter().filter_map(|node| node.raft.as_ref())
    }

    /// Runs for `ticks`, and returns how many of the client's entries have committed.
    pub fn run(&mut self, ticks: u64) -> u64 {
        let before = self.commits;
        (0..ticks).for_each(|_| self.step());
        self.commits - before
    }

    /// Runs until a new entry of the client commits, which must take at most `ticks_max`.
    #[track_caller]
    pub fn until_commit(&mut self, ticks_max: u64) {
        self.proposed = None;
        let has_committed = (0..ticks_max).any(|_| self.run(1) > 0);
        assert!(has_committed, "no commit within {ticks_max} ticks:\n{}", self.world.describe());
    }

    fn step(&mut self) {
        self.now += 1;
        self.world.now = Micros(self.now * 10_000);
        let mut awake = self.world.ids();
        awake.retain(|&id| self.world.node(id).is_up() && self.host(id).paused_until <= self.now);
        self.exchange(&awake);
        for &id in &awake {
            self.world.tick(id);
        }
        if self.proposed.is_none() && self.now.is_multiple_of(self.proposal_interval) {
            let leader = self.world.leader().filter(|leader| awake.contains(leader));
            self.proposed = leader.and_then(|id| Some((id, self.world.propose(id)?)));
        }
        self.exchange(&awake);
        let Some((id, entry)) = self.proposed else { return };
        let node = self.world.node(id);
        if node.role() != RoleKind::Leader || node.raft().term() != entry.term {
            self.proposed = None;
        } else if node.raft().commit_index() >= entry.index {
            (self.proposed, self.commits) = (None, self.commits + 1);
        }
    }

    /// Completes the flushes and delivers the messages that are due, until none is left.
    fn exchange(&mut self, awake: &[u64]) {
        for &id in awake {
            self.turn(id);
        }
        loop {
            for message in self.world.wire.drain(..) {
                let route = (message.from.0, message.envelope.to.0);
                if let Some(extra) = self.routes.get(&route).copied().unwrap_or(Some(0)) {
                    self.messages.push_back((self.now + self.delay + extra, message));
                }
            }
            let is_due = |(arrival, message): &(u64, InFlight)| {
                self.now >= self.dropping_until.max(*arrival)
                    && awake.contains(&message.envelope.to.0)
            };
            let Some(at) = self.messages.iter().position(is_due) else { return };
            let (_, message) = self.messages.remove(at).unwrap();
            let to = message.envelope.to.0;
            self.world.deliver(message);
            self.turn(to);
        }
    }

    /// Collects a node's output, and completes its flushes that are due.
    fn turn(&mut self, id: u64) {
        self.world.ready(id);
        while self.flush(id) {
            self.world.ready(id);
        }
    }

    /// Starts a flush if writes are waiting. Returns whether a flush has completed.
    fn flush(&mut self, id: u64) -> bool {
        let (now, waiting) = (self.now, self.world.node(id).disk.unacknowledged.len());
        let host = self.host(id);
        host.flushing = host.flushing.or((waiting > 0).then_some((now + host.flush, waiting)));
        let done = host.flushing.take_if(|(end, _)| now >= host.stalled_until.max(*end));
        done.inspect(|&(_, writes)| self.world.sync(id, writes)).is_some()
    }
}
