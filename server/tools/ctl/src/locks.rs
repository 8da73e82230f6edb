//! `holdfast locks`: shows the holders and waiters of locks, and force-releases a stuck lock.

use std::ffi::OsString;

use bytes::Bytes;
use client::{Client, LocksPage};
use protocol::{ErrorCode, KeyRange, LockStatus};
use serde_json::{Value, json};

use self::claims::{holders, waiters};
use crate::connect::{ConnectArgs, block_on, bytes_of, escaped, word_parser};
use crate::outcome::{Exit, Failure};
use crate::output::{Format, ListOutputArgs, Listing, Output, OutputArgs};
use crate::range::PrefixArgs;

mod claims;
mod why;

const LONG_ABOUT: &str = "\
Shows the holders and waiters of locks, and force-releases a lock whose holder is stuck.

A lock exists only while it is in use. For a lock with no holders and no waiters, the exit code \
is 3.";

const AFTER_HELP: &str = "\
Examples:
  holdfast locks list                        list locks with their holders and waiter counts
  holdfast locks list build/ -o json         list locks with the prefix build/
  holdfast locks why job                     show the holders, the waiters and what blocks them
  holdfast locks waiters job                 list the waiters in queue order
  holdfast locks release job --token 17      force-release the lock";

const RELEASE_ABOUT: &str = "\
Force-releases the grant with this fencing token, regardless of its holder: the lock NAME and \
all locks that were acquired in the same set. `holdfast locks why` shows the token. A later \
grant has a different token and is not affected.

The holder is not notified. It continues as if it held the lock, and so does a command that runs \
under `holdfast lock`. The old holder runs concurrently with the next holder until a resource \
rejects its token, so stop it first if you can.

The exit code is 4 if the lock is not held under this token, and 3 if the lock is not held at \
all. The leader logs the previous holder.

A lock that is closed by a lock delay (`holdfast lock --delay`) after its holder failed is not \
held, and the delay cannot be canceled. The exit code is then 4.";

/// Inspect locks, or force-release a stuck lock
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List locks with their holders, acquisition times and waiter counts
    List(ListArgs),
    /// Show the holders and waiters of a lock, and what blocks each waiter
    Why(LockArgs),
    /// List the waiters of a lock in queue order
    Waiters(LockArgs),
    /// Force-release a lock by its fencing token, without notifying the holder
    #[command(long_about = RELEASE_ABOUT)]
    Release(ReleaseArgs),
}

#[derive(Debug, clap::Args)]
struct ListArgs {
    /// The lock name prefix [default: all locks]
    #[arg(value_name = "PREFIX", value_parser = word_parser())]
    beginning: Option<OsString>,
    #[command(flatten)]
    prefix: PrefixArgs,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: ListOutputArgs,
}

#[derive(Debug, clap::Args)]
struct LockArgs {
    /// The lock name
    #[arg(value_name = "NAME", value_parser = word_parser())]
    name: OsString,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
struct ReleaseArgs {
    #[command(flatten)]
    lock: LockArgs,
    /// The fencing token of the grant
    #[arg(long, value_name = "N")]
    token: u64,
}

/// Runs `holdfast locks`.
pub fn run(args: Args) -> Result<Exit, Failure> {
    match args.command {
        Command::List(args) => list(args),
        Command::Why(args) => with_lock(args, why::explain),
        Command::Waiters(args) => {
            with_lock(args, async |_, lock, format| show_waiters(&lock, format))
        }
        Command::Release(args) => release(args),
    }
}

fn list(args: ListArgs) -> Result<Exit, Failure> {
    let prefix = args.prefix.resolve(args.beginning.as_ref(), "holdfast locks list")?;
    let all = prefix.or(args.beginning.map(bytes_of)).map_or_else(KeyRange::all, KeyRange::prefix);
    block_on(async {
        let mut pages = Pages::of(args.connect.cluster()?.client, all);
        let headings = ["LOCK", "HOLDER", "TOKEN", "HOLDERS", "WAITING"];
        let mut listing = Listing::stdout(args.output.format, "locks", &headings);
        let line = |line: &mut Vec<u8>, lock: &LockStatus| {
            line.extend_from_slice(claims::summary(lock).as_bytes());
        };
        while let Some(locks) = pages.next().await? {
            if !listing.write(&locks, line, support::json::lock_json, claims::row)? {
                break;
            }
        }
        listing.finish(&json!({ "now_ms": pages.now_ms }))
    })?;
    Ok(Exit::Done)
}

/// Looks up the named lock and passes it to `show`. Fails if the cluster does not list the lock,
/// because it is not in use.
fn with_lock(
    args: LockArgs,
    show: impl AsyncFnOnce(&Client, LockStatus, Format) -> Result<(), Failure>,
) -> Result<Exit, Failure> {
    let name = bytes_of(args.name);
    block_on(async {
        let client = args.connect.cluster()?.client;
        let Some(lock) = find(&client, &name).await? else { return Err(not_in_use(&name)) };
        show(&client, lock, args.output.format).await
    })?;
    Ok(Exit::Done)
}

fn show_waiters(lock: &LockStatus, format: Format) -> Result<(), Failure> {
    let mut output = Output::stdout();
    if format == Format::Json {
        let waiters: Vec<_> =
            waiters(lock).map(|claim| Value::from(support::json::claim_json(claim))).collect();
        output.json(&json!({ "waiters": waiters, "waiter_count": lock.waiters }))?;
        return Ok(());
    }
    let lines = waiters(lock).map(claims::describe);
    let lines = lines.chain(claims::more(lock.waiters, waiters(lock).count()));
    output.write(lines.map(|line| line + "\n").collect::<String>().as_bytes())?;
    Ok(())
}

fn release(ReleaseArgs { lock, token }: ReleaseArgs) -> Result<Exit, Failure> {
    let name = bytes_of(lock.name);
    block_on(async {
        let client = lock.connect.cluster()?.client;
        match client.revoke_lock(name.clone(), token).await {
            Err(error) if error.code() == ErrorCode::NotHolder => {
                Err(not_held(find(&client, &name).await?.as_ref(), &name, token))
            }
            released => Ok(released?),
        }
    })?;
    let mut output = Output::stdout();
    match lock.output.format {
        Format::Plain => output.line(&format!("released the locks held under token {token}"))?,
        Format::Json => output.json(&json!({ "released": true, "token": token }))?,
    };
    Ok(Exit::Done)
}

/// Looks up a lock. Returns `None` if it is not in use.
async fn find(client: &Client, name: &Bytes) -> Result<Option<LockStatus>, Failure> {
    Ok(client.locks(KeyRange::key(name.clone()), 1).await?.locks.pop())
}

fn not_in_use(name: &[u8]) -> Failure {
    let message = format!("the lock `{}` has no holders or waiters", escaped(name));
    Failure::new(Exit::NotFound, message)
}

/// Explains a failed acquire if a current holder is not the cause. Returns `None` otherwise. Two
/// causes are recognized:
///
/// - One of the locks is in its lock delay, because its previous holder failed.
/// - None of the locks is held, but other sessions are waiting for one of them.
pub(crate) async fn blocked_without_holder(client: &Client, names: Vec<Bytes>) -> Option<Failure> {
    let mut locks = Vec::new();
    for name in names {
        // Ignore a failed lock lookup, which serves only to improve an error message. Nodes that
        // run the first release do not support the lookup.
        locks.extend(find(client, &name).await.ok()?);
    }
    if let Some(closed) = locks.iter().find(|lock| lock.closed_until_ms > 0) {
        let failure = Failure::new(Exit::ConditionFalse, describe_closed(closed));
        return Some(failure.hint("a lock delay cannot be canceled; wait until it expires"));
    }
    if locks.iter().any(|lock| lock.holders > 0) {
        return None;
    }
    let name = escaped(&locks.iter().find(|lock| lock.waiters > 0)?.name);
    let message = format!("the lock `{name}` is not held, but other sessions wait for it");
    let hint = "`holdfast locks why` shows the waiters and the other locks that block them";
    Some(Failure::new(Exit::ConditionFalse, message).hint(hint))
}

/// Builds the error message for a lock that is in its lock delay. The delay blocks new holders for
/// a while after a holder fails.
fn describe_closed(lock: &LockStatus) -> String {
    format!("the lock `{}` is {}", escaped(&lock.name), claims::closed(lock))
}

fn not_held(lock: Option<&LockStatus>, name: &[u8], token: u64) -> Failure {
    let name = escaped(name);
    let Some(holder) = lock.and_then(|lock| holders(lock).next()) else {
        if let Some(lock) = lock.filter(|lock| lock.closed_until_ms > 0) {
            return Failure::new(Exit::ConditionFalse, describe_closed(lock))
                .hint("a lock delay cannot be canceled; wait until it expires");
        }
        return Failure::new(Exit::NotFound, format!("the lock `{name}` has no holder"));
    };
    let message = format!("the lock `{name}` is not held under token {token}");
    Failure::new(Exit::ConditionFalse, message).hint(format!(
        "it is held under token {}; check the holder with `holdfast locks why` before you \
         release that grant",
        holder.token
    ))
}

/// A cursor that reads the locks in a range page by page.
struct Pages {
    client: Client,
    /// The range that remains to be read, or `None` at the end.
    rest: Option<KeyRange>,
    /// The cluster time at which the last page was read, in milliseconds since the Unix epoch.
    now_ms: u64,
}

impl Pages {
    fn of(client: Client, range: KeyRange) -> Pages {
        Pages { client, rest: Some(range), now_ms: 0 }
    }

    /// Reads the next page, or returns `None` at the end of the range.
    async fn next(&mut self) -> Result<Option<Vec<LockStatus>>, Failure> {
        let Some(range) = self.rest.take() else { return Ok(None) };
        let LocksPage { now_ms, locks, more } = self.client.locks(range.clone(), 0).await?;
        self.now_ms = now_ms;
        self.rest = locks.last().filter(|_| more).map(|last| range.after(&last.name));
        Ok(Some(locks))
    }
}
