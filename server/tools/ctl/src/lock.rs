//! `holdfast lock`: holds locks while a command runs, or until this process is signaled.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use client::{LockGuard, LockOptions, Session};
use protocol::{LOCK_DELAY_MS_MAX, LOCK_HOLDERS_MAX, LOCK_SET_MAX, Wait};
use rustix::fs::{Access, access};

use crate::connect::{bytes_of, duration_within, escaped, word_parser};
use crate::hold::{self, HoldArgs, Resource, WaitArgs};
use crate::outcome::{Exit, Failure};
use crate::shell;

const LONG_ABOUT: &str = "\
Acquires the distributed lock NAME, runs COMMAND while holding it, and releases it when COMMAND \
exits. The lock is exclusive by default. --shared acquires a shared lock (the read side of a \
read-write lock), and --limit acquires one permit of a semaphore.

Several locks are acquired atomically as a set, so sets cannot deadlock with each other. A \
waiting set also blocks those of its locks that are free, so sets and nested locks on the same \
names can deadlock: use one or the other, or limit the wait with --wait.

Without COMMAND, `holdfast lock` prints the fencing token to stdout once it has acquired the \
locks ({\"token\":N} with -o json). The process holds the locks until ctrl-C or SIGTERM, or until \
the reader of stdout closes the pipe, so `$(holdfast lock job)` never returns. If the locks are \
lost earlier, it reports the loss and exits with code 5.

COMMAND always follows `--`, unlike in etcdctl. If there is no `--` and the second NAME is a \
program, as in `holdfast lock job echo hi`, the command fails unless --hold is given.

COMMAND receives the fencing token in HOLDFAST_FENCE, the name of the first lock in \
HOLDFAST_LOCK, and all names in HOLDFAST_LOCKS, one per line. One token covers all locks of a \
set and is higher than the token of every earlier grant. A paused process cannot know that it \
has lost its lock, so any resource that COMMAND writes to should reject tokens lower than the \
highest it has seen. If the resource cannot check tokens, set a lock delay with --delay.

If the cluster is unreachable, COMMAND and its descendants receive SIGTERM when a third of the \
session TTL (--ttl) remains, and SIGKILL before the session expires, so they never run \
concurrently with the next holder. Only processes that have started their own Unix session \
(setsid), as daemons do, are not signaled. If the whole machine is paused past the TTL, COMMAND \
is killed as it resumes.

COMMAND runs in its own process group, which is in the foreground of the terminal if `holdfast \
lock` is. Signals such as SIGTERM, SIGHUP and SIGUSR1 are forwarded to that group. If `holdfast \
lock` itself is killed, the helper process `session-keeper` kills the group. Ctrl-Z suspends \
COMMAND, and the lock stays held.

The exit code is that of COMMAND (128 + N if signal N killed it), 4 if the lock was not \
acquired, or 5 if the cluster was unavailable or the lock was lost.";

const AFTER_HELP: &str = "\
Examples:
  holdfast lock backup -- ./backup.sh
  holdfast lock backup --try -- ./backup.sh          fail immediately if the lock is held
  holdfast lock backup --wait 30s -- ./backup.sh     wait at most 30 s
  holdfast lock job -- sh -c 'echo fencing token $HOLDFAST_FENCE'
  holdfast lock from to -- ./move.sh                 acquire two locks atomically
  holdfast lock report --shared -- ./read.sh         acquire a shared lock
  holdfast lock build --limit 3 -- make              use a semaphore with 3 permits
  holdfast lock disk --delay 30s -- ./write.sh       delay the next grant by 30 s after a crash
  holdfast lock backup                               hold the lock until ctrl-C
  holdfast lock job | { read token && ./work.sh; }   hold the lock until the block exits";

/// Acquire an exclusive lock, a shared lock or a semaphore
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub struct Args {
    /// The lock name, 1 to 4096 bytes; locks are created on first use. Up to 100 locks are acquired
    /// atomically
    #[arg(value_name = "NAME", value_parser = word_parser(), required = true)]
    names: Vec<OsString>,
    /// Acquire a shared lock, which other --shared holders can hold concurrently
    #[arg(long, conflicts_with = "limit")]
    shared: bool,
    /// Acquire as a semaphore with N permits, 1 to 100000; all clients must use the same N
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(LOCK_HOLDERS_MAX)))]
    limit: Option<u32>,
    /// Lock delay, up to 1h: if this holder crashes or is disconnected, close the lock to new
    /// holders for this long. This closes the whole lock, including all permits of --limit and new
    /// --shared holders
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = delay_arg)]
    delay: Duration,
    /// Hold the locks without a command, even if the second NAME is also a program
    #[arg(long = "hold", conflicts_with = "command")]
    is_hold: bool,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    hold: HoldArgs,
}

fn delay_arg(text: &str) -> Result<Duration, String> {
    duration_within(text, 0..=u64::from(LOCK_DELAY_MS_MAX), "0s to 1h")
}

/// Runs `holdfast lock`.
pub fn run(args: &Args) -> Result<Exit, Failure> {
    args.check_no_command_among_names()?;
    args.check_names()?;
    hold::run(args, args.wait, &args.hold)
}

impl Args {
    /// Rejects etcdctl's form `lock NAME COMMAND`, which would hold a lock for each word forever and
    /// run nothing.
    fn check_no_command_among_names(&self) -> Result<(), Failure> {
        let [name, program, ..] = &self.names[..] else { return Ok(()) };
        if self.is_hold || self.hold.has_command() || !is_program(program) {
            return Ok(());
        }
        let command: Vec<_> = self.names[1..].iter().map(|it| shell::word(it.display())).collect();
        let (name, command) = (shell::word(name.display()), command.join(" "));
        let message =
            format!("{} can be a command or a second lock; nothing was run", quoted(program));
        Err(Failure::usage(message).hint(format!(
            "to run the command, put `--` before it: `holdfast lock {name} -- {command}`; to \
             hold every word as a lock, add --hold"
        )))
    }

    fn check_names(&self) -> Result<(), Failure> {
        if self.names.len() > LOCK_SET_MAX {
            let message = format!("cannot acquire {} locks in one set", self.names.len());
            return Err(
                Failure::usage(message).hint(format!("specify at most {LOCK_SET_MAX} locks"))
            );
        }
        let mut seen = BTreeSet::new();
        match self.names.iter().find(|name| !seen.insert(*name)) {
            None => Ok(()),
            Some(name) => {
                let message = format!("the lock {} is specified twice", quoted(name));
                Err(Failure::usage(message).hint("specify each lock once"))
            }
        }
    }

    fn options(&self) -> LockOptions {
        let options = match self.limit {
            _ if self.shared => LockOptions::shared(),
            Some(holders) => LockOptions::limited(holders),
            None => LockOptions::default(),
        };
        options.with_delay(self.delay)
    }
}

impl Resource for Args {
    type Guard = LockGuard;

    async fn take(
        &self,
        session: &Session,
        wait: Wait,
    ) -> client::Result<Option<(u64, LockGuard)>> {
        let guard = session.lock_with(self.locks(), self.options(), wait).await?;
        Ok(guard.map(|guard| (guard.token(), guard)))
    }

    fn locks(&self) -> Vec<Bytes> {
        self.names.iter().cloned().map(bytes_of).collect()
    }

    fn has_delay(&self) -> bool {
        !self.delay.is_zero()
    }

    fn title(&self) -> String {
        let names: Vec<String> = self.names.iter().map(|name| quoted(name)).collect();
        match &names[..] {
            [name] => format!("the lock {name}"),
            [first, others @ ..] => format!("the lock {first} with {}", others.join(", ")),
            [] => unreachable!("clap requires a name"),
        }
    }

    fn label(&self) -> String {
        let names: Vec<_> = self.names.iter().map(|name| name.to_string_lossy()).collect();
        format!("holdfast lock {}", names.join(" "))
    }
}

/// Whether `word` is an explicit relative path, or names an executable file as a shell finds it.
fn is_program(word: &OsStr) -> bool {
    let is_executable = |path: &Path| path.is_file() && access(path, Access::EXEC_OK).is_ok();
    let path = Path::new(word);
    if word.as_bytes().contains(&b'/') {
        return path.starts_with(".") || path.starts_with("..") || is_executable(path);
    }
    let dirs = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&dirs).any(|dir| is_executable(&dir.join(path)))
}

fn quoted(name: &OsStr) -> String {
    format!("`{}`", escaped(name.as_bytes()))
}
