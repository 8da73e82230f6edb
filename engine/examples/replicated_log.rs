//! A durable log of text lines on three nodes, built from [`engine::Wal`] and `raft` alone.
//!
//! ```text
//! $ cargo run -p holdfast-engine --example replicated_log -- DIR
//! hello                 you type a line
//! committed hello       it is durable on a majority of the voters
//! ^C                    or kill -9, or a power cut
//! $ cargo run -p holdfast-engine --example replicated_log -- DIR
//! found hello
//! ```
//!
//! The line `/voters 1 2` changes the membership: the other nodes become learners. A second
//! argument, such as `3`, leaves that node stopped. If it misses a checkpoint, it catches up from a
//! snapshot after the next start.
//!
//! Each node is a thread with its own directory, and channels stand in for the network. [`Storage`]
//! maps Raft's durable state to a `Wal`, and [`Node::turn`] is the event loop. The numbered duties
//! are those in the documentation of `raft`.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufRead, Write};
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};
use std::{env, iter, process, thread};

use bytes::{Buf, Bytes};
use engine::wal::{Durable, Entry, Options, Wal};
use raft::{
    Batch, Config, HardState, Kind, Link, Load, LogId, LogIndex, Membership, Message, Micros, More,
    NodeId, Raft, Ready, SnapshotMeta, SnapshotOrder, Stored, Term, WriteNumber,
};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;
/// The inboxes of the running nodes.
type Network = BTreeMap<NodeId, Sender<Input>>;

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
/// A channel never breaks. With sockets, each new connection needs a new number.
const LINK: Link = Link(1);
/// An entry's kind is stored as its position in this list.
const KINDS: [Kind; 4] = [Kind::Normal, Kind::Noop, Kind::Membership, Kind::Barrier];
const LINE_BYTES_MAX: usize = 64 << 10;
/// The number of entries between two checkpoints.
const CHECKPOINT_ENTRIES: u64 = 50;

enum Input {
    Peer(NodeId, Message),
    /// A snapshot's state. It precedes the message in which Raft offers the snapshot.
    Snapshot(SnapshotMeta, Vec<u8>),
    /// The node drops the reply channel if the request had no effect.
    Request(Request, Sender<Vec<u8>>),
}

#[derive(Clone)]
enum Request {
    Append(Bytes),
    /// Answered once the joint membership is committed. Any leader then completes the change.
    ChangeMembership(Membership),
    /// Goes through the log, which makes it linearizable. [`Raft::read`] would save that write.
    Read,
}

fn main() -> Result<()> {
    let dir = env::args_os().nth(1).ok_or("usage: replicated_log DIR [STOPPED_NODE]")?;
    let stopped = env::args().nth(2).map(|id| id.parse()).transpose()?.map(NodeId);
    run(Path::new(&dir), stopped, io::stdin().lock(), io::stdout())
}

/// Starts the cluster, prints its log, and appends the lines of `input`.
fn run(
    dir: &Path,
    stopped: Option<NodeId>,
    input: impl BufRead,
    mut output: impl Write,
) -> Result<()> {
    let (network, nodes) = open(dir, stopped)?;
    for mut node in nodes {
        thread::spawn(move || {
            // Duty 1: after a failed write, only a new start can tell what the disk holds.
            let error = iter::repeat_with(|| node.turn()).find_map(Result::err);
            eprintln!("node {}: {}", node.raft.id(), error.expect("only an error ends the loop"));
            process::exit(1);
        });
    }
    for line in String::from_utf8(call(&network, &Request::Read))?.split_terminator('\n') {
        writeln!(output, "found {line}")?;
    }
    for line in input.lines() {
        let line = line?;
        if let Some(voters) = line.strip_prefix("/voters ") {
            call(&network, &Request::ChangeMembership(parse_voters(voters)?));
        } else if line.len() <= LINE_BYTES_MAX {
            call(&network, &Request::Append(format!("{line}\n").into()));
        } else {
            return Err(format!("a line has more than {LINE_BYTES_MAX} bytes").into());
        }
        writeln!(output, "committed {line}")?;
    }
    // The nodes need no orderly stop: the next start recovers as it does from a crash.
    Ok(())
}

/// Recovers and connects all nodes except `stopped`.
fn open(dir: &Path, stopped: Option<NodeId>) -> Result<(Network, Vec<Node>)> {
    let mut options = Options::default();
    options.slot_bytes = 4 << 20;
    let open = |id| Ok(Wal::open_with(dir.join(format!("node{id}")), &options)?);
    let wals = NODES.into_iter().map(open).collect::<Result<Vec<_>>>()?;
    Storage::bootstrap(&wals, Membership::of_voters(NODES))?;
    let running = NODES.into_iter().zip(wals).filter(|(id, _)| Some(*id) != stopped);
    let running: Vec<_> = running.map(|(id, wal)| (id, wal, channel())).collect();
    let network: Network = running.iter().map(|(id, _, (to, _))| (*id, to.clone())).collect();
    let recover = |(id, wal, (_, inbox))| Node::recover(id, wal, inbox, network.clone());
    let nodes = running.into_iter().map(recover).collect::<Result<_>>()?;
    Ok((network, nodes))
}

/// Sends a request to one node after the other, until one answers.
fn call(network: &Network, request: &Request) -> Vec<u8> {
    loop {
        for inbox in network.values() {
            let (reply, response) = channel();
            inbox.send(Input::Request(request.clone(), reply)).ok();
            if let Ok(answer) = response.recv() {
                return answer;
            }
        }
        // An election or a membership change is in progress.
        thread::park_timeout(Duration::from_millis(10));
    }
}

fn parse_voters(list: &str) -> Result<Membership> {
    let ids: Vec<&str> = list.split_whitespace().collect();
    let (voters, learners): (Vec<_>, _) =
        NODES.into_iter().partition(|id| ids.contains(&id.to_string().as_str()));
    if voters.is_empty() || voters.len() != ids.len() {
        return Err(format!("invalid voters {list:?}; list one or more of 1, 2 and 3").into());
    }
    Ok(Membership { learners, ..Membership::of_voters(voters) })
}

/// Raft's durable state in a [`Wal`]. An entry has the same index in both libraries.
///
/// | Raft | `Wal` | Encoding, little-endian |
/// | --- | --- | --- |
/// | Hard state | Metadata | Term `u64`, vote `u64` or 0 |
/// | Entry | Entry | Term `u64`, kind `u8`, payload |
/// | Snapshot | Checkpoint | Term `u64`, length `u64`, membership, state |
struct Storage {
    wal: Wal,
    /// The writes whose completion Raft has not seen, oldest first.
    syncs: VecDeque<(WriteNumber, Durable)>,
}

impl Storage {
    /// Stores the initial membership as a checkpoint, unless any node has run. A node that loses
    /// its directory has forgotten its votes, and must not start under a default membership.
    fn bootstrap(wals: &[Wal], membership: Membership) -> Result<()> {
        if wals.iter().all(|wal| wal.metadata().is_empty()) {
            let last = LogId { term: Term(1), index: LogIndex(1) };
            let checkpoint = encode_checkpoint(&SnapshotMeta { last, membership }, &[]);
            wals.iter().try_for_each(|wal| wal.reset(last.index.0, &checkpoint))?;
        }
        Ok(())
    }

    /// Returns Raft's stored state, and the state machine at the newest checkpoint.
    fn recover(wal: Wal) -> Result<(Storage, Stored, Vec<u8>)> {
        let storage = Storage { wal, syncs: VecDeque::new() };
        let (meta, state) = storage.snapshot()?;
        let (log_start, last_index) = (meta.last, LogIndex(storage.wal.last_index()));
        let applied = log_start.index;
        let mut stored =
            Stored { snapshot: meta, log_start, last_index, applied, ..Stored::default() };
        let mut metadata = Bytes::from(storage.wal.metadata());
        if !metadata.is_empty() {
            let (term, vote) = (Term(metadata.try_get_u64_le()?), metadata.try_get_u64_le()?);
            stored.hard_state = HardState { term, vote: (vote != 0).then_some(NodeId(vote)) };
        }
        // A corrupt entry fails the start. A node must never vote with a shorter log than it has
        // acknowledged.
        for entry in storage.wal.entries(applied.0 + 1..) {
            let batch = decode_entry(entry?)?;
            if stored.terms.last().is_none_or(|(term, _)| *term != batch.term()) {
                stored.terms.push((batch.term(), batch.first()));
            }
            // A membership is in force once it is in the log, committed or not.
            if batch.kind() == Kind::Membership {
                stored.memberships.push((batch.first(), decode_membership(&batch.body())?));
            }
        }
        Ok((storage, stored, state))
    }

    /// Starts a write, whose parts become durable in order. Only the rare parts block.
    fn write(&mut self, write: &raft::Write) -> Result<()> {
        if let Some(HardState { term, vote }) = write.hard_state {
            // `set_metadata` does not sync entries, and must not overtake an earlier write.
            self.wal.sync()?;
            let fields = [term.0, vote.map_or(0, |id| id.0)];
            self.wal.set_metadata(fields.map(u64::to_le_bytes).concat())?;
        }
        if let Some(snapshot) = &write.reset {
            assert_eq!(self.wal.last_index(), snapshot.last.index.0, "`install` has reset the log");
        }
        if let Some(from) = write.truncate_from {
            self.wal.truncate_after(from.prev().0)?;
        }
        for batch in &write.batches {
            let (kind, _) = (0..).zip(KINDS).find(|it| it.1 == batch.kind()).expect("it is listed");
            let header = [&batch.term().0.to_le_bytes()[..], &[kind]].concat();
            let entries = batch.entries().map(|(_, payload)| [&header[..], &payload].concat());
            let indices = self.wal.append_batch(entries.collect::<Vec<_>>())?;
            assert_eq!(indices, batch.first().0..=batch.last().0);
        }
        self.syncs.push_back((write.number, self.wal.start_sync()));
        Ok(())
    }

    /// Removes and returns the oldest pending write, if it has become durable.
    fn pop_durable(&mut self) -> Result<Option<WriteNumber>> {
        let outcome = self.syncs.front_mut().and_then(|it| it.1.wait_timeout(Duration::ZERO));
        Ok(outcome.transpose()?.and_then(|()| self.syncs.pop_front()).map(|(number, _)| number))
    }

    /// Reads the first entries of `load`, or returns `None` if the log has discarded some.
    fn load(&self, load: Load) -> Result<Option<Vec<Batch>>> {
        if load.first.0 < self.wal.first_index() || load.last.0 > self.wal.last_index() {
            return Ok(None);
        }
        let (mut batches, mut bytes) = (Vec::new(), 0);
        for entry in self.wal.entries(load.first.0..=load.last.0) {
            let batch = decode_entry(entry?)?;
            bytes += batch.bytes();
            batches.push(batch);
            if bytes >= load.bytes_max {
                break;
            }
        }
        Ok(Some(batches))
    }

    /// Reads the newest checkpoint.
    fn snapshot(&self) -> Result<(SnapshotMeta, Vec<u8>)> {
        let checkpoint = self.wal.last_checkpoint()?;
        let checkpoint = checkpoint.ok_or("the directory has lost its data; leave it stopped")?;
        let mut bytes = &checkpoint.state[..];
        let last = LogId { term: Term(bytes.try_get_u64_le()?), index: LogIndex(checkpoint.index) };
        let length = usize::try_from(bytes.try_get_u64_le()?)?;
        let (membership, state) = bytes.split_at_checked(length).ok_or("invalid checkpoint")?;
        Ok((SnapshotMeta { last, membership: decode_membership(membership)? }, state.to_vec()))
    }

    /// Durably stores the leader's snapshot. The log then starts after the snapshot.
    fn install(&self, meta: &SnapshotMeta, state: &[u8]) -> Result<()> {
        let LogId { term, index: LogIndex(index) } = meta.last;
        if index <= self.wal.last_index() && self.wal.read(index)?.try_get_u64_le()? == term.0 {
            // The log matches, so later entries must stay: this node may have acknowledged them.
            self.wal.checkpoint(index, &encode_checkpoint(meta, state))?;
            Ok(self.wal.trim()?)
        } else {
            // One call replaces the log, so no crash leaves conflicting entries after the snapshot.
            Ok(self.wal.reset(index, &encode_checkpoint(meta, state))?)
        }
    }
}

fn encode_checkpoint(meta: &SnapshotMeta, state: &[u8]) -> Vec<u8> {
    let membership = meta.membership.encode();
    let header = [meta.last.term.0, membership.len() as u64].map(u64::to_le_bytes);
    [header.as_flattened(), &membership, state].concat()
}

fn decode_entry(Entry { index, mut payload, .. }: Entry) -> Result<Batch> {
    let term = Term(payload.try_get_u64_le()?);
    let kind = KINDS.get(usize::from(payload.try_get_u8()?)).ok_or("unknown kind of entry")?;
    Ok(Batch::new(term, LogIndex(index), *kind, &[payload]))
}

fn decode_membership(bytes: &[u8]) -> Result<Membership> {
    Ok(Membership::decode(bytes).ok_or("invalid membership")?)
}

struct Node {
    raft: Raft,
    /// The state machine: the concatenation of all applied lines.
    text: Vec<u8>,
    storage: Storage,
    inbox: Receiver<Input>,
    network: Network,
    started: Instant,
    next_tick: Micros,
    applied: LogId,
    checkpoint: LogId,
    received: Option<(SnapshotMeta, Vec<u8>)>,
    /// The proposals whose outcome is not known yet.
    proposals: Vec<(LogId, Sender<Vec<u8>>)>,
}

impl Node {
    fn recover(id: NodeId, wal: Wal, inbox: Receiver<Input>, network: Network) -> Result<Node> {
        let (storage, stored, text) =
            Storage::recover(wal).map_err(|e| format!("node {id}: {e}"))?;
        let checkpoint = stored.snapshot.last;
        let mut raft = Raft::recover(Config::new(id), stored, RandomState::new().hash_one(id))?;
        // Duty 3: announce a connection before its first message.
        network.keys().filter(|peer| **peer != id).for_each(|peer| raft.peer_up(*peer, LINK));
        Ok(Node {
            raft,
            text,
            storage,
            inbox,
            network,
            #[expect(clippy::disallowed_methods, reason = "Raft leaves the clock to its caller")]
            started: Instant::now(),
            next_tick: Micros(0),
            applied: checkpoint,
            checkpoint,
            received: None,
            proposals: Vec::new(),
        })
    }

    /// One iteration of the event loop. Its proposals share one write.
    fn turn(&mut self) -> Result<()> {
        // The timeout polls the syncs. An async server would await them along with its sockets.
        let first = self.inbox.recv_timeout(Duration::from_millis(1));
        let inputs: Vec<Input> = first.into_iter().chain(self.inbox.try_iter()).collect();
        inputs.into_iter().try_for_each(|input| self.accept(input))?;
        // Duty 1: Raft votes, acknowledges and commits only on the basis of these reports.
        while let Some(number) = self.storage.pop_durable()? {
            self.raft.wrote(number);
        }
        // Duty 6: tick after the messages, so that a pause is not mistaken for a silent leader.
        let now = Micros(u64::try_from(self.started.elapsed().as_micros())?);
        if now >= self.next_tick {
            self.raft.tick(now);
            self.next_tick = now.plus(self.raft.config().tick.0);
        }
        let mut ready = Ready::default();
        while self.raft.ready(&mut ready) == More::Yes || ready != Ready::default() {
            self.execute(&mut ready)?;
        }
        self.checkpoint_if_due()
    }

    fn accept(&mut self, input: Input) -> Result<()> {
        match input {
            Input::Peer(from, message) => self.raft.step(from, LINK, message)?,
            Input::Snapshot(meta, state) => self.received = Some((meta, state)),
            Input::Request(request, reply) => {
                // Only the leader accepts a proposal.
                let proposal = match request {
                    Request::Append(line) => self.raft.propose(line),
                    Request::ChangeMembership(target) => self.raft.propose_membership(target),
                    Request::Read => self.raft.propose_noop(),
                };
                self.proposals.extend(proposal.map(|id| (id, reply)));
            }
        }
        Ok(())
    }

    fn execute(&mut self, ready: &mut Ready) -> Result<()> {
        // Duty 2: messages need not wait for the write, so all nodes write in parallel.
        for envelope in ready.messages.drain(..) {
            self.network[&envelope.to].send(Input::Peer(self.raft.id(), envelope.message)).ok();
        }
        ready.write.iter().try_for_each(|write| self.storage.write(write))?;
        // Duty 4: apply in order. After a restart, this replays the log after the checkpoint.
        ready.committed.iter().for_each(|batch| self.apply(batch));
        // Duty 5: Raft keeps only recent entries in memory, and asks for older ones.
        for load in &ready.loads {
            self.raft.loaded(load.id, self.storage.load(*load)?);
        }
        // An install comes last, because the write and the committed entries precede the snapshot.
        self.transfer(&ready.snapshots)
    }

    fn apply(&mut self, batch: &Batch) {
        if batch.kind() == Kind::Normal {
            self.text.extend_from_slice(&batch.body());
        }
        self.applied = LogId { term: batch.term(), index: batch.last() };
        self.raft.applied(batch.last());
        // A proposal has failed if another leader's entry took its index, or if a later term has
        // committed an entry before that index. Only then is a retry safe from appending it twice.
        let is_decided = |id: &LogId| id.index <= batch.last() || id.term < batch.term();
        for (id, reply) in self.proposals.extract_if(.., |(id, _)| is_decided(id)) {
            if id.term == batch.term() {
                let is_read = batch.kind() == Kind::Noop;
                reply.send(if is_read { self.text.clone() } else { Vec::new() }).ok();
            }
        }
    }

    /// Sends and installs snapshots, each in one step. A server would stream a large state.
    fn transfer(&mut self, orders: &[SnapshotOrder]) -> Result<()> {
        for order in orders {
            if let &SnapshotOrder::Send { id, peer, .. } = order {
                let (meta, state) = self.storage.snapshot()?;
                self.raft.snapshot_offered(id, meta.clone());
                let sent = self.network[&peer].send(Input::Snapshot(meta, state));
                self.raft.snapshot_sent(peer, id, sent.is_ok());
            } else if let &SnapshotOrder::Install { id, ref meta, .. } = order
                // Duty 5: the same `Ready` can already cancel the install.
                && !orders.contains(&SnapshotOrder::StopInstalling { id })
            {
                let Some((_, state)) = self.received.take_if(|it| it.0 == *meta) else {
                    self.raft.snapshot_received(id, false);
                    continue;
                };
                if self.proposals.iter().any(|(id, _)| id.index <= meta.last.index) {
                    // A service would keep its clients' sequence numbers in the state.
                    return Err("a snapshot has hidden whether a line was committed".into());
                }
                self.storage.install(meta, &state)?;
                (self.text, self.applied, self.checkpoint) = (state, meta.last, meta.last);
                self.raft.snapshot_received(id, true);
                self.raft.purged(meta.last);
                eprintln!("node {} has installed a snapshot", self.raft.id());
            }
        }
        Ok(())
    }

    fn checkpoint_if_due(&mut self) -> Result<()> {
        let last = self.applied;
        let is_due = last.index.0 >= self.checkpoint.index.0 + CHECKPOINT_ENTRIES;
        // Duty 4: the purge floor waits for this node's disk, and for snapshot transfers.
        if is_due && last.index <= self.raft.purge_floor() {
            // The newest membership may not be committed, so store the one at this index.
            let membership = self.raft.membership_at(last.index).expect("it is in the log").clone();
            let bytes = encode_checkpoint(&SnapshotMeta { last, membership }, &self.text);
            self.storage.wal.checkpoint(last.index.0, &bytes)?;
            // The log keeps the entries after the previous checkpoint.
            self.raft.purged(self.checkpoint);
            self.checkpoint = last;
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "replicated_log/tests.rs"]
mod tests;
