//! `AlterConfigs`, which replaces all settings of a topic, and `IncrementalAlterConfigs`, which
//! changes only those that it names.

use std::collections::BTreeSet;

use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse, alter_configs_response, incremental_alter_configs_response,
};
use kafka_protocol::protocol::StrBytes;
use protocol::{LogAction, RetentionChange};

use super::change::{Update, update};
use super::{
    BROKER, TOPIC, begin, distinct, environment_of, invalid_request, outcome, unsupported_resource,
};
use crate::client::Client;
use crate::failure::Failure;
use crate::settings::{
    Definition, Environment, Kind, RETENTION_BYTES, RETENTION_MS, Settings, invalid, items,
};
use crate::topic::Topic;

/// The operations on a setting.
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// The changes of one resource, from either API.
struct Alteration {
    resource_type: i8,
    name: StrBytes,
    edits: Vec<Edit>,
    /// Whether the settings without an edit return to their defaults.
    resets_others: bool,
}

struct Edit {
    name: StrBytes,
    operation: i8,
    value: Option<StrBytes>,
}

pub(super) async fn alter_configs(
    client: &mut Client,
    request: AlterConfigsRequest,
) -> AlterConfigsResponse {
    let alterations = request.resources.into_iter().map(|resource| {
        let edits = resource.configs.into_iter();
        Alteration {
            resource_type: resource.resource_type,
            name: resource.resource_name,
            edits: edits
                .map(|it| Edit { name: it.name, operation: SET, value: it.value })
                .collect(),
            resets_others: true,
        }
    });
    let results = alter_all(client, alterations.collect(), request.validate_only).await;
    let responses = results.into_iter().map(|(alteration, result)| {
        let (code, message) = outcome(result);
        alter_configs_response::AlterConfigsResourceResponse::default()
            .with_resource_type(alteration.resource_type)
            .with_resource_name(alteration.name)
            .with_error_code(code)
            .with_error_message(message)
    });
    AlterConfigsResponse::default().with_responses(responses.collect())
}

pub(super) async fn incremental_alter_configs(
    client: &mut Client,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let alterations = request.resources.into_iter().map(|resource| {
        let edits = resource.configs.into_iter();
        let edits =
            edits.map(|it| Edit { name: it.name, operation: it.config_operation, value: it.value });
        Alteration {
            resource_type: resource.resource_type,
            name: resource.resource_name,
            edits: edits.collect(),
            resets_others: false,
        }
    });
    let results = alter_all(client, alterations.collect(), request.validate_only).await;
    let responses = results.into_iter().map(|(alteration, result)| {
        let (code, message) = outcome(result);
        incremental_alter_configs_response::AlterConfigsResourceResponse::default()
            .with_resource_type(alteration.resource_type)
            .with_resource_name(alteration.name)
            .with_error_code(code)
            .with_error_message(message)
    });
    IncrementalAlterConfigsResponse::default().with_responses(responses.collect())
}

async fn alter_all(
    client: &mut Client,
    alterations: Vec<Alteration>,
    validate_only: bool,
) -> Vec<(Alteration, Result<(), Failure>)> {
    let environment = begin(&client.broker).await;
    let mut results = distinct(alterations, |it| (it.resource_type, it.name.clone()));
    for (alteration, result) in &mut results {
        *result = match result.clone().and(alteration.check()).and(environment.clone()) {
            Ok(environment) => {
                let plan = |topic: &Topic, _| alteration.plan(topic, &environment);
                update(client, &alteration.name, validate_only, plan).await
            }
            Err(failure) => Err(failure),
        };
    }
    results
}

impl Alteration {
    /// Checks what does not depend on the topic.
    fn check(&self) -> Result<(), Failure> {
        let mut names = BTreeSet::new();
        for Edit { name, operation, value } in &self.edits {
            let problem = match *operation {
                _ if !names.insert(name) => "it appears more than once",
                SET | APPEND | SUBTRACT if value.is_none() => "the value is null",
                SET | DELETE | APPEND | SUBTRACT => continue,
                _ => "the operation is unknown",
            };
            return Err(invalid_request(format!("cannot change `{name}`: {problem}")));
        }
        match self.resource_type {
            TOPIC if self.name.is_empty() => Err(invalid_request("the name of the topic is empty")),
            TOPIC => Ok(()),
            BROKER => Err(invalid_request(
                "a broker's settings cannot be changed through Kafka's API; change the options of \
                 `holdfast serve`",
            )),
            other => Err(unsupported_resource(other)),
        }
    }

    fn plan(&self, topic: &Topic, environment: &Environment) -> Result<Update, Failure> {
        let environment = &environment_of(topic, environment);
        let mut settings =
            if self.resets_others { Settings::default() } else { topic.settings.clone() };
        for edit in &self.edits {
            let setting = match Definition::of(&edit.name) {
                Err(_) if edit.operation == DELETE => continue,
                setting => setting?,
            };
            if topic.is_native_log() && ![RETENTION_MS, RETENTION_BYTES].contains(&setting.name) {
                return Err(invalid(format!(
                    "cannot change `{}`: `{}` is a native log, whose only settings are \
                     `{RETENTION_MS}` and `{RETENTION_BYTES}`",
                    setting.name, topic.name
                )));
            }
            edit.apply(&setting, &mut settings, environment)?;
        }
        settings.check()?;
        // A limit without an edit stays as each log has it, even if a native call has changed it.
        let changes_all = self.resets_others || settings.deletes() != topic.settings.deletes();
        let is_changed = |name| changes_all || self.edits.iter().any(|it| it.name.as_str() == name);
        let retention = settings.retention(environment.retention);
        let change = RetentionChange {
            age_ms: is_changed(RETENTION_MS).then_some(retention.age_ms),
            bytes: is_changed(RETENTION_BYTES).then_some(retention.bytes),
        };
        let action = (change != RetentionChange::default()).then_some(LogAction::Limit(change));
        Ok(Update { topic: Topic { settings, ..topic.clone() }, action })
    }
}

impl Edit {
    fn apply(
        &self,
        setting: &Definition,
        settings: &mut Settings,
        environment: &Environment,
    ) -> Result<(), Failure> {
        let value = self.value.as_deref().unwrap_or_default();
        match self.operation {
            SET => settings.set(setting, value, environment),
            DELETE => {
                settings.reset(setting);
                Ok(())
            }
            _ if setting.kind != Kind::List => Err(invalid(format!(
                "cannot append to or subtract from `{}`, which is not a list",
                setting.name
            ))),
            operation => {
                let old = settings.get(setting, environment);
                let old = old.unwrap_or_else(|| setting.default(environment));
                let kept = items(&old).filter(|old| items(value).all(|it| it != *old));
                let new: Vec<_> =
                    kept.chain(items(value).filter(|_| operation == APPEND)).collect();
                settings.set(setting, &new.join(","), environment)
            }
        }
    }
}
