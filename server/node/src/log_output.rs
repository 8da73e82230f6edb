//! Non-blocking log output: lines are queued, and a dedicated thread writes them to stderr.
//!
//! A write to stderr can block: on a pipe whose reader hangs, a terminal after ctrl-S, or a file on
//! a dead mount. That would stall any thread that logs, including the replica. So lines that do not
//! fit in the queue are dropped and counted. When output resumes, a notice with the count replaces
//! the missing lines.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::borrow::Cow;
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use rustix::event::{PollFd, PollFlags, poll};
use serde_json::json;
use tracing::{Level, Metadata};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};

use crate::config::LogFormat;

mod journal;

/// Maximum size of the queue, about 8,000 lines.
const QUEUE_BYTES_MAX: usize = 1 << 20;

/// How long an exiting process waits for the queue to drain.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The log filter of `HOLDFAST_LOG`. The default level is `info`.
pub fn filter() -> Result<EnvFilter, String> {
    parse_filter(&std::env::var("HOLDFAST_LOG").unwrap_or_default())
}

/// Targets that the directives do not name log at `warn`, unless a directive sets a default level.
fn parse_filter(directives: &str) -> Result<EnvFilter, String> {
    let default = if directives.is_empty() { "info" } else { "warn" };
    let filter = EnvFilter::builder().parse(format!("{default},{directives}"));
    filter.map_err(|error| format!("HOLDFAST_LOG: {error}"))
}

/// A log writer that never blocks.
#[derive(Clone, Debug)]
pub struct LogOutput(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// The log format for messages that bypass `tracing`, such as the notice about dropped lines.
    format: LogFormat,
    /// Whether the output is the systemd journal.
    is_journal: bool,
    queue: Mutex<Queue>,
    /// Signalled when the queue holds lines to write, or when lines were dropped.
    filled: Condvar,
    /// Signalled when the writer thread has drained the queue.
    drained: Condvar,
}

#[derive(Debug, Default)]
struct Queue {
    lines: Vec<u8>,
    /// Number of lines that were dropped after `lines` filled up.
    dropped: u64,
    /// Whether the writer thread is still writing a batch that it took from the queue.
    is_writing: bool,
}

impl Queue {
    fn is_empty(&self) -> bool {
        self.lines.is_empty() && self.dropped == 0
    }
}

impl LogOutput {
    /// Starts the thread that writes to stderr.
    pub fn to_stderr(format: LogFormat) -> io::Result<LogOutput> {
        LogOutput::start(io::stderr().as_fd().try_clone_to_owned()?, format)
    }

    fn start(file: OwnedFd, format: LogFormat) -> io::Result<LogOutput> {
        let is_journal = journal::is_journal(&file);
        let output = LogOutput(Arc::new(Shared { format, is_journal, ..Shared::default() }));
        let shared = Arc::clone(&output.0);
        let main = move || shared.run_writer(&File::from(file));
        std::thread::Builder::new().name("holdfast-log".to_owned()).spawn(main)?;
        Ok(output)
    }

    /// Queues the final message of the process, ignoring the size limit. Then waits up to
    /// `DRAIN_TIMEOUT` for the queue to drain.
    pub fn finish_with(&self, text: &str) {
        let object = || object("ERROR", text.trim_end());
        let is_object = self.0.format == LogFormat::Json && !text.is_empty();
        let text = if is_object { Cow::from(object()) } else { Cow::from(text) };
        let mut queue = self.0.queue.lock();
        queue.lines.extend_from_slice(&self.0.at_level(Level::ERROR, text.as_bytes()));
        self.0.filled.notify_one();
        let is_pending = |queue: &mut Queue| queue.is_writing || !queue.is_empty();
        self.0.drained.wait_while_for(&mut queue, is_pending, DRAIN_TIMEOUT);
    }

    /// Routes panic messages through the queue. A panic that blocked on stderr would keep the
    /// process from exiting.
    pub fn capture_panics(&self) {
        let output = self.clone();
        std::panic::set_hook(Box::new(move |panic| {
            let thread = std::thread::current();
            let backtrace = Backtrace::capture();
            let backtrace = if backtrace.status() == BacktraceStatus::Captured {
                format!("{backtrace}")
            } else {
                "set RUST_BACKTRACE=1 to print a backtrace\n".to_owned()
            };
            let name = thread.name().unwrap_or("(unnamed)");
            output.finish_with(&format!("thread {name} {panic}\n{backtrace}"));
        }));
    }
}

/// Queues `tracing` events of one log level for output.
pub struct EventWriter(LogOutput, Level);

impl MakeWriter<'_> for LogOutput {
    type Writer = EventWriter;

    fn make_writer(&self) -> EventWriter {
        EventWriter(self.clone(), Level::INFO)
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> EventWriter {
        EventWriter(self.clone(), *event.level())
    }
}

impl Write for EventWriter {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let EventWriter(output, level) = self;
        let lines = output.0.at_level(*level, event);
        output.write_all(&lines).map(|()| event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Each write must contain one or more complete lines.
impl Write for LogOutput {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut queue = self.0.queue.lock();
        // Once a line has been dropped, keep dropping lines until the writer thread empties the
        // queue. The notice about the dropped lines then appears exactly at the gap.
        if queue.dropped > 0 || queue.lines.len() + line.len() > QUEUE_BYTES_MAX {
            queue.dropped += 1;
        } else {
            queue.lines.extend_from_slice(line);
        }
        self.0.filled.notify_one();
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Shared {
    /// Prefixes lines with their priority if the output is the systemd journal.
    fn at_level<'a>(&self, level: Level, lines: &'a [u8]) -> Cow<'a, [u8]> {
        if self.is_journal { journal::with_priority(level, lines).into() } else { lines.into() }
    }

    fn run_writer(&self, file: &File) {
        let mut lost = 0;
        loop {
            let (lines, dropped) = self.take();
            for line in lines.split_inclusive(|byte| *byte == b'\n') {
                // Keep going after an error, because a full disk may have space again later.
                lost += u64::from(write_line(file, line).is_err());
            }
            lost += dropped;
            if lost > 0 {
                let notice = notice(lost, self.format);
                if write_line(file, &self.at_level(Level::WARN, notice.as_bytes())).is_ok() {
                    lost = 0;
                }
            }
        }
    }

    /// Waits for output, then takes the queued lines and the number of dropped lines.
    fn take(&self) -> (Vec<u8>, u64) {
        let mut queue = self.queue.lock();
        queue.is_writing = false;
        while queue.is_empty() {
            self.drained.notify_all();
            self.filled.wait(&mut queue);
        }
        queue.is_writing = true;
        (std::mem::take(&mut queue.lines), std::mem::take(&mut queue.dropped))
    }
}

/// Writes a whole line, blocking even if another process has made the file non-blocking.
fn write_line(mut file: &File, mut line: &[u8]) -> io::Result<()> {
    while !line.is_empty() {
        match file.write(line) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(written) => line = &line[written..],
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                poll(&mut [PollFd::new(file, PollFlags::OUT)], None)?;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// The notice about dropped lines, in the configured log format.
fn notice(lost: u64, format: LogFormat) -> String {
    let text = format!("{lost} log lines were dropped: the log output was blocked or out of space");
    match format {
        LogFormat::Text => format!("{}  WARN holdfast: {text}\n", now()),
        LogFormat::Json => object("WARN", &text),
    }
}

/// Formats a message as one JSON log line.
fn object(level: &str, text: &str) -> String {
    let object = json!({
        "timestamp": now(), "level": level, "message": text, "target": "holdfast"
    });
    format!("{object}\n")
}

fn now() -> String {
    let mut now = String::new();
    // On failure, the line is written without a timestamp.
    SystemTime.format_time(&mut Writer::new(&mut now)).ok();
    now
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, PipeReader, Read, pipe};

    use super::*;

    fn output() -> (LogOutput, PipeReader) {
        let (reader, writer) = pipe().unwrap();
        (LogOutput::start(writer.into(), LogFormat::Text).unwrap(), reader)
    }

    /// A line of 1,000 bytes.
    fn line(number: usize) -> String {
        format!("{number:0>999}\n")
    }

    /// Regression test: logging blocked when stderr was not read, which stalled the whole node.
    /// Regression test: `server=info` dropped the warnings of all other crates.
    #[test]
    fn filter_for_some_targets_keeps_the_warnings_of_the_others() {
        for (directives, expected) in
            [("", "info"), ("server=info", "server=info,warn"), ("error", "error")]
        {
            assert_eq!(parse_filter(directives).unwrap().to_string(), expected);
        }
    }

    #[test]
    fn dropped_lines_are_counted_at_the_gap() {
        let (mut output, reader) = output();
        let count = 3 * QUEUE_BYTES_MAX / 1000;
        for number in 0..count {
            output.write_all(line(number).as_bytes()).unwrap();
        }
        let mut lines = BufReader::new(reader).lines().map(Result::unwrap);
        let (mut next, mut missing) = (0, 0);
        while next < count {
            let line = lines.next().unwrap();
            if let Some((_, notice)) = line.split_once("WARN holdfast: ") {
                let lost: usize = notice.split(' ').next().unwrap().parse().unwrap();
                (next, missing) = (next + lost, missing + lost);
            } else {
                assert_eq!(line.parse(), Ok(next));
                next += 1;
            }
        }
        // If the writer thread has not run yet, only one full queue survives.
        assert!(missing > 0 && count - missing >= QUEUE_BYTES_MAX / 1000, "{missing} of {count}");
        output.write_all(b"later\n").unwrap();
        assert_eq!(lines.next().unwrap(), "later");
    }

    #[test]
    fn final_message_follows_the_queued_lines() {
        let (mut output, mut reader) = output();
        output.write_all(b"first\n").unwrap();
        output.finish_with("last\n");
        let mut read = [0; 11];
        reader.read_exact(&mut read).unwrap();
        assert_eq!(&read, b"first\nlast\n");
    }

    /// JSON output must stay one object per line, including the messages that bypass `tracing`.
    #[test]
    fn final_message_and_notices_use_the_json_format() {
        let (mut reader, writer) = pipe().unwrap();
        let output = LogOutput::start(writer.into(), LogFormat::Json).unwrap();
        output.finish_with("error: no \"disk\"\nhint: look\n");
        output.finish_with("");
        drop(output);
        let said = [
            notice(7, LogFormat::Json),
            BufReader::new(&mut reader).lines().next().unwrap().unwrap(),
        ];
        let [notice, last] =
            said.map(|line| serde_json::from_str::<serde_json::Value>(&line).unwrap());
        assert_eq!((&notice["level"], &last["level"]), (&"WARN".into(), &"ERROR".into()));
        assert!(notice["message"].as_str().unwrap().starts_with("7 log lines"), "{notice}");
        assert_eq!(last["message"], "error: no \"disk\"\nhint: look");
    }

    #[test]
    fn exit_does_not_wait_for_a_blocked_reader() {
        let (mut output, _reader) = output();
        for number in 0..200 {
            output.write_all(line(number).as_bytes()).unwrap();
        }
        output.finish_with("last\n");
    }

    #[test]
    fn non_blocking_file_receives_every_line() {
        let (reader, writer) = pipe().unwrap();
        rustix::io::ioctl_fionbio(&writer, true).unwrap();
        let mut output = LogOutput::start(writer.into(), LogFormat::Text).unwrap();
        for number in 0..200 {
            output.write_all(line(number).as_bytes()).unwrap();
        }
        let lines = BufReader::new(reader).lines().take(200).map(Result::unwrap);
        assert!(lines.enumerate().all(|(number, line)| line.parse() == Ok(number)));
    }
}
