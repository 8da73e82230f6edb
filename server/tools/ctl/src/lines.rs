//! Streams the lines of stdin for `--lines`, and reports which of them are stored after a failure.
//!
//! A line is arbitrary bytes, so it need not be UTF-8. Line endings and byte order marks follow
//! [`support::text::normalize`].

use std::io::{self, BufRead, BufReader, Cursor, ErrorKind, Read};

use rustix::process::Signal;
use tokio::sync::mpsc;

pub(crate) use self::encoding::{Encoding, START_BYTES};
pub(crate) use self::splitter::{Limit, Line, Oversized, Splitter};
use crate::outcome::Failure;
use crate::signals::exit_of;

mod encoding;
mod splitter;

/// The size of the input buffer. It also bounds the total size of a batch's lines after the first.
const BUFFER_BYTES: usize = 64 << 10;

/// The lines of stdin, without their line endings. Another thread reads them.
pub(crate) struct Lines {
    batches: mpsc::Receiver<Result<Vec<Line>, Failure>>,
}

impl Lines {
    pub(crate) fn stdin(limit: Limit) -> Lines {
        let (sender, batches) = mpsc::channel(1);
        std::thread::spawn(move || {
            let deliver = |batch| sender.blocking_send(Ok(batch)).is_ok();
            if let Err(failure) = read_all(io::stdin().lock(), limit, deliver) {
                // The command may have ended already.
                sender.blocking_send(Err(failure)).ok();
            }
        });
        Lines { batches }
    }

    /// Waits for one line, and returns it with the complete lines that have arrived after it.
    /// Returns `None` at the end of the input.
    pub(crate) async fn next_lines(&mut self) -> Result<Option<Vec<Line>>, Failure> {
        self.batches.recv().await.transpose()
    }
}

/// Adds the state of the input to a failure. The first `stored` lines are stored, and the lines
/// after them up to line `sent` are in doubt.
pub(crate) fn explain(failure: Failure, stored: u64, sent: u64) -> Failure {
    let lines = |first: u64, last: u64| {
        if first == last {
            format!("line {first} is")
        } else {
            format!("lines {first} to {last} are")
        }
    };
    let mut parts = Vec::new();
    if stored > 0 {
        parts.push(format!("{} stored", lines(1, stored)));
    }
    if sent > stored {
        parts.push(format!("{} in doubt", lines(stored + 1, sent)));
    }
    let rest = if parts.is_empty() { "no line is stored" } else { "and no later line is stored" };
    parts.push(rest.to_owned());
    Failure { message: format!("{}; {}", failure.message, parts.join(", ")), ..failure }
}

/// The failure of a command that a signal has stopped before the end of its input.
pub(crate) fn interrupted(signal: Signal) -> Failure {
    Failure::new(exit_of(signal.as_raw()), format!("interrupted by signal {}", signal.as_raw()))
}

/// Passes batches of lines to `deliver`, until the input ends or `deliver` returns `false`.
fn read_all(
    mut input: impl BufRead,
    limit: Limit,
    mut deliver: impl FnMut(Vec<Line>) -> bool,
) -> Result<(), Failure> {
    let start = start_of(&mut input);
    let start = start.map_err(|error| Failure::failed(format!("cannot read stdin: {error}")))?;
    let mut splitter = Splitter::new(Encoding::of(&start, "stdin")?, limit);
    let mut input = BufReader::with_capacity(BUFFER_BYTES, Cursor::new(start).chain(input));
    let (mut batch, mut number) = (Vec::new(), 1_u64);
    loop {
        // The batch is empty whenever this read can block or fail.
        let bytes = match input.fill_buf() {
            Ok([]) => break,
            Ok(bytes) => bytes,
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(error) => {
                return Err(Failure::failed(format!(
                    "cannot read line {number} of stdin: {error}"
                )));
            }
        };
        let count = splitter.push(bytes);
        input.consume(count);
        let mut taken = Ok(());
        if splitter.is_ready() {
            taken = splitter.take(|| format!("line {number}")).map(|line| batch.push(line));
            number += 1;
        }
        let is_due = !batch.is_empty() && (input.buffer().is_empty() || taken.is_err());
        if is_due && !deliver(std::mem::take(&mut batch)) {
            return Ok(());
        }
        taken?;
    }
    let last = splitter.take(|| format!("line {number}"))?;
    if number == 1 && last.oversized.is_none() {
        // A lone carriage return ends a line only in an input without line feeds.
        let mut parts = last.value.split(|byte| *byte == b'\r').peekable();
        while let Some(part) = parts.next() {
            let (value, has_ending) = (last.value.slice_ref(part), parts.peek().is_some());
            batch.push(Line { value, oversized: None, has_ending });
        }
    } else {
        batch.push(last);
    }
    batch.pop_if(|last| last.value.is_empty());
    if !batch.is_empty() {
        deliver(batch);
    }
    Ok(())
}

/// Reads enough of the input to recognize its encoding, without waiting for more than a line.
fn start_of(input: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut start = input.fill_buf()?.to_vec();
    input.consume(start.len());
    if (1..START_BYTES).contains(&start.len()) && !start.contains(&b'\n') {
        input.take((START_BYTES - start.len()) as u64).read_until(b'\n', &mut start)?;
    }
    Ok(start)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use protocol::VALUE_BYTES_MAX;

    use super::*;

    const ANY_VALUE: Limit = Limit { bytes_max: VALUE_BYTES_MAX, oversized: None, hint: None };

    /// Reads `input` one byte at a time, and returns its lines and the failure's message.
    fn read(input: &[u8]) -> (Vec<Bytes>, Option<String>) {
        read_within(input, Limit { bytes_max: 100, ..ANY_VALUE })
    }

    fn read_within(input: &[u8], limit: Limit) -> (Vec<Bytes>, Option<String>) {
        let (input, mut lines) = (BufReader::with_capacity(1, Cursor::new(input.to_vec())), vec![]);
        let result = read_all(input, limit, |batch| {
            lines.extend(batch.into_iter().map(|line| line.value));
            true
        });
        (lines, result.err().map(|failure| failure.message))
    }

    fn utf16(text: &str) -> Vec<u8> {
        text.encode_utf16().flat_map(u16::to_le_bytes).collect()
    }

    fn swapped(bytes: &[u8]) -> Vec<u8> {
        bytes.chunks(2).flat_map(|unit| [unit[1], unit[0]]).collect()
    }

    #[test]
    fn line_endings_and_encodings_give_the_same_lines() {
        let windows = "\u{feff}a\r\n\r\nü 😀\r\n";
        let texts = ["a\n\nü 😀\n", "a\n\nü 😀", "a\r\rü 😀\r", "a\n\n\u{feff}ü 😀\n", windows];
        let texts = texts.map(|text| text.as_bytes().to_vec());
        for input in texts.into_iter().chain([utf16(windows), swapped(&utf16(windows))]) {
            assert_eq!(read(&input), (["a", "", "ü 😀"].map(Bytes::from).to_vec(), None));
        }
        for empty in ["", "\u{feff}"] {
            assert_eq!(read(empty.as_bytes()), (vec![], None));
        }
    }

    #[test]
    fn other_bytes_are_data() {
        assert_eq!(read(b"a\rb\n\xff\0\nc\rd").0, [&b"a\rb"[..], b"\xff\0", b"c\rd"]);
    }

    #[test]
    fn unsupported_encodings_are_refused_by_name() {
        for (input, name) in [
            (utf16("a\n"), "UTF-16"),
            (utf16("ab\n"), "UTF-16"),
            (swapped(&utf16("ab\n")), "UTF-16"),
            (b"\xff\xfe\0\0a\0\0\0".to_vec(), "UTF-32"),
            (b"\0\0\0a\0\0\0\n".to_vec(), "UTF-32"),
        ] {
            let (lines, message) = read(&input);
            assert!(lines.is_empty() && message.unwrap().contains(name), "{input:?}");
        }
    }

    /// Regression: only text that starts with Latin letters was recognized.
    #[test]
    fn utf16_in_any_script_is_refused() {
        let refusal = |input: Vec<u8>| read_all(Cursor::new(input), ANY_VALUE, |_| true).err();
        for text in ["Привет\nмир\n", "\nblank", "上海\r\n😀"] {
            for input in [utf16(text), swapped(&utf16(text))] {
                assert!(refusal(input).unwrap().message.contains("UTF-16"), "{text}");
            }
            assert!(refusal(text.into()).is_none());
        }
        assert!(refusal(b"ab\n\0\x01\0".to_vec()).is_none());
    }

    #[test]
    fn invalid_line_is_named_after_the_earlier_lines_were_delivered() {
        let after_utf16 = |rest: &[u8]| [&utf16("\u{feff}a\n")[..], rest].concat();
        let long = [&b"a\n"[..], &[b'x'; 101]].concat();
        for input in [after_utf16(b"b"), after_utf16(b"\0\xdc\n\0"), long] {
            let (lines, message) = read(&input);
            assert_eq!(lines, ["a"]);
            assert!(message.unwrap().contains("line 2"));
        }
    }

    #[test]
    fn truncation_keeps_whole_characters_in_every_encoding() {
        let limit = Limit { bytes_max: 6, oversized: Some(Oversized::Truncate), hint: None };
        let text = format!("\u{feff}123456\r\n1234567\n{}\na{0}\nb\n", "😀".repeat(20));
        for input in [text.clone().into_bytes(), utf16(&text)] {
            let lines = ["123456", "123456", "😀", "a😀", "b"].map(Bytes::from).to_vec();
            assert_eq!(read_within(&input, limit), (lines, None));
        }
    }

    #[test]
    fn failure_names_the_stored_lines_and_those_in_doubt() {
        for (stored, sent, state) in [
            (0, 0, "no line is stored"),
            (0, 1, "line 1 is in doubt, and no later line is stored"),
            (3, 3, "lines 1 to 3 are stored, and no later line is stored"),
            (1, 4, "line 1 is stored, lines 2 to 4 are in doubt, and no later line is stored"),
        ] {
            assert_eq!(explain(Failure::failed("x"), stored, sent).message, format!("x; {state}"));
        }
    }
}
