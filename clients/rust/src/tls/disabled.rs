//! Connections of a build without TLS. A client that asks for TLS fails, and never falls back to
//! plaintext.

use std::future::{Ready, ready};
use std::io;
use std::path::{Path, PathBuf};

use tokio::net::TcpStream;

pub(crate) type Stream = TcpStream;

/// A TLS configuration, which cannot exist in this build.
#[derive(Clone, Debug)]
pub(crate) enum Connector {}

pub(crate) fn load(cacert: &Path, _: Option<(PathBuf, PathBuf)>) -> Result<Connector, String> {
    Err(format!(
        "cannot use {}: holdfast-client was built without TLS; enable its Cargo feature \
         `aws-lc-rs` or `ring`",
        cacert.display()
    ))
}

pub(crate) fn wrap_stream(
    _: Option<&Connector>,
    _: &str,
    stream: TcpStream,
) -> Ready<io::Result<Stream>> {
    ready(Ok(stream))
}

/// Returns `None`, because no error comes from TLS.
pub(crate) fn refusal(_: &io::Error) -> Option<String> {
    None
}
