//! Code shared by `holdfast lock`, `holdfast elect` and `holdfast session`. Holds a lock, a
//! leadership or a session while a child command runs, or until this process receives a signal.
//!
//! A separate supervisor process owns the session. `ps` shows that process as `session-keeper`.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use bytes::Bytes;
use client::Session;
use protocol::{LABEL_BYTES_MAX, SESSION_TTL_MS_MAX, SESSION_TTL_MS_MIN, Wait};
use rustix::process::{Signal, kill_current_process_group};
use serde_json::json;

use self::job::Job;
use self::supervisor_handle::SupervisorHandle;
use crate::connect::{ConnectArgs, Target, block_on, duration_arg, duration_within};
use crate::exec;
use crate::outcome::{Exit, Failure};
use crate::output::{Format, Output, OutputArgs, notice, reader_gone};
use crate::signals::{Signals, exit_of};

mod deadline;
mod descendants;
mod job;
mod keep_alive;
mod process;
mod supervisor;
mod supervisor_handle;

/// The environment variable that passes the fencing token to the child command.
const FENCE_VARIABLE: &str = "HOLDFAST_FENCE";

/// The environment variable that passes the session id to the child command.
pub(crate) const SESSION_VARIABLE: &str = "HOLDFAST_SESSION";

/// The PID of a lock's supervisor. Fencing tokens and session ids are unique only within one
/// cluster, so they alone cannot tell two commands apart.
const LOCK_KEEPER_VARIABLE: &str = "HOLDFAST_LOCK_KEEPER_PID";

/// The PID of a session's supervisor. It has its own name, so that a lock inside a session does not
/// overwrite it.
pub(crate) const SESSION_KEEPER_VARIABLE: &str = "HOLDFAST_SESSION_KEEPER_PID";

/// The environment variables that identify the child command's descendants. Together, their values
/// are unique to one run of the command.
const MARKER_VARIABLES: [&str; 4] =
    [FENCE_VARIABLE, LOCK_KEEPER_VARIABLE, SESSION_VARIABLE, SESSION_KEEPER_VARIABLE];

/// The reason shown to the user when a closed stdout ends the command. This applies only if no
/// child command was given.
const STDOUT_CLOSED: &str = "the reader closed stdout";

/// The hidden flag that runs this program as the supervisor, the helper process that owns the
/// session.
const SUPERVISOR_FLAG: &str = "--keeper";

/// Signals that terminate a process by default. They are caught and forwarded to the child command.
const TERMINATION_SIGNALS: [Signal; 7] = [
    Signal::INT,
    Signal::TERM,
    Signal::HUP,
    Signal::QUIT,
    Signal::USR1,
    Signal::USR2,
    Signal::ALARM,
];

/// Environment variables for the child command.
pub(crate) type Variables = Vec<(&'static str, OsString)>;

/// A resource that a session can hold, such as a lock or a leadership.
pub(crate) trait Resource {
    /// A guard that keeps the resource held until it is dropped or the session ends.
    type Guard;

    /// Acquires the resource, waiting as `wait` specifies. Returns the fencing token or session id,
    /// together with a guard that keeps the resource held. Returns `None` if the resource was not
    /// available in time.
    async fn take(
        &self,
        session: &Session,
        wait: Wait,
    ) -> client::Result<Option<(u64, Self::Guard)>>;

    /// The names of the locks that acquiring this resource takes. Empty for a plain session.
    fn locks(&self) -> Vec<Bytes>;

    /// Whether the resource has a lock delay. The delay keeps the resource unavailable for a while
    /// after its holder crashes or is disconnected.
    fn has_delay(&self) -> bool {
        false
    }

    /// Names the resource in messages, as a singular noun phrase.
    fn title(&self) -> String;

    /// Describes what happens once the resource is lost, for the hint in the error message.
    fn loss(&self) -> &'static str {
        "another client may acquire it soon"
    }

    /// The label for the session that holds this resource. `holdfast locks` shows the label.
    fn label(&self) -> String;

    /// The name of the JSON output field for the fencing token or session id.
    fn number_field(&self) -> &'static str {
        "token"
    }

    /// Returns the environment variables for the child command. `number` is the fencing token or
    /// session id. By default, the variables hold the fencing token, the supervisor's PID, the
    /// first lock name, and all lock names (one per line).
    fn variables(&self, number: u64, supervisor_pid: u32) -> Variables {
        let names = self.locks().into_iter().map(|name| OsString::from_vec(name.into()));
        let names: Vec<OsString> = names.collect();
        vec![
            (FENCE_VARIABLE, number.to_string().into()),
            (LOCK_KEEPER_VARIABLE, supervisor_pid.to_string().into()),
            ("HOLDFAST_LOCK", names[0].clone()),
            ("HOLDFAST_LOCKS", names.join(OsStr::new("\n"))),
        ]
    }
}

/// The flags that `lock`, `elect` and `session` share.
#[derive(Debug, clap::Args)]
pub(crate) struct HoldArgs {
    /// Session TTL, 1s to 24h: the session expires if the cluster receives no keep-alive for this
    /// long
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = ttl_arg)]
    ttl: Duration,
    /// Run as the session keeper of the parent process
    #[arg(long, hide = true)]
    keeper: bool,
    #[command(flatten)]
    pub(crate) connect: ConnectArgs,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
    /// The command to run and its arguments, after `--` [default: hold until ctrl-C or SIGTERM]
    #[arg(value_name = "COMMAND", last = true)]
    command: Vec<OsString>,
}

/// The flags that limit how long to wait for a lock.
#[derive(Clone, Copy, Default, Debug, clap::Args)]
pub(crate) struct WaitArgs {
    /// Maximum time to wait for the lock [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = wait_arg, conflicts_with = "try_once")]
    wait: Option<Duration>,
    /// Fail immediately if the lock is not available
    #[arg(long = "try")]
    try_once: bool,
}

/// What the loss of a resource meant for the child command.
#[derive(Clone, Copy, Debug)]
enum Loss {
    NoCommand,
    CommandNotStarted,
    CommandStopped,
}

fn ttl_arg(text: &str) -> Result<Duration, String> {
    duration_within(text, SESSION_TTL_MS_MIN..=SESSION_TTL_MS_MAX, "1s to 24h")
}

fn wait_arg(text: &str) -> Result<Duration, String> {
    let wait = duration_arg(text)?;
    if wait.is_zero() {
        Err("must be greater than zero; use --try to fail without waiting".to_owned())
    } else {
        Ok(wait)
    }
}

impl HoldArgs {
    pub(crate) fn has_command(&self) -> bool {
        !self.command.is_empty()
    }
}

impl WaitArgs {
    /// The part of `--wait` that remains after `waited` has elapsed.
    fn after(self, waited: Duration) -> Wait {
        match self.wait {
            _ if self.try_once => Wait::Try,
            None => Wait::Forever,
            Some(wait) => {
                let left = wait.saturating_sub(waited).as_millis().max(1);
                Wait::Millis(u64::try_from(left).unwrap_or(u64::MAX - 1))
            }
        }
    }
}

/// Runs the child command while `resource` (a lock, a leadership or a session) is held. Without a
/// command, holds the resource until a signal arrives, the session is lost or the reader closes
/// stdout.
pub(crate) fn run(
    resource: &impl Resource,
    wait: WaitArgs,
    args: &HoldArgs,
) -> Result<Exit, Failure> {
    if args.keeper {
        return supervisor::run(resource, wait, args);
    }
    if args.command.is_empty() && std::env::args_os().any(|word| word == "--") {
        return Err(Failure::usage("no command after `--`; is a variable not set?")
            .hint("omit `--` to run without a command until ctrl-C or SIGTERM"));
    }
    // Read the password or token here. The supervisor process, which opens the session, has no
    // access to the user's standard input or terminal.
    let target = args.connect.target()?;
    block_on(hold_and_run(resource, args, target))
}

async fn hold_and_run(
    resource: &impl Resource,
    args: &HoldArgs,
    target: &Target,
) -> Result<Exit, Failure> {
    let mut signals = Signals::catch_all(&TERMINATION_SIGNALS)?;
    let mut supervisor = SupervisorHandle::start(target).await?;
    let number = tokio::select! {
        number = supervisor.number() => number,
        signal = signals.next() => {
            supervisor.end().await;
            return Ok(exit_of(signal.as_raw()));
        }
        () = reader_gone(), if args.command.is_empty() => {
            supervisor.end().await;
            let message = format!("stopped waiting for {}: {STDOUT_CLOSED}", resource.title());
            return Err(Failure::new(Exit::ConditionFalse, message));
        }
    };
    let Some(number) = number else { return Ok(supervisor.end().await.unwrap_or(Exit::Failed)) };
    // This process may have been paused since the grant.
    if supervisor.is_overdue() {
        let loss = if args.command.is_empty() { Loss::NoCommand } else { Loss::CommandNotStarted };
        return Ok(end(supervisor, resource, loss).await?.unwrap_or(Exit::Unavailable));
    }
    if args.command.is_empty() {
        return hold_for_reader(resource, number, args.output.format, supervisor, signals).await;
    }
    let variables = resource.variables(number, supervisor.pid());
    let mut job = match Job::start(&args.command, &variables) {
        Ok(job) => job,
        Err(failure) => {
            supervisor.end().await;
            return Err(failure);
        }
    };
    supervisor.guard(job.group()).await;
    let exit = job.wait(&mut signals, supervisor.failed()).await?;
    // Tell the supervisor process, which owns the session, to close it and exit. `problem` is the
    // supervisor's exit code if it failed. If the session was lost, the supervisor has already
    // stopped the command and reported the loss.
    let problem = end(supervisor, resource, Loss::CommandStopped).await?;
    if problem.is_none() && job.was_interrupted() {
        // Only the child command's process group received the ctrl-C. Forward the signal to this
        // process's group, which may include a calling script.
        kill_current_process_group(Signal::INT).ok();
        exec::end_interrupted()?;
    }
    Ok(problem.unwrap_or(exit))
}

/// Prints the fencing token or session id. Then holds the lock, leadership or session until a
/// signal arrives, the session is lost or stdout is closed.
async fn hold_for_reader(
    resource: &impl Resource,
    number: u64,
    format: Format,
    mut supervisor: SupervisorHandle,
    mut signals: Signals,
) -> Result<Exit, Failure> {
    let title = resource.title();
    let written = match format {
        Format::Plain => Output::stdout().line(&number.to_string()),
        Format::Json => Output::stdout().json(&json!({ (resource.number_field()): number })),
    };
    if let Err(failure) = written {
        supervisor.end().await;
        return Err(failure);
    }
    notice(&format!("no command was given after `--`: holding {title} until ctrl-C or SIGTERM"));
    tokio::select! {
        _ = signals.next() => {}
        () = supervisor.failed() => {}
        // Release the resource when stdout is closed. Otherwise it would be held forever for a
        // script that has exited.
        () = reader_gone() => notice(&format!("releasing {title}: {STDOUT_CLOSED}")),
    }
    Ok(end(supervisor, resource, Loss::NoCommand).await?.unwrap_or(Exit::Done))
}

/// Like [`SupervisorHandle::end`], but fails if the deadline has passed and the supervisor has not
/// reported the loss.
async fn end(
    mut supervisor: SupervisorHandle,
    resource: &impl Resource,
    loss: Loss,
) -> Result<Option<Exit>, Failure> {
    let is_overdue = supervisor.is_overdue();
    match supervisor.end().await {
        None if is_overdue => Err(lost(resource, loss)),
        problem => Ok(problem),
    }
}

fn lost(resource: &impl Resource, loss: Loss) -> Failure {
    let (consequence, hint) = match loss {
        Loss::NoCommand => ("", format!("{}: stop any work that depends on it", resource.loss())),
        Loss::CommandNotStarted => {
            (" before the command started", "the command did not run; retry".to_owned())
        }
        Loss::CommandStopped => (
            ", and the command was stopped",
            "the command's work may be incomplete; check it before you retry".to_owned(),
        ),
    };
    Failure::new(Exit::Unavailable, format!("{} was lost{consequence}", resource.title()))
        .hint(hint)
}

/// Truncates a session label to the protocol's limit, at a character boundary.
fn truncate_label(label: &str) -> String {
    label[..label.floor_char_boundary(LABEL_BYTES_MAX)].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn out_of_range_ttl_is_rejected() {
        assert_eq!(ttl_arg("1s"), Ok(Duration::from_secs(1)));
        assert_eq!(ttl_arg("24h"), Ok(Duration::from_hours(24)));
        for bad in ["999ms", "25h", "10", ""] {
            assert!(ttl_arg(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn zero_wait_is_rejected() {
        assert!(wait_arg("0s").unwrap_err().contains("--try"));
    }
}
