//! Tests of etcd-style (local) watches, and of history that is hidden from etcd clients before it
//! is compacted.

use protocol::{ErrorCode, KeyRange, Operation, Origin, Request, Watch};
use service::simulated::Cluster;
use service::{Op, OpResult, Output, WatchPolicy};

use crate::client::{Client, catch_up, execute, put};

/// Opens an etcd-style (local) watch whose events include the previous items, and consumes its
/// acknowledgement.
fn open(cluster: &mut Cluster, client: &mut Client, prefix: &'static str, start: u64) {
    let after = start.checked_sub(1).map(Into::into);
    let watch = Watch { after, previous: true, ..Watch::new(KeyRange::prefix(prefix)) };
    client.submit(Op::Watch(watch, WatchPolicy::Local));
    let output = client.next(cluster);
    assert!(matches!(output, Output::Value { value: OpResult::WatchOpened(_), .. }), "{output:?}");
}

fn watcher(cluster: &mut Cluster, node: u64, prefix: &'static str, start: u64) -> Client {
    let mut client = Client::of(cluster, node);
    open(cluster, &mut client, prefix, start);
    client
}

fn hide(cluster: &mut Cluster, node: u64, revision: u64) -> Result<(), ErrorCode> {
    let mut client = Client::of(cluster, node);
    client.submit(Op::HideHistory { revision });
    client.reply(cluster).map(drop).map_err(|error| error.code)
}

fn transaction(operations: impl IntoIterator<Item = Operation>) -> Request {
    Request::Transaction { origin: Origin::NONE, operations: operations.into_iter().collect() }
}

#[test]
fn local_watch_outlasts_quorum_loss_and_idleness_and_ends_when_the_node_stops() {
    let mut cluster = Cluster::start(3);
    let node = cluster.leader();
    let mut client = watcher(&mut cluster, node, "a", 0);
    cluster.disconnect(node);
    client.assert_silent(&mut cluster, 32_000);
    client.submit(Op::Progress(WatchPolicy::Local));
    assert!(matches!(client.next(&mut cluster), Output::Progress { revision: 1, .. }));

    cluster.reconnect();
    client.assert_silent(&mut cluster, 2_000);
    let revision = execute(&mut cluster, [put("a", 1)]);
    assert_eq!(client.page(&mut cluster).events()[0].revision, revision);
    client.assert_silent(&mut cluster, 10);
    cluster.stop(node);
    assert_eq!(client.failure(&mut cluster).code, ErrorCode::ShuttingDown);
}

#[test]
fn local_progress_is_not_older_than_an_event_before_it() {
    let mut cluster = Cluster::start(1);
    let revision = execute(&mut cluster, (0..60).map(|key| put(format!("old/{key}"), 50_000)));
    let mut client = watcher(&mut cluster, 1, "new/", 0);
    open(&mut cluster, &mut client, "old/", 1);
    client.submit(Op::Progress(WatchPolicy::Local));
    let newest = execute(&mut cluster, [put("new/1", 1)]);
    let mut events = 0;
    let progress = loop {
        let output = client.next(&mut cluster);
        let Output::Events { page, .. } = &output else { break output };
        assert!(page.upto().revision <= revision);
        events += page.events().len();
    };
    assert!(matches!(progress, Output::Progress { revision: it, .. } if it == revision));
    assert_eq!(events, 60);
    assert_eq!(client.page(&mut cluster).events()[0].revision, newest);
}

#[test]
fn split_revision_is_completed_even_if_its_rest_has_no_events() {
    let mut cluster = Cluster::start(1);
    let keys = (0..8_200).map(|key| format!("b/{key}")).chain(["a".to_owned()]);
    let before = execute(&mut cluster, keys.map(|key| put(key, 1)));
    let delete = Request::DeleteRange { origin: Origin::NONE, range: KeyRange::all() };
    let deleted = execute(&mut cluster, [delete]);
    let mut client = watcher(&mut cluster, 1, "a", before + 1);
    let (first, second) = (client.page(&mut cluster), client.page(&mut cluster));
    assert_eq!((first.events().len(), first.upto().revision), (1, before));
    assert_eq!((second.events().len(), second.upto()), (0, deleted.into()));
}

#[test]
fn previous_item_is_that_of_the_preceding_revision() {
    let mut cluster = Cluster::start(1);
    let created = execute(&mut cluster, [put("a", 1)]);
    let mut client = watcher(&mut cluster, 1, "", 0);
    let puts = [Operation::put("a", "x"), Operation::put("b", "x")];
    execute(
        &mut cluster,
        [transaction(puts.into_iter().chain([Operation::Delete(KeyRange::all())]))],
    );
    let page = client.page(&mut cluster);
    let previous = page.events().iter().map(|it| it.previous.as_ref().map(|it| it.mod_revision));
    assert_eq!(previous.collect::<Vec<_>>(), [Some(created), None, Some(created), None]);
}

#[test]
fn hidden_history_is_closed_to_local_watches_on_every_node_but_open_to_a_consumer() {
    let mut cluster = Cluster::start(3);
    let keep = Request::KeepPlace { reader: "index".into(), revision: 2 };
    let newest = execute(&mut cluster, (0..5).map(|_| put("a", 1)).chain([keep]));
    let follower = cluster.follower();
    assert_eq!(hide(&mut cluster, follower, newest + 1), Err(ErrorCode::FutureRevision));
    assert_eq!(hide(&mut cluster, follower, newest), Ok(()));
    assert_eq!(hide(&mut cluster, follower, newest), Err(ErrorCode::Compacted));
    (0..8_000).for_each(|_| cluster.step());
    for node in 1..=3 {
        let error = watcher(&mut cluster, node, "a", newest - 1).failure(&mut cluster);
        assert_eq!(error.code, ErrorCode::Compacted);
        assert_eq!(cluster.service(node).oldest_watch_start(false), newest);
        assert_eq!(watcher(&mut cluster, node, "a", newest).page(&mut cluster).events().len(), 1);
        let mut consumer = Client::of(&cluster, node);
        consumer.watch("a", 2);
        assert_eq!(consumer.page(&mut cluster).events().len(), 4);
    }
    execute(&mut cluster, [Request::KeepPlace { reader: "index".into(), revision: 0 }]);
    cluster
        .run_until(|it| (it.service(1).state().read().oldest_revision() == newest).then_some(()));
}

#[test]
fn idle_local_watch_reports_progress_as_soon_as_history_is_hidden_or_compacted() {
    let compactions: [fn(u64) -> Op; 2] =
        [|revision| Op::HideHistory { revision }, |revision| Request::Compact { revision }.into()];
    for compaction in compactions {
        let mut cluster = Cluster::start(1);
        let mut client = watcher(&mut cluster, 1, "quiet", 0);
        client.assert_silent(&mut cluster, 10);
        let newest = execute(&mut cluster, (0..5).map(|_| put("other", 1)));
        catch_up(&mut cluster, 1, newest);
        let mut operator = Client::of(&cluster, 1);
        operator.submit(compaction(newest));
        operator.reply(&mut cluster).unwrap();
        cluster.step();
        let output = client.dispatcher.poll();
        assert!(
            matches!(output, Some(Output::Events { page, .. }) if page.upto() == newest.into())
        );
    }
}
