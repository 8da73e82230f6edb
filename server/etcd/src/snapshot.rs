//! The Snapshot call of the Maintenance service, which streams an etcd snapshot file.
//!
//! The file is built from ordinary scans at one revision while it is sent, so it needs no disk
//! space. Like the scans of a backup, these scans protect their revision from compaction.

use std::time::SystemTime;

use etcd_api::{SnapshotRequest, SnapshotResponse};
use etcd_snapshot::{Export, ExportOptions, ExportSummary, ScanPage, Source};
use futures_util::stream;
use protocol::{BulkRequest, BulkResponse, LeaseStatus, Request, Response, Scan};
use service::OpResult;
use service::Znodes;

use crate::call::Call;
use crate::maintenance::CLUSTER_VERSION;
use crate::memory::Charge;
use crate::message::Responses;
use crate::status::{Code, Status};

/// The memory for sorting keys by revision. A snapshot scans the keys once per this many bytes.
const WINDOW_BYTES: usize = 32 << 20;

/// The size of the SHA-256 digest that ends the file. etcd does not include the digest in
/// `remaining_bytes`.
const DIGEST_BYTES: u64 = 32;
/// The root, `/zookeeper` and its two children, which every tree has.
const BUILT_IN_ZNODES: u64 = 4;

pub(crate) async fn snapshot(
    call: Call,
    _: SnapshotRequest,
) -> Result<Responses<SnapshotResponse>, Status> {
    call.require_admin().await?;
    let memory = call.memory().reserve(WINDOW_BYTES)?;
    let options = ExportOptions {
        now_ms: now_ms(),
        window_bytes: WINDOW_BYTES,
        with_users: true,
        storage_version: CLUSTER_VERSION,
        znodes: Znodes::of(call.service()).stats().znodes.saturating_sub(BUILT_IN_ZNODES),
    };
    let export = Export::begin(Node(call), options).await?;
    let summary = export.summary();
    if let Some(omitted) = summary.omissions() {
        let users = summary.users_without_password.join(", ");
        tracing::warn!(users, "the etcd snapshot omits {omitted}; {}", ExportSummary::ADVICE);
    }
    if export.omits_logs() {
        tracing::warn!("the etcd snapshot omits all logs; {}", ExportSummary::ADVICE);
    }
    // The version is the only text of a response that `etcdctl snapshot save` prints. Semantic
    // versioning ignores what follows the plus sign.
    let version = match summary.omitted_znodes {
        0 => CLUSTER_VERSION.to_owned(),
        _ => format!("{CLUSTER_VERSION}+snapshot-omits-znodes"),
    };
    let remaining_bytes = summary.file_bytes - DIGEST_BYTES;
    let transfer = Transfer { export, remaining_bytes, version, _memory: memory };
    Ok(Box::pin(stream::try_unfold(transfer, Transfer::next)))
}

/// A snapshot that is being sent.
struct Transfer {
    export: Export<Node>,
    remaining_bytes: u64,
    version: String,
    /// Charges the export's window to the node's memory budget.
    _memory: Charge,
}

impl Transfer {
    async fn next(mut self) -> Result<Option<(SnapshotResponse, Transfer)>, Status> {
        let Some(blob) = self.export.next().await? else { return Ok(None) };
        self.remaining_bytes = self.remaining_bytes.saturating_sub(blob.len() as u64);
        let response = SnapshotResponse {
            // Omit the response header, as etcd does.
            header: None,
            remaining_bytes: self.remaining_bytes,
            blob,
            version: self.version.clone(),
        };
        Ok(Some((response, self)))
    }
}

/// This node, as the source of an export.
struct Node(Call);

impl Source for Node {
    type Error = Status;

    async fn scan(&mut self, scan: Scan) -> Result<ScanPage, Status> {
        let reply = self.0.execute(Request::Scan(scan)).await?.response;
        let OpResult::Response(Response::Range { revision, items, more }) = reply else {
            return Err(unexpected_reply());
        };
        Ok(ScanPage { revision, items, more })
    }

    async fn leases(&mut self) -> Result<Vec<LeaseStatus>, Status> {
        let mut all: Vec<LeaseStatus> = Vec::new();
        loop {
            let first_session = all.last().map_or(0, |last| last.session + 1);
            let reply = self.0.execute(BulkRequest::Leases { first_session, limit: 0 }).await?;
            let OpResult::Bulk(BulkResponse::Leases { leases, more }) = reply.response else {
                return Err(unexpected_reply());
            };
            all.extend(leases);
            if !more {
                return Ok(all);
            }
        }
    }

    async fn counter(&mut self) -> Result<u64, Status> {
        let reply = self.0.execute(Request::Figures).await?.response;
        let OpResult::Response(Response::Figures(figures)) = reply else {
            return Err(unexpected_reply());
        };
        Ok(figures.iter().find(|it| it.name == "fencing_token").map_or(0, |it| it.value))
    }
}

fn now_ms() -> u64 {
    let since_epoch = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}

fn unexpected_reply() -> Status {
    Status::new(Code::Internal, "the service gave an unexpected reply during a snapshot")
}
