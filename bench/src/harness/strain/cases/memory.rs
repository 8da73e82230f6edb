//! Clients that make the node hold memory.

use std::future::pending;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use etcd_api::client::{Channel, HeaderValue, frame, method};
use etcd_api::{LeaseKeepAliveRequest, PutRequest, RangeRequest, WatchCreateRequest};
use tokio::time::{sleep, timeout};
use znode::client::Request;
use znode::codes::op;

use super::super::owner::Owner;
use super::super::quiet::Phase;
use super::super::scene::{Scene, key, value};
use super::super::wire::{Api, Op, below};

const PARENT: &str = "/memory";
/// A parent whose children have paths of 55 bytes.
const WATCHED: &str = "/memory-of-watches-on-paths-of-the-usual-sizes";
const WATCHES_PER_CLIENT: usize = 4_000;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn idle_watches(scene: Scene) -> io::Result<()> {
    set_watches(&scene, 320).await
}

pub(super) async fn many_watches(scene: Scene) -> io::Result<()> {
    let watches = if scene.api == Api::Zookeeper { 10_000_000 } else { 1_000_000 };
    set_watches(&scene, watches / WATCHES_PER_CLIENT).await
}

/// Starts clients that watch the same keys, a few at a time. The measurement includes their start.
async fn set_watches(scene: &Scene, clients: usize) -> io::Result<()> {
    scene.fill(WATCHED, WATCHES_PER_CLIENT, 0).await?;
    scene.enter(Phase::Strain);
    for client in 0..scene.count(clients) {
        scene.repeat(1, async |scene| {
            let mut wire = scene.open().await?;
            let watches = (0..WATCHES_PER_CLIENT).map(|number| Op::Watch(key(WATCHED, number)));
            scene.pipeline(&mut wire, 1_000, watches).await?;
            scene.idle(&mut wire).await
        });
        let due = (client.saturating_sub(32) * WATCHES_PER_CLIENT) as u64;
        await_results(scene, due).await;
    }
    await_results(scene, (scene.count(clients) * WATCHES_PER_CLIENT) as u64).await;
    scene.measure(Phase::Strain).await;
    Ok(())
}

/// Waits until the node has served `count` requests, or has refused one.
async fn await_results(scene: &Scene, count: u64) {
    while scene.tally().served < count && scene.tally().refused == 0 {
        sleep(POLL_INTERVAL).await;
    }
}

/// The requests that read all of `keys` values below the parent.
fn read_all(api: Api, keys: usize) -> Vec<Op> {
    let keys = (0..keys).map(|number| key(PARENT, number));
    match api {
        Api::Native => keys.map(Op::Get).collect(),
        Api::Etcd | Api::Gateway => vec![Op::List(PARENT)],
        Api::Zookeeper => {
            let reads: Vec<_> = keys.map(|key| Request::get_data(&key, false)).collect();
            vec![Op::Zookeeper(Request::multi(&reads).with_opcode(op::MULTI_READ))]
        }
    }
}

pub(super) async fn pooled_responses(scene: Scene) -> io::Result<()> {
    scene.fill(PARENT, 100, 100_000).await?;
    scene.enter(Phase::Strain);
    let mut pool = Vec::new();
    for _ in 0..scene.count(80) {
        let mut wire = scene.open().await?;
        scene.pipeline(&mut wire, 100, read_all(scene.api, 100)).await?;
        pool.push(wire);
    }
    scene.measure(Phase::Strain).await;
    Ok(())
}

pub(super) async fn unread_responses(scene: Scene) -> io::Result<()> {
    let keys = scene.count(66);
    scene.fill(PARENT, keys, 1_000_000).await?;
    scene.send_and_stall(scene.count(60), read_all(scene.api, keys));
    scene.measure(Phase::Strain).await;
    Ok(())
}

pub(super) async fn abandoned_lists(scene: Scene) -> io::Result<()> {
    let keys = scene.count(200);
    scene.fill(PARENT, keys, 100_000).await?;
    scene.repeat(scene.count(16), async move |scene| {
        let mut wire = scene.open().await?;
        wire.send_only(read_all(scene.api, keys)).await?;
        scene.record(Ok(Bytes::new()));
        sleep(Duration::from_millis(5)).await;
        Ok(())
    });
    scene.measure(Phase::Strain).await;
    Ok(())
}

pub(super) async fn abandoned_writes(scene: Scene) -> io::Result<()> {
    scene.fill(PARENT, 1, 0).await?;
    let puts = vec![Op::Put(key(PARENT, 0), value(1_000_000)); 4];
    scene.repeat(scene.count(16), async move |scene| {
        let mut wire = scene.open().await?;
        wire.send_only(puts.clone()).await?;
        scene.record(Ok(Bytes::new()));
        sleep(Duration::from_millis(5)).await;
        Ok(())
    });
    scene.measure(Phase::Strain).await;
    Ok(())
}

pub(super) async fn canceled_lists(scene: Scene) -> io::Result<()> {
    scene.fill(PARENT, scene.count(20_000), 1_000).await?;
    scene.repeat(1, async |scene| {
        let (channel, (key, end)) = (scene.channel().await?, below(PARENT));
        let list = RangeRequest::new(key, end);
        loop {
            let call = channel.call::<_, ()>(method::RANGE, &list);
            timeout(Duration::from_millis(1), call).await.unwrap_or(Ok(()))?;
            scene.record(Ok(Bytes::new()));
        }
    });
    scene.measure(Phase::Strain).await;
    Ok(())
}

pub(super) async fn unread_watches(scene: Scene) -> io::Result<()> {
    let (watches, value) = (scene.count(220), value(10_000));
    scene.fill(PARENT, 1, 0).await?;
    if scene.api == Api::Etcd {
        scene.repeat(1, async move |scene| {
            read_only_keep_alives(scene.channel().await?, watches).await
        });
    } else {
        scene.send_and_stall(watches, vec![Op::WatchBelow(PARENT)]);
    }
    scene.flood(1, 1, move |_| Op::Put(key(PARENT, 0), value.clone()));
    scene.measure(Phase::Strain).await;
    Ok(())
}

/// Opens watch streams that it never reads, on a connection that still makes progress.
async fn read_only_keep_alives(channel: Channel, watches: usize) -> io::Result<()> {
    let mut unread = Vec::new();
    for _ in 0..watches {
        unread.push(channel.watch(WatchCreateRequest::new(key(PARENT, 0), "")).await?);
    }
    loop {
        let () = channel.call(method::LEASE_KEEP_ALIVE, &LeaseKeepAliveRequest { id: 1 }).await?;
        sleep(Duration::from_secs(1)).await;
    }
}

pub(super) async fn unread_deletes(scene: Scene) -> io::Result<()> {
    scene.fill(PARENT, 0, 0).await?;
    let keys = (0..scene.count(10_000)).map(|number| format!("{PARENT}/{number:0492}").into());
    let owner = Owner::open(&scene, keys).await?;
    let clients = scene.count(150);
    scene.send_and_stall(clients, vec![Op::WatchBelow(PARENT)]);
    await_results(&scene, clients as u64).await;
    scene.measure(Phase::Strain).await;
    owner.close(&scene).await?;
    scene.measure(Phase::Strain).await;
    Ok(())
}

pub(super) async fn unfinished_uploads(scene: Scene) -> io::Result<()> {
    let (key, value) = (key(PARENT, 0), value(1_000_000));
    if scene.api == Api::Etcd {
        let message = frame(&PutRequest::new(key, value));
        scene.repeat(scene.count(500), async move |scene| {
            let mut stream = scene.channel().await?.stream(method::PUT).await?;
            stream.send_raw(message.slice(..message.len() - 1), false)?;
            Ok(stream.message().await?)
        });
    } else {
        scene.repeat(scene.count(500), async move |scene| {
            let mut wire = scene.open().await?;
            wire.send(Op::Put(key.clone(), value.clone()));
            wire.withhold_last_byte();
            wire.receive().await?.map(drop).map_err(io::Error::other)
        });
    }
    scene.measure(Phase::Strain).await;
    Ok(())
}

pub(super) async fn large_headers(scene: Scene) -> io::Result<()> {
    let header = HeaderValue::from_bytes(&value(15_000)).expect("letters are a valid header");
    scene.repeat(1, async move |scene| {
        hold_streams(scene, scene.channel().await?.with("authorization", header.clone()), 14_000)
            .await
    });
    scene.measure(Phase::Strain).await;
    Ok(())
}

pub(super) async fn silent_streams(scene: Scene) -> io::Result<()> {
    scene.repeat(9, async |scene| hold_streams(scene, scene.channel().await?, 16_384).await);
    scene.measure(Phase::Strain).await;
    Ok(())
}

/// Opens watch streams, and sends no message on them.
async fn hold_streams(scene: &Scene, channel: Channel, count: usize) -> io::Result<()> {
    let mut streams = Vec::new();
    for number in 0..scene.count(count) {
        streams.push(channel.stream(method::WATCH).await?);
        scene.record(Ok(Bytes::new()));
        if number % 256 == 0 {
            tokio::task::yield_now().await;
        }
    }
    pending().await
}
