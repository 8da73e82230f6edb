//! The `log tail` command: measures the time from a producer's `send` until a reader with another
//! client receives the message.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, value_parser};
use client::{LogReader, Producer, ProducerOptions};
use protocol::LogStart;
use serde::Serialize;
use tokio::sync::Notify;

use super::common::{LogOptions, Meter};
use super::message::Template;
use crate::clock::Clock;
use crate::error::Error;
use crate::load::run::runtime;
use crate::load::schedule::due_ns;
use crate::load::schedule::pacer::wake_round_robin;
use crate::report::stats::{time, to_f64};

/// The run fails if the reader lags this many seconds behind the schedule at its end.
const STUCK_SECONDS: u64 = 60;

/// Options of `log tail`.
#[derive(Debug, Clone, Args)]
pub struct TailOptions {
    /// The cluster, the log and the message size.
    #[command(flatten)]
    pub common: LogOptions,

    /// Messages per second
    #[arg(long, value_name = "R", default_value_t = 1_000, value_parser = value_parser!(u64).range(1..=1_000_000))]
    rate: u64,

    /// Messages to measure
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = value_parser!(u64).range(1..=100_000_000))]
    messages: u64,

    /// Messages to send before the measurement
    #[arg(long, value_name = "N", default_value_t = 500, value_parser = value_parser!(u64).range(..=100_000_000))]
    warm_up: u64,
}

/// The results of `log tail`. Serialized as the JSON output.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct TailReport {
    /// Number of measured messages.
    pub messages: u64,
    /// Median latency in microseconds.
    pub p50_us: f64,
    /// p99 latency in microseconds.
    pub p99_us: f64,
    /// Maximum latency in microseconds.
    pub max_us: f64,
    /// Number of messages that were corrupt or out of place.
    pub wrong: u64,
}

impl fmt::Display for TailReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "messages    {}, {} wrong", self.messages, self.wrong)?;
        writeln!(f, "latency p50 {}", time(self.p50_us))?;
        writeln!(f, "latency p99 {}", time(self.p99_us))?;
        writeln!(f, "latency max {}", time(self.max_us))
    }
}

/// Sends messages at a fixed rate while a reader follows the log.
pub fn run(options: &TailOptions) -> Result<TailReport, Error> {
    runtime(options.common.threads)?.block_on(measure(options))
}

async fn measure(options: &TailOptions) -> Result<TailReport, Error> {
    let common = &options.common;
    let (writing, reading) = (common.connect().await?, common.connect().await?);
    let producer = common.logs(&writing, 1)[0].producer(ProducerOptions::new()).await?;
    let mut reader = common.logs(&reading, 1)[0].open_reader(LogStart::End).await?;

    let total = options.warm_up + options.messages;
    let (meter, wake) = (Meter::start(Some(total)), [Arc::new(Notify::new())]);
    let sending = send(options, &producer, meter.clock, &wake[0]);
    let receiving = receive(options, &mut reader, &meter);
    let (sent_ns, (received_ns, wrong)) = tokio::select! {
        times = async { tokio::try_join!(sending, receiving) } => times?,
        Err(error) = wake_round_robin(meter.clock, 0, options.rate, &wake) => {
            return Err(Error::Runtime(error));
        }
        () = tokio::time::sleep(Duration::from_secs(total / options.rate + STUCK_SECONDS)) => {
            let problem = format!("fewer than {total} messages arrived");
            return Err(Error::Stuck { what: "the reader", seconds: STUCK_SECONDS, problem });
        }
    };
    producer.close().await?;

    let warm_up = usize::try_from(options.warm_up).expect("the option's range fits in usize");
    let times = sent_ns.iter().zip(&received_ns).skip(warm_up);
    let mut latencies: Vec<u64> = times.map(|(sent, got)| got.saturating_sub(*sent)).collect();
    latencies.sort_unstable();
    let [p50_us, p99_us, max_us] = [50, 99, 100]
        .map(|percent| to_f64(latencies[(latencies.len() * percent).div_ceil(100) - 1]) / 1e3);
    Ok(TailReport { messages: options.messages, p50_us, p99_us, max_us, wrong })
}

/// Returns the time of each call of `send`.
async fn send(
    options: &TailOptions,
    producer: &Producer,
    clock: Clock,
    wake: &Notify,
) -> Result<Vec<u64>, Error> {
    let (mut template, mut times) = (Template::new(options.common.message_bytes), Vec::new());
    for number in 0..options.warm_up + options.messages {
        while clock.now_ns() < due_ns(0, number, options.rate) {
            wake.notified().await;
        }
        times.push(clock.now_ns());
        // The receipt is not needed, because `flush` reports the failure of any message.
        let _receipt = producer.send(template.message(number)).await?;
    }
    producer.flush().await?;
    Ok(times)
}

/// Returns the arrival time of each message, and the number of wrong messages.
async fn receive(
    options: &TailOptions,
    reader: &mut LogReader,
    meter: &Meter,
) -> Result<(Vec<u64>, u64), Error> {
    let template = Template::new(options.common.message_bytes);
    let (mut times, mut received, mut wrong) = (Vec::new(), 0, 0);
    while received < options.warm_up + options.messages {
        let messages = reader.next().await?;
        let now = meter.clock.now_ns();
        for message in messages {
            wrong += u64::from(template.number(&message.value) != Some(received));
            times.push(now);
            received += 1;
            meter.tick(received);
        }
    }
    Ok((times, wrong))
}
