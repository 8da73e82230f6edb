//! A durable log of text lines on three nodes, built from `engine` and `raft` alone.
//!
//! ```text
//! $ cargo run -p holdfast-engine --example replicated_log -- DIR
//! hello                 you type a line
//! committed hello       it is durable on at least two nodes
//! ^C                    or kill -9, or a power cut
//! $ cargo run -p holdfast-engine --example replicated_log -- DIR
//! found hello
//! ```
//!
//! Each node is a thread with its own directory, and channels stand in for the network. Start
//! reading at [`Node::turn`], which passes each library's output to the other. The numbered duties
//! are those in the documentation of `raft`.
//!
//! The log is never purged and the members never change, so there are no checkpoints and no
//! snapshots. `store.rs` shows checkpoints, and `in_memory.rs` in `raft` a membership change.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io::{self, BufRead, Write};
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};
use std::{env, fs, mem, process, thread};

use bytes::Bytes;
use engine::disk::open::{AnyDisk, Backend, open_disk};
use engine::{Append, DirLock, Engine, Entry, Identity, Opened, Options, Recovered};
use raft::{
    Batch, Config, Kind, Link, LoadId, LogId, LogIndex, Membership, Message, Micros, More, NodeId,
    Raft, ReadToken, Ready, Stored, Term, WriteNumber,
};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
/// A channel never breaks, so one connection lasts as long as the process. With sockets, each new
/// connection needs a new number.
const LINK: Link = Link(1);
/// The engine stores an entry's kind as a byte, which is the position in this list.
const KINDS: [Kind; 4] = [Kind::Normal, Kind::Noop, Kind::Membership, Kind::Barrier];
const LINE_BYTES_MAX: usize = 64 << 10;

/// What a node receives. A node drops a request's reply channel if the request had no effect, and
/// the client then tries another node.
enum Input {
    Peer(NodeId, Message),
    Append(Bytes, Sender<()>),
    Read(Sender<Vec<Bytes>>),
}

/// The inboxes of all nodes.
type Network = BTreeMap<NodeId, Sender<Input>>;

struct Node {
    engine: Engine<AnyDisk>,
    raft: Raft,
    network: Network,
    /// The state machine: every line that this node has applied.
    lines: Vec<Bytes>,
    /// The proposals whose outcome is not known yet.
    appends: Vec<(LogId, Sender<()>)>,
    /// The reads by their tokens, each with its read index once Raft has confirmed one.
    reads: BTreeMap<u64, (Option<LogIndex>, Sender<Vec<Bytes>>)>,
    last_token: u64,
}

fn main() -> Result<()> {
    let dir = env::args_os().nth(1).ok_or("usage: replicated_log DIR")?;
    run(Path::new(&dir), io::stdin().lock(), io::stdout())
}

/// Starts the cluster, prints its log, and appends the lines of `input`.
fn run(dir: &Path, input: impl BufRead, mut output: impl Write) -> Result<()> {
    let channels = NODES.map(|id| (id, channel()));
    let network: Network = channels.iter().map(|(id, (inbox, _))| (*id, inbox.clone())).collect();
    for (id, (_, inbox)) in channels {
        let (dir, network) = (dir.join(format!("node{id}")), network.clone());
        thread::spawn(move || {
            let Err(error) = serve(id, &dir, network, &inbox);
            // Duty 1: after a failed write, only a new start can tell what the disk holds.
            writeln!(io::stderr(), "node {id}: {error}").ok();
            process::exit(1);
        });
    }
    for line in call(&network, Input::Read) {
        writeln!(output, "found {}", String::from_utf8_lossy(&line))?;
    }
    for line in input.lines() {
        let line = line?;
        if line.len() > LINE_BYTES_MAX {
            return Err(format!("a line has more than {LINE_BYTES_MAX} bytes").into());
        }
        call(&network, |reply| Input::Append(line.clone().into(), reply));
        writeln!(output, "committed {line}")?;
    }
    // The nodes need no orderly stop: the next start recovers as it does from a crash.
    Ok(())
}

/// Sends a request to one node after the other, until one answers.
fn call<T>(network: &Network, request: impl Fn(Sender<T>) -> Input) -> T {
    loop {
        for inbox in network.values() {
            let (reply, response) = channel();
            inbox.send(request(reply)).ok();
            if let Ok(answer) = response.recv() {
                return answer;
            }
        }
        // An election is in progress.
        thread::park_timeout(Duration::from_millis(10));
    }
}

/// Runs one node until it fails.
fn serve(id: NodeId, dir: &Path, network: Network, inbox: &Receiver<Input>) -> Result<Infallible> {
    fs::create_dir_all(dir)?;
    let _lock = DirLock::acquire(dir)?;
    let mut node = Node::open(id, dir, network)?;
    #[expect(clippy::disallowed_methods, reason = "both libraries leave the clock to the caller")]
    let started = Instant::now();
    loop {
        node.turn(inbox, u64::try_from(started.elapsed().as_micros())?)?;
        // A disk completion ends this wait at once. A server would wait for its sockets too.
        node.engine.wait(Some(Duration::from_millis(1)));
    }
}

impl Node {
    /// Recovers the log, and starts Raft from what the log holds.
    fn open(id: NodeId, dir: &Path, network: Network) -> Result<Node> {
        let (disk, _why_not_io_uring) = open_disk(dir, Backend::Auto)?;
        // The engine uses the random IDs only when it creates the directory.
        let unique = || u128::from(random()) << 64 | u128::from(random());
        let identity = Identity { node: id.0, incarnation: unique(), log_id: unique() };
        let options = Options { slot_bytes: 4 << 20, ..Options::default() };
        // By default, this fails if an entry is corrupt. A node must never vote with a log that is
        // shorter than the one that it has acknowledged.
        let Opened { engine, recovered } = engine::open(disk, dir, options, identity)?;
        let mut raft = Raft::recover(Config::new(id), stored_of(&recovered), random())?;
        for peer in NODES.into_iter().filter(|peer| *peer != id) {
            // Duty 3: announce a connection before its first message.
            raft.peer_up(peer, LINK);
        }
        let (lines, appends, reads) = Default::default();
        Ok(Node { engine, raft, network, lines, appends, reads, last_token: 0 })
    }

    /// One iteration of the event loop. All appends of a turn share one disk write.
    fn turn(&mut self, inbox: &Receiver<Input>, now_us: u64) -> Result<()> {
        for input in inbox.try_iter() {
            self.accept(input)?;
        }
        // Duty 6: tick after the messages, so that a pause of this node is not taken for a silent
        // leader.
        self.raft.tick(Micros(now_us));
        let (mut ready, mut events) = (Ready::default(), Vec::new());
        loop {
            let more = self.raft.ready(&mut ready);
            self.execute(&mut ready);
            // This submits the queued writes and reads, and collects the completed ones.
            self.engine.turn(now_us, &mut events)?;
            if more == More::No && events.is_empty() {
                break;
            }
            events.drain(..).try_for_each(|event| self.report(event))?;
        }
        self.answer_reads();
        Ok(())
    }

    fn accept(&mut self, input: Input) -> Result<()> {
        match input {
            Input::Peer(from, message) => self.raft.step(from, LINK, message)?,
            Input::Append(line, reply) => {
                // Only the leader accepts a proposal.
                if let Ok(entry) = self.raft.propose(line) {
                    self.appends.push((entry, reply));
                }
            }
            Input::Read(reply) => {
                self.last_token += 1;
                if self.raft.read(ReadToken(self.last_token)).is_ok() {
                    self.reads.insert(self.last_token, (None, reply));
                }
            }
        }
        Ok(())
    }

    /// Does what Raft asks for.
    fn execute(&mut self, ready: &mut Ready) {
        // Duty 1: the engine makes writes durable in the order in which it gets them.
        if let Some(write) = ready.write.take() {
            self.engine.append(append_of(&write));
        }
        // Duty 2: messages need not wait for that write. Raft acknowledges only what `wrote` has
        // reported, and the leader's write runs in parallel with those of its followers.
        for envelope in ready.messages.drain(..) {
            self.network[&envelope.to].send(Input::Peer(self.raft.id(), envelope.message)).ok();
        }
        // Duty 4: apply in order. After a restart, Raft hands out the whole log again.
        for batch in ready.committed.drain(..) {
            self.apply(&batch);
            self.raft.applied(batch.last());
        }
        // Duty 5: Raft keeps only recent entries in memory, and asks for older ones.
        for load in ready.loads.drain(..) {
            self.engine.read_entries(load.id.0, load.first.0, load.last.0, load.bytes_max as usize);
        }
        for read in ready.reads.drain(..) {
            if let (Some((_, reply)), Ok(index)) = (self.reads.remove(&read.token.0), read.outcome)
            {
                self.reads.insert(read.token.0, (Some(index), reply));
            }
        }
    }

    /// Tells Raft what the disk has done.
    fn report(&mut self, event: engine::Event) -> Result<()> {
        if let engine::Event::Durable { write } = event {
            self.raft.wrote(WriteNumber(write));
        } else if let engine::Event::Entries { id, result } = event {
            let batches = result?.into_iter().map(batch_of).collect::<Result<_>>()?;
            self.raft.loaded(LoadId(id), Some(batches));
        }
        Ok(())
    }

    fn apply(&mut self, batch: &Batch) {
        if batch.kind() == Kind::Normal {
            self.lines.extend(batch.entries().map(|(_, line)| line));
        }
        // A proposal has failed if another leader's entry took its index, or if a later term has
        // committed an entry before that index. Only then is a retry safe from appending it twice.
        let is_decided = |entry: &LogId| entry.index <= batch.last() || entry.term < batch.term();
        for (entry, reply) in self.appends.extract_if(.., |(entry, _)| is_decided(entry)) {
            if entry.term == batch.term() {
                reply.send(()).ok();
            }
        }
    }

    /// A read is linearizable once the state has every entry up to its read index.
    fn answer_reads(&mut self) {
        for (token, (index, reply)) in mem::take(&mut self.reads) {
            if index.is_some_and(|index| index <= self.raft.applied_index()) {
                reply.send(self.lines.clone()).ok();
            } else {
                self.reads.insert(token, (index, reply));
            }
        }
    }
}

/// Converts the recovered log to Raft's initial state.
fn stored_of(recovered: &Recovered) -> Stored {
    let engine::HardState { term, vote } = recovered.hard_state;
    Stored {
        hard_state: raft::HardState { term: Term(term), vote: (vote != 0).then_some(NodeId(vote)) },
        terms: recovered.terms.iter().map(|&(term, first)| (Term(term), LogIndex(first))).collect(),
        last_index: LogIndex(recovered.last.index),
        ..Stored::bootstrap(Membership::of_voters(NODES))
    }
}

/// Converts a write of Raft to one of the engine. Truncation needs no field, because an entry
/// replaces the entry at its index and all later ones.
fn append_of(write: &raft::Write) -> Append {
    let hard_state = write.hard_state.map(|state| engine::HardState {
        term: state.term.0,
        vote: state.vote.map_or(0, |id| id.0),
    });
    let mut entries = Vec::new();
    for batch in &write.batches {
        let (kind, _) = (0..).zip(KINDS).find(|it| it.1 == batch.kind()).expect("all are listed");
        let term = batch.term().0;
        entries.extend(batch.entries().map(|(at, payload)| Entry {
            index: at.0,
            term,
            kind,
            payload,
        }));
    }
    Append { write: write.number.0, hard_state, entries, ..Append::default() }
}

fn batch_of(entry: Entry) -> Result<Batch> {
    let kind = *KINDS.get(usize::from(entry.kind)).ok_or("an entry has an unknown kind")?;
    Ok(Batch::new(Term(entry.term), LogIndex(entry.index), kind, &[entry.payload]))
}

fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}

#[cfg(test)]
mod tests {
    use std::io::BufReader;
    use std::process::{Command, Stdio};

    use super::*;

    /// Makes the test run the program in this directory.
    const DIR_VARIABLE: &str = "REPLICATED_LOG_DIR";

    #[test]
    fn committed_lines_survive_a_kill() {
        if let Some(dir) = env::var_os(DIR_VARIABLE) {
            return run(Path::new(&dir), io::stdin().lock(), io::stdout()).unwrap();
        }
        let dir = kit::scratch::dir();
        let mut committed: Vec<String> = Vec::new();
        for round in 0..3 {
            let mut child = Command::new(env::current_exe().unwrap())
                .args(["--exact", "tests::committed_lines_survive_a_kill", "--format=terse"])
                .env(DIR_VARIABLE, dir.path())
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .unwrap();
            let input: Vec<String> = (0..200).map(|line| format!("{round}-{line:03}\n")).collect();
            child.stdin.as_mut().unwrap().write_all(input.concat().as_bytes()).unwrap();
            let (earlier, mut found) = (committed.len(), Vec::new());
            for line in BufReader::new(child.stdout.take().unwrap()).lines() {
                match line.unwrap().split_once(' ') {
                    Some(("found", line)) => found.push(line.to_owned()),
                    Some(("committed", line)) => committed.push(line.to_owned()),
                    _ => {}
                }
                if committed.len() == earlier + 20 {
                    child.kill().unwrap();
                }
            }
            child.wait().unwrap();
            assert!(committed.len() >= earlier + 20, "the program has stopped early");
            // The lines are in order and unique. One that was in flight at a kill may be present.
            assert!(found.is_sorted_by(|a, b| a < b), "{found:?}");
            assert!(committed[..earlier].iter().all(|line| found.contains(line)), "{found:?}");
        }
    }
}
