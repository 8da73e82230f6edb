//! `holdfast watch`: prints changes to keys, or runs a command for each revision.

use std::ffi::OsString;

use client::Event;
use protocol::{EventKind, KeyRange, Watch};
use support::json::Values;
use tokio::task::yield_now;

use crate::connect::{ConnectArgs, block_on, revision_arg, word_parser};
use crate::events::{RetryingWatch, line, object};
use crate::exec::child::{self, ChildExit, exit_by_signal};
use crate::outcome::{Exit, Failure};
use crate::output::{Escaping, Format, Output, OutputArgs, json_text, reader_gone};
use crate::range::RangeArgs;
use crate::signals::Signals;

/// The environment variable that passes the revision to the child command.
const REVISION_VARIABLE: &str = "HOLDFAST_REVISION";

const LONG_ABOUT: &str = "\
Watches a key or a range of keys and prints one line per change: the revision, the kind of \
change (created, set or deleted), the key and the value. A key or value with a line break is \
escaped, and so is a key with a tab; `-o json` carries any bytes.

No change is missed. If a node fails, the watch resumes at the same position on another node. \
While no node is reachable, the command keeps retrying. --revision replays earlier changes that \
have not been compacted; `holdfast status` shows how much history is retained.

With COMMAND, the watch prints nothing and runs COMMAND once for each revision that changes a \
watched key, one run at a time. COMMAND receives the revision in HOLDFAST_REVISION and one JSON \
line per change on stdin. If COMMAND fails, `holdfast watch` exits with its exit code. With \
--now, the first run receives the current keys, even if there are none, and the revision at \
which they were read.

SIGINT, SIGTERM and SIGHUP are forwarded to COMMAND, and `holdfast watch` exits after COMMAND \
does. In the foreground of a terminal, SIGINT is not forwarded, because ctrl-C already reaches \
COMMAND.";

const AFTER_HELP: &str = "\
Examples:
  holdfast watch config/port
  holdfast watch --prefix config/ -o json
  holdfast watch --prefix config/ --now        print the current keys, then changes
  holdfast watch --revision 7 --prefix jobs/   replay from revision 7 (inclusive)
  holdfast watch config/port -- ./reload.sh
  holdfast watch config/port --limit 1         exit after the first change";

/// Watch keys for changes
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub struct Args {
    /// The key to watch [default: all keys]
    #[arg(value_name = "KEY", value_parser = word_parser(), conflicts_with_all = ["from", "to"])]
    key: Option<OsString>,
    #[command(flatten)]
    range: RangeArgs,
    /// Start at revision R (inclusive) [default: the next revision]
    #[arg(long, alias = "rev", value_name = "R", value_parser = revision_arg)]
    revision: Option<u64>,
    /// Report the current keys first, then watch for changes
    #[arg(long, conflicts_with_all = ["revision", "only", "previous"])]
    now: bool,
    /// Report only this kind of change
    #[arg(long, value_enum, value_name = "KIND")]
    only: Option<Only>,
    /// Include the previous value of each key (with -o json or COMMAND)
    #[arg(long, alias = "prev-kv")]
    previous: bool,
    /// Report only keys, without values
    #[arg(long)]
    keys_only: bool,
    /// Exit after N changes, or after N runs of COMMAND
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
    /// The command to run for each revision, and its arguments
    #[arg(value_name = "COMMAND", last = true)]
    command: Vec<OsString>,
}

/// The kind of change that `--only` selects.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Only {
    /// Keys that were created or updated
    Set,
    /// Keys that were deleted
    Deleted,
}

/// Runs `holdfast watch`.
pub fn run(args: &Args) -> Result<Exit, Failure> {
    let range = args.range.select(args.key.as_ref(), KeyRange::key, "holdfast watch")?;
    block_on(async {
        let client = args.connect.cluster()?.client;
        let mut watcher = if args.now {
            RetryingWatch::mirror(&client, range)
        } else {
            RetryingWatch::watch(&client, args.watch(range)).await?
        };
        if args.command.is_empty() {
            tokio::select! {
                exit = args.write_all(&mut watcher) => exit,
                () = reader_gone() => Ok(Exit::Done),
            }
        } else {
            args.run_all(&mut watcher).await
        }
    })
}

impl Args {
    fn watch(&self, range: KeyRange) -> Watch {
        Watch {
            after: self.revision.map(|revision| (revision - 1).into()),
            kind: match self.only {
                None => EventKind::Any,
                Some(Only::Set) => EventKind::Set,
                Some(Only::Deleted) => EventKind::Deleted,
            },
            previous: self.previous,
            keys_only: self.keys_only,
            ..Watch::new(range)
        }
    }

    fn values(&self) -> Values {
        if self.keys_only { Values::Left } else { Values::Shown }
    }

    async fn write_all(&self, watcher: &mut RetryingWatch) -> Result<Exit, Failure> {
        let (mut output, mut left) = (Output::stdout(), self.limit.unwrap_or(u64::MAX));
        let escaping = Escaping::for_stdout();
        while left > 0 {
            let mut text = Vec::new();
            for event in watcher.next().await? {
                if left == 0 {
                    break;
                }
                left -= 1;
                match self.output.format {
                    Format::Plain => text.extend(line(&event, self.values(), escaping)),
                    Format::Json => text.extend(json_text(&object(&event, self.values())).bytes()),
                }
                text.push(b'\n');
            }
            if !output.write(&text)? {
                break;
            }
        }
        Ok(Exit::Done)
    }

    async fn run_all(&self, watcher: &mut RetryingWatch) -> Result<Exit, Failure> {
        let (mut left, mut is_snapshot) = (self.limit.unwrap_or(u64::MAX), self.now);
        let mut signals = Signals::catch()?;
        while left > 0 {
            let revisions = tokio::select! {
                biased;
                signal = signals.next() => return exit_by_signal(signal),
                revisions = watcher.next_revisions() => revisions?,
            };
            for events in revisions {
                if left == 0 {
                    break;
                }
                // Check for a signal that arrived since the last run, so that no further command
                // starts.
                tokio::select! {
                    biased;
                    signal = signals.next() => return exit_by_signal(signal),
                    () = yield_now() => {}
                }
                left -= 1;
                // Choose the revision to pass to the command. With `--now`, the first events are
                // the existing keys, and each carries the revision of its last change. In that
                // case, pass the revision at which the keys were read.
                let change = events.first().filter(|_| !is_snapshot);
                let revision = change.map_or_else(|| watcher.revision(), |event| event.revision);
                let exit = match self.run_for(revision, &events, &mut signals).await? {
                    ChildExit::Exited(exit) => exit,
                    ChildExit::Signaled(signal) => return exit_by_signal(signal),
                };
                if exit.code() != 0 {
                    let again = if is_snapshot {
                        "--now".to_owned()
                    } else {
                        format!("--revision {revision}")
                    };
                    let message = format!(
                        "the command exited with code {} at revision {revision}",
                        exit.code()
                    );
                    return Err(Failure::new(exit, message)
                        .hint(format!("`{again}` restarts the watch at the failed run")));
                }
                is_snapshot = false;
            }
        }
        Ok(Exit::Done)
    }

    /// Runs the child command for one revision, and forwards signals to it.
    async fn run_for(
        &self,
        revision: u64,
        events: &[Event],
        signals: &mut Signals,
    ) -> Result<ChildExit, Failure> {
        let input: String =
            events.iter().map(|event| object(event, self.values()).to_string() + "\n").collect();
        let variables = [(REVISION_VARIABLE, revision.to_string())];
        child::run(&self.command, &variables, input.as_bytes(), signals).await
    }
}
