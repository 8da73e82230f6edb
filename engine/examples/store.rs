//! A durable string map built on the engine alone, without Raft or a server.
//!
//! ```text
//! store DIR put KEY VALUE      returns once the write is durable
//! store DIR get KEY
//! store DIR checkpoint         saves the map, so that older log entries can be discarded
//! ```
//!
//! The state is an in-memory map, and each put is one log entry. Startup loads the newest
//! checkpoint and replays the entries after it.

#![expect(clippy::print_stdout, reason = "command-line output")]

use std::collections::BTreeMap;
use std::error::Error;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use engine::disk::open::{AnyDisk, Backend, open_disk};
use engine::{
    Append, CheckpointOrigin, DirLock, Engine, Entry, Event, Identity, Opened, Options, Position,
    ValueSlots, open,
};

const USAGE: &str = "usage: store DIR put KEY VALUE | store DIR get KEY | store DIR checkpoint";
/// There are no elections here, so all entries have the same term.
const TERM: u64 = 1;

fn main() -> Result<(), Box<dyn Error>> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let [dir, command @ ..] = words.as_slice() else { return Err(USAGE.into()) };
    std::fs::create_dir_all(dir)?;
    // Excludes other processes from the directory. Dropping the lock releases it, also on an error.
    let _lock = DirLock::acquire(Path::new(dir))?;
    let mut map = Map::open(Path::new(dir))?;
    match command {
        ["put", key, value] => map.put(key, value)?,
        ["get", key] => println!("{}", map.state.get(*key).ok_or("no such key")?),
        ["checkpoint"] => map.checkpoint()?,
        _ => return Err(USAGE.into()),
    }
    map.close()
}

struct Map {
    engine: Engine<AnyDisk>,
    started: Instant,
    events: Vec<Event>,
    last: Position,
    state: BTreeMap<String, String>,
}

impl Map {
    fn open(dir: &Path) -> Result<Map, Box<dyn Error>> {
        let (disk, why) = open_disk(dir, Backend::Auto)?;
        if let Some(why) = why {
            println!("not io_uring: {why}");
        }
        // The random IDs are used only when the directory is created.
        let id = || u128::from(random()) << 64 | u128::from(random());
        let identity = Identity { node: 1, incarnation: id(), log_id: id() };
        let options = Options { slot_bytes: 1 << 20, slots_ready: 1, ..Options::default() };
        let Opened { engine, recovered } = open(disk, dir, options, identity)?;
        println!("{}", recovered.report);
        let (state, events, last) = (BTreeMap::new(), Vec::new(), recovered.last);
        let mut map = Map { engine, started: now(), events, last, state };
        let mut applied = 0;
        if let Some(info) = recovered.checkpoint {
            let mut body = Vec::new();
            map.engine.load_checkpoint(&info, &mut |bytes| {
                body.extend_from_slice(bytes);
                Ok(())
            })?;
            String::from_utf8(body)?.lines().for_each(|line| map.apply(line));
            applied = info.at.index;
        }
        while applied < last.index {
            map.engine.read_entries(0, applied + 1, last.index, 1 << 20);
            let is_match = |event: &Event| matches!(event, Event::Entries { .. });
            let Event::Entries { result, .. } = map.wait_for(is_match)? else { continue };
            for entry in result? {
                map.apply(std::str::from_utf8(&entry.payload)?);
                applied = entry.index;
            }
        }
        Ok(map)
    }

    fn apply(&mut self, line: &str) {
        if let Some((key, value)) = line.split_once('\t') {
            self.state.insert(key.to_owned(), value.to_owned());
        }
    }

    fn put(&mut self, key: &str, value: &str) -> Result<(), Box<dyn Error>> {
        if [key, value].iter().any(|word| word.contains(['\t', '\n'])) {
            return Err("keys and values must not contain tabs or newlines".into());
        }
        let line = format!("{key}\t{value}");
        self.last = Position { index: self.last.index + 1, term: TERM };
        let payload = Bytes::from(line.clone());
        let entry = Entry { index: self.last.index, term: TERM, kind: 0, payload };
        self.engine.append(Append { write: 1, entries: vec![entry], ..Append::default() });
        self.wait_for(|event| matches!(event, Event::Durable { write: 1 }))?;
        self.apply(&line);
        Ok(())
    }

    /// Writes a checkpoint of the map that covers every entry appended so far.
    fn checkpoint(&mut self) -> Result<(), Box<dyn Error>> {
        let origin = CheckpointOrigin::Local;
        let lines = self.state.iter().map(|(key, value)| format!("{key}\t{value}\n"));
        let body = lines.collect::<String>().into_bytes();
        // The checkpoint body contains all values, so it references no values in log files (slots).
        let (bytes, slots) = (body.len() as u64, ValueSlots::default());
        self.engine.checkpoint_begin(self.last, origin, bytes, slots)?;
        let ends = |event: &Event| {
            matches!(event, Event::CheckpointDurable { .. } | Event::CheckpointFailed { .. })
        };
        let mut rest = body.as_slice();
        while !rest.is_empty() && !self.events.iter().any(ends) {
            let (part, left) = rest.split_at(self.engine.checkpoint_room(origin).min(rest.len()));
            self.engine.checkpoint_push(origin, part);
            rest = left;
            self.turn()?;
        }
        self.engine.checkpoint_finish(origin);
        if let Event::CheckpointFailed { error, .. } = self.wait_for(ends)? {
            return Err(error.into());
        }
        Ok(())
    }

    /// Shuts down once all writes are durable and a later record in the log confirms that they are
    /// (the durability watermark).
    fn close(mut self) -> Result<(), Box<dyn Error>> {
        while !self.engine.is_idle() {
            self.turn()?;
        }
        Ok(())
    }

    /// Runs the event loop until a matching event arrives.
    fn wait_for(&mut self, is_match: impl Fn(&Event) -> bool) -> Result<Event, Box<dyn Error>> {
        loop {
            if let Some(at) = self.events.iter().position(&is_match) {
                return Ok(self.events.swap_remove(at));
            }
            self.turn()?;
        }
    }

    fn turn(&mut self) -> Result<(), Box<dyn Error>> {
        let now_us = u64::try_from(self.started.elapsed().as_micros())?;
        self.engine.turn(now_us, &mut self.events)?;
        // Wait for a disk completion. The timeout is needed because an idle engine writes its
        // durability watermark (a NOTE frame) on a timer.
        self.engine.wait(Some(Duration::from_millis(1)));
        Ok(())
    }
}

#[expect(clippy::disallowed_methods, reason = "the caller of the engine reads the clock")]
fn now() -> Instant {
    Instant::now()
}

fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}
