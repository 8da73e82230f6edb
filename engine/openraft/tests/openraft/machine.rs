//! A state machine in memory, with its newest snapshot in a file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, fs, io};

use futures_util::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{EntryPayload, RaftSnapshotBuilder, Snapshot, SnapshotMeta, StoredMembership};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::Types;

/// A client numbers its writes from 0, and repeats each one until it is acknowledged.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Write {
    pub(crate) client: u64,
    pub(crate) sequence: u64,
    pub(crate) value: String,
}

impl fmt::Display for Write {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "write {} of client {}", self.sequence, self.client)
    }
}

/// A summary of one client's writes. It stops advancing at the first missing write.
#[derive(Clone, Copy, Default, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct History {
    pub(crate) writes: u64,
    hash: u64,
}

impl History {
    pub(crate) fn add(&mut self, write: &Write) {
        if write.sequence == self.writes {
            self.writes += 1;
            let mix = |hash: u64, byte| hash.wrapping_mul(31).wrapping_add(u64::from(byte));
            self.hash = write.value.bytes().fold(self.hash, mix);
        }
    }
}

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub(crate) struct State {
    pub(crate) applied: Option<LogIdOf<Types>>,
    membership: StoredMembershipOf<Types>,
    pub(crate) histories: BTreeMap<u64, History>,
}

impl State {
    pub(crate) fn into_snapshot(self) -> SnapshotOf<Types, State> {
        let last_membership = self.membership.clone();
        let meta = SnapshotMeta { last_log_id: self.applied, last_membership };
        Snapshot { meta, snapshot: self }
    }
}

#[derive(Clone)]
pub(crate) struct Machine {
    state: Arc<Mutex<State>>,
    /// The path of the snapshot. The lock orders a build and an install that overlap.
    file: Arc<Mutex<PathBuf>>,
}

impl Machine {
    /// Starts empty. Raft installs the stored snapshot.
    pub(crate) fn new(dir: &Path) -> Machine {
        Machine { state: Arc::default(), file: Arc::new(Mutex::new(dir.join("snapshot"))) }
    }

    pub(crate) fn state(&self) -> State {
        self.state.lock().clone()
    }

    #[expect(clippy::disallowed_methods, reason = "the page cache survives a killed process")]
    fn save(&self, state: &State) -> io::Result<()> {
        let file = self.file.lock();
        if load(&file)?.is_some_and(|stored| stored.applied >= state.applied) {
            return Ok(());
        }
        let temporary = file.with_extension("new");
        fs::write(&temporary, serde_json::to_vec(state)?)?;
        fs::rename(temporary, &*file)
    }
}

fn load(file: &Path) -> io::Result<Option<State>> {
    Ok(if file.exists() { Some(serde_json::from_slice(&fs::read(file)?)?) } else { None })
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = State;
    type SnapshotBuilder = Machine;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        let state = self.state();
        Ok((state.applied, state.membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            let mut state = self.state.lock();
            state.applied = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(write) => {
                    state.histories.entry(write.client).or_default().add(&write);
                }
                EntryPayload::Membership(membership) => {
                    state.membership = StoredMembership::new(state.applied, membership);
                }
            }
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Machine {
        self.clone()
    }

    async fn install_snapshot(&mut self, _: &SnapshotMetaOf<Types>, new: State) -> io::Result<()> {
        self.save(&new)?;
        *self.state.lock() = new;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, State>>> {
        Ok(load(&self.file.lock())?.map(State::into_snapshot))
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = State;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, State>> {
        let state = self.state();
        self.save(&state)?;
        Ok(state.into_snapshot())
    }
}
