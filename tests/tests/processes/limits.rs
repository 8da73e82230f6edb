//! Many or greedy clients cannot exhaust a node's file descriptors, memory or time.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddrV4, TcpStream};
use std::process::Command;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use kit::cluster::{Cluster, Port};
use protocol::{Consistency, Hello, Request, frame};
use tests::cluster::{Observe, WAIT_TIMEOUT, until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;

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

/// Opens a ZooKeeper session from the loopback address `127.0.0.HOST`, unless the node refuses it.
async fn zookeeper_session(node: SocketAddrV4, host: u8) -> std::io::Result<tokio::net::TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(([127, 0, 0, host], 0).into())?;
    let mut stream = socket.connect(node.into()).await?;
    // The length, the protocol version and the last zxid; a timeout of 40 s; no session or
    // password.
    let handshake: [&[u8]; 6] =
        [&[0, 0, 0, 44], &[0; 12], &[0, 0, 0x9c, 0x40], &[0; 8], &[0, 0, 0, 16], &[0; 16]];
    stream.write_all(&handshake.concat()).await?;
    stream.read_exact(&mut [0; 40]).await?;
    Ok(stream)
}

/// Regression test: one host that leaked sessions took every connection. It locked out the other
/// hosts on all ports, and `holdfast status`.
#[test]
fn host_that_leaks_sessions_locks_out_neither_other_hosts_nor_the_operator() {
    run(async {
        let layout = nodes(1).listen(Port::Zookeeper).flags(["--connections-max", "8"]);
        let port = layout.address(1, Port::Zookeeper);
        let mut cluster = Cluster::start(layout);
        cluster.wait_until_ready(1);
        let mut leaked = Vec::new();
        until("the sessions fill the node", async || {
            leaked.extend(zookeeper_session(port, 1).await);
            leaked.len() == 8
        })
        .await;
        assert!(zookeeper_session(port, 1).await.is_err());
        let mut status = Command::new(kit::server_binary());
        let status = status.args(["status", "--endpoints", &cluster.endpoint(1)]).output().unwrap();
        assert!(status.status.success(), "{status:?}");
        let is_open = |it: &&tokio::net::TcpStream| {
            it.try_read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
        };
        assert_eq!(leaked.iter().filter(is_open).count(), 8);
        let _other = zookeeper_session(port, 2).await.unwrap();
        until("one leaked session yields", async || leaked.iter().filter(is_open).count() == 7)
            .await;
        assert!(cluster.stop(1).success());
        assert!(cluster.log(1).contains("limit of 8 connections (--connections-max)"));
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
        let log = "info,service::native=trace";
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
