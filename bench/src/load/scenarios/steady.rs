//! The `steady` command: writes continuously during cluster maintenance, and reports failed puts,
//! the maximum latency and missing keys.
//!
//! The command uses the regular client library, which fails over to another node automatically.

use std::io::{copy, sink, stdin};
use std::sync::Arc;
use std::{fmt, thread};

use clap::{Args, value_parser};
use client::KeyRange;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::clock::Clock;
use crate::error::Error;
use crate::load::options::{ClusterOptions, TlsOptions};
use crate::load::run::runtime;

/// Options of `steady`.
#[derive(Debug, Clone, Args)]
pub struct SteadyOptions {
    #[command(flatten)]
    cluster: ClusterOptions,

    #[command(flatten)]
    tls: TlsOptions,

    /// Concurrent tasks, each with one put in flight
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = value_parser!(u32).range(1..=10_000))]
    tasks: u32,

    /// Print one JSON line instead of a table
    #[arg(long)]
    pub json: bool,
}

/// The results of `steady`. Serialized as the JSON output.
#[derive(Clone, PartialEq, Debug, Default, Serialize)]
pub struct SteadyReport {
    /// Number of successful puts, each to a new key.
    pub puts: u64,
    /// Number of failed puts.
    pub failed: u64,
    /// The error message of the first failed put.
    pub first_failure: Option<String>,
    /// Maximum put latency in milliseconds.
    pub longest_ms: f64,
    /// Number of acknowledged keys that are missing at the end.
    pub missing: u64,
}

impl SteadyReport {
    /// Whether at least one put succeeded, no put failed and no key is missing.
    pub fn is_success(&self) -> bool {
        self.failed == 0 && self.missing == 0 && self.puts > 0
    }
}

impl fmt::Display for SteadyReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SteadyReport { puts, failed, first_failure, longest_ms, missing } = self;
        let why = first_failure.as_ref().map_or_else(String::new, |why| format!(": {why}"));
        writeln!(f, "puts        {puts}, {failed} failed{why}")?;
        writeln!(f, "longest     {longest_ms:.1} ms")?;
        write!(f, "missing     {missing}")
    }
}

/// Puts keys until stdin closes, then counts the stored keys.
pub fn run(options: &SteadyOptions) -> Result<SteadyReport, Error> {
    runtime(1)?.block_on(put_until_stdin_closes(options))
}

async fn put_until_stdin_closes(options: &SteadyOptions) -> Result<SteadyReport, Error> {
    let client = options.cluster.connect(options.tls.tls().as_ref())?;
    let prefix: Arc<str> = format!("steady/{}/", std::process::id()).into();
    client.delete_range(KeyRange::prefix(prefix.to_string())).await?;
    let (stop, stopped) = watch::channel(false);
    thread::spawn(move || {
        // An error while reading stdin stops the run, as the end of the input does.
        copy(&mut stdin(), &mut sink()).ok();
        stop.send_replace(true);
    });
    let (mut tasks, report) = (JoinSet::new(), Arc::new(Mutex::new(SteadyReport::default())));
    for number in 0..options.tasks {
        let (client, prefix, stopped) = (client.clone(), Arc::clone(&prefix), stopped.clone());
        let report = Arc::clone(&report);
        tasks.spawn(async move {
            let mut puts = 0;
            while !*stopped.borrow() {
                let clock = Clock::start();
                let put = client.put(format!("{prefix}{number}/{puts}"), "").await;
                let mut report = report.lock();
                report.longest_ms = report.longest_ms.max(clock.elapsed().as_secs_f64() * 1e3);
                match put {
                    Ok(_) => puts += 1,
                    Err(error) => {
                        report.failed += 1;
                        report.first_failure.get_or_insert_with(|| error.to_string());
                    }
                }
            }
            puts
        });
    }
    let puts: u64 = tasks.join_all().await.into_iter().sum();
    let stored = client.count(0, KeyRange::prefix(prefix.to_string())).await?.count;
    Ok(SteadyReport { puts, missing: puts.saturating_sub(stored), ..report.lock().clone() })
}
