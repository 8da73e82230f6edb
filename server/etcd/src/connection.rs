//! The state that the calls of one client connection share.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use service::auth::Identity;
use service::{Order, Service};
use tls::CertificateDer;

use crate::identity::Identities;
use crate::memory::Memory;
use crate::multiplexer::Multiplexer;
use crate::options::{MetricsPage, Options};

/// The most identities for which a connection keeps a service handle, which the concurrent calls of
/// one identity share. A proxy may send the calls of many users over one connection.
const IDENTITIES_MAX: usize = 16;

/// One client connection. It belongs to one run of the replica, and closes when that run ends.
pub(crate) struct Connection {
    pub(crate) service: Arc<Service>,
    pub(crate) options: Arc<Options>,
    pub(crate) metrics: Option<MetricsPage>,
    pub(crate) memory: Arc<Memory>,
    pub(crate) identities: Identities,
    /// The cluster ID in etcd's 64-bit form.
    pub(crate) cluster_id: u64,
    pub(crate) member_id: u64,
    /// For each identity, the service handle that its concurrent calls share; oldest first.
    multiplexers: Mutex<VecDeque<(Identity, Multiplexer)>>,
}

impl Connection {
    pub(crate) fn new(
        service: Arc<Service>,
        options: Arc<Options>,
        metrics: Option<MetricsPage>,
        certificate: Option<&CertificateDer<'_>>,
    ) -> Arc<Connection> {
        let view = service.view();
        Arc::new(Connection {
            memory: Memory::new(service.reservation()),
            service,
            options,
            metrics,
            identities: Identities::new(certificate),
            cluster_id: short_cluster_id(view.cluster_id),
            member_id: view.node,
            multiplexers: Mutex::default(),
        })
    }

    /// Returns the service handle that the concurrent calls of `identity` share. Opens a new handle
    /// if the identity has none, or if its handle was closed.
    pub(crate) fn multiplexer(&self, identity: &Identity) -> Multiplexer {
        let mut multiplexers = self.multiplexers.lock();
        let is_usable = |(other, it): &&(Identity, Multiplexer)| {
            other.is_same_caller(identity) && !it.is_closed()
        };
        if let Some((_, multiplexer)) = multiplexers.iter().find(is_usable) {
            return multiplexer.clone();
        }
        let handle = identity.connect(&self.service, Order::Any);
        let multiplexer = Multiplexer::spawn(handle, Arc::clone(&self.memory));
        multiplexers.retain(|(_, it)| !it.is_closed());
        if multiplexers.len() == IDENTITIES_MAX {
            multiplexers.pop_front();
        }
        multiplexers.push_back((identity.clone(), multiplexer.clone()));
        multiplexer
    }
}

/// Shortens a cluster ID to its upper 64 bits. Never returns 0, which etcd clients treat as unset.
pub(crate) fn short_cluster_id(cluster_id: u128) -> u64 {
    u64::try_from(cluster_id >> 64).expect("64 bits remain").max(1)
}
