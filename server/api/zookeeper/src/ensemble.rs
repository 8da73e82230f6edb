//! The server list that clients read from `/zookeeper/config`.
//!
//! The list is a setting of the node, and is not stored: the znode is empty in the tree, and the
//! list is inserted into the results of reads.

use std::collections::BTreeMap;

use bytes::Bytes;
use znode::{Found, Read};

const CONFIG_PATH: &[u8] = b"/zookeeper/config";
/// ZooKeeper's default quorum and election ports. Clients cannot parse an entry without them.
const PEER_PORTS: &str = "2888:3888";

/// A server list in the syntax of ZooKeeper's dynamic configuration. The default list is empty.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Ensemble(Bytes);

impl Ensemble {
    /// Creates the list from each node's ID and the `host:port` of its ZooKeeper port.
    pub fn new(servers: &BTreeMap<u64, String>) -> Ensemble {
        let entries = servers.iter().map(|(id, address)| {
            let host = address.rsplit_once(':').map_or(address.as_str(), |(host, _)| host);
            format!("server.{id}={host}:{PEER_PORTS}:participant;{address}\n")
        });
        Ensemble(entries.chain(["version=0".to_owned()]).collect::<String>().into())
    }

    /// Inserts the list into the result of `read`, if that reads the empty `/zookeeper/config`.
    pub(crate) fn insert_into(&self, read: &Read, found: &mut Found) {
        if self.0.is_empty() {
            return;
        }
        match (read, found) {
            (Read::Multi(reads), Found::Multi(results)) => {
                for (read, found) in reads.iter().zip(results) {
                    if let Ok(found) = found {
                        self.insert_into(read, found);
                    }
                }
            }
            (Read::Data { path, .. }, Found::Data(data, stat))
                if path == CONFIG_PATH && stat.data_length == 0 =>
            {
                (*data, stat.data_length) = (Some(self.0.clone()), self.length());
            }
            (Read::Exists { path, .. }, Found::Stat(stat))
            | (Read::Children { path, .. }, Found::Children(_, stat))
            | (Read::Acl { path }, Found::Acl(_, stat))
                if path == CONFIG_PATH && stat.data_length == 0 =>
            {
                stat.data_length = self.length();
            }
            _ => {}
        }
    }

    fn length(&self) -> u32 {
        self.0.len().try_into().expect("a cluster has few nodes")
    }
}
