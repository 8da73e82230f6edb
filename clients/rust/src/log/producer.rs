//! The interface of a producer, which packs messages into batches and appends them exactly once and
//! in order.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use protocol::{
    AsMessage, BATCH_OVERHEAD_BYTES, Condition, CursorKind, ErrorCode,
    FINGERPRINT_SOURCE_BYTES_MAX, Fingerprint, KeyRange, Operation, Tally, message_bytes,
};

use super::call::{self, Cursor};
use super::resumption::Resumption;
use super::sender::{SendOptions, Sender};
use crate::borrowed::copy;
use crate::client::Client;
use crate::producers::queue::{Channel, SEALED_MAX, wake_sender};
use crate::producers::receipt::Receipt;
use crate::{Error, Result};

/// The size at which a batch is full, in bytes. Two batches fit into one page of a reader.
const BATCH_BYTES: usize = 500 << 10;
const TIMEOUT_DEFAULT: Duration = Duration::from_mins(2);

/// The options of [`Log::producer`](crate::Log::producer).
#[derive(Clone, Debug)]
#[must_use]
pub struct ProducerOptions {
    name: Option<Bytes>,
    sending: SendOptions,
}

/// Appends a stream of messages to a log, exactly once and in the order of the calls, also across
/// failovers. Created by [`Log::producer`](crate::Log::producer).
///
/// An idle producer sends a message immediately, unless it [lingers](ProducerOptions::linger).
/// Otherwise it collects batches of up to 500 KiB, and keeps up to 5 of them in flight.
///
/// A batch is retried until the producer's timeout, also while the cluster is full or a quota is
/// exceeded. The first batch that fails ends the producer. All messages behind it and all later calls
/// fail with the same error, so the log has no message whose predecessor is missing.
///
/// A dropped producer sends its remaining messages in the background. [`Client::close`] waits for
/// them, and reports their errors.
///
/// ```no_run
/// # async fn example(log: holdfast_client::Log) -> holdfast_client::Result<()> {
/// let producer = log.producer(holdfast_client::ProducerOptions::new().named("import")).await?;
/// for row in producer.resume((0..1_000_000).map(|number| number.to_string()))? {
///     producer.send(row).await?;
/// }
/// producer.close().await?;
/// # Ok(()) }
/// ```
pub struct Producer {
    client: Client,
    channel: Arc<Channel>,
    resumed_count: u64,
    /// The fingerprint of the resumed messages, if it is known.
    resumed: Option<Fingerprint>,
    message_bytes_max: usize,
    batch_bytes: usize,
}

impl ProducerOptions {
    /// Creates the options of an unnamed producer without conditions.
    pub fn new() -> ProducerOptions {
        let (timeout, linger) = (TIMEOUT_DEFAULT, Duration::ZERO);
        let sending = SendOptions { requirements: Vec::new(), timeout, linger };
        ProducerOptions { name: None, sending }
    }

    /// Names the producer. Opening it fences its predecessor, whose batches then fail with
    /// [`ErrorCode::Fenced`], and [`Producer::resume`] skips the messages that are stored.
    pub fn named(mut self, name: impl AsRef<[u8]>) -> ProducerOptions {
        self.name = Some(copy(name));
        self
    }

    /// Adds a condition that must hold for each batch, such as [`Condition::holds`].
    pub fn require(mut self, condition: Condition) -> ProducerOptions {
        self.sending.requirements.push(Operation::Require(condition));
        self
    }

    /// Sets for how long a batch is retried. The default is 2 minutes.
    pub fn timeout(mut self, timeout: Duration) -> ProducerOptions {
        self.sending.timeout = timeout;
        self
    }

    /// Makes an idle producer wait this long for further messages before it sends a batch. A full
    /// batch, a flush and a close do not wait. The default is no wait.
    pub fn linger(mut self, linger: Duration) -> ProducerOptions {
        self.sending.linger = linger;
        self
    }
}

impl Default for ProducerOptions {
    fn default() -> ProducerOptions {
        ProducerOptions::new()
    }
}

impl Producer {
    pub(super) async fn open(
        client: Client,
        log: Bytes,
        options: ProducerOptions,
    ) -> Result<Producer> {
        let ProducerOptions { name, sending } = options;
        if name.as_ref().is_some_and(Bytes::is_empty) {
            let message = "a producer's name must not be empty";
            return Err(protocol::Error::not_done(ErrorCode::BadRequest, message).into());
        }
        let name = name.unwrap_or_default();
        let (cursor, opened) = Cursor::open(&client, &log, CursorKind::Producer, name, 0).await?;
        let resumed = match opened.number {
            0 => (!cursor.name.is_empty()).then(Fingerprint::default),
            count => {
                let own =
                    call::producers(&client, &log, KeyRange::key(cursor.name.clone())).await?.pop();
                let Some(own) = own.filter(|own| own.count == count) else {
                    let message =
                        "the producer was replaced or forgotten while it was being opened";
                    return Err(protocol::Error::not_done(ErrorCode::Fenced, message).into());
                };
                own.fingerprint
            }
        };
        let bytes_max =
            (opened.bytes_max as usize).saturating_sub(Tally::of(&sending.requirements).bytes);
        let channel = client.producers().add(log, resumed.as_ref().map(|it| it.checksum));
        let sender = Sender::new(&client, sending, Arc::clone(&channel), cursor, opened.number);
        client.shared().spawn(sender.run(client.clone()));
        Ok(Producer {
            client,
            channel,
            resumed_count: opened.number,
            resumed,
            message_bytes_max: bytes_max.saturating_sub(BATCH_OVERHEAD_BYTES),
            batch_bytes: bytes_max.min(BATCH_BYTES),
        })
    }

    /// Returns how many messages had been stored under the producer's name when it was opened; 0 for
    /// an unnamed producer.
    pub fn resumed_count(&self) -> u64 {
        self.resumed_count
    }

    /// Skips the messages of `input` that had been stored under the producer's name when it was
    /// opened, and returns the rest. Call it before the first [`Producer::send`].
    ///
    /// Fails with [`ErrorCode::ConditionFailed`] unless `input` starts with exactly those messages.
    pub fn resume<I: IntoIterator<Item: AsMessage>>(&self, input: I) -> Result<I::IntoIter> {
        let (mut input, mut resumption) = (input.into_iter(), self.resumption());
        while !resumption.is_complete()
            && let Some(message) = input.next()
        {
            resumption.skip(&message);
        }
        resumption.finish().map(|()| input)
    }

    /// Starts the check of [`Producer::resume`], for an input that is not an iterator.
    pub fn resumption(&self) -> Resumption<'_> {
        Resumption::new(
            &self.channel,
            self.resumed_count,
            self.resumed.as_ref().map(|it| it.checksum),
        )
    }

    /// Returns whether [`Producer::resume`] can compare the stored messages, and not only their
    /// number. It cannot if a client of release 0.1.6 has stored the last of them.
    pub fn has_fingerprint(&self) -> bool {
        self.resumed.is_some() || self.resumed_count == 0
    }

    /// Returns the [source](Producer::send_from) of the last message that had been stored when the
    /// producer was opened. It is empty if there is none.
    pub fn resumed_source(&self) -> &[u8] {
        self.resumed.as_ref().map_or(&[], |it| &it.source)
    }

    /// Returns the size limit of a message with its encoded key and headers, in bytes.
    pub fn message_bytes_max(&self) -> usize {
        self.message_bytes_max
    }

    /// Accepts a message, and waits only while the producer's buffer is full. The message is stored
    /// once its [`Receipt`] or a later [`Producer::flush`] has succeeded.
    ///
    /// An oversized message fails with [`ErrorCode::TooLarge`], and the producer stays usable.
    ///
    /// This method is cancel safe: if it does not return, it has not accepted the message.
    pub async fn send(&self, message: impl AsMessage) -> Result<Receipt> {
        self.send_from(message, &[]).await
    }

    /// Like [`Producer::send`], and records where the message came from, such as an offset in a file.
    /// A named producer stores the `source` of each batch's last message atomically with the batch.
    /// It has at most 52 bytes.
    pub async fn send_from(&self, message: impl AsMessage, source: &[u8]) -> Result<Receipt> {
        loop {
            if let Some(receipt) = self.try_send(&message, source)? {
                return Ok(receipt);
            }
            let room = self.channel.room.notified();
            let is_full = self.channel.lock().sealed.len() >= SEALED_MAX;
            if is_full {
                room.await;
            }
        }
    }

    /// Waits until all messages that have been accepted so far are stored.
    pub async fn flush(&self) -> Result<()> {
        self.channel.flush().await.inspect_err(|_| self.client.producers().remove(&self.channel))
    }

    /// Flushes the producer, and removes the state that the cluster keeps for an unnamed one.
    pub async fn close(self) -> Result<()> {
        self.flush().await?;
        self.channel.close().await.map(drop)
    }

    /// Returns `None` if the buffer is full.
    #[inline]
    fn try_send(&self, message: &impl AsMessage, source: &[u8]) -> Result<Option<Receipt>> {
        let mut queue = self.channel.lock();
        if let Some(failure) = queue.failure.clone() {
            drop(queue);
            self.client.producers().remove(&self.channel);
            return Err(failure);
        }
        if queue.is_closed {
            let message = "the producer was closed with its client";
            return Err(protocol::Error::not_done(ErrorCode::ShuttingDown, message).into());
        }
        let bytes = message_bytes(message);
        if bytes > self.message_bytes_max {
            return Err(too_large("message", bytes, self.message_bytes_max));
        }
        if source.len() > FINGERPRINT_SOURCE_BYTES_MAX {
            return Err(too_large("source", source.len(), FINGERPRINT_SOURCE_BYTES_MAX));
        }
        let bytes = bytes + BATCH_OVERHEAD_BYTES;
        let is_full = queue.open.bytes() + bytes > self.batch_bytes && queue.open.count() > 0;
        if is_full {
            if queue.sealed.len() >= SEALED_MAX {
                return Ok(None);
            }
            // Only a producer that fills its batches allocates them in full.
            queue.seal(self.batch_bytes.max(bytes));
        }
        let receipt = queue.push(message, source);
        queue.is_due |= queue.open.bytes() + BATCH_OVERHEAD_BYTES >= self.batch_bytes;
        if is_full || queue.is_idle || queue.is_due {
            wake_sender(queue);
        }
        Ok(Some(receipt))
    }
}

impl fmt::Debug for Producer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (f.debug_struct("Producer"))
            .field("resumed_count", &self.resumed_count)
            .field("message_bytes_max", &self.message_bytes_max)
            .finish_non_exhaustive()
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        let end = self.channel.close();
        self.client.shared().spawn_cleanup(async move { drop(end.await) });
    }
}

#[cold]
fn too_large(what: &str, bytes: usize, limit: usize) -> Error {
    let message = format!("the {what} has {bytes} bytes, more than the limit of {limit}");
    protocol::Error::not_done(ErrorCode::TooLarge, message).into()
}
