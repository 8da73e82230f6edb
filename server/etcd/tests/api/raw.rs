//! An HTTP/2 client that sends any headers, and controls its flow control windows.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::{Buf, BytesMut};
use etcd::Code;
use http2::frame::{self, FRAME_BYTES_DEFAULT, Frame, HEAD_BYTES, Head, Setting};
use http2::hpack::{Decoder, Encoder, Field};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::client::HANG_TIMEOUT;

const FRAME_BYTES: usize = FRAME_BYTES_DEFAULT as usize;

/// One connection. The windows of its streams are unlimited, and that of the connection grows only
/// by [`RawClient::grant`].
pub(crate) struct RawClient {
    socket: TcpStream,
    input: BytesMut,
    output: BytesMut,
    encoder: Encoder,
    decoder: Decoder,
    next_stream: u32,
    responses: BTreeMap<u32, RawResponse>,
}

/// What has arrived on one stream.
#[derive(Debug, Default)]
pub(crate) struct RawResponse {
    /// The headers and the trailers.
    pub(crate) fields: BTreeMap<String, String>,
    pub(crate) body: Vec<u8>,
    pub(crate) is_ended: bool,
}

impl RawClient {
    pub(crate) async fn connect(address: SocketAddr) -> RawClient {
        let socket = TcpStream::connect(address).await.unwrap();
        socket.set_nodelay(true).unwrap();
        let mut output = BytesMut::from(&http2::PREFACE[..]);
        frame::put_settings(&mut output, &[(Setting::INITIAL_WINDOW_SIZE, 1 << 30)]);
        let (input, encoder, responses) = Default::default();
        let decoder = Decoder::new(1 << 20);
        RawClient { socket, input, output, encoder, decoder, next_stream: 1, responses }
    }

    /// Queues a call of the KV service. Each of `changes` replaces or adds a header.
    pub(crate) fn start(&mut self, method: &str, changes: &[(&str, &str)], body: &[u8]) -> u32 {
        let stream = self.open(method, changes);
        self.send(stream, body, true);
        stream
    }

    /// Like [`RawClient::start`], but queues only the headers.
    pub(crate) fn open(&mut self, method: &str, changes: &[(&str, &str)]) -> u32 {
        let path = format!("/etcdserverpb.KV/{method}");
        let mut fields = BTreeMap::from([
            (":authority", "localhost"),
            (":method", "POST"),
            (":path", &path),
            (":scheme", "http"),
            ("content-type", "application/grpc"),
        ]);
        fields.extend(changes.iter().copied());
        let fields = fields.iter().map(|(name, it)| Field::literal(name.as_bytes(), it.as_bytes()));
        let (fields, stream) = (fields.collect::<Vec<_>>(), self.next_stream);
        self.next_stream += 2;
        let encode = |out: &mut BytesMut| self.encoder.encode(&fields, out);
        frame::put_headers(&mut self.output, stream, false, FRAME_BYTES, encode);
        stream
    }

    /// Queues a part of a request's body.
    pub(crate) fn send(&mut self, stream: u32, body: &[u8], is_end: bool) {
        frame::put_data(&mut self.output, stream, is_end, FRAME_BYTES, |out| out.extend(body));
    }

    /// Makes one call, as in [`RawClient::start`].
    pub(crate) async fn call(
        &mut self,
        method: &str,
        changes: &[(&str, &str)],
        body: &[u8],
    ) -> &RawResponse {
        let stream = self.start(method, changes, body);
        self.until(stream, |response| response.is_ended).await
    }

    /// Queues a larger window for the connection.
    pub(crate) fn grant(&mut self, bytes: u32) {
        frame::put_window_update(&mut self.output, 0, bytes);
    }

    /// Sends the queued frames, and reads until `condition` holds for the response of `stream`.
    pub(crate) async fn until(
        &mut self,
        stream: u32,
        condition: impl Fn(&RawResponse) -> bool,
    ) -> &RawResponse {
        self.socket.write_all_buf(&mut self.output).await.unwrap();
        while !condition(self.responses.entry(stream).or_default()) {
            timeout(HANG_TIMEOUT, self.read_frame()).await.expect("the node responds");
        }
        &self.responses[&stream]
    }

    async fn read_frame(&mut self) {
        let head = loop {
            match Head::parse(&self.input) {
                Some(head) if self.input.len() >= HEAD_BYTES + head.length => break head,
                _ => assert_ne!(self.socket.read_buf(&mut self.input).await.unwrap(), 0),
            }
        };
        self.input.advance(HEAD_BYTES);
        let payload = self.input.split_to(head.length);
        let response = self.responses.entry(head.stream).or_default();
        #[expect(clippy::wildcard_enum_match_arm, reason = "other frames carry no response")]
        match Frame::parse(head, &payload).unwrap() {
            Frame::Headers { fragment, is_end, .. } => {
                let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
                let visit = |name: &[u8], value: &[u8]| {
                    response.fields.insert(text(name), text(value));
                };
                self.decoder.decode(fragment, visit).unwrap();
                response.is_ended = is_end;
            }
            Frame::Data { data, is_end, .. } => {
                response.body.extend_from_slice(data);
                response.is_ended = is_end;
            }
            Frame::Reset { code, .. } => assert!(response.is_ended, "reset with {code}"),
            _ => {}
        }
    }
}

impl RawResponse {
    /// The HTTP status and the gRPC code.
    pub(crate) fn statuses(&self) -> (u16, Code) {
        let code: usize = self.fields["grpc-status"].parse().unwrap();
        (self.fields[":status"].parse().unwrap(), Code::ALL[code])
    }
}
