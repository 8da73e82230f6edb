//! Tests of one log store. The suite of openraft never reopens a store, so the other tests do.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use holdfast_openraft::LogStore;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::testing::{blank_ent, log_id};
use openraft::type_config::alias::{EntryOf, LogIdOf};
use openraft::{RaftLogReader, StorageError, Vote};
use tempfile::TempDir;

use crate::machine::Machine;
use crate::{Types, open_wal};

struct Builder;

impl StoreBuilder<Types, LogStore<Types>, Machine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore<Types>, Machine), StorageError<Types>> {
        let dir = kit::scratch::dir();
        let (store, machine) = (open(&dir).await, Machine::new(dir.path()));
        Ok((dir, store, machine))
    }
}

async fn open(dir: &TempDir) -> LogStore<Types> {
    LogStore::new(open_wal(dir.path())).await.unwrap()
}

fn id(term: u64, index: u64) -> LogIdOf<Types> {
    log_id::<Types>(term, 0, index)
}

fn entries(term: u64, indices: Range<u64>) -> Vec<EntryOf<Types>> {
    indices.map(|index| blank_ent::<Types>(term, 0, index)).collect()
}

/// Returns the last purged log ID and the IDs of the stored entries.
async fn contents(store: &mut LogStore<Types>) -> (Option<LogIdOf<Types>>, Vec<LogIdOf<Types>>) {
    let state = store.get_log_state().await.unwrap();
    let entries = store.get_log_reader().await.try_get_log_entries(..).await.unwrap();
    let ids: Vec<_> = entries.iter().map(|entry| entry.log_id).collect();
    assert_eq!(state.last_log_id, ids.last().copied().or(state.last_purged_log_id));
    (state.last_purged_log_id, ids)
}

#[tokio::test]
async fn storage_suite_of_openraft_passes() {
    Suite::test_all(Builder).await.unwrap();
}

#[tokio::test]
async fn vote_truncation_purge_and_reset_survive_reopening() {
    let dir = kit::scratch::dir();
    let mut store = open(&dir).await;
    store.save_vote(&Vote::new(2, 1)).await.unwrap();
    store.blocking_append(entries(1, 0..6)).await.unwrap();
    store.truncate_after(Some(id(1, 2))).await.unwrap();
    store.blocking_append(entries(2, 3..4)).await.unwrap();
    store.purge(id(1, 1)).await.unwrap();
    drop(store);

    let mut store = open(&dir).await;
    assert_eq!(contents(&mut store).await, (Some(id(1, 1)), vec![id(1, 2), id(2, 3)]));
    store.purge(id(2, 5000)).await.unwrap();
    drop(store);

    let mut store = open(&dir).await;
    assert_eq!(contents(&mut store).await, (Some(id(2, 5000)), vec![]));
    assert_eq!(store.get_log_reader().await.read_vote().await.unwrap(), Some(Vote::new(2, 1)));
}

#[tokio::test]
async fn purge_that_stopped_after_its_checkpoint_is_completed() {
    let dir = kit::scratch::dir();
    let wal = open_wal(dir.path());
    let mut store = LogStore::<Types>::new(Arc::clone(&wal)).await.unwrap();
    store.blocking_append(entries(1, 0..3)).await.unwrap();
    wal.checkpoint(2, &serde_json::to_vec(&id(1, 1)).unwrap()).unwrap();
    drop((store, wal));

    assert_eq!(contents(&mut open(&dir).await).await, (Some(id(1, 1)), vec![id(1, 2)]));
}

#[tokio::test]
async fn append_that_skips_or_repeats_an_index_is_rejected() {
    let dir = kit::scratch::dir();
    let mut store = open(&dir).await;
    store.blocking_append(entries(1, 0..1)).await.unwrap();
    for indices in [0..1, 2..3] {
        let result = store.append(entries(1, indices), openraft::storage::IOFlushed::noop()).await;
        assert_eq!(result.unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }
    assert_eq!(contents(&mut store).await, (None, vec![id(1, 0)]));
}
