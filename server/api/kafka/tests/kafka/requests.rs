//! `ApiVersions`, Metadata, and clients that send malformed requests or stall.

use bytes::BufMut;
use kafka::simulated::frame;
use kafka_protocol::ResponseError::{UnknownTopicOrPartition, UnsupportedVersion};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{
    ApiVersionsRequest, DescribeAclsRequest, FindCoordinatorRequest, MetadataRequest,
};
use protocol::Limits;
use service::simulated::Cluster;
use tokio::io::AsyncWriteExt;

use crate::harness::{
    Brokers, Connection, OK, describe, encode, fetch_request, name, produce, records, run,
    run_with, wait_ms,
};

/// Returns why the node has closed the connection of an admitted client after `bytes`.
async fn refusal(brokers: &Brokers, bytes: &[u8]) -> String {
    let mut client = brokers.client();
    describe(&mut client, "t", false).await;
    let Connection { mut stream, served, .. } = client;
    // The node may close the connection before it has read everything.
    drop(stream.write_all(bytes).await);
    served.await.unwrap().unwrap_err().to_string()
}

#[test]
fn client_with_a_later_version_learns_which_ones_exist() {
    run(1, async |brokers| {
        let client = &mut brokers.client();
        client.send(4, &ApiVersionsRequest::default()).await.unwrap();
        let (_, refused) = client.receive::<ApiVersionsRequest>(0).await.unwrap();
        assert_eq!(refused.error_code, UnsupportedVersion.code());
        for version in 0..=3 {
            let response = client.call(version, &ApiVersionsRequest::default()).await.unwrap();
            assert_eq!((response.error_code, &response.api_keys), (OK, &refused.api_keys));
        }
    });
}

#[test]
fn each_version_of_metadata_names_all_brokers_and_the_leader() {
    run(3, async |brokers| {
        let client = &mut brokers.connect(brokers.follower());
        for version in 0..=8 {
            let topic =
                MetadataRequestTopic::default().with_name(Some(name(&format!("t{version}"))));
            let request = MetadataRequest::default().with_topics(Some(vec![topic; 2]));
            let response = client.call(version, &request).await.unwrap();
            let hosts = response
                .brokers
                .iter()
                .map(|it| format!("{}={}:{}", *it.node_id, it.host, it.port));
            assert_eq!(hosts.collect::<Vec<_>>(), ["1=node1:9092", "2=node2:9092", "3=node3:9092"]);
            let [topic] = &response.topics[..] else { panic!("{response:?}") };
            let partition = &topic.partitions[0];
            assert_eq!(u64::try_from(partition.leader_id.0), Ok(brokers.leader()));
            assert_eq!((partition.replica_nodes.len(), partition.isr_nodes.len()), (3, 3));
        }
        for (version, count) in [(0, 9), (1, 0)] {
            let request = MetadataRequest::default().with_topics(Some(Vec::new()));
            assert_eq!(client.call(version, &request).await.unwrap().topics.len(), count);
        }
    });
}

/// Regression: an isolated leader named only itself as a broker, so its clients never left it.
#[test]
fn metadata_omits_a_lost_broker_which_sends_its_clients_away() {
    run(3, async |brokers| {
        let (lost, other) = (brokers.leader(), brokers.follower());
        let (client, stranded) = (&mut brokers.connect(other), &mut brokers.connect(lost));
        let searching = &mut brokers.connect(lost);
        describe(stranded, "t", true).await;
        (1..=3).filter(|it| *it != lost).for_each(|it| brokers.cluster().break_link(lost, it));
        wait_ms(5_000).await;
        let partition = describe(client, "t", false).await.partitions.remove(0);
        assert_eq!(u64::try_from(partition.leader_id.0), Ok(brokers.leader()));
        assert_eq!(partition.offline_replicas, [i32::try_from(lost).unwrap()]);
        let topics = vec![MetadataRequestTopic::default().with_name(Some(name("t")))];
        assert!(
            stranded.call(8, &MetadataRequest::default().with_topics(Some(topics))).await.is_err()
        );
        let group = FindCoordinatorRequest::default().with_key("g".into());
        assert!(searching.call(2, &group).await.is_err());
        assert!(brokers.connect(lost).call(3, &ApiVersionsRequest::default()).await.is_err());
    });
}

#[test]
fn topic_is_created_on_first_use_only_if_client_and_node_allow_it() {
    for creates_topics in [false, true] {
        run_with(
            Cluster::start(1),
            1,
            |options| options.creates_topics = creates_topics,
            async |brokers| {
                let (first, second) = (&mut brokers.client(), &mut brokers.client());
                assert_eq!(
                    describe(first, "t", false).await.error_code,
                    UnknownTopicOrPartition.code()
                );
                let (a, b) = tokio::join!(describe(first, "t", true), describe(second, "t", true));
                let expected = if creates_topics { OK } else { UnknownTopicOrPartition.code() };
                assert_eq!([a.error_code, b.error_code], [expected; 2]);
            },
        );
    }
}

#[test]
fn malformed_request_closes_only_its_connection_and_names_the_cause() {
    run(1, async |brokers| {
        let metadata = frame(1, 1, &MetadataRequest::default().with_topics(None));
        // A count of names that the frame has room for, but which would take 72 bytes each.
        let mut many = metadata[..metadata.len() - 4].to_vec();
        many.put_u32(500_000);
        many.resize(many.len() + 1_000_000, 0);
        let length = u32::try_from(many.len() - 4).unwrap();
        (&mut many[..4]).put_u32(length);
        for (bytes, cause) in [
            (&frame(1, 1, &DescribeAclsRequest::default())[..], "DescribeAcls is not supported"),
            (&frame(9, 1, &MetadataRequest::default()), "version 9"),
            (b"\0\0\0\x08\x7f\0\0\0\0\0\0\0", "API 32512 is unknown"),
            (b"\0\0\0\x01\0\0", "truncated"),
            (b"\x7f\xff\xff\xff\0\0", "the limit is 104857600"),
            (b"\x01\0\0\0\0\x03", "the limit is 8388608"),
            (&many, "Array length (500000)"),
            (&metadata[..10], "stalled"),
        ] {
            let reason = refusal(brokers, bytes).await;
            assert!(reason.contains(cause), "{reason}");
        }
        let mut guest = brokers.client();
        guest.stream.write_all(b"\0\x02\0\0\0\x12").await.unwrap();
        assert!(
            guest.served.await.unwrap().unwrap_err().to_string().contains("the limit is 65536")
        );
        assert_eq!(describe(&mut brokers.client(), "t", true).await.error_code, OK);
    });
}

#[test]
fn clients_that_stall_stay_within_the_budget_and_release_it() {
    const BUDGET_BYTES: u64 = 16 << 20;
    run_with(
        Cluster::with_budget(1, Limits::default(), BUDGET_BYTES),
        1,
        |_| {},
        async |brokers| {
            let mut client = brokers.client();
            describe(&mut client, "t", true).await;
            for _ in 0..5 {
                produce(&mut client, "t", 0, encode(&records(&[&"x".repeat(200_000)])))
                    .await
                    .unwrap();
            }
            let mut stalled = Vec::new();
            for _ in 0..40 {
                let (mut reader, mut writer) = (brokers.client(), brokers.client());
                for _ in 0..10 {
                    reader.send(11, &fetch_request("t", &[(0, 0)])).await.unwrap();
                }
                writer.stream.write_all(b"\0\x40\0\0\0\0").await.unwrap();
                stalled.extend([reader, writer]);
                wait_ms(10).await;
                let held = brokers.cluster().budget(1).held_bytes();
                assert!(held <= 2 * BUDGET_BYTES, "{held} bytes");
            }
            assert_eq!(produce(&mut client, "t", 0, encode(&records(&["a"]))).await, Ok(5));
            drop((client, stalled));
            wait_ms(1_000).await;
            assert_eq!(brokers.cluster().budget(1).held_bytes(), 0);
        },
    );
}
