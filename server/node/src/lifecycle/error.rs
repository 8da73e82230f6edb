//! The errors that prevent a node from starting or that stop it.

use std::fmt;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;

use engine::OpenError;
use engine::bytes_reader::Malformed;
use engine::disk::open::OpenDiskError;
use replica::ReplicaError;
use replica::bootstrap::Refusal;
use replica::membership::ClusterId;
use thiserror::Error;
use tls::FileError;

use crate::encryption::DataKeyError;

/// Why a node failed to start, or stopped without a shutdown request.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum NodeError {
    /// A port is in use, or the address does not belong to this machine.
    #[error("cannot listen on {address} ({flag}): {source}")]
    Listen {
        /// The listen address.
        address: String,
        /// The flag that set the address.
        flag: &'static str,
        /// The error from the operating system.
        source: io::Error,
    },
    /// The host name of a listen address cannot be resolved.
    #[error("{flag} {address}: cannot resolve the host name: {source}")]
    Resolve {
        /// The listen address.
        address: String,
        /// The flag that set the address.
        flag: &'static str,
        /// The resolver's error.
        source: io::Error,
    },
    /// A listen address resolves to a loopback address, which the node's remote peers cannot reach.
    #[error(
        "{flag} {address} resolves to the loopback address {found}, which no other machine can \
         reach"
    )]
    Loopback {
        /// The listen address.
        address: String,
        /// The flag that set the address.
        flag: &'static str,
        /// The loopback address that the host name resolves to.
        found: IpAddr,
    },
    /// A certificate, key or CA file cannot be loaded.
    #[error(transparent)]
    Certificate(#[from] FileError),
    /// `--data-key-file` does not open the data directory.
    #[error(transparent)]
    DataKey(#[from] DataKeyError),
    /// The log cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The configured I/O backend cannot be started.
    #[error(transparent)]
    Disk(#[from] OpenDiskError),
    /// The membership record in the `META` file cannot be decoded.
    #[error("invalid META file in {path}: {source}")]
    Charter {
        /// The data directory.
        path: PathBuf,
        /// The decoding error.
        source: Malformed,
    },
    /// `--peers` differs from the initial membership, although the membership has never changed.
    #[error(
        "--peers lists nodes {configured}, but this node's cluster was bootstrapped with nodes \
         {founded}; list exactly the members of the cluster"
    )]
    OtherPeers {
        /// The node ids in `--peers`.
        configured: Ids,
        /// The node ids of the initial membership.
        founded: Ids,
    },
    /// The data directory belongs to another cluster than `--cluster-id`.
    #[error("{path} belongs to cluster {found}, but --cluster-id is {expected}")]
    OtherCluster {
        /// The data directory.
        path: PathBuf,
        /// The cluster of the data directory.
        found: ClusterId,
        /// The configured cluster.
        expected: ClusterId,
    },
    /// A node without data and without peers could only bootstrap, which `--cluster-id` forbids.
    #[error(
        "{path} has no data of cluster {expected} (--cluster-id), and --peers lists no other node \
         to get it from"
    )]
    ClusterLost {
        /// The data directory.
        path: PathBuf,
        /// The configured cluster.
        expected: ClusterId,
    },
    /// A member has no known peer address.
    #[error("the peer address of node {id} is unknown; add it to --peers")]
    NoAddress {
        /// The member's id.
        id: u64,
    },
    /// `member force-new-cluster` was interrupted. The operator must run it again.
    #[error("the conversion of {path} to a single-node cluster was interrupted")]
    CutOff {
        /// The data directory.
        path: PathBuf,
    },
    /// The node stopped while files of its data directory were missing.
    #[error("files of {path} were deleted, moved or replaced while the node was running")]
    MissingFiles {
        /// The data directory.
        path: PathBuf,
    },
    /// The cluster rejected this node.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The replica failed.
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    /// The log files are too small for `--value-bytes-max`. An entry with the largest value must
    /// fit in a quarter of a log file.
    #[error(
        "values of up to {value_bytes_max} bytes do not fit in log files of {slot_bytes} bytes: \
         set --slot-bytes to more than four times --value-bytes-max, leaving space for headers, or \
         lower --value-bytes-max"
    )]
    SlotTooSmall {
        /// The configured log file size.
        slot_bytes: u64,
        /// The configured maximum value size.
        value_bytes_max: usize,
    },
    /// The operating system failed to provide a thread, a runtime or random bytes.
    #[error("cannot start: {0}")]
    System(#[from] io::Error),
}

/// Node ids in ascending order, displayed as a comma-separated list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ids(pub Vec<u64>);

impl fmt::Display for Ids {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ids: Vec<String> = self.0.iter().map(ToString::to_string).collect();
        f.write_str(&ids.join(", "))
    }
}
