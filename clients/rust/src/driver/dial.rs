//! A connection attempt: DNS resolution, TCP, TLS, and rereading the secret.

use std::io;
use std::net::SocketAddr;

use tokio::sync::mpsc::UnboundedSender;
use tokio::task::AbortHandle;

use super::{Dialed, Event};
use crate::connection::configure_socket;
use crate::core::ConnId;
use crate::login::ReloadableLogin;
use crate::resolver::{self, NodeAddr, Unanswered};
use crate::tls::{Connector, Stream, wrap_stream};

/// The limit on a socket's unsent data (`TCP_NOTSENT_LOWAT`), in bytes. With this limit, write
/// progress reflects the link's throughput instead of the kernel's buffering.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 128 << 10;

/// The address, TLS configuration and credentials for a connection to one node.
pub(super) struct Params {
    pub(super) addr: String,
    pub(super) node_addr: NodeAddr,
    pub(super) unanswered: Unanswered,
    pub(super) tls: Option<Connector>,
    pub(super) login: Option<ReloadableLogin>,
}

/// The task of a connection attempt. Dropping it cancels the attempt.
pub(super) struct Dial(AbortHandle);

impl Dial {
    /// Starts an attempt, whose last message is a stream or [`Event::Disconnected`].
    pub(super) fn start(
        conn: ConnId,
        params: Params,
        messages: UnboundedSender<(ConnId, Dialed)>,
    ) -> Dial {
        let task = tokio::spawn(async move {
            // A send fails only if the driver has ended, which also cancels this task.
            let send = |message| drop(messages.send((conn, message)));
            send(match connect(params, |event| send(Dialed::Event(event))).await {
                Ok((stream, peer)) => Dialed::Stream(Box::new(stream), peer),
                Err(error) => Dialed::Event(Event::Disconnected(error)),
            });
        });
        Dial(task.abort_handle())
    }
}

impl Drop for Dial {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn connect(params: Params, report: impl Fn(Event)) -> io::Result<(Stream, SocketAddr)> {
    let Params { addr, node_addr, unanswered, tls, login } = params;
    let needs_lookup = node_addr.needs_lookup();
    let mut addrs = node_addr.addresses().await?;
    if needs_lookup {
        report(Event::Resolved);
    }
    unanswered.begin_attempt(&mut addrs);
    let stream = resolver::connect(addrs).await?;
    let peer = stream.peer_addr()?;
    configure_socket(&stream)?;
    #[cfg(target_os = "linux")]
    socket2::SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
    let stream = wrap_stream(tls.as_ref(), &addr, stream).await?;
    if let Some(login) = login
        && let Some(login) = login.read().await
    {
        report(Event::LoginReloaded(login));
    }
    Ok((stream, peer))
}
