//! The staleness bound holds for the reads of every API.

use protocol::{Consistency, Error, ErrorCode, KeyRange, Request};
use raft::Micros;
use service::authenticator::Caller;
use service::kv::{Keys, KvOp, Range};
use service::simulated::{Cluster, Settings};
use service::znodes::ZnodeOp;
use service::{Op, Output, Retry, Source, ZnodeConnection, Znodes};

use crate::client::{Client, catch_up, execute, put};

fn is_too_stale(error: &Error) -> bool {
    error.message.contains("--stale-reads-max")
}

fn read_stale(cluster: &mut Cluster, node: u64) -> Result<(), Error> {
    let get = Request::Get { consistency: Consistency::Stale, key: "key".into() };
    Client::of(cluster, node).call(cluster, get).map(drop)
}

/// Returns a cluster whose `node` serves stale reads within a bound of `bound_ms`.
fn bounded(node: fn(&Cluster) -> u64, bound_ms: u64) -> (Cluster, u64) {
    let stale_reads_max = Some(Micros(bound_ms * 1_000));
    let mut cluster =
        Cluster::with_settings(3, Settings { stale_reads_max, ..Settings::default() });
    let node = node(&cluster);
    cluster.run_until(|cluster| read_stale(cluster, node).ok());
    (cluster, node)
}

#[test]
fn isolated_node_fails_stale_reads_at_the_bound_and_serves_them_again_later() {
    for role in [Cluster::follower, Cluster::leader] {
        let (mut cluster, node) = bounded(role, 200);
        for _ in 0..300 {
            cluster.step();
            read_stale(&mut cluster, node).unwrap();
        }
        cluster.isolate(node);
        let isolated_ms = cluster.now_ms();
        let error = cluster.run_until(|cluster| read_stale(cluster, node).err());
        let served_ms = cluster.now_ms() - isolated_ms;
        assert!((160..=200).contains(&served_ms), "{served_ms} ms");
        assert!(error.code == ErrorCode::Unavailable && is_too_stale(&error), "{error}");
        // The etcd API must report the error, so that its client turns to another node.
        let range = Range::new(Keys::Range(KeyRange::all()));
        let stale = KvOp::Range(Range { consistency: Consistency::Stale, ..range });
        let after =
            |op: Op| Retry::of(&op, false).after(cluster.service(node), error.clone(), Micros(0));
        assert_eq!(after(stale.into()), Err(error.clone()));
        // The bound does not end the retries of a write that waits for an election.
        assert!(after(put("key", 1).into()).is_ok());

        cluster.reconnect();
        cluster.run_until(|cluster| read_stale(cluster, node).ok());
    }
}

/// Regression: the bound aborted a linearizable `RangeStream` after its first page.
#[test]
fn later_page_of_a_linearizable_read_is_served_beyond_the_bound() {
    let (mut cluster, node) = bounded(Cluster::follower, 200);
    let revision = execute(&mut cluster, [put("key", 1)]);
    catch_up(&mut cluster, node, revision);
    cluster.isolate(node);
    cluster.run_until(|cluster| read_stale(cluster, node).err());
    for is_confirmed in [false, true] {
        let (all, consistency) = (Range::new(Keys::Range(KeyRange::all())), Consistency::Stale);
        let mut client = Client::of(&cluster, node);
        client.submit(KvOp::Range(Range { revision, consistency, is_confirmed, ..all }));
        if is_confirmed {
            let output = client.next(&mut cluster);
            assert!(matches!(output, Output::Value { .. }), "{output:?}");
        } else {
            assert!(is_too_stale(&client.reply(&mut cluster).unwrap_err()));
        }
    }
}

#[test]
fn read_only_zookeeper_connection_is_served_only_within_the_bound() {
    let (mut cluster, node) = bounded(Cluster::follower, 2_500);
    cluster.disconnect(node);
    let isolated_ms = cluster.now_ms();
    let mut connection =
        ZnodeConnection::open(cluster.service(node), Caller::Nobody, Source::default());
    cluster.run_until(|_| connection.begin_read_only().then_some(()));
    let error = cluster.run_until(|_| {
        connection.submit(1, ZnodeOp::Read { reads: Vec::new(), catches_up: false });
        connection.process();
        connection.take_result().unwrap().expect("a local read is answered at once").1.err()
    });
    assert!(is_too_stale(&error), "{error}");
    assert!((2_200..=2_500).contains(&(cluster.now_ms() - isolated_ms)));
    assert!(!Znodes::of(cluster.service(node)).may_serve_read_only());
}
