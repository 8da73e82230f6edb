//! Creates, describes, changes and deletes topics.
//!
//! Any node executes these requests, and its writes are forwarded. A handler checks the client's
//! permissions before it says anything that depends on whether a topic exists. The
//! [catalog](crate::catalog) then reads and writes with all permissions.

mod alter_configs;
mod change;
mod create_partitions;
mod create_topics;
mod delete_records;
mod delete_topics;
mod describe_configs;

use std::collections::BTreeMap;
use std::io;

use bytes::BytesMut;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::ApiKey;
use kafka_protocol::protocol::StrBytes;
use protocol::LogRetention;
use records::CheckedBatch;

use self::alter_configs::{alter_configs, incremental_alter_configs};
use self::create_partitions::create_partitions;
use self::create_topics::create_topics;
use self::delete_records::delete_records;
use self::delete_topics::delete_topics;
use self::describe_configs::describe_configs;
use crate::broker::Broker;
use crate::client::Client;
use crate::failure::Failure;
use crate::settings::Environment;
use crate::topic::Topic;
use crate::wire::{Call, Limited};

/// The types of the resources that have settings.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;

/// Executes a request that administers topics, and appends its response to `out`.
pub(crate) async fn answer(
    client: &mut Client,
    call: &Call,
    body: Limited,
    out: &mut BytesMut,
) -> io::Result<()> {
    #[expect(clippy::wildcard_enum_match_arm, reason = "the caller passes no other API")]
    match call.api {
        ApiKey::CreateTopics => call.respond(&create_topics(client, call.decode(body)?).await, out),
        ApiKey::DeleteTopics => call.respond(&delete_topics(client, call.decode(body)?).await, out),
        ApiKey::CreatePartitions => {
            call.respond(&create_partitions(client, call.decode(body)?).await, out)
        }
        ApiKey::DeleteRecords => {
            call.respond(&delete_records(client, call.decode(body)?).await, out)
        }
        ApiKey::DescribeConfigs => {
            call.respond(&describe_configs(client, call.decode(body)?).await, out)
        }
        ApiKey::AlterConfigs => call.respond(&alter_configs(client, call.decode(body)?).await, out),
        ApiKey::IncrementalAlterConfigs => {
            call.respond(&incremental_alter_configs(client, call.decode(body)?).await, out)
        }
        other => unreachable!("{other:?} does not administer topics"),
    }
}

/// Catches up with the cluster, and returns what the settings depend on. A request does this once,
/// so that a node without a quorum fails all of its topics at once.
async fn begin(broker: &Broker) -> Result<Environment, Failure> {
    broker.catch_up().await?;
    Ok(Environment {
        retention: broker.options.retention,
        batch_bytes_max: CheckedBatch::bytes_max(broker.service.limits().value_bytes_max as usize),
        voters: broker.layout().await?.replicas.len(),
    })
}

/// Returns the environment of one topic. The port's default retention does not apply to a native
/// log.
fn environment_of(topic: &Topic, port: &Environment) -> Environment {
    let retention = if topic.is_native_log() { LogRetention::default() } else { port.retention };
    Environment { retention, ..*port }
}

/// Returns the first item with each key, in order. It comes with an error if the key is repeated.
fn distinct<T, K: Ord>(items: Vec<T>, key: impl Fn(&T) -> K) -> Vec<(T, Result<(), Failure>)> {
    let (mut places, mut result) = (BTreeMap::new(), Vec::new());
    for item in items {
        let place = *places.entry(key(&item)).or_insert(result.len());
        match result.get_mut(place) {
            None => result.push((item, Ok(()))),
            Some((_, unique)) => *unique = Err(invalid_request("the request repeats this name")),
        }
    }
    result
}

/// Returns the error code and the message of a response. After a transient failure, an admin client
/// retries only if the code is `NOT_CONTROLLER` or `REQUEST_TIMED_OUT`.
fn outcome(result: Result<(), Failure>) -> (i16, Option<StrBytes>) {
    let Err(failure) = result else { return (0, None) };
    let is_transient = failure.error == ResponseError::NotLeaderOrFollower;
    let error = if is_transient { ResponseError::NotController } else { failure.error };
    (error.code(), Some(failure.text()))
}

fn invalid_request(message: impl Into<String>) -> Failure {
    Failure::new(ResponseError::InvalidRequest, message)
}

fn unsupported_resource(resource_type: i8) -> Failure {
    invalid_request(format!("settings of the resource type {resource_type} are not supported"))
}

fn manual_assignment() -> Failure {
    let message = "replicas cannot be assigned, because every node stores every partition";
    Failure::new(ResponseError::InvalidReplicaAssignment, message)
}
