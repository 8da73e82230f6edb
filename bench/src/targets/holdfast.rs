//! Implements [`Link`] for holdfast's native connection, which needs no translation.

use std::io;
use std::task::{Context, Poll};

use bytes::Bytes;
use client::{Connection, Reply, Tls};
use protocol::{
    Condition, Consistency, Hello, KeyRange, Lifetime, Operation, Origin, Request, Scan,
};

use super::{Connected, Link};

pub(super) async fn connect(addr: &str, tls: Option<&Tls>) -> io::Result<Connected> {
    let hello = Hello::new("holdfast-bench");
    let connection = Connection::connect_with(addr, &hello, tls).await.map_err(io::Error::other)?;
    Ok(match connection.welcome().leader.clone() {
        Some(leader) if leader.node == connection.node() => Connected::Leader(Box::new(connection)),
        leader => Connected::Follower(leader.map(|leader| leader.addr)),
    })
}

impl Link for Connection {
    fn submit_put(&mut self, key: &[u8], value: &[u8]) -> u64 {
        Connection::submit_put(self, Origin::NONE, key, value)
    }

    fn submit_get(&mut self, key: &[u8]) -> u64 {
        Connection::submit_get(self, Consistency::Linearizable, key)
    }

    fn submit_txn(&mut self, key: &[u8], expected: u64, value: &[u8]) -> u64 {
        let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        let update = Operation::If {
            conditions: vec![Condition::unchanged(key.clone(), expected)],
            then: vec![Operation::Put { key: key.clone(), value, life: Lifetime::Endless }],
            otherwise: vec![Operation::Read(Scan::new(KeyRange::key(key)))],
        };
        let request = Request::Transaction { origin: Origin::NONE, operations: vec![update] };
        Connection::submit(self, &request)
    }

    fn submit(&mut self, request: &Request) -> u64 {
        Connection::submit(self, request)
    }

    fn poll_exchange(
        &mut self,
        cx: &mut Context<'_>,
        replies: &mut Vec<Reply>,
    ) -> Poll<io::Result<()>> {
        Connection::poll_exchange(self, cx, replies).map_err(io::Error::other)
    }

    fn node(&self) -> u64 {
        self.welcome().node
    }

    fn inflight_max(&self) -> usize {
        self.welcome().limits.inflight_requests_max as usize
    }
}
