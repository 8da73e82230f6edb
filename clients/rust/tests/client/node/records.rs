//! Tests of record readers.

use client::Records;
use futures_util::FutureExt;
use protocol::record_key;

use super::*;

fn key(position: u64) -> Bytes {
    record_key(b"log/", position)
}

/// Stores records, each in its own revision, and returns the last revision.
async fn store(client: &Client, positions: &[u64]) -> u64 {
    let mut revision = 0;
    for position in positions {
        revision = client.put(key(*position), "").await.unwrap();
    }
    revision
}

/// Returns the positions that a reader yields until it has passed `last`.
async fn read_to(records: &mut Records, last: u64) -> Vec<u64> {
    let mut positions = Vec::new();
    while records.position() <= last {
        let batch = in_time(records.next()).await.unwrap();
        assert_eq!(batch.last().map(|it| it.position + 1), Some(records.position()));
        positions.extend(batch.iter().map(|it| it.position));
    }
    positions
}

#[tokio::test]
async fn reader_misses_no_record_between_its_pages_and_its_watch() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    node.set_page_keys_max(2);
    store(&client, &[1, 2, 3, 4]).await;
    let mut records = client.records("log/", 2);
    assert_eq!(read_to(&mut records, 3).await, [2, 3]);
    client.compact(store(&client, &[5]).await).await.unwrap();
    assert_eq!(read_to(&mut records, 5).await, [4, 5]);
    store(&client, &[6, 7]).await;
    assert_eq!(read_to(&mut records, 7).await, [6, 7]);
}

#[tokio::test]
async fn reader_skips_other_keys_deletions_and_rewritten_records() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    node.set_page_keys_max(1);
    let mut records = client.records("log/", 0);
    // The first record comes from a page, and the second one from the watch.
    for position in [1, 2] {
        client.put([&key(position - 1)[..], b"/note"].concat(), "").await.unwrap();
        store(&client, &[position]).await;
        assert_eq!(read_to(&mut records, position).await, [position]);
        // No position follows the highest one, so a reader could not continue after it.
        store(&client, &[position, u64::MAX]).await;
        client.delete(key(position)).await.unwrap();
    }
}

#[tokio::test]
async fn reader_scans_no_key_after_the_records() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    node.set_page_keys_max(1);
    client.put("log/name", "").await.unwrap();
    store(&client, &[1]).await;
    let mut records = client.records("log/", 0);
    assert_eq!(read_to(&mut records, 1).await, [1]);
    store(&client, &[2]).await;
    node.inject(Fault::Reject(ErrorCode::PermissionDenied, Certainty::NotDone));
    assert_eq!(read_to(&mut records, 2).await, [2]);
}

#[tokio::test]
async fn reader_behind_compaction_reads_the_stored_records_again() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    store(&client, &[1]).await;
    let mut records = client.records("log/", 0);
    // The reader opens its watch only when it needs the next record.
    assert_eq!(read_to(&mut records, 1).await, [1]);
    client.compact(store(&client, &[2, 3]).await).await.unwrap();
    assert_eq!(read_to(&mut records, 3).await, [2, 3]);
}

#[tokio::test]
async fn reader_reports_errors_and_then_continues() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    store(&client, &[1]).await;
    let (mut records, denied) = (client.records("log/", 0), ErrorCode::PermissionDenied);
    node.inject(Fault::Reject(denied, Certainty::NotDone));
    assert_eq!(in_time(records.next()).await.unwrap_err().code(), denied);
    node.set_page_keys_max(0);
    assert!(matches!(in_time(records.next()).await, Err(Error::UnexpectedReply { .. })));
    node.set_page_keys_max(1);
    assert_eq!(read_to(&mut records, 1).await, [1]);

    let (result, ()) = tokio::join!(in_time(records.next()), async {
        node.until(|state| state.watches.len() == 1).await;
        node.fail_watches(denied);
    });
    assert_eq!(result.unwrap_err().code(), denied);
    store(&client, &[2]).await;
    assert_eq!(read_to(&mut records, 2).await, [2]);
}

#[tokio::test]
async fn cancelled_read_keeps_its_request_for_a_page() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    store(&client, &[1]).await;
    let mut records = client.records("log/", 0);
    assert!(records.next().now_or_never().is_none());
    client.settle().await.unwrap();
    assert_eq!(records.next().now_or_never().unwrap().unwrap().len(), 1);
}
