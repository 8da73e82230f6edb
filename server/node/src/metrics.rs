//! Exports a node's metrics in the Prometheus text format.
//!
//! Connections and the replica only increment counters. A scrape collects them into a snapshot, and
//! the metric list turns the snapshot into samples.

#[cfg(test)]
mod document;
mod etcd;
mod list;
mod logs;
mod metric;
mod revocation;
mod snapshot;
mod text;

pub(crate) use snapshot::{Node, Snapshot};
pub(crate) use text::{CONTENT_TYPE, text};
