//! Finds the etcd leases of changed keys, which the native protocol shows as ephemeral keys.

use std::collections::{BTreeMap, BTreeSet};

use client::{BulkClient, Event, Expiry};
use protocol::{BulkRequest, BulkResponse, LeaseStatus};
use serde_json::{Map, Value};

use crate::outcome::{Exit, Failure};

/// The cache is emptied when it holds this many sessions.
const SESSIONS_MAX: usize = 100_000;
/// The number of sessions that are looked up concurrently.
const LOOKUPS_PER_CALL: usize = 256;

/// Remembers which sessions are leases. A session ID is never reused, so entries stay valid.
pub(crate) struct LeaseCache {
    client: BulkClient,
    /// The lease of each known session, or `None` for a native session.
    sessions: BTreeMap<u64, Option<LeaseStatus>>,
}

impl LeaseCache {
    /// Creates an empty cache. It connects only after a watch has delivered events.
    pub(crate) fn new(client: BulkClient) -> LeaseCache {
        LeaseCache { client: client.after_login(), sessions: BTreeMap::new() }
    }

    /// Looks up the unknown sessions of `events`. Waits while the cluster is unavailable.
    pub(crate) async fn load(&mut self, events: &[Vec<Event>]) -> Result<(), Failure> {
        if self.sessions.len() >= SESSIONS_MAX {
            self.sessions.clear();
        }
        let sessions: BTreeSet<u64> = events.iter().flatten().filter_map(session_of).collect();
        let unknown: Vec<u64> =
            sessions.into_iter().filter(|session| !self.sessions.contains_key(session)).collect();
        for sessions in unknown.chunks(LOOKUPS_PER_CALL) {
            let leases = self.look_up(sessions).await?;
            self.sessions.extend(sessions.iter().map(|session| (*session, None)));
            self.sessions.extend(leases.into_iter().map(|lease| (lease.session, Some(lease))));
        }
        Ok(())
    }

    /// Adds the fields `lease` and `lease_ttl_s` to the JSON form of an event whose key has a lease.
    /// The ID is hexadecimal as in `etcdctl`, because JSON readers round numbers above 2^53.
    pub(crate) fn annotate(&self, event: &Event, change: &mut Map<String, Value>) {
        if let Some(lease) = session_of(event).and_then(|session| *self.sessions.get(&session)?) {
            change.insert("lease".to_owned(), format!("{:016x}", lease.id).into());
            change.insert("lease_ttl_s".to_owned(), lease.ttl_s.into());
        }
    }

    /// Returns, for each session ID in `sessions`, the first lease whose session ID is equal or
    /// higher.
    async fn look_up(&mut self, sessions: &[u64]) -> Result<Vec<LeaseStatus>, Failure> {
        let request = |session: &u64| BulkRequest::Leases { first_session: *session, limit: 1 };
        let requests: Vec<_> = sessions.iter().map(request).collect();
        let leases_of = |response| {
            if let BulkResponse::Leases { leases, .. } = response { leases } else { Vec::new() }
        };
        loop {
            match self.client.call_all(&requests).await {
                Ok(responses) => return Ok(responses.into_iter().flat_map(leases_of).collect()),
                Err(error) => {
                    let failure = Failure::from(error);
                    if failure.exit != Exit::Unavailable {
                        return Err(failure);
                    }
                }
            }
        }
    }
}

fn session_of(event: &Event) -> Option<u64> {
    if let Expiry::Session(session) = event.item.as_ref()?.end() { Some(session) } else { None }
}
