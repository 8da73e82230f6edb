//! The requests for committed offsets: `OffsetCommit`, `OffsetFetch` and `OffsetDelete`.

use std::collections::BTreeSet;
use std::sync::Arc;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponsePartition, OffsetFetchResponseTopic,
};
use kafka_protocol::messages::{
    OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse,
    OffsetFetchRequest, OffsetFetchResponse, TopicName,
};
use service::topics::Verb;

use super::access::Access;
use super::code;
use super::coordinator::Coordinator;
use super::group::{ByTopic, Group};
use super::member_api::{identity, identity_bytes};
use super::record::{Offset, copy};
use crate::client::{Client, to_describe};
use crate::failure::Failure;
use crate::topic::Topic;

/// Kafka's default limit of an offset's metadata, which it counts in UTF-16 code units.
const METADATA_LENGTH_MAX: usize = 4_096;

/// The result for each partition of each topic of a request.
type Results = Vec<Vec<Result<(), ResponseError>>>;

pub(super) async fn commit(
    coordinator: &Arc<Coordinator>,
    client: &mut Client,
    request: OffsetCommitRequest,
) -> OffsetCommitResponse {
    let results = try_commit(coordinator, client, &request).await.unwrap_or_else(|error| {
        request.topics.iter().map(|topic| vec![Err(error); topic.partitions.len()]).collect()
    });
    let topics = request.topics.into_iter().zip(results).map(|(topic, results)| {
        let partitions = topic.partitions.iter().zip(results).map(|(partition, result)| {
            OffsetCommitResponsePartition::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(code(&result))
        });
        let partitions = partitions.collect();
        OffsetCommitResponseTopic::default().with_name(topic.name).with_partitions(partitions)
    });
    OffsetCommitResponse::default().with_topics(topics.collect())
}

async fn try_commit(
    coordinator: &Arc<Coordinator>,
    client: &mut Client,
    request: &OffsetCommitRequest,
) -> Result<Results, ResponseError> {
    let log = Access::Change.check(client, &request.group_id).await?;
    let sender = identity(&request.member_id, request.group_instance_id.as_ref());
    let (mut results, mut topics, mut bytes) =
        (Results::new(), ByTopic::new(), identity_bytes(&sender));
    for wanted in &request.topics {
        let (topic, mut checked, mut offsets) =
            (client.topic(&wanted.name).await, Vec::new(), Vec::new());
        for partition in &wanted.partitions {
            let metadata = partition.committed_metadata.as_deref().unwrap_or("");
            let result = match readable(client, &topic, partition.partition_index).await? {
                Err(error) => Err(error),
                Ok(_) if metadata.encode_utf16().nth(METADATA_LENGTH_MAX).is_some() => {
                    Err(ResponseError::OffsetMetadataTooLarge)
                }
                Ok(topic_id) => {
                    let offset = Offset {
                        topic_id,
                        value: partition.committed_offset,
                        leader_epoch: partition.committed_leader_epoch,
                        metadata: copy(metadata),
                    };
                    bytes += offset.bytes(&wanted.name);
                    offsets.push((partition.partition_index, offset));
                    Ok(())
                }
            };
            checked.push(result);
        }
        results.push(checked);
        topics.extend((!offsets.is_empty()).then(|| (copy(&wanted.name), offsets)));
    }
    // As in Kafka, an error of the group hides oversized metadata, but no error of a partition.
    let mut for_group = (results.iter_mut().flatten())
        .filter(|result| matches!(result, Ok(()) | Err(ResponseError::OffsetMetadataTooLarge)))
        .collect::<Vec<_>>();
    let generation = request.generation_id_or_member_epoch;
    let commit = move |group: &mut Group| group.commit((&sender, generation), topics);
    if !for_group.is_empty()
        && let Err(error) = coordinator.ask(&log, bytes, commit).await
    {
        for result in &mut for_group {
            **result = Err(error);
        }
    }
    Ok(results)
}

pub(super) async fn fetch(
    coordinator: &Arc<Coordinator>,
    client: &mut Client,
    request: OffsetFetchRequest,
    version: i16,
) -> OffsetFetchResponse {
    let fetched = async {
        let log = Access::Describe.check(client, &request.group_id).await?;
        coordinator.catch_up().await?;
        let Some(wanted) = &request.topics else {
            let all = coordinator.ask(&log, 0, |group| Ok(group.stored().offsets().collect()));
            return visible(client, all.await?).await;
        };
        let wanted = without_repeats(wanted);
        let found = coordinator.ask(&log, list_bytes(&wanted), move |group| {
            let topics = wanted.into_iter().map(|(topic, partitions)| {
                let find = |index| (index, group.stored().offset(&topic, index).cloned());
                (topic.clone(), partitions.into_iter().map(find).collect())
            });
            Ok(topics.collect())
        });
        named(client, found.await?).await
    };
    let response = OffsetFetchResponse::default();
    match fetched.await {
        Ok(topics) => response.with_topics(topics),
        Err(error) if version >= 2 => response.with_error_code(error.code()),
        // Version 1 has an error code only for each partition.
        Err(error) => {
            let topics = request.topics.into_iter().flatten().map(|topic| {
                let partitions = topic.partition_indexes.into_iter();
                fetched_topic(topic.name, partitions.map(|index| (index, Err(error))))
            });
            response.with_topics(topics.collect())
        }
    }
}

/// Copies the partitions of a request. A repeated one is answered once, so that a small request
/// cannot multiply an offset's metadata.
fn without_repeats(topics: &[OffsetFetchRequestTopic]) -> ByTopic<i32> {
    let mut seen = BTreeSet::new();
    let topics = topics.iter().map(|topic| {
        let partitions = topic.partition_indexes.iter().copied();
        (copy(&topic.name), partitions.filter(|index| seen.insert((&topic.name, *index))).collect())
    });
    topics.collect()
}

/// Answers for the partitions that the client has named.
async fn named(
    client: &mut Client,
    found: ByTopic<(i32, Option<Offset>)>,
) -> Result<Vec<OffsetFetchResponseTopic>, ResponseError> {
    let mut topics = Vec::new();
    for (name, offsets) in found {
        let id = match partition_result(client.topic(&name).await)? {
            Ok(topic) => Ok(Some(topic.id)),
            Err(ResponseError::UnknownTopicOrPartition) => Ok(None),
            Err(error) => Err(error),
        };
        let current =
            |offset: Option<Offset>| Ok(id?.and_then(|id| offset.filter(|it| it.topic_id == id)));
        let offsets = offsets.into_iter().map(|(index, offset)| (index, current(offset)));
        topics.push(fetched_topic(TopicName(name), offsets));
    }
    Ok(topics)
}

/// Answers with the offsets of the current topics that the client may see.
async fn visible(
    client: &mut Client,
    found: ByTopic<(i32, Offset)>,
) -> Result<Vec<OffsetFetchResponseTopic>, ResponseError> {
    let mut topics = Vec::new();
    for (name, mut offsets) in found {
        let Ok(Some(topic)) = partition_result(client.broker.catalog.find(&name).await)? else {
            continue;
        };
        let permits = topic.log(0).and_then(|log| Ok(client.permits(&to_describe(&log))?));
        offsets.retain(|(_, offset)| offset.topic_id == topic.id);
        if partition_result(permits)? == Ok(true) && !offsets.is_empty() {
            let offsets = offsets.into_iter().map(|(index, offset)| (index, Ok(Some(offset))));
            topics.push(fetched_topic(TopicName(name), offsets));
        }
    }
    Ok(topics)
}

fn fetched_topic(
    name: TopicName,
    offsets: impl Iterator<Item = (i32, Result<Option<Offset>, ResponseError>)>,
) -> OffsetFetchResponseTopic {
    let partitions = offsets.map(|(index, result)| {
        let partition = OffsetFetchResponsePartition::default()
            .with_partition_index(index)
            .with_error_code(code(&result));
        match result {
            Ok(Some(offset)) => partition
                .with_committed_offset(offset.value)
                .with_committed_leader_epoch(offset.leader_epoch)
                .with_metadata(Some(offset.metadata)),
            Ok(None) | Err(_) => partition.with_committed_offset(-1),
        }
    });
    OffsetFetchResponseTopic::default().with_name(name).with_partitions(partitions.collect())
}

pub(super) async fn delete(
    coordinator: &Arc<Coordinator>,
    client: &mut Client,
    request: OffsetDeleteRequest,
) -> OffsetDeleteResponse {
    let results = match try_delete(coordinator, client, &request).await {
        Ok(results) => results,
        Err(error) => return OffsetDeleteResponse::default().with_error_code(error.code()),
    };
    let topics = request.topics.into_iter().zip(results).map(|(topic, results)| {
        let partitions = topic.partitions.iter().zip(results).map(|(partition, result)| {
            OffsetDeleteResponsePartition::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(code(&result))
        });
        let partitions = partitions.collect();
        OffsetDeleteResponseTopic::default().with_name(topic.name).with_partitions(partitions)
    });
    OffsetDeleteResponse::default().with_topics(topics.collect())
}

async fn try_delete(
    coordinator: &Arc<Coordinator>,
    client: &mut Client,
    request: &OffsetDeleteRequest,
) -> Result<Results, ResponseError> {
    let log = Access::Change.check_named(client, &request.group_id).await?;
    coordinator.catch_up().await?;
    let (mut results, mut topics) = (Results::new(), ByTopic::new());
    for wanted in &request.topics {
        let (topic, mut checked, mut indexes) =
            (client.topic(&wanted.name).await, Vec::new(), Vec::new());
        for partition in &wanted.partitions {
            let result = readable(client, &topic, partition.partition_index).await?.map(drop);
            // Nothing else frees the offsets of a deleted topic.
            if matches!(result, Ok(()) | Err(ResponseError::UnknownTopicOrPartition)) {
                indexes.push(partition.partition_index);
            }
            checked.push(result);
        }
        results.push(checked);
        topics.push((copy(&wanted.name), indexes));
    }
    let deleted = coordinator.ask(&log, list_bytes(&topics), |group| group.delete_offsets(topics));
    for (deleted, checked) in deleted.await?.into_iter().zip(&mut results) {
        for result in checked {
            *result = result.and(deleted);
        }
    }
    Ok(results)
}

/// Returns the topic's ID if the client may read the partition; see [`partition_result`].
async fn readable(
    client: &mut Client,
    topic: &Result<Arc<Topic>, Failure>,
    partition: i32,
) -> Result<Result<u64, ResponseError>, ResponseError> {
    let checked = client.partition(topic, partition, [Verb::Read]).await;
    partition_result(checked.and_then(|_| Ok(topic.as_ref().map_err(Failure::clone)?.id)))
}

/// Separates the errors of one partition, which are the inner ones, from those of the whole request.
fn partition_result<T>(
    result: Result<T, Failure>,
) -> Result<Result<T, ResponseError>, ResponseError> {
    match result.map_err(|failure| failure.error) {
        Err(ResponseError::InvalidTopicException) => {
            Ok(Err(ResponseError::UnknownTopicOrPartition))
        }
        result @ (Ok(_)
        | Err(
            ResponseError::UnknownTopicOrPartition
            | ResponseError::TopicAuthorizationFailed
            | ResponseError::UnknownServerError,
        )) => Ok(result),
        Err(_) => Err(ResponseError::CoordinatorNotAvailable),
    }
}

/// Returns the estimated memory of a list of partitions.
fn list_bytes(topics: &ByTopic<i32>) -> usize {
    let names_and_lists = topics.iter().map(|(name, list)| name.len() + size_of_val(&list[..]));
    size_of_val(&topics[..]) + names_and_lists.sum::<usize>()
}
