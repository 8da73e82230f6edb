//! The Snapshot call.

use std::io::Cursor;

use etcd_api::{PutRequest, SnapshotResponse};
use etcd_snapshot::{Change, Snapshot};

use crate::harness::Cluster;

#[tokio::test]
async fn snapshot_from_a_follower_holds_one_revision_with_its_leases() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(cluster.follower()).await;
    client.grant(7, 30).await.unwrap();
    client.write(PutRequest { lease: 7, ..PutRequest::new("b", vec![7; 100_000]) }).await.unwrap();
    client.put("a", "v").await.unwrap();
    client.put("a", vec![7; 200_000]).await.unwrap();

    let mut stream = client.server_stream("Maintenance/Snapshot", ()).await;
    let first: SnapshotResponse = stream.message().await;
    assert_eq!(first.version, "3.7.0");
    client.put("later", "v").await.unwrap();
    let mut file = first.blob.to_vec();
    while let Some(response) = stream.next().await.unwrap() {
        file.extend(response.blob);
    }
    let digest_bytes = 32;
    assert_eq!((file.len() - first.blob.len() - digest_bytes) as u64, first.remaining_bytes);

    let mut snapshot = Snapshot::open(Cursor::new(file)).unwrap();
    snapshot.verify_digest().unwrap();
    let leases = snapshot.leases().unwrap();
    assert_eq!(leases.iter().map(|it| (it.id, it.ttl)).collect::<Vec<_>>(), [(7, 30)]);
    let (mut changes, mut keys) = (snapshot.changes().unwrap(), Vec::new());
    while let Some(Change::Put(it)) = changes.next_change().unwrap() {
        keys.push((
            it.key,
            it.value.len(),
            it.create_revision,
            it.mod_revision,
            it.version,
            it.lease,
        ));
    }
    assert_eq!(keys, [("b".into(), 100_000, 2, 2, 1, 7), ("a".into(), 200_000, 3, 4, 2, 0)]);
    assert_eq!(changes.revision(), 4);
}
