//! The Snapshot call of the Maintenance service, which streams an etcd snapshot file.
//!
//! The file is built from ordinary scans at one revision while it is sent, so it needs no disk
//! space. Like the scans of a backup, these scans protect their revision from compaction.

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

const PARTIAL: &str = "the cluster has logs or znodes, which an etcd snapshot omits; use `holdfast \
    backup save`, or set --etcd-partial-snapshots on the nodes for snapshots of the keys alone";
const PLAINTEXT: &str = "the node encrypts its data, but an etcd snapshot is plaintext; use \
    `holdfast backup save --key-file FILE`, or set --etcd-plaintext-snapshots on the nodes";

pub(crate) async fn snapshot(
    call: Call,
    _: SnapshotRequest,
) -> Result<Responses<SnapshotResponse>, Status> {
    call.require_admin().await?;
    let memory = call.memory().reserve(WINDOW_BYTES)?;
    let node = Node(call);
    let settings = node.0.options();
    let (may_be_partial, may_be_plaintext) =
        (settings.partial_snapshots, settings.plaintext_snapshots);
    if !may_be_plaintext && node.figure("data_encrypted").await? > 0 {
        return Err(Status::constant(Code::FailedPrecondition, PLAINTEXT));
    }
    let options = ExportOptions {
        now_ms: node.figure("clock_ms").await?,
        window_bytes: WINDOW_BYTES,
        with_users: true,
        storage_version: CLUSTER_VERSION,
        znodes: Znodes::of(node.0.service()).stats().znodes.saturating_sub(BUILT_IN_ZNODES),
    };
    let export = Export::begin(node, options).await?;
    let summary = export.summary();
    if !may_be_partial && (summary.omits_logs || summary.omitted_znodes > 0) {
        return Err(Status::constant(Code::FailedPrecondition, PARTIAL));
    }
    if let Some(omitted) = summary.omissions() {
        let users = summary.users_without_password.join(", ");
        tracing::warn!(users, "the etcd snapshot omits {omitted}; {}", ExportSummary::ADVICE);
    }
    let remaining_bytes = summary.file_bytes - DIGEST_BYTES;
    let transfer = Transfer { export, remaining_bytes, _memory: memory };
    Ok(Box::pin(stream::try_unfold(transfer, Transfer::next)))
}

/// A snapshot that is being sent.
struct Transfer {
    export: Export<Node>,
    remaining_bytes: u64,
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
            version: CLUSTER_VERSION.to_owned(),
        };
        Ok(Some((response, self)))
    }
}

/// This node, as the source of an export.
struct Node(Call);

impl Node {
    async fn figure(&self, name: &str) -> Result<u64, Status> {
        let reply = self.0.execute(Request::Figures).await?.response;
        let OpResult::Response(Response::Figures(figures)) = reply else {
            return Err(unexpected_reply());
        };
        Ok(figures.iter().find(|it| it.name == name).map_or(0, |it| it.value))
    }
}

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
        self.figure("fencing_token").await
    }
}

fn unexpected_reply() -> Status {
    Status::new(Code::Internal, "the service gave an unexpected reply during a snapshot")
}
