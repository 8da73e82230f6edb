//! Plays scenario files: executes each command and writes the nodes' resulting actions below it.
//!
//! `raft/tests/scenarios/README.md` lists the commands. After each command, the player collects the
//! output of every running node in ID order. Disks and the network advance only when a command says
//! so. The harness checks all invariants at every step, including those that the scenario is not
//! about.

mod command;
mod trace;

use std::collections::BTreeSet;

use bytes::Bytes;
use raft::simulated::world::{InFlight, Node, World, is_about_election};
use raft::{HardState, LogIndex, NodeId, Raft, Term};

use command::{Command, number, numbers, range, run};
use trace::Detail;

/// A fixed seed, so that traces are reproducible.
const SEED: u64 = 7;

/// Runs `script` and returns it with the trace below each command regenerated.
pub(crate) fn play(name: &str, script: &str) -> String {
    assert!(script.starts_with("# "), "{name} does not begin with a comment");
    let mut text = String::new();
    let mut player: Option<Player> = None;
    for (line, at) in script.lines().zip(1..).filter(|(line, _)| !line.starts_with(' ')) {
        text.extend([line, "\n"]);
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let _place = Location { name, at, line };
        if let Some(player) = &mut player {
            let lines = player.play(line);
            text.extend(lines.into_iter().map(|line| format!("  {line}\n")));
        } else {
            player = Some(Player::found(&Command::parse(line)));
        }
    }
    text
}

/// Prints the scenario's current line if a check panics.
struct Location<'a> {
    name: &'a str,
    at: u32,
    line: &'a str,
}

impl Drop for Location<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}:{}: {}", self.name, self.at, self.line);
        }
    }
}

struct Player {
    world: World,
    /// The disconnected pairs of nodes, lower ID first.
    cut: BTreeSet<(u64, u64)>,
}

impl Player {
    /// Creates the cluster from a command such as `nodes 4 voters=1,2,3 learners=4`.
    fn found(command: &Command<'_>) -> Player {
        assert_eq!(command.verb, "nodes", "the first command must be `nodes`");
        let count = command.node();
        let all_nodes: Vec<u64> = (1..=count).collect();
        let mut world = World::bootstrap(&command.membership(&all_nodes), count, SEED, |id| {
            let mut config = raft::Config::new(id);
            config.lease = command.words.contains(&"lease").then(|| config.lease_max());
            if let Some(count) = command.option("window") {
                config.window_count_max = number(count);
            }
            config
        });
        world.seen = Some(Vec::new());
        Player { world, cut: BTreeSet::new() }
    }

    /// Executes one line of a scenario and returns its trace: the resulting actions of the nodes,
    /// one per line.
    fn play(&mut self, line: &str) -> Vec<String> {
        let (line, is_quiet) = match line.strip_prefix("quietly ") {
            Some(line) => (line, true),
            None => (line, line.starts_with("elect ") || line.starts_with("win ")),
        };
        let command = Command::parse(line);
        let before: Vec<String> = self.ids().into_iter().map(|id| self.state(id)).collect();
        let mut lines = self.execute(&command);
        self.ids().into_iter().for_each(|id| self.world.ready(id));
        let wanted = match command.verb {
            _ if is_quiet => Detail::Facts,
            "pass" => Detail::News,
            _ => Detail::All,
        };
        let seen = self.world.seen.replace(Vec::new()).unwrap_or_default();
        lines.extend(trace::lines(&seen, wanted));
        if is_quiet {
            let after = self.ids().into_iter().map(|id| self.state(id)).zip(&before);
            lines.extend(after.filter(|(now, before)| now != *before).map(|(now, _)| now));
        }
        lines
    }

    /// Executes a scenario command and returns the lines that the command itself prints, such as a
    /// status or a rejection. The nodes' resulting actions are not included.
    fn execute(&mut self, command: &Command<'_>) -> Vec<String> {
        let mut lines = Vec::new();
        match command.verb {
            "log" => self.restore(command),
            "status" => {
                lines.extend(command.nodes(self.ids()).into_iter().map(|id| self.state(id)));
            }
            "peers" => lines = self.peers(command.node()),

            "tick" => self.tick(command.node(), command.number(1).unwrap_or(1)),
            "pass" => self.pass(command.node()),
            "campaign" => self.campaign(command.node()),
            "elect" | "win" => self.elect(command),

            "deliver" | "drop" => self.deliver(command),
            "settle" => self.world.settle_among(&command.nodes(self.ids())),
            "cut" => self.cut(command),
            "connect" => self.connect(command),

            "propose" => lines = self.propose(command),
            "members" => {
                let target = command.membership(&[]);
                let outcome = self.world.raft(command.node()).propose_membership(target);
                lines.extend(refusal(command.node(), outcome));
            }
            "transfer" => {
                let target = command.number(1).map(NodeId);
                let outcome = self.world.raft(command.node()).transfer(target);
                lines.extend(refusal(command.node(), outcome));
            }
            "read" => {
                let outcome = self.world.try_read(command.node());
                lines.extend(refusal(command.node(), outcome));
            }
            "credit" => {
                let bytes = command.number(1).expect("`credit` takes a number of bytes");
                self.world.raft(command.node()).set_credit(bytes);
            }

            "sync" => lines.push(self.sync(command)),
            "hang" => self.world.node(command.node()).disk_hangs = true,
            "resume" => self.world.node(command.node()).disk_hangs = false,
            "crash" => self.crash(command),
            "start" => lines.push(self.start(command.node())),
            "damage" => {
                let (first, last) = range(command.words[1]);
                self.stopped(command.node()).disk.damage(first, last);
            }
            "lose" => {
                let from = number(command.words[1].trim_end_matches(".."));
                self.stopped(command.node());
                self.world.lose_from(command.node(), LogIndex(from));
            }
            "repair" => self.world.repair_from_peer(command.node()),

            "snapshot" => self.world.snapshot(command.node(), command.number(1).unwrap_or(0)),
            "offer" => self.world.offer_snapshots(command.node()),
            "install" => {
                let arrives = !command.words.contains(&"fails");
                self.world.finish_install(command.node(), arrives);
            }
            verb => panic!("unknown command `{verb}`"),
        }
        lines
    }

    fn ids(&self) -> Vec<u64> {
        self.world.ids()
    }

    fn node(&self, id: u64) -> &Node {
        self.world.nodes.iter().find(|node| node.id.0 == id).expect("the node exists")
    }
}

// Scenario commands that advance time.
impl Player {
    fn tick(&mut self, id: u64, count: u64) {
        for _ in 0..count {
            self.world.tick(id);
            self.world.ready(id);
        }
    }

    /// Ticks all running nodes, letting disks and the network settle after each tick.
    fn pass(&mut self, ticks: u64) {
        for _ in 0..ticks {
            for id in self.ids() {
                if self.world.node(id).is_up() {
                    self.world.tick(id);
                }
            }
            self.world.settle();
        }
    }
}

// Scenario commands for elections.
impl Player {
    /// Drops the node's earlier election messages, then ticks it until it starts a pre-vote.
    fn campaign(&mut self, id: u64) {
        self.world.wire.retain(|in_flight| in_flight.from.0 != id || !is_about_election(in_flight));
        self.world.campaign(id);
    }

    /// Executes `elect` or `win`. `elect 1 by=1,2` makes node 1 win and replicate its no-op to the
    /// listed nodes. `win` stops before the no-op is delivered. Other nodes never receive the
    /// election messages.
    fn elect(&mut self, command: &Command<'_>) {
        let ids = command.option("by").map_or(self.ids(), numbers);
        if command.verb == "win" {
            self.world.win(command.node(), &ids);
        } else {
            self.world.elect_among(command.node(), &ids);
        }
        self.world.wire.retain(|in_flight| !is_about_election(in_flight));
    }
}

// Scenario commands for the network.
impl Player {
    /// Executes `deliver` or `drop`. `deliver 1→2 append` delivers all matching messages in flight;
    /// adding `oldest` or `newest` selects only one. `drop` discards the messages instead.
    fn deliver(&mut self, command: &Command<'_>) {
        let mut words = command.words.iter().copied().peekable();
        let way = words.next_if(|word| word.contains('→')).and_then(|word| word.split_once('→'));
        let way = way.map(|(from, to)| (number(from), number(to)));
        let (picks, names): (Vec<&str>, Vec<&str>) =
            words.partition(|word| ["oldest", "newest"].contains(word));
        let is_meant = |in_flight: &InFlight| {
            let envelope = &in_flight.envelope;
            way.is_none_or(|way| way == (in_flight.from.0, envelope.to.0))
                && (names.is_empty() || names.contains(&trace::name(&envelope.message)))
        };
        let wire = &mut self.world.wire;
        let picked = match picks[..] {
            ["oldest"] => wire.iter().position(is_meant),
            ["newest"] => wire.iter().rposition(is_meant),
            _ => None,
        };
        let meant: Vec<InFlight> = match picked {
            Some(at) => vec![wire.remove(at)],
            None => wire.extract_if(.., |in_flight| is_meant(in_flight)).collect(),
        };
        assert!(!meant.is_empty(), "no matching message is in flight");
        for in_flight in meant {
            if command.verb == "deliver" {
                let to = in_flight.envelope.to.0;
                self.world.deliver(in_flight);
                self.world.ready(to);
            }
        }
    }

    /// Returns the node pairs that a `cut` or `connect` command selects. Two IDs select one pair,
    /// one ID selects all pairs with that node, and no ID selects every pair.
    fn pairs(&self, command: &Command<'_>) -> Vec<(u64, u64)> {
        let ids = self.ids();
        let named: Vec<u64> = command.words.iter().map(|word| number(word)).collect();
        let all = ids.iter().flat_map(|&a| ids.iter().map(move |&b| (a, b)));
        all.filter(|&(a, b)| a < b && named.iter().all(|&id| id == a || id == b)).collect()
    }

    fn cut(&mut self, command: &Command<'_>) {
        for (a, b) in self.pairs(command) {
            self.cut.insert((a, b));
            self.world.cut(a, b);
        }
    }

    fn connect(&mut self, command: &Command<'_>) {
        for pair in self.pairs(command) {
            self.cut.remove(&pair);
            self.world.connect(pair.0, pair.1);
        }
    }
}

// Scenario commands for disks, crashes and restarts.
impl Player {
    /// `log 1,2 t1/1..10 t2/11 term=3` sets the initial contents of the given nodes' disks.
    fn restore(&mut self, command: &Command<'_>) {
        let mut terms: Vec<u64> = Vec::new();
        for (term, first, last) in command.words[1..].iter().map(|word| run(word)) {
            assert_eq!(first.0, terms.len() as u64 + 1, "entries must be contiguous");
            terms.extend((first.0..=last.0).map(|_| term.0));
        }
        let term = command.option("term").map(number).or(terms.last().copied());
        let hard_state = HardState { term: Term(term.unwrap_or(0)), vote: None };
        for id in command.nodes(self.ids()) {
            self.world.restore(id, hard_state, &terms);
        }
    }

    /// `sync 2` makes all writes of node 2 durable, and `sync 2 1` only the oldest.
    fn sync(&mut self, command: &Command<'_>) -> String {
        let id = command.node();
        self.world.sync(id, command.number(1).unwrap_or(usize::MAX));
        let promise = self.world.node(id).disk.durable.hard_state;
        let index = self.world.raft(id).durable_index();
        format!("{id}: durable {} upto {index}", trace::hard_state(promise))
    }

    /// Executes `crash`. `crash 2 keep=3 steps=1` crashes node 2; its writes up to number 3
    /// survive, and so does the first part of the next write. `keep` must not be below the last
    /// durable write. By default only durable writes survive.
    fn crash(&mut self, command: &Command<'_>) {
        let id = command.node();
        let writes = &self.world.node(id).disk.unacknowledged;
        let kept = command.option("keep").map_or(0, |last| {
            let last: u64 = number(last);
            let is_legal = writes.front().is_some_and(|oldest| oldest.number.0 <= last + 1);
            assert!(is_legal, "write {last} is followed by others that are durable");
            writes.iter().filter(|write| write.number.0 <= last).count()
        });
        let steps = command.option("steps").map_or(0, number);
        self.world.crash(id, kept, steps);
    }

    /// Starts a node from its disk and connects it to every reachable peer.
    fn start(&mut self, id: u64) -> String {
        let promise = trace::hard_state(self.world.node(id).disk.durable.hard_state);
        self.world.start(id);
        for other in self.ids().into_iter().filter(|&other| other != id) {
            if !self.cut.contains(&(id.min(other), id.max(other))) {
                self.world.connect(id, other);
            }
        }
        format!("{id}: starts with {promise} {}", self.log(id))
    }

    fn stopped(&mut self, id: u64) -> &mut Node {
        let node = self.world.node(id);
        assert!(!node.is_up(), "node {id} must be down");
        node
    }
}

// Scenario commands for client requests.
impl Player {
    /// `propose 1 a b` proposes one entry per word.
    fn propose(&mut self, command: &Command<'_>) -> Vec<String> {
        let raft = self.world.raft(command.node());
        let payloads = command.words[1..].iter().map(|word| Bytes::from((*word).to_owned()));
        let outcomes = payloads.map(|payload| raft.propose(payload));
        outcomes.filter_map(|outcome| refusal(command.node(), outcome)).collect()
    }
}

fn refusal<T, E: std::fmt::Display>(id: u64, outcome: Result<T, E>) -> Option<String> {
    outcome.err().map(|error| format!("{id}: refused: {error}"))
}

// Scenario commands that print a node's status.
impl Player {
    /// Formats a node's status, such as `2: follows 1 t1, log t1/1..4, commit 3`.
    fn state(&self, id: u64) -> String {
        let node = self.node(id);
        let Some(raft) = &node.raft else { return format!("{id}: is down") };
        let role = trace::role(raft.role(), raft.term().0, raft.leader());
        let mut text = format!("{id}: {role}, {}, commit {}", self.log(id), raft.commit_index());
        let mut add = |is_worth_it: bool, what: String| {
            if is_worth_it {
                text.extend([", ", &what]);
            }
        };
        let applied = raft.applied_index();
        add(applied != raft.commit_index(), format!("applied {applied}"));
        add(raft.durable_index() != raft.last_index(), format!("durable {}", raft.durable_index()));
        for (term, first, last) in raft.faulty() {
            add(true, format!("cannot read {}", trace::span(term.0, first.0, last.0)));
        }
        add(raft.recovery_id().is_some(), "recovering".to_owned());
        if let Some(target) = raft.transfer_target() {
            add(true, format!("transferring to {target}"));
        }
        text
    }

    /// Formats a node's log from its first unpurged entry, such as `log t1/1..4 t2/5`.
    fn log(&self, id: u64) -> String {
        let log = &self.node(id).disk.volatile;
        let mut runs: Vec<(u64, u64, u64)> = Vec::new();
        for (entry, index) in log.entries.iter().zip(log.start.index.0 + 1..) {
            match runs.last_mut() {
                Some((term, _, last)) if *term == entry.term.0 => *last = index,
                _ => runs.push((entry.term.0, index, index)),
            }
        }
        if runs.is_empty() {
            let is_new = log.start.index.0 == 0;
            let place =
                if is_new { String::new() } else { format!(" after {}", trace::id(log.start)) };
            return format!("log empty{place}");
        }
        let runs = runs.iter().map(|&(term, first, last)| trace::span(term, first, last));
        format!("log {}", runs.collect::<Vec<_>>().join(" "))
    }

    /// Formats the leader's progress for each peer.
    fn peers(&self, id: u64) -> Vec<String> {
        let peers = self.node(id).raft.iter().flat_map(Raft::peers);
        let line = |peer: raft::PeerStatus| {
            let (state, matched, next) = (peer.state, peer.match_index, peer.next_index);
            format!("{id}: knows {} in {state:?}, match {matched}, next {next}", peer.id)
        };
        peers.map(line).collect()
    }
}
