//! What a cluster with an unfinished restore or import lets its clients do.

use protocol::{
    BulkRequest, Certainty, Condition, Consistency, ErrorCode, ImportBatch, ImportStep, KeyRange,
    Operation, Request, Response, Scan,
};
use service::simulated::Cluster;
use service::{Op, Output};
use state::{ImportMarker, RESERVED_KEYS, Record};

use crate::client::{Client, catch_up, get, put, transaction};

fn batch(sequence: u64, step: ImportStep) -> BulkRequest {
    BulkRequest::Import(ImportBatch { import: 7, sequence, step, changes: Vec::new() })
}

fn importer(cluster: &Cluster, node: u64) -> Client {
    let mut client = Client::of(cluster, node);
    client.dispatcher.set_client_name(ImportMarker::IMPORTER_NAME);
    client
}

fn call(
    cluster: &mut Cluster,
    client: &mut Client,
    op: impl Into<Op>,
) -> Result<(), protocol::Error> {
    client.submit(op);
    let output = client.next(cluster);
    if let Output::Reply { result, .. } = output {
        return result.map(drop);
    }
    assert!(matches!(output, Output::Value { .. }), "{output:?}");
    Ok(())
}

/// Begins an import through a follower, stores the key `a`, and waits until all nodes have it.
fn begin(cluster: &mut Cluster, sequence: u64) {
    let mut importer = importer(cluster, cluster.follower());
    call(cluster, &mut importer, batch(sequence, ImportStep::Begin)).unwrap();
    importer.submit(put("a", 1));
    let Ok(Response::Put { revision }) = importer.reply(cluster) else { panic!("the put failed") };
    (1..=3).for_each(|node| catch_up(cluster, node, revision));
}

#[test]
fn only_the_importer_reaches_the_data_until_the_marker_is_deleted() {
    let cluster = &mut Cluster::start(3);
    begin(cluster, ImportMarker::BLOCKING + 1);
    let role = || Operation::put(Record::Role("app").to_key(), "");
    let requests = [
        get("a"),
        Request::Get { consistency: Consistency::Stale, key: "a".into() },
        Request::Scan(Scan::new(KeyRange::all())),
        put("b", 1),
        transaction([Operation::get("a")]),
        transaction([Operation::Require(Condition::exists("a"))]),
        transaction([role(), Operation::put("b", "")]),
        transaction([role(), Operation::Read(Scan::new(KeyRange::key("a")))]),
    ];
    for node in 1..=3 {
        let (mut client, mut importer) = (Client::of(cluster, node), importer(cluster, node));
        for request in &requests {
            let error = call(cluster, &mut client, request.clone()).unwrap_err();
            assert_eq!(error.code, ErrorCode::Unavailable, "{request:?}");
            assert!(error.message.contains("--restart"), "{error}");
        }
        call(cluster, &mut importer, get("a")).unwrap();
        call(cluster, &mut client, transaction([role()])).unwrap();
        call(cluster, &mut client, Request::Scan(Scan::new(KeyRange::from(RESERVED_KEYS))))
            .unwrap();
    }
    let mut client = Client::of(cluster, cluster.follower());
    call(cluster, &mut client, transaction([Operation::delete(Record::Import.to_key())])).unwrap();
    for request in requests {
        call(cluster, &mut client, request).unwrap();
    }
}

#[test]
fn marker_of_an_earlier_release_blocks_nothing() {
    let cluster = &mut Cluster::start(3);
    begin(cluster, 1);
    let mut client = Client::of(cluster, cluster.follower());
    call(cluster, &mut client, get("a")).unwrap();
    call(cluster, &mut client, put("b", 1)).unwrap();
}

#[test]
fn only_the_importer_restarts_a_blocking_import() {
    let cluster = &mut Cluster::start(3);
    begin(cluster, ImportMarker::BLOCKING + 1);
    let node = cluster.follower();
    let (mut client, mut importer) = (Client::of(cluster, node), importer(cluster, node));
    let (sequence, step) = (ImportMarker::BLOCKING + 1, ImportStep::Restart);
    let restart =
        || BulkRequest::Import(ImportBatch { import: 8, sequence, step, changes: Vec::new() });
    let error = call(cluster, &mut client, restart()).unwrap_err();
    assert_eq!((error.code, error.certainty), (ErrorCode::Unavailable, Certainty::NotDone));
    call(cluster, &mut importer, restart()).unwrap();
}

#[test]
fn watch_that_was_already_open_gets_no_imported_key() {
    let cluster = &mut Cluster::start(3);
    let mut watcher = Client::of(cluster, cluster.follower());
    watcher.watch("a", cluster.service(cluster.leader()).view().revision);
    begin(cluster, ImportMarker::BLOCKING + 1);
    assert_eq!(watcher.failure(cluster).code, ErrorCode::Unavailable);
}

/// A restart of the import would delete this write, so the client must not count on it.
#[test]
fn write_that_is_applied_after_the_marker_is_not_acknowledged() {
    let cluster = &mut Cluster::start(3);
    let mut importer = importer(cluster, cluster.leader());
    importer.submit(batch(ImportMarker::BLOCKING + 1, ImportStep::Begin));
    importer.dispatcher.process();
    let error =
        call(cluster, &mut Client::of(cluster, cluster.follower()), put("b", 1)).unwrap_err();
    assert_eq!((error.code, error.certainty), (ErrorCode::Unavailable, Certainty::Unknown));
}
