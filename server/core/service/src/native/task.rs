//! The socket loop of a native connection.
//!
//! The loop stops reading while the connection has no capacity. It closes the connection if the
//! client stalls for about half a minute in the middle of a request or with unread replies.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::{Arc, LazyLock};
use std::task::Poll;
use std::time::Duration;

use bytes::Buf;
use protocol::{Certainty, Error};
use tls::Stream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::task::yield_now;
use tokio::time::{Instant, MissedTickBehavior, interval, interval_at, sleep, timeout};

use super::connection::Connection;
use super::handshake::shut_down;
use super::renewals;
use crate::clients::Closing;
use crate::limits::connection_slots::SlotHandle;
use crate::limits::inline_slots::{INLINE_TERM, Move, Placement};
use crate::limits::pacing::Pacer;
use crate::limits::transport::{SHRINK_INTERVAL, TRANSFER_TIMEOUT};
use crate::service::shutting_down;
use crate::socket::{adopt, linger, write_some};

/// Interval between checks for a stalled client. The checks run only while the node is waiting for
/// the client.
const STALL_CHECK: Duration = Duration::from_secs(10);

/// The origin of the times that connections are given.
static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);

/// A connection with its socket.
pub(super) struct Task {
    pub(super) connection: Connection,
    pub(super) stream: Stream,
    pub(super) slot: SlotHandle,
}

impl Task {
    /// Serves the connection until it closes. The connection may move between the I/O threads and
    /// the replica's thread.
    pub(super) async fn run(mut self: Box<Self>) -> io::Result<()> {
        while let Move::Inline(slot) = self.serve(Placement::ClientThread { waits: 0 }).await? {
            let Some(back) = slot.run(self.run_inline()).await?? else { break };
            self = back;
            adopt(&mut self.stream);
        }
        Ok(())
    }

    /// Serves the connection on the replica's thread. Returns the connection if it must move back
    /// to a client thread, or `None` if it has closed.
    async fn run_inline(mut self: Box<Self>) -> io::Result<Option<Box<Task>>> {
        tracing::trace!(client = self.connection.client().0, "client moved to the replica thread");
        adopt(&mut self.stream);
        let next = self.serve(Placement::Inline).await?;
        Ok(matches!(next, Move::ToClientThread).then_some(self))
    }

    async fn serve(&mut self, placement: Placement) -> io::Result<Move> {
        let Task { connection, stream, slot } = self;
        match stream {
            Stream::Plain(stream) => {
                let (read, write) = stream.split();
                serve(connection, slot, read, write, placement).await
            }
            stream @ (Stream::Tls(_) | Stream::Revocable(_)) => {
                let (read, write) = tokio::io::split(stream);
                serve(connection, slot, read, write, placement).await
            }
        }
    }
}

/// Serves a connection until it closes or must move to another thread.
async fn serve(
    connection: &mut Connection,
    slot: &SlotHandle,
    mut read: impl AsyncRead + Unpin,
    mut write: impl AsyncWrite + Unpin,
    mut placement: Placement,
) -> io::Result<Move> {
    let service = Arc::clone(connection.dispatcher.service());
    let (queue, mut closing) = (connection.dispatcher.queue(), service.closing());
    // The replica may have ended already.
    closing.mark_changed();
    let mut term = pin!(sleep(INLINE_TERM));
    let mut stall_check = interval(STALL_CHECK);
    stall_check.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut renewal_check = interval(Duration::from_millis(renewals::CHECK_MS));
    renewal_check.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut shrink_check = interval_at(Instant::now() + SHRINK_INTERVAL, SHRINK_INTERVAL);
    shrink_check.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut pacer, mut in_use) = (Pacer::default(), None);
    loop {
        if let Some(error) = connection.dispatcher.holder().eviction() {
            return abort(connection, &mut write, error).await;
        }
        // Decide which thread should serve the connection, both before and after processing. The
        // first check keeps a burst of requests off the replica's thread. The second sees whether a
        // request waits for the replica.
        if let Some(next) = placement.review(connection.load(), &service.inline_slots) {
            return Ok(next);
        }
        if !connection.work() {
            timeout(TRANSFER_TIMEOUT, write.write_all_buf(connection.output())).await??;
            shut_down(&mut write).await?;
            if connection.dispatcher.is_login_over() {
                // Unread requests would cause a TCP reset, which can discard the last replies.
                linger(&mut read).await?;
            }
            return Ok(Move::End);
        }
        if let Some(next) = placement.review(connection.load(), &service.inline_slots) {
            return Ok(next);
        }
        // When the replica ends, it also signals this connection's queue. Waiting on the channel
        // too would take a lock that all connections share, in every iteration.
        let has_changed = closing.has_changed().unwrap_or(true);
        let end = if has_changed { *closing.borrow_and_update() } else { Closing::No };
        if end != Closing::No {
            timeout(TRANSFER_TIMEOUT, write_last_replies(connection, &mut write, end)).await??;
            return linger(&mut read).await.map(|()| Move::End);
        }
        let has_capacity = connection.dispatcher.has_capacity();
        if has_capacity {
            connection.dispatcher.sink_mut().renewals.record_reading();
        }
        let must_renew = !has_capacity && connection.holds_back_keep_alives();
        let is_unfinished = connection.dispatcher.is_unfinished();
        let (has_output, is_awaited) =
            (connection.has_unsent_output(), connection.is_client_awaited());
        let has_spare_memory = connection.has_spare_memory();
        slot.set_has_session(!connection.dispatcher.sink().renewals.is_empty());
        let is_in_use = is_awaited || !connection.dispatcher.is_idle();
        in_use = is_in_use.then(|| in_use.take().unwrap_or_else(|| slot.begin_use()));
        let Connection { dispatcher, intake, is_unflushed, .. } = &mut *connection;
        let output = &mut dispatcher.sink_mut().output;
        tokio::select! {
            read = read.read_buf(&mut intake.buffer), if has_capacity => {
                let bytes = read?;
                if bytes == 0 {
                    return Ok(Move::End);
                }
                connection.sending.bytes += bytes;
                connection.dispatcher.traffic.received_bytes += bytes as u64;
                connection.intake.record_read(bytes);
                pacer.advance(bytes).await;
            }
            () = queue.ready() => connection.take_answers(),
            () = yield_now(), if is_unfinished => {}
            written = write_some(&mut write, output, is_unflushed), if has_output => {
                let bytes = written?;
                connection.record_write(bytes);
                pacer.advance(bytes).await;
            }
            _ = shrink_check.tick(), if has_spare_memory => connection.shrink(),
            _ = stall_check.tick(), if is_awaited => {
                if let Err(error) = connection.check_stall() {
                    return abort(connection, &mut write, error).await;
                }
            }
            _ = renewal_check.tick(), if must_renew => {
                connection.renew_sessions(u64::try_from(STARTED.elapsed().as_millis()).unwrap_or(0));
            }
            () = &mut term, if placement == Placement::Inline => return Ok(Move::ToClientThread),
        }
    }
}

/// Closes a connection with `error`, which the client gets only if it has read its earlier output.
/// If that output answers every accepted request, no other request has taken effect.
async fn abort(
    connection: &mut Connection,
    write: &mut (impl AsyncWrite + Unpin),
    error: Error,
) -> io::Result<Move> {
    let certainty = if connection.requests() == 0 { Certainty::NotDone } else { error.certainty };
    connection.write_error(Error { certainty, ..error });
    write_without_waiting(write, &std::mem::take(connection.output())).await;
    shut_down(write).await.map(|()| Move::End)
}

/// Writes the remaining replies after the replica has stopped or failed, and then closes the
/// sending side of the connection.
async fn write_last_replies(
    connection: &mut Connection,
    write: &mut (impl AsyncWrite + Unpin),
    closing: Closing,
) -> io::Result<()> {
    connection.dispatcher.close(closing);
    while connection.output().has_remaining() || !connection.dispatcher.is_drained() {
        connection.dispatcher.process();
        write.write_all_buf(connection.output()).await?;
        if connection.dispatcher.is_unfinished() {
            yield_now().await;
        }
    }
    if closing == Closing::Stopped {
        // This final error tells the client that any request still unread by the node had no
        // effect.
        connection.write_error(shutting_down());
        write.write_all_buf(connection.output()).await?;
    }
    shut_down(write).await
}

async fn write_without_waiting(write: &mut (impl AsyncWrite + Unpin), output: &[u8]) {
    poll_fn(|cx| Poll::Ready(Pin::new(&mut *write).poll_write(cx, output).is_ready())).await;
}
