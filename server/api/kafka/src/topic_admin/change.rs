//! Changes or deletes a topic for a client that may manage it, and starts again after a conflict.

use std::sync::Arc;

use kafka_protocol::ResponseError;
use protocol::{LogAction, LogRetention};
use service::topics::{Permission, Verb};

use crate::catalog::{Written, malformed};
use crate::client::Client;
use crate::failure::Failure;
use crate::topic::Topic;

/// Each conflict means that another change has succeeded.
const ATTEMPTS_MAX: usize = 8;

/// The new state of a topic.
pub(super) struct Update {
    pub(super) topic: Topic,
    /// Applies to the added partitions if there are any, and otherwise to all.
    pub(super) action: Option<LogAction>,
}

/// Applies the update that `plan` derives from the topic and the retention of its first partition.
///
/// Requires: this node has caught up since the request arrived.
pub(super) async fn update(
    client: &mut Client,
    name: &str,
    validate_only: bool,
    plan: impl Fn(&Topic, LogRetention) -> Result<Update, Failure>,
) -> Result<(), Failure> {
    let broker = Arc::clone(&client.broker);
    let catalog = &broker.catalog;
    for _ in 0..ATTEMPTS_MAX {
        let position = catalog.position(name);
        let old = client.topic(name).await?;
        authorize(client, &old).await?;
        let Update { topic, action } = plan(&old, catalog.retention(&old).await?)?;
        catalog.check_size(&topic)?;
        let first = if topic.partitions > old.partitions { old.partitions } else { 0 };
        let unused = if first > 0 { catalog.check_unused(&topic, first) } else { Ok(()) };
        // The logs in the way may be the partitions that a concurrent change has added.
        if catalog.position(name) == position {
            unused?;
            if validate_only
                || catalog.update(&topic, position, first, action).await? == Written::Done
            {
                return Ok(());
            }
        }
        broker.catch_up().await?;
    }
    Err(contended(name))
}

/// Deletes a topic, even if its record is malformed.
///
/// Requires: this node has caught up since the request arrived.
pub(super) async fn delete(client: &mut Client, name: &str) -> Result<(), Failure> {
    let broker = Arc::clone(&client.broker);
    let catalog = &broker.catalog;
    for _ in 0..ATTEMPTS_MAX {
        let position = catalog.position(name);
        let topic = match client.topic(name).await {
            Err(failure) if failure == malformed(name) => Arc::new(catalog.salvage(name)),
            result => result?,
        };
        authorize(client, &topic).await?;
        if catalog.delete(&topic, position).await? == Written::Done {
            return Ok(());
        }
        broker.catch_up().await?;
    }
    Err(contended(name))
}

async fn authorize(client: &mut Client, topic: &Topic) -> Result<(), Failure> {
    if topic.is_native_log() {
        return client.authorize(&[Permission::key(Verb::Manage, topic.name.as_bytes())]).await;
    }
    client.authorize_partitions(&topic.name, [Verb::Manage]).await
}

fn contended(name: &str) -> Failure {
    let message = format!("other clients keep changing topic `{name}`; try again");
    Failure::new(ResponseError::NotController, message)
}
