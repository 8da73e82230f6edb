//! `CreateTopics`.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::{CreateTopicsRequest, CreateTopicsResponse};
use service::topics::Verb;

use super::{begin, distinct, manual_assignment, outcome};
use crate::client::Client;
use crate::failure::Failure;
use crate::settings::{Definition, Environment, Settings, invalid};
use crate::topic::{Topic, check_name};

/// Asks for the default number of partitions or replicas.
const DEFAULT: i32 = -1;
/// The limit on the partitions of all topics in a request, which is Kafka's.
const REQUEST_PARTITIONS_MAX: u64 = 10_000;

pub(super) async fn create_topics(
    client: &mut Client,
    request: CreateTopicsRequest,
) -> CreateTopicsResponse {
    let default = client.broker.options.partitions;
    let counts = request.topics.iter().filter_map(|it| partitions(it, default).ok());
    let environment = match counts.map(u64::from).sum::<u64>() {
        // A single topic gets the error that names its own, lower limit.
        total if total > REQUEST_PARTITIONS_MAX && request.topics.len() > 1 => {
            let message = format!(
                "the request creates {total} partitions, but the limit is {REQUEST_PARTITIONS_MAX}"
            );
            Err(Failure::new(ResponseError::PolicyViolation, message))
        }
        _ => begin(&client.broker).await,
    };
    let mut results = Vec::new();
    for (wanted, unique) in distinct(request.topics, |it| it.name.clone()) {
        let (code, message) = outcome(match unique.and(environment.clone()) {
            Ok(environment) => create(client, &wanted, request.validate_only, &environment).await,
            Err(failure) => Err(failure),
        });
        let result = CreatableTopicResult::default().with_name(wanted.name);
        results.push(result.with_error_code(code).with_error_message(message));
    }
    CreateTopicsResponse::default().with_topics(results)
}

async fn create(
    client: &mut Client,
    wanted: &CreatableTopic,
    validate_only: bool,
    environment: &Environment,
) -> Result<(), Failure> {
    let name = wanted.name.as_str();
    check_name(name)?;
    client.authorize_partitions(name, [Verb::Write, Verb::Manage]).await?;
    let (catalog, options) = (&client.broker.catalog, &client.broker.options);
    // Applications create their topics at each start, and ignore only the error that a topic
    // exists. That error therefore comes before all others.
    let mut topic = Topic { id: u64::MAX, partitions: 0, ..Topic::of_log(name) };
    catalog.check_unused(&topic, 0)?;
    topic.settings = settings(wanted, environment)?;
    check_replicas(wanted, environment.voters)?;
    topic.partitions = partitions(wanted, options.partitions)?;
    if validate_only {
        return catalog.check_new(&topic);
    }
    let retention = topic.settings.retention(options.retention);
    let partitions = catalog.create(topic, retention).await?.partitions;
    tracing::info!(topic = name, partitions, client = %client.address, "created a Kafka topic");
    Ok(())
}

fn settings(wanted: &CreatableTopic, environment: &Environment) -> Result<Settings, Failure> {
    let mut settings = Settings::default();
    for config in &wanted.configs {
        let no_value = || invalid(format!("cannot set `{}`: the value is null", config.name));
        let value = config.value.as_ref().ok_or_else(no_value)?;
        settings.set(&Definition::of(&config.name)?, value, environment)?;
    }
    Ok(settings)
}

/// Every voter stores every partition, which satisfies each factor up to their number.
fn check_replicas(wanted: &CreatableTopic, voters: usize) -> Result<(), Failure> {
    if !wanted.assignments.is_empty() {
        return Err(manual_assignment());
    }
    let factor = i32::from(wanted.replication_factor);
    if factor == DEFAULT || usize::try_from(factor).is_ok_and(|it| (1..=voters).contains(&it)) {
        return Ok(());
    }
    let message = format!(
        "invalid replication factor {factor}: it must be from 1 to the number of voters, which is \
         {voters}, or -1"
    );
    Err(Failure::new(ResponseError::InvalidReplicationFactor, message))
}

fn partitions(wanted: &CreatableTopic, default: u32) -> Result<u32, Failure> {
    match wanted.num_partitions {
        DEFAULT => Ok(default),
        count @ 1.. => Ok(count.cast_unsigned()),
        count => {
            let message =
                format!("invalid number of partitions {count}: it must be positive, or -1");
            Err(Failure::new(ResponseError::InvalidPartitions, message))
        }
    }
}
