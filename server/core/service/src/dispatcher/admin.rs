//! Executes the requests that manage quotas and list clients. All need an administrator.

use protocol::{
    BulkRequest, BulkResponse, ClientLoad, Consistency, Error, ErrorCode, HEAVIEST_CLIENTS_MAX,
    IfNotLeader, QUOTAS_MAX, Quota, QuotaScope,
};
use replica::{Answer, SpaceNeed};
use state::{
    CommandRef, LEVEL_MIN, Origin, Outcome, encode_command_ref, quota_key, quota_scope_problem,
    quota_value,
};

use super::Dispatcher;
use super::inflight::{PendingRequest, Slot};
use crate::api::op_result::OpResult;
use crate::api::sink::ReplySink;
use crate::limits::budget::ClientUsage;
use crate::read::Query;
use crate::write::Plan;

impl<S: ReplySink> Dispatcher<S> {
    /// Starts `request` and returns `true`, if it is about quotas or clients. Such a request is never
    /// shed, because the operator needs it to end an overload.
    pub(super) fn start_admin(&mut self, pending: PendingRequest, request: &BulkRequest) -> bool {
        let started = if let BulkRequest::SetQuota(quota) = request {
            self.change_quota(pending, &quota.scope, Some(quota))
        } else if let BulkRequest::RemoveQuota(scope) = request {
            self.change_quota(pending, scope, None)
        } else if let BulkRequest::Clients { limit } = *request {
            self.list_clients(pending, limit)
        } else if let BulkRequest::Quotas = request {
            let plan = Plan::Read(Query::Quotas, Consistency::Linearizable);
            self.admit(false).map(|()| self.execute(pending, IfNotLeader::Relay, plan))
        } else {
            return false;
        };
        if let Err(error) = started {
            self.reject(pending, error);
        }
        true
    }

    /// Answers a change of a quota, and writes `change` to the audit log if it took effect.
    pub(super) fn complete_quota(&mut self, pending: PendingRequest, change: &str, answer: Answer) {
        let Answer::Outcome(
            outcome @ (Outcome::Put { revision } | Outcome::Deleted { revision, .. }),
        ) = answer
        else {
            return self.complete(pending, answer);
        };
        if !matches!(outcome, Outcome::Deleted { deleted: 0, .. }) {
            self.authorizer.audit_change(revision, change);
        }
        self.reply_value(pending, OpResult::Bulk(BulkResponse::Done));
    }

    /// Lists this node's heaviest connections for an administrator.
    pub(crate) fn client_loads(&mut self, limit: usize) -> Result<Vec<ClientLoad>, Error> {
        self.check_admin()?;
        Ok(self.service.heaviest_clients(limit).into_iter().map(load_of).collect())
    }

    /// Proposes to set the quota of `scope`, or to remove it if `quota` is `None`.
    fn change_quota(
        &mut self,
        pending: PendingRequest,
        scope: &QuotaScope,
        quota: Option<&Quota>,
    ) -> Result<(), Error> {
        self.admit(false)?;
        self.authorizer.check_admin()?;
        if let Some(problem) = quota_scope_problem(scope).or_else(|| self.quota_problem(quota?)) {
            return Err(Error::not_done(ErrorCode::BadRequest, problem));
        }
        let (key, value) = (&quota_key(scope)[..], quota.map(quota_value));
        let command = match &value {
            Some(value) => CommandRef::Put { key, value },
            None => CommandRef::Delete { key },
        };
        self.authorizer.check_command(&command)?;
        encode_command_ref(Origin::NONE, &command, &mut self.commands);
        let limit = |max: Option<u64>| max.map_or("unlimited".to_owned(), |max| max.to_string());
        let change = match quota {
            Some(Quota { keys_max, bytes_max, .. }) => {
                let (keys, bytes) = (limit(*keys_max), limit(*bytes_max));
                format!("set the quota on {scope} to {keys} keys and {bytes} bytes")
            }
            None => format!("removed the quota on {scope}"),
        };
        // The record is small, and a full disk is a reason to set a quota.
        let slot = Slot::Quota { pending, change: change.into() };
        self.propose_encoded(slot, IfNotLeader::Relay, SpaceNeed::Frees, LEVEL_MIN);
        Ok(())
    }

    fn quota_problem(&self, quota: &Quota) -> Option<String> {
        if [quota.keys_max, quota.bytes_max].iter().all(|max| max.is_none_or(|it| it == u64::MAX)) {
            return Some("a quota needs a limit on keys or on bytes".to_owned());
        }
        let state = self.service.replica.read_state();
        let is_new = state.get(&quota_key(&quota.scope)).is_none();
        (is_new && state.quotas().len() >= QUOTAS_MAX)
            .then(|| format!("the cluster has reached its limit of {QUOTAS_MAX} quotas"))
    }

    fn list_clients(&mut self, pending: PendingRequest, limit: u32) -> Result<(), Error> {
        self.admit(false)?;
        let limit = if limit == 0 { HEAVIEST_CLIENTS_MAX } else { limit.min(HEAVIEST_CLIENTS_MAX) };
        let clients = self.client_loads(limit as usize)?;
        self.reply_value(pending, OpResult::Bulk(BulkResponse::Clients(clients)));
        Ok(())
    }
}

fn load_of(usage: ClientUsage) -> ClientLoad {
    ClientLoad {
        id: usage.id,
        api: usage.source.api.name().to_owned(),
        address: usage.source.address.map_or_default(|it| it.to_string()),
        user: usage.user.unwrap_or_default(),
        requests: usage.requests,
        received_bytes: usage.received_bytes,
        sent_bytes: usage.sent_bytes,
        memory_bytes: usage.memory_bytes,
        watches: usage.watches,
    }
}
