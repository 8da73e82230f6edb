//! Tests of the conveniences of the API, and of the traits that applications rely on.

use std::fmt::Debug;
use std::panic::{RefUnwindSafe, UnwindSafe};

use client::{
    CommitOutcome, Leadership, LockGuard, Observer, OptimisticTxn, Pages, Pipeline, Session, copy,
};
use futures_util::{StreamExt, TryStreamExt};

use super::*;

#[test]
fn handles_and_their_futures_keep_their_traits() {
    fn handle<T: Debug + Send + Sync + Unpin>() {}
    fn unwind_safe<T: UnwindSafe + RefUnwindSafe>() {}
    fn shareable(_: impl Future + Send + Sync) {}
    handle::<(Client, Session, LockGuard, Leadership, Observer, Watcher)>();
    handle::<(Pages, OptimisticTxn, Pipeline, BulkClient, Connection)>();
    unwind_safe::<(Client, Pages, OptimisticTxn)>();
    _ = |session: Session, mut watcher: Watcher, mut pipeline: Pipeline| {
        shareable(session.client().get("k"));
        shareable(session.client().lock("l", Wait::Try, TTL, ""));
        shareable(session.campaign("l", "v", Wait::Try));
        shareable(session.lost());
        shareable(watcher.next());
        shareable(pipeline.run());
    };
}

#[tokio::test]
async fn borrowed_arguments_and_numbers_take_one_step() {
    let node = Fake::leader().await;
    let client = Client::connect_to([node.addr().as_str()], ClientOptions::default()).unwrap();
    let key = String::from("k");
    assert_eq!(client.get_number(&key).await, Ok(None));
    client.put_ref(&key, b"41").await.unwrap();
    client.add(copy(&key), 1).await.unwrap();
    assert_eq!(client.get_number(&key).await, Ok(Some(42)));
    assert_eq!(client.get_ref(&key).await.unwrap().value(), Some(&b"42"[..]));
    client.put_ref(&key, "text").await.unwrap();
    assert_eq!(client.get_number(&key).await.unwrap_err().code(), ErrorCode::NotACounter);
    assert_eq!(client.delete_ref(&key).await.unwrap().deleted, 1);
}

#[tokio::test]
async fn held_lock_and_conflict_are_not_mistaken_for_success() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    let guard = client.acquire("l", Wait::Try, TTL, "test").await.unwrap();
    let error = guard.session().acquire("l", Wait::Try).await.unwrap_err();
    assert_eq!(error, Error::LockUnavailable { name: "l".into() });
    let options = client::LockOptions::default();
    let in_session = guard.session().acquire_with(["l"], options, Wait::Try).await;
    assert_eq!(in_session.unwrap_err(), error);
    let alone = client.acquire_with(["l"], options, Wait::Try, TTL, "test").await;
    assert_eq!(alone.unwrap_err(), error);

    let mut draft = client.draft();
    for expected in [CommitOutcome::Conflict, CommitOutcome::Committed] {
        draft.get("k").await.unwrap();
        draft.put("k", "draft");
        if expected == CommitOutcome::Conflict {
            client.put("k", "other").await.unwrap();
        }
        assert_eq!(draft.try_commit().await, Ok(expected));
    }
}

#[tokio::test]
async fn pages_watchers_and_observers_are_streams() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    client.put("a", "1").await.unwrap();
    client.put("b", "2").await.unwrap();
    let pages = client.pages(Scan { limit: 1, ..Scan::new(KeyRange::all()) });
    assert_eq!(pages.try_collect::<Vec<_>>().await.unwrap().len(), 2);
    let mut sizes = client.mirror(KeyRange::all()).map_ok(|events| events.len());
    assert_eq!(in_time(sizes.next()).await, Some(Ok(2)));
    assert_eq!(in_time(client.observe("l").try_next()).await, Ok(Some(None)));
}
