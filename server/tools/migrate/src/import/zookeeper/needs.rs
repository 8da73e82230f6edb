//! Collects what the clients of a tree need from the cluster's settings, and warns where the
//! settings fall short.

use bytes::Bytes;
use ctl::connect::escaped;
use support::text::counted;
use znode::{Permissions, Scheme, decode_acl};

use crate::import::limits::{Footprint, Limits, ZOOKEEPER_REQUEST};

/// The size of a `setData` request without its path and data.
const SET_DATA_BYTES: u64 = 20;

/// The sizes in a tree, which a walk learns from the metadata alone.
#[derive(Default)]
pub(super) struct Sizes {
    footprint: Footprint,
    /// The size of the largest request that rewrites a znode, and that znode's path.
    largest: (u64, Bytes),
}

/// The numbers of znodes with certain ACLs.
#[derive(Default)]
pub(super) struct Acls {
    /// The znodes whose ACL denies something to an anonymous client.
    restricted: u64,
    /// The restricted znodes whose ACL names a SASL user.
    with_sasl: u64,
}

impl Sizes {
    pub(super) fn add(&mut self, path: &Bytes, data_bytes: u32) {
        // A znode has one key for its metadata, and one for any data.
        let (keys, path_bytes) = (1 + u64::from(data_bytes > 0), path.len() as u64);
        self.footprint.keys += keys;
        self.footprint.bytes += keys * path_bytes + znode::Record::BYTES as u64;
        self.footprint.bytes += u64::from(data_bytes);
        let request_bytes = SET_DATA_BYTES + path_bytes + u64::from(data_bytes);
        if request_bytes > self.largest.0 {
            self.largest = (request_bytes, path.clone());
        }
    }

    pub(super) fn warnings(&self, limits: &Limits) -> Vec<String> {
        let (bytes, path) = &self.largest;
        let subject = format!("the largest znode, `{}`,", escaped(path));
        let request = limits.request_warning(&ZOOKEEPER_REQUEST, &subject, *bytes);
        request.into_iter().chain(limits.capacity_warnings(self.footprint)).collect()
    }
}

impl Acls {
    /// Counts a znode with this [encoded](znode::encode_acl) ACL.
    pub(super) fn add(&mut self, acl: &[u8]) {
        let entries = decode_acl(acl);
        let world = entries.iter().filter(|entry| entry.scheme == Scheme::World);
        let open = world.fold(0, |all, entry| all | entry.permissions.0);
        if open & Permissions::ALL.0 != Permissions::ALL.0 {
            self.restricted += 1;
            self.with_sasl += u64::from(entries.iter().any(|entry| entry.scheme == Scheme::Sasl));
        }
    }

    /// `is_authenticated` tells whether the cluster requires authentication.
    pub(super) fn warnings(&self, limits: &Limits, is_authenticated: bool) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.restricted > 0 && !is_authenticated {
            let first = match limits.lowest("zookeeper_anonymous") {
                Some(1) => "",
                _ => "set --zookeeper-anonymous on every node, and ",
            };
            warnings.push(format!(
                "ACLs restrict access to {}, but the cluster has no authentication, so any client \
                 of its native port can back them up; {first}add an administrator after the import: \
                 `holdfast user add NAME --role admin`",
                counted(self.restricted, "znode")
            ));
        }
        if is_authenticated && limits.lowest("zookeeper_anonymous") == Some(0) {
            warnings.push(
                "the cluster has authentication, so it rejects ZooKeeper clients that are not its \
                 users; if the clients rely on ACLs or SASL, set --zookeeper-anonymous on every node"
                    .to_owned(),
            );
        }
        if self.with_sasl > 0 && limits.lowest("zookeeper_sasl") == Some(0) {
            warnings.push(format!(
                "the ACLs of {} name SASL users, but a node has none; list them in \
                 --zookeeper-sasl-users on every node (Kerberos is not supported)",
                counted(self.with_sasl, "znode")
            ));
        }
        warnings
    }
}
