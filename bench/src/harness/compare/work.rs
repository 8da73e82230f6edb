//! Parses and formats the workloads of `compare`, which include watch fan-out.

use std::fmt;
use std::str::FromStr;

use serde::{Serialize, Serializer};

use crate::args::parse_number;
use crate::error::{Error, usage};
use crate::load::plan::OpKind;
use crate::load::scenarios::fanout::WATCHERS_MAX;
use crate::load::workload::Workload;
use crate::targets::Target;

/// One workload of a comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// Requests as in `run`, written as `OP:CxP[@RATE]`.
    Requests(Workload),
    /// The `fanout` scenario with this many watchers, written as `watch:WATCHERS`.
    Watch(u32),
}

impl Work {
    /// Returns the request workload, or `None` for watches.
    pub(super) fn requests(self) -> Option<Workload> {
        match self {
            Work::Requests(workload) => Some(workload),
            Work::Watch(_) => None,
        }
    }

    /// Checks that the client library which `flag` selects can run the workload. Appends always use
    /// the Rust libraries, whatever the flags.
    pub(super) fn check_library(self, flag: &str) -> Result<(), Error> {
        match self.requests() {
            Some(
                Workload { op: OpKind::Put | OpKind::Get, rate: None, .. }
                | Workload { op: OpKind::Append, .. },
            ) => Ok(()),
            _ => {
                Err(usage(format!("{flag} runs only put:CxP, get:CxP and append:CxP, not {self}")))
            }
        }
    }

    /// Names the feature that the workload needs and `target` lacks, if any.
    pub(super) fn missing_feature(self, target: Target) -> Option<&'static str> {
        match self {
            Work::Requests(workload) => workload.op.missing_feature(target),
            Work::Watch(_) => (!target.supports_watches()).then_some("watches that carry values"),
        }
    }
}

impl FromStr for Work {
    type Err = String;

    fn from_str(text: &str) -> Result<Work, String> {
        match text.strip_prefix("watch:") {
            Some(watchers) => parse_number(watchers, &(1..=WATCHERS_MAX)).map(Work::Watch),
            None => text.parse().map(Work::Requests),
        }
    }
}

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Work::Requests(workload) => workload.fmt(f),
            Work::Watch(watchers) => write!(f, "watch:{watchers}"),
        }
    }
}

impl Serialize for Work {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_round_trips_through_text() {
        for text in ["txn:30x33", "put:1x1@5000", "watch:100"] {
            assert_eq!(text.parse::<Work>().unwrap().to_string(), text);
        }
        assert_eq!("watch:0".parse::<Work>().unwrap_err(), "`0` is not a number from 1 to 10000");
    }
}
