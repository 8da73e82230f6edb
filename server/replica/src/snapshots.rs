//! Snapshot transfer between peers. The receiver pulls the snapshot chunk by chunk.
//!
//! The sender pins its newest checkpoint until the Raft core ends the attempt, and replaces value
//! locations with the values as it streams. The receiver writes the values to its own disk,
//! rebuilds the state, and writes it as a checkpoint. No old data is touched before that file is
//! durable and verified (P18). If the disk fills up, the receiver discards everything it has
//! written and retries after a backoff (P17).
//!
//! An interrupted transfer resumes at its offset: the sender keeps the checkpoint pinned for a
//! while, and the receiver keeps what it has received, even across a restart.

use engine::disk::Disk;
use raft::{SnapshotMeta, SnapshotOrder};

use crate::log_store::log_id_of;
use crate::{Outbox, Replica};

mod backoff;
mod install;
mod receiver;
mod resume;
mod sender;

pub(crate) use backoff::Backoff;
pub(crate) use receiver::{Attempt, Progress, Receiver, lack_of_room};
pub(crate) use sender::{SendContext, Senders};

/// How long each side of an interrupted transfer waits for it to resume.
pub(crate) const RESUME_TIMEOUT_US: u64 = 60_000_000;

/// The size of a chunk, unless a single value is larger.
const CHUNK_BYTES: usize = 1 << 20;

impl<D: Disk, O: Outbox> Replica<D, O> {
    pub(crate) fn handle_snapshot_order(&mut self, order: SnapshotOrder) {
        match order {
            SnapshotOrder::Send { id, peer, link } => {
                match self.senders.begin(&mut self.engine, (id, peer, link)) {
                    Some(info) => {
                        let last = log_id_of(info.at);
                        let membership = self.raft.membership_at(last.index).cloned();
                        let membership =
                            membership.expect("the log has the checkpoint's membership");
                        self.raft.snapshot_offered(id, SnapshotMeta { last, membership });
                    }
                    None => self.checkpointer.request(),
                }
            }
            SnapshotOrder::StopSending { id } => {
                self.senders.end(&mut self.engine, id, (&self.peers, self.now));
            }
            SnapshotOrder::Install { id, meta, from, send } => {
                self.install(Attempt { id, from, send }, meta);
            }
            SnapshotOrder::StopInstalling { id } => self.stop_installing(id),
        }
    }

    pub(crate) fn offer_waiting_snapshots(&mut self) {
        for (id, peer, link) in self.senders.take_waiting() {
            self.handle_snapshot_order(SnapshotOrder::Send { id, peer, link });
        }
    }
}
