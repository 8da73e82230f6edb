//! Fetch and `ListOffsets`.

use kafka_protocol::ResponseError::{
    NotLeaderOrFollower, OffsetOutOfRange, UnknownTopicOrPartition,
};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{FetchRequest, ListOffsetsRequest};
use protocol::{LogAction, LogRequest, LogWrite};
use service::Topics;
use service::simulated::Cluster;
use tokio::time::Instant;

use crate::harness::{
    Brokers, Connection, OK, decode, describe, encode, fetch, fetch_request, name, produce,
    records, run, run_with, values, wait_ms,
};

/// Runs `test` with a client of the leader, and the topic `t` with three partitions.
fn with_topic(nodes: u64, test: impl AsyncFnOnce(&Brokers, &mut Connection)) {
    run_with(
        Cluster::start(nodes),
        nodes,
        |options| options.partitions = 3,
        async |brokers| {
            let client = &mut brokers.client();
            describe(client, "t", true).await;
            test(brokers, client).await;
        },
    );
}

async fn append(client: &mut Connection, partition: i32, values: &[&str]) {
    produce(client, "t", partition, encode(&records(values))).await.unwrap();
}

/// Returns the offset and the timestamp that `ListOffsets` finds in partition 0.
async fn list_offset(client: &mut Connection, version: i16, timestamp: i64) -> (i64, i64) {
    let partitions = vec![ListOffsetsPartition::default().with_timestamp(timestamp)];
    let topic = ListOffsetsTopic::default().with_name(name("t")).with_partitions(partitions);
    let response =
        client.call(version, &ListOffsetsRequest::default().with_topics(vec![topic])).await;
    let found = &response.unwrap().topics[0].partitions[0];
    assert_eq!(found.error_code, OK);
    (found.offset, found.timestamp)
}

/// Discards all but the last `kept` messages of the last batch in partition 0.
async fn trim(brokers: &Brokers, kept: u64) {
    let last = Topics::of(&brokers.service(brokers.leader())).version(b"t/0").unwrap().last;
    let trim = LogWrite::new("t/0", [LogAction::Trim { before: last + 1 - kept }]);
    brokers.native(LogRequest::Write(trim)).await.unwrap();
}

#[test]
fn each_version_returns_the_whole_batch_of_an_offset_with_the_bounds() {
    with_topic(1, async |brokers, client| {
        append(client, 0, &["a"]).await;
        append(client, 0, &["b", "c", "d"]).await;
        trim(brokers, 2).await;
        for version in 4..=11 {
            let request = fetch_request("t", &[(0, 3), (0, 4), (0, 1), (0, 5), (0, -1), (3, 0)]);
            let response = client.call(version, &request).await.unwrap();
            let found = &response.responses[0].partitions;
            assert_eq!([values(&found[0]), values(&found[1])], [&["1:b", "2:c", "3:d"][..], &[]]);
            assert_eq!((found[0].high_watermark, found[0].last_stable_offset), (4, 4));
            assert_eq!(found[0].log_start_offset, if version >= 5 { 2 } else { -1 });
            let codes: Vec<_> = found[2..].iter().map(|it| it.error_code).collect();
            let errors =
                [OffsetOutOfRange, OffsetOutOfRange, OffsetOutOfRange, UnknownTopicOrPartition];
            assert_eq!(codes, errors.map(|it| it.code()));
        }
        for version in 1..=5 {
            assert_eq!(list_offset(client, version, -2).await, (2, -1));
            assert_eq!(list_offset(client, version, -1).await, (4, -1));
            assert_eq!(list_offset(client, version, 0).await, (2, 1_000));
        }
    });
}

#[test]
fn only_the_first_batch_of_a_response_exceeds_the_limits() {
    with_topic(1, async |_, client| {
        for partition in [1, 1, 2] {
            append(client, partition, &[&"x".repeat(1_000)]).await;
        }
        for (partition_bytes, bytes, expected) in [
            (1, 9_000, [0, 1, 0]),
            (9_000, 1, [0, 1, 0]),
            (1_500, 9_000, [0, 1, 1]),
            (9_000, 2_500, [0, 2, 0]),
        ] {
            let mut request = fetch_request("t", &[(0, 0), (1, 0), (2, 0)]).with_max_bytes(bytes);
            request.topics[0]
                .partitions
                .iter_mut()
                .for_each(|it| it.partition_max_bytes = partition_bytes);
            let response = client.call(11, &request).await.unwrap();
            let counts: Vec<_> =
                response.responses[0].partitions.iter().map(|it| decode(it).len()).collect();
            assert_eq!(counts, expected, "{partition_bytes} and {bytes} bytes");
        }
    });
}

#[test]
fn every_partition_gets_its_turn_although_one_could_fill_each_response() {
    with_topic(1, async |_, client| {
        for partition in [0; 21].into_iter().chain([1, 2]) {
            append(client, partition, &[&"x".repeat(200_000)]).await;
        }
        let mut request = fetch_request("t", &[(0, 0), (1, 0), (2, 0)]);
        request.topics[0].partitions[0].partition_max_bytes = 50 << 20;
        let mut served = [false; 3];
        for _ in 0..3 {
            let response = client.call(11, &request).await.unwrap();
            for (data, is_served) in response.responses[0].partitions.iter().zip(&mut served) {
                *is_served |= !data.records.as_ref().unwrap().is_empty();
            }
        }
        assert_eq!(served, [true; 3]);
    });
}

#[test]
fn consumer_reads_packed_batches_from_the_disk_in_small_steps() {
    with_topic(1, async |brokers, client| {
        for number in 0..1_100 {
            append(client, 0, &[&number.to_string(), "b"]).await;
        }
        wait_ms(2_000).await;
        brokers.restart(1);
        wait_ms(3_000).await;
        let (client, mut read) = (&mut brokers.client(), Vec::new());
        while read.len() < 2_200 {
            let mut request = fetch_request("t", &[(0, read.len().try_into().unwrap())]);
            request.topics[0].partitions[0].partition_max_bytes = 5_000;
            let data = &client.call(11, &request).await.unwrap().responses[0].partitions[0];
            assert!((1..=5_000).contains(&data.records.as_ref().unwrap().len()));
            read.extend(values(data));
        }
        let expected =
            (0..1_100).flat_map(|it| [format!("{}:{it}", 2 * it), format!("{}:b", 2 * it + 1)]);
        assert_eq!(read, expected.collect::<Vec<_>>());
    });
}

#[test]
fn waiting_fetch_ends_with_a_message_of_its_own_partitions_or_at_its_deadline() {
    with_topic(3, async |brokers, producer| {
        let client = &mut brokers.connect(brokers.follower());
        let request = fetch_request("t", &[(0, 0), (2, 0)]).with_min_bytes(1).with_max_wait_ms(500);
        for (partition, expected_ms, count) in [(1, 500, 0), (1, 500, 0), (2, 200, 1)] {
            let began = Instant::now();
            client.send(11, &request).await.unwrap();
            wait_ms(200).await;
            append(producer, partition, &["a"]).await;
            let (_, response) = client.receive::<FetchRequest>(11).await.unwrap();
            assert_eq!(decode(&response.responses[0].partitions[1]).len(), count);
            assert!((expected_ms..expected_ms + 50).contains(&began.elapsed().as_millis()));
        }
        wait_ms(10).await;
        let mut handle =
            brokers.service(brokers.follower()).connect_front_end(service::Api::Native);
        assert_eq!(handle.watched_ranges().unwrap(), [], "no wait outlives its fetch");
    });
}

#[test]
fn fetch_waits_for_its_minimum() {
    with_topic(1, async |brokers, producer| {
        let client = &mut brokers.client();
        let request = fetch_request("t", &[(0, 0)]).with_min_bytes(2_500).with_max_wait_ms(60_000);
        client.send(11, &request).await.unwrap();
        for _ in 0..4 {
            wait_ms(100).await;
            append(producer, 0, &[&"x".repeat(1_000)]).await;
        }
        let (_, response) = client.receive::<FetchRequest>(11).await.unwrap();
        assert_eq!(decode(&response.responses[0].partitions[0]).len(), 3);
    });
}

/// A consumer would reset its position after `OFFSET_OUT_OF_RANGE`.
#[test]
fn node_that_lags_never_calls_an_offset_out_of_range() {
    with_topic(3, async |brokers, producer| {
        let node = brokers.follower();
        let client = &mut brokers.connect(node);
        assert_eq!(fetch(client, "t", 0, 0).await.error_code, OK);
        brokers.cluster().isolate(node);
        append(producer, 0, &["a", "b"]).await;
        assert_eq!(fetch(client, "t", 0, 1).await.error_code, NotLeaderOrFollower.code());
    });
}

#[test]
fn search_by_time_finds_the_first_match_among_unordered_timestamps() {
    run(1, async |brokers| {
        let client = &mut brokers.client();
        describe(client, "t", true).await;
        for timestamps in [[10, 30], [20, 25], [50, 40], [45, 60]] {
            let mut records = records(&[&"x".repeat(200_000), "b"]);
            (records[0].timestamp, records[1].timestamp) = timestamps.into();
            produce(client, "t", 0, encode(&records)).await.unwrap();
        }
        for (timestamp, expected) in
            [(0, (0, 10)), (11, (1, 30)), (31, (4, 50)), (51, (7, 60)), (61, (-1, -1))]
        {
            assert_eq!(list_offset(client, 5, timestamp).await, expected);
        }
    });
}
