//! The guarantees of a FIFO connection.

use std::collections::{BTreeMap, VecDeque};

use proptest::collection::vec;
use proptest::prelude::ProptestConfig;
use proptest::proptest;
use protocol::{Consistency, KeyRange, Operation, Origin, Request, Response, Watch};
use service::clients::Closing;
use service::simulated::Cluster;
use service::{Op, Order, Output};

use crate::client::{Client, catch_up, execute, get, put};

/// What the test expects of the reply to one pipelined operation.
struct Expected {
    id: u64,
    /// For a read, the expected value size: the size of this connection's latest write.
    value_bytes: Option<usize>,
}

/// Pipelines one operation for each byte of `script`, while another client writes too. Returns the
/// first violation of FIFO order.
fn run(node_count: u64, order: Order, script: &[u8]) -> Result<(), String> {
    let mut cluster = Cluster::start(node_count);
    let start = execute(&mut cluster, [put("own", 0)]);
    let follower = cluster.follower();
    catch_up(&mut cluster, follower, start);
    let mut other = Client::of(&cluster, cluster.leader());
    let mut client = Client::with_order(&cluster, cluster.follower(), order);
    // Maps each watch stream to its position. Every revision has exactly one event, so that
    // position is simply the revision of the stream's last event.
    let mut streams = BTreeMap::from([(client.watch("", start), start)]);
    let (mut expected, mut written) = (VecDeque::new(), 0);
    for (number, choice) in (1..).zip(script) {
        let request = match choice % 8 {
            // Values over 64 bytes are read from disk.
            0 | 1 => put("own", number * 13),
            2 => {
                let operations =
                    vec![Operation::put("own", vec![7; number]), Operation::get("own")];
                Request::Transaction { origin: Origin::NONE, operations }
            }
            3 | 4 => get("own"),
            5 => Request::Get { consistency: Consistency::Stale, key: "own".into() },
            _ => {
                other.submit(put("other", number));
                other.dispatcher.process();
                client.dispatcher.receive();
                client.dispatcher.process();
                cluster.pause_hubs(choice & 8 != 0);
                cluster.step();
                continue;
            }
        };
        written = [number * 13, number * 13, number]
            .get(usize::from(choice % 8))
            .map_or(written, |it| *it);
        let value_bytes = matches!(request, Request::Get { .. }).then_some(written);
        expected.push_back(Expected { id: client.submit(request), value_bytes });
    }
    let mut last_revision = 0;
    while let Some(next) = expected.front() {
        let output = client.next(&mut cluster);
        if let Output::Events { id, page } = &output {
            let position = streams.get_mut(id).unwrap();
            for event in page.events() {
                *position += 1;
                assert_eq!(event.revision, *position);
            }
            continue;
        }
        let Output::Reply { id, revision, result: Ok(response) } = output else {
            panic!("{output:?}")
        };
        let value = if let Response::Get { item, .. } = &response { item.as_ref() } else { None };
        let violations = [
            (id != next.id, "overtook an earlier reply"),
            (value.map(|item| item.value.len()) != next.value_bytes, "read another write"),
            (revision < last_revision, "has an older revision"),
            (streams.values().any(|position| *position < revision), "overtook an event"),
        ];
        if let Some((_, violation)) = violations.iter().find(|(is_violated, _)| *is_violated) {
            return Err(format!("reply {id} {violation}"));
        }
        last_revision = revision;
        expected.pop_front();
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn pipelined_operations_keep_their_order_and_follow_their_events(
        is_single in proptest::bool::ANY,
        script in vec(0_u8..16, 1..60),
    ) {
        assert_eq!(run(if is_single { 1 } else { 3 }, Order::Fifo, &script), Ok(()));
    }
}

#[test]
fn connection_without_order_fails_the_same_checks() {
    assert_eq!(run(3, Order::Any, &[0, 5]).unwrap_err(), "reply 3 overtook an earlier reply");
    assert_eq!(run(3, Order::Any, &[14, 0]).unwrap_err(), "reply 2 overtook an event");
}

#[test]
fn consecutive_writes_are_pipelined() {
    let cluster = Cluster::start(3);
    let mut client = Client::with_order(&cluster, cluster.follower(), Order::Fifo);
    for request in [put("a", 1), put("b", 1), get("a"), put("c", 1)] {
        client.submit(request);
    }
    client.dispatcher.process();
    let mut inputs = Vec::new();
    cluster.service(cluster.follower()).inbox().take(&mut inputs);
    assert_eq!(inputs.len(), 2, "{inputs:?}");
}

#[test]
fn watch_from_now_sees_a_later_write_and_not_an_earlier_one() {
    let mut cluster = Cluster::start(3);
    let mut client = Client::with_order(&cluster, cluster.follower(), Order::Fifo);
    client.submit(put("earlier", 1));
    client.submit(Op::Watch(Watch::new(KeyRange::all())));
    client.submit(put("later", 1));
    client.reply(&mut cluster).unwrap();
    assert!(client.page(&mut cluster).events().is_empty());
    assert_eq!(client.page(&mut cluster).events()[0].key, "later");
    client.reply(&mut cluster).unwrap();
}

#[test]
fn large_replies_beyond_the_output_limit_arrive_in_order() {
    let mut cluster = Cluster::start(1);
    execute(&mut cluster, [put("large", 200_000), put("small", 1)]);
    let mut client = Client::with_order(&cluster, 1, Order::Fifo);
    let ids: Vec<u64> =
        (0..50).flat_map(|_| ["large", "small"]).map(|key| client.submit(get(key))).collect();
    for expected in ids {
        let output = client.next(&mut cluster);
        assert!(matches!(output, Output::Reply { id, result: Ok(_), .. } if id == expected));
    }
}

#[test]
fn closing_answers_held_operations_in_order() {
    let mut cluster = Cluster::start(3);
    let mut client = Client::with_order(&cluster, cluster.follower(), Order::Fifo);
    let ids = [put("a", 1), get("a"), put("b", 1)].map(|request| client.submit(request));
    client.dispatcher.close(Closing::Stopped);
    for expected in ids {
        let output = client.next(&mut cluster);
        assert!(matches!(output, Output::Reply { id, result: Err(_), .. } if id == expected));
    }
    assert!(matches!(client.next(&mut cluster), Output::Closed(_)));
}

/// Regression test: on a FIFO connection, a put submitted after a blocking lock acquire was applied
/// while the acquire still waited for its lock.
#[test]
fn blocking_acquire_holds_up_later_writes() {
    let mut cluster = Cluster::start(1);
    let mut client = Client::with_order(&cluster, 1, Order::Fifo);
    for nonce in [1, 2] {
        client.submit(Request::SessionOpen { nonce, ttl_ms: 10_000, label: "test".into() });
    }
    let acquires = [(); 2].map(|()| {
        let Ok(Response::SessionOpened { session, .. }) = client.reply(&mut cluster) else {
            panic!()
        };
        let origin = Origin { session, sequence: 1, lowest_unanswered: 1 };
        Request::LockAcquire { origin, name: "lock".into(), wait: protocol::Wait::Forever }
    });
    for request in acquires.into_iter().chain([put("guarded", 1)]) {
        client.submit(request);
    }
    assert!(matches!(client.reply(&mut cluster), Ok(Response::LockGranted { .. })));
    client.assert_silent(&mut cluster, 100);
    let mut other = Client::of(&cluster, 1);
    other.submit(get("guarded"));
    assert!(matches!(other.reply(&mut cluster), Ok(Response::Get { item: None, .. })));
}
