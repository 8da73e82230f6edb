//! `DeleteRecords`, and retention.

use std::collections::BTreeSet;

use protocol::{BatchBuilder, LogAction, LogResponse, merge_batches};

use super::admin::*;
use crate::harness::{Brokers, Connection, OK, encode, fetch, produce, records, run, wait_ms};

/// Trims one message after another, and checks both the offsets and the log's own count.
async fn trim_each(
    brokers: &Brokers,
    client: &mut Connection,
    (topic, log): (&str, &str),
    end: u8,
) {
    for offset in 1..=end {
        assert_eq!(trim(client, topic, offset.into()).await, Ok(offset.into()));
        assert_eq!(
            fetch(client, topic, 0, offset.into()).await.log_start_offset,
            i64::from(offset)
        );
        assert_eq!(logs(brokers, log).await[0].messages, u64::from(end - offset));
    }
}

#[test]
fn trim_is_exact_within_a_batch() {
    run(1, async |brokers| {
        let client = &mut brokers.client();
        create(client, "t", 1, &[]).await;
        for _ in 0..3 {
            send(client, "t", &["a", "b", "c"]).await.unwrap();
            append(brokers, "other", &["gap"]).await;
        }
        trim_each(brokers, client, ("t", "t/0"), 9).await;
        assert_eq!(send(client, "t", &["d"]).await, Ok(9));
    });
}

#[test]
fn trim_is_exact_within_a_merged_native_batch() {
    run(1, async |brokers| {
        // Only a restore still stores a batch with several spans.
        let mut part = BatchBuilder::new();
        part.push(b"a");
        part.push(b"b");
        let part = part.finish().unwrap();
        let batch = merge_batches(&[12, 22, 32].map(|last| (last, 1, &part[..]))).unwrap();
        let begun = write_log(brokers, "n", LogAction::BeginRestore { replace: false }).await;
        let Ok(LogResponse::Written { revision: id, .. }) = begun else { panic!("{begun:?}") };
        for action in [
            LogAction::RestoreBatch { id, position: 32, time_ms: 1, batch },
            LogAction::FinishRestore { id, deleted: 0, floor: 0 },
        ] {
            write_log(brokers, "n", action).await.unwrap();
        }
        append(brokers, "n", &["c"]).await;
        trim_each(brokers, &mut brokers.client(), ("n", "n"), 7).await;
    });
}

#[test]
fn offset_must_not_pass_the_end() {
    run(1, async |brokers| {
        let client = &mut brokers.client();
        assert_eq!(trim(client, "t", 0).await, Err(UNKNOWN_TOPIC));
        create(client, "t", 1, &[]).await;
        assert_eq!(trim(client, "t", -1).await, Ok(0));
        send(client, "t", &["a", "b", "c"]).await.unwrap();
        for offset in [4, -2, i64::MAX, i64::MIN] {
            assert_eq!(trim(client, "t", offset).await, Err(OUT_OF_RANGE));
        }
        for (offset, start) in [(0, 0), (2, 2), (1, 2), (-1, 3), (-1, 3)] {
            assert_eq!(trim(client, "t", offset).await, Ok(start));
        }
    });
}

#[test]
fn each_partition_has_its_own_result() {
    run(1, async |brokers| {
        let client = &mut brokers.client();
        create(client, "t", 20, &[]).await;
        for partition in 0..20 {
            produce(client, "t", partition, encode(&records(&["a"; 18]))).await.unwrap();
        }
        let offsets: Vec<_> = (0..=20).map(|it| (it, it.into())).collect();
        let response = client.call(1, &trim_request("t", &offsets)).await.unwrap();
        let results = response.topics[0].partitions.iter();
        let results = results.map(|it| (it.partition_index, it.low_watermark, it.error_code));
        let trimmed = (0..=18).map(|it| (it, it.into(), OK));
        assert!(results.eq(trimmed.chain([(19, -1, OUT_OF_RANGE), (20, -1, UNKNOWN_TOPIC)])));
        assert_eq!(fetch(client, "t", 7, 18).await.log_start_offset, 7);
    });
}

/// Regression: retention trimmed a busy topic at every tick, and each trim is a change of keys.
#[test]
fn retention_of_a_busy_topic_adds_few_changes_to_the_history() {
    run(1, async |brokers| {
        let client = &mut brokers.client();
        create(client, "t", 1, &[("retention.bytes", "1000")]).await;
        let mut starts = BTreeSet::new();
        for _ in 0..200 {
            send(client, "t", &[&"x".repeat(500)]).await.unwrap();
            starts.insert(logs(brokers, "t/").await[0].first);
            wait_ms(10).await;
        }
        assert!((2..8).contains(&starts.len()), "{starts:?}");
        wait_ms(1_100).await;
        assert_eq!(logs(brokers, "t/").await[0].messages, 1);
    });
}
