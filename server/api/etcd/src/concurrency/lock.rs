//! The Lock service.

use etcd_api::{DeleteRangeRequest, LockRequest, LockResponse, UnlockRequest, UnlockResponse};

use super::indirect;
use super::queue::Queue;
use crate::call::Call;
use crate::kv;
use crate::status::{Code, Status};

/// Serves `Lock.Lock`, which waits until the caller's lease holds the lock.
pub(crate) async fn lock(call: Call, request: LockRequest) -> Result<LockResponse, Status> {
    let owner = Queue::new(call, &request.name).acquire(request.lease, None).await;
    let expired = || Status::new(Code::Unknown, "mutex: session is expired");
    let owner = owner.map_err(indirect)?.ok_or_else(expired)?;
    Ok(LockResponse { header: Some(owner.confirmed), key: owner.ticket.key })
}

/// Serves `Lock.Unlock`.
pub(crate) async fn unlock(call: Call, request: UnlockRequest) -> Result<UnlockResponse, Status> {
    let delete = DeleteRangeRequest { key: request.key, ..DeleteRangeRequest::default() };
    let deleted = kv::delete_range(call, delete).await.map_err(indirect)?;
    Ok(UnlockResponse { header: deleted.header })
}
