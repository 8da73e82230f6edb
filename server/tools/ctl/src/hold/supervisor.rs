//! The supervisor process, which owns the session. If the session is about to be lost, the
//! supervisor stops the child command before another client can acquire the lock or leadership.
//!
//! Its stdin is a socket, and its stdout is the [deadline](super::deadline). After acquiring the
//! resource, the supervisor writes the fencing token or session id to the socket. It reads three
//! lines: the endpoints and credentials as JSON, the process group of the command, and an empty
//! line when the command has exited. If the socket closes earlier, the parent `holdfast` process
//! was killed.

use std::os::fd::AsFd;
use std::time::Duration;
use std::{io, mem};

use client::{Client, Error, Session};
use nix::sys::signal::{SigSet, Signal as Blocked};
use rustix::process::{Pid, Signal};
use support::clock::Clock;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::descendants::Descendants;
use super::keep_alive::KeepAlive;
use super::supervisor_handle::PROCESS_NAME;
use super::{HoldArgs, Loss, Resource, TERMINATION_SIGNALS, WaitArgs, lost, truncate_label};
use crate::connect::{Target, block_on};
use crate::exec;
use crate::locks::blocked_without_holder;
use crate::outcome::{Exit, Failure};
use crate::output::notice;
use crate::signals::Signals;
use crate::timing::{CLEANUP_TIMEOUT, LOCAL_POLL_INTERVAL};

pub(super) fn run(
    resource: &impl Resource,
    wait: WaitArgs,
    args: &HoldArgs,
) -> Result<Exit, Failure> {
    exec::show_name(PROCESS_NAME);
    // Block SIGTTOU. This helper process runs in the background, so a terminal could stop it with
    // that signal when it writes a message.
    SigSet::from_iter([Blocked::SIGTTOU]).thread_block().ok();
    block_on(async {
        // Ignore termination signals. The parent process tells the supervisor through the pipe when
        // to exit.
        let _caught = Signals::catch_all(&TERMINATION_SIGNALS)?;
        let mut parent_pipe = ParentPipe::open().map_err(|error| {
            Failure::failed(format!("the session keeper cannot read its stdin: {error}"))
        })?;
        let Some(target) = parent_pipe.next().await else { return Ok(Exit::Done) };
        // Discard the JSON parser's error, because it could quote the password or token.
        let target: Target = serde_json::from_str(&target).map_err(|_| {
            Failure::failed("the session keeper received invalid connection settings")
        })?;
        let client = target.connect(args.connect.timeout)?.client;
        let Some(held) = take(&client, resource, wait, args, &mut parent_pipe).await? else {
            return Ok(Exit::Done);
        };
        hold(held, resource, args, &mut parent_pipe).await
    })
}

/// The state of an acquired resource (a lock, a leadership or a plain session). `session` holds the
/// resource, and `number` is the fencing token or session id.
struct Held<G> {
    session: Session,
    number: u64,
    /// Releases the resource on drop, unless the session has already ended.
    _guard: G,
}

/// The connection to the parent `holdfast` process, which carries lines in both directions.
struct ParentPipe(Lines<BufReader<UnixStream>>);

impl ParentPipe {
    fn open() -> io::Result<ParentPipe> {
        let socket =
            std::os::unix::net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        socket.set_nonblocking(true)?;
        Ok(ParentPipe(BufReader::new(UnixStream::from_std(socket)?).lines()))
    }

    /// Sends the fencing token or session id.
    async fn announce(&mut self, number: u64) {
        // A write fails only if the parent has exited, which the next read reports.
        self.0.get_mut().write_all(format!("{number}\n").as_bytes()).await.ok();
    }

    /// Reads the next line. Returns `None` once the parent has closed the pipe or exited.
    async fn next(&mut self) -> Option<String> {
        self.0.next_line().await.ok().flatten()
    }
}

/// Opens a session and waits to acquire `resource`. Returns `None` if the parent process cancels
/// the wait or exits first.
///
/// If the session is lost during the wait, opens a new session and rejoins the wait queue.
async fn take<H: Resource>(
    client: &Client,
    resource: &H,
    wait: WaitArgs,
    args: &HoldArgs,
    parent_pipe: &mut ParentPipe,
) -> Result<Option<Held<H::Guard>>, Failure> {
    let clock = Clock::start();
    let mut was_lost = false;
    loop {
        let waited = Duration::from_micros(clock.now().0);
        let is_over = wait.wait.is_some_and(|wait| waited >= wait);
        let opened = tokio::select! {
            opened = client.session(args.ttl, truncate_label(&resource.label())) => opened,
            _ = parent_pipe.next() => return Ok(None),
        };
        let session = match opened.map_err(Failure::from) {
            Ok(session) => session,
            Err(failure) if was_lost && !is_over && failure.exit == Exit::Unavailable => continue,
            Err(failure) => return Err(failure),
        };
        let taken = tokio::select! {
            taken = resource.take(&session, wait.after(waited)) => taken,
            _ = parent_pipe.next() => {
                close(session).await;
                return Ok(None);
            }
        };
        match taken {
            Ok(Some((number, grip))) => return Ok(Some(Held { session, number, _guard: grip })),
            Ok(None) => {
                close(session).await;
                return Err(acquire_failure(client, resource, wait, args).await);
            }
            Err(Error::SessionLost { reason, .. }) if !wait.try_once => {
                was_lost = true;
                notice(&format!(
                    "warning: lost the position in the wait queue: {reason}; rejoining the queue"
                ));
            }
            Err(error) => {
                // The lock may have been granted despite the error, so close the session to release
                // it.
                close(session).await;
                return Err(error.into());
            }
        }
    }
}

/// Holds the lock, leadership or session until the parent process asks for its release or exits. If
/// the session is about to expire, stops the child command and returns an error.
async fn hold<H: Resource>(
    held: Held<H::Guard>,
    resource: &H,
    args: &HoldArgs,
    parent_pipe: &mut ParentPipe,
) -> Result<Exit, Failure> {
    let mut keep_alive = match KeepAlive::start(&held.session).await {
        Ok(keep_alive) => keep_alive,
        Err(error) => {
            close(held.session).await;
            return Err(error.into());
        }
    };
    parent_pipe.announce(held.number).await;
    let mut descendants = None;
    if !args.command.is_empty() {
        // The parent may be paused for any time. It starts the command only before the deadline.
        let order = tokio::select! {
            order = parent_pipe.next() => order,
            _ = keep_alive.until_failing() => parent_pipe.next().await,
        };
        let Some(order) = order else {
            abandon(held, resource).await;
            return Ok(Exit::Done);
        };
        let Some(group) = order.parse().ok().and_then(Pid::from_raw) else {
            // The parent failed to start the command, or canceled it.
            close(held.session).await;
            return Ok(Exit::Done);
        };
        let variables = resource.variables(held.number, std::process::id());
        descendants = Some(Descendants::new(group, &variables));
    }
    let ended = async {
        let is_killed = parent_pipe.next().await.is_none();
        if is_killed && let Some(descendants) = &descendants {
            // The parent `holdfast` process was killed. Its child died with it, but the child's
            // descendants did not.
            kill(descendants).await;
        }
        is_killed
    };
    let is_killed = tokio::select! {
        // After a pause, both can be ready. The loss must then be reported.
        biased;
        reason = keep_alive.until_failing() => {
            let title = resource.title();
            let warning = format!("warning: {title} is lost: {reason}");
            let Some(descendants) = &descendants else {
                notice(&warning);
                // There is no child command to stop. The calling script has until the session
                // expires to stop its own work.
                return Err(lost(resource, Loss::NoCommand));
            };
            // The command can have filled stderr, so the warning must not delay the signals.
            let warned = spawn_blocking(move || notice(&warning));
            stop(descendants, keep_alive.grace_period()).await;
            warned.await.ok();
            if descendants.is_running() {
                // Leak the session. Dropping it would close it, and the next lock holder would then
                // run concurrently with the surviving processes.
                mem::forget(held);
                let message =
                    format!("{title} was lost, and the command's processes did not exit after \
                        SIGKILL");
                return Err(Failure::new(Exit::Unavailable, message).hint(format!(
                    "a process may be blocked in the kernel; the session was left open and \
                     expires within {} s",
                    args.ttl.as_secs_f32()
                )));
            }
            // Try to close the session, so that waiters need not wait for it to expire. A session
            // whose lock has a lock delay is left open, because the delay applies only after an
            // expiry.
            if let Some(held) = unless_delayed(held, resource) {
                timeout(CLEANUP_TIMEOUT, held.session.close()).await.ok();
            }
            return Err(lost(resource, Loss::CommandStopped));
        }
        is_killed = ended => is_killed,
    };
    if is_killed {
        abandon(held, resource).await;
    } else {
        // Closing the session releases everything that it holds.
        close(held.session).await;
    }
    Ok(Exit::Done)
}

/// Closes the session after the parent process was killed and all of the command's processes have
/// exited. If the lock has a lock delay, leaves the session to expire instead, so that the delay
/// applies.
async fn abandon<H: Resource>(held: Held<H::Guard>, resource: &H) {
    if let Some(held) = unless_delayed(held, resource) {
        close(held.session).await;
    }
}

/// Decides whether the session of a failed holder may be closed. Returns `held` if it may.
///
/// If the lock has a lock delay, leaks the session and returns `None`. The delay blocks new holders
/// only after a session expires, so closing the session would skip the delay.
fn unless_delayed<H: Resource>(held: Held<H::Guard>, resource: &H) -> Option<Held<H::Guard>> {
    if resource.has_delay() {
        // Leak the session, because dropping it would close it.
        mem::forget(held);
        return None;
    }
    Some(held)
}

/// Sends SIGTERM to the command's processes, and SIGKILL once `left` has elapsed.
async fn stop(descendants: &Descendants, left: Duration) {
    if !left.is_zero() {
        descendants.signal(Signal::TERM);
        // Also resume the processes: one that ctrl-Z has stopped handles SIGTERM only after it
        // resumes.
        descendants.signal(Signal::CONT);
        let ended = async {
            while descendants.is_running() {
                sleep(LOCAL_POLL_INTERVAL).await;
            }
        };
        timeout(left, ended).await.ok();
    }
    // A process that is blocked in the kernel dies only when its system call returns.
    timeout(CLEANUP_TIMEOUT, kill(descendants)).await.ok();
}

/// Sends SIGKILL until no process remains. A single round can miss a process that is just creating
/// its own process group.
async fn kill(descendants: &Descendants) {
    while descendants.is_running() {
        descendants.signal(Signal::KILL);
        sleep(LOCAL_POLL_INTERVAL).await;
    }
}

async fn acquire_failure(
    client: &Client,
    resource: &impl Resource,
    wait: WaitArgs,
    args: &HoldArgs,
) -> Failure {
    let blocked = blocked_without_holder(client, resource.locks());
    if let Ok(Some(failure)) = timeout(args.connect.timeout, blocked).await {
        return failure;
    }
    let message = format!("{} is held by another session", resource.title());
    let failure = Failure::new(Exit::ConditionFalse, message);
    let others = "`holdfast locks why` shows the holder";
    failure.hint(if wait.try_once {
        format!("omit --try to wait for it; {others}")
    } else {
        others.to_owned()
    })
}

/// Closes the session. If that fails, the cluster expires the session after its TTL.
async fn close(session: Session) {
    let seconds = session.ttl().as_secs_f32();
    // After a loss, the cluster is probably unreachable, and waiting for it would delay the exit.
    let limit = if session.is_lost() { CLEANUP_TIMEOUT } else { Duration::MAX };
    let problem = match timeout(limit, session.close()).await {
        Ok(Ok(())) => return,
        Ok(Err(error)) => error.to_string(),
        Err(_) => "cannot close the lost session".to_owned(),
    };
    notice(&format!("warning: {problem}; the session expires within {seconds} s"));
}
