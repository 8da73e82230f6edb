//! Writes command results to stdout as plain text, JSON or a table, and notices to stderr.

use std::borrow::Cow;
use std::ffi::OsStr;
use std::future::pending;
use std::io::{ErrorKind, IsTerminal, Write};

use clap::ValueEnum;
use clap::builder::{EnumValueParser, PossibleValue, StringValueParser, TypedValueParser};
use rustix::io::dup;
use serde_json::{Map, Value};
use tokio::io::Interest;
use tokio::net::unix::pipe::Sender;

use crate::escape::escaped;
use crate::outcome::Failure;
use crate::table::Table;

/// The output format of a single result.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum)]
pub enum Format {
    /// Plain text
    #[default]
    #[value(alias = "simple")]
    Plain,
    /// JSON; data that is not UTF-8 is hex-encoded in a field whose name ends in `_hex`
    Json,
}

/// The output format of a list.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum)]
pub enum ListFormat {
    /// Plain text
    #[default]
    #[value(alias = "simple")]
    Plain,
    /// JSON; data that is not UTF-8 is hex-encoded in a field whose name ends in `_hex`
    Json,
    /// Aligned columns with headings; long keys and values are truncated
    Table,
}

/// The `--output` flag of commands that print a single result.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct OutputArgs {
    /// Output format
    #[arg(short = 'o', long = "output", value_name = "FORMAT")]
    #[arg(value_parser = FormatParser, default_value = "plain")]
    #[arg(short_alias = 'w', alias = "write-out")]
    pub format: Format,
}

/// The `--output` flag of commands that print a list.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct ListOutputArgs {
    /// Output format
    #[arg(short = 'o', long = "output", value_enum, default_value_t, value_name = "FORMAT")]
    #[arg(short_alias = 'w', alias = "write-out")]
    pub format: ListFormat,
}

/// The clap parser for [`Format`]. It rejects `table` with a specific error message, because only
/// commands that print lists support tables.
#[derive(Clone, Debug)]
struct FormatParser;

impl TypedValueParser for FormatParser {
    type Value = Format;

    fn parse_ref(
        &self,
        command: &clap::Command,
        argument: Option<&clap::Arg>,
        word: &OsStr,
    ) -> Result<Format, clap::Error> {
        const NO_TABLE: &str = "this command supports plain and json; table output is available \
            for `range`, `get`, `history`, `locks list`, `log list`, `quota list`, `status` and \
            `member list`";
        let reject_table = |word| if word == "table" { Err(NO_TABLE) } else { Ok(()) };
        StringValueParser::new().try_map(reject_table).parse_ref(command, argument, word)?;
        EnumValueParser::new().parse_ref(command, argument, word)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue>>> {
        Some(Box::new(Format::value_variants().iter().filter_map(ValueEnum::to_possible_value)))
    }
}

/// The writer for command results. A closed pipe is not an error: it only ends the output.
#[derive(Debug)]
pub struct Output<W = std::io::StdoutLock<'static>> {
    to: W,
    /// Whether the reading end of the output pipe is still open.
    open: bool,
}

impl Output {
    /// Creates an output that holds the lock on stdout.
    pub fn stdout() -> Output {
        Output::new(std::io::stdout().lock())
    }
}

impl<W: Write> Output<W> {
    fn new(to: W) -> Output<W> {
        Output { to, open: true }
    }

    /// Writes and flushes `bytes`. Returns `false` once the reader has closed the pipe.
    pub fn write(&mut self, bytes: &[u8]) -> Result<bool, Failure> {
        if !self.open {
            return Ok(false);
        }
        match self.to.write_all(bytes).and_then(|()| self.to.flush()) {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::BrokenPipe => self.open = false,
            Err(error) => return Err(Failure::failed(format!("cannot write to stdout: {error}"))),
        }
        Ok(self.open)
    }

    /// Writes `text` and a newline. Returns `false` once the reader has closed the pipe.
    pub fn line(&mut self, text: &str) -> Result<bool, Failure> {
        self.write(format!("{text}\n").as_bytes())
    }

    /// Writes a JSON value on one line. Returns `false` once the reader has closed the pipe.
    pub fn json(&mut self, value: &Value) -> Result<bool, Failure> {
        self.line(&json_text(value))
    }
}

/// How plain output writes keys and values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Escaping {
    /// Write the data byte for byte, as files and pipes need, unless it would split a line.
    Pipe,
    /// Escape control characters, because a terminal would interpret them.
    Terminal,
}

impl Escaping {
    /// Chooses escaping if stdout is a terminal.
    pub fn for_stdout() -> Escaping {
        if std::io::stdout().is_terminal() { Escaping::Terminal } else { Escaping::Pipe }
    }

    /// Formats a key or value in output that has one item per line. On a terminal, control
    /// characters (including newlines and tabs) and invalid UTF-8 are escaped. Elsewhere, only a
    /// field with a line break is escaped. A carriage return counts as one, because it ends a line
    /// in Python, Java and Node.js.
    pub fn field(self, bytes: &[u8]) -> Cow<'_, [u8]> {
        if self == Escaping::Pipe && !bytes.contains(&b'\n') && !bytes.contains(&b'\r') {
            return bytes.into();
        }
        escaped(bytes).into_bytes().into()
    }

    /// Formats a value that is printed on its own, as by `holdfast get`. Newlines, tabs and
    /// backslashes are never escaped.
    pub fn text(self, bytes: &[u8]) -> Cow<'_, [u8]> {
        if self == Escaping::Pipe {
            return bytes.into();
        }
        let mut text = String::new();
        for chunk in bytes.utf8_chunks() {
            for letter in chunk.valid().replace("\r\n", "\n").chars() {
                if letter.is_control() && !matches!(letter, '\n' | '\t') {
                    text.extend(letter.escape_debug());
                } else {
                    text.push(letter);
                }
            }
            text.extend(chunk.invalid().escape_ascii().map(char::from));
        }
        text.into_bytes().into()
    }
}

/// Serializes a JSON value. If stdout is a terminal, also escapes the control characters that JSON
/// allows in strings. One of them, U+009B, would start a terminal control sequence.
pub fn json_text(value: &Value) -> String {
    let text = value.to_string();
    if !text.contains(char::is_control) || Escaping::for_stdout() == Escaping::Pipe {
        return text;
    }
    escape_json_for_terminal(&text)
}

/// Escapes the control characters that remain in serialized JSON.
pub(crate) fn escape_json_for_terminal(text: &str) -> String {
    let escape = |letter: char| {
        if letter.is_control() { format!("\\u{:04x}", u32::from(letter)) } else { letter.into() }
    };
    text.chars().map(escape).collect()
}

/// Prints a non-fatal message to stderr.
pub fn notice(text: &str) {
    // A failed write to stderr cannot be reported anywhere.
    writeln!(std::io::stderr().lock(), "{text}").ok();
}

/// Completes when the process that reads this process's stdout closes the pipe. Never completes if
/// that cannot be detected, as when stdout is a file.
pub async fn reader_gone() {
    // Duplicate stdout in order to poll it. The duplicate is never made non-blocking, so writes to
    // stdout still block.
    let pipe = dup(rustix::stdio::stdout()).map_err(Into::into);
    if let Ok(pipe) = pipe.and_then(Sender::from_owned_fd_unchecked)
        && pipe.ready(Interest::ERROR).await.is_ok()
    {
        return;
    }
    pending::<()>().await;
}

/// Streams a list page by page: as one line per item, as a table, or as a single JSON object for
/// the whole list.
#[derive(Debug)]
pub struct Listing {
    output: Output,
    format: ListFormat,
    table: Table,
    /// The text that precedes the next item in JSON output.
    separator: String,
}

impl Listing {
    /// Creates a listing on stdout. `name` is the JSON field that holds the items, and `headings`
    /// are the table's column headings.
    pub fn stdout(format: ListFormat, name: &str, headings: &[&str]) -> Listing {
        let (output, table) = (Output::stdout(), Table::new(headings));
        Listing { output, format, table, separator: format!("{{\"{name}\":[") }
    }

    /// Writes one page of items. The output format selects the formatter: `line` for plain text,
    /// `object` for JSON, or `row` for a table. Returns `false` once the reader has closed the
    /// pipe.
    pub fn write<T>(
        &mut self,
        items: &[T],
        line: impl Fn(&mut Vec<u8>, &T),
        object: impl Fn(&T) -> Map<String, Value>,
        row: impl Fn(&T) -> Vec<String>,
    ) -> Result<bool, Failure> {
        let mut bytes = Vec::new();
        match self.format {
            ListFormat::Plain => {
                for item in items {
                    line(&mut bytes, item);
                    bytes.push(b'\n');
                }
            }
            ListFormat::Json => {
                for item in items {
                    bytes.extend_from_slice(self.separator.as_bytes());
                    bytes.extend_from_slice(json_text(&object(item).into()).as_bytes());
                    ",".clone_into(&mut self.separator);
                }
            }
            ListFormat::Table => bytes = self.table.lines(items.iter().map(row).collect()).into(),
        }
        self.output.write(&bytes)
    }

    /// Closes the JSON object, adding the fields of `rest` after the items. Does nothing in other
    /// formats.
    pub fn finish(mut self, rest: &Value) -> Result<(), Failure> {
        if self.format == ListFormat::Json {
            let begin = if self.separator == "," { "" } else { &self.separator };
            let rest = rest.to_string();
            self.output.line(&format!("{begin}],{}", rest.trim_start_matches('{')))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Map;
    use support::json::insert_bytes;

    use super::*;

    struct Broken(ErrorKind);

    impl Write for Broken {
        fn write(&mut self, _: &[u8]) -> std::io::Result<usize> {
            Err(self.0.into())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn closed_pipe_ends_the_output_without_an_error() {
        let mut output = Output::new(Broken(ErrorKind::BrokenPipe));
        assert_eq!(output.line("x"), Ok(false));
        assert_eq!(output.line("y"), Ok(false));
    }

    #[test]
    fn full_disk_on_stdout_is_an_error() {
        let mut output = Output::new(Broken(ErrorKind::StorageFull));
        assert!(output.line("x").unwrap_err().message.contains("cannot write to stdout"));
    }

    #[test]
    fn bytes_that_are_not_text_become_hex() {
        let mut object = Map::new();
        insert_bytes(&mut object, "key", "größe".as_bytes());
        insert_bytes(&mut object, "value", b"\x00\xff\x0a");
        assert_eq!(Value::from(object).to_string(), r#"{"key":"größe","value_hex":"00ff0a"}"#);
    }
}
