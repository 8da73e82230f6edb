//! `CreatePartitions`: adds partitions to a topic.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::{CreatePartitionsRequest, CreatePartitionsResponse};
use protocol::{LogAction, LogRetention};
use service::topics::Refusal;

use super::change::{Update, update};
use super::{begin, distinct, manual_assignment, outcome};
use crate::client::Client;
use crate::failure::Failure;
use crate::topic::{Topic, check_name};

pub(super) async fn create_partitions(
    client: &mut Client,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let (current, mut results) = (begin(&client.broker).await, Vec::new());
    for (wanted, unique) in distinct(request.topics, |it| it.name.clone()) {
        let plan = |topic: &Topic, retention| plan(&wanted, topic, retention);
        let (code, message) = outcome(match unique.and(current.clone()) {
            Ok(_) if check_name(&wanted.name).is_err() => Err(Refusal::NoLog.into()),
            Ok(_) => update(client, &wanted.name, request.validate_only, plan).await,
            Err(failure) => Err(failure),
        });
        let result = CreatePartitionsTopicResult::default().with_name(wanted.name);
        results.push(result.with_error_code(code).with_error_message(message));
    }
    CreatePartitionsResponse::default().with_results(results)
}

/// The new partitions get `retention`, which the first one has.
fn plan(
    wanted: &CreatePartitionsTopic,
    topic: &Topic,
    retention: LogRetention,
) -> Result<Update, Failure> {
    let (name, count) = (&topic.name, wanted.count);
    let refuse = |message| Err(Failure::new(ResponseError::InvalidPartitions, message));
    let Some(partitions) = u32::try_from(count).ok().filter(|it| *it > topic.partitions) else {
        let old = topic.partitions;
        return refuse(format!("topic `{name}` has {old} partitions, so {count} is no increase"));
    };
    if topic.is_native_log() {
        return refuse(format!("`{name}` is a native log, which always has one partition"));
    }
    // Some clients send an empty list in place of null.
    if wanted.assignments.as_ref().is_some_and(|it| !it.is_empty()) {
        return Err(manual_assignment());
    }
    let topic = Topic { partitions, ..topic.clone() };
    Ok(Update { topic, action: Some(LogAction::Retain(retention)) })
}
