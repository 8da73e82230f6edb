//! The Lease service.
//!
//! An unknown lease is an error only for a revocation. A keep-alive reports it with TTL 0, and a
//! request for the remaining time with TTL -1.

use etcd_api::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use futures_util::{StreamExt, stream};
use service::OpResult;
use service::lease::{LEASE_TTL_S_MAX, LeaseOp, LeaseReply, LeaseResult};
use tokio::sync::mpsc;

use crate::call::Call;
use crate::memory::Usage;
use crate::message::{Requests, Responses};
use crate::status::Status;
use crate::{alarm, errors};

/// The minimum TTL of a lease, in seconds. A shorter TTL is raised to this value, as in etcd with
/// its default election timeout.
const TTL_S_MIN: i64 = 2;

/// The number of keep-alives that one stream has in flight. A client renews all its leases on one
/// stream, and concurrent renewals share heartbeat rounds and disk writes.
const KEEP_ALIVES_MAX: usize = 32;

/// The number of keep-alive responses that may wait for the client before their stream stops
/// reading, and the memory of one of them.
const UNSENT_RESPONSES_MAX: usize = 4_096;
const RESPONSE_BYTES: usize = 128;

/// Grants a lease.
pub(crate) async fn grant(
    call: Call,
    request: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, Status> {
    // Check the credentials before the TTL, as etcd does.
    call.require_user().await?;
    let ttl = request.ttl.max(TTL_S_MIN);
    let ttl_s = ttl.cast_unsigned();
    if ttl_s > LEASE_TTL_S_MAX {
        return Err(errors::LEASE_TTL_TOO_LARGE);
    }
    alarm::AlarmCheck::Space(0).run(&call).await?;
    let reply = execute(&call, LeaseOp::Grant { id: request.id, ttl_s }).await?;
    let LeaseResult::Granted { id } = reply.result else { return Err(errors::LEASE_EXIST) };
    Ok(LeaseGrantResponse { header: call.header(reply.revision), id, ttl, error: String::new() })
}

/// Revokes a lease, and deletes its keys.
pub(crate) async fn revoke(
    call: Call,
    request: LeaseRevokeRequest,
) -> Result<LeaseRevokeResponse, Status> {
    alarm::check_intact(&call)?;
    let reply = execute(&call, LeaseOp::Revoke { id: request.id }).await?;
    if reply.result != LeaseResult::Revoked {
        return Err(errors::LEASE_NOT_FOUND);
    }
    Ok(LeaseRevokeResponse { header: call.header(reply.revision) })
}

/// Renews the leases that the client names, and responds in the order of the requests.
///
/// The renewals run in their own task, so that they continue while other output of the connection,
/// such as a large range, holds up their responses.
pub(crate) async fn keep_alive(
    call: Call,
    requests: Requests<LeaseKeepAliveRequest>,
) -> Result<Responses<LeaseKeepAliveResponse>, Status> {
    let (sender, mut responses) = mpsc::channel(UNSENT_RESPONSES_MAX);
    tokio::spawn(async move {
        let renewals = requests.map(|request| renew(call.clone(), request));
        let mut renewals = renewals.buffered(KEEP_ALIVES_MAX);
        let forward = async {
            while let Some(response) = renewals.next().await {
                let is_last = response.is_err();
                let charge = call.memory().charge(Usage::Stream, RESPONSE_BYTES);
                if sender.send((response, charge)).await.is_err() || is_last {
                    break;
                }
            }
        };
        tokio::select! {
            () = forward => {}
            () = sender.closed() => {}
        }
    });
    Ok(Box::pin(stream::poll_fn(move |cx| responses.poll_recv(cx)).map(|(response, _)| response)))
}

/// Reports the remaining time of a lease, and optionally its keys.
pub(crate) async fn time_to_live(
    call: Call,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Status> {
    let LeaseTimeToLiveRequest { id, keys } = request;
    let reply = execute(&call, LeaseOp::TimeToLive { id, keys }).await?;
    let header = call.header(reply.revision);
    let LeaseResult::TimeToLive { ttl_s, remaining_ms, keys } = reply.result else {
        return Ok(LeaseTimeToLiveResponse { header, id, ttl: -1, ..Default::default() });
    };
    let (ttl, granted_ttl) = ((remaining_ms / 1_000).cast_signed(), ttl_s.cast_signed());
    Ok(LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys })
}

/// Lists all leases, approximately in the order of their expiry.
pub(crate) async fn leases(
    call: Call,
    _: LeaseLeasesRequest,
) -> Result<LeaseLeasesResponse, Status> {
    let reply = execute(&call, LeaseOp::List).await?;
    let LeaseResult::List(mut leases) = reply.result else {
        unreachable!("a list operation returns a list")
    };
    leases.sort_by_key(|lease| lease.remaining_ms);
    let leases = leases.iter().map(|lease| LeaseStatus { id: lease.id }).collect();
    Ok(LeaseLeasesResponse { header: call.header(reply.revision), leases })
}

async fn renew(
    call: Call,
    request: Result<LeaseKeepAliveRequest, Status>,
) -> Result<LeaseKeepAliveResponse, Status> {
    let id = request?.id;
    let reply = execute(&call, LeaseOp::KeepAlive { id }).await?;
    let ttl_s = if let LeaseResult::Renewed { ttl_s } = reply.result { ttl_s } else { 0 };
    Ok(LeaseKeepAliveResponse { header: call.header(reply.revision), id, ttl: ttl_s.cast_signed() })
}

async fn execute(call: &Call, op: LeaseOp) -> Result<LeaseReply, Status> {
    let OpResult::Lease(reply) = call.execute(op).await?.response else {
        unreachable!("a lease operation returns a lease reply")
    };
    Ok(reply)
}
