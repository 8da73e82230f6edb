//! Streams the lines of stdin for `--lines`, and reports which of them are stored after a failure.
//!
//! A line is arbitrary bytes, so it need not be UTF-8. Line endings and byte order marks follow
//! [`support::text::normalize`].

use std::io::{self, BufRead, BufReader, Cursor, Read};

use bytes::Bytes;
use protocol::VALUE_BYTES_MAX;
use rustix::process::Signal;
use tokio::sync::mpsc;

use self::utf16::Utf16;
use crate::outcome::Failure;
use crate::signals::exit_of;

mod utf16;

/// The size of the input buffer. It also bounds the total size of a batch's lines after the first.
const BUFFER_BYTES: usize = 64 << 10;

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// The lines of stdin, without their line endings. Another thread reads them.
pub(crate) struct Lines {
    batches: mpsc::Receiver<Result<Vec<Bytes>, Failure>>,
}

impl Lines {
    pub(crate) fn stdin() -> Lines {
        let (sender, batches) = mpsc::channel(1);
        std::thread::spawn(move || {
            let read =
                read_all(io::stdin().lock(), |batch| sender.blocking_send(Ok(batch)).is_ok());
            if let Err(failure) = read {
                // The command may have ended already.
                sender.blocking_send(Err(failure)).ok();
            }
        });
        Lines { batches }
    }

    /// Waits for one line, and returns it with the complete lines that have arrived after it.
    /// Returns `None` at the end of the input.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Bytes>>, Failure> {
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
    input: impl BufRead + 'static,
    mut deliver: impl FnMut(Vec<Bytes>) -> bool,
) -> Result<(), Failure> {
    let mut input = BufReader::with_capacity(BUFFER_BYTES, decoded(input)?);
    let (mut batch, mut number) = (Vec::new(), 0_u64);
    loop {
        // The batch is empty whenever this read can block or fail.
        let (mut line, limit) = (Vec::new(), VALUE_BYTES_MAX + BYTE_ORDER_MARK.len() + 3);
        number += 1;
        let read = input.by_ref().take(limit as u64).read_until(b'\n', &mut line);
        let read = read.map_err(|error| {
            Failure::failed(format!("cannot read line {number} of stdin: {error}"))
        })?;
        let has_ending = line.pop_if(|last| *last == b'\n').is_some();
        line.pop_if(|last| has_ending && *last == b'\r');
        let mut line = Bytes::from(line);
        if line.starts_with(BYTE_ORDER_MARK) {
            line = line.slice(BYTE_ORDER_MARK.len()..);
        }
        if read == limit || line.len() > VALUE_BYTES_MAX {
            let message = format!("line {number} exceeds the limit of {VALUE_BYTES_MAX} bytes");
            let failure = Failure::failed(message);
            return Err(if line.contains(&b'\r') {
                failure.hint("if carriage returns end the lines, convert them: tr '\\r' '\\n'")
            } else {
                failure
            });
        }
        if !has_ending {
            // A lone carriage return ends a line only in an input without line feeds.
            let is_ending = |byte: &u8| number == 1 && *byte == b'\r';
            batch.extend(line.split(is_ending).map(|part| line.slice_ref(part)));
            batch.pop_if(|last| last.is_empty());
            if !batch.is_empty() {
                deliver(batch);
            }
            return Ok(());
        }
        batch.push(line);
        if !input.buffer().contains(&b'\n') && !deliver(std::mem::take(&mut batch)) {
            return Ok(());
        }
    }
}

/// Recognizes the encoding by the first bytes, without waiting for more than the first line.
///
/// UTF-16 without a byte order mark is refused instead of converted, because it may be binary data.
fn decoded(mut input: impl BufRead + 'static) -> Result<Box<dyn Read>, Failure> {
    let mut start = Vec::new();
    let unreadable = |error| Failure::failed(format!("cannot read stdin: {error}"));
    let is_utf16 = has_utf16_lines(input.fill_buf().map_err(unreadable)?);
    input.by_ref().take(4).read_until(b'\n', &mut start).map_err(unreadable)?;
    let refuse = |encoding: &str| {
        let failure = Failure::usage(format!("stdin looks like {encoding}"));
        Err(failure.hint("convert the input to UTF-8, for example with `iconv`"))
    };
    let unit: Option<fn([u8; 2]) -> u16> = match start[..] {
        [0xFF, 0xFE, 0, 0] | [0, 0, 0xFE, 0xFF] | [1..=255, 0, 0, 0] | [0, 0, 0, 1..=255] => {
            return refuse("UTF-32");
        }
        [0xFF, 0xFE, ..] => Some(u16::from_le_bytes),
        [0xFE, 0xFF, ..] => Some(u16::from_be_bytes),
        [1..=255, 0, 1..=255, 0] | [1..=255, 0, b'\n'] | [0, 1..=255, 0, 1..=255] => {
            return refuse("UTF-16 without a byte order mark");
        }
        _ if is_utf16 => return refuse("UTF-16 without a byte order mark"),
        _ => None,
    };
    let input = Cursor::new(start).chain(input);
    Ok(match unit {
        Some(unit) => Box::new(Utf16::new(input, unit)),
        None => Box::new(input),
    })
}

/// Returns whether the start of an input is UTF-16 text with a line feed. Text in UTF-8 never is,
/// because that line feed has a zero byte.
fn has_utf16_lines(start: &[u8]) -> bool {
    [u16::from_le_bytes, u16::from_be_bytes].into_iter().any(|unit| {
        let units = start.as_chunks().0.iter().map(|bytes| unit(*bytes));
        // The start may end within a surrogate pair.
        let mut text = char::decode_utf16(units.clone().chain([0xDC00])).collect::<Vec<_>>();
        text.pop();
        units.clone().any(|it| it == u16::from(b'\n'))
            && text
                .iter()
                .all(|it| it.as_ref().is_ok_and(|it| it.is_whitespace() || !it.is_control()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads `input` one byte at a time, and returns its lines and the failure's message.
    fn read(input: &[u8]) -> (Vec<Bytes>, Option<String>) {
        let (input, mut lines) = (BufReader::with_capacity(1, Cursor::new(input.to_vec())), vec![]);
        let result = read_all(input, |batch| {
            lines.extend(batch);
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
        let refusal = |input: Vec<u8>| read_all(Cursor::new(input), |_| true).err();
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
        let long = [&b"a\n"[..], &vec![b'x'; VALUE_BYTES_MAX + 1]].concat();
        for input in [after_utf16(b"b"), after_utf16(b"\0\xdc\n\0"), long] {
            let (lines, message) = read(&input);
            assert_eq!(lines, ["a"]);
            assert!(message.unwrap().contains("line 2"));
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
