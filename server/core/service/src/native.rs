//! The front end for the native binary protocol (`docs/reference/protocol.md`).
//!
//! One task serves each connection. It parses everything that has arrived and submits it as one
//! batch, and it writes all replies at once, so that system calls are paid per wake-up and not per
//! request. [`Connection`] has the logic without the socket, and the simulator runs it too.

use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use protocol::{Error, Hello, Login};
use tls::Stream;

use self::handshake::{first_frame, greet};
use self::intake::FIRST_READ_BYTES;
use self::task::Task;
use crate::access::login::Credentials;
use crate::api::source::{Api, Source};
use crate::authenticator::{Caller, ClientCertificate};
use crate::limits::connection_slots::ConnectionSlot;
use crate::service::Service;

mod connection;
mod frames;
#[cfg(feature = "simulated")]
pub mod fuzzing;
mod handshake;
mod intake;
mod probe;
mod renewals;
mod task;
mod wrong_port;

pub use self::connection::Connection;
#[cfg(test)]
pub(crate) use self::connection::STALLS_MAX;
pub use self::frames::Frames;
pub use self::handshake::{accept_tls, answer_hello, reject};

/// The name in the handshake of the `holdfast` command.
const CLI_NAME: &str = "holdfast";

/// Serves a native-protocol connection, from the client's hello frame until either side closes it.
/// The caller only needs to log a returned error.
pub async fn serve(
    mut stream: Stream,
    mut slot: ConnectionSlot,
    service: Arc<Service>,
) -> io::Result<()> {
    let mut input = BytesMut::with_capacity(FIRST_READ_BYTES);
    let Some(first) = first_frame(&mut stream, &mut input).await? else { return Ok(()) };
    if first.is_err() && wrong_port::is_http2(&input) {
        return Box::pin(wrong_port::serve(&mut stream, input)).await;
    }
    if first.is_err() && wrong_port::is_kafka(&input) {
        let reason = "this is the native port; Kafka clients need the port of --kafka-listen";
        crate::incoming::log_closed(source_of(&stream), reason);
    }
    slot.handshake_received();
    if probe::is_probe(&stream, &first) {
        return Box::pin(probe::serve(stream, input, first, slot, &service)).await;
    }
    let hello =
        first.as_ref().ok().and_then(|it| Hello::decode(it.header.kind, it.body.clone()).ok());
    let version = hello.as_ref().map(Hello::common_version).transpose();
    let name = hello.map_or_default(|hello| hello.client);
    let caller = match (&first, &version) {
        // A version mismatch is reported before authentication, which cannot resolve it.
        (_, Err(error)) => Err(error.clone()),
        // Boxed, so that the task does not keep the login's memory for the whole connection.
        (Ok(frame), Ok(_)) => {
            Box::pin(log_in(&service, &stream, frame.body.clone(), &name, &slot)).await
        }
        (Err(_), Ok(_)) => Ok(Caller::Nobody),
    };
    let welcome = |hello: &_| match &caller {
        Ok(_) => service.welcome(hello),
        Err(error) => Err(error.clone()),
    };
    if !greet(&mut stream, first, welcome).await? {
        return Ok(());
    }
    let mut connection = Connection::new(&service, caller.unwrap_or_default(), input);
    connection.set_client_name(&name);
    if let Ok(Some(version)) = version {
        connection.dispatcher.sink_mut().version = Some(version);
        connection.dispatcher.set_protocol_version(version);
    }
    connection.dispatcher.set_source(source_of(&stream));
    Box::new(Task { connection, stream, slot: slot.handle().clone() }).run().await
}

/// Authenticates the sender of `hello`, and admits the connection under the node's connection
/// limit.
async fn log_in(
    service: &Service,
    stream: &Stream,
    hello: Bytes,
    client_name: &str,
    slot: &ConnectionSlot,
) -> Result<Caller, Error> {
    let credentials = Credentials {
        login: Login::of_hello(hello)?,
        certificate: stream.certificate().and_then(ClientCertificate::parse),
        source: source_of(stream),
        is_tls: stream.is_tls(),
    };
    let caller = service.authenticate(credentials).await?;
    if client_name == CLI_NAME && !service.requires_login() {
        // Without authentication, only its name tells an operator's command from an application.
        slot.handle().admit(caller.eviction_class(), true)?;
    } else {
        service.admit_connection(slot.handle(), &caller)?;
    }
    slot.count_accepted();
    Ok(caller)
}

fn source_of(stream: &Stream) -> Source {
    Source { api: Api::Native, address: stream.socket().peer_addr().ok() }
}
