//! Three nodes in one process, with in-memory disks and an in-memory network. Two nodes elect a
//! leader and commit entries, then the third joins.
//!
//! `cargo run -p holdfast-raft --example in_memory`
//!
//! To drive the core with your own disk and network, start from [`Node::turn`]. It does everything
//! that the core requires of its caller. The numbered comments refer to the contract in the crate
//! documentation.
#![expect(clippy::print_stdout, reason = "the example prints its progress")]

use std::error::Error;

use bytes::Bytes;
use raft::{
    Batch, Config, Event, HardState, Kind, Link, LogIndex, Membership, Message, Micros, More,
    NodeId, Raft, Ready, RecoverError, RoleKind, Stored, Write, WriteNumber,
};

/// The state that must survive a crash.
#[derive(Default)]
struct Disk {
    hard_state: HardState,
    /// The log, one entry per batch. The first entry has index 1.
    log: Vec<Batch>,
    /// The newest durable write that has not been reported to the core yet.
    finished: Option<WriteNumber>,
}

impl Disk {
    /// Stores a write and marks it as durable. The order of the steps matters, because a crash may
    /// leave any prefix of them. A real disk sets `finished` later, once the device confirms that
    /// this write and all earlier ones are durable.
    fn write(&mut self, write: &Write) {
        self.hard_state = write.hard_state.unwrap_or(self.hard_state);
        if let Some(from) = write.truncate_from {
            self.log.truncate(position(from));
        }
        for batch in &write.batches {
            self.log.extend(batch.entries().map(|(index, _)| batch.slice(index, index)));
        }
        self.finished = Some(write.number);
    }
}

fn position(index: LogIndex) -> usize {
    usize::try_from(index.0 - 1).expect("an in-memory index fits in usize")
}

/// A message in flight, with its connection.
struct InFlight {
    from: NodeId,
    to: NodeId,
    link: Link,
    message: Message,
}

struct Node {
    raft: Raft,
    disk: Disk,
    /// The state machine: every command ever applied.
    state: Vec<Bytes>,
    out: Ready,
}

impl Node {
    /// Creates a new node. A restarting node passes its stored state to [`Raft::recover`] instead.
    fn new(id: NodeId, initial_members: &Membership) -> Result<Node, RecoverError> {
        let stored = Stored::bootstrap(initial_members.clone());
        let raft = Raft::recover(Config::new(id), stored, id.0)?;
        Ok(Node { raft, disk: Disk::default(), state: Vec::new(), out: Ready::default() })
    }

    /// Runs one event-loop iteration: feeds the inputs to the core and executes its output.
    fn turn(&mut self, inbox: Vec<InFlight>, now: Micros, network: &mut Vec<InFlight>) {
        // Caller duty 1: report the writes that have become durable.
        if let Some(upto) = self.disk.finished.take() {
            self.raft.wrote(upto);
        }
        // Caller duty 2: pass each message with the connection it arrived on. An error must close
        // that connection.
        for InFlight { from, link, message, .. } in inbox {
            self.raft.step(from, link, message).expect("all peers follow the protocol");
        }
        // Caller duty 6: tick at most once per event-loop iteration, after the messages.
        self.raft.tick(now);

        let mut out = std::mem::take(&mut self.out);
        while self.raft.ready(&mut out) == More::Yes {
            self.execute(&mut out, network);
        }
        self.execute(&mut out, network);
        self.out = out;
    }

    fn execute(&mut self, out: &mut Ready, network: &mut Vec<InFlight>) {
        let from = self.raft.id();
        out.events.iter().for_each(|event| self.report(event));
        // Caller duty 1: submit writes to the disk in write-number order.
        if let Some(write) = out.write.take() {
            self.disk.write(&write);
        }
        // Caller duty 2: send messages without waiting for the write. The core only acknowledges
        // what is already durable.
        network.extend(out.messages.drain(..).map(|envelope| {
            let (to, link, message) = (envelope.to, envelope.link, envelope.message);
            InFlight { from, to, link, message }
        }));
        // Caller duty 4: apply committed entries in order, exactly once.
        for batch in out.committed.drain(..) {
            for (index, command) in batch.entries().filter(|_| batch.kind() == Kind::Normal) {
                println!("node {from} applies entry {index}: {command:?}");
                self.state.push(command);
            }
            self.raft.applied(batch.last());
        }
        // Caller duty 5: read the entries that the core has evicted from its cache. A response
        // needs at least one entry, and may have more if they fit.
        for load in out.loads.drain(..) {
            let entry = self.disk.log[position(load.first)].clone();
            self.raft.loaded(load.id, Some(vec![entry]));
        }
        // This example never purges the log and issues no reads, so the core requests no snapshot
        // transfers and completes no reads.
        assert!(out.snapshots.is_empty() && out.reads.is_empty());
    }

    fn report(&self, event: &Event) {
        let id = self.raft.id();
        if let Event::RoleChanged { role: RoleKind::Leader, term, .. } = event {
            println!("node {id} leads term {term}");
        } else if *event == Event::MembershipChanged {
            let Membership { voters, outgoing, .. } = self.raft.membership();
            let and = if outgoing.is_some() { ", jointly with the previous voters" } else { "" };
            println!("node {id} has the voters: {:?}{and}", voters.ids);
        }
    }
}

#[derive(Default)]
struct Cluster {
    nodes: Vec<Node>,
    network: Vec<InFlight>,
    now: Micros,
}

impl Cluster {
    /// Connects nodes `a` and `b`. `link` identifies the connection and must never be reused.
    fn connect(&mut self, a: usize, b: usize, link: Link) {
        // Caller duty 3: report the connection to both ends with `peer_up` before its first
        // message. Report a broken connection with `peer_lost`.
        let [a, b] = self.nodes.get_disjoint_mut([a, b]).expect("two nodes");
        a.raft.peer_up(b.raft.id(), link);
        b.raft.peer_up(a.raft.id(), link);
    }

    /// Runs the cluster until `is_done` holds for some node, and returns that node.
    fn run_until(&mut self, is_done: impl Fn(&Node) -> bool) -> &mut Node {
        while !self.nodes.iter().any(&is_done) {
            self.now.0 += 10_000;
            for node in &mut self.nodes {
                let id = node.raft.id();
                let inbox = self.network.extract_if(.., |in_flight| in_flight.to == id).collect();
                node.turn(inbox, self.now, &mut self.network);
            }
        }
        self.nodes.iter_mut().find(|node| is_done(node)).expect("the loop found such a node")
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let [one, two, three] = [1, 2, 3].map(NodeId);
    let initial_members = Membership::of_voters([one, two]);
    let mut cluster = Cluster::default();
    for id in [one, two, three] {
        cluster.nodes.push(Node::new(id, &initial_members)?);
    }
    for (a, b, link) in [(0, 1, Link(1)), (0, 2, Link(2)), (1, 2, Link(3))] {
        cluster.connect(a, b, link);
    }

    let leader = cluster.run_until(|node| node.raft.is_leader_ready());
    leader.raft.propose("hello".into())?;
    let last = leader.raft.propose("world".into())?;
    // Wait until a node has applied the last proposed entry. A server would reply to its client at
    // that point.
    cluster.run_until(|node| node.raft.applied_index() >= last.index);

    let all_voters = Membership::of_voters([one, two, three]);
    let leader = cluster.run_until(|node| node.raft.is_leader_ready());
    leader.raft.propose_membership(all_voters.clone())?;
    // The change is complete once the target membership is in force and its entry is committed.
    cluster.run_until(|Node { raft, .. }| {
        raft.id() == three
            && *raft.membership() == all_voters
            && raft.membership_index() <= raft.commit_index()
    });
    Ok(())
}
