//! An engine with a minimal event loop, and builders for entries of puts.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use engine::disk::open::{AnyDisk, Backend, open_disk};
use engine::{
    Append, CheckpointOrigin, Engine, Entry, Event, Identity, Options, Position, ReadError, Status,
    open,
};
use state::{CommandRef, EntryBuilder, Origin, encode_command_ref};

/// Checkpoint bytes handed to the engine per event-loop iteration. A real replica also writes its
/// checkpoints in pieces of this size.
const PIECE_BYTES: usize = 256 << 10;

#[expect(clippy::disallowed_methods, reason = "a measurement reads the clock")]
fn now() -> Instant {
    Instant::now()
}

/// A checkpoint in progress.
struct Checkpoint {
    left: u64,
    is_finished: bool,
}

/// A storage engine in a scratch directory that is removed on drop.
pub(crate) struct Driver {
    pub(crate) engine: Engine<AnyDisk>,
    dir: PathBuf,
    started: Instant,
    write: u64,
    pub(crate) durable: u64,
    pub(crate) last: Position,
    events: Vec<Event>,
    /// Results of completed value reads, one list per request.
    pub(crate) values: Vec<Vec<Result<Bytes, ReadError>>>,
    checkpoint: Option<Checkpoint>,
    piece: Vec<u8>,
}

impl Driver {
    pub(crate) fn new(dir: &Path) -> io::Result<Driver> {
        Driver::with(dir, &Options::default())
    }

    pub(crate) fn with(dir: &Path, options: &Options) -> io::Result<Driver> {
        match std::fs::remove_dir_all(dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        std::fs::create_dir_all(dir)?;
        let (disk, _) = open_disk(dir, Backend::Auto).map_err(io::Error::other)?;
        let options = Options { seed: [1, 2], ..options.clone() };
        let identity = Identity { node: 1, incarnation: 1, log_id: 1 };
        let opened = open(disk, dir, options, identity).map_err(io::Error::other)?;
        Ok(Driver {
            engine: opened.engine,
            dir: dir.to_owned(),
            started: now(),
            write: 0,
            durable: 0,
            last: Position { index: 0, term: 1 },
            events: Vec::new(),
            values: Vec::new(),
            checkpoint: None,
            piece: vec![0x5A; PIECE_BYTES],
        })
    }

    /// The engine's data directory.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn now_us(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_micros()).expect("the elapsed time fits in u64")
    }

    /// Queues one entry. Returns its write number: the entry is durable once `durable` reaches that
    /// number.
    pub(crate) fn append(&mut self, payload: &Bytes) -> u64 {
        self.write += 1;
        self.last.index += 1;
        let Position { index, term } = self.last;
        let entries = vec![Entry { index, term, kind: 1, payload: payload.clone() }];
        self.engine.append(Append { write: self.write, entries, ..Append::default() });
        self.write
    }

    /// Runs one event-loop iteration, and hands the engine the next piece of any checkpoint in
    /// progress.
    pub(crate) fn turn(&mut self) -> io::Result<()> {
        self.push();
        let now_us = self.now_us();
        self.engine.turn(now_us, &mut self.events).map_err(io::Error::other)?;
        for event in self.events.drain(..) {
            if let Event::Durable { write } = event {
                self.durable = write;
            } else if let Event::Values { results, .. } = event {
                self.values.push(results);
            } else if let Event::CheckpointDurable { .. } = event {
                self.checkpoint = None;
            } else if let Event::CheckpointFailed { error, .. } = event {
                return Err(io::Error::other(error));
            }
        }
        Ok(())
    }

    pub(crate) fn wait(&mut self, timeout: Duration) {
        let origin = CheckpointOrigin::Local;
        let pushes = self.checkpoint.as_ref().is_some_and(|checkpoint| !checkpoint.is_finished)
            && self.engine.checkpoint_room(origin) > 0;
        self.engine.wait(Some(if pushes { Duration::ZERO } else { timeout }));
    }

    pub(crate) fn wait_for(&mut self, write: u64) -> io::Result<()> {
        self.turn()?;
        while self.durable < write {
            self.wait(Duration::from_millis(100));
            self.turn()?;
        }
        Ok(())
    }

    /// Begins a checkpoint of `bytes` bytes. `slots` lists the log files whose values the
    /// checkpoint references. Does nothing if a checkpoint is in progress or the log has no new
    /// entries.
    pub(crate) fn begin_checkpoint(&mut self, bytes: u64, slots: Vec<u32>) {
        let slots = self.engine.value_slots(slots);
        let (at, origin) = (self.engine.status().durable, CheckpointOrigin::Local);
        if self.checkpoint.is_none()
            && self.engine.checkpoint_begin(at, origin, bytes, slots).is_ok()
        {
            self.checkpoint = Some(Checkpoint { left: bytes, is_finished: false });
        }
    }

    pub(crate) fn is_checkpointing(&self) -> bool {
        self.checkpoint.is_some()
    }

    fn push(&mut self) {
        let Some(checkpoint) = &mut self.checkpoint else { return };
        if checkpoint.is_finished {
            return;
        }
        let origin = CheckpointOrigin::Local;
        let left = usize::try_from(checkpoint.left).unwrap_or(usize::MAX);
        let room = self.engine.checkpoint_room(origin).min(PIECE_BYTES).min(left);
        self.engine.checkpoint_push(origin, &self.piece[..room]);
        checkpoint.left -= room as u64;
        if checkpoint.left == 0 {
            checkpoint.is_finished = true;
            self.engine.checkpoint_finish(origin);
        }
    }

    pub(crate) fn status(&self) -> Status {
        self.engine.status()
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.dir) {
            eprintln!("log-costs: {}: {error}", self.dir.display());
        }
    }
}

/// Builds a log entry that contains `commands` puts. The key numbers are consecutive from `first`,
/// modulo `keys`. Each key is 24 bytes long.
pub(crate) fn entry(first: u64, commands: u64, keys: u64, value_bytes: usize) -> Bytes {
    entry_of((first..first + commands).map(|number| number % keys), value_bytes)
}

/// Builds an entry with one put for each key number in `keys`.
pub(crate) fn entry_of(keys: impl Iterator<Item = u64>, value_bytes: usize) -> Bytes {
    let mut builder = EntryBuilder::new();
    let (mut encoded, mut value) = (BytesMut::new(), Vec::new());
    builder.begin(1);
    for number in keys {
        let key = bench::load::data::key(number);
        value.clear();
        bench::load::data::value_of(number, 1, value_bytes, &mut value);
        encoded.clear();
        encode_command_ref(
            Origin::NONE,
            &CommandRef::Put { key: &key, value: &value },
            &mut encoded,
        );
        builder.push(&encoded);
    }
    builder.finish()
}

/// Tracks the slot (log file) that holds each key's value, to determine which slots still contain
/// live values.
#[derive(Default)]
pub(crate) struct LiveSlots {
    slot_of: BTreeMap<u64, u32>,
    keys_in: BTreeMap<u32, u64>,
}

impl LiveSlots {
    pub(crate) fn put(&mut self, key: u64, slot: u32) {
        if let Some(before) = self.slot_of.insert(key, slot) {
            *self.keys_in.get_mut(&before).expect("the key's previous slot is tracked") -= 1;
        }
        *self.keys_in.entry(slot).or_default() += 1;
    }

    pub(crate) fn slots(&self) -> Vec<u32> {
        self.keys_in.iter().filter(|(_, keys)| **keys > 0).map(|(slot, _)| *slot).collect()
    }
}
