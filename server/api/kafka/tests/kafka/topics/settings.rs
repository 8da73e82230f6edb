//! Describing and altering settings.

use protocol::{Limits, LogAction, LogRetention, RetentionChange};
use service::simulated::Cluster;

use super::admin::*;
use crate::harness::{OK, decode, encode, fetch, produce, records, run, run_with, values, wait_ms};

fn with_retention(options: &mut kafka::Options) {
    options.retention = LogRetention { age_ms: 600_000, bytes: 0 };
}

#[test]
fn every_described_value_can_be_set() {
    run(3, async |brokers| {
        let client = &mut brokers.client();
        create(client, "t", 1, &[]).await;
        let defaults = configs(client, TOPIC, "t").await;
        assert!(defaults.configs.iter().all(|it| it.config_source == 5 && !it.read_only));
        let values = values_of(&defaults);
        assert_eq!(values.len(), 37);
        assert_eq!([values["retention.ms"], values["cleanup.policy"]], ["-1", "delete"]);
        assert_eq!([values["max.message.bytes"], values["min.insync.replicas"]], ["1048560", "2"]);

        create(client, "copy", 1, &values.clone().into_iter().collect::<Vec<_>>()).await;
        let copy = configs(client, TOPIC, "copy").await;
        assert_eq!(values_of(&copy), values);
        assert!(copy.configs.iter().all(|it| it.config_source == 1));
    });
}

#[test]
fn description_has_types_sources_and_synonyms() {
    run_with(Cluster::start(1), 1, with_retention, async |brokers| {
        let client = &mut brokers.client();
        create(client, "t", 1, &[("segment.bytes", "52428800")]).await;
        let mut request = describe_request(TOPIC, "t").with_include_synonyms(true);
        let keys = ["segment.bytes", "retention.ms", "unknown"];
        request.resources[0].configuration_keys = Some(keys.map(text).into());
        let result = client.call(3, &request).await.unwrap().results.remove(0);
        let lines = result.configs.iter().map(|entry| {
            let synonyms = entry.synonyms.iter();
            let synonyms: Vec<_> = synonyms
                .map(|it| format!("{}={}/{}", it.name, it.value.as_ref().unwrap(), it.source))
                .collect();
            format!("{} {} {}", entry.config_type, entry.config_source, synonyms.join(" "))
        });
        assert_eq!(
            lines.collect::<Vec<_>>(),
            [
                "5 4 log.retention.ms=600000/4",
                "3 1 segment.bytes=52428800/1 log.segment.bytes=1073741824/5"
            ]
        );
        assert!(configs(client, TOPIC, "t").await.configs.iter().all(|it| it.synonyms.is_empty()));
        assert_eq!(configs(client, TOPIC, "missing").await.error_code, UNKNOWN_TOPIC);
        assert_eq!(configs(client, TOPIC, "a b").await.error_code, INVALID_TOPIC);

        request.resources = vec![request.resources[0].clone(); 1_000];
        assert_eq!(client.call(3, &request).await.unwrap().results, [result]);
    });
}

#[test]
fn unsupported_value_is_refused_by_name() {
    run(3, async |brokers| {
        let client = &mut brokers.client();
        create(client, "t", 1, &[]).await;
        for (name, value, words) in [
            ("cleanup.policy", "delete, shred", "`compact` and `delete`"),
            ("compression.type", "zstd", "must be `producer`"),
            ("leader.replication.throttled.replicas", "*", "throttled"),
            ("max.decompressed.message.bytes", "1000", "1048560"),
            ("message.format.version", "3.0", "unknown"),
            ("message.timestamp.type", "createtime", "one of CreateTime, LogAppendTime"),
            ("min.cleanable.dirty.ratio", "NaN", "from 0 to 1"),
            ("min.insync.replicas", "3", "2 of 3 voters"),
            ("partitions", "5", "unknown"),
            ("preallocate", "yes", "`true` or `false`"),
            ("remote.storage.enable", "true", "tiered storage"),
            ("retention.ms", "-2", "from -1"),
            ("retention.ms", "1\nsegment.ms=1", "integer"),
            ("segment.bytes", "2147483648", "to 2147483647"),
            ("unclean.leader.election.enable", "true", "must be `false`"),
        ] {
            let edits = [(SET, "retention.bytes", "1"), (SET, name, value)];
            let answer = send_alter(client, &alter_request("t", &edits)).await;
            assert!(answer.1.contains(name), "{answer:?}");
            assert_refused(answer, INVALID_CONFIG, words);
        }
        assert!(own_settings(client, "t").await.is_empty());
        assert_eq!(retentions(brokers, "t/").await, [(0, 0)]);
    });
}

#[test]
fn values_are_stored_in_canonical_form() {
    run(1, async |brokers| {
        let client = &mut brokers.client();
        let settings = [
            ("cleanup.policy", "delete,\ndelete\n"),
            ("min.cleanable.dirty.ratio", "1"),
            ("preallocate", "TRUE"),
            ("segment.ms", "\n+010\r\n"),
        ];
        create(client, "t", 1, &settings).await;
        assert_eq!(
            own_settings(client, "t").await,
            [
                "cleanup.policy=delete",
                "min.cleanable.dirty.ratio=1.0",
                "preallocate=true",
                "segment.ms=10"
            ]
        );
    });
}

#[test]
fn only_lists_can_be_appended_to_and_subtracted_from() {
    run(1, async |brokers| {
        let client = &mut brokers.client();
        create(client, "t", 1, &[]).await;
        for (edit, code) in [
            ((APPEND, "cleanup.policy", "delete"), OK),
            ((SUBTRACT, "cleanup.policy", "compact"), OK),
            ((APPEND, "cleanup.policy", "compact"), OK),
            ((SUBTRACT, "cleanup.policy", "delete"), OK),
            ((APPEND, "cleanup.policy", "shred"), INVALID_CONFIG),
            ((APPEND, "retention.ms", "-1"), INVALID_CONFIG),
        ] {
            assert_eq!(send_alter(client, &alter_request("t", &[edit])).await.0, code, "{edit:?}");
        }
        assert_eq!(own_settings(client, "t").await, ["cleanup.policy=compact"]);
    });
}

#[test]
fn malformed_alteration_is_an_invalid_request() {
    run(1, async |brokers| {
        let (client, edit) = (&mut brokers.client(), (SET, "segment.ms", "1"));
        create(client, "t", 1, &[]).await;
        let [mut null, mut twice, mut broker, mut group] =
            [(); 4].map(|()| alter_request("t", &[edit]));
        null.resources[0].configs[0].value = None;
        twice.resources.push(twice.resources[0].clone());
        broker.resources[0].resource_type = BROKER;
        group.resources[0].resource_type = 32;
        for (request, words) in [
            (null, "null"),
            (twice, "repeats"),
            (broker, "holdfast serve"),
            (group, "type 32"),
            (alter_request("t", &[edit, edit]), "more than once"),
            (alter_request("t", &[(4, "segment.ms", "1")]), "operation"),
        ] {
            assert_refused(send_alter(client, &request).await, INVALID_REQUEST, words);
        }
        assert!(own_settings(client, "t").await.is_empty());
    });
}

#[test]
fn incremental_change_keeps_what_it_does_not_name() {
    run_with(Cluster::start(1), 1, with_retention, async |brokers| {
        let client = &mut brokers.client();
        create(client, "t", 2, &[("segment.ms", "5"), ("retention.bytes", "100")]).await;
        let change = RetentionChange { age_ms: None, bytes: Some(777) };
        write_log(brokers, "t/0", LogAction::Limit(change)).await.unwrap();
        assert_eq!(own_settings(client, "t").await, ["retention.bytes=777", "segment.ms=5"]);

        assert_eq!(set(client, "t", "retention.ms", "-1").await.0, OK);
        assert_eq!(grow(client, "t", 3).await.0, OK);
        assert_eq!(retentions(brokers, "t/").await, [(0, 777), (0, 100), (0, 777)]);
        let request = alter_request("t", &[(DELETE, "retention.ms", "")]);
        assert_eq!(send_alter(client, &request).await.0, OK);
        assert_eq!(retentions(brokers, "t/").await, [777, 100, 777].map(|it| (600_000, it)));
        assert_eq!(own_settings(client, "t").await, ["retention.bytes=777", "segment.ms=5"]);
    });
}

#[test]
fn full_change_resets_what_it_does_not_name() {
    run_with(Cluster::start(1), 1, with_retention, async |brokers| {
        let client = &mut brokers.client();
        create(client, "t", 2, &[("segment.ms", "5"), ("retention.ms", "-1")]).await;
        assert_eq!(replace(client, "t", &[("retention.bytes", "100")]).await.0, OK);
        assert_eq!(own_settings(client, "t").await, ["retention.bytes=100"]);
        assert_eq!(retentions(brokers, "t/").await, [(600_000, 100); 2]);
    });
}

#[test]
fn retention_trims_by_age_and_by_size() {
    run(1, async |brokers| {
        let client = &mut brokers.client();
        create(client, "aged", 1, &[("retention.ms", "5000")]).await;
        create(client, "sized", 1, &[]).await;
        for value in ["a", "b", "c"] {
            send(client, "aged", &[value]).await.unwrap();
            send(client, "sized", &[value]).await.unwrap();
        }
        assert_eq!(values(&fetch(client, "aged", 0, 0).await).len(), 3);
        assert_eq!(set(client, "sized", "retention.bytes", "0").await.0, OK);
        wait_ms(10_000).await;
        assert_eq!(fetch(client, "aged", 0, 2).await.error_code, OUT_OF_RANGE);
        assert_eq!(send(client, "aged", &["d"]).await, Ok(3));
        assert_eq!(fetch(client, "sized", 0, 1).await.error_code, OUT_OF_RANGE);
        assert_eq!(values(&fetch(client, "sized", 0, 2).await), ["2:c"]);
        assert_eq!(own_settings(client, "sized").await, ["retention.bytes=0"]);
    });
}

#[test]
fn batch_limit_is_reported_as_it_is_enforced() {
    let cluster = Cluster::with_limits(1, Limits::with_value_bytes_max(64 << 10));
    run_with(
        cluster,
        1,
        |_| {},
        async |brokers| {
            let (client, name, value) =
                (&mut brokers.client(), "max.message.bytes", "x".repeat(200));
            create(client, "t", 1, &[(name, "200")]).await;
            assert_eq!(send(client, "t", &[&value]).await, Err(TOO_LARGE));
            for higher in ["65521", "10485760"] {
                assert_eq!(set(client, "t", name, higher).await.0, OK);
                assert_eq!(own_settings(client, "t").await, ["max.message.bytes=65520"]);
            }
            assert_eq!(send(client, "t", &[&value]).await, Ok(0));
        },
    );
}

#[test]
fn timestamp_settings_apply_to_the_next_batch() {
    const INVALID_TIMESTAMP: i16 = 32;
    run(1, async |brokers| {
        let (client, now_ms) = (&mut brokers.client(), brokers.now_ms());
        let at = |timestamp| {
            let mut records = records(&["a"]);
            records[0].timestamp = timestamp;
            encode(&records)
        };
        create(client, "t", 1, &[]).await;
        let (past, future) = (at(now_ms - 20), at(now_ms + 60_000));
        assert_eq!(produce(client, "t", 0, past.clone()).await, Ok(0));
        assert_eq!(produce(client, "t", 0, future.clone()).await, Ok(1));
        for (name, batch) in [("before", past), ("after", future.clone())] {
            let name = format!("message.timestamp.{name}.max.ms");
            assert_eq!(replace(client, "t", &[(&name, "10")]).await.0, OK);
            assert_eq!(produce(client, "t", 0, batch).await, Err(INVALID_TIMESTAMP));
        }
        assert_eq!(set(client, "t", "message.timestamp.type", "LogAppendTime").await.0, OK);
        assert_eq!(produce(client, "t", 0, future).await, Ok(2));
        let record = decode(&fetch(client, "t", 0, 2).await).remove(0);
        assert_eq!(record.timestamp_type, kafka_protocol::records::TimestampType::LogAppend);
    });
}

#[test]
fn native_log_has_only_retention_and_no_default_for_it() {
    run_with(Cluster::start(1), 1, with_retention, async |brokers| {
        let client = &mut brokers.client();
        append(brokers, "n", &["a"]).await;
        assert_eq!(values_of(&configs(client, TOPIC, "n").await)["retention.ms"], "-1");
        assert_eq!(set(client, "n", "retention.ms", "90000").await.0, OK);
        assert_eq!(set(client, "n", "retention.bytes", "500").await.0, OK);
        assert_eq!(own_settings(client, "n").await, ["retention.bytes=500", "retention.ms=90000"]);
        assert_refused(set(client, "n", "segment.ms", "1").await, INVALID_CONFIG, "native log");
        assert_refused(grow(client, "n", 2).await, INVALID_PARTITIONS, "native log");
        assert_eq!(send_alter(client, &alter_request("n", &[])).await.0, OK);
        assert_eq!(retentions(brokers, "").await, [(90_000, 500)]);
        assert_eq!(replace(client, "n", &[]).await.0, OK);
        assert_eq!(retentions(brokers, "").await, [(0, 0)]);
        assert_eq!(delete(client, "n").await, OK);
        assert!(log_names(brokers).await.is_empty());
    });
}

#[test]
fn broker_describes_its_own_settings_as_read_only() {
    run_with(Cluster::start(3), 3, with_retention, async |brokers| {
        let client = &mut brokers.connect(2);
        let result = configs(client, BROKER, "2").await;
        assert!(result.configs.iter().all(|it| it.read_only));
        for (name, value) in [
            ("auto.create.topics.enable", "true"),
            ("default.replication.factor", "3"),
            ("log.retention.bytes", "-1"),
            ("log.retention.ms", "600000"),
            ("message.max.bytes", "1048560"),
            ("node.id", "2"),
            ("num.partitions", "1"),
        ] {
            assert_eq!(values_of(&result)[name], value);
        }
        assert!(values_of(&configs(client, BROKER, "").await).is_empty());
        assert_eq!(configs(client, BROKER, "1").await.error_code, INVALID_REQUEST);
        assert_eq!(configs(client, 8, "2").await.error_code, INVALID_REQUEST);
    });
}
