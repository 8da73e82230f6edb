//! Runs requests through a node without sockets or devices, so that `valgrind --tool=callgrind` can
//! count the instructions per request. `scripts/costs` compares the counts with
//! `bench/instructions.txt`.
//!
//! ```sh
//! cargo build --release -p holdfast-service --features simulated --example request_costs
//! valgrind --tool=callgrind --toggle-collect='*Requester*request*' target/release/examples/request_costs put 16 20000
//! ```
//!
//! With `user` as the last argument, the client authenticates and the node checks its permissions
//! on every request.

#![forbid(unsafe_code)]

use std::process::ExitCode;

use bytes::{Bytes, BytesMut};
use protocol::{Consistency, Origin, Request, Wait};
use service::native::fuzzing::Requester;

/// Number of distinct keys that the requests cycle through.
const KEYS: u64 = 1_000;
const PREFIX: &str = "request-costs/";

fn key(number: u64) -> Bytes {
    format!("{PREFIX}{:08}", number % KEYS).into()
}

fn put(number: u64) -> Request {
    let value = Bytes::from_static(b"a value that the index holds");
    Request::Put { origin: Origin::NONE, key: key(number), value }
}

/// Alternately acquires and releases a lock in session 1. Fencing tokens count the grants, so the
/// token to release is `number / 2`.
fn lock(number: u64) -> Request {
    let origin = Origin { session: 1, sequence: number, lowest_unanswered: number };
    let name = key((number - 1) / 2);
    if number.is_multiple_of(2) {
        return Request::LockRelease { origin, name, token: number / 2 };
    }
    Request::LockAcquire { origin, name, wait: Wait::Try }
}

fn get(number: u64) -> Request {
    Request::Get { consistency: Consistency::Linearizable, key: key(number) }
}

/// Sends `count` requests in batches of `batch_size`.
fn run(requester: &mut Requester, request: fn(u64) -> Request, batch_size: u64, count: u64) {
    let mut requests = BytesMut::new();
    for number in 1..=count {
        request(number).encode_into(number, &mut requests);
        if number.is_multiple_of(batch_size) {
            requester.request(&requests.split());
        }
    }
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let request = match arguments.first().map(String::as_str) {
        Some("put") => put,
        Some("get") => get,
        Some("lock") => lock,
        _ => return ExitCode::from(2),
    };
    let number = |at: usize| arguments.get(at).and_then(|text| text.parse().ok());
    let (Some(batch_size), Some(count)) = (number(1), number(2)) else { return ExitCode::from(2) };
    let mut requester = match arguments.get(3).map(String::as_str) {
        None => Requester::start(),
        Some("user") => Requester::start_as_user(PREFIX),
        Some(_) => return ExitCode::from(2),
    };
    let (nonce, ttl_ms, label) = (1, 60_000, Bytes::new());
    let mut open = BytesMut::new();
    Request::SessionOpen { nonce, ttl_ms, label }.encode_into(1, &mut open);
    requester.request(&open);
    run(&mut requester, request, batch_size, count);
    ExitCode::SUCCESS
}
