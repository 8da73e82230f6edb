//! `holdfast compact`: discards the MVCC history before a revision.

use client::Client;
use protocol::{ErrorCode, Request, Response};
use serde_json::json;

use crate::connect::{ConnectArgs, block_on, revision_arg};
use crate::outcome::{Exit, Failure};
use crate::output::{Format, Output, OutputArgs, notice};

const LONG_ABOUT: &str = "\
Discards the MVCC history before a revision to free its space, and prints the oldest revision \
that is still readable. If watches can start at an older one, it prints that too. The current \
value of every key is kept. Compaction is idempotent, so it is safe to retry.

The changes of REVISION stay, with the values that they have overwritten or deleted. To discard \
the changes of the current revision too, name the next revision.

The command fails with exit code 4, and discards nothing, if a backup agent or another named \
reader still needs one of those revisions. With --force, such a reader fails with `compacted`, and \
an agent's archive has a gap until its next base.";

const READER_HINT: &str = "\
`holdfast tail --readers` shows the readers, where those of backup agents start with \
`holdfast/backup/`; wait for the reader, remove it with `holdfast tail --forget NAME`, or add \
--force to discard its changes";

const AFTER_HELP: &str = "\
Examples:
  holdfast compact 1200     discard the revisions before 1200
  holdfast status           show how much history is retained";

/// Compact the history before a revision
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub struct Args {
    /// The oldest revision to keep
    #[arg(value_name = "REVISION", value_parser = revision_arg)]
    revision: u64,
    /// Also discard changes that a backup agent or a named reader still needs
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs `holdfast compact`.
pub fn run(args: &Args) -> Result<Exit, Failure> {
    let (revision, feed_revision) = block_on(async {
        let client = args.connect.cluster()?.client;
        let revision = if args.force {
            client.force_compact(args.revision).await?
        } else {
            let compacted = client.compact(args.revision).await.map_err(Failure::from);
            compacted.map_err(|it| it.hint_if(ErrorCode::ConditionFailed, READER_HINT))?
        };
        if is_current(&client, args.revision).await {
            notice(&format!(
                "note: the values that revision {} has overwritten or deleted still take space; \
                 `holdfast compact {}` discards them too",
                args.revision,
                args.revision + 1
            ));
        }
        // The node that reports the statistic may not have applied the compaction yet.
        let feed_revision = oldest_watch_revision(&client).await.unwrap_or(revision);
        Ok((revision, feed_revision.max(args.revision).min(revision)))
    })?;
    let mut output = Output::stdout();
    match args.output.format {
        Format::Plain if feed_revision < revision => output.line(&format!(
            "revision {feed_revision} for watches; reads at past revisions start at {revision}"
        ))?,
        Format::Plain => output.line(&format!("revision {revision}"))?,
        Format::Json => {
            output.json(&json!({ "revision": revision, "feed_revision": feed_revision }))?
        }
    };
    Ok(Exit::Done)
}

async fn is_current(client: &Client, revision: u64) -> bool {
    matches!(client.call(Request::Status).await, Ok(Response::Status(it)) if it.revision == revision)
}

/// Returns the oldest revision at which a watch can start, if the cluster reports it.
async fn oldest_watch_revision(client: &Client) -> Option<u64> {
    let Ok(Response::Figures(figures)) = client.call(Request::Figures).await else { return None };
    figures.iter().find(|figure| figure.name == "feed_revision").map(|figure| figure.value)
}
