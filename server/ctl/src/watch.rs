//! `holdfast watch`: prints changes to keys, or runs a command for each revision.

use std::ffi::OsString;
use std::pin::pin;
use std::process::Stdio;

use client::Event;
use protocol::{EventKind, KeyRange, Watch};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use support::json::Values;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::task::yield_now;

use crate::connect::{ConnectArgs, block_on, revision_arg, word_parser};
use crate::events::{RetryingWatch, line, object};
use crate::exec::{self, Placement};
use crate::outcome::{Exit, Failure};
use crate::output::{Format, Output, OutputArgs, json_text, reader_gone};
use crate::range::RangeArgs;
use crate::signals::{Signals, exit_of};
use crate::terminal::Terminal;

/// The environment variable that passes the revision to the child command.
const REVISION_VARIABLE: &str = "HOLDFAST_REVISION";

const LONG_ABOUT: &str = "\
Watches a key or a range of keys and prints one line per change: the revision, the kind of \
change (created, set or deleted), the key and the value.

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

/// How one execution of the child command ended.
enum ChildExit {
    /// The command exited, and this process received no signal.
    Exited(Exit),
    /// The command exited after this process received a termination signal.
    Signaled(Signal),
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
        while left > 0 {
            let mut text = String::new();
            for event in watcher.next().await? {
                if left == 0 {
                    break;
                }
                left -= 1;
                match self.output.format {
                    Format::Plain => text.push_str(&line(&event, self.values())),
                    Format::Json => text.push_str(&json_text(&object(&event, self.values()))),
                }
                text.push('\n');
            }
            if !output.write(text.as_bytes())? {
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
        let failed = |error| Failure::failed(format!("cannot run the command: {error}"));
        let lines: Vec<String> =
            events.iter().map(|event| object(event, self.values()).to_string() + "\n").collect();
        let terminal = Terminal::open();
        let mut command = Command::from(exec::command(&self.command, Placement::Background)?);
        command.env(REVISION_VARIABLE, revision.to_string()).stdin(Stdio::piped());
        // Without a terminal, give the command its own process group, so that forwarded signals
        // also reach its descendants. With a terminal, the command stays in this process's group,
        // so that it can prompt for a password.
        if terminal.is_none() {
            command.process_group(0);
        }
        let mut process = command.spawn().map_err(failed)?;
        let pid = process.id().and_then(|pid| Pid::from_raw(i32::try_from(pid).ok()?));
        let pid = pid.expect("a child has a PID until it is reaped");
        let mut stdin = process.stdin.take().expect("stdin is piped");
        // Ignore write errors: the command need not read its stdin.
        let mut write = pin!(async move {
            stdin.write_all(lines.concat().as_bytes()).await.ok();
        });
        let (mut is_written, mut received) = (false, None);
        let status = loop {
            tokio::select! {
                biased;
                signal = signals.next() => {
                    received = Some(signal);
                    forward_signal(signal, pid, terminal.as_ref());
                }
                () = &mut write, if !is_written => is_written = true,
                status = process.wait() => break status,
            }
        };
        let exit = exec::exit_after(status)?;
        Ok(received.map_or(ChildExit::Exited(exit), ChildExit::Signaled))
    }
}

/// Forwards a signal to the child command. Errors are ignored, because the command may have exited
/// already.
fn forward_signal(signal: Signal, command: Pid, terminal: Option<&Terminal>) {
    match terminal {
        None => kill_process_group(command, signal).ok(),
        // The terminal has already delivered ctrl-C to the command.
        Some(terminal) if signal == Signal::INT && terminal.is_ours() => None,
        Some(_) => kill_process(command, signal).ok(),
    };
}

/// Ends this process in the conventional way after `signal`. For SIGINT, the process kills itself
/// with that signal. For other signals, returns the exit code 128 plus the signal number.
fn exit_by_signal(signal: Signal) -> Result<Exit, Failure> {
    if signal == Signal::INT {
        exec::end_interrupted()?;
    }
    Ok(exit_of(signal.as_raw()))
}
