//! The Watch service and `KV.Compact`.

use std::time::Duration;

use bytes::Bytes;
use etcd::{Code, Options, Status, errors};
use etcd_api::event::EventType;
use etcd_api::watch_create_request::FilterType;
use etcd_api::{
    AuthUserRevokeRoleRequest, Event, KeyValue, PutRequest, RangeRequest, WatchCancelRequest,
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use prost::Message;

use crate::auth::{enable, log_in};
use crate::client::{Client, Stream};
use crate::harness::{Cluster, single_node, single_node_with};

/// As the start and the end of a range, this selects all keys.
const ALL: &str = "\0";

/// A Watch call.
struct Watches(Stream<WatchResponse>);

impl Watches {
    async fn open(client: &Client) -> Watches {
        Watches(client.stream("Watch/Watch").await)
    }

    /// Opens a call with one watch.
    async fn with(client: &Client, request: WatchCreateRequest) -> Watches {
        let mut watches = Watches::open(client).await;
        assert!(!watches.create(request).await.canceled);
        watches
    }

    fn send(&mut self, request: impl Into<WatchRequest>) {
        self.0.send(request.into());
    }

    async fn create(&mut self, request: WatchCreateRequest) -> WatchResponse {
        self.send(request);
        let response = self.next().await;
        assert!(response.created && response.events.is_empty(), "{response:?}");
        response
    }

    async fn cancel(&mut self, watch_id: i64) {
        self.send(WatchCancelRequest { watch_id });
        let response = self.next().await;
        assert!(response.canceled && response.watch_id == watch_id, "{response:?}");
    }

    fn request_progress(&mut self) {
        self.send(WatchProgressRequest {});
    }

    async fn next(&mut self) -> WatchResponse {
        self.0.message().await
    }

    /// Requests progress. Returns the events that precede the progress response, and the revision
    /// of that response.
    async fn drain(&mut self) -> (Vec<Event>, i64) {
        self.request_progress();
        let mut events = Vec::new();
        loop {
            let response = self.next().await;
            if response.watch_id == -1 {
                return (events, revision(&response));
            }
            events.extend(response.events);
        }
    }
}

fn all_from(start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { start_revision, prev_kv: true, ..WatchCreateRequest::new("", ALL) }
}

fn key(key: &'static str) -> WatchCreateRequest {
    WatchCreateRequest::new(key, "")
}

fn revision(response: &WatchResponse) -> i64 {
    response.header.as_ref().unwrap().revision
}

fn revisions(events: &[Event]) -> Vec<i64> {
    events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision).collect()
}

async fn read_at(client: &Client, revision: i64) -> Result<(), Status> {
    client.range(RangeRequest { revision, ..RangeRequest::new("a", "") }).await.map(drop)
}

#[tokio::test]
async fn events_carry_previous_values_and_the_id_of_a_revoked_lease() {
    let (_cluster, client) = single_node().await;
    client.grant(-5, 100).await.unwrap();
    client.write(PutRequest { lease: -5, ..PutRequest::new("a", "1") }).await.unwrap();
    client.revoke(-5).await.unwrap();

    let (key, value) = (Bytes::from("a"), Bytes::from("1"));
    let deleted = KeyValue { key: key.clone(), mod_revision: 3, ..Default::default() };
    let stored =
        KeyValue { key, create_revision: 2, mod_revision: 2, version: 1, value, lease: -5 };
    let expected = vec![
        Event { r#type: EventType::Put as i32, kv: Some(stored.clone()), prev_kv: None },
        Event { r#type: EventType::Delete as i32, kv: Some(deleted), prev_kv: Some(stored) },
    ];
    assert_eq!(Watches::with(&client, all_from(1)).await.drain().await, (expected, 3));
}

#[tokio::test]
async fn automatic_ids_skip_chosen_ones_and_bad_requests_leave_the_stream_open() {
    let cluster = Cluster::start(1).await;
    let mut watches = Watches::open(&cluster.client(1).await).await;
    let with_id = |watch_id| WatchCreateRequest { watch_id, ..key("a") };
    for (requested, assigned) in [(1, 1), (0, 0), (0, 2)] {
        assert_eq!(watches.create(with_id(requested)).await.watch_id, assigned);
    }
    for (request, reason) in [
        (with_id(2), "mvcc: duplicate watch ID provided on the WatchStream"),
        (WatchCreateRequest { range_end: "a".into(), ..key("a") }, "mvcc: watcher range is empty"),
        (all_from(-1), "etcdserver: mvcc: required revision has been compacted"),
    ] {
        let WatchResponse { watch_id, canceled, cancel_reason, .. } = watches.create(request).await;
        assert_eq!((watch_id, canceled, cancel_reason.as_str()), (-1, true, reason));
    }
    watches.0.send(WatchRequest::default());
    watches.send(WatchCancelRequest { watch_id: 99 });
    watches.cancel(2).await;
    assert_eq!(watches.create(with_id(2)).await.watch_id, 2);
}

#[tokio::test]
async fn filters_and_cancellation_suppress_events() {
    let (_cluster, client) = single_node().await;
    let (created, deleted) =
        (client.put("a", "1").await.unwrap(), client.delete(ALL, ALL).await.unwrap());
    let (no_put, no_delete) = (FilterType::Noput as i32, FilterType::Nodelete as i32);
    for (filters, expected) in [
        (vec![no_put], vec![deleted]),
        (vec![no_delete], vec![created]),
        (vec![no_put, no_delete], vec![]),
        (vec![7], vec![created, deleted]),
    ] {
        let mut watches =
            Watches::with(&client, WatchCreateRequest { filters, ..all_from(1) }).await;
        assert_eq!(revisions(&watches.drain().await.0), expected);
    }
    let mut watches = Watches::with(&client, key("a")).await;
    watches.create(key("b")).await;
    watches.cancel(0).await;
    let newest = client.put("a", "2").await.unwrap();
    assert_eq!(watches.drain().await, (Vec::new(), newest));
}

#[tokio::test]
async fn future_watch_is_silent_until_its_start_even_after_the_client_stops_sending() {
    let (_cluster, client) = single_node().await;
    let mut watches = Watches::with(&client, all_from(4)).await;
    watches.request_progress();
    watches.create(key("other")).await;
    watches.0.close();
    for _ in 2..=4 {
        client.put("a", "1").await.unwrap();
    }
    assert_eq!(revisions(&watches.next().await.events), [4]);
}

#[tokio::test]
async fn compact_takes_effect_on_every_node_and_keeps_the_delete_at_its_revision() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(cluster.follower()).await;
    let (created, floor) =
        (client.put("a", "1").await.unwrap(), client.delete(ALL, ALL).await.unwrap());
    assert_eq!(client.compact(floor + 1).await, Err(errors::FUTURE_REV));
    assert_eq!(client.compact(floor).await, Ok(()));
    for revision in [-1, 0, floor] {
        assert_eq!(client.compact(revision).await, Err(errors::COMPACTED));
    }
    // Check each node twice: before the leader has freed the history, and again afterwards.
    for node in [1, 2, 3, 1, 2, 3] {
        let client = cluster.client(node).await;
        assert_eq!(read_at(&client, created).await, Err(errors::COMPACTED));
        assert_eq!(read_at(&client, floor).await, Ok(()));
        let mut watches = Watches::with(&client, all_from(created)).await;
        let WatchResponse { canceled, compact_revision, events, .. } = watches.next().await;
        assert_eq!((canceled, compact_revision, events), (true, floor, Vec::new()));
        watches.cancel(0).await;
        watches.create(all_from(floor)).await;
        let events = watches.next().await.events;
        assert_eq!((revisions(&events), &events[0].prev_kv), (vec![floor], &None));
        if node == 3 {
            cluster.advance(Duration::from_secs(8)).await;
        }
    }
}

#[tokio::test]
async fn large_revision_is_one_response_unless_fragments_are_allowed() {
    let options = Options { request_bytes_max: 200_000, ..Options::default() };
    let (cluster, client) = single_node_with(options).await;
    for number in 0..30 {
        client.put(format!("{number:02}"), vec![7; 50_000]).await.unwrap();
        cluster.advance(Duration::from_millis(50)).await;
    }
    let deleted = client.delete(ALL, ALL).await.unwrap();
    let whole = Watches::with(&client, all_from(deleted)).await.next().await;
    assert_eq!((whole.events.len(), whole.fragment), (30, false));

    let request = WatchCreateRequest { fragment: true, ..all_from(deleted) };
    let mut watches = Watches::with(&client, request).await;
    let mut events = Vec::new();
    for (count, is_fragment) in [(14, true), (14, true), (2, false)] {
        let response = watches.next().await;
        assert!(response.encoded_len() < 200_000 + (512 << 10));
        assert_eq!((response.events.len(), response.fragment), (count, is_fragment));
        events.extend(response.events);
    }
    assert_eq!(events, whole.events);
}

#[tokio::test]
async fn slow_reader_loses_nothing_and_delays_no_other_stream() {
    let (cluster, client) = single_node().await;
    let mut slow = Watches::with(&client, all_from(0)).await;
    let mut prompt = Watches::with(&client, all_from(0)).await;
    let mut written = Vec::new();
    for _ in 0..40 {
        written.push(client.put("a", vec![7; 50_000]).await.unwrap());
        assert_eq!(revisions(&prompt.next().await.events), written[written.len() - 1..]);
        cluster.advance(Duration::from_millis(50)).await;
    }
    let (events, progress) = slow.drain().await;
    assert_eq!((revisions(&events), progress), (written, 41));
}

#[tokio::test]
async fn periodic_progress_goes_only_to_watches_that_ask_for_it() {
    let watch_progress_interval = Duration::from_millis(10);
    let options = Options { watch_progress_interval, ..Options::default() };
    let (_cluster, client) = single_node_with(options).await;
    let mut watches = Watches::with(&client, key("quiet")).await;
    watches.create(WatchCreateRequest { progress_notify: true, ..key("a") }).await;
    let (own, other) = (client.put("a", "1").await.unwrap(), client.put("b", "1").await.unwrap());
    let mut events = Vec::new();
    loop {
        let response = watches.next().await;
        assert_eq!(response.watch_id, 1);
        events.extend(revisions(&response.events));
        assert!(revision(&response) < own || events == [own], "progress overtook an event");
        if revision(&response) == other {
            break;
        }
    }
}

#[tokio::test]
async fn compact_reports_progress_at_once_to_an_idle_watch_that_asks_for_it() {
    let options =
        Options { watch_progress_interval: Duration::from_hours(1), ..Options::default() };
    let (_cluster, client) = single_node_with(options).await;
    let request = WatchCreateRequest { progress_notify: true, ..key("quiet") };
    let mut watches = Watches::with(&client, request).await;
    client.put("a", "1").await.unwrap();
    let newest = client.put("a", "2").await.unwrap();
    client.compact(newest).await.unwrap();
    assert_eq!(revision(&watches.next().await), newest);
}

#[tokio::test]
async fn watch_survives_a_leader_change_and_ends_with_a_status_when_its_node_stops() {
    let cluster = Cluster::start(3).await;
    let node = cluster.leader();
    let other = cluster.client(cluster.follower()).await;
    let mut watches = Watches::with(&cluster.client(node).await, key("a")).await;
    cluster.simulated().disconnect(node);
    cluster.advance(Duration::from_secs(5)).await;
    let written = other.put("a", "1").await.unwrap();
    assert_eq!(watches.drain().await, (Vec::new(), 1));
    cluster.simulated().reconnect();
    assert_eq!(revisions(&watches.next().await.events), [written]);
    cluster.simulated().stop(node);
    assert_eq!(watches.0.next().await, Err(errors::STOPPED));
}

#[tokio::test]
async fn denials_are_cancel_reasons_and_a_revocation_ends_the_stream() {
    let cluster = Cluster::start(1).await;
    let anonymous = enable(&cluster).await;
    let (root, app) = (log_in(&anonymous, "root").await, log_in(&anonymous, "app").await);
    let bad_token = anonymous.with("token", "nonsense");
    for (client, reason) in [
        (&anonymous, "rpc error: code = InvalidArgument desc = etcdserver: user name is empty"),
        (&bad_token, "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token"),
        (&app, "rpc error: code = PermissionDenied desc = etcdserver: permission denied"),
    ] {
        let response = Watches::open(client).await.create(all_from(0)).await;
        assert_eq!((response.watch_id, response.cancel_reason.as_str()), (-1, reason));
    }
    assert_eq!(app.compact(1).await, Err(errors::PERMISSION_DENIED));
    let events = Watches::with(&root, all_from(1)).await.drain().await.0;
    assert_eq!(events, [], "users and roles are not visible as keys");

    let mut watches = Watches::with(&app, key("app/a")).await;
    let revoke = AuthUserRevokeRoleRequest { name: "app".into(), role: "app".into() };
    root.call::<()>("Auth/UserRevokeRole", revoke).await.unwrap();
    root.put("app/a", "secret").await.unwrap();
    assert_eq!(watches.0.next().await.unwrap_err().code(), Code::Unavailable);
}

/// Regression: a partitioned node kept its watches open while the other nodes committed.
#[tokio::test]
async fn partitioned_node_ends_its_watches_with_a_status_after_which_clients_resume() {
    for is_leader in [false, true] {
        let cluster = Cluster::start(3).await;
        let node = if is_leader { cluster.leader() } else { cluster.follower() };
        let mut watches = Watches::with(&cluster.client(node).await, key("a")).await;
        cluster.simulated().isolate(node);
        cluster.advance(Duration::from_secs(6)).await;
        cluster.simulated().stop(node);
        let ended = watches.0.next().await.unwrap_err();
        let reason = service::Availability::Behind.description();
        assert_eq!((ended.code(), ended.message()), (Code::Unavailable, reason));
    }
}

/// Regression: a disk read for one watch took the stream's capacity after the next create request
/// had been accepted, and the node panicked.
#[tokio::test]
async fn watches_can_be_created_while_another_reads_from_disk_under_memory_pressure() {
    let (cluster, client) = single_node().await;
    for (key, bytes) in [("small", 15_000), ("large", 60_000)].repeat(30) {
        client.put(key, vec![7; bytes]).await.unwrap();
    }
    let _others = cluster.leave_free(1, 0);
    let mut watches = Watches::open(&client).await;
    let replays = ["small", "large"].map(|it| WatchCreateRequest { start_revision: 1, ..key(it) });
    for request in replays.into_iter().chain(vec![key("idle"); 200]) {
        watches.send(request);
    }
    let (mut created, mut events) = (0, 0);
    while created < 202 || events < 60 {
        let response = watches.next().await;
        assert!(!response.canceled, "{response:?}");
        created += usize::from(response.created);
        events += response.events.len();
    }
}

/// Regression: a stream that was opened or resumed while the client memory was full ended with
/// `ResourceExhausted`, after which Go clients cancel their watches for good.
#[tokio::test]
async fn watch_beyond_the_share_for_watches_is_rejected_and_requests_continue() {
    let cluster = Cluster::with_budget(4 << 20).await;
    let client = cluster.client(1).await;
    let mut watches = Watches::with(&client, key("key")).await;
    let long = WatchCreateRequest::new(vec![b'k'; 100_000], "");
    let mut accepted = 0;
    let rejection = loop {
        let response = watches.create(long.clone()).await;
        if response.canceled || accepted > 10 {
            break response.cancel_reason;
        }
        accepted += 1;
    };
    assert!(accepted > 0 && rejection.contains("--watch-bytes-max"), "{accepted}: {rejection}");
    let revision = client.put("key", vec![7; 100_000]).await.unwrap();
    assert_eq!(revisions(&watches.next().await.events), [revision]);
}

/// Regression: the stream ended with `Unavailable`, so the client retried the revision forever.
#[tokio::test]
async fn revision_that_exceeds_the_client_memory_is_reported_as_compacted() {
    let cluster = Cluster::with_budget(4 << 20).await;
    let client = cluster.client(1).await;
    for number in 0..100 {
        client.put(format!("{number}"), vec![7; 60_000]).await.unwrap();
    }
    let mut watches = Watches::with(&client, all_from(0)).await;
    let deleted = client.delete(ALL, ALL).await.unwrap();
    let response = watches.next().await;
    assert!(response.canceled && response.events.is_empty());
    assert_eq!(response.compact_revision, deleted + 1);
    assert!(!watches.create(all_from(response.compact_revision)).await.canceled);
    let next = client.put("key", "value").await.unwrap();
    assert_eq!(revisions(&watches.next().await.events), [next]);
}

/// Regression: a watch on a new cluster failed until the leader had enabled the history.
#[tokio::test]
async fn watch_on_a_new_cluster_waits_for_the_history() {
    let cluster = Cluster::before_election(3).await;
    let mut watches = Watches::open(&cluster.client(1).await).await;
    watches.send(key("key"));
    cluster.advance(Duration::from_secs(5)).await;
    let response = watches.next().await;
    assert!(response.created && !response.canceled, "{response:?}");
}

/// Regression: a new cluster accepted writes before it kept history, so a watch from their revision
/// failed as compacted.
#[tokio::test]
async fn first_write_of_a_new_cluster_is_in_the_history() {
    let cluster = Cluster::before_election(3).await;
    // The leader cannot enable the history while a member is unreachable.
    cluster.simulated().isolate(3);
    cluster.advance(Duration::from_secs(5)).await;
    let client = cluster.client(cluster.leader() % 2 + 1).await;
    let reconnect = async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        cluster.simulated().reconnect();
        cluster.advance(Duration::from_secs(2)).await;
    };
    let (written, ()) = tokio::join!(client.put("key", "value"), reconnect);
    let written = written.unwrap();
    let mut watches = Watches::with(&client, all_from(written)).await;
    assert_eq!(revisions(&watches.next().await.events), [written]);
}
