//! Checks of the other nodes: name resolution, reachability and clock skew.
//!
//! Only the nodes named in the configuration or on the command line are contacted.

use std::io;
use std::net::{TcpStream, ToSocketAddrs};
use std::thread;
use std::time::Duration;

use ctl::connect::Cluster;
use ctl::timing::RESPONSE_TIMEOUT;
use node::config::NodeConfig;
use support::clock::Clock;

use super::finding::Finding;

/// The round-trip time from which a peer counts as being at another site.
const REMOTE_ROUND_TRIP: Duration = Duration::from_millis(50);

/// The largest clock skew that passes without a warning. Key TTLs and lock delays follow the
/// leader's clock, and need about one second of precision.
const CLOCK_SKEW_MS_MAX: u64 = 1_000;

/// Checks all other nodes of `--peers` concurrently.
pub(super) fn reachability(config: &NodeConfig) -> Vec<Finding> {
    let others: Vec<(&u64, &String)> =
        config.peers.iter().filter(|(id, _)| **id != config.id).collect();
    thread::scope(|scope| {
        let checks =
            others.into_iter().map(|(id, address)| scope.spawn(move || peer(*id, address)));
        let checks: Vec<_> = checks.collect();
        checks.into_iter().map(|it| it.join().expect("a peer check does not panic")).collect()
    })
}

fn peer(id: u64, address: &str) -> Finding {
    let found = match address.to_socket_addrs() {
        Ok(found) => found,
        Err(error) => {
            let text = format!("node {id} at {address}: cannot resolve the host name: {error}");
            return Finding::bad(
                "peer",
                text,
                "check /etc/hosts and DNS, or use an IP address in --peers",
            );
        }
    };
    let mut last = io::Error::other("the host name resolves to no address");
    for address in found {
        let began = Clock::start();
        match TcpStream::connect_timeout(&address, RESPONSE_TIMEOUT) {
            Ok(_) => {
                return reachable(
                    &format!("node {id} at {address}"),
                    Duration::from_micros(began.now().0),
                );
            }
            Err(error) => last = error,
        }
    }
    let text = format!("node {id} at {address} is unreachable: {last}");
    Finding::warning("peer", text, "start that node, or allow this machine in its firewall")
}

/// Reports a peer that accepted a connection after `round_trip`.
fn reachable(peer: &str, round_trip: Duration) -> Finding {
    let text = format!("{peer} is reachable; round trip {:.1} ms", round_trip.as_secs_f64() * 1e3);
    let finding = if round_trip >= REMOTE_ROUND_TRIP {
        let advice = "writes and reads that need this node incur this latency: keep the leader \
            and a majority of the voters close together";
        Finding::warning("peer", text, advice)
    } else {
        Finding::ok("peer", text)
    };
    finding.with_metric("round_trip_us", u64::try_from(round_trip.as_micros()).unwrap_or(u64::MAX))
}

/// Compares the clock of each configured endpoint with the local clock.
pub(super) async fn clocks(cluster: &Cluster) -> Vec<Finding> {
    let mut findings = Vec::new();
    for endpoint in &cluster.endpoints {
        let clock = Clock::start();
        let sent_ms = clock.wall_ms();
        let figures = cluster.client.figures(endpoint).await;
        let round_trip_ms = clock.now().0 / 1000;
        findings.push(match figures {
            Ok(figures) => {
                // A node of release 0.1.6 reports only the cluster time, which follows its clock.
                let clock_ms = figures.get("wall_clock_ms").or(figures.get("clock_ms"));
                difference(endpoint, clock_ms.copied().unwrap_or(0), sent_ms, round_trip_ms)
            }
            Err(error) => {
                let text = format!("{endpoint} does not respond: {error}");
                Finding::warning("node", text, "run `holdfast status` to check all nodes")
            }
        });
    }
    findings
}

/// Reports the clock skew between a node and this machine. The result is a lower bound, because the
/// node may have read its clock at any point during the request's round trip.
fn difference(endpoint: &str, clock_ms: u64, sent_ms: u64, round_trip_ms: u64) -> Finding {
    let ahead = clock_ms.saturating_sub(sent_ms + round_trip_ms);
    let behind = sent_ms.saturating_sub(clock_ms);
    let (difference, way) = if ahead > 0 { (ahead, "ahead of") } else { (behind, "behind") };
    let text = format!("{endpoint} responds; its clock is {difference} ms {way} the local clock");
    let finding = if difference > CLOCK_SKEW_MS_MAX {
        Finding::warning(
            "node",
            text,
            "synchronize both clocks: keys and messages expire according to the nodes' clocks",
        )
    } else if difference == 0 {
        Finding::ok("node", format!("{endpoint} responds; its clock and the local clock agree"))
    } else {
        Finding::ok("node", text)
    };
    finding.with_metric("clock_difference_ms", difference)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::super::finding::Grade;
    use super::*;

    #[test]
    fn clock_skew_excludes_the_round_trip_time() {
        let grade = |clock_ms| difference("a:1", clock_ms, 10_000, 50).grade;
        let text = |clock_ms| difference("a:1", clock_ms, 10_000, 50).text;
        assert!(text(10_020).ends_with("agree") && text(10_060).contains("10 ms ahead"));
        assert!(text(9_900).contains("100 ms behind"));
        assert_eq!(
            [8_999, 9_001, 11_050, 11_051].map(grade),
            [Grade::Warning, Grade::Ok, Grade::Ok, Grade::Warning]
        );
    }

    #[test]
    fn distant_peer_is_a_warning() {
        let found = [49, 50].map(|ms| reachable("node 2", Duration::from_millis(ms)));
        assert_eq!([found[0].grade, found[1].grade], [Grade::Ok, Grade::Warning]);
        assert_eq!(found[1].text, "node 2 is reachable; round trip 50.0 ms");
    }

    #[test]
    fn unreachable_peer_is_a_warning() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        assert!(peer(2, &address).text.contains("is reachable"));
        drop(listener);
        let found = peer(2, &address);
        assert_eq!(found.grade, Grade::Warning);
        assert!(found.text.starts_with("node 2 at 127.0.0.1:"), "{found:?}");
    }
}
