//! `holdfast session`: keeps a session alive for ephemeral keys.

use bytes::Bytes;
use client::Session;
use protocol::{LABEL_BYTES_MAX, Wait};

use crate::hold::{
    self, HoldArgs, Resource, SESSION_KEEPER_VARIABLE, SESSION_VARIABLE, Variables, WaitArgs,
};
use crate::outcome::{Exit, Failure};

const LONG_ABOUT: &str = "\
Opens a session (similar to an etcd lease) and keeps it alive while COMMAND runs. COMMAND \
receives the session ID in HOLDFAST_SESSION. Keys set with `holdfast put --session` are \
ephemeral: they are deleted with the session. Use them for service discovery and liveness.

Without COMMAND, `holdfast session` prints the session ID to stdout ({\"session\":N} with -o \
json). The process keeps the session alive until ctrl-C or SIGTERM, or until the reader of stdout \
closes the pipe.

When COMMAND exits, the session is closed, its keys are deleted immediately, and the exit code \
is that of COMMAND. If the cluster is unreachable, COMMAND and its descendants are stopped \
before the session TTL (--ttl) expires, as with `holdfast lock`, and the exit code is 5.";

const AFTER_HELP: &str = "\
Examples:
  holdfast session -- sh -c 'holdfast put workers/7 up --session $HOLDFAST_SESSION && exec ./worker'
  holdfast session --label worker-7 --ttl 30s        keep a session alive until ctrl-C
  holdfast watch --prefix workers/                   watch workers join and leave";

/// Open a session for ephemeral keys and keep it alive
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub struct Args {
    /// A label that identifies the session to operators, up to 255 bytes
    #[arg(long, value_name = "TEXT", default_value = "holdfast session", value_parser = label_arg)]
    label: String,
    #[command(flatten)]
    hold: HoldArgs,
}

fn label_arg(text: &str) -> Result<String, String> {
    let bytes = text.len();
    if bytes > LABEL_BYTES_MAX {
        return Err(format!("the label has {bytes} bytes; the limit is {LABEL_BYTES_MAX} bytes"));
    }
    Ok(text.to_owned())
}

/// Runs `holdfast session`.
pub fn run(args: &Args) -> Result<Exit, Failure> {
    hold::run(args, WaitArgs::default(), &args.hold)
}

impl Resource for Args {
    type Guard = ();

    async fn take(&self, session: &Session, _: Wait) -> client::Result<Option<(u64, ())>> {
        Ok(Some((session.id(), ())))
    }

    fn locks(&self) -> Vec<Bytes> {
        Vec::new()
    }

    fn title(&self) -> String {
        "the session".to_owned()
    }

    fn loss(&self) -> &'static str {
        "its keys will be deleted soon"
    }

    fn label(&self) -> String {
        self.label.clone()
    }

    fn number_field(&self) -> &'static str {
        "session"
    }

    fn variables(&self, session: u64, supervisor_pid: u32) -> Variables {
        vec![
            (SESSION_VARIABLE, session.to_string().into()),
            (SESSION_KEEPER_VARIABLE, supervisor_pid.to_string().into()),
        ]
    }
}
