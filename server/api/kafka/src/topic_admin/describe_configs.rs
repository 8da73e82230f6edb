//! `DescribeConfigs`: reports the settings of topics and of this broker.

use std::collections::BTreeSet;

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult as Entry, DescribeConfigsResult, DescribeConfigsSynonym,
};
use kafka_protocol::messages::{DescribeConfigsRequest, DescribeConfigsResponse};
use protocol::LogRetention;

use super::{BROKER, TOPIC, begin, environment_of, invalid_request, outcome, unsupported_resource};
use crate::broker::Broker;
use crate::client::Client;
use crate::failure::Failure;
use crate::options::Options;
use crate::settings::{Definition, Environment, Kind};

/// Where a value comes from, with Kafka's numbers.
#[derive(Clone, Copy)]
enum Source {
    Topic = 1,
    Node = 4,
    Default = 5,
}

pub(super) async fn describe_configs(
    client: &mut Client,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let environment = begin(&client.broker).await;
    let (mut seen, mut results) = (BTreeSet::new(), Vec::new());
    for wanted in request.resources {
        let keys: BTreeSet<_> = wanted.configuration_keys.iter().flatten().cloned().collect();
        // Repeating a resource must not turn a small request into a huge response.
        if !seen.insert((wanted.resource_type, wanted.resource_name.clone(), keys.clone())) {
            continue;
        }
        let (mut entries, result) = match describe(client, &wanted, environment.clone()).await {
            Ok(entries) => (entries, Ok(())),
            Err(failure) => (Vec::new(), Err(failure)),
        };
        entries.retain(|entry| keys.is_empty() || keys.contains(&entry.name));
        entries.shrink_to_fit();
        if !request.include_synonyms {
            for entry in &mut entries {
                entry.synonyms = Vec::new();
            }
        }
        let (code, message) = outcome(result);
        results.push(
            DescribeConfigsResult::default()
                .with_error_code(code)
                .with_error_message(message)
                .with_resource_type(wanted.resource_type)
                .with_resource_name(wanted.resource_name)
                .with_configs(entries),
        );
    }
    DescribeConfigsResponse::default().with_results(results)
}

async fn describe(
    client: &mut Client,
    wanted: &DescribeConfigsResource,
    environment: Result<Environment, Failure>,
) -> Result<Vec<Entry>, Failure> {
    match wanted.resource_type {
        TOPIC => describe_topic(client, &wanted.resource_name, &environment?).await,
        BROKER => describe_broker(&client.broker, &wanted.resource_name, &environment?).await,
        other => Err(unsupported_resource(other)),
    }
}

async fn describe_topic(
    client: &mut Client,
    name: &str,
    environment: &Environment,
) -> Result<Vec<Entry>, Failure> {
    let topic = client.topic(name).await?;
    let (environment, mut settings) =
        (&environment_of(&topic, environment), topic.settings.clone());
    settings.adopt_retention(client.broker.catalog.retention(&topic).await?, environment.retention);
    let describe = |setting: Definition| {
        let own = settings.get(&setting, environment);
        let own = own.map(|value| synonym(setting.name, value, Source::Topic));
        let values = own.into_iter().chain([default_of(&setting, environment)]);
        entry(setting.name, setting.kind, values.collect())
    };
    Ok(Definition::all().map(describe).collect())
}

/// Every client may read these settings, since its topics and their errors reveal them anyway.
async fn describe_broker(
    broker: &Broker,
    name: &str,
    environment: &Environment,
) -> Result<Vec<Entry>, Failure> {
    // The empty name asks for the defaults that were set through Kafka's API.
    if name.is_empty() {
        return Ok(Vec::new());
    }
    let id = broker.layout().await?.own_id.0.to_string();
    if name != id {
        return Err(invalid_request(format!("this is broker {id}, not `{name}`")));
    }
    let (options, usual, int) = (&broker.options, Options::new(String::new()), Kind::Int(0, 0));
    let source = |is_usual| if is_usual { Source::Default } else { Source::Node };
    let (creates, partitions) = (options.creates_topics, options.partitions);
    let own = [
        (
            "auto.create.topics.enable",
            Kind::Boolean,
            creates.to_string(),
            creates == usual.creates_topics,
        ),
        ("broker.id", int, id.clone(), false),
        ("default.replication.factor", int, environment.voters.to_string(), false),
        ("delete.topic.enable", Kind::Boolean, true.to_string(), true),
        ("node.id", int, id, false),
        ("num.partitions", int, partitions.to_string(), partitions == usual.partitions),
    ];
    let own = own.into_iter().map(|(name, kind, value, is_usual)| {
        entry(name, kind, vec![synonym(name, value, source(is_usual))])
    });
    let defaults = Definition::all().filter_map(|setting| {
        Some(entry(setting.broker_name?, setting.kind, vec![default_of(&setting, environment)]))
    });
    Ok(own.chain(defaults).map(|entry| entry.with_read_only(true)).collect())
}

fn default_of(setting: &Definition, environment: &Environment) -> DescribeConfigsSynonym {
    let value = setting.default(environment);
    let unconfigured = Environment { retention: LogRetention::default(), ..*environment };
    let source =
        if value == setting.default(&unconfigured) { Source::Default } else { Source::Node };
    synonym(setting.broker_name.unwrap_or(setting.name), value, source)
}

fn synonym(name: &'static str, value: String, source: Source) -> DescribeConfigsSynonym {
    let synonym = DescribeConfigsSynonym::default().with_name(name.into());
    synonym.with_value(Some(value.into())).with_source(source as i8)
}

/// Describes a setting. The first of `values` overrides the others.
fn entry(name: &'static str, kind: Kind, values: Vec<DescribeConfigsSynonym>) -> Entry {
    Entry::default()
        .with_name(name.into())
        .with_value(values[0].value.clone())
        .with_config_source(values[0].source)
        .with_config_type(kind.code())
        .with_documentation(None)
        .with_synonyms(values)
}
