//! Validation rules that involve several settings.

use std::collections::BTreeMap;

use support::address::is_wildcard;

use super::listen::PortKind;
use super::settings::join;
use super::{FRAME_SLACK_BYTES, MIB, NODES_MAX, NodeConfig};

/// One message per violated rule. Messages refer to settings by flag.
#[derive(Default)]
struct Violations(Vec<String>);

impl Violations {
    fn require(&mut self, holds: bool, message: impl FnOnce() -> String) {
        if !holds {
            self.0.push(message());
        }
    }
}

impl NodeConfig {
    /// Describes every conflict between settings, and how to resolve it.
    pub fn conflicts(&self) -> Vec<String> {
        let mut violations = Violations::default();
        self.check_peers(&mut violations);
        self.check_auto_add(&mut violations);
        self.check_addresses(&mut violations);
        self.check_schemes(&mut violations);
        self.check_sizes(&mut violations);
        self.check_times(&mut violations);
        violations.0.extend(self.jwt.conflict());
        violations.require(self.initial_admin.is_none() || self.tls.is_some(), || {
            "--initial-admin admits only certificates, so it requires --tls-cert".to_owned()
        });
        violations.0
    }

    fn check_peers(&self, violations: &mut Violations) {
        violations.require(self.id != 0, || "--id: 0 is not a valid ID; IDs start at 1".to_owned());
        violations.require(self.peers.len() <= NODES_MAX, || {
            format!(
                "--peers: a cluster has at most {NODES_MAX} nodes, but {} are listed",
                self.peers.len()
            )
        });
        violations.require(!self.join || !self.peers.is_empty(), || {
            "--join requires --peers, listing the cluster's nodes and this node".to_owned()
        });
        violations.require(self.peers.is_empty() || self.peers.contains_key(&self.id), || {
            let ids = join(self.peers.keys());
            format!(
                "--id {} is not in --peers, which lists {ids}; list every node, including this one",
                self.id
            )
        });
        let mut seen = BTreeMap::new();
        for (id, addr) in &self.peers {
            let other = seen.insert(addr, id);
            violations.require(other.is_none(), || {
                let other = other.expect("the address is a duplicate");
                format!("--peers: nodes {other} and {id} have the same address {addr}")
            });
            violations.require(!is_wildcard(addr), || {
                format!(
                    "--peers: {addr} is a wildcard address; give node {id} an address that its \
                     peers can connect to"
                )
            });
        }
    }

    fn check_auto_add(&self, violations: &mut Violations) {
        let Some(pattern) = &self.auto_add_address else { return };
        violations.require(self.replace_wiped_after.is_some(), || {
            "--auto-add-address requires --replace-wiped-after".to_owned()
        });
        violations.require(!self.peers.is_empty(), || {
            format!("--auto-add-address {pattern} requires --peers, listing at least this node")
        });
    }

    fn check_addresses(&self, violations: &mut Violations) {
        let listeners = self.listeners();
        for (at, (flag, address)) in listeners.iter().enumerate() {
            let taken = listeners[..at].iter().find(|(_, other)| other == address);
            violations.require(taken.is_none(), || {
                let other = taken.map_or("", |(other, _)| other);
                if other == *flag {
                    return format!("{flag} lists {address} twice");
                }
                format!("{other} and {flag} are both {address}; use different ports")
            });
        }
        violations.require(self.peers.len() <= 1 || !is_wildcard(&self.advertise), || {
            format!(
                "clients cannot connect to the wildcard address {}; set --advertise to an address \
                 that they can reach",
                self.advertise
            )
        });
        if let Some(address) = self.kafka.advertised() {
            violations.require(!is_wildcard(address), || {
                format!(
                    "Kafka clients cannot connect to the wildcard address {address}; set \
                     --kafka-advertise to an address that they can reach"
                )
            });
        }
    }

    /// Checks that each port can serve what the schemes of its URLs state. Only the etcd and
    /// ZooKeeper ports can mix addresses with and without TLS. The Kafka port cannot, because it
    /// directs all clients to one address.
    fn check_schemes(&self, violations: &mut Violations) {
        for kind in PortKind::ALL {
            let native = (self.tls.is_some(), "set --tls-cert, --tls-key and --tls-ca");
            let (is_configured, remedy) = match kind {
                PortKind::Client | PortKind::Peer | PortKind::Admin => native,
                PortKind::Metrics => (false, "it never has TLS; --admin-listen does"),
                PortKind::Etcd => (self.etcd.tls.is_some(), "set --etcd-tls-cert and its key"),
                PortKind::ZooKeeper => {
                    (self.zookeeper.tls.is_some(), "set --zookeeper-tls-cert and its key")
                }
                PortKind::Kafka => (
                    self.kafka.tls.is_some(),
                    "set --kafka-tls-cert and its key, without --kafka-plaintext",
                ),
            };
            let (flag, may_mix) =
                (kind.flag(), matches!(kind, PortKind::Etcd | PortKind::ZooKeeper));
            for listed in self.addresses(kind) {
                let address = listed.address;
                violations.require(!listed.has_tls || is_configured, || {
                    format!("{flag}: the URL of {address} asks for TLS, but the port has no certificate: {remedy}")
                });
                violations.require(listed.has_tls || !is_configured || may_mix, || {
                    format!(
                        "{flag}: the URL of {address} asks for plaintext, but a certificate enables TLS \
                         on all addresses of the port; remove the scheme"
                    )
                });
            }
        }
    }

    fn check_sizes(&self, violations: &mut Violations) {
        violations.require(self.slot_bytes.is_multiple_of(MIB) && self.slot_bytes > 0, || {
            format!("--slot-bytes {} is not a multiple of 1MiB ({MIB} bytes)", self.slot_bytes)
        });
        let value_bytes = u64::try_from(self.value_bytes_max).unwrap_or(u64::MAX);
        let frame_bytes = value_bytes.saturating_add(FRAME_SLACK_BYTES);
        violations.require(frame_bytes <= self.slot_bytes / 4, || {
            let needed = frame_bytes.saturating_mul(4).div_ceil(MIB);
            format!(
                "--value-bytes-max {value_bytes} is too large for --slot-bytes {}: a value and its \
                 headers must fit in a quarter of a log file; set --slot-bytes and \
                 --checkpoint-interval-bytes to at least {needed}MiB",
                self.slot_bytes
            )
        });
        let engine = engine::Options { slot_bytes: self.slot_bytes, ..engine::Options::default() };
        let space_bytes_min = engine.space_bytes_min();
        violations.require(
            self.space_bytes_max == 0 || self.space_bytes_max >= space_bytes_min,
            || {
                format!(
                    "--space-max {} is too small for --slot-bytes {}: the log needs at least \
                 {space_bytes_min} bytes, plus space for the data",
                    self.space_bytes_max, self.slot_bytes
                )
            },
        );
        violations.require(self.checkpoint_interval_bytes >= self.slot_bytes, || {
            format!(
                "--checkpoint-interval-bytes {} is less than --slot-bytes {}; the interval must \
                 cover at least one log file, because space is freed one file at a time",
                self.checkpoint_interval_bytes, self.slot_bytes
            )
        });
    }

    fn check_times(&self, violations: &mut Violations) {
        violations.require(self.heartbeat_ms >= self.tick_ms, || {
            format!("--heartbeat-ms {} is less than --tick-ms {}", self.heartbeat_ms, self.tick_ms)
        });
        violations.require(self.election_timeout_ms / 3 >= self.heartbeat_ms, || {
            format!(
                "--election-timeout-ms {} is less than 3 times --heartbeat-ms {}: one lost \
                 heartbeat would trigger an election",
                self.election_timeout_ms, self.heartbeat_ms
            )
        });
    }
}
