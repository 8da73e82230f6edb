//! Test helpers around a `State`. After every entry, they compare the incremental hash with a
//! recomputed one.

use bytes::{Bytes, BytesMut};
use engine::{Location, ValueRequest};

use crate::{
    Applied, ApplyError, Command, EntryBuilder, Expander, Expect, FIRST_LEVEL, ItemRef,
    LoadedValues, Origin, Outcome, Piece, RESOLVED, RestoreError, Restorer, State, StateTuning,
    ValueRef, ViewProgress, Wait, encode_command, encode_raise,
};

pub fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub fn entry(now_ms: u64, commands: &[(Origin, Command)]) -> Bytes {
    let mut builder = EntryBuilder::new();
    builder.begin(now_ms);
    for (origin, command) in commands {
        let mut encoded = BytesMut::new();
        encode_command(*origin, command, &mut encoded);
        builder.push(&encoded);
    }
    builder.finish()
}

/// Returns the origin (session and sequence numbers) of a request. The client has received all
/// responses before `sequence`.
pub fn from(session: u64, sequence: u64) -> Origin {
    Origin { session, sequence, lowest_unanswered: sequence }
}

/// Returns the origin (session and sequence numbers) of a request. The client still awaits the
/// responses from `lowest_unanswered` onward.
pub fn waiting_from(session: u64, sequence: u64, lowest_unanswered: u64) -> Origin {
    Origin { session, sequence, lowest_unanswered }
}

pub fn put(key: &str, value: &str) -> Command {
    Command::Put { key: bytes(key), value: bytes(value) }
}

pub fn delete(key: &str) -> Command {
    Command::Delete { key: bytes(key) }
}

pub fn compare_and_set(key: &str, expect: Expect, value: Option<&str>) -> Command {
    Command::CompareAndSet { key: bytes(key), expect, value: value.map(bytes) }
}

pub fn acquire(name: &str, wait: Wait) -> Command {
    Command::acquire(bytes(name), wait)
}

pub fn release(name: &str, token: u64) -> Command {
    Command::LockRelease { name: bytes(name), token }
}

pub fn resolved(session: u64, sequence: u64, outcome: Outcome) -> Applied {
    Applied { session, sequence, position: RESOLVED, outcome }
}

/// A fake log that stores each payload in its own slot (log file).
#[derive(Clone, Default)]
pub struct FakeLog {
    payloads: Vec<Bytes>,
}

impl FakeLog {
    pub fn put(&mut self, payload: &Bytes) -> Location {
        self.payloads.push(payload.clone());
        Location::new(u32::try_from(self.payloads.len() - 1).unwrap(), 0)
    }

    pub fn read(&self, wanted: &ValueRequest) -> Bytes {
        let payload = &self.payloads[wanted.location.slot() as usize];
        let start = usize::try_from(wanted.location.offset()).unwrap();
        let (key, value) = (wanted.key.len(), wanted.value_bytes as usize);
        assert_eq!(payload[start..start + key], wanted.key);
        let value = payload.slice(start + key..start + key + value);
        assert_eq!(crc32fast::hash(&value), wanted.checksum);
        value
    }
}

#[derive(Clone)]
pub struct Node {
    pub state: State,
    pub log: FakeLog,
}

impl Default for Node {
    fn default() -> Node {
        Node::of(State::new(), FakeLog::default())
    }
}

impl Node {
    pub fn new() -> Node {
        Node::default()
    }

    /// Creates a node with small thresholds, so that a test with a few keys crosses them.
    pub fn of(state: State, log: FakeLog) -> Node {
        Node { state: state.with_tuning(StateTuning::SMALL), log }
    }

    pub fn apply(&mut self, commands: &[(Origin, Command)]) -> Vec<Applied> {
        self.apply_at(1_001 + self.state.applied_index(), commands)
    }

    /// Applies an entry whose leader time is `ms`.
    pub fn apply_at(&mut self, ms: u64, commands: &[(Origin, Command)]) -> Vec<Applied> {
        let mut out = Vec::new();
        let index = self.state.applied_index() + 1;
        let payload = entry(ms, commands);
        self.apply_payload(index, &payload, &mut out).unwrap();
        assert_eq!(self.state.hash(), self.state.recompute_hash());
        assert_eq!(self.state.lock_waits(), self.state.waiters().count());
        out
    }

    /// Stores an entry in the fake log, loads the values that it compares, and applies it.
    pub fn apply_payload(
        &mut self,
        index: u64,
        payload: &Bytes,
        out: &mut Vec<Applied>,
    ) -> Result<(), ApplyError> {
        let place = self.log.put(payload);
        let compared = self.state.values_to_load(payload);
        let loaded = compared.iter().map(|wanted| (wanted.location, self.log.read(wanted)));
        let loaded: LoadedValues = loaded.collect();
        self.state.apply(index, payload, place, &loaded, out)
    }

    /// Applies one command. Returns its outcome and the outcomes of the queued acquires that it
    /// resolved.
    pub fn run(&mut self, origin: Origin, command: Command) -> (Outcome, Vec<Applied>) {
        let mut applied = self.apply(&[(origin, command)]);
        let own = applied.remove(0);
        assert_eq!((own.session, own.sequence), (origin.session, origin.sequence));
        assert_eq!(own.position, 0);
        (own.outcome, applied)
    }

    /// Applies one command that must not resolve any queued acquire.
    pub fn outcome(&mut self, origin: Origin, command: Command) -> Outcome {
        let (outcome, resolved) = self.run(origin, command);
        assert_eq!(resolved, []);
        outcome
    }

    pub fn open(&mut self, nonce: u128) -> u64 {
        let command = Command::SessionOpen { ttl_ms: 10_000, nonce, label: bytes("test") };
        match self.outcome(Origin::NONE, command) {
            Outcome::SessionOpened { session, .. } => session,
            other => panic!("{other:?}"),
        }
    }

    pub fn value(&self, key: &str) -> Option<Bytes> {
        self.value_of(key.as_bytes())
    }

    pub fn value_of(&self, key: &[u8]) -> Option<Bytes> {
        Some(self.value_in(key, &self.state.get(key)?))
    }

    pub fn value_in(&self, key: &[u8], item: &ItemRef<'_>) -> Bytes {
        match item.value {
            ValueRef::Inline(value) => Bytes::copy_from_slice(value),
            ValueRef::At(_) => self.log.read(&item.value_request(key).unwrap()),
        }
    }

    /// Applies an entry that raises the cluster's feature level (format version) to `level`.
    pub fn raise(&mut self, level: u16) {
        let index = self.state.applied_index() + 1;
        self.apply_payload(index, &encode_raise(1_000 + index, level), &mut Vec::new()).unwrap();
    }

    pub fn all_keys(&self) -> Vec<String> {
        let mut keys = Vec::new();
        let more = self.state.range(b"", None, usize::MAX, usize::MAX, |key, _| {
            keys.push(String::from_utf8_lossy(key).into_owned());
        });
        assert!(!more);
        keys
    }
}

/// Purges all deleted keys and frees all compacted changes, as a replica does before it takes a
/// checkpoint.
pub fn trim(state: &mut State) {
    while state.unpurged() + state.untrimmed() > 0 {
        state.purge(2);
        state.trim(3);
    }
}

/// Returns the complete checkpoint of a state, streamed from a clone.
pub fn checkpoint(state: &State) -> Vec<u8> {
    let mut state = state.clone();
    state.view_end();
    trim(&mut state);
    let estimate = state.view_bytes_estimate();
    let mut out = Vec::new();
    state.view_begin();
    while state.view_next(usize::MAX >> 1, &mut out) == ViewProgress::More {}
    let has_history = state.level() > FIRST_LEVEL;
    assert!(if has_history { estimate >= out.len() as u64 } else { estimate == out.len() as u64 });
    out
}

/// Expands a checkpoint into a peer snapshot, feeding it in pieces of `piece_bytes`.
pub fn expand(checkpoint: &[u8], log: &FakeLog, piece_bytes: usize) -> Vec<u8> {
    let (mut expander, mut pieces, mut bytes) = (Expander::default(), Vec::new(), 0);
    for piece in checkpoint.chunks(piece_bytes) {
        bytes += expander.push(piece, &mut pieces).unwrap();
    }
    let mut snapshot = Vec::new();
    for piece in pieces {
        match piece {
            Piece::Bytes(bytes) => snapshot.extend_from_slice(&bytes),
            Piece::Value(wanted) => snapshot.extend_from_slice(&log.read(&wanted)),
            Piece::Reused { .. } => unreachable!("the default expander omits nothing"),
        }
    }
    assert_eq!(snapshot.len() as u64, bytes);
    assert_eq!(expander.snapshot_bytes(checkpoint.len() as u64), Some(bytes));
    snapshot
}

/// Returns the snapshot that the node would send to a peer.
pub fn snapshot(node: &Node) -> Vec<u8> {
    expand(&checkpoint(&node.state), &node.log, usize::MAX)
}

/// Creates a node from a peer snapshot.
pub fn restore(snapshot: &[u8]) -> Node {
    try_restore([snapshot]).unwrap()
}

pub fn try_restore<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> Result<Node, RestoreError> {
    let mut download = Download::default();
    for piece in pieces {
        download.push(piece)?;
    }
    download.finish()
}

/// A snapshot download in progress.
pub struct Download {
    restorer: Restorer,
    log: FakeLog,
}

impl Default for Download {
    fn default() -> Download {
        Download { restorer: Restorer::for_peer(300), log: FakeLog::default() }
    }
}

impl Download {
    pub fn push(&mut self, piece: &[u8]) -> Result<(), RestoreError> {
        self.restorer.push(piece)?;
        self.place();
        Ok(())
    }

    fn place(&mut self) {
        while let Some(mut batch) = self.restorer.take_batch() {
            self.restorer.set_batch_location(self.log.put(&batch.take()));
        }
    }

    /// Simulates a restart that resumes from the persisted progress. Returns the offset at which
    /// the download continues.
    pub fn restart(&mut self) -> usize {
        let kept = self.restorer.received().unwrap().take();
        self.restorer = Restorer::for_peer(300);
        self.restorer.set_resuming(true);
        self.restorer.push(&kept.bytes).unwrap();
        self.restorer.set_resuming(false);
        let arrived = self.restorer.received().unwrap();
        assert_eq!((arrived.upto, &arrived.bytes), (kept.upto, &kept.bytes));
        usize::try_from(kept.upto).unwrap()
    }

    pub fn finish(mut self) -> Result<Node, RestoreError> {
        self.restorer.seal();
        self.place();
        Ok(Node::of(self.restorer.finish()?, self.log))
    }
}

/// Overwrites the header's hash and recomputes its checksum, as an attacker would.
pub fn forge_header(bytes: &mut [u8], hash: u128) {
    bytes[88..104].copy_from_slice(&hash.to_le_bytes());
    let end = match bytes[8] {
        2 => 104,
        3 => 128,
        version => {
            // Measure the header with the checkpoint of an empty state, which contains no records.
            let mut empty = Node::new();
            empty.raise(if version == 4 { crate::LEASE_LEVEL } else { crate::SCALE_LEVEL });
            checkpoint(&empty.state).len() - 8
        }
    };
    // Write the checksum only if the header is complete: the restorer rejects a truncated header
    // anyway.
    if let Some((covered, rest)) = bytes.split_at_mut_checked(end)
        && let Some(checksum) = rest.first_chunk_mut()
    {
        *checksum = crc32fast::hash(covered).to_le_bytes();
    }
}
