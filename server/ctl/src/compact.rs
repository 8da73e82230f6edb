//! `holdfast compact`: discards the MVCC history before a revision.

use client::Client;
use protocol::{ConsumerOffset, Request, Response};
use serde_json::json;

use crate::connect::{ConnectArgs, block_on, escaped, revision_arg};
use crate::outcome::{Exit, Failure};
use crate::output::{Format, Output, OutputArgs, notice};

/// The prefix of the reader names of backup agents.
pub const BACKUP_READERS: &str = "holdfast/backup/";

const LONG_ABOUT: &str = "\
Discards the MVCC history before a revision to free its space, and prints the oldest revision \
that is still readable. If watches can start at an older one, it prints that too. The current value of every key is kept. Compaction is idempotent, so it \
is safe to retry.

Unlike automatic compaction, this command does not wait for backup agents or other named \
readers. It warns if it discards revisions that one of them still needs. To avoid that, compact \
at most one revision past the lowest position in `holdfast tail --readers`.";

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
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs `holdfast compact`.
pub fn run(args: &Args) -> Result<Exit, Failure> {
    let (readers, revision, feed_revision) = block_on(async {
        let client = args.connect.cluster()?.client;
        // The compaction frees space, so it must not depend on the success of the read.
        let (readers, revision) =
            tokio::join!(biased; client.readers(), client.compact(args.revision));
        let revision = revision?;
        // The node that reports the statistic may not have applied the compaction yet.
        let feed_revision = oldest_watch_revision(&client).await.unwrap_or(revision);
        Ok((readers, revision, feed_revision.max(args.revision).min(revision)))
    })?;
    match readers {
        Ok(readers) => {
            for warning in readers.iter().filter_map(|it| loss_warning(it, args.revision)) {
                notice(&warning);
            }
        }
        Err(error) => notice(&format!(
            "warning: cannot check whether a backup agent needed the discarded history: {error}"
        )),
    }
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

/// Returns the oldest revision at which a watch can start, if the cluster reports it.
async fn oldest_watch_revision(client: &Client) -> Option<u64> {
    let Ok(Response::Figures(figures)) = client.call(Request::Figures).await else { return None };
    figures.iter().find(|figure| figure.name == "feed_revision").map(|figure| figure.value)
}

/// Describes what `reader` loses when the changes before revision `oldest` are discarded.
fn loss_warning(reader: &ConsumerOffset, oldest: u64) -> Option<String> {
    // Revision 1 is the empty store, and has no changes.
    let (first, last) = (reader.revision.saturating_add(1).max(2), oldest - 1);
    let revisions = match last.checked_sub(first)? {
        0 => format!("revision {first}"),
        _ => format!("revisions {first} to {last}"),
    };
    let name = escaped(&reader.name);
    Some(if name.starts_with(BACKUP_READERS) {
        format!(
            "warning: discarded {revisions}, which the backup agent `{name}` has not archived \
             yet; unless it has already read that far, its archive has a gap until its next base \
             (see `holdfast backup list URL`)"
        )
    } else {
        format!("warning: discarded {revisions}, which the reader `{name}` has not consumed yet")
    })
}
