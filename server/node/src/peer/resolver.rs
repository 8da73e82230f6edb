//! From the names of peers to their addresses.
//!
//! A look-up has a time of its own: with a silent name server it may take longer than any attempt
//! to connect. So it runs beside the attempts, to its end, one at a time for each name, and its
//! answer is kept. While there is no newer answer, the last one serves.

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

/// A younger answer is not asked for again.
const FRESH: Duration = Duration::from_secs(1);
/// How long a newer answer is waited for where an older one is known.
const NEWER_WITHIN: Duration = Duration::from_millis(200);
/// How long the first answer is waited for at a time.
const FIRST_WITHIN: Duration = Duration::from_secs(5);

type Answer = io::Result<Vec<SocketAddr>>;
type Asked = Pin<Box<dyn Future<Output = Answer> + Send>>;
type Lookup = dyn Fn(String) -> Asked + Send + Sync;

/// Why there is no address.
#[derive(Debug, Error)]
pub(super) enum ResolveError {
    #[error("cannot resolve the host name: {0}")]
    Failed(String),
    #[error("no DNS response for {} s", .0.as_secs())]
    Pending(Duration),
}

/// See the module.
pub(super) struct Resolver {
    lookup: Arc<Lookup>,
    names: Mutex<BTreeMap<String, watch::Sender<Name>>>,
}

/// What is known of one name.
#[derive(Debug, Default)]
struct Name {
    addresses: Vec<SocketAddr>,
    /// When they were told.
    told: Option<Instant>,
    /// What the last look-up failed with.
    error: Option<String>,
    /// When the look-up under way began.
    asked: Option<Instant>,
}

impl Name {
    /// Whether a look-up must begin now.
    fn begins(&mut self, now: Instant) -> bool {
        let is_fresh = self.told.is_some_and(|told| now - told < FRESH);
        let begins = self.asked.is_none() && !is_fresh;
        if begins {
            self.asked = Some(now);
        }
        begins
    }

    fn answered(&mut self, answer: Answer, now: Instant) {
        self.asked = None;
        match answer {
            Ok(addresses) if addresses.is_empty() => {
                self.error = Some("no address found".to_owned());
            }
            Ok(addresses) => {
                *self = Name { addresses, told: Some(now), ..Name::default() };
            }
            Err(error) => self.error = Some(error.to_string()),
        }
    }
}

impl Resolver {
    /// Asks the system.
    pub(super) fn of_system() -> Resolver {
        Resolver::new(|name| Box::pin(ask_system(name)))
    }

    fn new(lookup: impl Fn(String) -> Asked + Send + Sync + 'static) -> Resolver {
        Resolver { lookup: Arc::new(lookup), names: Mutex::default() }
    }

    /// The addresses behind `host:port`, at least one.
    pub(super) async fn resolve(&self, name: &str) -> Result<Vec<SocketAddr>, ResolveError> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }
        let mut known = self.look_up(name);
        let has_older = !known.borrow().addresses.is_empty();
        let patience = if has_older { NEWER_WITHIN } else { FIRST_WITHIN };
        let ended = known.wait_for(|name| name.asked.is_none());
        // Whether it has ended is seen below.
        drop(timeout(patience, ended).await);
        let name = known.borrow();
        if !name.addresses.is_empty() {
            return Ok(name.addresses.clone());
        }
        let waited = name.asked.map_or(Duration::ZERO, |asked| asked.elapsed());
        Err(name.error.clone().map_or(ResolveError::Pending(waited), ResolveError::Failed))
    }

    /// Begins a look-up if there is need for one, and none under way.
    fn look_up(&self, name: &str) -> watch::Receiver<Name> {
        let mut names = self.names.lock();
        let known = names.entry(name.to_owned()).or_default();
        if known.send_if_modified(|name| name.begins(Instant::now())) {
            let (known, lookup) = (known.clone(), (self.lookup)(name.to_owned()));
            tokio::spawn(async move {
                let answer = lookup.await;
                known.send_modify(|name| name.answered(answer, Instant::now()));
            });
        }
        known.subscribe()
    }
}

/// Asks on a thread of its own: a node that stops does not wait for a name server.
async fn ask_system(name: String) -> Answer {
    let (answer, answered) = oneshot::channel();
    let ask = move || {
        // Nobody waits for it if the node has stopped meanwhile.
        answer.send(name.to_socket_addrs().map(Vec::from_iter)).ok();
    };
    std::thread::Builder::new().name("holdfast-names".to_owned()).spawn(ask)?;
    answered.await.map_err(|_| io::Error::other("the DNS lookup ended without a result"))?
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

    /// The first look-up takes `first`, all later ones `later`; each gives another address.
    fn resolver(first: Duration, later: Duration) -> (Arc<Resolver>, Arc<AtomicU64>) {
        let asked = Arc::new(AtomicU64::new(0));
        let count = Arc::clone(&asked);
        let lookup = move |name: String| -> Asked {
            assert_eq!(name, NAME);
            let nth = count.fetch_add(1, Ordering::Relaxed) + 1;
            Box::pin(async move {
                sleep(if nth == 1 { first } else { later }).await;
                Ok(vec![address(u8::try_from(nth).unwrap())])
            })
        };
        (Arc::new(Resolver::new(lookup)), asked)
    }

    /// The first of two name servers was dead, so that each name took a little longer than an
    /// attempt to connect, and each attempt asked anew: the nodes of a cluster never found each
    /// other again.
    #[tokio::test(start_paused = true)]
    async fn slow_answer_is_there_for_the_next_attempt() {
        let (resolver, asked) = resolver(FIRST_WITHIN + Duration::from_secs(1), Duration::ZERO);
        let first = resolver.resolve(NAME).await;
        assert!(matches!(first, Err(ResolveError::Pending(FIRST_WITHIN))), "{first:?}");
        assert_eq!(resolver.resolve(NAME).await.unwrap(), [address(1)]);
        assert_eq!(asked.load(Ordering::Relaxed), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn last_address_serves_while_no_name_server_answers() {
        let (resolver, _) = resolver(Duration::ZERO, Duration::from_hours(1));
        assert_eq!(resolver.resolve(NAME).await.unwrap(), [address(1)]);
        sleep(FRESH).await;
        let began = Instant::now();
        assert_eq!(resolver.resolve(NAME).await.unwrap(), [address(1)]);
        assert!(began.elapsed() <= NEWER_WITHIN + Duration::from_millis(1));
    }

    #[tokio::test(start_paused = true)]
    async fn newer_address_is_found_as_soon_as_the_last_one_is_not_fresh() {
        let (resolver, asked) = resolver(Duration::ZERO, Duration::from_millis(20));
        assert_eq!(resolver.resolve(NAME).await.unwrap(), [address(1)]);
        assert_eq!(resolver.resolve(NAME).await.unwrap(), [address(1)]);
        assert_eq!(asked.load(Ordering::Relaxed), 1);
        sleep(FRESH).await;
        assert_eq!(resolver.resolve(NAME).await.unwrap(), [address(2)]);
    }

    #[tokio::test(start_paused = true)]
    async fn name_that_is_unknown_is_an_error_with_the_reason_and_asked_for_again() {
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
        let resolver = Resolver::new(|_| unreachable!("it is no name"));
        assert_eq!(resolver.resolve("10.0.0.9:7410").await.unwrap(), [address(9)]);
    }

    #[tokio::test]
    async fn system_knows_the_machine_itself() {
        let addresses = Resolver::of_system().resolve("localhost:7410").await.unwrap();
        assert!(addresses.iter().all(|address| address.ip().is_loopback()));
    }
}
