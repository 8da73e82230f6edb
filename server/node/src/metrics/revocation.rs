//! The metrics on certificate revocation.

use super::list::{one, samples};
use super::metric::{Kind, Metric, Sample};

pub(super) const REVOCATION_METRICS: &[Metric] = &[
    Metric {
        name: "holdfast_certificate_revoked",
        kind: Kind::Gauge,
        labels: &[],
        help: "1 if a revocation list revokes one of this node's own certificates; only with such a list",
        read: |snapshot| {
            let ports = &snapshot.node.ports;
            let is_revoked = ports.all_credentials().any(|it| it.revocation().is_some());
            samples(ports.revocations.as_ref(), |_| Sample::from(u64::from(is_revoked)))
        },
    },
    Metric {
        name: "holdfast_crl_next_update_time_seconds",
        kind: Kind::Gauge,
        labels: &[],
        help: "When the first revocation list in use becomes outdated, as Unix time",
        read: |snapshot| {
            let due = snapshot.revocation().and_then(|status| status.next_update);
            samples(due, |due| Sample::from(u64::try_from(due).unwrap_or(0)))
        },
    },
    Metric {
        name: "holdfast_crl_reload_failed",
        kind: Kind::Gauge,
        labels: &[],
        help: "1 while a previous revocation list stays in use because its file is faulty",
        read: |snapshot| {
            samples(snapshot.revocation(), |it| Sample::from(u64::from(it.has_failed_reload)))
        },
    },
    Metric {
        name: "holdfast_revoked_connections_total",
        kind: Kind::Counter,
        labels: &["action"],
        help: "Connections with a revoked certificate: rejected in the handshake, or closed later",
        read: |snapshot| {
            let counts =
                snapshot.revocation().map(|it| [("rejected", it.rejected), ("closed", it.closed)]);
            samples(counts.into_iter().flatten(), |(action, count)| {
                Sample::labelled([&action], count)
            })
        },
    },
    Metric {
        name: "holdfast_crl_save_failed",
        kind: Kind::Gauge,
        labels: &[],
        help: "1 while the node cannot save its revocations in the data directory",
        read: |snapshot| {
            samples(snapshot.revocation(), |it| Sample::from(u64::from(it.has_failed_save)))
        },
    },
    // A node without revocation lists exports the next two metrics as 0, so that a comparison with
    // the other nodes reveals the missing lists.
    Metric {
        name: "holdfast_crl_revoked_certificates",
        kind: Kind::Gauge,
        labels: &[],
        help: "Certificates that the node's current and earlier revocation lists have revoked",
        read: |snapshot| one(snapshot.revocation().map_or(0, |it| it.revoked)),
    },
    Metric {
        name: "holdfast_crl_revoked_checksum",
        kind: Kind::Gauge,
        labels: &[],
        help: "Checksum of the revoked certificates, equal on nodes that have the same ones; 0 without any",
        read: |snapshot| one(snapshot.revocation().map_or(0, |it| u64::from(it.checksum))),
    },
];
