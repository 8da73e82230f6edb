//! One log for both APIs: each reads what the other has written.

use std::collections::BTreeMap;
use std::io::Write;

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::MetadataRequest;
use kafka_protocol::records::{Compression, Record, RecordBatchEncoder, RecordEncodeOptions};
use protocol::{
    Batch, BatchBuilder, ErrorCode, LogAction, LogRead, LogRequest, LogResponse, LogStart,
    LogWrite, Metadata, NewMessage, PrefixRead, RANGE_PAGE_BYTES_MAX, StoredBatch,
};
use service::Topics;
use service::simulated::Cluster;

use crate::harness::{
    Brokers, decode, describe, encode, fetch, produce, records, run, run_with, values,
};

/// Each message's position and value.
type Messages = Vec<(u64, Bytes)>;

async fn write(
    brokers: &Brokers,
    log: &str,
    action: LogAction,
) -> Result<LogResponse, protocol::Error> {
    brokers.native(LogRequest::Write(LogWrite::new(log.to_owned(), [action]))).await
}

pub(crate) async fn append(brokers: &Brokers, log: &str, message: NewMessage) {
    let mut batch = BatchBuilder::new();
    batch.push(&message);
    write(brokers, log, LogAction::Append { batch: batch.finish().unwrap(), last: None })
        .await
        .unwrap();
}

fn last_position(brokers: &Brokers, log: &str) -> u64 {
    Topics::of(&brokers.service(brokers.leader())).version(log.as_bytes()).unwrap().last
}

/// Adds the messages of a page from `start` on.
fn unpack<'a>(batches: impl Iterator<Item = &'a StoredBatch>, start: u64, out: &mut Messages) {
    let mut bytes = 0;
    for batch in batches {
        bytes += batch.encoded_bytes();
        let mut messages =
            Batch::open(&batch.bytes).unwrap().messages(batch.position, batch.time_ms);
        while let Some(message) = messages.next(&batch.bytes).unwrap() {
            out.extend(
                (message.position >= start)
                    .then(|| (message.position, batch.bytes.slice(message.value))),
            );
        }
    }
    assert!(bytes <= RANGE_PAGE_BYTES_MAX, "a page has {bytes} bytes");
}

fn read_request(log: &str, start: LogStart) -> LogRequest {
    LogRequest::Read(LogRead {
        log: log.to_owned().into(),
        id: 0,
        start,
        wait: false,
        consumer: None,
    })
}

pub(crate) async fn read(brokers: &Brokers, log: &str, mut start: LogStart) -> Messages {
    let mut messages = Vec::new();
    loop {
        let Ok(LogResponse::Page(page)) = brokers.native(read_request(log, start)).await else {
            panic!()
        };
        unpack(page.batches.iter(), page.start, &mut messages);
        if !page.more {
            return messages;
        }
        start = LogStart::Position(page.next);
    }
}

pub(crate) async fn read_prefix(brokers: &Brokers, prefix: &'static str) -> Messages {
    read_prefix_with(brokers, prefix, async |_| {}).await
}

/// Like [`read_prefix`], and passes the number of pages so far to `between` before each later one.
pub(crate) async fn read_prefix_with(
    brokers: &Brokers,
    prefix: &'static str,
    mut between: impl AsyncFnMut(usize),
) -> Messages {
    let (prefix, start, token) = (prefix.into(), LogStart::Beginning, Bytes::new());
    let mut read = PrefixRead { prefix, start, wait: false, skip: false, token, consumer: None };
    let (mut messages, mut pages) = (Vec::new(), 0);
    loop {
        let response = brokers.native(LogRequest::ReadPrefix(read.clone())).await.unwrap();
        let LogResponse::PrefixPage(page) = response else { panic!() };
        unpack(page.batches.iter().map(|(_, batch)| batch), page.start, &mut messages);
        if !page.more {
            return messages;
        }
        (read.start, read.token) = (LogStart::Position(page.next), page.token);
        pages += 1;
        between(pages).await;
    }
}

/// Returns 30 values of 100 kB each, and their compressed record batch.
fn compressed(label: char) -> (Vec<String>, Bytes) {
    let values: Vec<_> =
        (0..30).map(|it| format!("{label}{it:02}{}", "x".repeat(100_000))).collect();
    let batch = gzipped(&records(&values.iter().map(String::as_str).collect::<Vec<_>>()));
    (values, batch)
}

pub(crate) fn gzipped(records: &[Record]) -> Bytes {
    let options = RecordEncodeOptions { version: 2, compression: Compression::Gzip };
    let gzip = |plain: &mut BytesMut, out: &mut BytesMut, _| {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(plain)?;
        out.extend(encoder.finish()?);
        Ok(())
    };
    let mut out = BytesMut::new();
    RecordBatchEncoder::encode_with_custom_compression(&mut out, records, &options, Some(gzip))
        .unwrap();
    out.freeze()
}

fn labels(values: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<(String, usize)> {
    let label = |value: &[u8]| (value[..3].escape_ascii().to_string(), value.len());
    values.into_iter().map(|value| label(value.as_ref())).collect()
}

#[test]
fn keys_and_headers_reach_the_readers_of_the_other_api() {
    run(1, async |brokers| {
        let client = &mut brokers.client();
        describe(client, "t", true).await;
        let mut sent = records(&["from kafka"]);
        (sent[0].key, sent[0].headers) =
            (Some("k".into()), [("h".into(), Some("1".into()))].into());
        produce(client, "t", 0, encode(&sent)).await.unwrap();
        append(brokers, "t/0", NewMessage::new("native").key("n").header("g", "2")).await;

        let fetched = &decode(&fetch(client, "t", 0, 1).await)[0];
        assert_eq!(
            (fetched.offset, &fetched.key, &fetched.value),
            (1, &Some("n".into()), &Some("native".into()))
        );
        assert_eq!(fetched.headers.first(), Some((&"g".into(), &Some("2".into()))));
        assert!((brokers.now_ms() - 1_000..=brokers.now_ms()).contains(&fetched.timestamp));

        let page = brokers.native(read_request("t/0", LogStart::Beginning)).await;
        let Ok(LogResponse::Page(page)) = page else { panic!() };
        let bytes = &page.batches[0].bytes;
        let message = Batch::open(bytes).unwrap().messages(1, 1).next(bytes).unwrap().unwrap();
        let metadata = Metadata::open(&bytes[message.metadata]).unwrap();
        assert_eq!((metadata.key(), &bytes[message.value]), (Some(&b"k"[..]), &b"from kafka"[..]));
        assert_eq!(metadata.headers().collect::<Vec<_>>(), [("h", &b"1"[..])]);
    });
}

#[test]
fn native_log_with_a_valid_name_is_a_topic_of_one_partition() {
    run_with(
        Cluster::start(1),
        1,
        |options| options.partitions = 2,
        async |brokers| {
            for log in ["events", "events-2/a", "not valid", "z/0", "zz"] {
                append(brokers, log, NewMessage::new("a")).await;
            }
            let client = &mut brokers.client();
            describe(client, "t", true).await;
            assert_eq!(produce(client, "events", 0, encode(&records(&["b"]))).await, Ok(1));
            assert_eq!(values(&fetch(client, "events", 0, 0).await), ["0:a", "1:b"]);
            let all =
                client.call(8, &MetadataRequest::default().with_topics(None)).await.unwrap().topics;
            let all: BTreeMap<_, _> = all
                .iter()
                .map(|it| (it.name.as_ref().unwrap().as_str(), it.partitions.len()))
                .collect();
            assert_eq!(all, [("events", 1), ("t", 2), ("zz", 1)].into());
        },
    );
}

#[test]
fn compressed_batches_are_spread_over_pages_from_any_start() {
    run_with(
        Cluster::start(1),
        1,
        |options| options.partitions = 2,
        async |brokers| {
            let (client, mut sent) = (&mut brokers.client(), Vec::new());
            describe(client, "t", true).await;
            for (partition, label) in [(0, 'a'), (1, 'b'), (0, 'c')] {
                let (values, batch) = compressed(label);
                produce(client, "t", partition, batch).await.unwrap();
                sent.extend(values);
            }
            let all = read_prefix(brokers, "t/").await;
            assert_eq!(labels(all.iter().map(|it| &it.1)), labels(&sent));
            let of_first = [&all[..30], &all[60..]].concat();
            assert!(read(brokers, "t/0", LogStart::Beginning).await == of_first);
            assert!(read(brokers, "t/0", LogStart::Last(47)).await == of_first[13..]);
            write(brokers, "t/1", LogAction::Trim { before: all[45].0 }).await.unwrap();
            assert!(read(brokers, "t/1", LogStart::Beginning).await == all[45..60]);
            assert!(read_prefix(brokers, "t/").await == [&all[..30], &all[45..]].concat());
        },
    );
}

#[test]
fn restored_batch_is_checked_and_interleaves_with_its_source() {
    run(1, async |brokers| {
        let client = &mut brokers.client();
        describe(client, "t", true).await;
        let (sent, batch) = compressed('a');
        produce(client, "t", 0, batch.clone()).await.unwrap();
        let (position, stored) = (last_position(brokers, "t/0"), Batch::of_records(&batch, 30));
        let append = LogAction::Append { batch: stored.clone().into(), last: None };
        assert_eq!(write(brokers, "t/0", append).await.unwrap_err().code, ErrorCode::BadRequest);

        let begun = write(brokers, "t/copy", LogAction::BeginRestore { replace: false }).await;
        let Ok(LogResponse::Written { revision: id, .. }) = begun else { panic!() };
        let restore = |batch: Vec<u8>| LogAction::RestoreBatch {
            id,
            position,
            time_ms: 1,
            batch: batch.into(),
        };
        let mut corrupt = stored.clone();
        corrupt[100] ^= 1;
        assert_eq!(
            write(brokers, "t/copy", restore(corrupt)).await.unwrap_err().code,
            ErrorCode::BadRequest
        );
        write(brokers, "t/copy", restore(stored)).await.unwrap();
        write(brokers, "t/copy", LogAction::FinishRestore { id, deleted: 0, floor: 0 })
            .await
            .unwrap();
        let all = read_prefix(brokers, "t/").await;
        assert_eq!(labels(all.iter().map(|it| &it.1)), labels(sent.iter().flat_map(|it| [it, it])));
    });
}
