//! Reads all logs whose names have a prefix, with one position.
//!
//! The consumers of a prefix belong to an empty log, whose name is the prefix and an asterisk.

use std::fmt;

use protocol::{LogStart, prefix_log_name};

use super::source::Source;
use super::{Consumer, Log, LogReader};
use crate::Result;
use crate::borrowed::copy;
use crate::client::Client;

/// A handle to all logs whose names have a prefix, including logs that are created later. Created by
/// [`Client::log_prefix`].
///
/// Its readers and consumers return the messages of all these logs in commit order, and
/// [`Message::log`](crate::Message::log) names the log of each. They start at the beginning, at a
/// position or at the end; any other start fails with
/// [`ErrorCode::BadRequest`](crate::ErrorCode::BadRequest).
///
/// ```no_run
/// # async fn example(client: holdfast_client::Client) -> holdfast_client::Result<()> {
/// use holdfast_client::{Commit, Operation};
///
/// let mut consumer = client.log_prefix("account-").consumer("counter").await?;
/// loop {
///     let messages = consumer.next().await?;
///     let logs = messages.iter().filter_map(|message| message.log());
///     let counts = logs.map(|log| Operation::add([b"events/", &log[..]].concat(), 1));
///     consumer.commit(counts.fold(Commit::new(), Commit::with)).await?;
/// }
/// # }
/// ```
#[derive(Clone)]
pub struct LogPrefix {
    /// The log that stores the consumers. Its source is the prefix.
    log: Log,
}

impl Client {
    /// Returns a handle to all logs whose names start with `prefix`, without contacting the cluster.
    /// A prefix has at most 254 bytes, and may be empty.
    pub fn log_prefix(&self, prefix: impl AsRef<[u8]>) -> LogPrefix {
        let (name, source) = (prefix_log_name(prefix.as_ref()), Source::prefix(copy(prefix)));
        LogPrefix { log: Log { client: self.clone(), name, source } }
    }
}

impl LogPrefix {
    /// See [`Log::reader`].
    pub fn reader(&self, start: LogStart) -> LogReader {
        self.log.reader(start)
    }

    /// See [`Log::open_reader`].
    pub async fn open_reader(&self, start: LogStart) -> Result<LogReader> {
        self.log.open_reader(start).await
    }

    /// See [`Log::consumer`]. [`Client::logs`] lists the consumer under the prefix followed by `*`.
    pub fn consumer(
        &self,
        name: impl AsRef<[u8]>,
    ) -> impl Future<Output = Result<Consumer>> + Send {
        self.log.consumer(name)
    }

    /// See [`Log::consumer_from`].
    pub fn consumer_from(
        &self,
        name: impl AsRef<[u8]>,
        start: LogStart,
    ) -> impl Future<Output = Result<Consumer>> + Send {
        self.log.consumer_from(name, start)
    }

    /// See [`Log::move_consumer`].
    pub fn move_consumer(
        &self,
        name: impl AsRef<[u8]>,
        to: LogStart,
    ) -> impl Future<Output = Result<()>> + Send {
        self.log.move_consumer(name, to)
    }

    /// See [`Log::forget_consumer`].
    pub fn forget_consumer(
        &self,
        name: impl AsRef<[u8]>,
    ) -> impl Future<Output = Result<()>> + Send {
        self.log.forget_consumer(name)
    }
}

impl fmt::Debug for LogPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LogPrefix").field(&self.log.name).finish()
    }
}
