//! The result of a `member` command, in both output formats.

use ctl::outcome::{Exit, Failure};
use ctl::output::{Format, Output, OutputArgs};
use serde_json::Value;

/// The result of a completed `holdfast member` command, as plain text and as JSON.
pub(super) struct Report {
    /// The result as plain text: one or more lines, without the final newline.
    pub(super) plain: String,
    pub(super) json: Value,
}

impl Report {
    pub(super) fn print(&self, output: OutputArgs) -> Result<Exit, Failure> {
        match output.format {
            Format::Plain => Output::stdout().line(&self.plain)?,
            Format::Json => Output::stdout().json(&self.json)?,
        };
        Ok(Exit::Done)
    }
}
