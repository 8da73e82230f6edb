//! Tests of one log store. The suite of openraft never reopens a store, so the other tests do.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use holdfast_openraft::{LogStore, check_request};
use openraft::entry::RaftEntry;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::testing::{blank_ent, log_id};
use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::{EntryPayload, RaftLogReader, StorageError, Vote};
use tempfile::TempDir;

use crate::machine::{Machine, Write};
use crate::{Types, open_wal};

openraft::declare_raft_types!(Floats: D = f64, R = ());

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

/// Regression test: JSON changed the last digit of some floats, and stored infinity as `null`.
#[tokio::test]
async fn floats_are_read_back_exactly() {
    let (dir, mut random) = (kit::scratch::dir(), fastrand::Rng::with_seed(1));
    let mut floats: Vec<f64> = (0..1_000).map(|_| f64::from_bits(random.u64(..))).collect();
    floats.extend([f64::INFINITY, f64::NAN, -0.0]);
    let mut store = LogStore::<Floats>::new(open_wal(dir.path())).await.unwrap();
    let entries = (0..)
        .zip(&floats)
        .map(|(index, float)| EntryOf::<Floats>::new_normal(log_id::<Floats>(1, 0, index), *float));
    store.blocking_append(entries.collect::<Vec<_>>()).await.unwrap();
    let read = store.get_log_reader().await.try_get_log_entries(..).await.unwrap();
    assert_eq!(read.len(), floats.len());
    for (entry, float) in read.iter().zip(floats) {
        let EntryPayload::Normal(read) = entry.payload else { panic!("{entry:?}") };
        assert_eq!(read.to_bits(), float.to_bits(), "{float}");
    }
}

/// Regression test: an application could not know the limit, and an entry above it stopped the node.
#[tokio::test]
async fn largest_request_that_passes_the_check_can_be_stored() {
    let dir = kit::scratch::dir();
    let wal = open_wal(dir.path());
    let write = |bytes| Write { client: u64::MAX, sequence: u64::MAX, value: "v".repeat(bytes) };
    let mut sizes = (0..=wal.entry_bytes_max()).rev();
    let largest = sizes.find(|bytes| check_request(&wal, &write(*bytes)).is_ok()).unwrap();
    assert!(largest > 250 << 10, "{largest}");
    let mut store = LogStore::<Types>::new(wal).await.unwrap();
    let entry = EntryOf::<Types>::new_normal(id(u64::MAX, 0), write(largest));
    store.blocking_append([entry]).await.unwrap();
}

#[test]
fn request_that_cannot_be_decoded_is_refused() {
    #[derive(serde::Serialize, serde::Deserialize)]
    struct Lossy {
        #[serde(skip_serializing)]
        _field: u8,
    }
    let dir = kit::scratch::dir();
    let error = check_request(&open_wal(dir.path()), &Lossy { _field: 1 }).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
}

#[tokio::test]
async fn json_of_release_0_1_6_is_read() {
    let dir = kit::scratch::dir();
    let wal = open_wal(dir.path());
    wal.append(serde_json::to_vec(&entries(1, 0..1)[0]).unwrap()).unwrap();
    wal.set_metadata(serde_json::to_vec(&VoteOf::<Types>::new(2, 1)).unwrap()).unwrap();
    let mut store = LogStore::<Types>::new(wal).await.unwrap();
    store.blocking_append(entries(1, 1..2)).await.unwrap();
    assert_eq!(contents(&mut store).await, (None, vec![id(1, 0), id(1, 1)]));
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
