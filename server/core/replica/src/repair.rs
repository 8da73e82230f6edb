//! Repairs corrupt local data from peers, and serves the peers' requests for log entries.
//!
//! Corrupt log entries are requested by index and term. Unreadable values are fetched by key and
//! revision, and then rewritten locally. If this node cannot read entries that a follower needs,
//! the follower gets a snapshot instead.

use engine::disk::Disk;
use engine::{Entry, Location, ReadError};
use raft::{Batch, LoadId, LogIndex, Micros, NodeId};

use self::log_repair::{LogRepair, TermRange};
use self::value_fetch::{FetchContext, ValueFetches};
use self::value_repair::ValueRepair;
use crate::checkpointer::{Checkpointer, newest_checkpoint};
use crate::context::{Context, Requester};
use crate::error::ReplicaError;
use crate::input::Outbox;
use crate::log_store::batches_of;
use crate::values::{Purpose, Read, Values};

mod log_repair;
mod outstanding;
mod value_fetch;
mod value_repair;

pub(crate) use self::value_fetch::FetchReply;

/// All repairs in progress.
#[derive(Debug, Default)]
pub(crate) struct Repair {
    log: LogRepair,
    fetches: ValueFetches,
    values: ValueRepair,
    /// Pending log reads of the Raft core that hit corrupt entries. A follower needs those entries,
    /// and will get a snapshot instead.
    unreadable: Vec<LoadId>,
}

impl Repair {
    /// Requests the first range of corrupt log entries from a peer, if a request is due.
    pub(crate) fn request_entries(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>) {
        self.log.tick(&cx.raft.faulty(), cx.peers, cx.out, cx.now, cx.timing);
    }

    /// Serves a peer's request for log entries. `range` is their term, first index and last index.
    pub(crate) fn serve_entries(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        requester: Requester,
        range: TermRange,
    ) {
        self.log.serve(cx.engine, cx.out, requester, range);
    }

    /// Passes the entries from a peer's response to the Raft core. A late response is still valid,
    /// even if another peer has been asked since.
    pub(crate) fn handle_entries_reply(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        from: NodeId,
        id: u64,
        batches: &[Batch],
    ) {
        self.log.answered(from, id, batches);
        cx.peers.set_lacks_entries(batches.is_empty());
        cx.raft.repair(batches);
    }

    /// Handles a completed read of log entries, made for a peer or for the Raft core.
    pub(crate) fn handle_entries_read(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        id: u64,
        result: Result<Vec<Entry>, ReadError>,
        checkpointer: &mut Checkpointer,
    ) -> Result<(), ReplicaError> {
        if self.log.complete_peer_read(id, &result, cx.out) {
            return Ok(());
        }
        match result {
            Ok(entries) => cx.raft.loaded(LoadId(id), Some(batches_of(entries)?)),
            Err(ReadError::Gone { .. } | ReadError::Faulty(_)) => {
                cx.raft.loaded(LoadId(id), None);
            }
            Err(error) if cx.raft.replays(LoadId(id)) => {
                return Err(ReplicaError::Read(error.to_string()));
            }
            Err(error) => {
                tracing::error!(
                    %error,
                    "cannot read log entries for a peer; sending a snapshot instead"
                );
                self.unreadable.push(LoadId(id));
                self.check_unreadable(cx, checkpointer);
            }
        }
        Ok(())
    }

    /// Switches a follower to a snapshot when this node cannot read the log entries that the
    /// follower needs.
    ///
    /// The snapshot must reach past the corruption. So this function requests a checkpoint, and
    /// fails the Raft core's read only once a checkpoint covers the first unreadable entry. The
    /// checkpoint need not reach the end of the log, because committing the last entries may
    /// require that follower.
    pub(crate) fn check_unreadable(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        checkpointer: &mut Checkpointer,
    ) {
        let newest = LogIndex(newest_checkpoint(cx.engine));
        self.unreadable.retain(|load| {
            let waits = cx.raft.awaited(*load).is_some_and(|first| first > newest);
            if !waits {
                cx.raft.loaded(*load, None);
            }
            waits
        });
        if !self.unreadable.is_empty() {
            checkpointer.request();
        }
    }

    /// Starts fetching the unreadable values of a disk read from peers. Returns `None` if a fetch
    /// has started. Otherwise returns the read with its errors, for the caller to deliver.
    pub(crate) fn begin_fetch(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        read: Read,
    ) -> Option<Read> {
        self.with_fetches(cx, |fetches, cx| fetches.begin(read, cx))
    }

    /// Handles a peer's response to a request for a locally unreadable value. If this completes or
    /// fails the original disk read, returns that read.
    pub(crate) fn handle_value_reply(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        from: NodeId,
        id: u64,
        reply: FetchReply,
    ) -> Option<Read> {
        self.with_fetches(cx, |fetches, cx| fetches.answered(from, id, reply, cx))
    }

    /// Retries each overdue value fetch with the next peer. Returns the disk reads that have failed
    /// permanently.
    pub(crate) fn retry_fetches(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
    ) -> Vec<Read> {
        self.with_fetches(cx, ValueFetches::tick)
    }

    /// Abandons all fetches of values from peers, for shutdown. Returns the disk reads that were
    /// waiting for those values.
    pub(crate) fn abandon_fetches(&mut self) -> Vec<Read> {
        self.fetches.give_up()
    }

    /// Returns since when an unreadable value has blocked this node from applying entries, or
    /// `None` if it is not blocked. An entry is blocked while a value that it compares against is
    /// being fetched from peers.
    pub(crate) fn blocked_since(&self) -> Option<Micros> {
        self.fetches.blocked_since()
    }

    /// Whether this node is checking or repairing corrupt values, or cannot read log entries.
    pub(crate) fn is_active(&self) -> bool {
        self.values.is_scanning() || self.blocked_since().is_some() || !self.unreadable.is_empty()
    }

    /// Records that the scrubber found corruption in the log file `slot`. The live values in that
    /// file will be checked and repaired.
    pub(crate) fn add_corrupt_slot(&mut self, slot: u32) {
        self.values.add_corrupt_slot(slot);
    }

    /// Checks the next batch of live values in corrupt log files, by reading them from disk. An
    /// unreadable value is then repaired from a peer.
    pub(crate) fn scan(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        values: &mut Values,
    ) {
        if !self.values.is_scanning() {
            return;
        }
        let wanted = self.values.next_values(&cx.state.read());
        if !wanted.is_empty() {
            values.read(cx.engine, Purpose::Repair, wanted);
        }
    }

    /// Records that a batch of values in a corrupt log file has been checked. `lost` is the number
    /// of values that no node could supply.
    pub(crate) fn scan_completed(&mut self, lost: usize) {
        self.values.read_completed(lost);
    }

    /// Handles a batch of values that has become durable. If batch `id` holds a repaired value,
    /// updates the value's location in the state and returns `true`.
    pub(crate) fn handle_placed(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        id: u64,
        location: Location,
    ) -> bool {
        let is_rewrite = self.values.writes(id);
        if is_rewrite {
            self.values.placed(cx.engine, &mut cx.state.write(), id, location);
        }
        is_rewrite
    }

    /// Calls `operation` on the fetches in progress. Any values that peers have supplied are then
    /// rewritten to the local disk.
    fn with_fetches<O: Outbox, R>(
        &mut self,
        cx: &mut Context<'_, impl Disk, O>,
        operation: impl FnOnce(&mut ValueFetches, &mut FetchContext<'_, O>) -> R,
    ) -> R {
        let mut others = cx.raft.membership().members();
        others.retain(|id| *id != cx.raft.id());
        let state = cx.state.read();
        let result = operation(
            &mut self.fetches,
            &mut FetchContext {
                state: &state,
                others: &others,
                peers: cx.peers,
                out: cx.out,
                now: cx.now,
                timing: cx.timing,
            },
        );
        for (wanted, value) in self.fetches.take_fetched() {
            self.values.write(cx.engine, &state, wanted, &value);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use raft::Term;

    use super::*;
    use crate::peer_message::PeerMessage;
    use crate::testing::{Fixture, KEY, LINK, put_entry};

    #[test]
    fn request_for_missing_entries_gets_an_empty_response() {
        let mut node = Fixture::follower();
        let requester = Requester { peer: NodeId(3), link: LINK, id: 4 };
        Repair::default().serve_entries(
            &mut node.cx(),
            requester,
            (Term(1), LogIndex(5), LogIndex(6)),
        );
        assert_eq!(
            node.out.messages,
            [(NodeId(3), PeerMessage::Entries { id: 4, batches: Vec::new() })]
        );
    }

    #[test]
    fn empty_response_records_that_peers_lack_the_entries() {
        let mut node = Fixture::follower();
        Repair::default().handle_entries_reply(&mut node.cx(), NodeId(2), 1, &[]);
        assert!(node.peers.lacks_entries());
    }

    #[test]
    fn unreadable_compared_value_blocks_until_all_peers_refuse() {
        let (mut node, mut repair) = (Fixture::follower(), Repair::default());
        node.apply(&put_entry());
        let wanted = node.state.read().get(KEY).unwrap().value_request(KEY).unwrap();
        let results = vec![Err(ReadError::Beyond { last: engine::Position::default() })];
        let read =
            Read { purpose: Purpose::Compare(wanted.location), wanted: vec![wanted], results };
        assert!(repair.begin_fetch(&mut node.cx(), read).is_none());
        for peer in [2, 3] {
            assert_eq!(repair.blocked_since(), Some(node.now));
            let read =
                repair.handle_value_reply(&mut node.cx(), NodeId(peer), 1, FetchReply::Refusal);
            assert_eq!(read.is_some(), peer == 3);
        }
        assert_eq!(repair.blocked_since(), None);
    }
}
