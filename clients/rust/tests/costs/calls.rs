//! Makes a fixed number of client calls, so that `scripts/costs` can count their allocations.
//!
//! `call_costs get|put|batch-get|batch-put CALLS` starts itself a second time as a node that answers
//! at once. The allocations of that process are not counted.

#![expect(clippy::unwrap_used, reason = "a panic fails the measurement")]

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, thread};

use bytes::{Bytes, BytesMut};
use holdfast_client::{Client, ClientOptions};
use protocol::{
    Error, ErrorCode, Item, LeaderHint, Limits, PROTOCOL_VERSION, Request, Response, Welcome, frame,
};
use tokio::task::JoinSet;

const KEY: &[u8] = &[b'k'; 24];
const VALUE: &[u8] = &[b'v'; 256];
/// The number of tasks that make single calls, and the number of calls in a batch.
const AT_ONCE: usize = 100;

fn main() {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [kind, calls] = &arguments[..] else { return serve() };
    let mut node = Command::new(env::current_exe().unwrap());
    let mut node = node.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let addr = BufReader::new(node.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(call(addr, kind, calls.parse::<usize>().unwrap() / AT_ONCE));
    node.wait().unwrap();
}

async fn call(addr: String, kind: &str, rounds: usize) {
    let client = Client::connect(&[addr], ClientOptions::default()).unwrap();
    // Under valgrind on a busy machine, the default timeout could be too short.
    let client = client.with_timeout(Duration::from_mins(10));
    match kind {
        "get" | "put" => {
            let tasks = (0..AT_ONCE).map(|_| call_singly(client.clone(), kind == "put", rounds));
            tasks.collect::<JoinSet<()>>().join_all().await;
        }
        "batch-get" | "batch-put" => call_in_batches(&client, kind == "batch-put", rounds).await,
        _ => panic!("unknown kind of call `{kind}`"),
    }
}

async fn call_singly(client: Client, is_put: bool, rounds: usize) {
    for _ in 0..rounds {
        if is_put {
            client.put_ref(KEY, VALUE).await.unwrap();
        } else {
            assert_eq!(client.get_ref(KEY).await.unwrap().value(), Some(VALUE));
        }
    }
}

async fn call_in_batches(client: &Client, is_put: bool, rounds: usize) {
    let mut pipeline = client.pipeline();
    for _ in 0..rounds {
        for _ in 0..AT_ONCE {
            if is_put {
                pipeline.put(KEY, VALUE);
            } else {
                pipeline.get(KEY);
            }
        }
        assert_eq!(pipeline.run().await.iter().flatten().count(), AT_ONCE);
    }
}

/// Prints an address, and serves it until stdin closes.
#[expect(clippy::print_stdout, reason = "the parent process reads the address")]
fn serve() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    println!("{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(|| answer(stream));
        }
    });
    io::copy(&mut io::stdin(), &mut io::sink()).unwrap();
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the measurement needs no other request")]
fn answer(mut stream: TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let leader = Some(LeaderHint { node: 1, addr: stream.local_addr()?.to_string() });
    let limits = Limits::default();
    let mut welcome =
        Some(Welcome { version: PROTOCOL_VERSION, cluster_id: 1, node: 1, leader, limits });
    let value = Bytes::from_static(VALUE);
    let item = Item { value, create_revision: 1, mod_revision: 1, version: 1, session: 0 };
    let (mut input, mut output, mut piece) = (BytesMut::new(), BytesMut::new(), vec![0; 1 << 20]);
    while let bytes @ 1.. = stream.read(&mut piece)? {
        input.extend_from_slice(&piece[..bytes]);
        while let Some(frame) =
            frame::decode(&mut input, protocol::HANDSHAKE_BODY_BYTES_MAX).unwrap()
        {
            if let Some(welcome) = welcome.take() {
                welcome.encode_into(frame.header.request_id, &mut output);
                continue;
            }
            let response = match Request::decode(frame.header.kind, frame.body).unwrap() {
                Request::Get { .. } => Response::Get { revision: 1, item: Some(item.clone()) },
                Request::Put { .. } => Response::Put { revision: 1 },
                Request::Ping => Response::Pong,
                // The client also asks for the status, and works without it.
                _ => Response::Error(Error::not_done(ErrorCode::BadRequest, "not supported")),
            };
            response.encode_into(frame.header.request_id, &mut output);
        }
        stream.write_all(&output.split())?;
    }
    Ok(())
}
