//! Clients that send more requests than the node can serve.

use std::io;

use etcd_api::client::method;
use etcd_api::{PutRequest, TxnRequest, WatchCreateRequest};
use protocol::{Operation, Origin, Request, Watch};
use znode::client::{self as zookeeper, ANY_VERSION};

use super::super::quiet::Phase;
use super::super::scene::{Scene, key, value};
use super::super::wire::{Api, Op, below, range_below};

const PARENT: &str = "/traffic";

pub(super) async fn bulk_writer(scene: Scene) -> io::Result<()> {
    start_bulk_writer(&scene).await?;
    scene.compare_throughput().await;
    Ok(())
}

pub(super) async fn bulk_writer_alone(scene: Scene) -> io::Result<()> {
    start_bulk_writer(&scene).await?;
    scene.measure(Phase::Strain).await;
    Ok(())
}

async fn start_bulk_writer(scene: &Scene) -> io::Result<()> {
    let (keys, value) = (scene.count(10_000), value(1024));
    scene.fill(PARENT, keys, value.len()).await?;
    scene.flood(16, scene.count(4_000), move |n| Op::Put(key(PARENT, n % keys), value.clone()));
    Ok(())
}

pub(super) async fn large_values(scene: Scene) -> io::Result<()> {
    let value = value(1_000_000);
    scene.fill(PARENT, 8, 0).await?;
    scene.flood(scene.count(16), 8, move |n| Op::Put(key(PARENT, n % 8), value.clone()));
    scene.measure(Phase::Strain).await;
    Ok(())
}

pub(super) async fn large_transactions(scene: Scene) -> io::Result<()> {
    // etcd limits a transaction to 128 operations.
    let count = if scene.api == Api::Etcd { 128 } else { scene.count(10_000) };
    scene.fill(PARENT, count, 0).await?;
    let (keys, value) = ((0..count).map(|number| key(PARENT, number)), value(32));
    let op = match scene.api {
        Api::Native => Op::Native(Request::Transaction {
            origin: Origin::NONE,
            operations: keys.map(|key| Operation::put(key, value.clone())).collect(),
        }),
        Api::Etcd | Api::Gateway => {
            let success = keys.map(|key| PutRequest::new(key, value.clone()).into()).collect();
            Op::etcd(method::TXN, TxnRequest { success, ..TxnRequest::default() })
        }
        Api::Zookeeper => {
            let writes = keys.map(|key| zookeeper::Request::set_data(&key, &value, ANY_VERSION));
            Op::Zookeeper(zookeeper::Request::multi(&writes.collect::<Vec<_>>()))
        }
    };
    scene.flood(8, 4, move |_| op.clone());
    scene.measure(Phase::Strain).await;
    Ok(())
}

pub(super) async fn greedy_reader(scene: Scene) -> io::Result<()> {
    let keys = scene.count(10_000);
    scene.fill(PARENT, keys, 1024).await?;
    scene.flood(16, scene.count(4_000), move |n| Op::Get(key(PARENT, n % keys)));
    scene.measure(Phase::Strain).await;
    Ok(())
}

pub(super) async fn list_storm(scene: Scene) -> io::Result<()> {
    scene.fill(PARENT, scene.count(50_000), 100).await?;
    scene.flood(scene.count(32), 1, |_| Op::List(PARENT));
    scene.measure(Phase::Strain).await;
    Ok(())
}

pub(super) async fn watch_fanout(scene: Scene) -> io::Result<()> {
    let value = value(256);
    scene.fill(PARENT, 1, 0).await?;
    scene.repeat(scene.count(500), async |scene| {
        let mut wire = scene.open().await?;
        wire.send(Op::WatchBelow(PARENT));
        scene.idle(&mut wire).await
    });
    scene.flood(1, 64, move |_| Op::Put(key(PARENT, 0), value.clone()));
    scene.measure(Phase::Strain).await;
    Ok(())
}

pub(super) async fn history_replay(scene: Scene) -> io::Result<()> {
    let changes = scene.count(50_000);
    scene.fill(PARENT, changes, 100).await?;
    if scene.api == Api::Native {
        let watch = Watch { wait: false, ..Watch::after(range_below(PARENT), 1) };
        scene.flood(scene.count(50), 8, move |_| Op::Native(Request::Watch(watch.clone())));
    } else {
        scene.repeat(scene.count(50), async move |scene| {
            let (key, end) = below(PARENT);
            let create =
                WatchCreateRequest { start_revision: 1, ..WatchCreateRequest::new(key, end) };
            let mut watch = scene.channel().await?.watch(create).await?;
            let mut received = 0;
            while received < changes {
                received += watch.next().await?.events.len();
            }
            scene.record(Ok(value(0)));
            Ok(())
        });
    }
    scene.measure(Phase::Strain).await;
    Ok(())
}
