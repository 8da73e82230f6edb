//! Clients whose single requests need much work.

use std::io;

use etcd_api::client::method::{self, Method};
use etcd_api::compare::{CompareResult, CompareTarget, TargetUnion};
use etcd_api::range_request::{SortOrder, SortTarget};
use etcd_api::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, TxnRequest,
};
use protocol::{Condition, Filter, KeyRange, Operation, Origin, Property, Relation, Request, Scan};
use tokio::task::JoinSet;
use znode::client as zookeeper;
use znode::codes::op;

use super::super::owner::Owner;
use super::super::quiet::Phase;
use super::super::scene::{Scene, key, value};
use super::super::users::{self, TENANT};
use super::super::wire::{Api, Op, below, range_below};

const PARENT: &str = "/work";
const DELETE_RANGE: Method = Method::from_static("/etcdserverpb.KV/DeleteRange");

pub(super) async fn refill(scene: Scene) -> io::Result<()> {
    let keys = scene.count(2_000_000);
    scene.fill(PARENT, keys, 100).await?;
    // The writer starts with the key that an ordered purge would reach last.
    let write = move |n| Op::Put(key(PARENT, keys - 1 - n % keys), value(100));
    scene.flood(1, 1_000, write);
    scene.measure(Phase::Control).await;
    scene.stop_clients();
    let delete = if scene.api == Api::Native {
        Op::Native(Request::DeleteRange { origin: Origin::NONE, range: range_below(PARENT) })
    } else {
        let (key, end) = below(PARENT);
        Op::etcd(DELETE_RANGE, DeleteRangeRequest::new(key, end))
    };
    scene.enter(Phase::Strain);
    scene.open().await?.call(delete).await?;
    scene.flood(1, 1_000, write);
    scene.measure(Phase::Strain).await;
    Ok(())
}

pub(super) async fn session_close(scene: Scene) -> io::Result<()> {
    let owner = own_keys(&scene, 200_000).await?;
    scene.measure(Phase::Control).await;
    scene.enter(Phase::Strain);
    owner.close(&scene).await?;
    scene.measure(Phase::Strain).await;
    Ok(())
}

pub(super) async fn many_deletes(scene: Scene) -> io::Result<()> {
    let (ranges, keys) = (scene.count(500), scene.count(2_000));
    scene.fill(PARENT, ranges * keys, 0).await?;
    scene.measure(Phase::Control).await;
    let deletes = (0..ranges).map(|range| {
        let (start, end) = (key(PARENT, range * keys), key(PARENT, (range + 1) * keys));
        if scene.api == Api::Native {
            let range = KeyRange { start, end: Some(end) };
            Op::Native(Request::DeleteRange { origin: Origin::NONE, range })
        } else {
            Op::etcd(DELETE_RANGE, DeleteRangeRequest::new(start, end))
        }
    });
    scene.enter(Phase::Strain);
    scene.pipeline(&mut scene.open().await?, ranges, deletes).await?;
    scene.measure(Phase::Strain).await;
    Ok(())
}

pub(super) async fn range_conditions(scene: Scene) -> io::Result<()> {
    scene.fill(PARENT, scene.count(25_000), 0).await?;
    let op = if scene.api == Api::Native {
        let KeyRange { start, end } = range_below(PARENT);
        let (property, relation) = (Property::Version, Relation::Greater);
        let exist = Condition::Number { start, end, property, relation, number: 0 };
        let operations = vec![Operation::Require(exist), Operation::put(PARENT, "")];
        Op::Native(Request::Transaction { origin: Origin::NONE, operations })
    } else {
        let (key, range_end) = below(PARENT);
        let exist = Compare {
            result: CompareResult::Greater as i32,
            target: CompareTarget::Version as i32,
            target_union: Some(TargetUnion::Version(0)),
            key,
            range_end,
        };
        let (compare, success) = (vec![exist], vec![PutRequest::new(PARENT, "").into()]);
        Op::etcd(method::TXN, TxnRequest { compare, success, failure: Vec::new() })
    };
    scene.flood(4, scene.count(1_000), move |_| op.clone());
    scene.measure(Phase::Strain).await;
    Ok(())
}

async fn own_keys(scene: &Scene, count: usize) -> io::Result<Owner> {
    scene.fill(PARENT, 0, 0).await?;
    Owner::open(scene, (0..scene.count(count)).map(|number| key(PARENT, number))).await
}

pub(super) async fn value_comparisons(scene: Scene) -> io::Result<()> {
    let count = scene.count(128);
    scene.fill(PARENT, count, 1_000_000).await?;
    let keys = (0..count).map(|number| key(PARENT, number));
    let op = if scene.api == Api::Native {
        let greater =
            |key| Condition::Value { key, relation: Relation::Greater, value: "a".into() };
        let mut operations: Vec<_> = keys.map(greater).map(Operation::Require).collect();
        operations.push(Operation::put(PARENT, ""));
        Op::Native(Request::Transaction { origin: Origin::NONE, operations })
    } else {
        let greater = |key| Compare {
            result: CompareResult::Greater as i32,
            target: CompareTarget::Value as i32,
            target_union: Some(TargetUnion::Value("a".into())),
            key,
            ..Compare::default()
        };
        let (compare, success) =
            (keys.map(greater).collect(), vec![PutRequest::new(PARENT, "").into()]);
        Op::etcd(method::TXN, TxnRequest { compare, success, failure: Vec::new() })
    };
    scene.flood(1, 1, move |_| op.clone());
    scene.measure(Phase::Strain).await;
    Ok(())
}

pub(super) async fn sorted_range(scene: Scene) -> io::Result<()> {
    scene.fill(PARENT, scene.count(7_000), 10_000).await?;
    let (key, end) = below(PARENT);
    let oldest = RangeRequest {
        sort_target: SortTarget::Create as i32,
        sort_order: SortOrder::Ascend as i32,
        limit: 1,
        ..RangeRequest::new(key, end)
    };
    let op = Op::etcd(method::RANGE, oldest);
    scene.flood(4, 1, move |_| op.clone());
    scene.measure(Phase::Strain).await;
    Ok(())
}

pub(super) async fn empty_filters(scene: Scene) -> io::Result<()> {
    scene.fill(PARENT, scene.count(200_000), 0).await?;
    let op = if scene.api == Api::Native {
        let filter = Filter { mod_revision_min: 1 << 60, ..Filter::default() };
        Op::Native(Request::Scan(Scan { filter, ..Scan::new(range_below(PARENT)) }))
    } else {
        let (key, end) = below(PARENT);
        Op::etcd(
            method::RANGE,
            RangeRequest { min_mod_revision: 1 << 60, ..RangeRequest::new(key, end) },
        )
    };
    scene.flood(8, 200, move |_| op.clone());
    scene.measure(Phase::Strain).await;
    Ok(())
}

pub(super) async fn ephemeral_queries(scene: Scene) -> io::Result<()> {
    let mut owner = own_keys(&scene, 100_000).await?;
    let query = Op::Zookeeper(zookeeper::Request::new(op::GET_EPHEMERALS).string("/none"));
    tokio::select! {
        result = scene.pipeline(&mut owner.wire, 200, std::iter::repeat(query)) => result,
        () = scene.measure(Phase::Strain) => Ok(()),
    }
}

pub(super) async fn long_acl(scene: Scene) -> io::Result<()> {
    let ids: Vec<String> = (1..1_000).map(|number| format!("user{number}:hash")).collect();
    let mut acl: Vec<_> = ids.iter().map(|id| (31, "digest", id.as_str())).collect();
    // Only the last entry admits the client.
    acl.push((31, "ip", "127.0.0.0/8"));
    scene
        .open()
        .await?
        .call(Op::Zookeeper(zookeeper::Request::create_with_acl("/a", &acl)))
        .await?;
    let reads = vec![zookeeper::Request::get_data("/a", false); scene.count(50_000)];
    let op = Op::Zookeeper(zookeeper::Request::multi(&reads).with_opcode(op::MULTI_READ));
    scene.flood(2, 1, move |_| op.clone());
    scene.measure(Phase::Strain).await;
    Ok(())
}

pub(super) async fn lease_permissions(scene: Scene) -> io::Result<()> {
    const INFLIGHT: usize = 500;
    let (lease, parent) = (1, format!("/{TENANT}"));
    let put = |number| PutRequest { lease, ..PutRequest::new(key(&parent, number), "") };
    let (keys, mut calls) = (scene.count(100_000), JoinSet::new());
    // The administrator's puts need no check of the lease's other keys.
    let root = users::log_in(scene.channel().await?, "root").await?;
    let () = root.call(method::LEASE_GRANT, &LeaseGrantRequest { ttl: 600, id: lease }).await?;
    for number in 0..keys + INFLIGHT {
        if number < keys {
            calls.spawn_local(root.call::<_, ()>(method::PUT, &put(number)));
        }
        if number >= INFLIGHT {
            calls.join_next().await.expect("a call is open")??;
        }
    }
    let (tenant, request) = (users::log_in(scene.channel().await?, TENANT).await?, put(0));
    scene.repeat(scene.count(INFLIGHT), async move |scene| {
        let () = tenant.call(method::PUT, &request).await?;
        scene.record(Ok(value(0)));
        Ok(())
    });
    scene.measure(Phase::Strain).await;
    Ok(())
}
