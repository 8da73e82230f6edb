//! Consumer groups.

use std::io;
use std::sync::Arc;

use bytes::BytesMut;

use crate::broker::Broker;
use crate::client::Client;
use crate::wire::{Call, Limited};

/// The groups that one node coordinates.
pub(crate) struct Groups {
    broker: Arc<Broker>,
}

impl Groups {
    pub(crate) fn new(broker: Arc<Broker>) -> Arc<Groups> {
        Arc::new(Groups { broker })
    }

    /// Does the background work. The caller drops the future when the replica ends.
    pub(crate) async fn run(self: &Arc<Self>) {
        std::future::pending::<()>().await;
    }

    /// Executes a request for groups, and appends its response to `out`.
    pub(crate) async fn answer(
        &self,
        client: &mut Client,
        call: &Call,
        body: Limited,
        out: &mut BytesMut,
    ) -> io::Result<()> {
        Err(io::Error::other("unfinished"))
    }
}
