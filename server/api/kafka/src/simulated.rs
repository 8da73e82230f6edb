//! A client that reaches a node's Kafka port without a socket.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::messages::{RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request};
use parking_lot::RwLock;
use service::listener::Phase;
use service::{ClientCertificate, Service};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::task::JoinHandle;

use crate::connection::{self, Peer};
use crate::options::Options;
use crate::server::Server;

/// The size of the buffer in each direction.
const BUFFER_BYTES: usize = 256 << 10;

/// One connection. A task of the current runtime serves it.
pub struct Connection {
    /// The client's end.
    pub stream: DuplexStream,
    /// Ends with the reason why the node has closed the connection.
    pub served: JoinHandle<io::Result<()>>,
    sent: i32,
}

impl Server {
    /// Creates the port of a simulated node.
    pub fn simulated(options: Options, service: &Arc<Service>) -> Arc<Server> {
        Server::new(options, Arc::new(RwLock::new(Phase::Serving(Arc::clone(service)))))
    }

    /// Opens a connection, for a client with this verified certificate.
    pub fn connect(&self, certificate: Option<ClientCertificate>) -> Connection {
        let (stream, theirs) = tokio::io::duplex(BUFFER_BYTES);
        let peer =
            Peer { address: SocketAddr::from((Ipv4Addr::LOCALHOST, 1)), certificate, slot: None };
        let shared = self.shared().expect("a simulated node is serving");
        Connection {
            stream,
            served: tokio::spawn(connection::serve(shared, theirs, peer)),
            sent: 0,
        }
    }
}

impl Connection {
    /// Sends a request, and waits for its response.
    pub async fn call<R: Request>(&mut self, version: i16, request: &R) -> io::Result<R::Response> {
        let sent = self.send(version, request).await?;
        let (answered, response) = self.receive::<R>(version).await?;
        assert_eq!(answered, sent, "responses arrive in the order of their requests");
        Ok(response)
    }

    /// Sends a request, and returns its correlation ID.
    pub async fn send<R: Request>(&mut self, version: i16, request: &R) -> io::Result<i32> {
        self.sent += 1;
        self.stream.write_all(&frame(version, self.sent, request)).await?;
        Ok(self.sent)
    }

    /// Waits for the next response, and returns it with its correlation ID.
    pub async fn receive<R: Request>(&mut self, version: i16) -> io::Result<(i32, R::Response)> {
        let mut frame = vec![0; self.stream.read_u32().await? as usize];
        self.stream.read_exact(&mut frame).await?;
        let mut frame = Bytes::from(frame);
        let header = ResponseHeader::decode(&mut frame, R::Response::header_version(version));
        let response = R::Response::decode(&mut frame, version).expect("the response is valid");
        assert!(!frame.has_remaining(), "the response fills its frame");
        Ok((header.expect("the header is valid").correlation_id, response))
    }
}

/// Encodes a request with its length and its header.
pub fn frame<R: Request>(version: i16, correlation_id: i32, request: &R) -> Bytes {
    let header = RequestHeader::default()
        .with_request_api_key(R::KEY)
        .with_request_api_version(version)
        .with_correlation_id(correlation_id)
        .with_client_id(Some("test".into()));
    let (mut body, mut frame) = (BytesMut::new(), BytesMut::new());
    header.encode(&mut body, R::header_version(version)).expect("the header is valid");
    request.encode(&mut body, version).expect("the request fits its version");
    frame.put_u32(body.len().try_into().expect("the request is smaller than 4 GiB"));
    frame.extend_from_slice(&body);
    frame.freeze()
}
