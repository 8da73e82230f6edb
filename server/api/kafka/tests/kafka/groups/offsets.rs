//! Committing, fetching and deleting offsets, and the permissions on groups.

use kafka_protocol::ResponseError::{
    self, GroupAuthorizationFailed, GroupIdNotFound, GroupSubscribedToTopic, IllegalGeneration,
    NonEmptyGroup, NotCoordinator, OffsetMetadataTooLarge, TopicAuthorizationFailed,
    UnknownMemberId, UnknownTopicOrPartition,
};
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::{
    DeleteTopicsRequest, DescribeGroupsRequest, OffsetCommitRequest, OffsetDeleteRequest,
};

use super::{
    Consumer, GROUP, Member, TOPIC, commit, committed, create_topic, delete, describe,
    fetch_request, find, group, list, result, run, stable_pair, state,
};
use crate::harness::{Connection, OK, Verb, name};

fn commit_to(topic: &str, offset: i64) -> OffsetCommitRequest {
    let mut request = Member::new().commit(&[(0, offset)]);
    request.topics[0].name = name(topic);
    request
}

/// Fetches all offsets, in the form `TOPIC/PARTITION:OFFSET`.
async fn all_offsets(client: &mut Connection) -> Vec<String> {
    let response = client.call(2, &fetch_request("", &[]).with_topics(None)).await.unwrap();
    assert_eq!(response.error_code, OK);
    let offsets = response.topics.iter().flat_map(|topic| {
        let partitions = topic.partitions.iter();
        partitions
            .map(|it| format!("{}/{}:{}", topic.name.0, it.partition_index, it.committed_offset))
    });
    offsets.collect()
}

/// Deletes the offset of partition 0.
async fn delete_offset(client: &mut Connection, topic: &str) -> Result<(), ResponseError> {
    let partitions = vec![OffsetDeleteRequestPartition::default()];
    let topic =
        OffsetDeleteRequestTopic::default().with_name(name(topic)).with_partitions(partitions);
    let request =
        OffsetDeleteRequest::default().with_group_id(group(GROUP)).with_topics(vec![topic]);
    let response = client.call(0, &request).await.unwrap();
    result(response.error_code).and_then(|()| result(response.topics[0].partitions[0].error_code))
}

#[test]
fn every_version_commits_and_fetches() {
    run(3, async |brokers| {
        let (client, follower) = (&mut brokers.client(), &mut brokers.connect(brokers.follower()));
        for version in 1..=7 {
            let mut request = Member::new().commit(&[(1, version.into())]);
            let partition = &mut request.topics[0].partitions[0];
            (partition.committed_leader_epoch, partition.committed_metadata) =
                (9, Some("note".into()));
            let response = client.call(version.max(2), &request).await.unwrap();
            assert_eq!(response.topics[0].partitions[0].error_code, OK);
            let response =
                client.call(version, &fetch_request(TOPIC, &[1, 0, 99, 1])).await.unwrap();
            let fetched = response.topics[0].partitions.iter().map(|it| {
                (
                    it.error_code,
                    it.committed_offset,
                    it.committed_leader_epoch,
                    it.metadata.as_deref(),
                )
            });
            let (epoch, missing) = (if version >= 6 { 9 } else { -1 }, (OK, -1, -1, Some("")));
            assert_eq!(
                fetched.collect::<Vec<_>>(),
                [(OK, version.into(), epoch, Some("note")), missing, missing]
            );

            let refused = follower.call(version, &fetch_request(TOPIC, &[1])).await.unwrap();
            let code = if version == 1 {
                refused.topics[0].partitions[0].error_code
            } else {
                refused.error_code
            };
            assert_eq!(result(code), Err(NotCoordinator));
        }
        assert_eq!(commit(follower, &commit_to(TOPIC, 1)).await, Err(NotCoordinator));
        assert_eq!(all_offsets(client).await, ["t/1:7"]);
        assert_eq!(
            (list(client, &[]).await, list(follower, &[]).await),
            (vec!["g:Empty".into()], vec![])
        );
    });
}

#[test]
fn each_partition_of_a_commit_has_its_own_result() {
    run(1, async |brokers| {
        let (client, mut request) =
            (&mut brokers.client(), Member::new().commit(&[(0, 1), (1, 1), (4, 1)]));
        for (partition, length) in request.topics[0].partitions.iter_mut().zip([4_096, 4_097]) {
            partition.committed_metadata = Some("x".repeat(length).into());
        }
        let response = client.call(7, &request).await.unwrap();
        let results: Vec<_> =
            response.topics[0].partitions.iter().map(|it| result(it.error_code)).collect();
        assert_eq!(results, [Ok(()), Err(OffsetMetadataTooLarge), Err(UnknownTopicOrPartition)]);
        for topic in ["missing", "in valid"] {
            assert_eq!(commit(client, &commit_to(topic, 1)).await, Err(UnknownTopicOrPartition));
            let fetched = &client.call(7, &fetch_request(topic, &[0])).await.unwrap().topics[0];
            assert_eq!(
                (fetched.partitions[0].error_code, fetched.partitions[0].committed_offset),
                (OK, -1)
            );
        }
        assert_eq!(all_offsets(client).await, ["t/0:1"]);
        assert_eq!(commit(client, &commit_to(TOPIC, 1).with_group_id(group(""))).await, Ok(()));
    });
}

#[test]
fn commit_without_a_generation_needs_an_empty_group() {
    run(1, async |brokers| {
        let client = &mut brokers.client();
        let stale = commit_to(TOPIC, 1).with_generation_id_or_member_epoch(1);
        assert_eq!(commit(client, &stale).await, Err(IllegalGeneration));
        assert_eq!((committed(client).await, state(brokers).await.as_str()), (Ok(-1), "Dead 0"));
        let [mut a, mut b] = stable_pair(brokers).await;
        a.commit(9).await.unwrap();
        assert_eq!(commit(client, &commit_to(TOPIC, 2)).await, Err(UnknownMemberId));
        assert_eq!([a.leave().await, b.leave().await], [Ok(()); 2]);
        assert_eq!(commit(client, &commit_to(TOPIC, 2)).await, Ok(()));
        assert_eq!(committed(client).await, Ok(2));
    });
}

#[test]
fn recreated_topic_has_no_offsets() {
    run(1, async |brokers| {
        let client = &mut brokers.client();
        commit(client, &Member::new().commit(&[(0, 5), (1, 6)])).await.unwrap();
        let request = DeleteTopicsRequest::default().with_topic_names(vec![name(TOPIC)]);
        assert_eq!(client.call(3, &request).await.unwrap().responses[0].error_code, OK);
        assert_eq!((committed(client).await, all_offsets(client).await), (Ok(-1), vec![]));
        create_topic(brokers, TOPIC).await;
        assert_eq!((committed(client).await, all_offsets(client).await), (Ok(-1), vec![]));
        commit(client, &commit_to(TOPIC, 1)).await.unwrap();
        assert_eq!(all_offsets(client).await, ["t/0:1"]);
    });
}

#[test]
fn deleted_group_has_no_offsets_and_can_be_used_again() {
    run(3, async |brokers| {
        let client = &mut brokers.client();
        for offset in 1..=2 {
            assert_eq!(delete(client, GROUP).await, Err(GroupIdNotFound));
            commit(client, &commit_to(TOPIC, offset)).await.unwrap();
            assert_eq!(committed(client).await, Ok(offset));
            assert_eq!(delete(client, GROUP).await, Ok(()));
            assert_eq!((committed(client).await, list(client, &[]).await), (Ok(-1), vec![]));
        }
    });
}

#[test]
fn offsets_are_deleted_unless_a_member_may_use_them() {
    run(1, async |brokers| {
        let client = &mut brokers.client();
        create_topic(brokers, "u").await;
        assert_eq!(delete_offset(client, TOPIC).await, Err(GroupIdNotFound));
        for topic in [TOPIC, "u"] {
            commit(client, &commit_to(topic, 1)).await.unwrap();
        }
        let mut consumer = Consumer::new(brokers);
        consumer.join().await.unwrap();
        assert_eq!(
            delete_offset(client, "u").await,
            Err(GroupSubscribedToTopic),
            "unknown subscription"
        );
        consumer.member.protocols[0].1 = b"\0\x03\0\0\0\x01\0\x01t rest"[..].into();
        consumer.join().await.unwrap();
        assert_eq!(delete_offset(client, TOPIC).await, Err(GroupSubscribedToTopic));
        assert_eq!(delete_offset(client, "missing").await, Err(UnknownTopicOrPartition));
        assert_eq!(delete_offset(client, "u").await, Ok(()));
        assert_eq!(all_offsets(client).await, ["t/0:1"]);
        consumer.leave().await.unwrap();

        let worker = Member::new().join().with_protocol_type("connect".into());
        consumer.member.id = client.call(3, &worker).await.unwrap().member_id;
        assert_eq!(delete_offset(client, "u").await, Err(NonEmptyGroup));
        consumer.leave().await.unwrap();
        assert_eq!(delete_offset(client, TOPIC).await, Ok(()));
        assert_eq!(committed(client).await, Ok(-1));
    });
}

#[test]
fn groups_and_their_topics_need_permissions() {
    run(1, async |brokers| {
        let client = &mut brokers.client();
        create_topic(brokers, "u").await;
        for (id, topic) in [(GROUP, TOPIC), (GROUP, "u"), ("hidden", TOPIC)] {
            commit(client, &commit_to(topic, 1).with_group_id(group(id))).await.unwrap();
        }
        let grants = [(Verb::Write, "@group/g"), (Verb::Read, "t/0"), (Verb::Write, "t/1")];
        brokers.add_user("member", &grants).await;
        brokers.add_user("monitor", &[(Verb::Read, "@group/g"), (Verb::Write, "u/")]).await;
        brokers.add_user("stranger", &[(Verb::Read, "t/")]).await;

        let client = &mut brokers.client_of("member").await;
        assert_eq!(commit(client, &commit_to(TOPIC, 2)).await, Ok(()));
        assert_eq!(
            commit(client, &Member::new().commit(&[(1, 2)])).await,
            Err(TopicAuthorizationFailed)
        );
        assert_eq!(commit(client, &commit_to("u", 2)).await, Err(TopicAuthorizationFailed));
        assert_eq!(delete_offset(client, "u").await, Err(TopicAuthorizationFailed));
        assert_eq!(all_offsets(client).await, ["t/0:2"]);
        assert_eq!(list(client, &[]).await, ["g:Empty"]);

        let mut monitor =
            Consumer { member: Member::new(), client: brokers.client_of("monitor").await };
        let changes = [
            result(monitor.client.call(5, &monitor.member.join()).await.unwrap().error_code),
            monitor.sync(&[]).await.map(drop),
            monitor.heartbeat().await,
            monitor.leave().await,
            monitor.commit(3).await,
            delete_offset(&mut monitor.client, "u").await,
            delete(&mut monitor.client, GROUP).await,
        ];
        assert_eq!(changes, [Err(GroupAuthorizationFailed); 7]);
        assert_eq!(committed(&mut monitor.client).await, Err(TopicAuthorizationFailed));
        assert_eq!(all_offsets(&mut monitor.client).await, ["u/0:1"]);
        let request = DescribeGroupsRequest::default().with_groups(vec![group(GROUP)]);
        let request = request.with_include_authorized_operations(true);
        for (client, operations) in [(client, 3_400), (&mut monitor.client, 1_280)] {
            assert_eq!(
                client.call(3, &request).await.unwrap().groups[0].authorized_operations,
                operations
            );
        }

        let client = &mut brokers.client_of("stranger").await;
        let reads = [
            find(client, GROUP).await.map(drop),
            describe(client, GROUP).await.map(drop),
            committed(client).await.map(drop),
        ];
        assert_eq!(reads, [Err(GroupAuthorizationFailed); 3]);
        assert!(list(client, &[]).await.is_empty());
    });
}
