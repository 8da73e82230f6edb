//! An HTTP/2 client that sends any headers, and controls its flow control windows.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::{Buf, BytesMut};
use etcd::Code;
use http2::ErrorCode;
use http2::frame::{self, FRAME_BYTES_DEFAULT, Frame, HEAD_BYTES, Head, Setting};
use http2::hpack::{Decoder, Encoder, Field};
use prost::Message;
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
    /// The last stream of each GOAWAY so far.
    go_aways: Vec<u32>,
    /// The payload of the server's PING, until it is acknowledged.
    ping: Option<[u8; 8]>,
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
        let (input, encoder, responses, go_aways, ping) = Default::default();
        let decoder = Decoder::new(1 << 20);
        RawClient {
            socket,
            input,
            output,
            encoder,
            decoder,
            next_stream: 1,
            responses,
            go_aways,
            ping,
        }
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
        self.response(stream).await
    }

    /// Queues a larger window for the connection.
    pub(crate) fn grant(&mut self, bytes: u32) {
        frame::put_window_update(&mut self.output, 0, bytes);
    }

    /// Queues the cancellation of a call.
    pub(crate) fn cancel(&mut self, stream: u32) {
        frame::put_reset(&mut self.output, stream, ErrorCode::CANCEL);
    }

    /// Waits for a PING, and queues its acknowledgement.
    pub(crate) async fn acknowledge_ping(&mut self) {
        self.read_until(|client| client.ping.is_some()).await;
        frame::put_ping(&mut self.output, self.ping.take().unwrap(), true);
    }

    /// Sends the queued frames.
    pub(crate) async fn flush(&mut self) {
        self.socket.write_all_buf(&mut self.output).await.unwrap();
    }

    /// Sends the queued frames, and reads until `count` GOAWAY frames have arrived. Returns the
    /// last stream that the newest one names.
    pub(crate) async fn go_away(&mut self, count: usize) -> u32 {
        self.read_until(|client| client.go_aways.len() >= count).await;
        self.go_aways[count - 1]
    }

    /// Sends the queued frames, and reads until a response has ended.
    pub(crate) async fn response(&mut self, stream: u32) -> &RawResponse {
        self.until(stream, |response| response.is_ended).await
    }

    /// Sends the queued frames, and reads until `condition` holds for the response of `stream`.
    pub(crate) async fn until(
        &mut self,
        stream: u32,
        condition: impl Fn(&RawResponse) -> bool,
    ) -> &RawResponse {
        self.responses.entry(stream).or_default();
        self.read_until(|client| condition(&client.responses[&stream])).await;
        &self.responses[&stream]
    }

    async fn read_until(&mut self, condition: impl Fn(&RawClient) -> bool) {
        self.flush().await;
        while !condition(self) {
            timeout(HANG_TIMEOUT, self.read_frame()).await.expect("the node responds");
        }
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
            Frame::GoAway { last_stream, .. } => self.go_aways.push(last_stream),
            Frame::Ping { payload, is_ack: false } => self.ping = Some(payload),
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

    /// The only message of a call that has succeeded.
    pub(crate) fn message<R: Message + Default>(&self) -> R {
        assert_eq!(self.statuses(), (200, Code::Ok), "{:?}", self.fields);
        R::decode(&self.body[5..]).unwrap()
    }
}
