//! The log of a group: its format, its size, and what happens when it changes or cannot grow.

use bytes::Bytes;
use data_encoding::HEXLOWER;
use kafka_protocol::ResponseError::{CoordinatorNotAvailable, UnknownServerError};
use protocol::{
    Batch, BatchBuilder, ErrorCode, KeyRange, Limits, LogAction, LogPage, LogRead, LogRequest,
    LogResponse, LogStart, LogStatus, LogWrite,
};
use service::simulated::Cluster;
use tokio::runtime::Handle;

use super::{
    Consumer, GROUP, Member, commit, committed, delete, describe, fetch_request, group, list,
    restart_all, run, run_on, stable_pair, state,
};
use crate::harness::{Brokers, name, wait_ms};

const LOG: &str = "@group/g";

/// A snapshot of an empty group with offset 258 of the native log `n`; a change that makes the static
/// member `i` generation 1, with `ID` for its member ID; and one that adds its assignment.
const GOLDEN: [&str; 3] = [
    "0107 01 00000000 00 00000000 00000000 00000000 00000000
     02 01000000 6e 01000000 00000000 0000000000000000 0201000000000000 ffffffff 01000000 6d",
    "0103 01 01000000 00 08000000 636f6e73756d6572 05000000 72616e6765 ID 01000000
     ID 01 01000000 69 04000000 74657374 0a000000 2f3132372e302e302e31 70170000 401f0000
     01000000 05000000 72616e6765 08000000 6d65746164617461 00000000",
    "0103 01 01000000 01 08000000 636f6e73756d6572 05000000 72616e6765 ID 01000000
     ID 01 01000000 69 04000000 74657374 0a000000 2f3132372e302e302e31 70170000 401f0000
     01000000 05000000 72616e6765 08000000 6d65746164617461 01000000 61",
];
/// A change in two messages that deletes the offset.
const GOLDEN_DELETION: [&str; 2] = ["0101 03 01000000 6e", "0102 01000000 00000000"];

fn decode(hex: &str, id: &str) -> Vec<u8> {
    let id = format!("{:02x}000000{}", id.len(), HEXLOWER.encode(id.as_bytes()));
    HEXLOWER
        .decode(hex.replace("ID", &id).split_whitespace().collect::<String>().as_bytes())
        .unwrap()
}

async fn write(brokers: &Brokers, log: &str, action: LogAction) -> Result<u64, ErrorCode> {
    match brokers.native(LogRequest::Write(LogWrite::new(log.to_owned(), [action]))).await {
        Ok(LogResponse::Written { revision, .. }) => Ok(revision),
        other => Err(other.unwrap_err().code),
    }
}

async fn append(brokers: &Brokers, log: &str, messages: &[Vec<u8>]) -> Result<u64, ErrorCode> {
    let mut batch = BatchBuilder::new();
    for message in messages {
        batch.push(&message[..]);
    }
    write(brokers, log, LogAction::Append { batch: batch.finish().unwrap(), last: None }).await
}

async fn read(brokers: &Brokers) -> LogPage {
    let read =
        LogRead { log: LOG.into(), id: 0, start: LogStart::Beginning, wait: false, consumer: None };
    let Ok(LogResponse::Page(page)) = brokers.native(LogRequest::Read(read)).await else {
        panic!()
    };
    page
}

async fn messages(brokers: &Brokers) -> Vec<Bytes> {
    let values = read(brokers).await.batches.into_iter().map(|it| {
        let mut messages = Batch::open(&it.bytes).unwrap().messages(it.position, it.time_ms);
        it.bytes.slice(messages.next(&it.bytes).unwrap().unwrap().value)
    });
    values.collect()
}

async fn status(brokers: &Brokers) -> LogStatus {
    let listed = brokers.native(LogRequest::List(KeyRange::key(LOG))).await;
    let Ok(LogResponse::List { mut logs, .. }) = listed else { panic!() };
    logs.remove(0)
}

/// Returns the offset and the metadata that the group has for the native log `n`.
async fn offset_of_n(brokers: &Brokers) -> (i64, String) {
    let response = brokers.client().call(7, &fetch_request("n", &[0])).await.unwrap();
    let partition = &response.topics[0].partitions[0];
    (partition.committed_offset, partition.metadata.as_deref().unwrap().to_owned())
}

#[test]
fn coordinator_writes_the_golden_bytes() {
    run(1, async |brokers| {
        append(brokers, "n", &[vec![]]).await.unwrap();
        let (mut consumer, mut request) =
            (Consumer::with_instance(brokers, "i"), Member::new().commit(&[(0, 258)]));
        request.topics[0].name = name("n");
        request.topics[0].partitions[0].committed_metadata = Some("m".into());
        commit(&mut consumer.client, &request).await.unwrap();
        consumer.join().await.unwrap();
        consumer.sync(&[(&consumer.id(), "a")]).await.unwrap();
        assert_eq!(messages(brokers).await, GOLDEN.map(|hex| decode(hex, &consumer.id())));
    });
}

#[test]
fn coordinator_reads_the_golden_bytes_and_ignores_unfinished_changes() {
    run(1, async |brokers| {
        append(brokers, "n", &[vec![]]).await.unwrap();
        let [begun, ended] = GOLDEN_DELETION.map(|hex| decode(hex, ""));
        let torn_snapshot = decode("0105 0100", "");
        append(brokers, LOG, std::slice::from_ref(&torn_snapshot)).await.unwrap();
        assert_eq!(state(brokers).await, "Dead 0");
        append(brokers, LOG, &GOLDEN.map(|hex| decode(hex, "x"))).await.unwrap();
        append(brokers, LOG, &[torn_snapshot, begun.clone()]).await.unwrap();
        let mut consumer = Consumer::with_instance(brokers, "i");
        (consumer.member.id, consumer.member.generation) = ("x".into(), 1);
        assert_eq!(consumer.sync(&[]).await.unwrap(), "a");
        consumer.commit(1).await.unwrap();
        assert_eq!(offset_of_n(brokers).await, (258, "m".to_owned()));
        append(brokers, LOG, &[begun, ended]).await.unwrap();
        assert_eq!(offset_of_n(brokers).await, (-1, String::new()));
    });
}

#[test]
fn mutated_log_is_served_or_reported_as_corrupt() {
    run(1, async |brokers| {
        let (client, mut random) = (&mut brokers.client(), fastrand::Rng::with_seed(1));
        let (mut served, mut refused) = (0, 0);
        for round in 0..500 {
            let all = GOLDEN.iter().chain(&GOLDEN_DELETION);
            let mut messages: Vec<_> = all.map(|hex| decode(hex, "x")).collect();
            let message = &mut messages[random.usize(..5)];
            let at = random.usize(..message.len());
            match random.u8(..4) {
                0 => message.truncate(at),
                1 => message[at] = random.u8(..),
                _ => message[at] ^= 1 << random.u8(..8),
            }
            let id = format!("m{round}");
            append(brokers, &format!("@group/{id}"), &messages).await.unwrap();
            // A task that panics leaves its requests with a retriable error.
            match describe(client, &id).await {
                Ok(_) => served += 1,
                Err(UnknownServerError) => refused += 1,
                Err(other) => panic!("{other} for {messages:?}"),
            }
        }
        assert!(served > 50 && refused > 50, "{served} served, {refused} refused");
        assert_eq!(list(client, &["unknown"]).await.len(), refused);
    });
}

#[test]
fn trimmed_log_is_not_taken_for_a_group_without_offsets() {
    run(1, async |brokers| {
        let mut consumer = Consumer::new(brokers);
        for offset in [1, 2] {
            consumer.commit(offset).await.unwrap();
        }
        wait_ms(16_000).await;
        let last = status(brokers).await.last;
        for before in [last, last + 1] {
            write(brokers, LOG, LogAction::Trim { before }).await.unwrap();
            assert_eq!(committed(&mut consumer.client).await, Err(UnknownServerError));
        }
        write(brokers, LOG, LogAction::Delete).await.unwrap();
        assert_eq!(consumer.commit(3).await, Ok(()));
    });
}

#[test]
fn snapshots_keep_the_log_short() {
    run(3, async |brokers| {
        let [mut a, mut b] = stable_pair(brokers).await;
        commit(&mut a.client, &a.member.commit(&[(1, 77)])).await.unwrap();
        for offset in 0..1_000 {
            if offset % 2 == 0 { &mut a } else { &mut b }.commit(offset).await.unwrap();
        }
        assert!(status(brokers).await.messages < 350);
        restart_all(brokers).await;
        b.client = brokers.client();
        let response = b.client.call(7, &fetch_request("t", &[0, 1])).await.unwrap();
        assert!(response.topics[0].partitions.iter().map(|it| it.committed_offset).eq([999, 77]));
        assert_eq!(b.sync(&[]).await.unwrap(), "b");
    });
}

#[test]
fn group_may_be_larger_than_one_write() {
    run_on(Cluster::with_limits(3, Limits::with_value_bytes_max(8 << 10)), 3, async |brokers| {
        let (mut consumer, assignment) = (Consumer::new(brokers), "x".repeat(50_000));
        consumer.commit(5).await.unwrap();
        for round in 0..10 {
            consumer.member.protocols[0].1 = vec![round; 50_000].into();
            consumer.join().await.unwrap();
            consumer.sync(&[(&consumer.id(), &assignment)]).await.unwrap();
        }
        assert!(status(brokers).await.bytes < 400_000);
        restart_all(brokers).await;
        let client = &mut brokers.client();
        let member = describe(client, GROUP).await.unwrap().members.remove(0);
        assert!(
            member.member_metadata == vec![9; 50_000] && member.member_assignment == assignment
        );
        assert_eq!(committed(client).await, Ok(5));
    });
}

#[test]
fn concurrent_commits_share_writes() {
    run(3, async |brokers| {
        let mut consumers: Vec<_> = (0..20).map(|_| Consumer::new(brokers)).collect();
        let results =
            futures_util::future::join_all(consumers.iter_mut().map(|it| it.commit(1))).await;
        assert_eq!(results, [Ok(()); 20]);
        assert!(status(brokers).await.messages <= 2);
    });
}

#[test]
fn restore_under_a_running_coordinator_replaces_the_offsets() {
    run(3, async |brokers| {
        let [mut a, _b] = stable_pair(brokers).await;
        a.commit(1).await.unwrap();
        let backup = read(brokers).await;
        a.commit(2).await.unwrap();
        let id = write(brokers, LOG, LogAction::BeginRestore { replace: true }).await.unwrap();
        assert_eq!(committed(&mut a.client).await, Err(CoordinatorNotAvailable));
        assert_eq!(a.commit(3).await, Err(CoordinatorNotAvailable));
        for stored in backup.batches {
            let (position, time_ms, batch) = (stored.position, stored.time_ms, stored.bytes);
            write(brokers, LOG, LogAction::RestoreBatch { id, position, time_ms, batch })
                .await
                .unwrap();
        }
        write(brokers, LOG, LogAction::FinishRestore { id, deleted: 0, floor: 0 }).await.unwrap();
        assert_eq!(committed(&mut a.client).await, Ok(1));
        assert_eq!(a.commit(4).await, Ok(()));
    });
}

#[test]
fn write_of_another_coordinator_fences_a_commit_in_flight() {
    run(3, async |brokers| {
        let [mut a, _b] = stable_pair(brokers).await;
        let emptied = [decode("0103 01 03000000 00 00000000 00000000 00000000 00000000", "")];
        let (appended, written) = tokio::join!(biased; append(brokers, LOG, &emptied), a.commit(1));
        assert_eq!((appended.map(drop), written), (Ok(()), Err(CoordinatorNotAvailable)));
        assert_eq!(
            (committed(&mut a.client).await, state(brokers).await.as_str()),
            (Ok(-1), "Empty 0")
        );
    });
}

#[test]
fn full_disk_delays_commits_but_allows_heartbeats_fetches_and_deletion() {
    run(1, async |brokers| {
        let mut consumer = Consumer::new(brokers);
        let other = Member::new().commit(&[(0, 1)]).with_group_id(group("other"));
        commit(&mut consumer.client, &other).await.unwrap();
        consumer.join().await.unwrap();
        consumer.sync(&[]).await.unwrap();
        consumer.commit(1).await.unwrap();
        brokers.cluster().disk(1).set_capacity(Some(16 << 20));
        let mut refusals = 0;
        while refusals < 20 {
            let appended = append(brokers, "filler", &[vec![0; 100_000]]).await;
            refusals = if appended == Err(ErrorCode::ResourceExhausted) { refusals + 1 } else { 0 };
            wait_ms(refusals * 10).await;
            assert_eq!(consumer.heartbeat().await, Ok(()));
        }
        assert_eq!(consumer.commit(2).await, Err(CoordinatorNotAvailable));
        assert_eq!(
            (consumer.heartbeat().await, committed(&mut consumer.client).await),
            (Ok(()), Ok(1))
        );
        assert_eq!(delete(&mut consumer.client, "other").await, Ok(()));
        write(brokers, "filler", LogAction::Delete).await.unwrap();
        while consumer.commit(2).await.is_err() {
            consumer.keep_alive(1, Ok(())).await;
        }
        assert_eq!(list(&mut consumer.client, &[]).await, ["g:Stable"]);
    });
}

#[test]
fn idle_groups_leave_memory() {
    run(1, async |brokers| {
        let (client, tasks) =
            (&mut brokers.client(), || Handle::current().metrics().num_alive_tasks());
        committed(client).await.unwrap();
        let before = tasks();
        for id in ["a", "b", "c"] {
            commit(client, &Member::new().commit(&[(0, 1)]).with_group_id(group(id)))
                .await
                .unwrap();
        }
        assert_eq!(tasks(), before + 3);
        wait_ms(16_000).await;
        assert_eq!(list(client, &[]).await.len(), 3);
        assert_eq!(tasks(), before);
    });
}

#[test]
fn group_grows_only_within_the_memory_budget() {
    // A quarter of the budget is for what clients keep open.
    run_on(Cluster::with_budget(1, Limits::default(), 4 << 20), 1, async |brokers| {
        let [mut a, mut b] = stable_pair(brokers).await;
        let before = brokers.cluster().budget(1).held_bytes();
        b.member.protocols[0].1 = vec![0; 1 << 20].into();
        assert_eq!(b.join().await.unwrap_err(), CoordinatorNotAvailable);
        assert_eq!((a.heartbeat().await, a.commit(1).await), (Ok(()), Ok(())));
        b.member.protocols[0].1 = vec![0; 200_000].into();
        b.begin_join().await;
        a.join().await.unwrap();
        b.end_join().await.unwrap();
        drop([a, b]);
        wait_ms(100).await;
        assert!(brokers.cluster().budget(1).held_bytes() > before + 200_000);
    });
}
