//! Quiet clients beside bulk writers. The tests count commands, so they do not depend on speed.

use protocol::{
    Certainty, Condition, Error, ErrorCode, Operation, Origin, Property, Relation, Request,
    Response,
};
use service::Output;
use service::budget::Pool;
use service::simulated::{Cluster, Settings};

use crate::client::{Client, catch_up, execute, get, put, transaction};

const VALUE_BYTES: usize = 8 << 10;
const CONNECTIONS: usize = 16;
/// The puts that each bulk connection has in flight; together, they have 6 MiB.
const DEPTH: usize = 48;
/// The bulk puts that may precede a quiet client's: the initial window, and one turn.
const AHEAD_MAX: u64 = 240;

/// Starts a cluster whose log files hold a whole backlog.
fn start(nodes: u64) -> Cluster {
    let mut settings = Settings { checkpoint_interval_bytes: 1 << 30, ..Settings::default() };
    settings.engine.slot_bytes = 8 << 20;
    Cluster::with_settings(nodes, settings)
}

fn run(cluster: &mut Cluster, steps: u32) {
    (0..steps).for_each(|_| cluster.step());
}

/// Opens a connection with `depth` puts in flight.
fn pipeline(cluster: &Cluster, node: u64, depth: usize, value_bytes: usize) -> Client {
    let mut client = Client::of(cluster, node);
    for _ in 0..depth {
        client.submit(put("bulk", value_bytes));
    }
    client.dispatcher.process();
    client.dispatcher.account(0);
    client
}

/// Stalls all disks for 100 ms, and lets a bulk writer queue up at `node` for half of that time.
fn backlog(cluster: &mut Cluster, nodes: u64, node: u64) -> Vec<Client> {
    (1..=nodes).for_each(|id| cluster.disk(id).stall(100_000));
    let bulk = (0..CONNECTIONS).map(|_| pipeline(cluster, node, DEPTH, VALUE_BYTES)).collect();
    run(cluster, 50);
    bulk
}

fn revision_of(response: &Response) -> u64 {
    let Response::Put { revision } = response else { panic!("{response:?}") };
    *revision
}

/// Returns the revisions or the errors of `count` puts, in the order of their submission.
fn results(cluster: &mut Cluster, client: &mut Client, count: usize) -> Vec<Result<u64, Error>> {
    let mut results: Vec<_> = (0..count)
        .map(|_| {
            let output = client.next(cluster);
            let Output::Reply { id, result, .. } = output else { panic!("{output:?}") };
            (id, result.map(|response| revision_of(&response)))
        })
        .collect();
    results.sort_by_key(|(id, _)| *id);
    results.into_iter().map(|(_, result)| result).collect()
}

/// Regression test: a quiet client's put waited for the whole backlog of a bulk writer.
#[test]
fn quiet_client_waits_for_one_window_on_any_node_and_bulk_puts_stay_in_order() {
    for (is_bulk_on_leader, is_quiet_on_leader) in [(true, true), (true, false), (false, false)] {
        let mut cluster = start(3);
        let [bulk_node, quiet_node] = [is_bulk_on_leader, is_quiet_on_leader]
            .map(|is_leader| if is_leader { cluster.leader() } else { cluster.follower() });
        let before = cluster.service(bulk_node).revision();
        let mut bulk = backlog(&mut cluster, 3, bulk_node);
        let mut quiet = Client::of(&cluster, quiet_node);
        quiet.call(&mut cluster, get("quiet")).unwrap();
        assert_eq!(cluster.service(quiet_node).revision(), before, "the read waits for no write");
        quiet.submit(put("quiet", 100));
        let ahead = results(&mut cluster, &mut quiet, 1).remove(0).unwrap() - before - 1;
        assert!(ahead <= AHEAD_MAX, "{ahead} puts at node {bulk_node} precede {quiet_node}'s");
        for client in &mut bulk {
            let results = results(&mut cluster, client, DEPTH);
            assert!(results.into_iter().map(Result::unwrap).is_sorted());
        }
    }
}

#[test]
fn connection_without_a_competitor_is_not_limited() {
    let mut cluster = start(3);
    // The node's own first commands count as another flow for a minute.
    (0..6_100).for_each(|_| cluster.step_by(10_000));
    let (leader, before) = (cluster.leader(), cluster.service(1).revision());
    (1..=3).for_each(|id| cluster.disk(id).stall(100_000));
    let _bulk = pipeline(&cluster, leader, 500, VALUE_BYTES);
    run(&mut cluster, 50);
    let mut quiet = pipeline(&cluster, leader, 1, 100);
    assert_eq!(results(&mut cluster, &mut quiet, 1), [Ok(before + 501)]);
}

/// Regression test: at the limit on waiting requests, the node rejected every client.
#[test]
fn full_queue_rejects_only_the_connections_that_have_used_their_share() {
    let mut cluster = start(3);
    cluster.budget(1).set_reads_max(100);
    let mut clients = [150, 150, 1].map(|depth| {
        let mut client = Client::of(&cluster, 1);
        for _ in 0..depth {
            client.submit(get("key"));
        }
        client.dispatcher.process();
        client.dispatcher.account(0);
        (client, depth)
    });
    let accepted = clients.each_mut().map(|(client, depth)| {
        let replies = (0..*depth).map(|_| client.reply(&mut cluster));
        replies
            .filter(|it| it.as_ref().err().is_none_or(|it| it.code != ErrorCode::TooManyRequests))
            .count()
    });
    assert_eq!(accepted, [100, 50, 1]);
}

/// Regression test: a client that wrote and disconnected in a loop filled the replica's queue
/// without a charge, and the queue then rejected the writes of other clients.
#[test]
fn queued_commands_stay_charged_after_their_connection_has_closed() {
    let mut cluster = start(1);
    drop(backlog(&mut cluster, 1, 1));
    let queued = (CONNECTIONS * DEPTH) as u64 - AHEAD_MAX;
    assert!(cluster.budget(1).pool_bytes(Pool::Requests) >= queued * VALUE_BYTES as u64);
    cluster.run_until(|it| (it.budget(1).pool_bytes(Pool::Requests) == 0).then_some(()));
}

/// A client that reconnects repeats its write, while the first copy still waits in a backlog.
#[test]
fn write_of_a_session_is_applied_once_although_its_retry_overtakes_it() {
    let mut cluster = start(1);
    let mut new = Client::of(&cluster, 1);
    let session = new.open_session(&mut cluster, "");
    let write = |sequence, value: &'static str| {
        let origin = Origin { session, sequence, lowest_unanswered: sequence };
        Request::Put { origin, key: "key".into(), value: value.into() }
    };
    let mut old = pipeline(&cluster, 1, 500, VALUE_BYTES);
    old.submit(write(1, "first"));
    old.dispatcher.process();
    new.call(&mut cluster, write(1, "first")).unwrap();
    let revision = revision_of(&new.call(&mut cluster, write(2, "second")).unwrap());
    let mut results = results(&mut cluster, &mut old, 501);
    assert!(results.pop().unwrap().is_err() && *results[499].as_ref().unwrap() > revision);
    let state = cluster.service(1).state().read();
    assert_eq!(state.get(b"key").map(|item| item.mod_revision), Some(revision));
}

#[test]
fn queued_commands_fail_without_effect_when_their_node_stops_or_loses_its_leader() {
    for is_stop in [true, false] {
        let mut cluster = start(3);
        let node = cluster.follower();
        let mut bulk = backlog(&mut cluster, 3, node);
        if is_stop {
            cluster.stop(node);
        } else {
            cluster.isolate(node);
        }
        let results = bulk.iter_mut().flat_map(|client| results(&mut cluster, client, DEPTH));
        let not_done =
            results.filter_map(Result::err).filter(|it| it.certainty == Certainty::NotDone);
        assert!(not_done.count() as u64 >= (CONNECTIONS * DEPTH) as u64 - AHEAD_MAX);
    }
}

/// Regression test: small commands that visit many keys counted only with their bytes, so a quiet
/// client's put waited for thousands of them.
#[test]
fn quiet_client_passes_a_backlog_of_small_expensive_commands() {
    const EXPENSIVE: usize = 300;
    let condition = Condition::Number {
        start: "key".into(),
        end: Some("kez".into()),
        property: Property::Version,
        relation: Relation::Greater,
        number: 0,
    };
    let request = transaction([Operation::Require(condition), Operation::put("done", "")]);
    for is_on_leader in [true, false] {
        let mut cluster = start(3);
        let node = if is_on_leader { cluster.leader() } else { cluster.follower() };
        let before = execute(&mut cluster, (0..8_000).map(|it| put(format!("key{it}"), 0)));
        catch_up(&mut cluster, node, before);
        (1..=3).for_each(|id| cluster.disk(id).stall(100_000));
        let mut heavy = Client::of(&cluster, node);
        for _ in 0..EXPENSIVE {
            heavy.submit(request.clone());
        }
        heavy.dispatcher.process();
        run(&mut cluster, 50);
        let mut quiet = pipeline(&cluster, node, 1, 100);
        let ahead = results(&mut cluster, &mut quiet, 1).remove(0).unwrap() - before - 1;
        assert!(ahead <= 40, "{ahead} transactions precede the put at node {node}");
        (0..EXPENSIVE).for_each(|_| drop(heavy.reply(&mut cluster).unwrap()));
    }
}

/// Regression test: a leader compacted only after 5 s, and then once per second. The history of
/// large transactions took a small node far beyond its memory limit.
#[test]
fn history_far_above_its_limit_is_compacted_several_times_per_second() {
    let mut settings = Settings { checkpoint_interval_bytes: 1 << 30, ..Settings::default() };
    (settings.engine.slot_bytes, settings.history.changes) = (8 << 20, 1_000);
    let mut cluster = Cluster::with_settings(1, settings);
    let puts = || transaction((0..1_000).map(|key| Operation::put(key.to_string(), "")));
    let began_ms = cluster.now_ms();
    for _ in 0..2 {
        execute(&mut cluster, (0..80).map(|_| puts()));
        cluster.run_until(|it| {
            let retained = it.service(1).state().read().retained().unwrap();
            (retained.changes < 34_000).then_some(())
        });
    }
    assert!(cluster.now_ms() - began_ms < 900);
}
