//! DNS resolution and TCP connection setup.
//!
//! If a DNS server is down, the resolver can block for 30 s and cannot be cancelled. Each lookup
//! therefore runs on a detached thread, which blocks neither callers nor runtime shutdown. The last
//! result is cached, and is used when the next lookup is slow or fails.
//!
//! Each address of a name may be another node. A hung node still accepts connections, so only a
//! completed handshake shows that an address works.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::core::HEDGE_AFTER_US;

/// The number of cached lookups at which the completed ones are forgotten.
const LOOKUPS_MAX: usize = 1_024;
/// The maximum number of unanswered addresses that are remembered. The oldest is evicted first.
const UNANSWERED_MAX: usize = 64;

/// The latest DNS lookup for each `host:port` endpoint.
#[derive(Default)]
pub(crate) struct Resolver(BTreeMap<String, Lookup>);

/// A DNS lookup, in progress or completed.
#[derive(Clone)]
pub(crate) struct Lookup(watch::Receiver<LookupState>);

#[derive(Default)]
struct LookupState {
    /// The addresses from the last successful lookup.
    addrs: Vec<SocketAddr>,
    /// The lookup's result; `None` while it is in progress.
    ended: Option<Result<(), (io::ErrorKind, String)>>,
}

/// A node's address, which may need DNS resolution.
pub(crate) enum NodeAddr {
    /// An IP address and port.
    Ip(SocketAddr),
    /// A host name, with its DNS lookup.
    Host(Lookup),
}

impl Resolver {
    /// Resolves `addr` (`host:port`). For a host name, starts a DNS lookup unless one is in
    /// progress.
    pub(crate) fn resolve(&mut self, addr: &str) -> NodeAddr {
        if let Ok(addr) = addr.parse() {
            return NodeAddr::Ip(addr);
        }
        if self.0.len() >= LOOKUPS_MAX {
            self.0.retain(|name, Lookup(last)| name == addr || last.borrow().ended.is_none());
        }
        let cached = match self.0.get(addr) {
            None => Some(Vec::new()),
            Some(Lookup(last)) => {
                let last = last.borrow();
                last.ended.is_some().then(|| last.addrs.clone())
            }
        };
        if let Some(cached) = cached {
            self.0.insert(addr.to_owned(), Lookup::begin(addr, cached));
        }
        NodeAddr::Host(self.0.get(addr).expect("the lookup exists or was just inserted").clone())
    }
}

impl Lookup {
    /// Starts a lookup of `addr` on a new thread. `addrs` holds the cached addresses.
    fn begin(addr: &str, addrs: Vec<SocketAddr>) -> Lookup {
        let (sender, receiver) = watch::channel(LookupState { addrs, ended: None });
        let name = addr.to_owned();
        let end = move |found: io::Result<Vec<SocketAddr>>| {
            sender.send_modify(|state| {
                state.ended = Some(match found {
                    Ok(addrs) => {
                        state.addrs = addrs;
                        Ok(())
                    }
                    Err(error) => Err((error.kind(), error.to_string())),
                });
            });
        };
        let thread = std::thread::Builder::new().name("holdfast-names".to_owned());
        let spawned = thread.spawn(move || end(name.to_socket_addrs().map(Iterator::collect)));
        if let Err(error) = spawned {
            // Logging is enough: the failed spawn dropped the result channel's sender, so callers
            // see the lookup as failed.
            tracing::warn!(%error, "cannot start a thread for DNS resolution");
        }
        Lookup(receiver)
    }

    /// Returns the lookup's addresses, or the cached addresses if the lookup is slow or fails.
    async fn addresses(mut self) -> io::Result<Vec<SocketAddr>> {
        let cached = self.0.borrow().addrs.clone();
        let ended = self.0.wait_for(|state| state.ended.is_some());
        let state = if cached.is_empty() {
            ended.await
        } else {
            match timeout(Duration::from_micros(HEDGE_AFTER_US), ended).await {
                Ok(state) => state,
                Err(_) => return Ok(cached),
            }
        };
        let state = state.map_err(|_| io::Error::other("DNS resolution failed"))?;
        match &state.ended {
            Some(Err((kind, problem))) if state.addrs.is_empty() => {
                Err(io::Error::new(*kind, problem.clone()))
            }
            _ => Ok(state.addrs.clone()),
        }
    }
}

impl NodeAddr {
    /// Resolves `addr` without a cache, for a single connection.
    pub(crate) fn of(addr: &str) -> NodeAddr {
        Resolver::default().resolve(addr)
    }

    /// Returns whether the address needs DNS resolution.
    pub(crate) fn needs_lookup(&self) -> bool {
        matches!(self, NodeAddr::Host(_))
    }

    /// Returns the node's socket addresses. The list is never empty.
    pub(crate) async fn addresses(self) -> io::Result<Vec<SocketAddr>> {
        let addrs = match self {
            NodeAddr::Ip(addr) => vec![addr],
            NodeAddr::Host(lookup) => lookup.addresses().await?,
        };
        if addrs.is_empty() {
            return Err(io::Error::new(io::ErrorKind::NotFound, "the name has no address"));
        }
        Ok(addrs)
    }
}

/// The addresses whose last connection attempt has not completed a handshake, oldest first. Clones
/// share the list.
#[derive(Clone, Default)]
pub(crate) struct Unanswered(Arc<Mutex<Vec<SocketAddr>>>);

impl Unanswered {
    /// Moves the unanswered ones of `addrs` to the end, and records an attempt on the first.
    pub(crate) fn begin_attempt(&self, addrs: &mut [SocketAddr]) {
        let mut unanswered = self.lock();
        addrs.sort_by_key(|addr| unanswered.iter().position(|other| other == addr));
        if let [first, _, ..] = *addrs {
            unanswered.retain(|other| *other != first);
            if unanswered.len() >= UNANSWERED_MAX {
                unanswered.remove(0);
            }
            unanswered.push(first);
        }
    }

    /// Records that the node at `addr` has completed a handshake.
    pub(crate) fn remove(&self, addr: SocketAddr) {
        self.lock().retain(|other| *other != addr);
    }

    fn lock(&self) -> MutexGuard<'_, Vec<SocketAddr>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Connects to the first of `addrs` that accepts.
pub(crate) async fn connect(addrs: Vec<SocketAddr>) -> io::Result<TcpStream> {
    race(addrs, TcpStream::connect).await
}

/// Returns the first success of `attempt` on any of `addrs`. Attempts are staggered and run in
/// parallel, so an unresponsive address does not block the others.
pub(crate) async fn race<T, F>(
    addrs: Vec<SocketAddr>,
    attempt: impl Fn(SocketAddr) -> F,
) -> io::Result<T>
where
    T: Send + 'static,
    F: Future<Output = io::Result<T>> + Send + 'static,
{
    let mut addrs = addrs.into_iter();
    let mut attempts = JoinSet::new();
    let mut problem = None;
    loop {
        if let Some(addr) = addrs.next() {
            attempts.spawn(attempt(addr));
        }
        let ended = if addrs.len() > 0 {
            match timeout(Duration::from_micros(HEDGE_AFTER_US), attempts.join_next()).await {
                Ok(ended) => ended,
                Err(_) => continue,
            }
        } else {
            attempts.join_next().await
        };
        match ended {
            Some(Ok(Ok(first))) => return Ok(first),
            Some(Ok(Err(error))) => problem = Some(error),
            Some(Err(error)) => problem = Some(error.into()),
            None => return Err(problem.unwrap_or_else(|| io::ErrorKind::NotFound.into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    fn lookup(addrs: Vec<SocketAddr>) -> (watch::Sender<LookupState>, Lookup) {
        let (sender, receiver) = watch::channel(LookupState { addrs, ended: None });
        (sender, Lookup(receiver))
    }

    /// Regression: when the first DNS server was down, every connection attempt waited for it
    /// again.
    #[tokio::test]
    async fn cached_addresses_are_used_while_dns_is_down() {
        let addr: SocketAddr = "127.0.0.1:7400".parse().unwrap();
        let (resolver, slow) = lookup(vec![addr]);
        assert_eq!(slow.clone().addresses().await.unwrap(), [addr]);
        let failed = Err((io::ErrorKind::Other, "no name server".to_owned()));
        resolver.send_modify(|state| state.ended = Some(failed));
        assert_eq!(slow.addresses().await.unwrap(), [addr]);
    }

    #[tokio::test]
    async fn failed_lookup_without_cache_reports_error() {
        let (resolver, never_found) = lookup(Vec::new());
        let failed = Err((io::ErrorKind::Other, "no name server".to_owned()));
        resolver.send_modify(|state| state.ended = Some(failed));
        let error = never_found.addresses().await.unwrap_err();
        assert_eq!(error.to_string(), "no name server");
    }

    #[tokio::test]
    async fn concurrent_lookups_are_shared() {
        let mut names = Resolver::default();
        let (_resolver, slow) = lookup(Vec::new());
        names.0.insert("node:7400".to_owned(), slow.clone());
        let NodeAddr::Host(shared) = names.resolve("node:7400") else {
            panic!("expected a host name")
        };
        assert!(shared.0.same_channel(&slow.0));
        assert!(!names.resolve("127.0.0.1:7400").needs_lookup());
    }

    /// Regression: every attempt took the first address of a name, although its node hung.
    #[test]
    fn attempts_take_turns_until_an_address_completes_a_handshake() {
        let addrs = [1, 2, 3].map(|host| SocketAddr::from(([127, 0, 0, host], 7400)));
        let unanswered = Unanswered::default();
        let next = || {
            let mut ordered = addrs;
            unanswered.begin_attempt(&mut ordered);
            ordered[0]
        };
        assert_eq!([next(), next(), next(), next()], [addrs[0], addrs[1], addrs[2], addrs[0]]);
        unanswered.remove(addrs[2]);
        assert_eq!(next(), addrs[2]);
    }

    /// `localhost` often resolves to two addresses, and a node listens on only one of them.
    #[tokio::test]
    async fn second_address_is_tried_when_the_first_refuses() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let gone = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let addr = listener.local_addr().unwrap();
        let stream = connect(vec![gone, addr]).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), addr);
        assert!(connect(vec![gone]).await.is_err());
    }
}
