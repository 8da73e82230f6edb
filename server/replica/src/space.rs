//! Behavior when disk space is low, on this node or on a majority.
//!
//! ```text
//! space    the leader rejects                         a follower grants       both write
//! Plenty   nothing                                    half a slot at a time
//! Low      commands that add data: ResourceExhausted  a small credit          checkpoints that free slots
//! Full     the other commands too: TooManyRequests    no credit               a checkpoint
//! ```
//!
//! A follower does not know what an entry does before it is committed, so it signals low space
//! through its credit. The leader treats a majority's low space like its own, because entries that
//! a majority cannot store would block the entries that free space.
//!
//! A slot is freed two checkpoints after its last value is deleted, and each checkpoint needs a
//! newly applied entry. While clients cannot write, the leader therefore proposes an empty entry
//! every second.

use engine::Engine;
use engine::disk::Disk;
use protocol::ErrorCode;
use raft::Micros;
use state::State;

use crate::{Outbox, Replica, SpaceNeed, Stop};

/// The largest replication credit that a node grants its leader.
const CREDIT_BYTES_MAX: u32 = 32 << 20;

/// The credit of a node that is low on space. Entries that free space must still get through.
const CREDIT_LOW_BYTES: u32 = 64 << 10;

/// The credit of a full node that needs one more entry for the checkpoint that frees slots.
const CREDIT_NEXT_BYTES: u32 = 4 << 10;

/// Idle time after which the leader proposes an empty entry.
const EMPTY_AFTER_US: u64 = 1_000_000;

/// The retry delay suggested to a client whose write waits for a checkpoint.
const RETRY_AFTER_MS: u32 = 50;

/// Disk space accounting.
#[derive(Debug, Default)]
pub(crate) struct Space {
    /// Bytes of commands that were admitted in this turn but not yet passed to the engine.
    taken_bytes: u64,
    /// When the last command was admitted or the last empty entry proposed.
    last_entry: Micros,
    /// The log size, in quarter slots since the last checkpoint, at which the checkpoint size was
    /// last estimated.
    sized_at: Option<u64>,
}

impl Space {
    /// Accounts for an admitted command.
    pub(crate) fn take(&mut self, bytes: usize, now: Micros) {
        self.taken_bytes += bytes as u64;
        self.last_entry = now;
    }

    /// Records that all admitted commands were passed to the engine or rejected.
    pub(crate) fn handed_over(&mut self) {
        self.taken_bytes = 0;
    }

    /// Updates the engine's estimate of the next checkpoint's size, once per quarter slot of log.
    fn expect_checkpoint<D: Disk>(&mut self, engine: &mut Engine<D>, state: &State) {
        let part = engine.log_bytes_since_checkpoint() / (engine.meta().slot_bytes / 4);
        if self.sized_at != Some(part) {
            self.sized_at = Some(part);
            engine.expect_checkpoint(state.view_bytes_estimate());
        }
    }
}

impl<D: Disk, O: Outbox> Replica<D, O> {
    /// The space level of this node or of a majority, whichever is worse.
    pub(crate) fn room(&self) -> engine::SpaceLevel {
        let own = self.engine.space_level();
        let majority = match self.raft.quorum_credit_bytes() {
            Some(bytes) if bytes < CREDIT_LOW_BYTES => engine::SpaceLevel::Full,
            Some(bytes) if bytes == CREDIT_LOW_BYTES => engine::SpaceLevel::Low,
            Some(_) | None => engine::SpaceLevel::Plenty,
        };
        match (own, majority) {
            (engine::SpaceLevel::Full, _) | (_, engine::SpaceLevel::Full) => {
                engine::SpaceLevel::Full
            }
            (engine::SpaceLevel::Low, _) | (_, engine::SpaceLevel::Low) => engine::SpaceLevel::Low,
            (engine::SpaceLevel::Plenty, engine::SpaceLevel::Plenty) => engine::SpaceLevel::Plenty,
        }
    }

    /// Returns the error for a command of `bytes` bytes if there is no space for it.
    pub(crate) fn lack_of_room(&self, bytes: usize, needs: SpaceNeed) -> Option<protocol::Error> {
        let room = self.room();
        if needs == SpaceNeed::Needs && room != engine::SpaceLevel::Plenty {
            return Some(protocol::Error::not_done(
                ErrorCode::ResourceExhausted,
                "no disk space for new data on the leader or on a majority of the nodes; free \
                 space or delete keys",
            ));
        }
        let bytes = self.space.taken_bytes + bytes as u64;
        if room == engine::SpaceLevel::Full || bytes > self.engine.appendable_bytes() {
            let message =
                "the disk is overloaded: writes are waiting for a checkpoint or a free log file";
            let error = protocol::Error::not_done(ErrorCode::TooManyRequests, message);
            return Some(error.with_retry_after_ms(RETRY_AFTER_MS));
        }
        None
    }

    /// Handles a change of the local space level.
    pub(crate) fn handle_room(&mut self, room: engine::SpaceLevel) {
        match room {
            engine::SpaceLevel::Low => {
                tracing::warn!("the disk is full: new data is rejected until space is freed");
            }
            engine::SpaceLevel::Full => {
                tracing::warn!("the disk is full: all writes are waiting for a checkpoint");
            }
            engine::SpaceLevel::Plenty => tracing::info!("disk space is available again"),
        }
        self.mind_space();
    }

    /// Updates checkpoint pressure and replication credit. Runs every tick.
    pub(crate) fn mind_space(&mut self) {
        self.space.expect_checkpoint(&mut self.engine, &self.state.read());
        let is_moved = self.applied.index.0 > self.newest_checkpoint();
        let frees = self.would_free();
        let is_urgent = frees || self.engine.space_level() == engine::SpaceLevel::Full;
        self.checkpointer.set_needs_space(is_moved && is_urgent);
        let needs_entry = frees && !is_moved;
        self.raft.set_credit(self.credit_bytes(needs_entry));
        if needs_entry || self.room() != engine::SpaceLevel::Plenty {
            self.maybe_propose_empty();
        }
    }

    /// Whether slots are scarce and two checkpoints would free at least one. Unless space is low,
    /// the checkpoints must also free more than they write.
    fn would_free(&self) -> bool {
        if !self.engine.is_short_of_slots() {
            return false;
        }
        let state = self.state.read();
        let has_room = self.engine.space_level() == engine::SpaceLevel::Plenty;
        // When space is low, the leader compacts all history, so superseded values will not hold
        // their slots for long.
        let superseded_bytes = |slot| if has_room { state.superseded_bytes(slot) } else { 0 };
        let live_bytes = |slot| state.live_bytes(slot) + superseded_bytes(slot);
        let bytes = self.engine.freeable_bytes(self.applied.index.0, &live_bytes);
        let newest = self.engine.checkpoints().first().map_or(0, |info| info.body_bytes);
        let is_worth_it = bytes >= newest.saturating_mul(2);
        bytes >= self.engine.meta().slot_bytes && (is_worth_it || !has_room)
    }

    fn credit_bytes(&self, needs_entry: bool) -> u32 {
        match self.engine.space_level() {
            engine::SpaceLevel::Plenty => {
                let half = self.engine.meta().slot_bytes / 2;
                u32::try_from(half).unwrap_or(u32::MAX).min(CREDIT_BYTES_MAX)
            }
            engine::SpaceLevel::Low => CREDIT_LOW_BYTES,
            engine::SpaceLevel::Full if needs_entry => CREDIT_NEXT_BYTES,
            engine::SpaceLevel::Full => 0,
        }
    }

    /// Proposes an empty entry if the log has been idle and this node is a leader that is not
    /// shutting down.
    fn maybe_propose_empty(&mut self) {
        let is_due = self.now.0 >= self.space.last_entry.0 + EMPTY_AFTER_US;
        if is_due && self.stop == Stop::No && self.raft.propose_noop().is_ok() {
            self.space.last_entry = self.now;
        }
    }
}
