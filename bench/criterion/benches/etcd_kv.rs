//! Benchmarks the KV calls and the watch events of the etcd API, between the transport and the
//! state. One simulated node has 10,000 keys of Kubernetes' length, with values of 500 bytes in its
//! segment cache.
//!
//! A transaction gets a fixed result here; the `apply` benchmark measures its execution.

use bytes::Bytes;
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use etcd::benchmarks::{KvCalls, encode_events};
use etcd_api::compare::{CompareTarget, TargetUnion};
use etcd_api::request_op::Request;
use etcd_api::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest};
use prost::Message;
use protocol::{KeyRange, Watch};
use replica::Tuning;
use service::authenticator::Caller;
use service::kv::{KvOp, KvResult, Put};
use service::simulated::{Cluster, Settings};
use service::{Dispatcher, Op, OpResult, Output, OutputQueue, WatchPolicy};

const KEYS: u64 = 10_000;
const VALUE: Bytes = Bytes::from_static(&[7; 500]);
const PREFIX: &str = "/registry/leases/kube-node-lease/";

/// A node and one connection to it.
struct Node {
    cluster: Cluster,
    connection: Dispatcher<OutputQueue>,
}

impl Node {
    fn filled() -> Node {
        let mut settings = Settings { tuning: Tuning::default(), ..Settings::default() };
        (settings.engine.cache_bytes_max, settings.engine.caches_segments) = (256 << 20, true);
        (settings.engine.slot_bytes, settings.engine.tail_bytes_max) = (32 << 20, 32 << 20);
        let mut cluster = Cluster::with_settings(1, settings);
        let mut connection = cluster.service(1).open(Caller::Nobody, OutputQueue::default());
        for first in (0..KEYS).step_by(100) {
            for number in first..first + 100 {
                let (key, value) = (key(number), Some(VALUE));
                let put = Put { key, value, lease: Some(0), returns_previous: false };
                connection.submit(number, KvOp::Put(put)).expect("the connection has capacity");
            }
            for _ in 0..100 {
                let output = cluster.run_until(|_| connection.poll());
                assert!(matches!(output, Output::Value { .. }), "{output:?}");
            }
        }
        Node { cluster, connection }
    }

    fn read(&mut self, op: KvOp) -> KvResult {
        self.connection.submit(0, op).expect("the connection is idle");
        let output = next(&mut self.connection);
        let Output::Value { value: OpResult::Kv(result), .. } = output else {
            panic!("{output:?}")
        };
        result
    }

    /// Watches the keys below `end` from the first revision, and encodes all their events.
    fn replay(&self, end: String) {
        let mut connection = self.cluster.service(1).open(Caller::Nobody, OutputQueue::default());
        let watch = Watch { previous: true, ..Watch::after(KeyRange::between(PREFIX, end), 1) };
        connection.submit(0, Op::Watch(watch, WatchPolicy::Local)).expect("the connection is new");
        let mut events = 0;
        while events < KEYS {
            if let Output::Events { page, .. } = next(&mut connection) {
                assert!(encode_events(&page).len() > VALUE.len());
                events += page.events().len() as u64;
            }
        }
    }
}

/// Returns the next output without running the replica.
fn next(connection: &mut Dispatcher<OutputQueue>) -> Output {
    (0..1_000).find_map(|_| connection.poll()).expect("all values are in memory")
}

fn key(number: u64) -> Bytes {
    format!("{PREFIX}node-{number:022}").into()
}

/// Encodes the update that kube-apiserver sends.
fn guarded_update() -> Bytes {
    let key = key(0);
    let compare = Compare {
        key: key.clone(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(2)),
        ..Compare::default()
    };
    let put = PutRequest { key: key.clone(), value: VALUE, ..PutRequest::default() };
    let get = RangeRequest { key, ..RangeRequest::default() };
    let [success, failure] = [Request::RequestPut(put), Request::RequestRange(get)]
        .map(|request| vec![RequestOp { request: Some(request) }]);
    TxnRequest { compare: vec![compare], success, failure }.encode_to_vec().into()
}

fn calls(criterion: &mut Criterion) {
    let (mut node, mut calls) = (Node::filled(), KvCalls::default());
    let mut group = criterion.benchmark_group("etcd");
    let get = RangeRequest { key: key(KEYS / 2), ..RangeRequest::default() };
    let list = RangeRequest { key: key(0), range_end: key(KEYS), ..RangeRequest::default() };
    let page = RangeRequest { limit: 500, ..list.clone() };
    for (name, keys, request) in [("get", 1, get), ("list 500", 500, page), ("list", KEYS, list)] {
        let request = Bytes::from(request.encode_to_vec());
        group.throughput(Throughput::Elements(keys));
        group.bench_function(name, |bencher| {
            bencher.iter(|| calls.range(request.clone(), |op| node.read(op)));
        });
    }
    let request = guarded_update();
    let committed = |_| {
        let results = vec![KvResult::Put { revision: 3, previous: None }];
        KvResult::Transaction { revision: 3, succeeded: true, results }
    };
    group.throughput(Throughput::Elements(1));
    group.bench_function("decode and answer a transaction", |bencher| {
        bencher.iter(|| calls.txn(request.clone(), committed));
    });
    // Each watch has its own range, so that it shares no page with an earlier one.
    let mut watches = 0_u64;
    group.throughput(Throughput::Elements(KEYS));
    group.bench_function("watch events", |bencher| {
        bencher.iter(|| {
            watches += 1;
            node.replay(format!("{PREFIX}z{watches}"));
        });
    });
    group.finish();
}

criterion_group!(benches, calls);
criterion_main!(benches);
