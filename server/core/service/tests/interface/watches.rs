//! Watch streams and long polls.

use std::sync::Arc;

use protocol::{
    Certainty, ChangePosition, ErrorCode, Event, KeyRange, Limits, Origin, Request, Response, Watch,
};
use service::budget::Reservation;
use service::clients::Closing;
use service::simulated::Cluster;
use service::{EventPage, Op, Output, ReplySink, WatchPolicy};
use state::mutant::Mutant;

use crate::client::{Client, catch_up, execute, get, put};

/// Returns a single-node cluster that holds the key `a`, a client of that node, and the current
/// revision.
fn single() -> (Cluster, Client, u64) {
    let mut cluster = Cluster::start(1);
    let revision = execute(&mut cluster, [put("a", 1)]);
    let client = Client::of(&cluster, 1);
    (cluster, client, revision)
}

fn delete_all(prefix: &'static str) -> Request {
    Request::DeleteRange { origin: Origin::NONE, range: KeyRange::prefix(prefix) }
}

fn keys(page: &EventPage) -> Vec<&str> {
    page.events().iter().map(|event| std::str::from_utf8(&event.key).unwrap()).collect()
}

fn assert_progress(page: &EventPage, revision: u64) {
    assert_eq!((page.events(), page.upto()), (&[][..], revision.into()));
}

/// The value of one of the node's statistics.
fn stat(cluster: &mut Cluster, node: u64, name: &str) -> u64 {
    let mut client = Client::of(cluster, node);
    client.submit(Request::Figures);
    let Ok(Response::Figures(stats)) = client.reply(cluster) else { panic!("no statistics") };
    stats.iter().find(|stat| stat.name == name).unwrap().value
}

/// Opens a watch stream on `node` and then changes only keys that it does not watch. Returns the
/// stream's client and the newest revision.
fn quiet_stream(cluster: &mut Cluster, node: u64) -> (Client, u64) {
    let before = execute(cluster, [put("other", 1)]);
    let mut client = Client::of(cluster, node);
    client.watch("quiet", before);
    let newest = execute(cluster, (0..5).map(|_| put("other", 1)));
    catch_up(cluster, node, newest);
    (client, newest)
}

#[test]
fn stream_from_now_reports_its_position_and_then_delivers_every_change() {
    let (mut cluster, mut client, revision) = single();
    client.submit(Op::Watch(Watch::new(KeyRange::prefix("b/")), WatchPolicy::Native));
    assert_progress(&client.page(&mut cluster), revision);
    for key in ["b/1", "b/2"] {
        execute(&mut cluster, [put("a", 1), put(key, 100), put("c", 1)]);
        let page = client.page(&mut cluster);
        assert_eq!(keys(&page), [key]);
        assert_eq!(page.events()[0].item.as_ref().unwrap().value, vec![7; 100]);
    }
}

#[test]
fn long_poll_ends_with_its_first_page() {
    let (mut cluster, mut client, revision) = single();
    client.submit(Request::Watch(Watch::after(KeyRange::key("a"), revision)));
    client.assert_silent(&mut cluster, 10);
    execute(&mut cluster, [put("a", 2)]);
    assert_eq!(keys(&client.page(&mut cluster)), ["a"]);
    execute(&mut cluster, [put("a", 3)]);
    client.assert_silent(&mut cluster, 100);
    assert_eq!(stat(&mut cluster, 1, "watches"), 0);
}

#[test]
fn revision_larger_than_a_page_starts_a_page_and_spans_several() {
    let (mut cluster, mut client, _) = single();
    let before = execute(&mut cluster, (0..30).map(|key| put(format!("large/{key:02}"), 50_000)));
    let between = execute(&mut cluster, [put("small", 5)]);
    let deleted = execute(&mut cluster, [delete_all("large/")]);
    let last = execute(&mut cluster, [put("small", 6)]);

    client.submit(Op::Watch(
        Watch { previous: true, ..Watch::after(KeyRange::all(), before) },
        WatchPolicy::Native,
    ));
    let pages = [(); 4].map(|()| client.page(&mut cluster));
    let within = ChangePosition { revision: between, changes: 20 };
    let ends = [between.into(), within, deleted.into(), last.into()];
    assert_eq!(pages.each_ref().map(|page| page.upto()), ends);
    let events: Vec<&Event> = pages.iter().flat_map(|page| page.events()).collect();
    assert_eq!(events.len(), 32);
    assert!(events[1..31].iter().all(|event| event.revision == deleted && event.item.is_none()));
    assert!(events[1..31].is_sorted_by(|a, b| a.key < b.key));
}

#[test]
fn stream_catches_up_in_smaller_pages_than_a_long_poll() {
    let (mut cluster, mut client, before) = single();
    execute(&mut cluster, (0..10).map(|key| put(format!("large/{key}"), 40_000)));

    client.submit(Request::Watch(Watch::after(KeyRange::all(), before)));
    assert_eq!(client.page(&mut cluster).events().len(), 10);

    // Another range, so that the stream does not share the long poll's page.
    client.submit(Op::Watch(Watch::after(KeyRange::prefix("large/"), before), WatchPolicy::Native));
    let pages = [(); 5].map(|()| client.page(&mut cluster));
    assert!(pages.iter().all(|page| page.events().len() == 2));
    assert_eq!(pages.map(|page| page.more()), [true, true, true, true, false]);
}

/// Regression test: a watch that had skipped many unrelated changes hit its work limit inside a
/// revision, and needlessly split that revision across two pages.
#[test]
fn revision_arrives_whole_after_many_unrelated_changes() {
    let (mut cluster, mut client, _) = single();
    execute(&mut cluster, (0..8_190).map(|key| put(format!("other/{key}"), 1)));
    let before = execute(&mut cluster, (0..5).map(|key| put(format!("own/{key}"), 1)));
    execute(&mut cluster, [delete_all("other/")]);
    let own = execute(&mut cluster, [delete_all("own/")]);
    client.watch("own/", before);
    let page = client.page(&mut cluster);
    assert_eq!((page.upto(), page.events().len()), (own.into(), 5));
}

#[test]
fn hub_matches_a_revision_that_exceeds_one_pass() {
    let (mut cluster, mut client, _) = single();
    let before = execute(&mut cluster, (0..9_000).map(|key| put(format!("b/{key:04}"), 1)));
    client.watch("b/8999", before);
    execute(&mut cluster, [delete_all("b/")]);
    assert_eq!(keys(&client.page(&mut cluster)), ["b/8999"]);
}

/// A watch has read one change but is not yet waiting again. In that gap, the node matches a second
/// change on behalf of another watch. The first watch must still receive the second change.
#[test]
fn change_before_a_late_parking_is_delivered() {
    let (mut cluster, mut client, revision) = single();
    let mut idle = Client::of(&cluster, 1);
    idle.watch("idle", revision);
    client.watch("a", revision);
    execute(&mut cluster, [put("a", 2)]);
    execute(&mut cluster, [put("a", 3)]);
    (0..10).for_each(|_| cluster.step());
    for value_bytes in [2, 3] {
        let page = client.page(&mut cluster);
        assert_eq!(page.events()[0].item.as_ref().unwrap().value.len(), value_bytes);
    }
    idle.assert_silent(&mut cluster, 10);
}

/// Regression test: a client read part of a revision on a node that was ahead, resumed its watch on
/// a lagging node, and received that part again.
#[test]
fn position_inside_a_future_revision_gets_only_the_rest() {
    let (mut cluster, mut client, _) = single();
    let before = execute(&mut cluster, (0..5).map(|key| put(format!("a/{key}"), 1)));
    let after = Some(ChangePosition { revision: before, changes: 3 });
    client.submit(Op::Watch(
        Watch { after, ..Watch::new(KeyRange::prefix("a/")) },
        WatchPolicy::Native,
    ));
    client.assert_silent(&mut cluster, 5);
    execute(&mut cluster, [delete_all("a/")]);
    assert_eq!(keys(&client.page(&mut cluster)), ["a/3", "a/4"]);
}

#[test]
fn equal_watches_share_pages_although_they_started_at_different_positions() {
    let (mut cluster, mut first, revision) = single();
    let mut second = Client::of(&cluster, 1);
    first.watch("a", revision);
    second.watch("a", execute(&mut cluster, [put("other", 1)]));
    for _ in 0..3 {
        execute(&mut cluster, [put("a", 1)]);
        let page = first.page(&mut cluster);
        // The second client reads later, when the state has more revisions.
        execute(&mut cluster, [put("other", 1)]);
        assert!(Arc::ptr_eq(&page, &second.page(&mut cluster)));
    }
}

#[test]
fn waking_many_connections_pauses_the_hub() {
    let (mut cluster, _, revision) = single();
    let mut clients: Vec<Client> = (0..100).map(|_| Client::of(&cluster, 1)).collect();
    for client in &mut clients {
        client.watch("a", revision);
    }
    execute(&mut cluster, [put("a", 2)]);
    for client in &mut clients {
        client.page(&mut cluster);
    }
    execute(&mut cluster, [put("a", 3)]);
    clients[0].assert_silent(&mut cluster, 10);
    execute(&mut cluster, [put("a", 4)]);
    assert_eq!(keys(&clients[0].page(&mut cluster)), ["a", "a"]);
}

#[test]
fn idle_stream_reports_progress_within_31_seconds_and_continues() {
    let mut cluster = Cluster::start(1);
    let (mut client, newest) = quiet_stream(&mut cluster, 1);
    client.assert_silent(&mut cluster, 28_000);
    (0..3_000).for_each(|_| cluster.step());
    let Some(Output::Events { page, .. }) = client.dispatcher.poll() else { panic!("no progress") };
    assert_progress(&page, newest);
    execute(&mut cluster, [put("quiet", 1)]);
    assert_eq!(keys(&client.page(&mut cluster)), ["quiet"]);
}

#[test]
fn canceled_stream_has_no_further_output_even_if_it_was_woken() {
    for is_woken in [false, true] {
        let (mut cluster, mut client, revision) = single();
        let stream = client.watch("a", revision);
        assert_eq!(stat(&mut cluster, 1, "watches"), 1);
        if is_woken {
            execute(&mut cluster, [put("a", 2)]);
        }
        client.submit(Op::CancelWatch { stream });
        assert!(matches!(client.next(&mut cluster), Output::WatchCanceled { .. }));
        assert_eq!(stat(&mut cluster, 1, "watches"), 0);
        execute(&mut cluster, [put("a", 3)]);
        client.assert_silent(&mut cluster, 100);
    }
}

#[test]
fn values_for_a_canceled_stream_do_not_reach_the_next_stream_with_its_id() {
    let (mut cluster, mut client, revision) = single();
    execute(&mut cluster, [put("old", 1_000)]);
    // The value leaves the cache, so that the stream waits for the replica to read it.
    (0..100).for_each(|_| cluster.step());
    let stream = client.watch("old", revision);
    assert!(client.dispatcher.poll().is_none());
    client.submit(Op::CancelWatch { stream });
    assert!(matches!(client.dispatcher.poll(), Some(Output::WatchCanceled { .. })));
    let watch = Watch::after(KeyRange::prefix("new"), revision);
    client.dispatcher.submit(stream, Op::Watch(watch, WatchPolicy::Native)).unwrap();
    client.assert_silent(&mut cluster, 100);
    execute(&mut cluster, [put("new", 1)]);
    assert_eq!(keys(&client.page(&mut cluster)), ["new"]);
}

#[test]
fn watches_of_a_closed_connection_are_dropped() {
    let (mut cluster, mut client, revision) = single();
    client.watch("a", revision);
    drop(client);
    (0..1_000).for_each(|_| cluster.step());
    assert_eq!(stat(&mut cluster, 1, "watches"), 0);
}

#[test]
fn streams_are_limited_and_their_ids_are_unique() {
    let limits = Limits { inflight_requests_max: 2, ..Limits::default() };
    let mut cluster = Cluster::with_limits(1, limits);
    let mut client = Client::of(&cluster, 1);
    let [first, ..] = [(); 3].map(|()| client.watch("a", 1));
    assert_eq!(client.failure(&mut cluster).code, ErrorCode::TooManyRequests);
    client
        .dispatcher
        .submit(first, Op::Watch(Watch::new(KeyRange::all()), WatchPolicy::Native))
        .unwrap();
    assert_eq!(client.failure(&mut cluster).code, ErrorCode::BadRequest);
    client.watch("a", 1);
    client.assert_silent(&mut cluster, 10);
}

#[test]
fn progress_waits_for_events_that_the_hub_has_not_matched() {
    let (mut cluster, mut client, revision) = single();
    client.watch("a", revision);
    client.watch("quiet", revision);
    cluster.pause_hubs(true);
    let newest = execute(&mut cluster, [put("a", 100), put("other", 1)]);
    client.submit(Op::Progress(WatchPolicy::Native));
    assert_eq!(keys(&client.page(&mut cluster)), ["a"]);
    let output = client.next(&mut cluster);
    assert!(matches!(output, Output::Progress { revision, .. } if revision == newest));
}

#[test]
fn progress_on_a_lagging_follower_is_linearizable() {
    let mut cluster = Cluster::start(3);
    let follower = cluster.follower();
    let (mut client, _) = quiet_stream(&mut cluster, follower);
    cluster.isolate(follower);
    let newest = execute(&mut cluster, [put("quiet", 1)]);
    cluster.reconnect();
    cluster.step();
    client.submit(Op::Progress(WatchPolicy::Native));
    assert_eq!(keys(&client.page(&mut cluster)), ["quiet"]);
    let output = client.next(&mut cluster);
    assert!(matches!(output, Output::Progress { revision, .. } if revision == newest));
}

#[test]
fn unread_stream_holds_little_memory_blocks_no_request_and_misses_nothing() {
    let (mut cluster, mut client, revision) = single();
    client.watch("large/", revision);
    let newest = execute(&mut cluster, (0..80).map(|key| put(format!("large/{key}"), 100_000)));
    client.submit(Op::Progress(WatchPolicy::Native));
    for _ in 0..200 {
        cluster.step();
        client.dispatcher.receive();
        client.dispatcher.process();
    }
    assert!(client.dispatcher.sink().unwritten_bytes() < 3 << 20);
    client.submit(get("a"));

    let (mut revisions, mut events_before_reply) = (Vec::new(), None);
    loop {
        let output = client.next(&mut cluster);
        if let Output::Events { page, .. } = &output {
            revisions.extend(page.events().iter().map(|event| event.revision));
        } else if let Output::Reply { .. } = output {
            events_before_reply = Some(revisions.len());
        } else {
            assert!(matches!(output, Output::Progress { .. }), "{output:?}");
            break;
        }
    }
    assert_eq!(revisions, (revision + 1..=newest).collect::<Vec<_>>());
    assert!(events_before_reply.is_some_and(|count| count < 40), "{events_before_reply:?}");
}

/// Regression test: a stopping node ended watches without reporting their progress. Clients resumed
/// from older positions, which the next node had already compacted.
#[test]
fn stopping_node_reports_progress_before_it_ends_a_stream() {
    let mut cluster = Cluster::start(1);
    let (mut client, newest) = quiet_stream(&mut cluster, 1);
    cluster.stop(1);
    assert_progress(&client.page(&mut cluster), newest);
    assert_eq!(client.failure(&mut cluster).code, ErrorCode::ShuttingDown);
}

#[test]
fn closing_connection_reports_progress_without_the_hub() {
    let mut cluster = Cluster::start(1);
    let (mut client, newest) = quiet_stream(&mut cluster, 1);
    cluster.pause_hubs(true);
    client.dispatcher.close(Closing::Stopped);
    assert_progress(&client.page(&mut cluster), newest);
    assert_eq!(client.failure(&mut cluster).code, ErrorCode::ShuttingDown);
    assert!(matches!(client.next(&mut cluster), Output::Closed(_)));
}

#[test]
fn isolated_node_reports_progress_and_rejects_watches_until_it_has_a_leader() {
    let mut cluster = Cluster::start(3);
    let follower = cluster.follower();
    let (mut client, newest) = quiet_stream(&mut cluster, follower);
    let mut poller = Client::of(&cluster, follower);
    let poll = |revision| Request::Watch(Watch::after(KeyRange::key("quiet"), revision));
    poller.submit(poll(newest - 1));
    poller.dispatcher.process();
    cluster.isolate(follower);
    assert_progress(&client.page(&mut cluster), newest);
    assert_eq!(client.failure(&mut cluster).certainty, Certainty::NotDone);
    // A long poll gets only one reply. This one reports progress, so the next poll gets the error.
    assert_progress(&poller.page(&mut cluster), newest);
    poller.submit(poll(newest));
    assert_eq!(poller.reply(&mut cluster).unwrap_err().certainty, Certainty::NotDone);

    cluster.reconnect();
    (0..500).for_each(|_| cluster.step());
    client.watch("quiet", newest);
    client.assert_silent(&mut cluster, 2_000);
}

/// Regression test: a client learned the progress of an idle watch only every 30 s, so it could not
/// resume the watch after a compaction.
#[test]
fn compaction_makes_a_node_report_progress() {
    let mut cluster = Cluster::start(1);
    let (mut client, revision) = quiet_stream(&mut cluster, 1);
    execute(&mut cluster, [Request::Compact { revision }]);
    (0..600).for_each(|_| cluster.step());
    let Some(Output::Events { page, .. }) = client.dispatcher.poll() else { panic!("no progress") };
    assert_progress(&page, revision);
}

/// Regression test: a follower applied changes and compacted them in one event-loop iteration,
/// before matching them to its watches, so all of its watches failed.
#[test]
fn quiet_stream_survives_changes_that_are_compacted_before_the_hub_runs() {
    let (mut cluster, mut busy, before) = single();
    busy.watch("other", before);
    let mut quiet = Client::of(&cluster, 1);
    quiet.watch("quiet", before);
    cluster.pause_hubs(true);
    let revision = execute(&mut cluster, (0..500).map(|_| put("other", 1)));
    execute(&mut cluster, [Request::Compact { revision }]);
    (0..10).for_each(|_| cluster.step());
    cluster.pause_hubs(false);
    assert_progress(&quiet.page(&mut cluster), revision);
    assert_eq!(busy.failure(&mut cluster).code, ErrorCode::Compacted);
}

/// Regression test: one watch started to wait at an already compacted position, and all other
/// watches of the node failed too.
#[test]
fn watch_that_is_parked_behind_a_compaction_does_not_end_the_others() {
    let (mut cluster, mut late, before) = single();
    late.watch("late", before);
    // The event's value must be read from disk. The watch is therefore busy, not waiting for
    // changes, when the compaction happens.
    execute(&mut cluster, [put("late", 100)]);
    (0..10).for_each(|_| cluster.step());
    assert!(late.dispatcher.poll().is_none());
    let (mut quiet, revision) = quiet_stream(&mut cluster, 1);
    execute(&mut cluster, [Request::Compact { revision }]);
    assert_eq!(keys(&late.page(&mut cluster)), ["late"]);
    assert_eq!(late.failure(&mut cluster).code, ErrorCode::Compacted);
    assert_progress(&quiet.page(&mut cluster), revision);
}

/// A follower that catches up by snapshot never sees the missed changes in its log. Its watch
/// streams must get them from the history inside the snapshot.
#[test]
fn stream_misses_nothing_when_its_node_installs_a_snapshot() {
    let mut cluster = Cluster::start(3);
    let follower = cluster.follower();
    let before = execute(&mut cluster, [put("a", 1)]);
    let mut client = Client::of(&cluster, follower);
    cluster.isolate(follower);
    for round in 0..8 {
        execute(&mut cluster, (0..10).map(|key| put(format!("key/{round}/{key}"), 100_000)));
    }
    let newest = execute(&mut cluster, [put("key/last", 1)]);
    cluster.reconnect();
    cluster.run_until(|it| it.service(follower).view().leader);
    (0..20).for_each(|_| cluster.step());
    assert!(cluster.service(follower).view().revision <= before);
    client.submit(Op::Watch(
        Watch { keys_only: true, ..Watch::after(KeyRange::all(), before) },
        WatchPolicy::Native,
    ));
    let mut revisions = Vec::new();
    while revisions.last() != Some(&newest) {
        revisions.extend(client.page(&mut cluster).events().iter().map(|event| event.revision));
    }
    assert_eq!(revisions, (before + 1..=newest).collect::<Vec<_>>());
    assert!(cluster.snapshots_sent() > 0);
}

/// Regression test: a watch stream fell many revisions behind because of its slow client, and then
/// waited for changes at its old position. The node matched all those revisions again, which
/// delayed new events for all watches.
#[test]
fn stream_that_is_far_behind_reads_on_instead_of_rewinding_the_hub() {
    let (mut cluster, mut slow, revision) = single();
    slow.watch("a", revision);
    let (_quiet, _) = quiet_stream(&mut cluster, 1);
    execute(&mut cluster, [put("a", 2)]);
    let newest = execute(&mut cluster, (0..3_000).map(|_| put("other", 1)));
    (0..10).for_each(|_| cluster.step());
    assert_eq!(keys(&slow.page(&mut cluster)), ["a"]);
    assert_eq!(cluster.service(1).clients().matched_revision(), Some(newest));
}

/// Regression test: while a connection had many reads waiting for values from disk, its watches
/// were never served.
#[test]
fn stream_is_served_beside_many_reads_from_disk() {
    let (mut cluster, mut client, _) = single();
    let revision = execute(&mut cluster, [put("cold", 100)]);
    client.watch("a", revision);
    execute(&mut cluster, [put("a", 2)]);
    (0..10).for_each(|_| cluster.step());
    for _ in 0..400 {
        client.submit(get("cold"));
    }
    let Some(Output::Events { page, .. }) = client.dispatcher.poll() else { panic!("no events") };
    assert_eq!(keys(&page), ["a"]);
}

/// Returns holders of the node's entire client memory budget, too small to yield to any client.
fn exhaust_memory(cluster: &Cluster) -> Vec<Reservation> {
    let hold = |_| {
        let mut reservation = cluster.service(1).reservation();
        reservation.hold(128 << 10);
        reservation
    };
    (0..cluster.budget(1).bytes_max() >> 17).map(hold).collect()
}

/// Regression test: while memory was short, a watch stream with more than 64 KiB of pending events
/// failed, and failed again each time that it was reopened.
#[test]
fn stream_continues_in_small_pages_while_memory_is_short() {
    let (mut cluster, mut client, revision) = single();
    let newest = execute(&mut cluster, (0..300).map(|_| put("a", 1_000)));
    execute(&mut cluster, [put("other", 1), put("a", 100_000)]);
    let _hoarder = exhaust_memory(&cluster);
    client.watch("a", revision);
    let mut count = 0;
    while count < newest - revision {
        let page = client.page(&mut cluster);
        assert!(page.bytes() <= 64 << 10);
        count += page.events().len() as u64;
    }
    assert_eq!(client.failure(&mut cluster).code, ErrorCode::TooManyRequests);
}

/// Regression test: every long poll counted against the connection's limit on waiting requests,
/// even if it had events and could be answered immediately.
#[test]
fn long_poll_with_events_is_answered_at_the_waiting_limit() {
    let limits = Limits { inflight_requests_max: 2, ..Limits::default() };
    let mut cluster = Cluster::with_limits(1, limits);
    let revision = execute(&mut cluster, [put("a", 1)]);
    let mut client = Client::of(&cluster, 1);
    client.watch("quiet", revision);
    client.watch("quiet", revision);
    client.submit(Request::Watch(Watch::after(KeyRange::key("a"), revision - 1)));
    assert_eq!(keys(&client.page(&mut cluster)), ["a"]);
    client.submit(Request::Watch(Watch::after(KeyRange::key("a"), revision)));
    assert_eq!(client.reply(&mut cluster).unwrap_err().code, ErrorCode::TooManyRequests);
}

#[test]
fn deliberate_watch_bugs_are_caught() {
    Mutant::WaiterArmedLate.assert_caught_by("watches::change_before_a_late_parking_is_delivered");
    let unmatched = "watches::progress_waits_for_events_that_the_hub_has_not_matched";
    Mutant::ProgressOvertakesEvents.assert_caught_by(unmatched);
}
