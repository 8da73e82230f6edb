//! Fetches the history that this node lacks after a snapshot, from one peer after another.
//!
//! The state records what is missing, and every checkpoint stores that. After a restart, a lost
//! link or an error, the fetch therefore simply starts again at the state's mark.
//!
//! Old values are written like repaired ones. The engine retains such a batch until it is
//! committed, and a commit covers all earlier batches.

use std::collections::VecDeque;

use bytes::Bytes;
use engine::disk::Disk;
use engine::{Engine, Location};
use raft::{Lane, Link, Micros, NodeId};
use state::{Backfill, State};

use super::BATCHES_MAX;
use super::history_saver::HistorySaver;
use crate::checkpointer::Checkpointer;
use crate::context::Context;
use crate::input::Outbox;
use crate::peer_message::PeerMessage;
use crate::space::has_space_for_history;
use crate::timing::{CHECKPOINT, HISTORY_PAGE, HISTORY_PROGRESS, PEER_RETRY_US, STALLED_TRANSFER};

/// Changes added to the state per turn: about a millisecond of work.
const TURN_CHANGES_MAX: usize = 1_024;

#[derive(Debug)]
pub(super) struct HistoryReceiver {
    /// The largest batch of values that the local log accepts.
    value_bytes_max: usize,
    /// Whether the state lacked history at the last tick.
    is_needed: bool,
    fetch: Option<Fetch>,
    last_id: u64,
    last_peer: Option<NodeId>,
    retry_at: Micros,
    /// What slow links have added to [`HISTORY_PAGE`].
    backoff_us: u64,
    /// The unwritten batches of abandoned fetches, which are committed as garbage.
    abandoned: Vec<u64>,
    saver: HistorySaver,
    /// Whether the feed has no gap, and a checkpoint has the runs that have filled the last one.
    has_feed: bool,
    /// When to warn unless a page arrives; `None` after the warning.
    warn_at: Option<Micros>,
    /// When readiness stops waiting for the history, unless the fetch advances.
    awaited_until: Micros,
}

/// A fetch that has ended without adding a revision.
#[derive(Clone, Copy, Debug)]
pub(super) struct EmptyFetch {
    pub(super) peer: NodeId,
    pub(super) id: u64,
    /// The revisions below this one were requested.
    pub(super) before: u64,
    /// Whether the peer has answered that it lacks history too.
    pub(super) is_peer_lacking: bool,
}

#[derive(Debug)]
struct Fetch {
    peer: NodeId,
    link: Link,
    id: u64,
    /// The revisions below this one were requested.
    before: u64,
    backfill: Backfill,
    /// The pages that are not yet decoded. The sender's window bounds them.
    pages: VecDeque<Bytes>,
    decoded_bytes: u64,
    /// The engine's IDs of all value batches, and how many of them are durable and committed.
    batches: Vec<u64>,
    placed: usize,
    committed: usize,
    /// When the peer was last heard, or last had to wait for this node.
    active_at: Micros,
    is_ended: bool,
    /// Whether the last turn left revisions that the state could have taken.
    is_behind: bool,
    /// Whether the peer has said that it lacks no history.
    is_peer_complete: bool,
}

impl HistoryReceiver {
    pub(super) fn new(value_bytes_max: usize) -> HistoryReceiver {
        HistoryReceiver {
            value_bytes_max,
            is_needed: false,
            fetch: None,
            last_id: 0,
            last_peer: None,
            retry_at: Micros(0),
            backoff_us: 0,
            abandoned: Vec::new(),
            saver: HistorySaver::default(),
            has_feed: true,
            warn_at: None,
            awaited_until: Micros(0),
        }
    }

    /// Whether a checkpoint has all history that this node has fetched.
    pub(super) fn is_saved(&self) -> bool {
        self.saver.is_saved()
    }

    /// Records whether this node has the whole feed, and keeps it across a restart.
    pub(super) fn set_has_feed(&mut self, has_feed: bool) {
        self.has_feed = has_feed;
    }

    /// Whether a restart would keep the whole feed, and as much of the window as this node has.
    pub(super) fn is_kept(&self) -> bool {
        self.is_saved() && self.has_feed
    }

    /// Whether this node has the whole history, and keeps it across a restart.
    pub(super) fn is_stored(&self, state: &State) -> bool {
        self.is_kept() && state.missing_history().is_none()
    }

    /// Whether the window is not stored yet, and waiting can be expected to change that.
    pub(super) fn is_awaited(&self, state: &State, now: Micros) -> bool {
        let is_new = !self.is_needed && state.missing_history().is_some();
        let is_stored = self.is_saved() && state.missing_history().is_none();
        is_new || !is_stored && now < self.awaited_until
    }

    /// Starts a fetch if history is missing, and ends one that is over or stuck. Returns the fetch
    /// that has ended, if it added nothing.
    pub(super) fn tick(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        checkpointer: &mut Checkpointer,
    ) -> Option<EmptyFetch> {
        let missing = cx.state.read().missing_history();
        let was_needed = std::mem::replace(&mut self.is_needed, missing.is_some());
        self.saver.tick(cx, checkpointer, missing.is_none());
        let Some(missing) = missing else {
            if was_needed {
                tracing::info!("this node has the whole history");
                self.abandon(cx.engine);
                self.backoff_us = 0;
                self.awaited_until = cx.deadline(CHECKPOINT);
            }
            return None;
        };
        if !was_needed {
            let (first, last) = (missing.start, missing.end - 1);
            tracing::info!(first, last, "fetching the history of older revisions from peers");
            self.warn_at = Some(cx.deadline(STALLED_TRANSFER));
            self.awaited_until = cx.deadline(HISTORY_PROGRESS);
        }
        if self.warn_at.take_if(|at| cx.now >= *at).is_some() {
            let advice = compaction_advice(&cx.state.read());
            tracing::warn!(
                "this node lacks the history below revision {}, and reads and watches that need it \
                 fail; it needs disk space and a peer that has this history; if no member can \
                 supply it any more, {advice}",
                missing.end
            );
        }
        let ended = self.end_if_over(cx);
        if self.fetch.is_none() && cx.now >= self.retry_at && has_space_for_history(cx.engine) {
            self.start(cx, missing.end);
        }
        ended.filter(|fetch| fetch.before == missing.end)
    }

    /// Records that a snapshot has replaced the history, so that the next tick restarts the fetch.
    pub(super) fn snapshot_installed(&mut self) {
        (self.is_needed, self.has_feed) = (false, false);
    }

    /// The ID of the next request to a peer.
    pub(super) fn next_id(&self) -> u64 {
        self.last_id + 1
    }

    /// Makes `peer` send a page under an ID of at least `id_min`. Every page tells whether its
    /// sender has the whole history, so a request for no revisions is enough.
    pub(super) fn probe(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        peer: NodeId,
        link: Link,
        id_min: u64,
    ) {
        // A peer serves one request of this node at a time.
        match self.fetch.as_ref().filter(|fetch| fetch.peer == peer) {
            Some(fetch) if fetch.id >= id_min => return,
            Some(_) => self.abandon(cx.engine),
            None => {}
        }
        self.last_id += 1;
        let pull = PeerMessage::HistoryPull { id: self.last_id, before: 0, received: 0 };
        cx.out.send(peer, link, Lane::Bulk, pull);
    }

    fn end_if_over(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>) -> Option<EmptyFetch> {
        let fetch = self.fetch.as_mut()?;
        if !fetch.pages.is_empty() || fetch.backfill.has_revisions() {
            fetch.active_at = cx.now;
            return None;
        }
        let is_silent = cx.is_overdue(fetch.active_at.plus(self.backoff_us), HISTORY_PAGE);
        if is_silent && self.backoff_us < STALLED_TRANSFER.base_us {
            self.backoff_us = 2 * self.backoff_us + HISTORY_PAGE.base_us;
        }
        if !is_silent && !fetch.is_ended && cx.peers.link(fetch.peer) == Some(fetch.link) {
            return None;
        }
        let is_peer_lacking = fetch.is_ended && !fetch.is_peer_complete;
        let ended =
            EmptyFetch { peer: fetch.peer, id: fetch.id, before: fetch.before, is_peer_lacking };
        self.abandon(cx.engine);
        self.retry_at = cx.now.plus(PEER_RETRY_US);
        Some(ended)
    }

    /// Asks the next peer in turn. The leader is first, because it sees the commit latency.
    fn start(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>, before: u64) {
        let peers: Vec<_> = cx.peers.links().collect();
        let is_next = |(id, _): &&(NodeId, Link)| match self.last_peer {
            None => cx.raft.leader() == Some(*id),
            Some(last) => *id > last,
        };
        let Some(&(peer, link)) = peers.iter().find(is_next).or(peers.first()) else { return };
        (self.last_peer, self.last_id) = (Some(peer), self.last_id + 1);
        let fetch = self.fetch.insert(Fetch {
            peer,
            link,
            id: self.last_id,
            before,
            backfill: Backfill::new(self.value_bytes_max),
            pages: VecDeque::new(),
            decoded_bytes: 0,
            batches: Vec::new(),
            placed: 0,
            committed: 0,
            active_at: cx.now,
            is_ended: false,
            is_behind: false,
            is_peer_complete: false,
        });
        fetch.pull(cx.out);
    }

    /// Queues a page. An empty one ends the fetch.
    pub(super) fn page_arrived(
        &mut self,
        from: NodeId,
        id: u64,
        is_complete: bool,
        bytes: Bytes,
        now: Micros,
    ) {
        let Some(fetch) = self.fetch.as_mut().filter(|it| (it.peer, it.id) == (from, id)) else {
            return;
        };
        (fetch.active_at, fetch.is_peer_complete) = (now, is_complete);
        if bytes.is_empty() {
            fetch.is_ended = true;
        } else {
            fetch.pages.push_back(bytes);
        }
    }

    /// Records that a batch of values is durable, if it holds history.
    pub(super) fn placed(&mut self, engine: &mut Engine<impl Disk>, id: u64, location: Location) {
        if let Some(fetch) = self.fetch.as_mut().filter(|it| it.batches.get(it.placed) == Some(&id))
        {
            fetch.placed += 1;
            fetch.backfill.set_batch_location(location);
        } else if self.abandoned.extract_if(.., |it| *it == id).count() > 0 {
            engine.commit_repaired_values(id);
        }
    }

    /// Whether [`HistoryReceiver::advance`] has work now.
    pub(super) fn is_busy(&self, engine: &Engine<impl Disk>) -> bool {
        self.fetch.as_ref().is_some_and(|fetch| fetch.is_behind || fetch.can_decode(engine))
    }

    /// Adds durable revisions to the state, and decodes one page.
    pub(super) fn advance(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>) {
        if let Err(reason) = self.try_advance(cx) {
            let from = self.last_peer.map(|peer| peer.0);
            tracing::warn!(from, reason, "history rejected; asking another peer");
            self.abandon(cx.engine);
            self.retry_at = cx.now.plus(HISTORY_PAGE.base_us);
        }
    }

    fn try_advance(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>) -> Result<(), String> {
        let Some(fetch) = &mut self.fetch else { return Ok(()) };
        let state = cx.state.read();
        let can_add = state.can_backfill() && state.missing_history().is_some();
        drop(state);
        if fetch.backfill.is_ready() && can_add {
            let added = cx.state.write().backfill(&mut fetch.backfill, TURN_CHANGES_MAX);
            added.map_err(|error| error.to_string())?;
            fetch.commit(cx.engine, fetch.backfill.finished_batches());
            self.warn_at = Some(cx.deadline(STALLED_TRANSFER));
            self.awaited_until = cx.deadline(HISTORY_PROGRESS);
        }
        if fetch.can_decode(cx.engine)
            && let Some(page) = fetch.pages.pop_front()
        {
            for batch in fetch.backfill.push(&page).map_err(|error| error.to_string())? {
                if batch.len() > self.value_bytes_max {
                    return Err("a value is too large for this node's log".to_owned());
                }
                fetch.batches.push(cx.engine.append_repaired_values(batch));
            }
            fetch.decoded_bytes += page.len() as u64;
            self.saver.received(page.len() as u64);
            fetch.pull(cx.out);
        }
        fetch.is_behind = fetch.backfill.is_ready() && can_add;
        Ok(())
    }

    /// Drops the fetch, with everything that is not yet part of the state.
    pub(super) fn abandon(&mut self, engine: &mut Engine<impl Disk>) {
        if let Some(mut fetch) = self.fetch.take() {
            fetch.commit(engine, fetch.placed);
            self.abandoned.extend(&fetch.batches[fetch.placed..]);
        }
    }

    /// Handles a repair's commit, which has also released the batches that the state does not
    /// reference yet. The engine may free those.
    pub(super) fn repair_committed(&mut self, engine: &mut Engine<impl Disk>) {
        if self.fetch.as_ref().is_some_and(|fetch| fetch.committed < fetch.placed) {
            self.abandon(engine);
        }
    }
}

impl Fetch {
    fn pull(&self, out: &mut impl Outbox) {
        let (id, before, received) = (self.id, self.before, self.decoded_bytes);
        out.send(
            self.peer,
            self.link,
            Lane::Bulk,
            PeerMessage::HistoryPull { id, before, received },
        );
    }

    fn can_decode(&self, engine: &Engine<impl Disk>) -> bool {
        !self.pages.is_empty()
            && !self.backfill.is_ready()
            && self.batches.len() - self.placed < BATCHES_MAX
            && has_space_for_history(engine)
    }

    /// Commits the first `count` batches.
    fn commit(&mut self, engine: &mut Engine<impl Disk>, count: usize) {
        if count > self.committed {
            engine.commit_repaired_values(self.batches[count - 1]);
            self.committed = count;
        }
    }
}

/// Tells the operator how to give up the history that this node lacks.
pub(super) fn compaction_advice(state: &State) -> String {
    let revision = state.missing_history().map_or(0, |missing| missing.end);
    // A client cannot compact beyond the current revision.
    let first = if revision > state.revision() { "write any key and " } else { "" };
    format!("{first}run `holdfast compact {revision}`")
}
