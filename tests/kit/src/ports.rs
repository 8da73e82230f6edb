//! Hands out loopback ports for other processes to listen on.
//!
//! No port is handed out twice, so a stopped node can restart on its ports:
//!
//! - the ports lie below the kernel's ephemeral range, so no outgoing connection takes one;
//! - each process claims whole blocks, by listening on a block's first port until it exits;
//! - within a process, a counter only moves forward.

use std::net::{Ipv4Addr, SocketAddrV4, TcpListener};
use std::ops::Range;

use parking_lot::Mutex;
use socket2::{Domain, Socket, Type};

use crate::error::Error;

const PORTS: Range<u16> = 10_000..32_000;
const BLOCK_PORTS: u16 = 250;

static POOL: Mutex<Pool> = Mutex::new(Pool { claims: Vec::new(), unused: 0..0 });

struct Pool {
    claims: Vec<TcpListener>,
    /// What is left of the newest block.
    unused: Range<u16>,
}

/// Returns the first of `count` consecutive unused ports.
pub fn reserve(count: u16) -> Result<u16, Error> {
    assert!(count < BLOCK_PORTS, "a block has only {BLOCK_PORTS} ports");
    let mut pool = POOL.lock();
    loop {
        if pool.unused.len() < usize::from(count) {
            pool.claim_block()?;
        }
        let first = pool.unused.start;
        pool.unused.start += count;
        if (first..first + count).all(is_unused) {
            return Ok(first);
        }
    }
}

/// Returns an unused port. Panics if there is none.
pub fn port() -> u16 {
    reserve(1).expect("a port is free")
}

/// Returns `127.0.0.1:PORT` with an unused port. Panics if there is none.
pub fn address() -> String {
    loopback(port()).to_string()
}

impl Pool {
    fn claim_block(&mut self) -> Result<(), Error> {
        let claim = |first| Some((first, TcpListener::bind(loopback(first)).ok()?));
        let mut blocks = PORTS.step_by(usize::from(BLOCK_PORTS));
        let (first, claim) = blocks.find_map(claim).ok_or(Error::NoPorts)?;
        self.claims.push(claim);
        self.unused = first + 1..first + BLOCK_PORTS;
        Ok(())
    }
}

/// Whether no unrelated program listens on `port`. A child that another thread forks can briefly
/// inherit the probing socket. That socket never listens, so it cannot block a server's `bind`.
fn is_unused(port: u16) -> bool {
    let probe = Socket::new(Domain::IPV4, Type::STREAM, None).and_then(|socket| {
        socket.set_reuse_address(true)?;
        socket.bind(&loopback(port).into())
    });
    probe.is_ok()
}

fn loopback(port: u16) -> SocketAddrV4 {
    SocketAddrV4::new(Ipv4Addr::LOCALHOST, port)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn ports_are_distinct_across_blocks() {
        let firsts = (0..BLOCK_PORTS).map(|_| reserve(2).unwrap());
        let ports: BTreeSet<u16> = firsts.flat_map(|first| [first, first + 1]).collect();
        assert_eq!(ports.len(), usize::from(2 * BLOCK_PORTS));
    }

    #[test]
    fn port_with_a_listener_is_not_unused() {
        let port = port();
        let _listener = TcpListener::bind(loopback(port)).unwrap();
        assert!(!is_unused(port));
    }
}
