//! The options and the throughput measurement that the `log` commands share.

use std::fmt;
use std::time::Duration;

use clap::{Args, value_parser};
use client::{Client, Log};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use serde::Serialize;

use crate::clock::{Clock, cpu_time};
use crate::error::Error;
use crate::load::options::{ClusterOptions, TlsOptions};
use crate::report::stats::to_f64;

/// Messages between two updates of the progress bar.
const PROGRESS_MESSAGES: u64 = 4_096;

/// The options that all `log` commands share.
#[derive(Debug, Clone, Args)]
pub struct LogOptions {
    #[command(flatten)]
    cluster: ClusterOptions,

    #[command(flatten)]
    tls: TlsOptions,

    /// Name of the log
    #[arg(long, value_name = "NAME", default_value = "bench")]
    log: String,

    /// Message size in bytes
    #[arg(long, value_name = "B", default_value_t = 256, value_parser = value_parser!(u32).range(16..=16 << 20))]
    pub(super) message_bytes: u32,

    /// Threads of the client's runtime
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u32).range(1..=256))]
    pub(super) threads: u32,

    /// Print one JSON line instead of a table
    #[arg(long)]
    pub json: bool,
}

impl LogOptions {
    /// Creates a client that has found the leader, so that no measurement includes the search.
    pub(super) async fn connect(&self) -> Result<Client, Error> {
        let client = self.cluster.connect(self.tls.tls().as_ref())?;
        client.log(self.log.clone()).status().await?;
        Ok(client)
    }

    /// Returns the log NAME, or the logs NAME-0, NAME-1 and so on if `count` is more than 1.
    pub(super) fn logs(&self, client: &Client, count: u32) -> Vec<Log> {
        match count {
            1 => vec![client.log(self.log.clone())],
            _ => (0..count).map(|index| client.log(format!("{}-{index}", self.log))).collect(),
        }
    }
}

/// The speed of `produce` or `read`. Serialized as the JSON output.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Throughput {
    /// Number of messages in all logs.
    pub messages: u64,
    /// The time from the first call until the last response.
    pub seconds: f64,
    /// Messages per second.
    pub messages_per_s: f64,
    /// The load generator's CPU time per message, in nanoseconds.
    pub client_cpu_ns: f64,
}

impl fmt::Display for Throughput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Throughput { messages, seconds, messages_per_s, client_cpu_ns } = self;
        writeln!(f, "throughput  {messages_per_s:.0} messages/s ({messages} in {seconds:.2} s)")?;
        writeln!(f, "client CPU  {client_cpu_ns:.0} ns per message")
    }
}

/// Measures a [`Throughput`], and shows the progress if stderr is a terminal.
#[derive(Clone)]
pub(super) struct Meter {
    pub(super) clock: Clock,
    cpu_before: Duration,
    bar: ProgressBar,
}

impl Meter {
    pub(super) fn start(messages: Option<u64>) -> Meter {
        let (bar, template) = match messages {
            Some(messages) => {
                (ProgressBar::new(messages), "{wide_bar} {pos}/{len} messages, {eta}")
            }
            None => (ProgressBar::no_length(), "{pos} messages"),
        };
        let style = ProgressStyle::with_template(template).expect("the template is well formed");
        let bar = bar.with_style(style).with_finish(ProgressFinish::AndClear);
        Meter { clock: Clock::start(), cpu_before: cpu_time(), bar }
    }

    /// Counts one message. Requires: `count` is one more than in the previous call of its sequence.
    pub(super) fn tick(&self, count: u64) {
        if count.is_multiple_of(PROGRESS_MESSAGES) {
            self.bar.inc(PROGRESS_MESSAGES);
        }
    }

    pub(super) fn finish(&self, messages: u64) -> Throughput {
        let seconds = self.clock.elapsed().as_secs_f64();
        let cpu_ns = cpu_time().saturating_sub(self.cpu_before).as_secs_f64() * 1e9;
        let client_cpu_ns = cpu_ns / to_f64(messages.max(1));
        Throughput { messages, seconds, messages_per_s: to_f64(messages) / seconds, client_cpu_ns }
    }
}
