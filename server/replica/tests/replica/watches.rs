//! Clients that wait for a change, and the pages that they read when there is one.

use bytes::{Bytes, BytesMut};
use protocol::{Certainty, ChangePosition, Event, KeyRange, Response, Watch};
use replica::{Answer, Input};
use service::native::Frames;
use service::queries::{Query, QueryStep, View};
use state::{Command, Origin, Outcome};

use crate::cluster::Cluster;
use crate::space::with_follower_behind;

/// A cluster that keeps history, and its leader.
fn led() -> (Cluster, u64) {
    let (mut cluster, leader) = Cluster::led();
    cluster.run_until(|cluster| cluster.node(leader).state().read().retained());
    (cluster, leader)
}

/// Carries the commands out, and answers the revision of the last one.
fn run(cluster: &mut Cluster, leader: u64, commands: impl IntoIterator<Item = Command>) -> u64 {
    let propose = |command| cluster.propose(leader, Origin::NONE, &command);
    let requests: Vec<u64> = commands.into_iter().map(propose).collect();
    let revisions = requests.into_iter().map(|request| {
        let answer = cluster.answer(leader, request);
        let Answer::Outcome(Outcome::Put { revision } | Outcome::Deleted { revision, .. }) = answer
        else {
            panic!("{answer:?}")
        };
        revision
    });
    revisions.max().expect("there are commands")
}

fn put(key: String, value_bytes: usize) -> Command {
    Command::Put { key: key.into(), value: vec![7; value_bytes].into() }
}

/// One change of all keys that begin so.
fn delete_all(prefix: &'static str) -> Command {
    let KeyRange { start, end } = KeyRange::prefix(prefix);
    Command::DeleteRange { start, end }
}

fn wait(cluster: &mut Cluster, id: u64, prefix: &'static str, after: ChangePosition) -> u64 {
    let (reply_to, watch) = (cluster.reply_to(), Box::new(Watch::new(KeyRange::prefix(prefix))));
    cluster.push(id, Input::Watch { reply_to, watch, after });
    reply_to.request
}

/// What a client is told that reads on: up to where, and what.
fn page(cluster: &mut Cluster, id: u64, watch: &Watch) -> (ChangePosition, Vec<Event>) {
    let replica = cluster.node(id);
    let (state, reader) = (replica.state(), replica.reader());
    let (state, mut query) = (state.read(), Query::Watch(watch.clone()));
    let mut wire = Frames::new(BytesMut::new());
    let view = View { state: &state, reader: &reader, now_ms: 0 };
    loop {
        match view.answer(1, &query, &mut wire) {
            QueryStep::Found(Response::Events { upto, events, .. }) => return (upto, events),
            QueryStep::Unfinished(rest) => query = rest,
            looked @ (QueryStep::Answered
            | QueryStep::Found(_)
            | QueryStep::Lacks(_)
            | QueryStep::Waits(_)) => {
                panic!("{looked:?}")
            }
        }
    }
}

fn keys(events: &[Event]) -> Vec<&Bytes> {
    events.iter().map(|event| &event.key).collect()
}

#[test]
fn change_that_is_more_than_a_page_comes_in_several_and_begins_one() {
    let (mut cluster, leader) = led();
    let large = (0..30).map(|number| put(format!("large/{number:02}"), 50_000));
    let before = run(&mut cluster, leader, large);
    let between = run(&mut cluster, leader, [put("small".to_owned(), 5)]);
    let deleted = run(&mut cluster, leader, [delete_all("large/")]);
    let last = run(&mut cluster, leader, [put("small".to_owned(), 6)]);
    let mut watch = Watch { previous: true, ..Watch::after(KeyRange::all(), before) };
    let mut pages = Vec::new();
    while watch.after != Some(last.into()) {
        let (upto, events) = page(&mut cluster, leader, &watch);
        assert!(watch.after < Some(upto));
        watch.after = Some(upto);
        pages.push((upto, events));
    }
    let ends: Vec<ChangePosition> = pages.iter().map(|(upto, _)| *upto).collect();
    let within = ChangePosition { revision: between, changes: 20 };
    assert_eq!(ends, [between.into(), within, last.into()]);
    let told: Vec<Event> = pages.into_iter().flat_map(|(_, events)| events).collect();
    assert_eq!(told.len(), 32);
    assert!(told[1..31].iter().all(|event| event.revision == deleted && event.item.is_none()));
    assert!(told[1..31].is_sorted_by(|a, b| a.key < b.key));
}

/// The look ended in the middle of a change because of all that it had passed by, and a client saw one half without the other.
#[test]
fn change_comes_whole_however_much_lies_before_it() {
    let (mut cluster, leader) = led();
    let before = run(&mut cluster, leader, (0..8_190).map(|key| put(format!("other/{key}"), 1)));
    let before =
        run(&mut cluster, leader, (0..5).map(|key| put(format!("own/{key}"), 1))).max(before);
    run(&mut cluster, leader, [delete_all("other/")]);
    let own = run(&mut cluster, leader, [delete_all("own/")]);
    let watch = Watch::after(KeyRange::prefix("own/"), before);
    let (upto, events) = page(&mut cluster, leader, &watch);
    assert_eq!((upto, events.len()), (own.into(), 5));
}

#[test]
fn of_a_change_only_the_keys_are_told_that_are_watched() {
    let (mut cluster, leader) = led();
    let before =
        run(&mut cluster, leader, ["a", "b/1", "b/2", "c"].map(|key| put(key.to_owned(), 1)));
    let after = run(&mut cluster, leader, [delete_all("")]);
    let (upto, events) = page(&mut cluster, leader, &Watch::after(KeyRange::prefix("b/"), before));
    assert_eq!(
        (upto, keys(&events)),
        (after.into(), vec![&Bytes::from("b/1"), &Bytes::from("b/2")])
    );
}

/// Others wait already, and have nothing to do with what came between the look and the wait.
#[test]
fn change_between_the_look_and_the_wait_is_told() {
    let (mut cluster, leader) = led();
    let before = run(&mut cluster, leader, [put("a".to_owned(), 1)]);
    wait(&mut cluster, leader, "idle", before.into());
    run(&mut cluster, leader, [put("a".to_owned(), 2)]);
    let waits = wait(&mut cluster, leader, "a", before.into());
    let answer = cluster.answer(leader, waits);
    assert!(matches!(answer, Answer::ReadOn { after } if after == before.into()), "{answer:?}");
}

/// It had read a part of a change on a node that was ahead, and waited on one that was not: there it was told that part again.
#[test]
fn who_was_told_a_part_of_a_change_is_told_the_rest_of_it() {
    let (mut cluster, leader) = led();
    let before = run(&mut cluster, leader, (0..5).map(|key| put(format!("a/{key}"), 1)));
    let told = ChangePosition { revision: before, changes: 3 };
    let waits = wait(&mut cluster, leader, "a/", told);
    run(&mut cluster, leader, [delete_all("a/")]);
    let Answer::ReadOn { after } = cluster.answer(leader, waits) else { panic!("it happened") };
    let watch = Watch { after: Some(after), ..Watch::new(KeyRange::prefix("a/")) };
    let (_, events) = page(&mut cluster, leader, &watch);
    assert_eq!(keys(&events), [&Bytes::from("a/3"), &Bytes::from("a/4")]);
}

/// It went on turning for the rest of the changes, which concerned nobody any more.
#[test]
fn node_comes_to_rest_when_all_who_waited_were_told() {
    let (mut cluster, leader) = led();
    let before = run(&mut cluster, leader, [put("a".to_owned(), 1)]);
    run(&mut cluster, leader, (0..17_000).map(|key| put(format!("b/{key}"), 1)));
    let waits = wait(&mut cluster, leader, "b/", before.into());
    cluster.answer(leader, waits);
    cluster.run_until(|cluster| (!cluster.is_busy(leader)).then_some(()));
}

#[test]
fn after_many_were_told_there_is_a_pause() {
    let (mut cluster, leader) = led();
    let before = run(&mut cluster, leader, [put("a".to_owned(), 1)]);
    let all: Vec<u64> = (0..100).map(|_| wait(&mut cluster, leader, "a", before.into())).collect();
    let first = run(&mut cluster, leader, [put("a".to_owned(), 2)]);
    for waits in all {
        cluster.answer(leader, waits);
    }
    let waits = wait(&mut cluster, leader, "a", first.into());
    run(&mut cluster, leader, [put("a".to_owned(), 3)]);
    assert!(!cluster.node(leader).outbox().has_answered(waits));
    let answer = cluster.answer(leader, waits);
    assert!(matches!(answer, Answer::ReadOn { after } if after == first.into()), "{answer:?}");
}

#[test]
fn who_waits_in_vain_is_told_how_far_the_node_is() {
    let (mut cluster, leader) = led();
    let before = run(&mut cluster, leader, [put("a".to_owned(), 1)]);
    let waits = wait(&mut cluster, leader, "idle", before.into());
    let newest = run(&mut cluster, leader, [put("a".to_owned(), 2)]);
    (0..31_000).for_each(|_| cluster.step());
    let answer = cluster.answer(leader, waits);
    assert!(matches!(answer, Answer::Waited { after } if after == newest.into()), "{answer:?}");
}

#[test]
fn node_without_a_leader_sends_its_clients_away() {
    let (mut cluster, leader) = led();
    let away = leader % 3 + 1;
    let revision = cluster.node(away).state().read().revision();
    let waits = wait(&mut cluster, away, "a", revision.into());
    cluster.cut_off(away);
    let Answer::Error(error) = cluster.answer(away, waits) else { panic!("it hears nobody") };
    assert_eq!(error.certainty, Certainty::NotDone);
}

/// What happened in between is not in its log: it has come with the snapshot, or is not kept.
#[test]
fn clients_that_wait_while_their_node_gets_a_snapshot_miss_nothing() {
    let (mut cluster, leader, follower, _) = with_follower_behind();
    let before = cluster.node(follower).state().read().revision();
    cluster.reconnect(follower);
    cluster.run_until(|cluster| cluster.node(follower).raft().hears_a_leader().then_some(()));
    let waits = wait(&mut cluster, follower, "key-", before.into());
    let Answer::ReadOn { after } = cluster.answer(follower, waits) else { panic!("much happened") };
    assert!(cluster.node(follower).outbox().installs_begun() > 0);
    let keys_only = Watch { keys_only: true, ..Watch::new(KeyRange::all()) };
    let [theirs, own] = [leader, follower].map(|id| {
        let watch = Watch { after: Some(after), ..keys_only.clone() };
        page(&mut cluster, id, &watch)
    });
    assert_eq!(after, before.into());
    assert!(!own.1.is_empty());
    assert!(theirs.1.starts_with(&own.1) || own.1.starts_with(&theirs.1));
}

#[test]
fn changes_that_a_watch_would_miss_are_noticed() {
    let within = "watches::change_that_is_more_than_a_page_comes_in_several_and_begins_one";
    state::mutant::Mutant::RestOfRevisionSkipped.assert_caught_by(within);
    let between = "watches::change_between_the_look_and_the_wait_is_told";
    state::mutant::Mutant::WaiterArmedLate.assert_caught_by(between);
}

fn compact(cluster: &mut Cluster, leader: u64, revision: u64) {
    let request =
        cluster.propose(leader, Origin::NONE, &Command::Compact { revision, by_leader: false });
    assert!(matches!(cluster.answer(leader, request), Answer::Outcome(Outcome::Compacted { .. })));
}

/// A cluster in which `node` holds a waiting watch while other keys change. Returns the request
/// and the newest revision.
fn with_quiet_watch(cluster: &mut Cluster, leader: u64, node: u64) -> (u64, u64) {
    let before = run(cluster, leader, [put("other".to_owned(), 1)]);
    let waits = wait(cluster, node, "quiet", before.into());
    let newest = run(cluster, leader, (0..5).map(|_| put("other".to_owned(), 1)));
    cluster.run_until(|it| (it.node(node).state().read().revision() == newest).then_some(()));
    (waits, newest)
}

fn assert_progress(answer: &Answer, revision: u64) {
    assert!(matches!(answer, Answer::Progress { upto } if *upto == revision.into()), "{answer:?}");
}

/// A stopping node sent watches away without their progress, and the next node had compacted it.
#[test]
fn stopping_node_reports_progress_before_it_rejects_a_watch() {
    let (mut cluster, leader) = led();
    let (waits, newest) = with_quiet_watch(&mut cluster, leader, leader);
    cluster.push(leader, Input::Stop);
    assert_progress(&cluster.answer(leader, waits), newest);
    let again = wait(&mut cluster, leader, "quiet", newest.into());
    assert!(matches!(cluster.answer(leader, again), Answer::Error(_)));
}

#[test]
fn node_that_is_cut_off_reports_progress_before_it_rejects_a_watch() {
    let (mut cluster, leader) = led();
    let follower = leader % 3 + 1;
    let (waits, newest) = with_quiet_watch(&mut cluster, leader, follower);
    cluster.cut_off(follower);
    assert_progress(&cluster.answer(follower, waits), newest);
    let again = wait(&mut cluster, follower, "quiet", newest.into());
    cluster.step();
    assert!(cluster.node(follower).outbox().has_answered(again));
}

/// A client learned its progress only every 30 s, so it could not resume after a compaction.
#[test]
fn compaction_makes_a_node_report_progress() {
    let (mut cluster, leader) = led();
    let (waits, newest) = with_quiet_watch(&mut cluster, leader, leader);
    compact(&mut cluster, leader, newest);
    assert_progress(&cluster.answer(leader, waits), newest);
}

/// A follower applied changes and their compaction in one turn, and ended all of its watches.
#[test]
fn changes_are_matched_before_they_are_compacted() {
    let (mut cluster, leader) = led();
    let follower = leader % 3 + 1;
    let (waits, _) = with_quiet_watch(&mut cluster, leader, follower);
    cluster.cut_off(follower);
    let newest = run(&mut cluster, leader, (0..5).map(|_| put("other".to_owned(), 1)));
    compact(&mut cluster, leader, newest);
    cluster.reconnect(follower);
    assert_progress(&cluster.answer(follower, waits), newest);
}

/// One watch whose position was compacted on its way to the replica ended all other watches.
#[test]
fn compacted_watch_does_not_end_the_others() {
    let (mut cluster, leader) = led();
    let (waits, newest) = with_quiet_watch(&mut cluster, leader, leader);
    compact(&mut cluster, leader, newest);
    let late = wait(&mut cluster, leader, "late", 2.into());
    assert!(matches!(cluster.answer(leader, late), Answer::ReadOn { .. }));
    assert_progress(&cluster.answer(leader, waits), newest);
}
