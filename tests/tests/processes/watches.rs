//! Watches, tested through the client API.

use bytes::Bytes;
use client::{ErrorCode, Event, EventKind, KeyRange, Operation, Watch, Watcher};
use protocol::{Request, Response};

use super::{one_node, ready, run, three_nodes};
use tests::cluster::{Observe, WAIT_TIMEOUT};

/// Collects at least `count` events.
async fn next(watcher: &mut Watcher, count: usize) -> Vec<Event> {
    let mut events = Vec::new();
    while events.len() < count {
        events.extend(watcher.next().await.expect("the cluster is available"));
    }
    events
}

/// An event as its revision, its key and its value.
type EventSummary<'a> = (u64, &'a [u8], Option<&'a [u8]>);

fn summarize(event: &Event) -> EventSummary<'_> {
    (event.revision, &event.key, event.item.as_ref().map(|item| &item.value[..]))
}

#[test]
fn watch_reports_only_changes_to_its_keys() {
    run(async {
        let cluster = one_node();
        let client = ready(&cluster).await;
        client.put("a/1", "old").await.unwrap();
        let mut watcher = client.watch(Watch::new(KeyRange::prefix("a/"))).await.unwrap();
        let mut deletes = client
            .watch(Watch {
                kind: EventKind::Deleted,
                previous: true,
                ..Watch::new(KeyRange::key("a/1"))
            })
            .await
            .unwrap();
        let large = Bytes::from(vec![b'x'; 100_000]);
        let revision = client.put("a/1", large.clone()).await.unwrap();
        client.put("b", "other").await.unwrap();
        let change =
            [Operation::put("a/2", "two"), Operation::put("b", "other"), Operation::delete("a/1")];
        client.transaction(change).await.unwrap();
        let events = next(&mut watcher, 3).await;
        let expected: [EventSummary<'_>; 3] = [
            (revision, b"a/1", Some(&large)),
            (revision + 2, b"a/2", Some(b"two")),
            (revision + 2, b"a/1", None),
        ];
        assert!(events.iter().map(summarize).eq(expected), "{events:?}");
        let events = next(&mut deletes, 1).await;
        assert_eq!((events.len(), summarize(&events[0])), (1, expected[2]));
        assert_eq!(events[0].previous.as_ref().unwrap().value, large);
    });
}

/// A watch that resumes on another connection or node must neither miss nor repeat events.
#[test]
fn watch_resumes_without_gaps_across_failovers() {
    const WRITES: u32 = 1_200;
    run(async {
        let mut cluster = three_nodes();
        let client = ready(&cluster).await;
        let mut watcher = client.mirror(KeyRange::prefix("n"));
        let writer = client.clone();
        let load = tokio::spawn(async move {
            let session = writer.session(WAIT_TIMEOUT, "writer").await.unwrap();
            for number in 0..WRITES {
                session.put("n", number.to_string()).await.unwrap();
                session.put("other", number.to_string()).await.unwrap();
            }
        });
        let mut events = Vec::new();
        while events.len() < WRITES as usize {
            let before = events.len();
            events.extend(watcher.next().await.unwrap());
            if before / 400 < events.len() / 400 {
                let leader = cluster.leader().await;
                cluster.kill(leader);
                cluster.start_node(leader);
            }
        }
        load.await.unwrap();
        let values = events.iter().map(|event| event.item.as_ref().unwrap().value.clone());
        let expected = (0..WRITES).map(|number| Bytes::from(number.to_string()));
        assert!(values.eq(expected));
        assert!(events.is_sorted_by_key(|event| event.revision));
    });
}

/// Regression test: each cancelled `next` call left a watch on the node, until the node hit its
/// limit.
#[test]
fn cancelled_polls_share_one_server_watch() {
    run(async {
        let cluster = one_node();
        let client = ready(&cluster).await;
        let mut watcher = client.watch(Watch::new(KeyRange::key("key"))).await.unwrap();
        for _ in 0..100 {
            let waited = tokio::time::timeout(std::time::Duration::from_millis(1), watcher.next());
            assert!(waited.await.is_err());
        }
        let Response::Figures(figures) = client.call(Request::Figures).await.unwrap() else {
            panic!("expected a statistics response")
        };
        let waiting = figures.iter().find(|figure| figure.name == "watches").unwrap();
        assert_eq!(waiting.value, 1);
        client.put("key", "value").await.unwrap();
        assert_eq!(next(&mut watcher, 1).await.len(), 1);
    });
}

/// A watcher that resumes from a compacted revision gets an error, so that it knows to reread the
/// keys.
#[test]
fn watch_from_a_compacted_revision_is_rejected() {
    run(async {
        let cluster = one_node();
        let client = ready(&cluster).await;
        for number in 0..10 {
            client.put("key", number.to_string()).await.unwrap();
        }
        let newest = client.get("key").await.unwrap().revision;
        client.compact(newest - 2).await.unwrap();
        let all = KeyRange::all();
        let late = client.watch(Watch::after(all.clone(), newest - 5)).await;
        assert_eq!(late.err().map(|error| error.code()), Some(ErrorCode::Compacted));
        let mut kept = client.watch(Watch::after(all, newest - 2)).await.unwrap();
        assert_eq!(next(&mut kept, 2).await.len(), 2);
    });
}
