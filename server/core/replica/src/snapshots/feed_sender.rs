//! Serves the peers that fill a gap in their feed. Each request gets one run, which embeds its
//! values, at the pace of snapshots.
//!
//! A light load leaves many small runs. The sender joins them, because each reply costs the peer a
//! round trip and a flush.
//!
//! The sender skips the changes that it lacks or cannot read, and replies with the first run after
//! them.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use engine::ValueRequest;
use engine::disk::Disk;
use protocol::ChangePosition;
use raft::{Lane, NodeId};
use state::{RevisionError, Run, RunSize};

use crate::context::{Context, Requester};
use crate::input::Outbox;
use crate::pacer::Pacer;
use crate::peer_message::PeerMessage;
use crate::run_writer::run_size;
use crate::values::{FeedReader, Purpose, Values};

/// The maximum number of runs in one reply. It bounds the disk reads for which the peer waits.
const JOINED_RUNS_MAX: usize = 16;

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
    /// The start of the peer's gap.
    start: ChangePosition,
    /// This node lacks the changes from `start` to this position.
    held_from: ChangePosition,
    /// The part of the gap that follows `joined`.
    wanted: Range<ChangePosition>,
    /// The reply so far.
    joined: Bytes,
    /// The number of runs in `joined`.
    joined_runs: usize,
    /// The number of the disk read in flight; `None` while the request waits for the pacer.
    read: Option<u64>,
    /// The next run and its selected changes, once it has been read. The disk read is then for
    /// their values.
    run: Option<(Run, Range<ChangePosition>)>,
}

impl FeedSenders {
    /// Queues a peer's request for the changes within `wanted`.
    pub(super) fn request(&mut self, from: Requester, wanted: Range<ChangePosition>) {
        if !wanted.is_empty() {
            let (start, joined) = (wanted.start, Bytes::new());
            let request = Request {
                from,
                start,
                held_from: start,
                wanted,
                joined,
                joined_runs: 0,
                read: None,
                run: None,
            };
            self.requests.insert(from.peer, request);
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
            let state = cx.state.read();
            while !state.is_quarantined() {
                let start = request.wanted.start;
                match state.feed().run_after(start) {
                    Ok(Some(run)) => {
                        self.last_read += 1;
                        request.read(cx, values, self.last_read, run.clone(), vec![run]);
                        return true;
                    }
                    Err(RevisionError::Missing { .. }) => {
                        let held = state.feed().next_held(start);
                        if start == request.start {
                            request.held_from = held;
                        }
                        if !request.skip_to(held) {
                            break;
                        }
                    }
                    Ok(None) | Err(_) => break,
                }
            }
            request.reply(cx.out);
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
        let size = run_size(cx.engine, cx.tuning);
        if results.is_none() {
            let run_end = cx.state.read().feed().run_end_after(request.wanted.start);
            let end = request.run.take().map(|(_, selected)| selected.end).or(run_end);
            if end.is_some_and(|end| request.skip_to(end)) {
                self.requests.insert(peer, request);
                return;
            }
        } else if request.run.is_none() {
            // The run's values are kept only while it is in the feed.
            let current = cx.state.read().feed().run_after(request.wanted.start);
            let bytes = results.as_mut().and_then(Vec::pop);
            let bytes = bytes.filter(|_| current.is_ok_and(|run| run.as_ref() == Some(&source)));
            if let Some(run) = bytes.and_then(|bytes| Run::decode(bytes).ok()) {
                let (selected, wanted) = run.select(&request.wanted, size);
                let value_bytes = wanted.iter().map(|value| value.value_bytes as usize).sum();
                if !request.joined.is_empty() && !size.is_small(value_bytes) {
                    // These values might not fit, and would then be read twice.
                    return request.reply(cx.out);
                }
                request.run = Some((run, selected));
                if !wanted.is_empty() {
                    request.read(cx, values, read, source, wanted);
                    self.requests.insert(peer, request);
                    return;
                }
            }
        }
        if let Some(((run, selected), values)) = request.run.take().zip(results) {
            let bytes = run.for_peer(&selected, &values);
            pacer.sent(bytes.len(), cx.now);
            (request.wanted.start, request.read) = (selected.end, None);
            if request.join(bytes, size) && selected.end == run.end() && request.has_room(size) {
                self.requests.insert(peer, request);
                return;
            }
        }
        request.reply(cx.out);
    }
}

impl Request {
    /// Continues at `position`. Returns `false` if the reply must be sent instead.
    fn skip_to(&mut self, position: ChangePosition) -> bool {
        let may_skip =
            self.joined.is_empty() && self.wanted.start < position && position < self.wanted.end;
        if may_skip {
            (self.wanted.start, self.read) = (position, None);
        }
        may_skip
    }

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

    /// Adds a run to the reply. Returns `false` if it does not fit.
    fn join(&mut self, run: Bytes, size: RunSize) -> bool {
        let joined =
            if self.joined.is_empty() { Some(run) } else { Run::join(&self.joined, &run, size) };
        let Some(joined) = joined else { return false };
        (self.joined, self.joined_runs) = (joined, self.joined_runs + 1);
        true
    }

    /// Whether the reply should wait for another run.
    fn has_room(&self, size: RunSize) -> bool {
        !self.wanted.is_empty()
            && self.joined_runs < JOINED_RUNS_MAX
            && size.is_small(self.joined.len())
    }

    fn reply(&self, out: &mut impl Outbox) {
        let Requester { peer, link, id } = self.from;
        let (held_from, bytes) = (self.held_from, self.joined.clone());
        out.send(peer, link, Lane::Bulk, PeerMessage::FeedRun { id, held_from, bytes });
    }
}
