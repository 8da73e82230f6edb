//! An admitted client: its operations, and its permissions on topics.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use protocol::Error;
use service::topics::{Permission, Refusal, Verb};
use service::{Handle, Op, OpResult};

use crate::broker::Broker;
use crate::failure::Failure;
use crate::own_logs;
use crate::topic::Topic;

pub(crate) struct Client {
    pub(crate) broker: Arc<Broker>,
    pub(crate) handle: Handle,
    pub(crate) address: SocketAddr,
    last_id: u64,
}

impl Client {
    pub(crate) fn new(broker: Arc<Broker>, handle: Handle, address: SocketAddr) -> Client {
        Client { broker, handle, address, last_id: 0 }
    }

    /// Returns an ID that no other operation of this client has.
    pub(crate) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Executes an operation with the client's permissions.
    ///
    /// Requires: no produce request is in flight.
    pub(crate) async fn execute(&mut self, op: Op) -> Result<OpResult, Error> {
        let id = self.next_id();
        own_logs::execute(&mut self.handle, id, op).await
    }

    /// Fails with `TOPIC_AUTHORIZATION_FAILED` unless the client has one of the permissions. Clients
    /// give up after that error, so a node first catches up with the latest grants.
    ///
    /// Requires: there is a permission.
    pub(crate) async fn authorize(&mut self, any_of: &[Permission<'_>]) -> Result<(), Failure> {
        if self.permits(any_of)? {
            return Ok(());
        }
        self.broker.catch_up().await?;
        if self.permits(any_of)? { Ok(()) } else { Ok(self.handle.check(&any_of[0])?) }
    }

    /// Returns whether the client has one of the permissions. Writes no audit line.
    pub(crate) fn permits(&mut self, any_of: &[Permission<'_>]) -> Result<bool, Error> {
        any_of.iter().try_fold(false, |found, it| Ok(found || self.handle.permits(it)?))
    }

    /// Returns a topic that the client may see: it has a permission on the first partition, or would
    /// have one if the topic existed. A topic is missing only if a current node lacks it.
    pub(crate) async fn find_topic(&mut self, name: &str) -> Result<Option<Arc<Topic>>, Failure> {
        let mut topic = self.broker.catalog.find(name).await?;
        if topic.is_none() {
            self.broker.catch_up().await?;
            topic = self.broker.catalog.find(name).await?;
        }
        let logs = match &topic {
            Some(topic) => vec![topic.log(0)?],
            None => vec![format!("{name}/0").into(), Bytes::copy_from_slice(name.as_bytes())],
        };
        self.authorize(&logs.iter().flat_map(|log| to_describe(log)).collect::<Vec<_>>()).await?;
        Ok(topic)
    }

    /// Like [`Client::find_topic`], but a missing topic is an error.
    pub(crate) async fn topic(&mut self, name: &str) -> Result<Arc<Topic>, Failure> {
        Ok(self.find_topic(name).await?.ok_or(Refusal::NoLog)?)
    }

    /// Returns the log of a partition, on which the client must have one of `verbs`.
    pub(crate) async fn partition<const N: usize>(
        &mut self,
        topic: &Result<Arc<Topic>, Failure>,
        partition: i32,
        verbs: [Verb; N],
    ) -> Result<Bytes, Failure> {
        let log = topic.as_ref().map_err(Failure::clone)?.log(partition)?;
        self.authorize(&verbs.map(|verb| Permission::key(verb, &log))).await?;
        Ok(log)
    }

    /// Fails unless the client has one of `verbs` on all partitions that the topic `name` can have.
    pub(crate) async fn authorize_partitions<const N: usize>(
        &mut self,
        name: &str,
        verbs: [Verb; N],
    ) -> Result<(), Failure> {
        let [start, end] = partition_range(name);
        self.authorize(&verbs.map(|verb| Permission::keys(verb, &start, Some(&end)))).await
    }
}

/// Returns the permissions of which each lets a client see that a log exists.
pub(crate) fn to_describe(log: &[u8]) -> [Permission<'_>; 3] {
    [Verb::Read, Verb::Write, Verb::Manage].map(|verb| Permission::key(verb, log))
}

/// Returns the bounds of the names of all partitions that the topic `name` can have.
pub(crate) fn partition_range(name: &str) -> [Vec<u8>; 2] {
    ["/0", "/:"].map(|suffix| [name, suffix].concat().into_bytes())
}
