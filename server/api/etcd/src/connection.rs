//! The state that the calls of one client connection share.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;

use etcd_api::ResponseHeader;
use parking_lot::Mutex;
use protocol::Error;
use service::auth::Identity;
use service::listener::{InUse, SlotHandle};
use service::{Api, Handle, Op, Service, Source};
use tls::CertificateDer;

use crate::identity::{Identities, USERS_MAX};
use crate::memory::Memory;
use crate::multiplexer::{Lane, Multiplexer, Reply};
use crate::options::{MetricsPage, Options};

/// One client connection. It belongs to one run of the replica, and closes when that run ends.
pub(crate) struct Connection {
    pub(crate) service: Arc<Service>,
    pub(crate) options: Arc<Options>,
    pub(crate) metrics: Option<MetricsPage>,
    pub(crate) memory: Arc<Memory>,
    pub(crate) identities: Identities,
    /// The cluster ID in etcd's 64-bit form.
    cluster_id: u64,
    member_id: u64,
    /// For each identity and lane, the service handle that concurrent calls share; oldest first.
    multiplexers: Mutex<VecDeque<(Identity, Lane, Multiplexer)>>,
}

impl Connection {
    pub(crate) fn new(
        service: Arc<Service>,
        options: Arc<Options>,
        metrics: Option<MetricsPage>,
        client: Option<(SocketAddr, SlotHandle)>,
        certificate: Option<&CertificateDer<'_>>,
    ) -> Arc<Connection> {
        let (view, address) = (service.view(), client.as_ref().map(|(address, _)| *address));
        Arc::new(Connection {
            memory: Memory::new(service.holder(Source { api: Api::Etcd, address })),
            service,
            options,
            metrics,
            identities: Identities::new(client, certificate),
            cluster_id: short_cluster_id(view.cluster_id),
            member_id: view.node,
            multiplexers: Mutex::default(),
        })
    }

    /// Marks the connection as in use, so that it does not count as idle.
    pub(crate) fn begin_use(&self) -> Option<InUse> {
        self.identities.slot.as_ref().map(SlotHandle::begin_use)
    }

    /// Completes when the connection must close because its client has not logged in.
    pub(crate) async fn login_overdue(&self) {
        match &self.identities.slot {
            Some(slot) => slot.login_overdue(|| self.service.requires_login()).await,
            None => std::future::pending().await,
        }
    }

    /// The header of a response at `revision`.
    pub(crate) fn header(&self, revision: u64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.cluster_id,
            member_id: self.member_id,
            revision: revision.cast_signed(),
            raft_term: self.service.term(),
        }
    }

    /// Opens a service handle whose memory is charged to this connection.
    pub(crate) fn connect(&self, identity: &Identity) -> Handle {
        identity.connect_within(&self.service, self.memory.holder())
    }

    /// Executes an operation that has exactly one reply.
    pub(crate) async fn execute(&self, identity: Identity, op: Op) -> Result<Reply, Error> {
        self.multiplexer(&identity, Lane::of(&op)).execute(op).await
    }

    /// Returns the service handle that the concurrent calls of `identity` share for `lane`. Opens a
    /// new handle if there is none, or if the handle was closed.
    fn multiplexer(&self, identity: &Identity, lane: Lane) -> Multiplexer {
        let mut multiplexers = self.multiplexers.lock();
        let is_usable = |(other, other_lane, it): &&(Identity, Lane, Multiplexer)| {
            *other_lane == lane && other.is_same_caller(identity) && !it.is_closed()
        };
        if let Some((_, _, multiplexer)) = multiplexers.iter().find(is_usable) {
            return multiplexer.clone();
        }
        let handle = self.connect(identity);
        let multiplexer = Multiplexer::spawn(handle, lane, Arc::clone(&self.memory));
        multiplexers.retain(|(_, _, it)| !it.is_closed());
        if multiplexers.len() == USERS_MAX {
            multiplexers.pop_front();
        }
        multiplexers.push_back((identity.clone(), lane, multiplexer.clone()));
        multiplexer
    }
}

/// Shortens a cluster ID to its upper 64 bits. Never returns 0, which etcd clients treat as unset.
pub(crate) fn short_cluster_id(cluster_id: u128) -> u64 {
    u64::try_from(cluster_id >> 64).expect("64 bits remain").max(1)
}
