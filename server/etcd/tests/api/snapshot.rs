//! The Snapshot call.

use std::io::Cursor;

use etcd_api::{
    LeaseGrantRequest, LeaseGrantResponse, PutRequest, PutResponse, SnapshotRequest,
    SnapshotResponse,
};
use etcd_snapshot::{Change, Snapshot};

use crate::harness::{Client, Cluster};

async fn put(client: &Client, key: &'static str, value_bytes: usize, lease: i64) {
    let value = vec![b'v'; value_bytes].into();
    let request = PutRequest { key: key.into(), value, lease, ..PutRequest::default() };
    client.call::<PutResponse>("KV/Put", request).await.unwrap();
}

#[tokio::test]
async fn snapshot_from_a_follower_holds_one_revision_with_its_leases() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(cluster.follower()).await;
    let grant = LeaseGrantRequest { id: 7, ttl: 30 };
    client.call::<LeaseGrantResponse>("Lease/LeaseGrant", grant).await.unwrap();
    put(&client, "b", 100_000, 7).await;
    put(&client, "a", 1, 0).await;
    put(&client, "a", 200_000, 0).await;

    let mut stream = client.server_stream("Maintenance/Snapshot", SnapshotRequest {}).await;
    let first: SnapshotResponse = stream.message().await;
    assert_eq!(first.version, "3.7.0");
    put(&client, "later", 1, 0).await;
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
