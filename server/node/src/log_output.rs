//! The way of the log to stderr: lines are queued, and a thread of its own writes them.
//!
//! Whoever reads stderr may stop doing so: a pipe whose reader hangs, a terminal after ctrl-S, a file on a dead mount. A
//! write would wait then, and with it whoever logs, the replica first of all. So nobody waits here: what the queue has no
//! room for is dropped and counted, and the count is told at that place once lines can be written again.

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

/// Lines that wait to be written, in bytes: some 8,000 of them.
const QUEUE_BYTES_MAX: usize = 1 << 20;

/// How long the end of the process waits for somebody who does not read.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(1);

/// Takes lines and never waits for whoever reads them.
#[derive(Clone, Debug)]
pub struct LogOutput(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// Of the lines that are written here and not by whoever logs.
    format: LogFormat,
    /// Whether the output is the systemd journal.
    is_journal: bool,
    queue: Mutex<Queue>,
    /// Something is there to be written.
    filled: Condvar,
    /// All of it has been.
    settled: Condvar,
}

#[derive(Debug, Default)]
struct Queue {
    lines: Vec<u8>,
    /// Lines that came after those and found no room.
    dropped: u64,
    /// The thread writes what it has taken.
    is_writing: bool,
}

impl Queue {
    fn is_empty(&self) -> bool {
        self.lines.is_empty() && self.dropped == 0
    }
}

/// The log filter of `HOLDFAST_LOG`.
pub fn filter() -> Result<EnvFilter, String> {
    let builder = EnvFilter::builder().with_default_directive(Level::INFO.into());
    let filter = builder.with_env_var("HOLDFAST_LOG").from_env();
    filter.map_err(|error| format!("HOLDFAST_LOG: {error}"))
}

impl LogOutput {
    /// Writes to stderr from now on.
    pub fn to_stderr(format: LogFormat) -> io::Result<LogOutput> {
        LogOutput::start(io::stderr().as_fd().try_clone_to_owned()?, format)
    }

    fn start(file: OwnedFd, format: LogFormat) -> io::Result<LogOutput> {
        let is_journal = journal::is_journal(&file);
        let output = LogOutput(Arc::new(Shared { format, is_journal, ..Shared::default() }));
        let shared = Arc::clone(&output.0);
        let main = move || shared.write_for_ever(&File::from(file));
        std::thread::Builder::new().name("holdfast-log".to_owned()).spawn(main)?;
        Ok(output)
    }

    /// Queues what must not be dropped: the last words of a process. Then waits until all is written, but not for long.
    pub fn end_with(&self, text: &str) {
        let object = || object("ERROR", text.trim_end());
        let is_object = self.0.format == LogFormat::Json && !text.is_empty();
        let text = if is_object { Cow::from(object()) } else { Cow::from(text) };
        let mut queue = self.0.queue.lock();
        queue.lines.extend_from_slice(&self.0.at_level(Level::ERROR, text.as_bytes()));
        self.0.filled.notify_one();
        let is_unsettled = |queue: &mut Queue| queue.is_writing || !queue.is_empty();
        self.0.settled.wait_while_for(&mut queue, is_unsettled, SETTLE_TIMEOUT);
    }

    /// A panic goes this way, too: one that waited for its message to be read would keep the process from ending.
    pub fn take_panics(&self) {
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
            output.end_with(&format!("thread {name} {panic}\n{backtrace}"));
        }));
    }
}

/// Writes events of one level.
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

/// Each write is one line, or several.
impl Write for LogOutput {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut queue = self.0.queue.lock();
        // After one that was dropped all are, until the thread has taken the count: so it is told in its place.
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
    /// Marks lines with their level, if the output is the journal.
    fn at_level<'a>(&self, level: Level, lines: &'a [u8]) -> Cow<'a, [u8]> {
        if self.is_journal { journal::with_priority(level, lines).into() } else { lines.into() }
    }

    fn write_for_ever(&self, file: &File) {
        let mut lost = 0;
        loop {
            let (lines, dropped) = self.take();
            for line in lines.split_inclusive(|byte| *byte == b'\n') {
                // A full disk may have space again later.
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

    /// Waits for lines.
    fn take(&self) -> (Vec<u8>, u64) {
        let mut queue = self.queue.lock();
        queue.is_writing = false;
        while queue.is_empty() {
            self.settled.notify_all();
            self.filled.wait(&mut queue);
        }
        queue.is_writing = true;
        (std::mem::take(&mut queue.lines), std::mem::take(&mut queue.dropped))
    }
}

/// Waits as long as it takes, also where others have made the file one that does not.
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

/// In the form of the lines around it.
fn notice(lost: u64, format: LogFormat) -> String {
    let text = format!("{lost} log lines were dropped: the log output was blocked or out of space");
    match format {
        LogFormat::Text => format!("{}  WARN holdfast: {text}\n", now()),
        LogFormat::Json => object("WARN", &text),
    }
}

/// The same for programs.
fn object(level: &str, text: &str) -> String {
    let object = json!({
        "timestamp": now(), "level": level, "message": text, "target": "holdfast"
    });
    format!("{object}\n")
}

fn now() -> String {
    let mut now = String::new();
    // Without a time a line is still worth reading.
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

    /// Whoever logged waited for the reader, and the whole node with it.
    #[test]
    fn lines_that_nobody_reads_are_dropped_and_counted_where_they_are_missing() {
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
        assert!(missing > 0 && count - missing > QUEUE_BYTES_MAX / 1000, "{missing} of {count}");
        output.write_all(b"later\n").unwrap();
        assert_eq!(lines.next().unwrap(), "later");
    }

    #[test]
    fn last_words_come_out_where_somebody_reads() {
        let (mut output, mut reader) = output();
        output.write_all(b"first\n").unwrap();
        output.end_with("last\n");
        let mut read = [0; 11];
        reader.read_exact(&mut read).unwrap();
        assert_eq!(&read, b"first\nlast\n");
    }

    /// What a program reads must stay an object a line, also where it is not written by whoever logs.
    #[test]
    fn last_words_and_notices_are_objects_where_lines_are() {
        let (mut reader, writer) = pipe().unwrap();
        let output = LogOutput::start(writer.into(), LogFormat::Json).unwrap();
        output.end_with("error: no \"disk\"\nhint: look\n");
        output.end_with("");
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
    fn end_of_the_process_does_not_wait_for_a_reader_that_hangs() {
        let (mut output, _reader) = output();
        for number in 0..200 {
            output.write_all(line(number).as_bytes()).unwrap();
        }
        output.end_with("last\n");
    }

    #[test]
    fn file_that_does_not_wait_gets_every_line() {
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
