//! Diagnostics of a failed run: the seed, the event log, the tail of each node's log, and the
//! histories.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use checker::history::Record;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::workload::History;

/// Number of lines printed from the end of each node's log.
const TAIL_LINES: usize = 30;
/// Number of recent events printed. `events.txt` has all events.
const EVENTS_SHOWN: usize = 40;
/// How long the panic hook waits for a mutex that another thread may hold.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// The event log and client histories of one chaos run, which are dumped if the run fails.
pub struct Journal {
    seed: u64,
    start: Instant,
    contents: Mutex<Contents>,
}

#[derive(Default)]
struct Contents {
    dir: PathBuf,
    events: Vec<String>,
    histories: BTreeMap<&'static str, History>,
}

impl Journal {
    /// Creates an empty journal.
    pub fn new(seed: u64) -> Arc<Journal> {
        Arc::new(Journal { seed, start: Instant::now(), contents: Mutex::default() })
    }

    /// Sets the directory that holds the node logs and receives the histories.
    pub fn set_dir(&self, dir: &Path) {
        dir.clone_into(&mut self.contents.lock().dir);
    }

    /// Records an event with a timestamp.
    pub fn note(&self, event: impl Display) {
        let at = self.start.elapsed().as_secs_f64();
        self.contents.lock().events.push(format!("{at:8.3} s  {event}"));
    }

    /// Registers a history to be saved on failure, replacing any earlier history with this name.
    pub fn register_history(&self, name: &'static str, history: History) {
        self.contents.lock().histories.insert(name, history);
    }

    /// Installs a hook so that a panic on any thread dumps the diagnostics and exits with code 1.
    pub fn exit_on_panic(self: &Arc<Journal>) {
        let journal = Arc::clone(self);
        std::panic::set_hook(Box::new(move |panic| {
            let mut out = std::io::stderr().lock();
            // A failure to write to standard error cannot be reported anywhere.
            journal.dump(&mut out, &panic).ok();
            std::process::exit(1);
        }));
    }

    fn dump(&self, out: &mut impl Write, failure: &dyn Display) -> std::io::Result<()> {
        let Some(contents) = self.contents.try_lock_for(LOCK_TIMEOUT) else {
            return writeln!(out, "seed {} failed: {failure}", self.seed);
        };
        fs::write(contents.dir.join("events.txt"), contents.events.join("\n")).ok();
        for (name, history) in &contents.histories {
            if let Some(records) = history.try_lock_for(LOCK_TIMEOUT) {
                write_history(&contents.dir.join(format!("{name}.jsonl")), &records).ok();
            }
        }
        for path in logs(&contents.dir) {
            let log = fs::read(&path).unwrap_or_default();
            let log = String::from_utf8_lossy(&log);
            writeln!(out, "--- tail of {}\n{}", path.display(), tail(&log))?;
        }
        let first = contents.events.len().saturating_sub(EVENTS_SHOWN);
        writeln!(out, "--- most recent events\n{}", contents.events[first..].join("\n"))?;
        writeln!(out, "\nseed {} failed: {failure}", self.seed)?;
        writeln!(out, "events, histories, logs and data are kept in {}", contents.dir.display())
    }
}

fn logs(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut logs: Vec<PathBuf> =
        entries.filter(|path| path.extension().is_some_and(|ext| ext == "log")).collect();
    logs.sort();
    logs
}

fn tail(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
}

fn write_history(path: &Path, records: &[Record]) -> std::io::Result<()> {
    let mut out = BufWriter::new(File::create(path)?);
    records.iter().try_for_each(|record| record.write_line(&mut out))?;
    out.flush()
}
