//! The `steady` command: writes continuously during cluster maintenance, and reports failed puts,
//! the maximum latency and missing keys.
//!
//! The command uses the regular client library, which fails over to another node automatically.

use std::io::{copy, sink, stdin};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, thread};

use client::{Client, ClientOptions, KeyRange, Tls};
use serde::Serialize;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::clock::Clock;
use crate::error::Error;

/// The validated parameters of `steady`.
#[derive(Debug, Clone)]
pub struct SteadyPlan {
    /// The addresses used to find the cluster.
    pub endpoints: Vec<String>,
    /// The client's TLS configuration, if TLS is enabled.
    pub tls: Option<Tls>,
    /// Number of concurrent tasks, each with one put in flight.
    pub tasks: u32,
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
pub fn run(plan: &SteadyPlan) -> Result<SteadyReport, Error> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(Error::Runtime)?;
    runtime.block_on(put_until_stdin_closes(plan))
}

async fn put_until_stdin_closes(plan: &SteadyPlan) -> Result<SteadyReport, Error> {
    let mut options = ClientOptions::default();
    options.tls.clone_from(&plan.tls);
    let client = Client::connect(&plan.endpoints, options)?;
    let clock = Clock::start();
    let prefix: Arc<str> = format!("steady/{}/", std::process::id()).into();
    client.delete_range(KeyRange::prefix(prefix.to_string())).await?;
    let (stop, mut stopped) = watch::channel(false);
    thread::spawn(move || {
        // An error while reading stdin stops the run, as the end of the input does.
        copy(&mut stdin(), &mut sink()).ok();
        stop.send_replace(true);
    });
    let mut tasks = JoinSet::new();
    for number in 0..plan.tasks {
        let (client, prefix, stopped) = (client.clone(), Arc::clone(&prefix), stopped.clone());
        tasks.spawn(async move {
            let mut report = SteadyReport::default();
            while !*stopped.borrow() {
                let (key, begun_ns) = (format!("{prefix}{number}/{}", report.puts), clock.now_ns());
                let put = client.put(key, "").await;
                let took_ms = Duration::from_nanos(clock.now_ns() - begun_ns).as_secs_f64() * 1e3;
                report.longest_ms = report.longest_ms.max(took_ms);
                match put {
                    Ok(_) => report.puts += 1,
                    Err(error) => report.record_failure(error.to_string()),
                }
            }
            report
        });
    }
    stopped.wait_for(|is_over| *is_over).await.ok();
    let mut all = SteadyReport::default();
    for report in tasks.join_all().await {
        all.puts += report.puts;
        all.failed += report.failed;
        all.first_failure = all.first_failure.or(report.first_failure);
        all.longest_ms = all.longest_ms.max(report.longest_ms);
    }
    let stored = client.count(0, KeyRange::prefix(prefix.to_string())).await?.count;
    all.missing = all.puts.saturating_sub(stored);
    Ok(all)
}

impl SteadyReport {
    fn record_failure(&mut self, why: String) {
        self.failed += 1;
        self.first_failure.get_or_insert(why);
    }
}
