//! Health checks: `grpc.health.v1`, and the checks behind `/health`, `/livez` and `/readyz`.
//!
//! As in etcd, none of them needs authentication, and none reveals a key.

use std::fmt::Write;
use std::sync::Arc;

use etcd_api::health_check_response::ServingStatus;
use etcd_api::{
    HealthCheckRequest, HealthCheckResponse, HealthListEntry, HealthListRequest, HealthListResponse,
};
use futures_util::{StreamExt, stream};
use service::cluster::{AlarmKind, Cluster};
use service::{Availability, AvailabilityReport, Service};

use crate::alarm;
use crate::call::Call;
use crate::message::Responses;
use crate::status::{Code, Status};

/// One named check of `/livez` or `/readyz`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

impl Check {
    pub(crate) const LIVE: &[Check] = &[Check::SerializableRead];
    pub(crate) const READY: &[Check] = &[
        Check::DataCorruption,
        Check::SerializableRead,
        Check::LinearizableRead,
        Check::NonLearner,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Check::DataCorruption => "data_corruption",
            Check::SerializableRead => "serializable_read",
            Check::LinearizableRead => "linearizable_read",
            Check::NonLearner => "non_learner",
        }
    }

    async fn run(self, service: &Arc<Service>) -> Result<(), String> {
        let cluster = Cluster::of(service);
        let failed_if = |has_failed, text: &str| if has_failed { Err(text.into()) } else { Ok(()) };
        match self {
            Check::DataCorruption => {
                let is_active =
                    cluster.stored_alarms().iter().any(|it| it.kind == AlarmKind::Corrupt);
                failed_if(is_active, "alarm activated: CORRUPT")
            }
            // Require only that the replica responds. A node that restarts without a quorum cannot
            // finish replaying its log, but failing the liveness check would only cause a useless
            // restart.
            Check::SerializableRead => cluster.condition().await.map(drop).map_err(text_of),
            Check::LinearizableRead => {
                check_availability(service.availability())?;
                cluster.try_catch_up().await.map_err(text_of)
            }
            Check::NonLearner => {
                let condition = cluster.condition().await.map_err(text_of)?;
                failed_if(condition.is_learner, "not supported for learner")
            }
        }
    }
}

/// Whether `name` is one of the checks of etcd's `/livez` and `/readyz`.
pub fn is_check_name(name: &str) -> bool {
    Check::READY.iter().any(|check| check.name() == name)
}

/// Runs `checks`, and returns whether all passed and a report with one line per check.
pub(crate) async fn run_checks(service: &Arc<Service>, checks: Vec<Check>) -> (bool, String) {
    let (mut has_passed, mut report) = (true, String::new());
    for check in checks {
        let (name, result) = (check.name(), check.run(service).await);
        has_passed &= result.is_ok();
        let written = match result {
            Ok(()) => writeln!(report, "[+]{name} ok"),
            Err(problem) => writeln!(report, "[-]{name} failed: {problem}"),
        };
        written.expect("writing to a string cannot fail");
    }
    (has_passed, report)
}

/// Runs the checks of `/health`, and returns the reason if a check fails. `excluded` has the names
/// of alarms to ignore. A serializable check needs no leader.
pub(crate) async fn check_health(
    service: &Arc<Service>,
    excluded: &[&str],
    is_serializable: bool,
) -> Result<(), String> {
    let cluster = Cluster::of(service);
    let range_error = |error| format!("RANGE ERROR:{}", text_of(error));
    let alarms = cluster.condition().await.map_err(range_error)?.alarms;
    let mut names = alarms.into_iter().map(|alarm| alarm::name_of(alarm.kind));
    if let Some(name) = names.find(|name| !excluded.contains(name)) {
        return Err(format!("ALARM {name}"));
    }
    if is_serializable {
        return Ok(());
    }
    check_availability(service.availability())?;
    if !service.has_leader() {
        return Err("RAFT NO LEADER".to_owned());
    }
    cluster.try_catch_up().await.map_err(range_error)
}

/// `grpc.health.v1.Health/Check`. As in etcd, a node that answers calls is serving, even without a
/// leader, unless it is behind or restoring. Only the empty service name is known.
pub(crate) async fn check(
    call: Call,
    request: HealthCheckRequest,
) -> Result<HealthCheckResponse, Status> {
    if !request.service.is_empty() {
        return Err(Status::new(Code::NotFound, "unknown service"));
    }
    Ok(response_for(call.service().availability()))
}

/// `grpc.health.v1.Health/List`. The only entry is that of the empty service name.
pub(crate) async fn list(call: Call, _: HealthListRequest) -> Result<HealthListResponse, Status> {
    let value = Some(response_for(call.service().availability()));
    Ok(HealthListResponse { statuses: vec![HealthListEntry { key: String::new(), value }] })
}

/// `grpc.health.v1.Health/Watch`. The stream stays open until the replica stops.
pub(crate) async fn watch(
    call: Call,
    request: HealthCheckRequest,
) -> Result<Responses<HealthCheckResponse>, Status> {
    if !request.service.is_empty() {
        let unknown = HealthCheckResponse { status: ServingStatus::ServiceUnknown.into() };
        return Ok(Box::pin(stream::iter([Ok(unknown)]).chain(stream::pending())));
    }
    let changes = call.service().availability_changes();
    Ok(Box::pin(stream::unfold((changes, None), async |(mut changes, sent)| {
        let status_of = |it: &AvailabilityReport| response_for(it.availability).status;
        let status = status_of(&*changes.wait_for(|it| Some(status_of(it)) != sent).await.ok()?);
        Some((Ok(HealthCheckResponse { status }), (changes, Some(status))))
    })))
}

/// Fails in the states in which a load balancer should avoid a node that has a leader.
fn check_availability(availability: Availability) -> Result<(), String> {
    let is_unfit = matches!(availability, Availability::Behind | Availability::Restoring);
    if is_unfit { Err(availability.description().to_owned()) } else { Ok(()) }
}

fn response_for(availability: Availability) -> HealthCheckResponse {
    let is_serving = check_availability(availability).is_ok();
    let status = if is_serving { ServingStatus::Serving } else { ServingStatus::NotServing };
    HealthCheckResponse { status: status.into() }
}

fn text_of(error: protocol::Error) -> String {
    Status::from(error).message().to_owned()
}
