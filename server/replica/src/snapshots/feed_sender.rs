//! Serves the peers that fill a gap in their feed. Each request gets one run, which embeds its
//! values, at the pace of snapshots.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use engine::ValueRequest;
use engine::disk::Disk;
use protocol::ChangePosition;
use raft::{Lane, NodeId};
use state::{RevisionError, Run};

use crate::context::{Context, Requester};
use crate::input::Outbox;
use crate::pacer::Pacer;
use crate::peer_message::PeerMessage;
use crate::run_writer::run_size;
use crate::values::{FeedReader, Purpose, Values};

/// The requests that are being served, at most one per peer.
#[derive(Debug, Default)]
pub(super) struct FeedSenders {
    requests: BTreeMap<NodeId, Request>,
    /// The number of the newest disk read.
    last_read: u64,
}

#[derive(Debug)]
struct Request {
    from: Requester,
    wanted: Range<ChangePosition>,
    /// The number of the disk read in flight; `None` while the request waits for the pacer.
    read: Option<u64>,
    /// The run, once it has been read. The disk read is then for its values.
    run: Option<Run>,
}

impl FeedSenders {
    /// Queues a peer's request for the changes within `wanted`.
    pub(super) fn request(&mut self, from: Requester, wanted: Range<ChangePosition>) {
        if !wanted.is_empty() {
            self.requests.insert(from.peer, Request { from, wanted, read: None, run: None });
        }
    }

    /// Starts to serve the requests that the pacer admits.
    pub(super) fn advance(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        pacer: &mut Pacer,
        values: &mut Values,
    ) {
        self.requests.retain(|_, request| {
            if request.read.is_some() || !pacer.admits(cx.now) {
                return true;
            }
            let (state, start) = (cx.state.read(), request.wanted.start);
            let held_from = match state.feed().run_after(start) {
                _ if state.is_quarantined() => start,
                Ok(Some(run)) => {
                    self.last_read += 1;
                    request.read(cx, values, self.last_read, run.clone(), vec![run]);
                    return true;
                }
                Err(RevisionError::Missing { .. }) => state.feed().next_held(start),
                Ok(None) | Err(_) => start,
            };
            request.reply(cx.out, held_from, Bytes::new());
            false
        });
    }

    /// Handles a completed read of `source` or of its values; `None` if the read has failed.
    pub(super) fn read_ended(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        pacer: &mut Pacer,
        values: &mut Values,
        read: u64,
        source: ValueRequest,
        mut results: Option<Vec<Bytes>>,
    ) {
        let mut found = self.requests.extract_if(.., |_, request| request.read == Some(read));
        let Some((peer, mut request)) = found.next() else { return };
        drop(found);
        if request.run.is_none() {
            // The run's values are kept only while it is in the feed.
            let current = cx.state.read().feed().run_after(request.wanted.start);
            let bytes = results.as_mut().and_then(Vec::pop);
            let bytes = bytes.filter(|_| current.is_ok_and(|run| run.as_ref() == Some(&source)));
            request.run = bytes.and_then(|bytes| Run::decode(bytes).ok());
            if let Some(run) = &request.run {
                let wanted;
                (request.wanted, wanted) =
                    run.select(&request.wanted, run_size(cx.engine, cx.tuning));
                if !wanted.is_empty() {
                    request.read(cx, values, read, source, wanted);
                    self.requests.insert(peer, request);
                    return;
                }
            }
        }
        let run = request.run.as_ref().zip(results);
        let bytes =
            run.map(|(run, values)| run.for_peer(&request.wanted, &values)).unwrap_or_default();
        pacer.sent(bytes.len(), cx.now);
        request.reply(cx.out, request.wanted.start, bytes);
    }
}

impl Request {
    fn read(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        values: &mut Values,
        number: u64,
        run: ValueRequest,
        wanted: Vec<ValueRequest>,
    ) {
        self.read = Some(number);
        values.read(cx.engine, Purpose::Feed(FeedReader::Peer(number), run), wanted);
    }

    fn reply(&self, out: &mut impl Outbox, held_from: ChangePosition, bytes: Bytes) {
        let Requester { peer, link, id } = self.from;
        out.send(peer, link, Lane::Bulk, PeerMessage::FeedRun { id, held_from, bytes });
    }
}
