//! The `log read` command: reads whole logs, and verifies the messages of `log produce`.

use std::fmt;

use clap::{Args, value_parser};
use client::Log;
use protocol::LogStart;
use serde::Serialize;

use super::common::{LogOptions, Meter, Throughput};
use super::message::Template;
use crate::error::Error;
use crate::load::run::runtime;

/// Options of `log read`.
#[derive(Debug, Clone, Args)]
pub struct ReadOptions {
    /// The cluster, the log and the message size.
    #[command(flatten)]
    pub common: LogOptions,

    /// Number of logs, which are read one after another
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u32).range(1..=1_000_000))]
    logs: u32,

    /// Messages that were written to each log
    #[arg(long, value_name = "N", default_value_t = 1_000_000, value_parser = value_parser!(u64).range(1..=1_000_000_000_000))]
    messages: u64,

    /// Accept logs that lack their oldest messages, or have more than --messages
    #[arg(long)]
    trimmed: bool,

    /// Accept any order, as after `produce --appends`; needs one bit of memory per message
    #[arg(long, conflicts_with = "trimmed")]
    unordered: bool,
}

/// The results of `log read`. Serialized as the JSON output.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct ReadReport {
    /// The speed of reading and verifying.
    #[serde(flatten)]
    pub throughput: Throughput,
    /// The contents of each log.
    pub logs: Vec<Contents>,
}

/// The messages that one log holds.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Contents {
    /// The number of the first message; 0 unless the log is trimmed.
    pub first: u64,
    /// Number of messages that were read.
    pub messages: u64,
    /// Number of messages that are corrupt, duplicated, out of order, after a gap or in excess.
    pub wrong: u64,
    /// Number of messages by which the log ends too early.
    pub missing: u64,
}

impl ReadReport {
    /// Whether every log holds exactly the expected messages.
    pub fn is_success(&self) -> bool {
        self.logs.iter().all(|log| log.wrong == 0 && log.missing == 0)
    }
}

impl fmt::Display for ReadReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.throughput)?;
        writeln!(f, "wrong       {}", self.logs.iter().map(|log| log.wrong).sum::<u64>())?;
        writeln!(f, "missing     {}", self.logs.iter().map(|log| log.missing).sum::<u64>())
    }
}

/// Reads each log from its beginning to its end.
pub fn run(options: &ReadOptions) -> Result<ReadReport, Error> {
    runtime(options.common.threads)?.block_on(async {
        let client = options.common.connect().await?;
        let total = (!options.trimmed).then(|| options.messages * u64::from(options.logs));
        let (meter, mut logs) = (Meter::start(total), Vec::new());
        for log in options.common.logs(&client, options.logs) {
            logs.push(read(options, &log, &meter).await?);
        }
        let throughput = meter.finish(logs.iter().map(|log| log.messages).sum());
        Ok(ReadReport { throughput, logs })
    })
}

async fn read(options: &ReadOptions, log: &Log, meter: &Meter) -> Result<Contents, Error> {
    let template = Template::new(options.common.message_bytes);
    let order = match (options.trimmed, options.unordered) {
        (true, _) => Order::Suffix,
        (_, true) => Order::Any,
        _ => Order::Exact,
    };
    let mut verifier = Verifier::new(order, options.messages);
    let mut reader = log.reader(LogStart::Beginning);
    loop {
        let messages = reader.try_next().await?;
        if messages.is_empty() {
            return Ok(verifier.finish());
        }
        for message in messages {
            verifier.record(template.number(&message.value));
            meter.tick(verifier.contents.messages);
        }
    }
}

/// The sequences of numbers that a log may hold.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    /// All expected numbers, ascending.
    Exact,
    /// Consecutive numbers that reach the last expected number.
    Suffix,
    /// Each expected number once.
    Any,
}

struct Verifier {
    order: Order,
    expected: u64,
    next: u64,
    /// For `Order::Any`, one bit per number.
    seen: Vec<u64>,
    contents: Contents,
}

impl Verifier {
    fn new(order: Order, expected: u64) -> Verifier {
        Verifier { order, expected, next: 0, seen: Vec::new(), contents: Contents::default() }
    }

    /// Records a message's number, or `None` for a corrupt message.
    fn record(&mut self, number: Option<u64>) {
        let is_right = number.is_some_and(|number| self.accepts(number));
        self.contents.wrong += u64::from(!is_right);
        self.contents.messages += 1;
    }

    fn accepts(&mut self, number: u64) -> bool {
        let next = std::mem::replace(&mut self.next, number.saturating_add(1));
        match self.order {
            Order::Exact | Order::Any if number >= self.expected => false,
            Order::Suffix if self.contents.messages == 0 => {
                self.contents.first = number;
                true
            }
            Order::Exact | Order::Suffix => number == next,
            Order::Any => {
                let word = usize::try_from(number / 64).expect("the bitmap fits in memory");
                self.seen.resize(self.seen.len().max(word + 1), 0);
                let before = self.seen[word];
                self.seen[word] |= 1 << (number % 64);
                self.seen[word] != before
            }
        }
    }

    fn finish(self) -> Contents {
        let end = self.contents.first.saturating_add(self.contents.messages);
        Contents { missing: self.expected.saturating_sub(end), ..self.contents }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_intact(order: Order, numbers: &[u64]) -> bool {
        let mut verifier = Verifier::new(order, 3);
        for number in numbers {
            verifier.record(Some(*number));
        }
        let contents = verifier.finish();
        contents.wrong == 0 && contents.missing == 0
    }

    #[test]
    fn each_order_accepts_only_its_sequences() {
        let cases: [(&[u64], [bool; 3]); 8] = [
            (&[0, 1, 2], [true, true, true]),
            (&[1, 2], [false, true, false]),
            (&[0, 1, 2, 3], [false, true, false]),
            (&[0, 2, 1], [false, false, true]),
            (&[0, 1, 1], [false, false, false]),
            (&[0, 2, 3], [false, false, false]),
            (&[0, 1], [false, false, false]),
            (&[], [false, false, false]),
        ];
        for (numbers, expected) in cases {
            let found = [Order::Exact, Order::Suffix, Order::Any].map(|it| is_intact(it, numbers));
            assert_eq!(found, expected, "{numbers:?}");
        }
    }

    #[test]
    fn corrupt_message_is_wrong() {
        let mut verifier = Verifier::new(Order::Any, 1);
        verifier.record(None);
        assert_eq!(verifier.finish().wrong, 1);
    }
}
