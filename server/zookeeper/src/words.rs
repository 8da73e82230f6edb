//! Answers the four-letter words that probes and exporters send in place of a handshake.
//!
//! The texts have ZooKeeper's layout, because monitoring tools parse them. They need no
//! authentication, so they never contain paths, and list clients only if the operator allows it.

use std::net::SocketAddr;

use service::{Availability, Service};

use crate::counters::{Client, Counters};
use crate::options::{API_VERSION, Options};

/// The words that ZooKeeper knows, but that this port does not serve.
const DISABLED: [&str; 9] =
    ["cons", "crst", "dirs", "dump", "gtmk", "hash", "srst", "wchc", "wchp"];
const NOT_SERVING: &str = "This ZooKeeper instance is not currently serving requests\n";

/// The node that a word asks about.
pub(crate) struct Subject<'a> {
    /// `None` while the node is starting.
    pub(crate) service: Option<&'a Service>,
    pub(crate) options: &'a Options,
    pub(crate) counters: &'a Counters,
    /// The address at which the client reached the port.
    pub(crate) address: SocketAddr,
    pub(crate) uptime_ms: u64,
}

impl Subject<'_> {
    /// Returns the answer, or `None` if `word` is not a four-letter word.
    pub(crate) async fn answer(&self, word: &[u8]) -> Option<String> {
        let word = std::str::from_utf8(word).ok()?;
        let is_serving = |it: &&Service| it.availability() == Availability::Serving;
        let serving = self.service.filter(|it| is_serving(it) || self.is_read_only(it));
        Some(match (word, serving) {
            ("ruok", _) => "imok".to_owned(),
            ("envi", _) => environment(),
            ("isro", None) => "null".to_owned(),
            ("isro", Some(service)) => {
                if self.is_read_only(service) { "ro" } else { "rw" }.to_owned()
            }
            ("srvr" | "stat" | "mntr" | "conf" | "wchs", None) => NOT_SERVING.to_owned(),
            ("srvr", Some(service)) => self.summary(service, ""),
            ("stat", Some(service)) => {
                self.summary(service, &format!("Clients:\n{}\n", self.clients(false)))
            }
            ("cons", None) if self.options.lists_clients => NOT_SERVING.to_owned(),
            ("cons", Some(_)) if self.options.lists_clients => self.clients(true) + "\n",
            ("mntr", Some(service)) => self.monitor(service).await,
            ("conf", Some(service)) => self.configuration(service),
            ("wchs", Some(service)) => watches(service),
            _ if DISABLED.contains(&word) => {
                format!("{word} is not executed because it is not in the whitelist.\n")
            }
            _ => return None,
        })
    }

    fn is_read_only(&self, service: &Service) -> bool {
        self.options.serves_read_only && service.may_serve_read_only()
    }

    fn mode(&self, service: &Service) -> &'static str {
        let view = service.view();
        match view.leader {
            _ if self.is_read_only(service) => "read-only",
            _ if service.is_sole_voter() => "standalone",
            Some(leader) if leader.node == view.node => "leader",
            _ => "follower",
        }
    }

    /// Lists the connections, if the operator allows it.
    fn clients(&self, shows_sessions: bool) -> String {
        let line = |Client { address, session, outstanding, received, sent }| {
            let session = session
                .filter(|_| shows_sessions)
                .map(|(id, timeout_ms)| format!(",sid={id:#x},to={timeout_ms}"));
            let session = session.unwrap_or_default();
            format!(" /{address}[1](queued={outstanding},recved={received},sent={sent}{session})")
        };
        if self.options.lists_clients {
            lines(self.counters.clients().into_iter().map(line))
        } else {
            String::new()
        }
    }

    /// Returns the mean and the maximum latency, in milliseconds.
    fn latency(&self) -> (String, u64) {
        let (mean_us, max_ms) = self.counters.latency();
        (format!("{}.{:03}", mean_us / 1_000, mean_us % 1_000), max_ms)
    }

    fn summary(&self, service: &Service, clients: &str) -> String {
        let (counters, (mean, max)) = (self.counters, self.latency());
        format!(
            "Zookeeper version: {}\n{clients}Latency min/avg/max: 0/{mean}/{max}\nReceived: {}\n\
             Sent: {}\nConnections: {}\nOutstanding: {}\nZxid: {:#x}\nMode: {}\nNode count: {}\n",
            version(),
            counters.received(),
            counters.sent(),
            counters.connections(),
            counters.outstanding(),
            service.view().revision,
            self.mode(service),
            znodes(service),
        )
    }

    async fn monitor(&self, service: &Service) -> String {
        let (counters, (mean, max), mode) = (self.counters, self.latency(), self.mode(service));
        let (sessions, ephemerals) = service.count_tree_sessions();
        let mut rows = vec![
            ("version", version()),
            ("server_state", mode.to_owned()),
            ("avg_latency", mean),
            ("max_latency", max.to_string()),
            ("min_latency", "0".to_owned()),
            ("packets_received", counters.received().to_string()),
            ("packets_sent", counters.sent().to_string()),
            ("num_alive_connections", counters.connections().to_string()),
            ("outstanding_requests", counters.outstanding().to_string()),
            ("znode_count", znodes(service).to_string()),
            ("watch_count", service.tree_stats().watches.to_string()),
            ("ephemerals_count", ephemerals.to_string()),
            ("global_sessions", sessions.to_string()),
            ("approximate_data_size", service.data_bytes().to_string()),
            ("uptime", self.uptime_ms.to_string()),
        ];
        if mode == "leader"
            && let Some(members) = service.members().await
        {
            let followers = members.members.iter().filter(|it| it.peer.node != service.view().node);
            let synced = followers.clone().filter(|it| it.peer.connected).count();
            rows.push(("followers", followers.count().to_string()));
            rows.push(("synced_followers", synced.to_string()));
        }
        lines(rows.into_iter().map(|(name, value)| format!("zk_{name}\t{value}")))
    }

    fn configuration(&self, service: &Service) -> String {
        let Options { session_timeout_ms_min: min, session_timeout_ms_max: max, .. } = self.options;
        lines([
            format!("clientPort={}", self.address.port()),
            format!("tickTime={}", min / 2),
            "maxClientCnxns=0".to_owned(),
            format!("minSessionTimeout={min}"),
            format!("maxSessionTimeout={max}"),
            format!("serverId={}", service.view().node),
        ])
    }
}

/// Returns the version in ZooKeeper's form. Builds are reproducible, so they have no date.
fn version() -> String {
    format!("{API_VERSION}-holdfast-{}, built on 1970-01-01 00:00 UTC", env!("CARGO_PKG_VERSION"))
}

/// Counts the znodes as ZooKeeper does, which counts its root twice.
fn znodes(service: &Service) -> u64 {
    service.tree_stats().znodes.max(znode::BUILT_IN_PATHS.len() as u64) + 1
}

fn environment() -> String {
    use std::env::consts::{ARCH, OS};
    format!("Environment:\nzookeeper.version={}\nos.name={OS}\nos.arch={ARCH}\n", version())
}

fn watches(service: &Service) -> String {
    let stats = service.tree_stats();
    let (clients, paths, watches) = (stats.watchers, stats.watched_paths, stats.watches);
    format!("{clients} connections watching {paths} paths\nTotal watches:{watches}\n")
}

fn lines(lines: impl IntoIterator<Item = String>) -> String {
    lines.into_iter().map(|line| line + "\n").collect()
}
