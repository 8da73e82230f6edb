//! Sends history to the peers that have installed a snapshot without it. Any node does so, from its
//! state in memory, so a transfer does not depend on the leader or on a checkpoint.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::disk::Disk;
use engine::{Pin, ReadError};
use protocol::ChangePosition;
use raft::{Lane, Link, Micros, NodeId};
use state::NextPage;

use super::chunk::{Chunk, chunk_bytes};
use super::window::TransferWindow;
use crate::context::{Context, Requester};
use crate::input::Outbox;
use crate::pacer::Pacer;
use crate::peer_message::PeerMessage;
use crate::values::{Purpose, Values};
use crate::worker::Task;

/// The receiver decodes one page per turn, beside its work as a follower.
const PAGE_BYTES_MAX: usize = 256 << 10;

/// The outgoing history streams, at most one per peer.
#[derive(Debug, Default)]
pub(super) struct HistorySenders {
    streams: BTreeMap<NodeId, HistoryStream>,
    /// The number of the newest disk read.
    last_read: u64,
}

#[derive(Debug)]
struct HistoryStream {
    link: Link,
    id: u64,
    /// The position at which the next page ends.
    end: ChangePosition,
    sent_bytes: u64,
    window: TransferWindow,
    step: Step,
}

#[derive(Debug)]
enum Step {
    Idle,
    /// The pin keeps the page's values on disk, although a compaction may free them.
    Assembling(Task<Chunk>, Pin),
    ReadingValues(u64, Chunk),
    Assembled(Chunk),
    Ended,
}

impl HistorySenders {
    /// Starts a stream of the revisions below `before`, or handles its acknowledgement.
    pub(super) fn request(&mut self, from: Requester, before: u64, received: u64, now: Micros) {
        let Requester { peer, link, id } = from;
        match self.streams.get_mut(&peer) {
            Some(stream) if (stream.link, stream.id) == (link, id) => {
                stream.window.acknowledged(received, now);
            }
            // A late acknowledgement of a stream that has ended.
            _ if received > 0 => {}
            _ => {
                let (end, window) =
                    (before.saturating_sub(1).into(), TransferWindow::for_history());
                let stream =
                    HistoryStream { link, id, end, sent_bytes: 0, window, step: Step::Idle };
                self.streams.insert(peer, stream);
            }
        }
    }

    /// Handles a completed read of the values that a page lacks.
    pub(super) fn values_arrived(&mut self, read: u64, values: Vec<Result<Bytes, ReadError>>) {
        let waits = |(_, stream): &(&NodeId, &mut HistoryStream)| matches!(stream.step, Step::ReadingValues(number, _) if number == read);
        let Some((peer, stream)) = self.streams.iter_mut().find(waits) else { return };
        let Step::ReadingValues(_, mut chunk) = std::mem::replace(&mut stream.step, Step::Idle)
        else {
            unreachable!("the stream waits for this read")
        };
        if let Err(error) = chunk.fill(values) {
            tracing::warn!(%error, %peer, "cannot read the history that a peer needs");
            chunk = Chunk::default();
        }
        stream.step = Step::Assembled(chunk);
    }

    /// Advances every stream as far as it can go without waiting. `is_saved` is false while this
    /// node has fetched history that a restart would lose.
    pub(super) fn advance(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        pacer: &mut Pacer,
        values: &mut Values,
        is_saved: bool,
    ) {
        self.streams.retain(|peer, stream| {
            if let Step::Assembling(task, _pin) = &stream.step
                && let Some(mut chunk) = task.take()
            {
                let wanted = std::mem::take(&mut chunk.holes.wanted);
                stream.step = if wanted.is_empty() {
                    Step::Assembled(chunk)
                } else {
                    self.last_read += 1;
                    pacer.charge_history_reads(wanted.len(), cx.now);
                    values.read(cx.engine, Purpose::History(self.last_read), wanted);
                    Step::ReadingValues(self.last_read, chunk)
                };
            }
            if let Step::Assembled(chunk) = &mut stream.step {
                let page = std::mem::take(&mut chunk.bytes);
                stream.send(cx, *peer, page, pacer, is_saved);
            }
            if matches!(stream.step, Step::Idle) && stream.window.has_room() && pacer.admits(cx.now)
            {
                stream.start_page(cx, *peer, pacer, is_saved);
            }
            !matches!(stream.step, Step::Ended) && cx.peers.link(*peer) == Some(stream.link)
        });
    }
}

impl HistoryStream {
    fn start_page(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        peer: NodeId,
        pacer: &mut Pacer,
        is_saved: bool,
    ) {
        let bytes = chunk_bytes(&self.window, pacer).min(PAGE_BYTES_MAX);
        let state = cx.state.read();
        let is_complete = is_saved && state.missing_history().is_none();
        let next = if state.is_quarantined() {
            NextPage::End
        } else if !is_complete && self.end > state.revision().into() {
            // An empty page would tell a leader that this node lacks the revisions, although it
            // has only not applied them yet.
            NextPage::Later
        } else {
            state.history_page(self.end, bytes)
        };
        drop(state);
        match next {
            NextPage::Page(page) => {
                self.end = page.start();
                let reader = cx.engine.reader();
                let pin = reader.pin();
                let task = cx.worker.spawn(move || {
                    let (reader, mut chunk) = (reader.for_batch(), Chunk::default());
                    let holes = &mut chunk.holes;
                    page.encode(&mut chunk.bytes, |value, out| {
                        holes.put_value(&reader, value, out);
                    });
                    chunk
                });
                self.step = Step::Assembling(task, pin);
            }
            NextPage::Later => {}
            NextPage::End => self.send(cx, peer, Vec::new(), pacer, is_saved),
        }
    }

    /// Sends a page. An empty page ends the stream.
    fn send(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        peer: NodeId,
        page: Vec<u8>,
        pacer: &mut Pacer,
        is_saved: bool,
    ) {
        self.step = if page.is_empty() { Step::Ended } else { Step::Idle };
        self.sent_bytes += page.len() as u64;
        self.window.sent(self.sent_bytes, page.len(), cx.now);
        pacer.sent(page.len(), cx.now);
        let is_complete = is_saved && cx.state.read().missing_history().is_none();
        let message = PeerMessage::HistoryPage { id: self.id, is_complete, bytes: page.into() };
        cx.out.send(peer, self.link, Lane::Bulk, message);
    }
}
