//! The arguments and checks that the commands for one log share.

use client::Log;
use protocol::{
    LOG_NAME_BYTES_MAX, LogStart, LogStatus, ProducerStatus, is_log_name, prefix_log_name,
};
use serde_json::Value;

use crate::connect::{ConnectArgs, non_empty_arg, position_arg};
use crate::outcome::{Exit, Failure};
use crate::output::{Format, Output, OutputArgs};

/// A log, the connection to its cluster, and the output format.
#[derive(Debug, clap::Args)]
pub(super) struct LogArgs {
    /// The name of the log
    #[arg(value_name = "NAME", value_parser = name_arg, index = 1)]
    pub(super) name: String,
    #[command(flatten)]
    pub(super) connect: ConnectArgs,
    #[command(flatten)]
    pub(super) output: OutputArgs,
}

impl LogArgs {
    /// Returns the log without sending anything.
    pub(super) fn log(&self) -> Result<Log, Failure> {
        Ok(self.connect.cluster()?.client.log(&self.name))
    }

    /// Returns the log with its status, or fails if it does not exist.
    pub(super) async fn existing(&self) -> Result<(Log, LogStatus), Failure> {
        let log = self.log()?;
        let status = log.status().await?.ok_or_else(|| not_found(&self.name))?;
        Ok((log, status))
    }

    /// Reports a change. Plain output has nothing to add to the exit code.
    pub(super) fn report(&self, mut object: Value) -> Result<Exit, Failure> {
        if self.output.format == Format::Json {
            object["log"] = self.name.as_str().into();
            Output::stdout().json(&object)?;
        }
        Ok(Exit::Done)
    }
}

pub(super) fn not_found(name: &str) -> Failure {
    Failure::new(Exit::NotFound, format!("log `{name}` does not exist"))
        .hint("`holdfast log list` shows the logs")
}

/// Looks up a named producer without fencing it.
pub(super) async fn find_producer(
    log: &Log,
    name: &str,
) -> Result<Option<ProducerStatus>, Failure> {
    Ok(log.producers().await?.into_iter().find(|producer| producer.name == name))
}

pub(super) fn has_consumer(status: &LogStatus, name: &str) -> bool {
    status.consumers.iter().any(|consumer| consumer.name == name)
}

/// Parses the name of a log, a producer or a consumer, for clap.
pub(super) fn name_arg(text: &str) -> Result<String, String> {
    let name = non_empty_arg(text)?;
    if is_log_name(name.as_bytes()) {
        Ok(name)
    } else {
        Err(format!("a name has at most {LOG_NAME_BYTES_MAX} bytes, and no control characters"))
    }
}

/// Parses a prefix of the names of logs, for clap. It may be empty.
pub(super) fn prefix_arg(text: &str) -> Result<String, String> {
    if is_log_name(&prefix_log_name(text.as_bytes())) {
        Ok(text.to_owned())
    } else {
        let bytes_max = LOG_NAME_BYTES_MAX - 1;
        Err(format!("a prefix has at most {bytes_max} bytes, and no control characters"))
    }
}

/// Parses a position, `beginning` or `end`, for clap.
pub(super) fn start_arg(text: &str) -> Result<LogStart, &'static str> {
    match text {
        "beginning" => Ok(LogStart::Beginning),
        "end" => Ok(LogStart::End),
        _ => position_arg(text)
            .map(LogStart::Position)
            .map_err(|_| "expected a position, `beginning` or `end`"),
    }
}
