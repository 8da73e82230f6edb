//! Compares imported data with the limits and settings that clients meet after the switch.
//!
//! The cluster can store such data, and an operator can change each setting later, so the results
//! are warnings. Data that cannot be stored fails the import instead.

use backup::{KEY_MEMORY_BYTES, NodeFigures};
use ctl::connect::ConnectArgs;
use ctl::outcome::Failure;

/// The disk space that a node needs for each byte of live data, before garbage collection.
const SPACE_FACTOR: u64 = 2;

/// The limit on the size of a request through one API.
pub(super) struct RequestLimit {
    /// The setting that opens the API's port.
    port: &'static str,
    setting: &'static str,
    /// The name of the figure in which a node reports the setting.
    figure: &'static str,
    default: u64,
}

pub(super) const ETCD_REQUEST: RequestLimit = RequestLimit {
    port: "--etcd-listen",
    setting: "--etcd-request-bytes-max",
    figure: "etcd_request_bytes_max",
    default: 1536 << 10,
};

pub(super) const ZOOKEEPER_REQUEST: RequestLimit = RequestLimit {
    port: "--zookeeper-listen",
    setting: "--zookeeper-packet-bytes-max",
    figure: "zookeeper_packet_bytes_max",
    default: (1 << 20) - 1,
};

/// The figures of the cluster's reachable nodes. A node omits those of a port that is closed.
#[derive(Clone, Default)]
pub(super) struct Limits(NodeFigures);

/// The size of the imported data.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) struct Footprint {
    pub(super) keys: u64,
    /// The size of the keys and their values.
    pub(super) bytes: u64,
}

impl Limits {
    /// Asks every node that responds, because a client may connect to any of them.
    pub(super) async fn read(connect: &ConnectArgs) -> Result<Limits, Failure> {
        Ok(Limits(NodeFigures::read(&connect.cluster()?.client).await?))
    }

    /// Returns the lowest value of a figure among the nodes that report it.
    pub(super) fn lowest(&self, figure: &str) -> Option<u64> {
        self.0.lowest(figure)
    }

    pub(super) fn request_bytes_max(&self, limit: &RequestLimit) -> u64 {
        self.lowest(limit.figure).unwrap_or(limit.default)
    }

    /// Warns if a client cannot write `subject` again, for which it needs a request of `bytes`.
    pub(super) fn request_warning(
        &self,
        limit: &RequestLimit,
        subject: &str,
        bytes: u64,
    ) -> Option<String> {
        let (RequestLimit { port, setting, .. }, max) = (limit, self.request_bytes_max(limit));
        let origin = match self.lowest(limit.figure) {
            Some(_) => String::new(),
            None => format!(" by default (no node reports {port})"),
        };
        (bytes > max).then(|| {
            format!(
                "clients cannot write {subject} again: the request has {bytes} bytes, and {setting} \
                 is {max}{origin}; raise it on every node before the switch"
            )
        })
    }

    /// Warns about each limit on memory or disk space that the data would reach.
    pub(super) fn capacity_warnings(&self, Footprint { keys, bytes }: Footprint) -> Vec<String> {
        let needs = [
            ("state_bytes_max", keys * KEY_MEMORY_BYTES, "memory", "its share of --memory-max"),
            ("space_bytes_max", bytes * SPACE_FACTOR, "disk space", "--space-max"),
        ];
        let warning = |(figure, needed, resource, setting): (&str, u64, &str, &str)| {
            let max = self.lowest(figure).filter(|max| needed > *max)?;
            Some(format!(
                "the data needs about {} MiB of {resource}, and {setting} is {} MiB; a node \
                 rejects writes at its limit",
                needed.div_ceil(1 << 20),
                max >> 20
            ))
        };
        needs.into_iter().filter_map(warning).collect()
    }

    /// Warns if the data exceeds the quota of the etcd API.
    pub(super) fn quota_warning(&self, Footprint { bytes, .. }: Footprint) -> Option<String> {
        let max = self.lowest("etcd_quota_bytes").filter(|max| bytes > *max)?;
        Some(format!(
            "the keys and values have {bytes} bytes, and --etcd-quota-bytes is {max}; the first \
             write would raise the NOSPACE alarm, so raise it on every node before the switch"
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn limits(figure: &str, values: &[u64]) -> Limits {
        let node = |value: &u64| BTreeMap::from([(figure.to_owned(), *value)]);
        Limits(NodeFigures(values.iter().map(node).chain([BTreeMap::new()]).collect()))
    }

    #[test]
    fn lowest_limit_of_the_nodes_with_the_port_applies() {
        let limits = limits(ETCD_REQUEST.figure, &[900, 700]);
        assert_eq!(limits.request_warning(&ETCD_REQUEST, "it", 700), None);
        assert!(limits.request_warning(&ETCD_REQUEST, "it", 701).unwrap().contains("is 700;"));
        let warning = limits.request_warning(&ZOOKEEPER_REQUEST, "it", 1 << 20).unwrap();
        assert!(warning.contains("is 1048575 by default"), "{warning}");
    }

    /// Regression: the keys were compared with the budget, which in a container is the whole limit.
    #[test]
    fn memory_and_disk_space_are_estimated() {
        let footprint = Footprint { keys: 3_000_000, bytes: 600 << 20 };
        for (figure, enough, setting) in
            [("state_bytes_max", 512, "--memory-max"), ("space_bytes_max", 2_048, "--space-max")]
        {
            assert!(limits(figure, &[enough << 20]).capacity_warnings(footprint).is_empty());
            assert!(
                limits(figure, &[enough << 19]).capacity_warnings(footprint)[0].contains(setting)
            );
        }
    }
}
