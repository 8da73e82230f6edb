//! Creates, changes and deletes topics.

use std::io;

use bytes::BytesMut;

use crate::client::Client;
use crate::wire::{Call, Limited};

/// Executes a request that administers topics, and appends its response to `out`.
pub(crate) async fn answer(
    client: &mut Client,
    call: &Call,
    body: Limited,
    out: &mut BytesMut,
) -> io::Result<()> {
    Err(io::Error::other("unfinished"))
}
