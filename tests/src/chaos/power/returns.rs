//! Grows and drains the data, and finds the moments at which nodes return log files to the file
//! system, or create them again.
//!
//! A node returns a file by renaming it to a tombstone, syncing the directory and truncating the
//! file. The test sees the rename, and its cut interrupts one of the next flushes.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, io};

use client::Client;
use engine::format::SLOT_DIR;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::ledger::Ledger;
use super::wait_until;
use crate::cluster::WAIT_TIMEOUT;
use crate::sim::random::Random;

/// A busy node keeps as many free log files as its checkpoint intervals need.
pub(super) const CHECKPOINT_INTERVAL: &str = "1MiB";
/// The keys of a grown cluster, which fill about 35 log files.
const GROWN_KEYS: usize = 1_100;
const DRAINED_KEYS: usize = 20;
/// The duration of a flush while a cut waits for its moment. The test reads the directories several
/// times in that time.
pub(super) const FLUSH_DELAY: Duration = Duration::from_millis(4);
/// The extension of a returned log file.
const TOMBSTONE: &str = "del";
const POLL: Duration = Duration::from_millis(1);
const COMPACTION_PAUSE: Duration = Duration::from_millis(50);
/// How long a restarted node may take to resume its returns, or else has none to resume.
const RESUME_TIMEOUT: Duration = Duration::from_millis(1_500);

/// What a node does with a log file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Change {
    Return,
    Recreation,
}

/// Where the cuts fell.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    /// The cuts right after a node had begun to return a file.
    pub(super) in_returns: u64,
    /// Those of them that undid a rename, or left a tombstone with its blocks.
    unfinished: u64,
    /// The cuts right after a node had begun to create a returned file again.
    in_recreations: u64,
}

/// Chooses the moments of the cuts.
pub(super) struct Returns {
    random: Random,
    /// The data directories of the nodes 1 to n.
    directories: Vec<PathBuf>,
    /// The node that was returning a file at the last cut, and its tombstones at that moment.
    interrupted: Option<(usize, Names)>,
    pub(super) counts: Counts,
}

/// The names of files in the directory of log files, without their extensions.
type Names = BTreeSet<String>;

impl Returns {
    pub(super) fn new(directories: Vec<PathBuf>, random: Random) -> Returns {
        Returns { random, directories, interrupted: None, counts: Counts::default() }
    }

    /// Lets the writers grow the data. Sometimes ends early, when a node creates a returned file
    /// again, and then returns that node.
    pub(super) async fn grow(&mut self, ledger: &Mutex<Ledger>) -> Result<Option<u64>, String> {
        ledger.lock().resize(GROWN_KEYS);
        let is_grown = || ledger.lock().present() >= GROWN_KEYS;
        if self.random.chance(250_000) {
            let gives_up = |waited| is_grown() || waited > WAIT_TIMEOUT;
            if let Some(node) = self.wait_for(Change::Recreation, gives_up).await {
                return Ok(Some(node));
            }
        }
        wait_until("the data grows", is_grown).await.map(|()| None)
    }

    /// Lets the writers delete most of the data.
    pub(super) async fn drain(ledger: &Mutex<Ledger>) -> Result<(), String> {
        ledger.lock().resize(DRAINED_KEYS);
        wait_until("the data shrinks", || ledger.lock().present() < GROWN_KEYS / 2).await
    }

    /// Waits until a drained node is returning a file, and returns that node.
    pub(super) async fn wait_for_return(&mut self) -> Result<u64, String> {
        let node = self.wait_for(Change::Return, |waited| waited > WAIT_TIMEOUT).await;
        node.ok_or_else(|| {
            format!("no node returned a log file within {WAIT_TIMEOUT:?} of a drain")
        })
    }

    /// Like [`Returns::wait_for_return`] after a restart, when no surplus may be left.
    pub(super) async fn wait_for_resumed_return(&mut self) -> Option<u64> {
        self.wait_for(Change::Return, |waited| waited > RESUME_TIMEOUT).await
    }

    /// Returns whether the last cut fell into a return, and counts it if that return is unfinished.
    ///
    /// Requires: the power is restored, and no node has started since.
    pub(super) fn inspect_cut(&mut self) -> bool {
        let Some((at, renamed)) = self.interrupted.take() else { return false };
        let directory = &self.directories[at];
        let is_empty = |name: &String| {
            let tombstone = directory.join(SLOT_DIR).join(name).with_extension(TOMBSTONE);
            fs::metadata(tombstone).is_ok_and(|found| found.len() == 0)
        };
        self.counts.unfinished += u64::from(!renamed.iter().all(is_empty));
        true
    }

    /// Waits for the first or the second such change, and then sometimes for one flush, so that
    /// the cuts fall into every step. Returns the node, or `None` if it `gives_up` first.
    async fn wait_for(
        &mut self,
        change: Change,
        gives_up: impl Fn(Duration) -> bool,
    ) -> Option<u64> {
        let read = |directory: &PathBuf| changed_files(directory, change).unwrap_or_default();
        let mut known: Vec<Names> = self.directories.iter().map(read).collect();
        let (start, mut skipped) = (Instant::now(), self.random.below(2));
        let at = 'found: loop {
            if gives_up(start.elapsed()) {
                return None;
            }
            sleep(POLL).await;
            for (at, names) in self.directories.iter().map(read).enumerate() {
                let is_new = !names.is_subset(&known[at]);
                known[at] = names;
                if is_new && skipped == 0 {
                    break 'found at;
                }
                skipped -= u64::from(is_new);
            }
        };
        if self.random.chance(500_000) {
            sleep(FLUSH_DELAY).await;
        }
        match change {
            Change::Return => {
                self.counts.in_returns += 1;
                self.interrupted = Some((at, read(&self.directories[at])));
            }
            Change::Recreation => self.counts.in_recreations += 1,
        }
        Some(at as u64 + 1)
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Counts { in_returns, unfinished, in_recreations } = self;
        write!(
            f,
            "{in_returns} cuts while files were returned, of which {unfinished} left a return \
             unfinished; {in_recreations} while they were created again"
        )
    }
}

/// Compacts all history again and again, so that deleted values free their log files at once.
pub(super) async fn compact(client: Client) {
    loop {
        if let Ok(found) = client.get("any").await {
            // The next attempt repeats a failed compaction.
            client.compact(found.revision).await.ok();
        }
        sleep(COMPACTION_PAUSE).await;
    }
}

/// The returned files, or those of them that also have a new file.
fn changed_files(data: &Path, change: Change) -> io::Result<Names> {
    let (mut tombstones, mut others) = (Names::new(), Names::new());
    for entry in fs::read_dir(data.join(SLOT_DIR))? {
        if let Some((name, extension)) = entry?.file_name().to_string_lossy().split_once('.') {
            if extension == TOMBSTONE { &mut tombstones } else { &mut others }
                .insert(name.to_owned());
        }
    }
    Ok(match change {
        Change::Return => &tombstones - &others,
        Change::Recreation => &tombstones & &others,
    })
}
