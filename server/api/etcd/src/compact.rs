//! `KV.Compact`, which hides the history below a revision from all etcd clients at once.
//!
//! The leader frees that history about a second later, unless a backup, a paged read or a change
//! feed consumer still needs it. No client can observe the freeing, so the `physical` option has
//! nothing to wait for.

use etcd_api::{CompactionRequest, CompactionResponse};
use service::Op;

use crate::call::Call;
use crate::status::Status;
use crate::{alarm, errors};

/// Serves `KV.Compact`.
pub(crate) async fn compact(
    call: Call,
    request: CompactionRequest,
) -> Result<CompactionResponse, Status> {
    call.require_admin().await?;
    alarm::check_intact(&call)?;
    let revision = u64::try_from(request.revision).map_err(|_| errors::COMPACTED)?;
    let reply = call.execute(Op::HideHistory { revision }).await?;
    Ok(CompactionResponse { header: call.header(reply.revision) })
}
