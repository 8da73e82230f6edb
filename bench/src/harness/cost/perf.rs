//! Counts system calls and socket bytes with `perf` and kernel tracepoints, which also cover
//! `io_uring` sockets. Counts function calls with hardware breakpoints.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use crate::harness::threads::Tid;

const SYSTEM_CALL: &str = "raw_syscalls:sys_enter";
const SENT: &str = "sock:sock_send_length";
const RECEIVED: &str = "sock:sock_recv_length";

/// Event counts by thread ID. Threads without a count are absent.
pub(super) type Counts = BTreeMap<Tid, u64>;

#[derive(Debug, Default)]
pub(super) struct SocketBytes {
    pub(super) sent: Counts,
    pub(super) received: Counts,
}

/// A running `perf` process.
///
/// `perf` traces for as long as its child process, `cat`, runs. When `cat` first echoes its input,
/// tracing has begun. Closing that input ends tracing, so `perf` also exits if the load generator
/// is killed.
pub(super) struct Perf {
    child: Child,
    file: PathBuf,
}

impl Perf {
    /// Starts counting system calls. [`Perf::counts`] returns the result.
    pub(super) fn count_system_calls<'a>(
        dir: &Path,
        pids: impl Iterator<Item = &'a u32>,
    ) -> io::Result<Perf> {
        Perf::start(&["stat", "--per-thread", "-x", ";", "-e", SYSTEM_CALL], dir, pids)
    }

    /// Starts counting the calls of the functions at `addresses` in one process. [`Perf::counts`]
    /// returns their sum. A CPU has four breakpoints.
    pub(super) fn count_calls(dir: &Path, pid: u32, addresses: &[u64]) -> io::Result<Perf> {
        let events: Vec<String> = addresses.iter().map(|at| format!("mem:{at:#x}:x")).collect();
        Perf::start(
            &["stat", "--per-thread", "-x", ";", "-e", &events.join(",")],
            dir,
            [pid].iter(),
        )
    }

    /// Starts recording socket traffic. [`Perf::socket_bytes`] returns the result.
    pub(super) fn record_sockets<'a>(
        dir: &Path,
        pids: impl Iterator<Item = &'a u32>,
    ) -> io::Result<Perf> {
        let words =
            ["record", "--no-buildid", "--no-bpf-event", "-m", "8M", "-e", SENT, "-e", RECEIVED];
        Perf::start(&words, dir, pids)
    }

    pub(super) fn counts(self) -> io::Result<Counts> {
        parse_counts(&fs::read_to_string(self.stop()?)?)
    }

    pub(super) fn socket_bytes(self) -> io::Result<SocketBytes> {
        let words = ["script", "--show-lost-events", "-F", "tid,event,trace", "-i"];
        parse_events(&stdout_of(&Command::new("perf").args(words).arg(self.stop()?).output()?)?)
    }

    fn start<'a>(
        words: &[&str],
        dir: &Path,
        pids: impl Iterator<Item = &'a u32>,
    ) -> io::Result<Perf> {
        let (file, pids) = (dir.join("perf"), pids.map(u32::to_string).collect::<Vec<_>>());
        let mut command = Command::new("perf");
        command.args(words).arg("-o").arg(&file).args(["-p", &pids.join(","), "--", "cat"]);
        let child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let mut perf = Perf { child, file };
        match perf.echo() {
            Ok(()) => Ok(perf),
            Err(error) => perf.stop().and(Err(error)),
        }
    }

    fn echo(&mut self) -> io::Result<()> {
        self.child.stdin.as_mut().expect("the stream is piped").write_all(b"\n")?;
        self.child.stdout.as_mut().expect("the stream is piped").read_exact(&mut [0])
    }

    fn stop(self) -> io::Result<PathBuf> {
        stdout_of(&self.child.wait_with_output()?)?;
        Ok(self.file)
    }
}

/// Returns a command's stdout. If the command failed, returns an error with the first two lines of
/// its stderr.
pub(super) fn stdout_of(output: &Output) -> io::Result<String> {
    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stderr);
        let lines: Vec<&str> = message.lines().take(2).map(str::trim).collect();
        return Err(io::Error::other(format!("{}: {}", output.status, lines.join(" "))));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Parses `perf stat` lines of the form `NAME-TID;COUNT;…`, and sums each thread's events.
fn parse_counts(text: &str) -> io::Result<Counts> {
    let count = |line: &str| -> Option<(Tid, u64)> {
        let mut fields = line.split(';');
        Some((fields.next()?.rsplit('-').next()?.parse().ok()?, fields.next()?.parse().ok()?))
    };
    let mut counts = Counts::new();
    for (tid, count) in text.lines().filter_map(count) {
        *counts.entry(tid).or_default() += count;
    }
    if counts.is_empty() {
        return Err(io::Error::other("no events were counted"));
    }
    Ok(counts)
}

/// Parses `perf script` lines of the form `TID EVENT: … length = BYTES, …`.
fn parse_events(text: &str) -> io::Result<SocketBytes> {
    let event = |line: &str| -> Option<(Tid, u64)> {
        let length = line.split_once("length = ")?.1.split(',').next()?;
        Some((line.split_whitespace().next()?.parse().ok()?, length.parse().ok()?))
    };
    let mut bytes = SocketBytes::default();
    for line in text.lines() {
        let counts = if line.contains(SENT) { &mut bytes.sent } else { &mut bytes.received };
        if let Some((tid, length)) = event(line) {
            *counts.entry(tid).or_default() += length;
        }
    }
    if bytes.sent.is_empty() || text.contains("PERF_RECORD_LOST") {
        return Err(io::Error::other("events are missing"));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_summed_by_the_thread_id_after_the_last_dash() {
        let text = "# started\n\niou-wrk-7-12;38;;x\niou-wrk-7-12;2;;y\nidle-13;<not counted>;;x\n";
        assert_eq!(parse_counts(text).unwrap(), Counts::from([(12, 40)]));
        assert!(parse_counts("# started\n").is_err());
    }

    #[test]
    fn socket_bytes_are_summed_by_thread_unless_events_were_lost() {
        let line = |event, length| format!("  12 {event}: length = {length}, error = 0\n");
        let text = [line(SENT, 5), line(RECEIVED, 9), line(SENT, 6)].concat();
        let SocketBytes { sent, received } = parse_events(&text).unwrap();
        assert_eq!((sent[&12], received[&12]), (11, 9));
        assert!(parse_events(&format!("{text}12 PERF_RECORD_LOST lost 3\n")).is_err());
    }
}
