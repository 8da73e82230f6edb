//! `holdfast txn`: runs several reads and writes as one atomic transaction.

use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;

use protocol::Operation;
use support::text::{self, ReadError};

use self::script::Script;
use crate::connect::{ConnectArgs, block_on};
use crate::outcome::{Exit, Failure};
use crate::output::OutputArgs;

mod json;
mod line;
mod report;
mod script;

/// The size limit of the input. The largest transaction has 8 MiB, and a byte that JSON escapes takes
/// 12 bytes in UTF-16.
const INPUT_MIB_MAX: u32 = 128;

const LONG_ABOUT: &str = "\
Runs several reads and writes as one atomic transaction: either all of them take effect or none \
does. The transaction is read from stdin or a file, in one of two formats.

The `etcdctl txn` format has three blocks, separated by empty lines: the compares, the requests \
to run if all compares are true, and the requests to run otherwise. Two consecutive empty lines \
leave a block empty.

  mod(\"seat/7\") = \"0\"

  put seat/7 alice
  put seats/last 7

  get seat/7

The JSON format supports more operations. A JSON transaction is a list of operations that run in \
order, and each sees the writes of the earlier ones. An `if` is evaluated against the state \
before the transaction, so it cannot test a key that an earlier operation writes. A `require` \
is evaluated at its position in the list, and aborts the whole transaction if it is false.

  [{\"require\": {\"lock\": \"printer\", \"token\": 7}},
   {\"if\": [{\"key\": \"job\", \"version\": {\">\": 0}}],
    \"then\": [{\"get\": {\"prefix\": \"job\", \"limit\": 10, \"order\": \"descending\"}}],
    \"else\": [{\"put\": {\"key\": \"job\", \"value\": \"report.pdf\"}}]},
   {\"add\": {\"key\": \"jobs\", \"amount\": 1}},
   {\"del\": {\"from\": \"old/a\", \"to\": \"old/m\"}}]

Select keys with `key`, `prefix`, `from` and `to`, or `\"all\": true`. A `del` with `from` \
needs `to`, or `\"to_end\": true` for all later keys. A condition compares the \
`value`, `version`, `create_revision` or `mod_revision` of every selected key. A condition tests \
for equality unless you write {\"<\": …}, {\">\": …} or {\"!=\": …}. A `get` can filter by \
minimum and maximum revision, for example with `mod_revision_min`. A `put` can set a TTL \
(`\"ttl_ms\": 60000`) or attach the key to a `session`. Write binary data as hex in a field whose \
name ends in `_hex`, as in the output of `-o json`.

A `value` compares as a byte string, so \"9\" is greater than \"10\". To compare one key as an \
integer, as `add` reads it, write {\"key\": \"stock\", \"counter\": {\">\": 10}}, or \
counter(\"stock\") > \"10\" in the first format.

A `put_numbered` writes a key that consists of a prefix and a rising number of 20 digits: \
{\"put_numbered\": {\"prefix\": \"orders/\", \"value\": \"paid\"}}. A transaction with a \
`put_numbered` may have a `require`, but no `if` or `put_sequential`.

A `log_append` appends messages to a log, and prints their positions: \
{\"log_append\": {\"log\": \"orders\", \"messages\": [\"paid\"], \"after\": 17}}. A message is a \
string, or an object as `holdfast log read -o json` prints it. The optional `after` aborts the \
transaction unless it is the log's last position. A transaction with a `log_append` has at most 16 \
`if`s, and no `put_numbered` or `put_sequential`.

All gets together return at most 1 MiB. If a get without a limit does not fit, the exit code is 1, \
and nothing is changed.

The exit code is 4 in two cases: a condition of a top-level `if` was false, so its else branch \
ran (FAILURE, which is not an error); or a `require` or an `after` was false, so nothing was \
changed.";

const AFTER_HELP: &str = "\
Examples:
  holdfast txn < seat.txt
  holdfast txn --file seat.json -o json     {\"results\":[…],\"revision\":12}
  holdfast txn                              prompt for the three blocks
  printf 'ver(\"k\") = \"0\"\\n\\nput k v\\n' | holdfast txn";

/// Run an atomic transaction
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub struct Args {
    /// Read the transaction from this file [default: stdin]
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs `holdfast txn`.
pub fn run(args: &Args) -> Result<Exit, Failure> {
    let operations =
        if args.file.is_none() && io::stdin().is_terminal() { prompt()? } else { read(args)? };
    let request = async {
        let client = args.connect.cluster()?.client;
        Ok(client.transaction(operations.iter().cloned()).await?)
    };
    let reply = block_on(request)?;
    report::write(&operations, &reply, args.output.format)
}

/// Prompts for the three blocks of a transaction at the terminal.
fn prompt() -> Result<Vec<Operation>, Failure> {
    let lines = io::stdin().lines().map(|line| line.map_err(|error| unreadable("stdin", &error)));
    let mut script = Script { name: "stdin", lines, number: 0 };
    let operation = script.read(|what| {
        // A failed write to stderr cannot be reported anywhere.
        writeln!(io::stderr(), "{what}").ok();
    })?;
    Ok(vec![operation])
}

fn read(args: &Args) -> Result<Vec<Operation>, Failure> {
    let (name, text) = match &args.file {
        Some(path) => (path.display().to_string(), text::read(path, INPUT_MIB_MAX)),
        None => ("stdin".to_owned(), text::read_from(io::stdin(), INPUT_MIB_MAX)),
    };
    let text = text.map_err(|error| match &error {
        ReadError::Io(error) => unreadable(&name, error),
        ReadError::TooLarge(_) | ReadError::Encoding(_) => {
            Failure::usage(format!("{name}: {error}"))
        }
    })?;
    if text.trim().is_empty() {
        return Err(Failure::usage(format!("{name} is empty; expected a transaction")));
    }
    if text.trim_start().starts_with(['[', '{']) {
        return json::transaction(&name, &text);
    }
    let lines = text.lines().map(|line| Ok(line.to_owned()));
    let mut script = Script { name: &name, lines, number: 0 };
    let operation = script.read(|_| {})?;
    script.end()?;
    Ok(vec![operation])
}

fn unreadable(name: &str, error: &io::Error) -> Failure {
    Failure::failed(format!("cannot read {name}: {error}"))
}

/// The maximum number of input characters that a parse error quotes.
const QUOTED_CHARS_MAX: usize = 60;

/// Builds a parse error that gives the location, the input found there, and what was expected.
fn expected(location: &str, found: &str, expectation: &str) -> Failure {
    let found = match found.char_indices().nth(QUOTED_CHARS_MAX) {
        Some((end, _)) => format!("{}…`", &found[..end]),
        None => found.to_owned(),
    };
    Failure::usage(format!("{location}: found {found}, expected {expectation}"))
}
