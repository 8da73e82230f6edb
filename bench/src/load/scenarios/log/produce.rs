//! The `log produce` command: writes numbered messages through producers, or as batches of one.

use std::io::{copy, sink, stdin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use clap::{Args, value_parser};
use client::{Log, Producer, ProducerOptions};
use protocol::LogRetention;
use tokio::task::JoinSet;

use super::common::{LogOptions, Meter, Throughput};
use super::message::Template;
use crate::error::Error;
use crate::load::run::{join, runtime};
use crate::load::schedule::due_ns;

/// Number of logs whose retention is set concurrently.
const RETAINS_IN_FLIGHT: usize = 256;

/// Options of `log produce`.
#[derive(Debug, Clone, Args)]
pub struct ProduceOptions {
    /// The cluster, the log and the message size.
    #[command(flatten)]
    pub common: LogOptions,

    /// Number of logs; several are named NAME-0, NAME-1 and so on
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u32).range(1..=1_000_000))]
    logs: u32,

    /// Messages per log
    #[arg(long, value_name = "N", default_value_t = 1_000_000, value_parser = value_parser!(u64).range(1..=1_000_000_000_000))]
    messages: u64,

    /// Write until stdin closes, instead of a number of messages
    #[arg(long, conflicts_with_all = ["messages", "appends"])]
    until_stdin_closes: bool,

    /// Number of the first message, to continue an earlier run
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = value_parser!(u64).range(..=1_000_000_000_000))]
    first: u64,

    /// Messages per second and log [default: as fast as possible]
    #[arg(long, value_name = "R", conflicts_with = "appends", value_parser = value_parser!(u64).range(1..))]
    rate: Option<u64>,

    /// Append each message as its own batch, with this many calls in flight and in any order
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=100_000))]
    appends: Option<u32>,

    /// With --appends, each caller has its own producer, and waits for each of its messages
    #[arg(long, requires = "appends")]
    producers: bool,

    /// First set each log's retention to this size in bytes
    #[arg(long, value_name = "B")]
    retain_bytes: Option<u64>,

    /// First set each log's retention to this age in seconds
    #[arg(long, value_name = "S")]
    retain_seconds: Option<u32>,
}

/// The state that the tasks of a run share.
struct Run {
    options: ProduceOptions,
    logs: Vec<Log>,
    meter: Meter,
    /// With `--appends`, the number of messages that tasks have taken.
    taken: AtomicU64,
    is_stopped: AtomicBool,
}

/// Writes the messages, and waits until all are durable. The first failed call ends the run.
pub fn run(options: &ProduceOptions) -> Result<Throughput, Error> {
    runtime(options.common.threads)?.block_on(produce(options))
}

async fn produce(options: &ProduceOptions) -> Result<Throughput, Error> {
    let client = options.common.connect().await?;
    let logs = options.common.logs(&client, options.logs);
    let retention = LogRetention {
        age_ms: u64::from(options.retain_seconds.unwrap_or(0)) * 1000,
        bytes: options.retain_bytes.unwrap_or(0),
    };
    if retention != LogRetention::default() {
        retain(&logs, retention).await?;
    }
    let total = (!options.until_stdin_closes).then(|| options.messages * u64::from(options.logs));
    let run = Arc::new(Run {
        options: options.clone(),
        logs,
        meter: Meter::start(total),
        taken: AtomicU64::new(0),
        is_stopped: AtomicBool::new(false),
    });
    if options.until_stdin_closes {
        let run = Arc::clone(&run);
        thread::spawn(move || {
            // An error while reading stdin stops the run, as the end of the input does.
            copy(&mut stdin(), &mut sink()).ok();
            run.is_stopped.store(true, Ordering::Relaxed);
        });
    }
    let tasks = match options.appends {
        Some(calls) if options.producers => {
            (0..calls).map(|it| send_singly(Arc::clone(&run), it)).collect()
        }
        Some(calls) => (0..calls).map(|_| append_singly(Arc::clone(&run))).collect(),
        None => run.logs.iter().map(|log| send_all(Arc::clone(&run), log.clone())).collect(),
    };
    Ok(run.meter.finish(join(tasks).await?.into_iter().sum()))
}

async fn retain(logs: &[Log], retention: LogRetention) -> Result<(), Error> {
    for logs in logs.chunks(RETAINS_IN_FLIGHT) {
        let mut calls = JoinSet::new();
        for log in logs {
            let log = log.clone();
            calls.spawn(async move { log.retain(retention).await.map_err(Error::from) });
        }
        join(calls).await?;
    }
    Ok(())
}

/// Sends the messages of one log through a producer, and returns their number.
async fn send_all(run: Arc<Run>, log: Log) -> Result<u64, Error> {
    let Run { options, meter, is_stopped, .. } = &*run;
    let mut template = Template::new(options.common.message_bytes);
    let producer = log.producer(ProducerOptions::new()).await?;
    let messages = if options.until_stdin_closes { u64::MAX } else { options.messages };
    let mut sent = 0;
    while sent < messages && !is_stopped.load(Ordering::Relaxed) {
        if let Some(rate) = options.rate {
            let early_ns = due_ns(0, sent, rate).saturating_sub(meter.clock.now_ns());
            if early_ns > 0 {
                tokio::time::sleep(Duration::from_nanos(early_ns)).await;
            }
        }
        // The receipt is not needed, because `close` reports the failure of any message.
        let _receipt = producer.send(template.message(options.first + sent)).await?;
        sent += 1;
        meter.tick(sent);
    }
    producer.close().await?;
    Ok(sent)
}

/// Sends one message at a time through the producer with this number, and returns the number of
/// messages.
async fn send_singly(run: Arc<Run>, number: u32) -> Result<u64, Error> {
    let log = &run.logs[number as usize % run.logs.len()];
    let producer = log.producer(ProducerOptions::new()).await?;
    let sent = write_singly(&run, Some(&producer)).await?;
    producer.close().await?;
    Ok(sent)
}

/// Appends one message at a time to the logs in turn, and returns the number of messages.
async fn append_singly(run: Arc<Run>) -> Result<u64, Error> {
    write_singly(&run, None).await
}

/// Takes the run's messages one by one, waits until each is stored, and returns their number.
async fn write_singly(run: &Run, producer: Option<&Producer>) -> Result<u64, Error> {
    let Run { options, logs, meter, taken, .. } = run;
    let mut template = Template::new(options.common.message_bytes);
    let (log_count, mut written) = (u64::from(options.logs), 0);
    while let index = taken.fetch_add(1, Ordering::Relaxed)
        && index / log_count < options.messages
    {
        if let Some(producer) = producer {
            producer.send(template.message(options.first + index)).await?.await?;
        } else {
            let log = usize::try_from(index % log_count).expect("the log count fits in usize");
            logs[log].append([template.message(options.first + index / log_count)]).await?;
        }
        written += 1;
        meter.tick(index + 1);
    }
    Ok(written)
}
