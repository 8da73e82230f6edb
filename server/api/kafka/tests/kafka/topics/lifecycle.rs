//! Creating topics, adding partitions and deleting topics.

use kafka_protocol::messages::BrokerId;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsAssignment;
use kafka_protocol::messages::create_topics_request::CreatableReplicaAssignment;
use protocol::{ErrorCode, Limits, LogAction, LogRetention};
use service::simulated::Cluster;

use super::admin::*;
use crate::harness::{OK, describe, fetch, run, run_with, values, wait_ms};

#[test]
fn invalid_topic_is_refused_with_its_reason() {
    run(3, async |brokers| {
        let client = &mut brokers.client();
        let topic = |partitions| new_topic("t", partitions, &[]);
        let assignment = CreatableReplicaAssignment::default().with_broker_ids(vec![BrokerId(1)]);
        let mut null = new_topic("t", 1, &[("retention.ms", "")]);
        null.configs[0].value = None;
        for (topic, code, words) in [
            (new_topic("a/b", 1, &[]), INVALID_TOPIC, "invalid topic name"),
            (new_topic(&"x".repeat(249), 1, &[]), INVALID_TOPIC, "248"),
            (topic(0), INVALID_PARTITIONS, "positive"),
            (topic(-2), INVALID_PARTITIONS, "positive"),
            (topic(1_025), POLICY_VIOLATION, "the limit is 1024"),
            (topic(i32::MAX), POLICY_VIOLATION, "the limit is 1024"),
            (topic(1).with_replication_factor(4), INVALID_FACTOR, "which is 3"),
            (topic(1).with_replication_factor(0), INVALID_FACTOR, "factor 0"),
            (topic(1).with_replication_factor(-2), INVALID_FACTOR, "factor -2"),
            (topic(-1).with_assignments(vec![assignment]), INVALID_ASSIGNMENT, "every node"),
            (new_topic("t", 1, &[("cleanup.policy", "shred")]), INVALID_CONFIG, "policies"),
            (null, INVALID_CONFIG, "null"),
        ] {
            let request = create_request([topic.clone()]).with_validate_only(true);
            assert_eq!(client.call(4, &request).await.unwrap().topics[0].error_code, code);
            assert_refused(try_create(client, topic).await, code, words);
        }
        assert!(log_names(brokers).await.is_empty());
        assert_eq!(try_create(client, topic(1).with_replication_factor(3)).await.0, OK);
        assert_refused(try_create(client, topic(0)).await, EXISTS, "`t` already exists");
    });
}

#[test]
fn new_topic_gets_the_defaults_of_the_port() {
    let configure = |options: &mut kafka::Options| {
        (options.partitions, options.retention) = (2, LogRetention { age_ms: 7_000, bytes: 900 });
    };
    run_with(Cluster::start(1), 1, configure, async |brokers| {
        create(&mut brokers.client(), "t", -1, &[("retention.bytes", "-1")]).await;
        assert_eq!(retentions(brokers, "t/").await, [(7_000, 0); 2]);
    });
}

#[test]
fn validation_changes_nothing() {
    run(1, async |brokers| {
        let client = &mut brokers.client();
        create(client, "t", 1, &[]).await;
        let before = logs(brokers, "").await;
        let request = create_request([new_topic("u", 1, &[]), new_topic("t", 1, &[])]);
        let topics = client.call(4, &request.with_validate_only(true)).await.unwrap().topics;
        assert_eq!([topics[0].error_code, topics[1].error_code], [OK, EXISTS]);
        let request = grow_request("t", 2).with_validate_only(true);
        assert_eq!(client.call(1, &request).await.unwrap().results[0].error_code, OK);
        let request = replace_request("t", &[("retention.ms", "5")]).with_validate_only(true);
        assert_eq!(client.call(1, &request).await.unwrap().responses[0].error_code, OK);
        for (value, code) in [("5", OK), ("x", INVALID_CONFIG)] {
            let request = alter_request("t", &[(SET, "retention.ms", value)]);
            assert_eq!(send_alter(client, &request.with_validate_only(true)).await.0, code);
        }
        assert_eq!(logs(brokers, "").await, before);
    });
}

#[test]
fn repeated_name_gets_one_error_and_spares_the_others() {
    run(1, async |brokers| {
        let client = &mut brokers.client();
        let request = create_request(["a", "b", "a", "c"].map(|it| new_topic(it, 1, &[])));
        let topics = client.call(4, &request).await.unwrap().topics;
        let codes: Vec<_> = topics.iter().map(|it| (it.name.as_str(), it.error_code)).collect();
        assert_eq!(codes, [("a", INVALID_REQUEST), ("b", OK), ("c", OK)]);

        let mut request = grow_request("b", 2);
        request.topics.extend(grow_request("b", 3).topics);
        let results = client.call(1, &request).await.unwrap().results;
        assert_eq!(results.iter().map(|it| it.error_code).collect::<Vec<_>>(), [INVALID_REQUEST]);

        let request = delete_request(&["b", "c", "b", "a", "a/b"]);
        let results = client.call(3, &request).await.unwrap().responses;
        let codes: Vec<_> = results.iter().map(|it| it.error_code).collect();
        assert_eq!(codes, [INVALID_REQUEST, OK, UNKNOWN_TOPIC, UNKNOWN_TOPIC]);
        assert_eq!(log_names(brokers).await, ["@topic/b", "b/0"]);
    });
}

#[test]
fn request_with_too_many_partitions_creates_no_topic() {
    run(1, async |brokers| {
        let topics: Vec<_> = (0..10).map(|it| new_topic(&format!("t{it}"), 1_001, &[])).collect();
        let results = brokers.client().call(4, &create_request(topics)).await.unwrap().topics;
        let codes: Vec<_> = results.iter().map(|it| it.error_code).collect();
        assert_eq!(codes, [POLICY_VIOLATION; 10]);
        assert!(log_names(brokers).await.is_empty());
    });
}

#[test]
fn partitions_can_only_be_added() {
    run(1, async |brokers| {
        let client = &mut brokers.client();
        assert_eq!(grow(client, "t", 2).await.0, UNKNOWN_TOPIC);
        create(client, "t", 2, &[("retention.ms", "90000")]).await;
        send(client, "t", &["a"]).await.unwrap();
        for count in [-1, 1, 2] {
            assert_refused(grow(client, "t", count).await, INVALID_PARTITIONS, "has 2 partitions");
        }
        assert_refused(grow(client, "t", i32::MAX).await, POLICY_VIOLATION, "the limit is 1024");
        let mut request = grow_request("t", 3);
        request.topics[0].assignments = Some(vec![CreatePartitionsAssignment::default()]);
        let results = client.call(1, &request).await.unwrap().results;
        assert_eq!(results[0].error_code, INVALID_ASSIGNMENT);

        assert_eq!(grow(client, "t", 4).await.0, OK);
        assert_eq!(describe(client, "t", false).await.partitions.len(), 4);
        assert_eq!(retentions(brokers, "t/").await, [(90_000, 0); 4]);
        assert_eq!(values(&fetch(client, "t", 0, 0).await), ["0:a"]);
        assert_eq!(logs(brokers, "@topic/t").await[0].messages, 1);
    });
}

#[test]
fn topic_that_is_created_again_starts_empty_at_offset_0() {
    run(3, async |brokers| {
        let (client, other) = (&mut brokers.client(), &mut brokers.connect(brokers.follower()));
        create(client, "t", 3, &[("retention.ms", "90000")]).await;
        assert_eq!(send(other, "t", &["a", "b"]).await, Ok(0));
        assert_eq!(delete(client, "t").await, OK);
        assert!(log_names(brokers).await.is_empty());
        assert_eq!(send(client, "t", &["lost"]).await, Err(UNKNOWN_TOPIC));
        assert_eq!(delete(client, "t").await, UNKNOWN_TOPIC);

        create(client, "t", 1, &[]).await;
        assert_eq!(send(other, "t", &["c"]).await, Ok(0));
        assert_eq!(values(&fetch(other, "t", 0, 0).await), ["0:c"]);
        assert!(own_settings(other, "t").await.is_empty());
        assert_eq!(retentions(brokers, "t/").await, [(0, 0)]);
    });
}

#[test]
fn native_call_cannot_delete_one_partition() {
    run(1, async |brokers| {
        create(&mut brokers.client(), "t", 2, &[]).await;
        let error = write_log(brokers, "t/1", LogAction::Delete).await.unwrap_err();
        assert!(error.message.contains("partition"), "{error}");
        assert_eq!(log_names(brokers).await, ["@topic/t", "t/0", "t/1"]);
    });
}

#[test]
fn native_log_never_becomes_a_partition() {
    run(1, async |brokers| {
        let client = &mut brokers.client();
        append(brokers, "t/2", &["mine"]).await;
        append(brokers, "native", &["mine"]).await;
        assert_eq!(try_create(client, new_topic("native", 1, &[])).await.0, EXISTS);
        assert_refused(try_create(client, new_topic("t", 3, &[])).await, POLICY_VIOLATION, "`t/2`");
        create(client, "t", 2, &[]).await;
        assert_refused(grow(client, "t", 5).await, POLICY_VIOLATION, "`t/2`");
        assert_eq!(set(client, "t", "retention.ms", "1").await.0, OK);
        assert_eq!(delete(client, "t").await, OK);
        assert_eq!(log_names(brokers).await, ["native", "t/2"]);
        assert_eq!(retentions(brokers, "").await, [(0, 0); 2]);
    });
}

#[test]
fn largest_topic_can_be_created_altered_and_deleted() {
    run(3, async |brokers| {
        let client = &mut brokers.connect(brokers.follower());
        // The simulated Raft log has no room for an entry with both extremes.
        for (topic, count) in [("t", 1_024_u16), (&"x".repeat(248), 100)] {
            create(client, topic, count.into(), &[]).await;
            assert_eq!(describe(client, topic, false).await.partitions.len(), usize::from(count));
            assert_eq!(set(client, topic, "retention.bytes", "4096").await.0, OK);
            assert_eq!(retentions(brokers, topic).await, vec![(0, 4_096); count.into()]);
            assert_eq!(delete(client, topic).await, OK);
            assert!(log_names(brokers).await.is_empty());
        }
    });
}

#[test]
fn topic_cannot_outgrow_the_write_that_deletes_it() {
    let cluster = Cluster::with_limits(1, Limits::with_value_bytes_max(64 << 10));
    run_with(
        cluster,
        1,
        |_| {},
        async |brokers| {
            let (client, words) = (&mut brokers.client(), "86 with a --value-bytes-max of 65536");
            let answer = try_create(client, new_topic("t", 87, &[])).await;
            assert_refused(answer, POLICY_VIOLATION, words);
            create(client, "t", 80, &[]).await;
            assert_refused(grow(client, "t", 87).await, POLICY_VIOLATION, words);
            assert_eq!(grow(client, "t", 86).await.0, OK);
            assert_eq!(set(client, "t", "retention.ms", "5000").await.0, OK);
            assert_eq!(delete(client, "t").await, OK);
        },
    );
}

#[test]
fn topic_with_a_malformed_record_can_be_deleted() {
    let damages: [&[&str]; 3] = [&["rubbish"], &["version=2\nid=1\npartitions=2\n"], &[]];
    run(1, async |brokers| {
        let client = &mut brokers.client();
        append(brokers, "t/3", &["mine"]).await;
        for damage in damages {
            create(client, "t", 2, &[]).await;
            if damage.is_empty() {
                let before = logs(brokers, "@topic/t").await[0].last + 1;
                write_log(brokers, "@topic/t", LogAction::Trim { before }).await.unwrap();
                // A node that has the record in its cache keeps using it.
                brokers.restart(1);
                wait_ms(2_000).await;
                *client = brokers.client();
            } else {
                append(brokers, "@topic/t", damage).await;
            }
            assert_refused(grow(client, "t", 3).await, -1, "`@topic/t` is no record");
            assert_eq!(try_create(client, new_topic("t", 1, &[])).await.0, EXISTS);
            assert_eq!(delete(client, "t").await, OK);
            assert_eq!(log_names(brokers).await, ["t/3"]);
        }
        append(brokers, "@topic/bare", &["rubbish"]).await;
        assert_eq!(delete(client, "bare").await, OK);
        assert_eq!(log_names(brokers).await, ["t/3"]);
    });
}

#[test]
fn topic_can_be_trimmed_and_deleted_on_a_full_disk() {
    run(1, async |brokers| {
        let (client, value) = (&mut brokers.client(), "x".repeat(200_000));
        create(client, "t", 2, &[]).await;
        send(client, "t", &["a"]).await.unwrap();
        create(client, "filler", 1, &[]).await;
        brokers.cluster().disk(1).set_capacity(Some(24 << 20));
        // A checkpoint may still free some space after the first refusal.
        for _ in 0..3 {
            while send(client, "filler", &[&value]).await.is_ok() {}
            wait_ms(2_000).await;
        }
        let refusal = write_log(brokers, "new", LogAction::Retain(LogRetention::default())).await;
        assert_eq!(refusal.unwrap_err().code, ErrorCode::ResourceExhausted);
        assert_eq!(trim(client, "t", -1).await, Ok(1));
        assert_eq!(delete(client, "t").await, OK);
        assert_eq!(log_names(brokers).await, ["@topic/filler", "filler/0"]);
    });
}
