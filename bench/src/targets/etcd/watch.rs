//! Many watches of one prefix over etcd's API.

use std::io;

use bytes::Bytes;
use etcd_api::client::{Error, method};
use etcd_api::{WatchCreateRequest, WatchRequest};

use super::grpc::{Connection, Event};
use super::messages::Changes;
use super::storage::all_of;
use crate::targets::malformed;

/// Equal watches that share one connection and one gRPC stream, as in etcd's Go client.
pub(crate) struct Watches {
    connection: Connection<()>,
    /// The revisions of the events that each watch has received.
    pub(crate) received: Vec<Vec<u64>>,
}

impl Watches {
    /// Starts `count` watches of `prefix`, and returns once the server has created them. Requires:
    /// `count` is at least 1.
    pub(crate) async fn start(addr: &str, prefix: &str, count: usize) -> io::Result<Watches> {
        let mut connection = Connection::open(addr).await?;
        let range = all_of(prefix);
        let request = WatchRequest::from(WatchCreateRequest::new(range.key, range.range_end));
        let call = connection.stream(method::WATCH, &request, ());
        (1..count).for_each(|_| connection.send(call, &request));
        for _ in 0..count {
            if !Changes::decode(&message(connection.event().await?)?)?.created {
                return Err(malformed("watch: an event precedes its creation"));
            }
        }
        Ok(Watches { connection, received: vec![Vec::new(); count] })
    }

    /// Waits for events, and records all that have arrived.
    pub(crate) async fn receive(&mut self) -> io::Result<()> {
        let mut next = Some(self.connection.event().await?);
        while let Some(event) = next {
            let message = message(event)?;
            let changes = Changes::decode(&message)?;
            let index = usize::try_from(changes.watch_id).ok();
            let revisions = index.and_then(|index| self.received.get_mut(index));
            let revisions = revisions.ok_or_else(|| malformed("watch ID"))?;
            changes.for_each(|change| revisions.push(change.kv.mod_revision.cast_unsigned()))?;
            next = self.connection.next_event();
        }
        Ok(())
    }
}

fn message(event: Event<()>) -> Result<Bytes, Error> {
    match event {
        Event::Message(message) => Ok(message),
        Event::Ended((), result) => result.and(Err(Error::Truncated)),
    }
}
