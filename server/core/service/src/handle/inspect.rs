//! Read-only views of this node's leases, quotas and ZooKeeper watches, for the web console. They
//! are local, so they also work without a quorum, and may be stale.

use bytes::Bytes;
use protocol::{ClientLoad, Error, QuotaStatus};
use state::Lease;

use super::Handle;

impl Handle {
    /// Lists up to `limit` live leases with their session numbers, starting after the session
    /// number `after`. Requires administrator permissions.
    pub fn leases(&mut self, after: u64, limit: usize) -> Result<Vec<(u64, Lease)>, Error> {
        self.dispatcher.check_admin()?;
        let state = self.dispatcher.service().replica.read_state();
        let leases = state.leases_from(after.saturating_add(1));
        Ok(leases.filter(|(_, lease)| lease.is_live()).take(limit).collect())
    }

    /// Returns the lease ID for the session number of a key that the client has read, or `None` if
    /// the session is not a lease.
    pub fn lease_id(&self, session: u64) -> Option<i64> {
        let state = self.dispatcher.service().replica.read_state();
        state.lease_of_session(session).map(|lease| lease.id)
    }

    /// Lists the first `limit` paths that ZooKeeper clients watch on this node, with the number of
    /// clients for each path. Requires administrator permissions.
    pub fn watched_paths(&mut self, limit: usize) -> Result<Vec<(Bytes, usize)>, Error> {
        self.dispatcher.check_admin()?;
        Ok(self.dispatcher.service().clients.watches.znodes.watched_paths(limit))
    }

    /// Lists this node's `limit` heaviest connections by each of recent requests, recent bytes and
    /// memory. Requires administrator permissions.
    pub fn heaviest_clients(&mut self, limit: usize) -> Result<Vec<ClientLoad>, Error> {
        self.dispatcher.client_loads(limit)
    }

    /// Lists the quotas with their usage. Requires administrator permissions.
    pub fn quotas(&mut self) -> Result<Vec<QuotaStatus>, Error> {
        self.dispatcher.check_admin()?;
        let state = self.dispatcher.service().replica.read_state();
        Ok(state.quotas().map(|quota| quota.to_status()).collect())
    }

    /// Whether the cluster requires its clients to authenticate.
    pub fn is_authentication_enabled(&self) -> bool {
        self.dispatcher.service().replica.read_state().enforces_access_control()
    }
}
