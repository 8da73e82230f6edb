//! Lists the heaviest clients of a node, for the operator.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::Budget;
use super::holder::Holder;
use crate::api::source::Source;

/// The load that one client connection puts on this node. It names a user and an address, so only
/// administrators may see it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClientUsage {
    /// Identifies the connection until the process ends.
    pub id: u64,
    /// The user that the client has logged in as.
    pub user: Option<String>,
    /// The client's API and address.
    pub source: Source,
    /// The requests since the client connected.
    pub requests: u64,
    /// The bytes from the client since it connected.
    pub received_bytes: u64,
    /// The bytes to the client since it connected.
    pub sent_bytes: u64,
    /// The memory that is charged to the connection, without its fixed cost.
    pub memory_bytes: u64,
    /// The number of open watches.
    pub watches: u64,
}

impl Budget {
    /// Returns the connections that are among the top `limit` by memory, or by requests or bytes in
    /// the last 5 to 10 s. The one with the most memory is first.
    pub fn heaviest_clients(&self, limit: usize) -> Vec<ClientUsage> {
        let weigh = |holder: Arc<Holder>| {
            let record = holder.record.lock();
            let (now, before, memory) = (holder.traffic(), record.marks[0], record.held.total());
            drop(record);
            (holder, [now.requests - before.requests, now.bytes() - before.bytes(), memory], false)
        };
        let mut clients: Vec<_> = self.all_holders().into_iter().map(weigh).collect();
        for measure in 0..3 {
            clients.sort_by_key(|(_, weights, _)| Reverse(weights[measure]));
            clients.iter_mut().take(limit).for_each(|(_, _, is_listed)| *is_listed = true);
        }
        let listed = clients.into_iter().filter(|(_, _, is_listed)| *is_listed);
        listed.map(|(holder, ..)| holder.usage()).collect()
    }

    /// Makes the list forget the traffic from before the previous call.
    pub(super) fn begin_list_interval(&self) {
        for holder in self.all_holders() {
            let mut record = holder.record.lock();
            record.marks = [record.marks[1], holder.traffic()];
        }
    }
}

impl Holder {
    pub(super) fn usage(&self) -> ClientUsage {
        let (traffic, record) = (self.traffic(), self.record.lock());
        ClientUsage {
            id: self.id,
            user: record.user().map(str::to_owned),
            source: record.source,
            requests: traffic.requests,
            received_bytes: traffic.received_bytes,
            sent_bytes: traffic.sent_bytes,
            memory_bytes: record.held.total(),
            watches: self.watches.load(Relaxed),
        }
    }
}
