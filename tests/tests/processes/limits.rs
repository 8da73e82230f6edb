//! Many or greedy clients cannot exhaust a node's file descriptors, memory or time.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use kit::cluster::Cluster;
use protocol::{Consistency, Hello, Request, frame};
use tests::cluster::{Observe, WAIT_TIMEOUT};

use super::{STABLE, Shell, check_history, loaded, nodes, run};

/// Regression test: clients used up all file descriptors, and the node exited when it could not
/// open the next log file.
#[test]
fn log_grows_while_more_clients_connect_than_there_are_descriptors() {
    run(async {
        let limited = Shell(r#"ulimit -n 320; exec "$0" "$@""#);
        let mut cluster = Cluster::start(nodes(1).at(Arc::new(limited)));
        cluster.leader().await;
        let client = cluster.client();
        client.put("first", "value").await.unwrap();
        let _strangers: Vec<TcpStream> = (0..400)
            .map(|_| TcpStream::connect(cluster.endpoint(1)).expect("the node listens"))
            .collect();
        for number in 0..60 {
            client.put(number.to_string(), vec![b'v'; 1 << 20]).await.unwrap();
        }
        let log = cluster.log(1);
        let warning = "--connections-max 10000 is too high for the limit of 320 open files";
        assert!(log.contains(warning) && log.contains("at most 64 clients"), "{log}");
        assert!(cluster.stop(1).success());
    });
}

/// A client that reads its responses late gets all of them (errors, if the leader changes), and
/// does not delay other clients.
#[test]
fn slow_reader_gets_all_responses_and_delays_no_other_client() {
    const READS: u64 = 200;
    run(async {
        let cluster = Cluster::start(nodes(3).flags(STABLE));
        let load = loaded(&cluster).await;
        let leader = cluster.leader().await;
        cluster.client().put("large", vec![b'v'; 1 << 20]).await.unwrap();
        let mut requests = BytesMut::new();
        Hello::new("greedy").encode_into(READS + 1, &mut requests);
        let key = Bytes::from_static(b"large");
        let get = Request::Get { consistency: Consistency::Linearizable, key };
        (1..=READS).for_each(|id| get.encode_into(id, &mut requests));
        let mut greedy = TcpStream::connect(cluster.endpoint(leader)).unwrap();
        greedy.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        greedy.write_all(&requests).unwrap();
        load.progress(300).await;
        let mut answered = BTreeSet::new();
        let mut input = BytesMut::new();
        let mut arrived = vec![0; 1 << 20];
        while answered.len() as u64 <= READS {
            let bytes = greedy.read(&mut arrived).expect("more responses arrive");
            assert!(bytes > 0, "the node has closed the connection");
            input.extend_from_slice(&arrived[..bytes]);
            while let Some(frame) = frame::decode(&mut input, u32::MAX).unwrap() {
                assert!(answered.insert(frame.header.request_id));
            }
        }
        check_history(load).await;
    });
}

/// The server runs a lightly loaded connection on the replica thread, and moves it to an I/O thread
/// when large requests arrive. If a move dropped the connection, a put would fail.
#[test]
fn client_alternating_small_and_large_requests_gets_every_response() {
    run(async {
        let log = "info,server::connection::seats=trace";
        let mut cluster = Cluster::start(nodes(1).env("HOLDFAST_LOG", log));
        cluster.leader().await;
        let client = cluster.client();
        let first = client.put("key", "").await.unwrap();
        for number in 1..400 {
            let value = vec![b'v'; if number % 100 == 0 { 1 << 20 } else { 100 }];
            assert_eq!(client.put("key", value).await.unwrap(), first + number);
        }
        assert!(cluster.stop(1).success());
        let log = cluster.log(1);
        assert!(log.matches("moved to the replica thread").count() >= 4, "{log}");
    });
}
