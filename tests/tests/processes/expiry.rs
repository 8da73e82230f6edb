//! Keys with a TTL and ephemeral keys, tested against real processes.

use std::collections::BTreeSet;
use std::time::Duration;

use client::{KeyRange, Watch};
use tests::cluster::{Observe, connect};

use super::{ready, run, runtime, three_nodes};

const TTL: Duration = Duration::from_secs(1);

/// A new leader expires keys whose TTL has passed and keys whose session has timed out.
#[test]
fn ttl_and_ephemeral_keys_expire_after_failover() {
    run(async {
        let mut cluster = three_nodes();
        let client = ready(&cluster).await;
        let mut watcher = client.watch(Watch::new(KeyRange::prefix("m/"))).await.unwrap();
        let owner = runtime();
        let endpoints = cluster.endpoints();
        let here = owner.spawn(async move {
            let client = connect(&endpoints);
            let session = client.session(TTL, "worker").await.unwrap();
            session.put_ephemeral("m/here", "").await.unwrap();
            session
        });
        // Wait until the session and its ephemeral key exist. The client that owns the session will
        // later be shut down without closing it.
        let session = here.await.unwrap();
        for key in ["m/seen", "m/kept"] {
            client.put_with_ttl(key, "1", TTL).await.unwrap();
        }
        client.put("m/kept", "2").await.unwrap();
        let leader = cluster.leader().await;
        cluster.kill(leader);
        owner.shutdown_background();
        std::mem::forget(session);

        let mut ended = BTreeSet::new();
        while ended.len() < 2 {
            let events = watcher.next().await.expect("the cluster is available");
            ended.extend(events.into_iter().filter(|event| event.item.is_none()).map(|it| it.key));
        }
        assert!(ended.iter().eq([&b"m/here"[..], b"m/seen"]), "{ended:?}");
        assert_eq!(client.get("m/kept").await.unwrap().item.unwrap().value, "2");
    });
}
