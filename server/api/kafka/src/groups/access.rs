//! The names of groups, and a client's permissions on them.

use bytes::Bytes;
use kafka_protocol::ResponseError;
use service::topics::{DESCRIBE_GROUP, GROUP_LOGS, Permission, Verb};

use crate::client::Client;
use crate::failure::Failure;

/// What a client does with a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Access {
    /// Finds or describes the group, or fetches its offsets.
    Describe,
    /// Joins the group, commits or deletes.
    Change,
}

impl Access {
    /// Returns the log of the group `id`, if the client has this access to it.
    pub(super) async fn check(self, client: &mut Client, id: &str) -> Result<Bytes, ResponseError> {
        let log = [GROUP_LOGS, id].concat();
        if !protocol::is_log_name(log.as_bytes()) || log.contains("*/consumers/") {
            return Err(ResponseError::InvalidGroupId);
        }
        match client.authorize(&self.permissions(log.as_bytes())).await {
            Ok(()) => Ok(log.into()),
            Err(Failure { error: ResponseError::TopicAuthorizationFailed, .. }) => {
                Err(ResponseError::GroupAuthorizationFailed)
            }
            Err(_) => Err(ResponseError::CoordinatorNotAvailable),
        }
    }

    /// Like [`Access::check`], for the requests in which Kafka refuses the empty ID.
    pub(super) async fn check_named(
        self,
        client: &mut Client,
        id: &str,
    ) -> Result<Bytes, ResponseError> {
        let log = self.check(client, id).await?;
        if id.is_empty() { Err(ResponseError::InvalidGroupId) } else { Ok(log) }
    }

    /// Returns whether the client has this access to the group with this log. Writes no audit line.
    pub(super) fn is_granted(self, client: &mut Client, log: &[u8]) -> bool {
        client.permits(&self.permissions(log)).unwrap_or(false)
    }

    fn permissions(self, log: &[u8]) -> Vec<Permission<'_>> {
        let verbs: &[Verb] = match self {
            Access::Describe => &DESCRIBE_GROUP,
            Access::Change => &[Verb::Write],
        };
        verbs.iter().map(|verb| Permission::key(*verb, log)).collect()
    }
}
