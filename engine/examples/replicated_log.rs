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
//! Each node takes checkpoints, which purge its log. A second argument, such as `3`, leaves that
//! node stopped. After the next start, it is too far behind for the log, and gets a snapshot. The
//! members never change; `in_memory.rs` in `raft` shows a membership change.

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
use engine::{
    Append, CheckpointOrigin, DirLock, Engine, Entry, Event, Identity, Opened, Options, Position,
    ReadError, Recovered, ValueSlots,
};
use raft::{
    Batch, Config, InstallId, Kind, Link, LoadId, LogId, LogIndex, Membership, Message, Micros,
    More, NodeId, Raft, ReadToken, Ready, SendId, SnapshotMeta, SnapshotOrder, Stored, Term,
    WriteNumber,
};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
/// A channel never breaks, so one connection lasts as long as the process. With sockets, each new
/// connection needs a new number.
const LINK: Link = Link(1);
/// The engine stores an entry's kind as a byte, which is the position in this list.
const KINDS: [Kind; 4] = [Kind::Normal, Kind::Noop, Kind::Membership, Kind::Barrier];
const LINE_BYTES_MAX: usize = 64 << 10;
/// The number of entries between two checkpoints.
const CHECKPOINT_ENTRIES: u64 = 50;

/// What a node receives. A node drops a request's reply channel if the request had no effect, and
/// the client then tries another node.
enum Input {
    Peer(NodeId, Message),
    /// The bytes of a snapshot. They precede the message in which Raft offers them.
    Snapshot(NodeId, SendId, Bytes),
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
    applied: LogId,
    /// The proposals whose outcome is not known yet.
    appends: Vec<(LogId, Sender<()>)>,
    /// The reads by their tokens, each with its read index once Raft has confirmed one.
    reads: BTreeMap<u64, (Option<LogIndex>, Sender<Vec<Bytes>>)>,
    last_token: u64,
    /// The newest durable checkpoint, which is also the snapshot for a peer.
    checkpoint: (LogId, Bytes),
    saving: Option<Saving>,
    /// The last snapshot that a peer has sent.
    received: Option<(NodeId, SendId, Bytes)>,
}

/// A checkpoint that the engine is writing: the node's own state, or a snapshot from the leader.
struct Saving {
    last: LogId,
    origin: CheckpointOrigin,
    body: Bytes,
    /// The part of `body` that the engine does not have yet.
    rest: Option<Bytes>,
    /// Set while Raft waits for this snapshot.
    install: Option<InstallId>,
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
    let channels = NODES.map(|id| (id, channel()));
    let network: Network = channels.iter().map(|(id, (inbox, _))| (*id, inbox.clone())).collect();
    for (id, (_, inbox)) in channels.into_iter().filter(|(id, _)| Some(*id) != stopped) {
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
        let Opened { mut engine, recovered } = engine::open(disk, dir, options, identity)?;
        let (stored, mut body) = (stored_of(&recovered), Vec::new());
        if let Some(info) = &recovered.checkpoint {
            engine.load_checkpoint(info, &mut |bytes| {
                body.extend_from_slice(bytes);
                Ok(())
            })?;
        }
        let checkpoint = (stored.snapshot.last, Bytes::from(body));
        let mut raft = Raft::recover(Config::new(id), stored, random())?;
        for peer in NODES.into_iter().filter(|peer| *peer != id) {
            // Duty 3: announce a connection before its first message.
            raft.peer_up(peer, LINK);
        }
        let (applied, lines) = (checkpoint.0, lines_of(&checkpoint.1));
        let (appends, reads, last_token, saving, received) = Default::default();
        Ok(Node {
            engine,
            raft,
            network,
            lines,
            applied,
            appends,
            reads,
            last_token,
            checkpoint,
            saving,
            received,
        })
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
            self.execute(&mut ready)?;
            self.advance_checkpoint()?;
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
            Input::Snapshot(from, send, body) => self.received = Some((from, send, body)),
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
    fn execute(&mut self, ready: &mut Ready) -> Result<()> {
        // Duty 1: the engine makes writes durable in the order in which it gets them.
        if let Some(write) = ready.write.take() {
            self.engine.append(append_of(&write));
        }
        // Duty 2: messages need not wait for that write. Raft acknowledges only what `wrote` has
        // reported, and the leader's write runs in parallel with those of its followers.
        for envelope in ready.messages.drain(..) {
            self.network[&envelope.to].send(Input::Peer(self.raft.id(), envelope.message)).ok();
        }
        // Duty 5: an order to stop an install comes before the committed entries.
        ready.snapshots.drain(..).try_for_each(|order| self.transfer(order))?;
        // Duty 4: apply in order. After a restart, Raft hands out the log after the checkpoint
        // again.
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
        Ok(())
    }

    /// Tells Raft what the disk has done.
    fn report(&mut self, event: Event) -> Result<()> {
        if let Event::Durable { write } = event {
            self.raft.wrote(WriteNumber(write));
        } else if let Event::Entries { id, result: Err(ReadError::Gone { .. }) } = event {
            self.raft.loaded(LoadId(id), None);
        } else if let Event::Entries { id, result } = event {
            let batches = result?.into_iter().map(batch_of).collect::<Result<_>>()?;
            self.raft.loaded(LoadId(id), Some(batches));
        } else if let Event::LogStart { log_start } = event {
            self.raft.purged(id_of(log_start));
        } else if let Event::CheckpointDurable { .. } = event {
            let saved = self.saving.take().ok_or("no checkpoint was begun")?;
            self.checkpoint = (saved.last, saved.body);
            saved.install.map_or(Ok(()), |id| self.install(id))?;
        } else if let Event::CheckpointFailed { error, .. } = event {
            return Err(error.into());
        }
        Ok(())
    }

    /// Begins a checkpoint if one is due, and gives the engine as much of it as it can take.
    fn advance_checkpoint(&mut self) -> Result<()> {
        // The engine purges the log up to the older of two checkpoints, unless Raft still needs it.
        self.engine.keep_log_after(Some(self.raft.purge_floor().0));
        // Duty 4: a checkpoint must not pass this node's durable log.
        let is_due = self.applied.index.0 >= self.checkpoint.0.index.0 + CHECKPOINT_ENTRIES
            && self.applied.index <= self.raft.durable_index();
        if is_due && self.saving.is_none() {
            let body = self.lines.iter().flat_map(|line| line.iter().chain(b"\n")).copied();
            self.save(self.applied, body.collect(), None)?;
        }
        if let Some(Saving { origin, rest, .. }) = &mut self.saving
            && let Some(bytes) = rest
        {
            let part = bytes.split_to(self.engine.checkpoint_room(*origin).min(bytes.len()));
            self.engine.checkpoint_push(*origin, &part);
            if rest.take_if(|rest| rest.is_empty()).is_some() {
                self.engine.checkpoint_finish(*origin);
            }
        }
        Ok(())
    }

    fn save(&mut self, last: LogId, body: Bytes, install: Option<InstallId>) -> Result<()> {
        let origin = install.map_or(CheckpointOrigin::Local, |_| CheckpointOrigin::Installed);
        // The body contains the whole state, so it refers to no values in the log's files.
        let (bytes, slots) = (body.len() as u64, ValueSlots::default());
        self.engine.checkpoint_begin(position_of(last), origin, bytes, slots)?;
        self.saving = Some(Saving { last, origin, rest: Some(body.clone()), body, install });
        Ok(())
    }

    /// Sends or receives a snapshot. A large state would be streamed in parts.
    fn transfer(&mut self, order: SnapshotOrder) -> Result<()> {
        match order {
            // A stopped install can leave a checkpoint that this node has not reached yet.
            SnapshotOrder::Send { id, peer, .. }
                if self.checkpoint.0.index > self.applied.index =>
            {
                self.raft.snapshot_sent(peer, id, false);
            }
            SnapshotOrder::Send { id, peer, .. } => {
                let (last, body) = self.checkpoint.clone();
                let sent = self.network[&peer].send(Input::Snapshot(self.raft.id(), id, body));
                self.raft.snapshot_offered(id, snapshot_at(last));
                self.raft.snapshot_sent(peer, id, sent.is_ok());
            }
            SnapshotOrder::Install { id, meta, from, send } => {
                let received = self.received.take_if(|it| (it.0, it.1) == (from, send));
                match (received, &self.saving) {
                    // An install that Raft has stopped may have stored this snapshot already.
                    (_, None) if meta.last == self.checkpoint.0 => self.install(id)?,
                    (Some((.., body)), None) if meta.last.index > self.checkpoint.0.index => {
                        self.save(meta.last, body, Some(id))?;
                    }
                    // The leader tries again.
                    _ => self.raft.snapshot_received(id, false),
                }
            }
            SnapshotOrder::StopInstalling { id } => {
                self.saving.as_mut().and_then(|it| it.install.take_if(|install| *install == id));
            }
            SnapshotOrder::StopSending { .. } => {}
        }
        Ok(())
    }

    /// Replaces the state with the durable snapshot. Raft then resets the log.
    fn install(&mut self, id: InstallId) -> Result<()> {
        (self.applied, self.lines) = (self.checkpoint.0, lines_of(&self.checkpoint.1));
        if self.appends.iter().any(|(entry, _)| entry.index <= self.applied.index) {
            // A service would keep its clients' sequence numbers in the state.
            return Err("a snapshot has hidden whether a line was committed".into());
        }
        self.raft.snapshot_received(id, true);
        Ok(writeln!(io::stderr(), "node {} has installed a snapshot", self.raft.id())?)
    }

    fn apply(&mut self, batch: &Batch) {
        self.applied = LogId { term: batch.term(), index: batch.last() };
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
    let checkpoint = recovered.checkpoint.map(|info| id_of(info.at)).unwrap_or_default();
    Stored {
        hard_state: raft::HardState { term: Term(term), vote: (vote != 0).then_some(NodeId(vote)) },
        terms: recovered.terms.iter().map(|&(term, first)| (Term(term), LogIndex(first))).collect(),
        last_index: LogIndex(recovered.last.index),
        log_start: id_of(recovered.log_start),
        snapshot: snapshot_at(checkpoint),
        applied: checkpoint.index,
        ..Stored::default()
    }
}

/// If the members could change, a checkpoint would store [`Raft::membership_at`] its index.
fn snapshot_at(last: LogId) -> SnapshotMeta {
    SnapshotMeta { last, membership: Membership::of_voters(NODES) }
}

/// Decodes a checkpoint, in which a newline ends each line.
fn lines_of(body: &Bytes) -> Vec<Bytes> {
    let lines = body.split_inclusive(|byte| *byte == b'\n');
    lines.map(|line| body.slice_ref(&line[..line.len() - 1])).collect()
}

fn id_of(position: Position) -> LogId {
    LogId { term: Term(position.term), index: LogIndex(position.index) }
}

fn position_of(id: LogId) -> Position {
    Position { index: id.index.0, term: id.term.0 }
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
    let reset = write.reset.as_ref().map(|snapshot| position_of(snapshot.last));
    Append { write: write.number.0, hard_state, reset, entries, ..Append::default() }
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
    use std::process::{Child, Command, Stdio};

    use super::*;

    /// Makes the test run the program in this directory.
    const DIR_VARIABLE: &str = "REPLICATED_LOG_DIR";
    const STOPPED_VARIABLE: &str = "REPLICATED_LOG_STOPPED";

    /// Starts the program without the node `stopped`, or with all nodes for 0.
    fn start(dir: &Path, stopped: u64) -> Child {
        Command::new(env::current_exe().unwrap())
            .args(["--exact", "tests::committed_lines_survive_a_kill", "--format=terse"])
            .env(DIR_VARIABLE, dir)
            .env(STOPPED_VARIABLE, stopped.to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap()
    }

    #[test]
    fn node_behind_the_log_catches_up_from_a_snapshot() {
        let _deadline = kit::wait::Deadline::start();
        let dir = kit::scratch::dir();
        let run = |stopped, lines: std::ops::Range<u32>| {
            let mut child = start(dir.path(), stopped);
            let input: Vec<String> = lines.map(|line| format!("{line}\n")).collect();
            child.stdin.take().unwrap().write_all(input.concat().as_bytes()).unwrap();
            let output = child.wait_with_output().unwrap();
            [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap())
        };
        run(3, 0..400);
        // Nothing commits until node 3 has caught up.
        let [_, messages] = run(1, 400..410);
        assert!(messages.contains("node 3 has installed a snapshot"), "{messages}");
        // Node 3 has the longest log, so it leads and serves the read.
        let [output, _] = run(2, 0..0);
        let found =
            output.lines().filter_map(|line| line.strip_prefix("found ")?.parse::<u32>().ok());
        assert!(found.eq(0..410), "{output}");
    }

    #[test]
    fn committed_lines_survive_a_kill() {
        let _deadline = kit::wait::Deadline::start();
        if let Some(dir) = env::var_os(DIR_VARIABLE) {
            let stopped = Some(NodeId(env::var(STOPPED_VARIABLE).unwrap().parse().unwrap()));
            return run(Path::new(&dir), stopped, io::stdin().lock(), io::stdout()).unwrap();
        }
        let dir = kit::scratch::dir();
        let mut committed: Vec<String> = Vec::new();
        for round in 0..3 {
            let mut child = start(dir.path(), 0);
            let input: Vec<String> = (0..200).map(|line| format!("{round}-{line:03}\n")).collect();
            child.stdin.as_mut().unwrap().write_all(input.concat().as_bytes()).unwrap();
            let (earlier, mut found) = (committed.len(), Vec::new());
            for line in BufReader::new(child.stdout.take().unwrap()).lines() {
                match line.unwrap().split_once(' ') {
                    Some(("found", line)) => found.push(line.to_owned()),
                    Some(("committed", line)) => committed.push(line.to_owned()),
                    _ => {}
                }
                if committed.len() == earlier + 60 {
                    child.kill().unwrap();
                }
            }
            child.wait().unwrap();
            assert!(committed.len() >= earlier + 60, "the program has stopped early");
            // The lines are in order and unique. One that was in flight at a kill may be present.
            assert!(found.is_sorted_by(|a, b| a < b), "{found:?}");
            assert!(committed[..earlier].iter().all(|line| found.contains(line)), "{found:?}");
        }
    }
}
