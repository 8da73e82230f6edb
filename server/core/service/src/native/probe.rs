//! Serves `holdfast status --ready` for a client with a node certificate, which names no user.
//!
//! Health checks that run beside a node often have no other identity. A probe is not logged in, and
//! its requests never reach a [`Dispatcher`](crate::dispatcher::Dispatcher). It learns only whether
//! a test write commits. The write is a constant that changes nothing, and carries no user's
//! permissions.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use protocol::{Error, ErrorCode, Frame, Hello, IfNotLeader, Login, Request, Response, Welcome};
use replica::{Answer, Input, Proposal};
use support::certificates::{Certificate, USER_SCHEME};
use support::readiness_probe::{CLIENT_NAME, request};
use tls::Stream;
use tokio::io::AsyncWriteExt;
use tokio::time::{sleep, timeout};

use super::handshake::{FirstFrame, greet, read_small_frame};
use crate::access::authorizer::Authorizer;
use crate::limits::connection_slots::{ConnectionSlot, EvictionClass};
use crate::service::Service;
use crate::write::{Plan, plan};

/// The connection of a readiness probe is closed after this time.
const LIFETIME: Duration = Duration::from_secs(30);

/// The pause after each request of a readiness probe, which limits the rate of its test writes.
const PAUSE: Duration = Duration::from_millis(100);

/// Returns true if the client is a readiness probe. A probe identifies itself in its handshake
/// message and connects from this machine. It must also present a verified TLS certificate that was
/// not issued to a user.
pub(crate) fn is_probe(stream: &Stream, first: &FirstFrame) -> bool {
    let Ok(Frame { header, body }) = first else { return false };
    let is_local = || match (stream.socket().peer_addr(), stream.socket().local_addr()) {
        (Ok(from), Ok(to)) => from.ip() == to.ip() || from.ip().to_canonical().is_loopback(),
        _ => false,
    };
    let is_node_certificate = |Certificate { names, .. }| {
        !names.is_empty() && !names.iter().any(|name| name.starts_with(USER_SCHEME))
    };
    Hello::decode(header.kind, body.clone()).is_ok_and(|hello| hello.client == CLIENT_NAME)
        && matches!(Login::of_hello(body.clone()), Ok(None))
        && is_local()
        && stream.certificate().and_then(Certificate::parse).is_some_and(is_node_certificate)
}

/// Serves the connection of a readiness probe, a health check that may only ping and send a test
/// write. Ends when either side closes the connection, or after 30 s.
pub(crate) async fn serve(
    mut stream: Stream,
    mut input: BytesMut,
    first: FirstFrame,
    slot: ConnectionSlot,
    service: &Service,
) -> io::Result<()> {
    // A node at its connection limit must not fail its own health check.
    let admitted = slot.handle().admit(EvictionClass::Nobody, true);
    let _in_use = slot.handle().begin_use();
    // Omit the leader's address, so that the client stays on this node, which forwards the write.
    let welcome = |hello: &Hello| {
        admitted.clone()?;
        Ok(Welcome { leader: None, ..service.welcome(hello)? })
    };
    if !greet(&mut stream, first, welcome).await? {
        return Ok(());
    }
    let requests = async {
        // A readiness probe's requests are small, so the handshake's frame size limit applies to
        // them.
        while let Some(Ok(Frame { header, body })) =
            read_small_frame(&mut stream, &mut input).await?
        {
            let response = match Request::decode(header.kind, body) {
                Ok(Request::Ping) => Response::Pong,
                Ok(decoded) if decoded == request() => write(service).await,
                Ok(_) | Err(_) => {
                    let message = "a readiness probe can send no other request";
                    Response::Error(Error::not_done(ErrorCode::Unauthenticated, message))
                }
            };
            let mut output = BytesMut::new();
            response.encode_into(header.request_id, &mut output);
            stream.write_all(&output).await?;
            stream.flush().await?;
            sleep(PAUSE).await;
        }
        Ok(())
    };
    timeout(LIFETIME, requests).await.unwrap_or(Ok(()))
}

async fn write(service: &Service) -> Response {
    let mut command = BytesMut::new();
    let Ok(Plan::Write { room, wait, level, .. }) =
        plan(request(), state::SUPPORTED_LEVEL, &Authorizer::default(), &mut command)
    else {
        unreachable!("the test write is a valid write")
    };
    let (command, if_not_leader) = (command.freeze(), IfNotLeader::Relay);
    let proposal =
        |reply_to| Proposal { reply_to, if_not_leader, command, room, wait, level, party: 0 };
    let answer = service.call(|reply_to| Input::Propose(proposal(reply_to))).await;
    if let Answer::Error(error) = answer {
        return Response::Error(error);
    }
    // With access control enabled, the state machine denies the write. The entry was still
    // committed, which is all that the probe tests.
    Response::CompareAndSet { revision: 0, swapped: false, mod_revision: 0 }
}
