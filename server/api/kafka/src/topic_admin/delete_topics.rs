//! `DeleteTopics`.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{DeleteTopicsRequest, DeleteTopicsResponse};

use super::{begin, change, distinct, outcome};
use crate::client::Client;
use crate::failure::Failure;

pub(super) async fn delete_topics(
    client: &mut Client,
    request: DeleteTopicsRequest,
) -> DeleteTopicsResponse {
    let (current, mut results) = (begin(&client.broker).await, Vec::new());
    for (name, unique) in distinct(request.topic_names, Clone::clone) {
        let (code, _) = outcome(match unique.and(current.clone()) {
            Ok(_) => delete(client, &name).await,
            Err(failure) => Err(failure),
        });
        results.push(DeletableTopicResult::default().with_name(Some(name)).with_error_code(code));
    }
    DeleteTopicsResponse::default().with_responses(results)
}

async fn delete(client: &mut Client, topic: &str) -> Result<(), Failure> {
    let result = change::delete(client, topic).await;
    match &result {
        Ok(()) => tracing::info!(topic, client = %client.address, "deleted a Kafka topic"),
        // Kafka treats a topic with an invalid name as missing.
        Err(failure) if failure.error == ResponseError::InvalidTopicException => {
            return Err(service::topics::Refusal::NoLog.into());
        }
        // The response has no field for the message.
        Err(failure) if failure.error == ResponseError::MessageTooLarge => tracing::warn!(
            topic,
            "cannot delete a Kafka topic: {}; raise --value-bytes-max to its earlier value",
            failure.message
        ),
        Err(_) => {}
    }
    result
}
