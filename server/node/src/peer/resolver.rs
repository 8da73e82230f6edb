//! Resolves and caches the host names of peers.
//!
//! With an unresponsive name server, a lookup can take longer than any connection attempt. So each
//! lookup runs to completion in the background, at most one per name, and its result is cached. The
//! last result is used until a newer one arrives.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thiserror::Error;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout};

/// A cached DNS result younger than this is used without a new lookup.
const CACHE_TTL: Duration = Duration::from_secs(1);
/// How long to wait for a new DNS result if an older one is cached.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(200);
/// How long `Resolver::resolve` waits for a lookup if no result is cached.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

type LookupResult = io::Result<Vec<SocketAddr>>;
type LookupFuture = Pin<Box<dyn Future<Output = LookupResult> + Send>>;
type Lookup = dyn Fn(String) -> LookupFuture + Send + Sync;

/// Why a name could not be resolved.
#[derive(Debug, Error)]
pub(super) enum ResolveError {
    #[error("cannot resolve the host name: {0}")]
    Failed(String),
    #[error("no DNS response for {} s", .0.as_secs())]
    Pending(Duration),
}

/// A caching resolver that runs at most one lookup per name.
pub(super) struct Resolver {
    lookup: Arc<Lookup>,
    names: Mutex<BTreeMap<String, watch::Sender<CacheEntry>>>,
}

/// The cache entry for one name.
#[derive(Debug, Default)]
struct CacheEntry {
    addresses: Vec<SocketAddr>,
    /// When `addresses` were resolved.
    resolved_at: Option<Instant>,
    /// The error of the last lookup, if it failed.
    error: Option<String>,
    /// When the lookup in flight started, if there is one.
    started_at: Option<Instant>,
}

impl CacheEntry {
    /// Marks a lookup as started, unless one is in flight or the cached result is fresh. Returns
    /// whether the caller must start the lookup.
    fn try_start(&mut self, now: Instant) -> bool {
        let is_fresh = self.resolved_at.is_some_and(|resolved_at| now - resolved_at < CACHE_TTL);
        let try_start = self.started_at.is_none() && !is_fresh;
        if try_start {
            self.started_at = Some(now);
        }
        try_start
    }

    fn complete(&mut self, answer: LookupResult, now: Instant) {
        self.started_at = None;
        match answer {
            Ok(addresses) if addresses.is_empty() => {
                self.error = Some("no address found".to_owned());
            }
            Ok(addresses) => {
                *self = CacheEntry { addresses, resolved_at: Some(now), ..CacheEntry::default() };
            }
            Err(error) => self.error = Some(error.to_string()),
        }
    }
}

impl Resolver {
    /// Creates a resolver that uses the system's name resolution.
    pub(super) fn system() -> Resolver {
        Resolver::new(|name| Box::pin(system_lookup(name)))
    }

    fn new(lookup: impl Fn(String) -> LookupFuture + Send + Sync + 'static) -> Resolver {
        Resolver { lookup: Arc::new(lookup), names: Mutex::default() }
    }

    /// Resolves `host:port` to at least one address.
    pub(super) async fn resolve(&self, name: &str) -> Result<Vec<SocketAddr>, ResolveError> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }
        let mut known = self.look_up(name);
        let has_older = !known.borrow().addresses.is_empty();
        let wait = if has_older { REFRESH_TIMEOUT } else { LOOKUP_TIMEOUT };
        let ended = known.wait_for(|name| name.started_at.is_none());
        // Wait for the lookup to finish. A timeout needs no handling, because the code below
        // inspects the cache entry in either case.
        drop(timeout(wait, ended).await);
        let name = known.borrow();
        if !name.addresses.is_empty() {
            return Ok(name.addresses.clone());
        }
        let waited = name.started_at.map_or(Duration::ZERO, |started_at| started_at.elapsed());
        Err(name.error.clone().map_or(ResolveError::Pending(waited), ResolveError::Failed))
    }

    /// Starts a lookup unless the cached result is fresh or a lookup is in flight.
    fn look_up(&self, name: &str) -> watch::Receiver<CacheEntry> {
        let mut names = self.names.lock();
        let known = names.entry(name.to_owned()).or_default();
        if known.send_if_modified(|name| name.try_start(Instant::now())) {
            let (known, lookup) = (known.clone(), (self.lookup)(name.to_owned()));
            tokio::spawn(async move {
                let answer = lookup.await;
                known.send_modify(|name| name.complete(answer, Instant::now()));
            });
        }
        known.subscribe()
    }
}

/// Resolves on a detached thread, so that shutdown never waits for a name server.
async fn system_lookup(name: String) -> LookupResult {
    let (answer, receiver) = oneshot::channel();
    let look_up = move || {
        // The receiver is gone if the node has stopped in the meantime.
        answer.send(name.to_socket_addrs().map(Vec::from_iter)).ok();
    };
    std::thread::Builder::new().name("holdfast-names".to_owned()).spawn(look_up)?;
    receiver.await.map_err(|_| io::Error::other("the DNS lookup ended without a result"))?
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use tokio::time::sleep;

    use super::*;

    const NAME: &str = "n2:7410";

    fn address(last: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, last], 7410))
    }

    /// Creates a fake resolver and a counter of its lookups. The first lookup takes `first`, and
    /// each further one takes `later`. Every lookup returns a new address.
    fn resolver(first: Duration, later: Duration) -> (Arc<Resolver>, Arc<AtomicU64>) {
        let lookups = Arc::new(AtomicU64::new(0));
        let count = Arc::clone(&lookups);
        let lookup = move |name: String| -> LookupFuture {
            assert_eq!(name, NAME);
            let nth = count.fetch_add(1, Ordering::Relaxed) + 1;
            Box::pin(async move {
                sleep(if nth == 1 { first } else { later }).await;
                Ok(vec![address(u8::try_from(nth).unwrap())])
            })
        };
        (Arc::new(Resolver::new(lookup)), lookups)
    }

    /// Regression test: the first of two name servers was dead, so each lookup took slightly longer
    /// than the connect timeout. Every attempt started a new lookup, and the nodes never
    /// reconnected.
    #[tokio::test(start_paused = true)]
    async fn slow_lookup_is_cached_for_the_next_attempt() {
        let (resolver, lookups) = resolver(LOOKUP_TIMEOUT + Duration::from_secs(1), Duration::ZERO);
        let first = resolver.resolve(NAME).await;
        assert!(matches!(first, Err(ResolveError::Pending(LOOKUP_TIMEOUT))), "{first:?}");
        assert_eq!(resolver.resolve(NAME).await.unwrap(), [address(1)]);
        assert_eq!(lookups.load(Ordering::Relaxed), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn cached_address_is_used_while_dns_hangs() {
        let (resolver, _) = resolver(Duration::ZERO, Duration::from_hours(1));
        assert_eq!(resolver.resolve(NAME).await.unwrap(), [address(1)]);
        sleep(CACHE_TTL).await;
        let began = Instant::now();
        assert_eq!(resolver.resolve(NAME).await.unwrap(), [address(1)]);
        assert!(began.elapsed() <= REFRESH_TIMEOUT + Duration::from_millis(1));
    }

    #[tokio::test(start_paused = true)]
    async fn stale_address_is_refreshed() {
        let (resolver, lookups) = resolver(Duration::ZERO, Duration::from_millis(20));
        assert_eq!(resolver.resolve(NAME).await.unwrap(), [address(1)]);
        assert_eq!(resolver.resolve(NAME).await.unwrap(), [address(1)]);
        assert_eq!(lookups.load(Ordering::Relaxed), 1);
        sleep(CACHE_TTL).await;
        assert_eq!(resolver.resolve(NAME).await.unwrap(), [address(2)]);
    }

    #[tokio::test(start_paused = true)]
    async fn failed_lookup_is_reported_and_retried() {
        let answers = Mutex::new(vec![Ok(vec![address(7)]), Err(io::Error::other("no such host"))]);
        let resolver = Resolver::new(move |_| {
            let answer = answers.lock().pop().unwrap();
            Box::pin(async { answer })
        });
        let unknown = resolver.resolve(NAME).await.unwrap_err().to_string();
        assert!(unknown.contains("no such host"), "{unknown}");
        assert_eq!(resolver.resolve(NAME).await.unwrap(), [address(7)]);
    }

    #[tokio::test]
    async fn plain_address_needs_no_name_server() {
        let resolver = Resolver::new(|_| unreachable!("an IP address needs no lookup"));
        assert_eq!(resolver.resolve("10.0.0.9:7410").await.unwrap(), [address(9)]);
    }

    #[tokio::test]
    async fn system_resolver_resolves_localhost() {
        let addresses = Resolver::system().resolve("localhost:7410").await.unwrap();
        assert!(addresses.iter().all(|address| address.ip().is_loopback()));
    }
}
