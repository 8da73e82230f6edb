//! `holdfast can-i`: checks a permission by sending a request that needs the permission but changes
//! nothing.

use client::{Client, Error, ErrorCode, KeyRange, Operation, Scan, Watch};
use protocol::{Consistency, LockMode, Origin, Request, Wait};
use serde_json::json;
use state::{RESERVED_KEYS, Verb};

use super::role::{SelectionArgs, VerbArg};
use crate::connect::{ConnectArgs, block_on};
use crate::outcome::{Exit, Failure};
use crate::output::{Format, Output, OutputArgs};

const LONG_ABOUT: &str = "\
Check whether the current user has a permission.

Prints `yes`, or prints `no` and exits with code 4. The check changes no data. The user is \
identified by the password login, the token or the client certificate.";

const AFTER_HELP: &str = "\
Examples:
  holdfast can-i write --prefix app/
  holdfast can-i read --name city --user app --password-file app.password
  holdfast can-i write --locks --name job
  holdfast can-i manage --name orders
  holdfast can-i admin";

/// Check whether the current user has a permission
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub struct Args {
    /// The permission to check
    #[arg(value_name = "VERB")]
    verb: VerbArg,
    #[command(flatten)]
    names: SelectionArgs,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs `holdfast can-i`.
pub fn run(args: &Args) -> Result<Exit, Failure> {
    let (start, end) = args.names.range_of(&[args.verb.verb()])?;
    if args.names.locks && args.verb.verb() == Verb::Write && !args.names.is_single_name() {
        return Err(Failure::usage(
            "the write permission on locks can be checked for only one lock at a time",
        )
        .hint("select the lock with --name"));
    }
    args.names.check_lock_verbs(&[args.verb.verb()])?;
    if args.verb.verb() == Verb::Manage && !args.names.is_single_name() {
        return Err(Failure::usage(
            "the manage permission can be checked for only one log at a time",
        )
        .hint("select the log with --name"));
    }
    let range = KeyRange { start: start.into(), end: end.map(Into::into) };
    let is_allowed = block_on(async {
        let client = args.connect.cluster()?.client;
        let asked = if args.names.locks {
            probe_locks(&client, args.verb, range).await
        } else {
            probe_keys(&client, args.verb, range).await
        };
        match asked {
            Err(error) if error.code() == ErrorCode::PermissionDenied => Ok(false),
            // The request that tests a lock permission uses a nonexistent session. A
            // `SessionUnknown` error therefore means that the permission check passed.
            Err(error) if error.code() == ErrorCode::SessionUnknown => Ok(true),
            Err(error) => Err(error.into()),
            Ok(()) => Ok(true),
        }
    })?;
    match args.output.format {
        Format::Plain => Output::stdout().line(if is_allowed { "yes" } else { "no" })?,
        Format::Json => Output::stdout().json(&json!({ "allowed": is_allowed }))?,
    };
    Ok(if is_allowed { Exit::Done } else { Exit::ConditionFalse })
}

async fn probe_keys(client: &Client, verb: VerbArg, range: KeyRange) -> Result<(), Error> {
    let consistency = Consistency::Linearizable;
    let first = |range| Scan { limit: 1, keys_only: true, ..Scan::new(range) };
    let request = match verb {
        VerbArg::Read => Request::Scan(first(range)),
        // Test the write permission with a delete that never runs. The transaction has no
        // conditions, so its empty `then` branch runs. The server still checks the permissions for
        // the delete in `otherwise`.
        VerbArg::Write => {
            let (conditions, then) = (Vec::new(), Vec::new());
            let otherwise = vec![Operation::Delete(range)];
            client.transaction([Operation::If { conditions, then, otherwise }]).await?;
            return Ok(());
        }
        // A trim before position 0 discards nothing. A log that is being restored refuses it, but
        // only after the permission check.
        VerbArg::Manage => {
            return match client.log(range.start).trim(0).await {
                Err(error) if error.code() == ErrorCode::ConditionFailed => Ok(()),
                result => result,
            };
        }
        VerbArg::Watch => Request::Watch(Watch { wait: false, ..Watch::new(range) }),
        VerbArg::Tail => Request::Readers { consistency },
        VerbArg::Backup => Request::Scan(first(KeyRange::from(RESERVED_KEYS))),
        // Test the admin permission with a compaction to revision 1, which discards nothing.
        VerbArg::Admin => Request::Compact { revision: 1 },
    };
    client.call(request).await.map(|_| ())
}

async fn probe_locks(client: &Client, verb: VerbArg, range: KeyRange) -> Result<(), Error> {
    let request = if let VerbArg::Write = verb {
        // This session does not exist, so the request cannot actually acquire the lock.
        let origin = Origin { session: u64::MAX >> 1, sequence: 1, lowest_unanswered: 1 };
        let (names, wait) = (vec![range.start], Wait::Try);
        Request::LockClaim { origin, names, mode: LockMode::Exclusive, delay_ms: 0, wait }
    } else {
        Request::Locks { consistency: Consistency::Linearizable, range, limit: 1 }
    };
    client.call(request).await.map(|_| ())
}
