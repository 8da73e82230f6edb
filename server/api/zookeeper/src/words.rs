//! Answers the four-letter words that probes and exporters send in place of a handshake.
//!
//! The texts have ZooKeeper's layout, because monitoring tools parse them. They need no
//! authentication, so they never contain paths, and list clients only if the operator allows it.

use std::net::SocketAddr;

use protocol::{MemberRole, MemberStatus, Members, PeerState};
use service::Znodes;
use service::cluster::MEMBER_LIST_TIMEOUT;
use service::counters::Process;
use service::{Availability, Service};

use crate::counters::{Client, Counters};
use crate::options::{API_VERSION, Options};

/// The words that ZooKeeper knows, but that this port does not serve.
const DISABLED: [&str; 9] =
    ["cons", "crst", "dirs", "dump", "gtmk", "hash", "srst", "wchc", "wchp"];
const NOT_SERVING: &str = "This ZooKeeper instance is not currently serving requests\n";
const VOTING_ROLES: [MemberRole; 2] = [MemberRole::Voter, MemberRole::Leaving];

/// A node's role, in ZooKeeper's terms. A learner is an observer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mode {
    ReadOnly,
    Standalone,
    Leader,
    Follower,
    Observer,
}

/// A line of `mntr`, without the prefix of its name.
type Row = (&'static str, String);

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
            ("srvr", Some(service)) => self.summary(service, "").await,
            ("stat", Some(service)) => {
                self.summary(service, &format!("Clients:\n{}\n", self.clients(false))).await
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
        self.options.serves_read_only && Znodes::of(service).may_serve_read_only()
    }

    /// Returns the node's role, and the leader's member list if it is available.
    async fn role(&self, service: &Service) -> (Mode, Option<Box<Members>>) {
        if self.is_read_only(service) {
            return (Mode::ReadOnly, None);
        }
        let members = service.timeout(MEMBER_LIST_TIMEOUT, service.members()).await.flatten();
        let (view, listed) = (service.view(), members.as_ref().map_or(&[][..], |it| &it.members));
        let is_observer =
            |it: &MemberStatus| it.peer.node == view.node && it.role == MemberRole::Learner;
        let mode = match view.leader {
            _ if service.is_sole_voter() && listed.len() <= 1 => Mode::Standalone,
            Some(leader) if leader.node == view.node => Mode::Leader,
            _ if listed.iter().any(is_observer) => Mode::Observer,
            _ => Mode::Follower,
        };
        (mode, members)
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

    async fn summary(&self, service: &Service, clients: &str) -> String {
        let (mode, _) = self.role(service).await;
        let (counters, (mean, max)) = (self.counters, self.latency());
        format!(
            "Zookeeper version: {}\n{clients}Latency min/avg/max: 0/{mean}/{max}\nReceived: {}\n\
             Sent: {}\nConnections: {}\nOutstanding: {}\nZxid: {:#x}\nMode: {}\nNode count: {}\n",
            version(),
            counters.received(),
            counters.sent(),
            counters.connections(),
            counters.outstanding(),
            service.revision(),
            mode.name(),
            znodes(service),
        )
    }

    async fn monitor(&self, service: &Service) -> String {
        let (mode, members) = self.role(service).await;
        let (counters, (mean, max), process) = (self.counters, self.latency(), Process::sample());
        let (sessions, ephemerals) = Znodes::of(service).count_sessions();
        let mut rows = vec![
            ("version", version()),
            ("server_state", mode.name().to_owned()),
            ("avg_latency", mean),
            ("max_latency", max.to_string()),
            ("min_latency", "0".to_owned()),
            ("packets_received", counters.received().to_string()),
            ("packets_sent", counters.sent().to_string()),
            ("num_alive_connections", counters.connections().to_string()),
            ("outstanding_requests", counters.outstanding().to_string()),
            ("znode_count", znodes(service).to_string()),
            ("watch_count", Znodes::of(service).stats().watches.to_string()),
            ("ephemerals_count", ephemerals.to_string()),
            ("global_sessions", sessions.to_string()),
            ("approximate_data_size", service.data_bytes().to_string()),
            ("uptime", self.uptime_ms.to_string()),
            ("local_sessions", "0".to_owned()),
            ("open_file_descriptor_count", process.open_files.to_string()),
            ("max_file_descriptor_count", process.open_files_max.to_string()),
        ];
        if let Some(state) = mode.peer_state(service.has_leader()) {
            rows.push(("peer_state", state.to_owned()));
        }
        if let Some(members) = members.filter(|_| mode != Mode::Standalone) {
            let voters = members.members.iter().filter(|it| VOTING_ROLES.contains(&it.role));
            rows.push(("quorum_size", voters.count().to_string()));
            if mode == Mode::Leader {
                rows.extend(leader_rows(&members));
            }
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

impl Mode {
    fn name(self) -> &'static str {
        match self {
            Mode::ReadOnly => "read-only",
            Mode::Standalone => "standalone",
            Mode::Leader => "leader",
            Mode::Follower => "follower",
            Mode::Observer => "observer",
        }
    }

    /// The value of `zk_peer_state`, which only a member of an ensemble reports.
    fn peer_state(self, has_leader: bool) -> Option<&'static str> {
        match self {
            Mode::ReadOnly | Mode::Standalone => None,
            Mode::Leader => Some("leading - broadcast"),
            Mode::Follower | Mode::Observer if !has_leader => Some("looking - election"),
            Mode::Follower => Some("following - broadcast"),
            Mode::Observer => Some("observing - broadcast"),
        }
    }
}

/// Returns the counts that only a leader reports. As in ZooKeeper, they include only the members
/// that are connected: monitors compare them with the number of nodes that respond.
fn leader_rows(members: &Members) -> [Row; 6] {
    let is_connected = |it: &&MemberStatus| it.peer.node != members.leader && it.peer.connected;
    let connected = members.members.iter().filter(is_connected);
    let synced = |roles: &[MemberRole]| {
        let synced = connected.clone().filter(|it| it.peer.state != PeerState::Snapshot);
        synced.filter(|it| roles.contains(&it.role)).count()
    };
    [
        // ZooKeeper 3.6 renamed `followers` to `learners`. Both include the observers.
        ("followers", connected.clone().count()),
        ("learners", connected.clone().count()),
        ("synced_followers", synced(&VOTING_ROLES)),
        ("synced_non_voting_followers", synced(&[MemberRole::Joining])),
        ("synced_observers", synced(&[MemberRole::Learner])),
        // A `sync` waits on the client's own node, never on the leader.
        ("pending_syncs", 0),
    ]
    .map(|(name, count)| (name, count.to_string()))
}

/// Returns the version in ZooKeeper's form. Builds are reproducible, so they have no date.
fn version() -> String {
    format!("{API_VERSION}-holdfast-{}, built on 1970-01-01 00:00 UTC", env!("CARGO_PKG_VERSION"))
}

/// Counts the znodes as ZooKeeper does, which counts its root twice.
fn znodes(service: &Service) -> u64 {
    Znodes::of(service).stats().znodes.max(znode::BUILT_IN_PATHS.len() as u64) + 1
}

fn environment() -> String {
    use std::env::consts::{ARCH, OS};
    format!("Environment:\nzookeeper.version={}\nos.name={OS}\nos.arch={ARCH}\n", version())
}

fn watches(service: &Service) -> String {
    let stats = Znodes::of(service).stats();
    let (clients, paths, watches) = (stats.watchers, stats.watched_paths, stats.watches);
    format!("{clients} connections watching {paths} paths\nTotal watches:{watches}\n")
}

fn lines(lines: impl IntoIterator<Item = String>) -> String {
    lines.into_iter().map(|line| line + "\n").collect()
}

#[cfg(test)]
mod tests {
    use protocol::PeerStatus;

    use super::*;

    #[test]
    fn leader_counts_connected_members_by_role() {
        let members = [
            (MemberRole::Voter, PeerState::Unknown, true),
            (MemberRole::Voter, PeerState::Replicate, true),
            (MemberRole::Voter, PeerState::Snapshot, true),
            (MemberRole::Voter, PeerState::Probe, false),
            (MemberRole::Learner, PeerState::Replicate, true),
        ];
        let member = |((role, state, connected), node)| {
            let addr = String::new();
            let peer = PeerStatus { node, addr, match_index: 0, lag_entries: 0, state, connected };
            MemberStatus { peer, peer_addr: String::new(), role, in_doubt: false }
        };
        let members = members.into_iter().zip(1..).map(member).collect();
        let members = Members {
            leader: 1,
            changing: false,
            election_quorum: 3,
            commit_quorum: 3,
            members,
            waiting: Vec::new(),
        };
        let rows = leader_rows(&members).map(|(name, count)| format!("{name}={count}")).join(" ");
        let expected = "followers=3 learners=3 synced_followers=1 synced_non_voting_followers=0 \
            synced_observers=1 pending_syncs=0";
        assert_eq!(rows, expected);
    }
}
