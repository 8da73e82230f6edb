//! `holdfast elect`: campaigns in a leader election, or observes its leader.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;
use client::{Leader, Leadership, Session};
use protocol::Wait;
use serde_json::{Map, Value};
use support::json::insert_bytes;

use crate::connect::{block_on, bytes_of, escaped, word_parser};
use crate::events::wait_if_unavailable;
use crate::hold::{self, HoldArgs, Resource, WaitArgs};
use crate::outcome::{Exit, Failure};
use crate::output::{Escaping, Format, Output, notice, reader_gone};

const LONG_ABOUT: &str = "\
Campaigns in the leader election NAME. Once elected, it publishes VALUE to all observers and \
runs COMMAND while it is the leader. Candidates are elected in the order in which they joined.

Without COMMAND, `holdfast elect` prints the fencing token to stdout once it is elected \
({\"token\":N} with -o json). The process remains the leader until ctrl-C or SIGTERM, or until \
the reader of stdout closes the pipe.

The leader holds the lock NAME, so `holdfast lock --help` also applies: COMMAND receives the \
token in HOLDFAST_FENCE and NAME in HOLDFAST_LOCK, COMMAND is stopped before another candidate \
can be elected, and `holdfast elect` exits with the exit code of COMMAND. VALUE is stored in the \
key `elections/NAME`, which is deleted when the leadership ends.

With --observe, the command does not campaign. --observe prints the value of the current leader \
and of each later leader, as `holdfast get` would. With -o json, each line is an object with \
value, session and revision, or null while there is no leader.";

const AFTER_HELP: &str = "\
Examples:
  holdfast elect scheduler 10.0.0.7:9000 -- ./schedule.sh
  holdfast elect scheduler 10.0.0.7:9000 --try       fail immediately if there is a leader
  holdfast elect --observe scheduler                 print the current leader and each new one
  holdfast elect --observe scheduler -o json         also print null when there is no leader";

/// Campaign in a leader election, or observe the leader
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub struct Args {
    /// The election name, 1 to 4096 bytes
    #[arg(value_name = "NAME", value_parser = word_parser())]
    name: OsString,
    /// The value to publish as the leader, such as its address
    #[arg(
        value_name = "VALUE",
        allow_negative_numbers = true,
        required_unless_present = "observe"
    )]
    value: Option<OsString>,
    /// Print each leader's value instead of campaigning
    #[arg(short_alias = 'l', alias = "listen")]
    #[arg(long, conflicts_with_all = ["value", "wait", "try_once", "command"])]
    observe: bool,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    hold: HoldArgs,
}

/// Runs `holdfast elect`.
pub fn run(args: &Args) -> Result<Exit, Failure> {
    if !args.observe {
        return hold::run(args, args.wait, &args.hold);
    }
    block_on(async {
        tokio::select! {
            exit = observe(args) => exit,
            () = reader_gone() => Ok(Exit::Done),
        }
    })
}

async fn observe(args: &Args) -> Result<Exit, Failure> {
    let mut observer = args.hold.connect.cluster()?.client.observe(bytes_of(args.name.clone()));
    let (mut output, mut has_connected) = (Output::stdout(), false);
    loop {
        match observer.next().await {
            Ok(leader) => {
                let is_read = match (args.hold.output.format, leader) {
                    (Format::Json, leader) => {
                        output.json(&leader.as_ref().map_or(Value::Null, object))?
                    }
                    (Format::Plain, Some(leader)) => {
                        let value = Escaping::for_stdout().field(&leader.value);
                        output.write(&[&value[..], b"\n"].concat())?
                    }
                    (Format::Plain, None) => {
                        notice("the election has no leader");
                        true
                    }
                };
                if !is_read {
                    return Ok(Exit::Done);
                }
            }
            Err(error) if !has_connected => return Err(error.into()),
            Err(error) => wait_if_unavailable(error.into()).await?,
        }
        has_connected = true;
    }
}

fn object(leader: &Leader) -> Value {
    let mut object = Map::new();
    insert_bytes(&mut object, "value", &leader.value);
    object.insert("session".to_owned(), leader.session.into());
    object.insert("revision".to_owned(), leader.revision.into());
    Value::from(object)
}

impl Resource for Args {
    type Guard = Leadership;

    async fn take(
        &self,
        session: &Session,
        wait: Wait,
    ) -> client::Result<Option<(u64, Leadership)>> {
        let value = bytes_of(self.value.clone().unwrap_or_default());
        let leadership = session.campaign(bytes_of(self.name.clone()), value, wait).await?;
        Ok(leadership.map(|leadership| (leadership.token(), leadership)))
    }

    fn locks(&self) -> Vec<Bytes> {
        vec![bytes_of(self.name.clone())]
    }

    fn title(&self) -> String {
        format!("the leadership of `{}`", escaped(self.name.as_bytes()))
    }

    fn label(&self) -> String {
        format!("holdfast elect {}", self.name.display())
    }
}
