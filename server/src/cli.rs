//! Defines the `holdfast` command line, dispatches to the commands, and sets the exit code.
//!
//! Only results go to stdout. Errors go to stderr as `error: …`, followed by `hint: …` if the user
//! can act on them. [`Exit`] defines the exit codes.

use std::io::Write;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use ctl::access::{can_i, role, user};
use ctl::connect::move_leading_options;
use ctl::outcome::{Exit, Failure};
use ctl::{
    cert, compact, completions, count, del, elect, exec, get, history, lock, locks, log, put,
    quota, range, session, status, tail, top, txn, watch, znodes,
};

use crate::commands::{config, debug, dev, doctor, man, member, serve, wal};
use crate::version::version;

mod equivalents;
mod groups;

const LONG_ABOUT: &str = "\
holdfast is a replicated log database: a strongly consistent store for logs, keys and locks.

It replicates every write with Raft. With the default quorums, an acknowledged write survives as \
long as a majority of the nodes keep their data.

To try it, run `holdfast dev`, which starts a three-node cluster on this machine.";

const AFTER_HELP: &str = "\
Examples:
  holdfast dev                                 start a local three-node cluster
  holdfast log append orders paid              append a message to a log
  holdfast log read orders --follow            read a log, and wait for new messages
  holdfast put city Berlin                     set a key
  holdfast get city                            read a key
  holdfast range --prefix user/                list the keys with a prefix
  holdfast watch --prefix user/                watch those keys for changes
  holdfast txn < changes.txt                   run an atomic transaction
  holdfast lock backup -- ./backup.sh          run a command while holding a lock
  holdfast elect main 10.0.0.7 -- ./serve.sh   run a command as the elected leader
  holdfast status                              show each node's role and replication lag
  holdfast user add root --role admin          enable authentication
  holdfast backup save FILE                    back up all keys and logs

Run `holdfast COMMAND --help` for the options and examples of a command.

Exit codes: 0 success, 1 failure, 2 invalid usage, 3 not found, 4 condition false,
5 unavailable or timed out.";

/// A replicated log database: a strongly consistent store for logs, keys and locks
#[derive(Debug, Parser)]
#[command(name = "holdfast", version = version(), long_about = LONG_ABOUT, after_help = AFTER_HELP)]
#[command(arg_required_else_help = true, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Dev(dev::Args),
    Serve(Box<serve::Args>),
    Config(config::Args),
    Doctor(Box<doctor::Args>),
    Debug(debug::Args),
    Put(put::Args),
    Get(get::Args),
    Del(del::Args),
    Range(range::Args),
    Count(count::Args),
    History(history::Args),
    #[command(alias = "compaction")]
    Compact(compact::Args),
    Watch(watch::Args),
    Tail(tail::Args),
    Txn(txn::Args),
    Log(log::Args),
    Lock(lock::Args),
    Locks(locks::Args),
    Session(session::Args),
    Elect(elect::Args),
    Znode(znodes::Args),
    Backup(backup::Args),
    Import(migrate::import::Args),
    Export(migrate::export::Args),
    Status(status::Args),
    Top(top::Args),
    Member(member::Args),
    Quota(quota::Args),
    User(user::Args),
    Role(role::Args),
    #[command(name = "can-i")]
    CanI(can_i::Args),
    Cert(cert::Args),
    Wal(wal::Args),
    Completions(completions::Args),
    Man(man::Args),
    #[command(name = exec::NAME, hide = true)]
    Exec(exec::Args),
}

/// Parses the arguments of this process, runs the command, and returns the exit code.
pub fn main() -> ExitCode {
    let mut root = groups::with_grouped_help(Cli::command());
    let words = move_leading_options(std::env::args_os().collect(), &root);
    let parsed = root.try_get_matches_from_mut(&words).and_then(|mut matches| {
        Cli::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut root))
    });
    let outcome = match parsed {
        Ok(cli) => ctl::signals::exit_as_process_1().and_then(|()| cli.command.run()),
        Err(error) => match equivalents::explain(&error, &words, &root) {
            Some(failure) => Err(failure),
            None => return usage(&error),
        },
    };
    match outcome {
        Ok(exit) => exit.into(),
        Err(failure) => report(&failure),
    }
}

impl Command {
    fn run(self) -> Result<Exit, Failure> {
        match self {
            Command::Dev(args) => dev::run(args),
            Command::Serve(args) => serve::run(&args),
            Command::Config(args) => config::run(&args),
            Command::Doctor(args) => doctor::run(&args),
            Command::Debug(args) => debug::run(&args),
            Command::Put(args) => put::run(args),
            Command::Get(args) => get::run(args),
            Command::Del(args) => del::run(args),
            Command::Range(args) => range::run(&args),
            Command::Count(args) => count::run(&args),
            Command::History(args) => history::run(args),
            Command::Compact(args) => compact::run(&args),
            Command::Watch(args) => watch::run(&args),
            Command::Tail(args) => tail::run(&args),
            Command::Txn(args) => txn::run(&args),
            Command::Log(args) => log::run(&args),
            Command::Lock(args) => lock::run(&args),
            Command::Locks(args) => locks::run(args),
            Command::Session(args) => session::run(&args),
            Command::Elect(args) => elect::run(&args),
            Command::Znode(args) => znodes::run(&args),
            Command::Backup(args) => backup::run(&args),
            Command::Import(args) => migrate::import::run(&args),
            Command::Export(args) => migrate::export::run(&args),
            Command::Status(args) => status::run(&args),
            Command::Top(args) => top::run(&args),
            Command::Quota(args) => quota::run(&args),
            Command::Member(args) => member::run(args),
            Command::User(args) => user::run(args),
            Command::Role(args) => role::run(args),
            Command::CanI(args) => can_i::run(&args),
            Command::Cert(args) => cert::run(args),
            Command::Wal(args) => wal::run(args),
            Command::Man(args) => man::run(&args, Cli::command()),
            Command::Completions(args) => completions::run(&args, &Cli::command()),
            Command::Exec(args) => exec::run(&args),
        }
    }
}

/// Prints a clap error and returns the exit code. Help and version text go to stdout and count as
/// success; usage errors go to stderr.
fn usage(error: &clap::Error) -> ExitCode {
    // Ignore a closed pipe, as in `holdfast --help | head -1`.
    error.print().ok();
    // Detect the `wal` command. It uses exit code 2 to report corruption, so its usage errors exit
    // with 64 instead.
    let is_wal = std::env::args_os().nth(1).is_some_and(|command| command == "wal");
    match (error.use_stderr(), is_wal) {
        (false, _) => Exit::Done.into(),
        (true, false) => Exit::Usage.into(),
        (true, true) => Exit::Of(64).into(),
    }
}

fn report(failure: &Failure) -> ExitCode {
    // A failed write to stderr cannot be reported anywhere.
    write!(std::io::stderr().lock(), "{failure}").ok();
    failure.exit.into()
}

#[cfg(test)]
mod documentation;
#[cfg(test)]
mod reference;
#[cfg(test)]
mod source_dirs;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clap_definitions_are_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_visible_command_has_help_and_examples() {
        for command in Cli::command().get_subcommands().filter(|command| !command.is_hide_set()) {
            let name = command.get_name();
            let examples = command.get_after_help().expect(name).to_string();
            assert!(examples.contains(&format!("holdfast {name}")), "{name}: {examples}");
            assert!(command.get_about().is_some(), "{name}");
            assert!(command.get_long_about().is_some(), "{name}");
        }
    }
}
