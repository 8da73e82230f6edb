//! `holdfast log list`: shows the logs and their consumers.

use std::ffi::OsString;

use protocol::{ConsumerStatus, KeyRange, LogStatus};
use serde_json::{Value, json};
use state::log_name_id;
use support::units::format_bytes;

use super::retention::{limit_texts, retention_json};
use crate::connect::{ConnectArgs, bytes_of, escaped, word_parser};
use crate::outcome::{Exit, Failure};
use crate::output::{ListFormat, ListOutputArgs, Output, notice};
use crate::table::Table;

const LONG_ABOUT: &str = "\
Lists each log with its first retained position, its last position, the number and size of its \
messages, and its retention limits. A second table has each consumer's position and lag, which is \
the number of retained messages that it has not read. Both counts are estimates for the part of a \
merged batch that follows a trim or a consumer's position.

The JSON output also has the ID that stands \
for each name in the metrics of a cluster with authentication.

Listing requires the permission to read all selected names.";

const AFTER_HELP: &str = "\
Examples:
  holdfast log list
  holdfast log list --prefix tenant-a/ -o json";

const LOG_HEADINGS: [&str; 6] = ["NAME", "FIRST", "LAST", "MESSAGES", "SIZE", "RETENTION"];
const CONSUMER_HEADINGS: [&str; 4] = ["LOG", "CONSUMER", "POSITION", "LAG"];

/// List the logs with their sizes and the lag of their consumers
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub(super) struct Args {
    /// List only the logs whose names have the prefix P
    #[arg(long, value_name = "P", value_parser = word_parser())]
    prefix: Option<OsString>,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: ListOutputArgs,
}

pub(super) async fn run(args: &Args) -> Result<Exit, Failure> {
    let names = args.prefix.clone().map(bytes_of).map_or_else(KeyRange::all, KeyRange::prefix);
    let logs = args.connect.cluster()?.client.logs(names).await?;
    if args.output.format == ListFormat::Json {
        Output::stdout().json(&json!({ "logs": logs.iter().map(log_json).collect::<Value>() }))?;
        return Ok(Exit::Done);
    }
    let mut text = Table::new(&LOG_HEADINGS).lines(logs.iter().map(log_row).collect());
    let consumers: Vec<Vec<String>> = logs.iter().flat_map(consumer_rows).collect();
    if !consumers.is_empty() {
        text.push('\n');
        text.push_str(&Table::new(&CONSUMER_HEADINGS).lines(consumers));
    }
    Output::stdout().write(text.as_bytes())?;
    for log in logs.iter().filter(|log| log.is_restoring) {
        let name = escaped(&log.name);
        notice(&format!("warning: log `{name}` is unavailable until its restore has finished"));
    }
    Ok(Exit::Done)
}

fn log_row(log: &LogStatus) -> Vec<String> {
    let position =
        |position: u64| if position == 0 { "-".to_owned() } else { position.to_string() };
    let limits: Vec<String> = limit_texts(log.retention).into_iter().flatten().collect();
    vec![
        escaped(&log.name),
        position(log.first),
        position(log.last),
        log.messages.to_string(),
        format_bytes(log.bytes),
        if limits.is_empty() { "none".to_owned() } else { limits.join(", ") },
    ]
}

fn consumer_rows(log: &LogStatus) -> impl Iterator<Item = Vec<String>> {
    log.consumers.iter().map(|ConsumerStatus { name, position, lag, .. }| {
        vec![escaped(&log.name), escaped(name), position.to_string(), lag.to_string()]
    })
}

/// Names are always UTF-8, so they need no `_hex` form.
fn log_json(log: &LogStatus) -> Value {
    json!({
        "name": String::from_utf8_lossy(&log.name),
        "id": log_name_id(&log.name),
        "first": log.first,
        "last": log.last,
        "messages": log.messages,
        "bytes": log.bytes,
        "retention": retention_json(log.retention),
        "restoring": log.is_restoring,
        "producers": log.producers,
        "consumers": log.consumers.iter().map(consumer_json).collect::<Value>(),
    })
}

fn consumer_json(consumer: &ConsumerStatus) -> Value {
    json!({
        "name": String::from_utf8_lossy(&consumer.name),
        "id": log_name_id(&consumer.name),
        "position": consumer.position,
        "lag": consumer.lag,
    })
}
