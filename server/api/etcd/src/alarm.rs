//! Alarms: the Alarm call, and the check that an active alarm imposes on other calls.
//!
//! A stored alarm is replicated and stays active until an administrator deactivates it. It affects
//! only the etcd API. A full disk also shows as a `NOSPACE` alarm, which clears itself.

use etcd_api::alarm_request::AlarmAction;
use etcd_api::{AlarmMember, AlarmRequest, AlarmResponse, AlarmType};
use service::cluster::{Alarm, AlarmKind, Cluster};

use crate::call::Call;
use crate::cluster::administrator;
use crate::errors;
use crate::status::{Code, Status};

/// The check of the alarms that must pass before an operation is submitted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AlarmCheck {
    None,
    /// [`check_intact`], for an operation that deletes data.
    Intact,
    /// No alarm is active, and the quota has room for an operation that stores this many bytes.
    Space(usize),
}

impl AlarmCheck {
    /// Runs the check. Raises a `NOSPACE` alarm if the operation would exceed the quota.
    pub(crate) async fn run(self, call: &Call) -> Result<(), Status> {
        // Box the future, so that this rare path does not enlarge the future of every write.
        if self.fits(call)? { Ok(()) } else { Box::pin(exceed_quota(call)).await }
    }

    /// Returns whether the operation fits in the quota. Fails if an alarm forbids the operation.
    pub(crate) fn fits(self, call: &Call) -> Result<bool, Status> {
        match self {
            AlarmCheck::None => Ok(true),
            AlarmCheck::Intact => check_intact(call).map(|()| true),
            AlarmCheck::Space(_) if has_alarm(call) => {
                check_intact(call).and(Err(errors::NO_SPACE))
            }
            AlarmCheck::Space(bytes) => Ok(is_within_quota(call, bytes)),
        }
    }
}

pub(crate) async fn alarm(call: Call, request: AlarmRequest) -> Result<AlarmResponse, Status> {
    let invalid = |_| Status::new(Code::InvalidArgument, "unknown alarm action or type");
    let action = AlarmAction::try_from(request.action).map_err(invalid)?;
    let kind = match AlarmType::try_from(request.alarm).map_err(invalid)? {
        AlarmType::None => None,
        AlarmType::Nospace => Some(AlarmKind::NoSpace),
        AlarmType::Corrupt => Some(AlarmKind::Corrupt),
    };
    let alarms = if action == AlarmAction::Get {
        list(&call, kind).await?
    } else {
        let administrator = administrator(&call).await?;
        match kind.map(|kind| Alarm { kind, node: request.member_id }) {
            None => Vec::new(),
            Some(alarm) if action == AlarmAction::Activate => {
                administrator.raise_alarm(alarm).await.map(|()| vec![alarm])?
            }
            Some(alarm) => Vec::from_iter(administrator.clear_alarm(alarm).await?.then_some(alarm)),
        }
    };
    let member =
        |Alarm { kind, node }| AlarmMember { member_id: node, alarm: type_of(kind).into() };
    let header = call.current_header();
    Ok(AlarmResponse { header, alarms: alarms.into_iter().map(member).collect() })
}

/// Fails while a `CORRUPT` alarm is active. Every call that deletes data runs this check.
pub(crate) fn check_intact(call: &Call) -> Result<(), Status> {
    let alarms = Cluster::of(call.service()).stored_alarms();
    let is_corrupt = alarms.iter().any(|alarm| alarm.kind == AlarmKind::Corrupt);
    if is_corrupt { Err(errors::CORRUPT) } else { Ok(()) }
}

/// etcd's name for the reason of an alarm.
pub(crate) fn name_of(kind: AlarmKind) -> &'static str {
    match kind {
        AlarmKind::NoSpace => "NOSPACE",
        AlarmKind::Corrupt => "CORRUPT",
    }
}

fn has_alarm(call: &Call) -> bool {
    !Cluster::of(call.service()).stored_alarms().is_empty()
}

fn is_within_quota(call: &Call, bytes: usize) -> bool {
    let quota_bytes = call.options().quota_bytes;
    quota_bytes == 0 || Cluster::of(call.service()).charged_bytes() + bytes as u64 <= quota_bytes
}

async fn exceed_quota(call: &Call) -> Result<(), Status> {
    // Authenticate the client before raising the alarm, because the alarm stops the writes of all
    // clients.
    call.require_user().await?;
    Cluster::of(call.service()).raise_no_space().await?;
    let quota_bytes = call.options().quota_bytes;
    tracing::warn!(
        quota_bytes,
        "the data exceeds --etcd-quota-bytes, so etcd writes are rejected; delete keys, compact, \
         and run `etcdctl alarm disarm`"
    );
    Err(errors::NO_SPACE)
}

async fn list(call: &Call, kind: Option<AlarmKind>) -> Result<Vec<Alarm>, Status> {
    call.require_user().await?;
    let cluster = Cluster::of(call.service());
    cluster.catch_up().await?;
    let mut alarms = cluster.condition().await?.alarms;
    alarms.retain(|alarm| kind.is_none_or(|kind| alarm.kind == kind));
    Ok(alarms)
}

fn type_of(kind: AlarmKind) -> AlarmType {
    match kind {
        AlarmKind::NoSpace => AlarmType::Nospace,
        AlarmKind::Corrupt => AlarmType::Corrupt,
    }
}
