//! The Election service. The contender at the head of the queue is the leader, and the leader's key
//! holds the proclaimed value.

use etcd_api::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use futures_util::stream;
use protocol::{Event, EventKind, KeyRange};

use super::changes::Changes;
use super::indirect;
use super::queue::{Owner, Queue, Ticket};
use crate::call::Call;
use crate::message::Responses;
use crate::status::{Code, Status};
use crate::watch::key_value;

const NOT_LEADER: &str = "election: not leader";
const NO_LEADER: &str = "election: no leader";
const MISSING_LEADER_KEY: &str = "\"leader\" field must be provided";

/// Serves `Election.Campaign`, which waits until the caller is the leader.
pub(crate) async fn campaign(
    call: Call,
    request: CampaignRequest,
) -> Result<CampaignResponse, Status> {
    let CampaignRequest { name, lease, value } = request;
    let owner = Queue::new(call, &name).acquire(lease, Some(value)).await.map_err(indirect)?;
    let Owner { ticket, joined, .. } = owner.ok_or_else(|| failure(NOT_LEADER))?;
    let Ticket { key, create_revision: rev, lease } = ticket;
    Ok(CampaignResponse { header: Some(joined), leader: Some(LeaderKey { name, key, rev, lease }) })
}

/// Serves `Election.Proclaim`, which changes the leader's value.
pub(crate) async fn proclaim(
    call: Call,
    request: ProclaimRequest,
) -> Result<ProclaimResponse, Status> {
    let updated = ticket(request.leader)?.update(&call, request.value).await.map_err(indirect)?;
    if !updated.succeeded {
        return Err(failure(NOT_LEADER));
    }
    Ok(ProclaimResponse { header: updated.header })
}

/// Serves `Election.Resign`. The call also succeeds if the caller is no longer the leader.
pub(crate) async fn resign(call: Call, request: ResignRequest) -> Result<ResignResponse, Status> {
    let deleted = ticket(request.leader)?.delete(&call).await.map_err(indirect)?;
    Ok(ResignResponse { header: deleted.header })
}

/// Serves `Election.Leader`.
pub(crate) async fn leader(call: Call, request: LeaderRequest) -> Result<LeaderResponse, Status> {
    let (kv, header) = Queue::new(call, &request.name).head().await.map_err(indirect)?;
    let kv = kv.ok_or_else(|| failure(NO_LEADER))?;
    Ok(LeaderResponse { header: Some(header), kv: Some(kv) })
}

/// Serves `Election.Observe`, which reports each new leader and each value that the leader
/// proclaims.
pub(crate) async fn observe(
    call: Call,
    request: LeaderRequest,
) -> Result<Responses<LeaderResponse>, Status> {
    let observer = Observer { queue: Queue::new(call, &request.name), leader: None };
    Ok(Box::pin(stream::try_unfold(Box::new(observer), async |mut observer| {
        let response = observer.next_response().await.map_err(indirect)?;
        Ok(Some((response, observer)))
    })))
}

/// The state of an `Observe` stream.
struct Observer {
    queue: Queue,
    /// The changes to the key of the leader that was reported last.
    leader: Option<Changes>,
}

impl Observer {
    async fn next_response(&mut self) -> Result<LeaderResponse, Status> {
        let call = self.queue.call();
        if let Some(changes) = &mut self.leader
            && let Some(event) = changes.next().await?
            && event.item.is_some()
        {
            return Ok(response_for(call, &event));
        }
        let response = next_leader(&self.queue).await?;
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        let key = KeyRange::key(response.kv.as_ref().map_or_default(|kv| kv.key.clone()));
        self.leader = Some(Changes::after(call, revision, key, EventKind::Any).await?);
        Ok(response)
    }
}

/// Returns the current leader, or waits for the first candidate.
async fn next_leader(queue: &Queue) -> Result<LeaderResponse, Status> {
    let call = queue.call();
    loop {
        let (kv, header) = queue.head().await?;
        if kv.is_some() {
            return Ok(LeaderResponse { header: Some(header), kv });
        }
        let mut puts = Changes::after(call, header.revision, queue.keys(), EventKind::Set).await?;
        if let Some(event) = puts.next().await? {
            return Ok(response_for(call, &event));
        }
    }
}

fn response_for(call: &Call, event: &Event) -> LeaderResponse {
    LeaderResponse { header: call.header(event.revision), kv: Some(key_value(event)) }
}

fn ticket(leader: Option<LeaderKey>) -> Result<Ticket, Status> {
    let LeaderKey { key, rev, lease, .. } = leader.ok_or_else(|| failure(MISSING_LEADER_KEY))?;
    Ok(Ticket { key, create_revision: rev, lease })
}

fn failure(message: &'static str) -> Status {
    Status::new(Code::Unknown, message)
}
