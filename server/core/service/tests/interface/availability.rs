//! A node that falls behind sends its clients elsewhere, and a slow cluster keeps them.

use engine::disk::simulated::SimFaults;
use protocol::{ErrorCode, KeyRange, Limits, Watch};
use raft::Micros;
use service::authenticator::Caller;
use service::simulated::Cluster;
use service::znodes::{ZnodeOp, ZnodeReply};
use service::{Availability, Op, Output, Retry, Source, WatchPolicy, ZnodeConnection};

use crate::client::{Client, put};

const HANG_US: u64 = 20_000_000;

/// A native watch, an etcd-style watch and a ZooKeeper session on one node.
struct Waiting {
    watches: Client,
    session: ZnodeConnection,
    failed_watches: usize,
}

impl Waiting {
    fn on(cluster: &mut Cluster, node: u64, timeout_ms: u64) -> Waiting {
        let mut watches = Client::of(cluster, node);
        watches.watch("quiet", cluster.service(node).view().revision);
        watches.submit(Op::Watch(Watch::new(KeyRange::prefix("quiet")), WatchPolicy::Local));
        let mut session =
            ZnodeConnection::open(cluster.service(node), Caller::Nobody, Source::default());
        let password = u128::from(cluster.now_ms() * 4 + node);
        session.submit(1, ZnodeOp::Open { password, timeout_ms });
        let (_, opened) = cluster.run_until(|_| {
            session.process();
            session.take_result().unwrap()
        });
        assert!(matches!(opened, Ok(ZnodeReply::Connected { .. })), "{opened:?}");
        Waiting { watches, session, failed_watches: 0 }
    }

    /// Counts the watches and sessions that the node has ended.
    fn ended(&mut self) -> usize {
        while let Some(output) = self.watches.dispatcher.poll() {
            self.failed_watches += usize::from(matches!(output, Output::WatchFailed { .. }));
        }
        self.failed_watches + usize::from(self.session.is_ended())
    }
}

fn settled() -> Cluster {
    let mut cluster = Cluster::start(3);
    (0..1_000).for_each(|_| cluster.step());
    cluster
}

/// Hangs the disk of `node`, writes through another node whenever `writes_at` says so, and returns how long
/// the node keeps its clients, in milliseconds.
fn time_to_leave(cluster: &mut Cluster, node: u64, writes_at: fn(u64) -> bool) -> u64 {
    let mut waiting = Waiting::on(cluster, node, 30_000);
    let mut writer = Client::of(cluster, node % 3 + 1);
    (0..10).for_each(|_| cluster.step());
    assert_eq!(waiting.ended(), 0);
    cluster.disk(node).stall(HANG_US);
    for ms in 0..10_000 {
        if writes_at(ms) {
            writer.submit(put("k", 8));
        }
        while writer.dispatcher.poll().is_some() {}
        cluster.step();
        if waiting.ended() == 3 {
            return ms;
        }
    }
    panic!("the node has ended {} of its 3 clients", waiting.ended());
}

/// Regression: a node with a hung disk answered pings, but delivered no events.
#[test]
fn follower_with_a_hung_disk_sends_its_clients_elsewhere() {
    let mut cluster = settled();
    let node = cluster.follower();
    let ms = time_to_leave(&mut cluster, node, |ms| ms % 50 == 0);
    assert!(ms < 2_000, "{ms} ms");
}

/// The follower still applies the first few writes, which its disk has accepted. The first write that
/// it misses stands for the release of a lock, after which all clients wait.
#[test]
fn one_missed_write_suffices_to_send_clients_elsewhere() {
    let mut cluster = settled();
    let node = cluster.follower();
    let ms = time_to_leave(&mut cluster, node, |ms| ms % 3_000 == 0);
    let revision = |node| cluster.service(node).view().revision;
    assert_eq!(revision(cluster.leader()) - revision(node), 1);
    assert!(ms % 3_000 < 2_000, "{ms} ms");
}

#[test]
fn stuck_node_rejects_writes_without_retries_and_serves_again_after_catching_up() {
    let mut cluster = settled();
    let node = cluster.follower();
    time_to_leave(&mut cluster, node, |ms| ms % 50 == 0);
    let service = cluster.service(node).clone();
    assert_eq!(service.availability(), Availability::Behind);
    let mut client = Client::of(&cluster, node);
    client.submit(put("k", 8));
    let error = client.reply(&mut cluster).unwrap_err();
    assert_eq!(error, Availability::Behind.error());
    assert_eq!(Retry::new(false).after(&service, error.clone(), Micros(0)), Err(error));
    cluster.run_until(|_| (service.availability() == Availability::Serving).then_some(()));
    assert_eq!(Waiting::on(&mut cluster, node, 30_000).ended(), 0);
}

#[test]
fn retries_last_longer_on_slow_disks() {
    let mut cluster = settled();
    let service = cluster.service(1).clone();
    let is_retried_after_10_s = || {
        let mut retry = Retry::new(false);
        let mut fail = |us| retry.after(&service, Availability::Leaderless.error(), Micros(us));
        fail(0).and_then(|_| fail(10_000_000)).is_ok()
    };
    assert!(!is_retried_after_10_s());
    (1..=3).for_each(|node| cluster.disk(node).stall(1_000_000));
    crate::client::execute(&mut cluster, [put("k", 8)]);
    (0..200).for_each(|_| cluster.step());
    assert!(is_retried_after_10_s());
}

/// Makes a write that takes 3.5 s, and then cuts the nodes of `minority` off from the others.
fn cut_off_after_a_stall(cluster: &mut Cluster, nodes: u64, minority: &[u64]) {
    (1..=nodes).for_each(|node| cluster.disk(node).stall(3_500_000));
    crate::client::execute(cluster, [put("k", 8)]);
    (0..10).for_each(|_| cluster.step());
    for other in (1..=nodes).filter(|node| !minority.contains(node)) {
        for node in minority {
            cluster.break_link(*node, other);
        }
    }
}

/// Regression: a node that was cut off kept the latency of its last write, and retried for 35 s.
#[test]
fn leaderless_node_retries_for_7_s_however_slow_its_last_write_was() {
    let mut cluster = settled();
    let node = cluster.follower();
    cut_off_after_a_stall(&mut cluster, 3, &[node]);
    let (service, start_ms) = (cluster.service(node).clone(), cluster.now_ms());
    let mut retry = Retry::new(false);
    let error = cluster.run_until(|cluster| {
        let now = Micros(cluster.now_ms() * 1_000);
        retry.after(&service, Availability::Leaderless.error(), now).err()
    });
    assert_eq!((error.code, (cluster.now_ms() - start_ms) / 100), (ErrorCode::Timeout, 70));
}

/// Regression: two nodes of five awaited an election at the latency of their last write, and kept
/// their watches for 30 s.
#[test]
fn minority_sends_its_clients_elsewhere_however_slow_its_last_write_was() {
    let mut cluster = Cluster::start(5);
    let minority: Vec<_> = (1..=5).filter(|node| *node != cluster.leader()).take(2).collect();
    let mut client = Client::of(&cluster, minority[0]);
    client.watch("quiet", cluster.service(minority[0]).view().revision);
    cut_off_after_a_stall(&mut cluster, 5, &minority);
    let start_ms = cluster.now_ms();
    cluster.run_until(|_| {
        matches!(client.dispatcher.poll(), Some(Output::WatchFailed { .. })).then_some(())
    });
    assert_eq!(cluster.service(minority[0]).availability(), Availability::Leaderless);
    assert!(cluster.now_ms() - start_ms < 5_000, "{} ms", cluster.now_ms() - start_ms);
}

#[test]
fn leader_with_a_hung_disk_sends_its_clients_elsewhere() {
    let mut cluster = settled();
    let node = cluster.leader();
    let ms = time_to_leave(&mut cluster, node, |ms| ms % 50 == 0);
    assert!(ms < 2_500, "{ms} ms");
}

/// Runs a writer for 15 s while `disturb` slows the disks, and asserts that no client is sent away.
fn assert_keeps_clients(mut disturb: impl FnMut(&Cluster, u64)) {
    let mut cluster = settled();
    let mut waiting = [1, 2, 3].map(|node| Waiting::on(&mut cluster, node, 30_000));
    let mut writer = Client::of(&cluster, cluster.leader());
    for ms in 0..15_000 {
        disturb(&cluster, ms);
        if ms % 70 == 0 {
            writer.submit(put("k", 8));
        }
        while writer.dispatcher.poll().is_some() {}
        cluster.step();
        assert_eq!(waiting.each_mut().map(Waiting::ended), [0; 3], "after {ms} ms");
    }
}

#[test]
fn no_client_is_sent_away_while_all_disks_are_slow() {
    for flush_us in [300_000, 800_000, 2_000_000] {
        assert_keeps_clients(|cluster, ms| {
            for node in (1..=3).filter(|_| ms == 0) {
                let write_us = flush_us * 9 / 10..=flush_us * 11 / 10;
                cluster.disk(node).set_faults(SimFaults { write_us, ..SimFaults::none() });
            }
        });
    }
}

/// Regression: a stall of all disks ended every ZooKeeper connection.
#[test]
fn no_client_is_sent_away_while_all_disks_stall_together() {
    for (period_ms, stall_us) in [(3_000, 1_000_000), (60_000, 4_000_000)] {
        assert_keeps_clients(|cluster, ms| {
            // The stalls begin and end 100 ms apart, so that one node misses a commit.
            for node in (1..=3).filter(|node| ms % period_ms == node * 100) {
                cluster.disk(node).stall(stall_us);
            }
        });
    }
}

/// Regression: a node without a leader ended all ZooKeeper connections after 1 to 2 s.
#[test]
fn zookeeper_connection_outlasts_a_third_of_its_timeout_without_a_leader() {
    for timeout_ms in [9_000, 30_000] {
        let mut cluster = settled();
        let node = cluster.follower();
        let waiting = Waiting::on(&mut cluster, node, timeout_ms);
        cluster.isolate(node);
        let start_ms = cluster.now_ms();
        cluster.run_until(|_| waiting.session.is_ended().then_some(()));
        let ms = cluster.now_ms() - start_ms;
        assert!((timeout_ms / 3..timeout_ms / 3 + 1_000).contains(&ms), "{ms} ms");
    }
}

/// Regression: a watch between the first election and the first raise of the feature level got the
/// final error `UpgradePending`.
#[test]
fn new_cluster_never_asks_a_watch_for_an_upgrade() {
    for nodes in [1, 3] {
        let mut cluster = Cluster::before_election(nodes, Limits::default());
        let mut clients: Vec<Client> = (1..=nodes).map(|id| Client::of(&cluster, id)).collect();
        let mut open = vec![0; clients.len()];
        cluster.run_until(|cluster| {
            for (client, open) in clients.iter_mut().zip(&mut open) {
                if *open == 0 {
                    for policy in [WatchPolicy::Native, WatchPolicy::Local] {
                        client.submit(Op::Watch(Watch::new(KeyRange::prefix("key")), policy));
                        *open += 1;
                    }
                }
                while let Some(output) = client.dispatcher.poll() {
                    if let Output::Reply { result: Err(error), .. }
                    | Output::WatchFailed { error, .. } = output
                    {
                        assert_ne!(error.code, ErrorCode::UpgradePending, "{error}");
                        *open -= 1;
                    }
                }
            }
            (1..=nodes).all(|id| cluster.service(id).has_history()).then_some(())
        });
    }
}
