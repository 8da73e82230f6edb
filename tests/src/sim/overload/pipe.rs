//! A gRPC connection to the production etcd front end, over a pipe in memory.
//!
//! The front end's tasks have a runtime of their own, whose clock is paused. They run only within
//! [`Pipe::step`], so a run stays deterministic.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use http2::ErrorCode;
use http2::frame::{self, FRAME_BYTES_DEFAULT, Frame, HEAD_BYTES, Head, Setting};
use http2::hpack::{Decoder, Encoder, Field};
use service::Service;
use tokio::io::{AsyncReadExt, AsyncWrite, DuplexStream, duplex};
use tokio::runtime::{Builder, Runtime};
use tokio::task::yield_now;

const FRAME_BYTES: usize = FRAME_BYTES_DEFAULT as usize;
/// What the pipe holds in each direction, like the buffers of a socket.
const PIPE_BYTES: usize = 16 << 10;
/// How often the two sides take turns in one step.
const ROUNDS: usize = 4;

/// The client's end of one connection.
pub(super) struct Pipe {
    runtime: Runtime,
    stream: DuplexStream,
    now_us: u64,
    input: BytesMut,
    output: BytesMut,
    encoder: Encoder,
    decoder: Decoder,
    next_stream: u32,
}

/// What the node has sent on a stream.
#[derive(Debug)]
pub(super) enum Received {
    Data(Bytes),
    /// The end of the call with its gRPC code, or with `None` if the stream was reset.
    End(Option<usize>),
}

impl Pipe {
    /// Connects to `service`. The node may send `window_bytes` on a stream before it needs a grant.
    pub(super) fn open(service: &Arc<Service>, window_bytes: u32, now_us: u64) -> Pipe {
        let mut builder = Builder::new_current_thread();
        let runtime = builder.enable_time().start_paused(true).build().expect("it needs no I/O");
        let (stream, node_end) = duplex(PIPE_BYTES);
        runtime.spawn(etcd::simulated::serve(node_end, Arc::clone(service)));
        let mut output = BytesMut::from(&http2::PREFACE[..]);
        frame::put_settings(&mut output, &[(Setting::INITIAL_WINDOW_SIZE, window_bytes)]);
        frame::put_window_update(&mut output, 0, 1 << 30);
        let (input, encoder, decoder) =
            (BytesMut::new(), Encoder::default(), Decoder::new(1 << 20));
        Pipe { runtime, stream, now_us, input, output, encoder, decoder, next_stream: 1 }
    }

    /// Begins a call of the method at `path`, and returns its stream.
    pub(super) fn start(&mut self, path: &str, timeout_ms: Option<u64>) -> u32 {
        let timeout = timeout_ms.map(|ms| format!("{ms}m"));
        let fields = [
            (":method", "POST"),
            (":scheme", "http"),
            (":authority", "node"),
            (":path", path),
            ("content-type", "application/grpc"),
        ];
        let fields = fields.into_iter().chain(timeout.as_deref().map(|it| ("grpc-timeout", it)));
        let fields: Vec<_> =
            fields.map(|(name, it)| Field::literal(name.as_bytes(), it.as_bytes())).collect();
        let stream = self.next_stream;
        self.next_stream += 2;
        let encode = |out: &mut BytesMut| self.encoder.encode(&fields, out);
        frame::put_headers(&mut self.output, stream, false, FRAME_BYTES, encode);
        stream
    }

    /// Queues a part of a call's request.
    pub(super) fn send(&mut self, stream: u32, body: &[u8], is_end: bool) {
        frame::put_data(&mut self.output, stream, is_end, FRAME_BYTES, |out| out.extend(body));
    }

    pub(super) fn cancel(&mut self, stream: u32) {
        frame::put_reset(&mut self.output, stream, ErrorCode::CANCEL);
    }

    /// Lets the node send `bytes` more on a stream.
    pub(super) fn grant(&mut self, stream: u32, bytes: usize) {
        let bytes = u32::try_from(bytes).expect("no window is that large");
        frame::put_window_update(&mut self.output, stream, bytes);
    }

    /// Advances the front end to `now_us`, and exchanges bytes with it. Takes its output only if
    /// the client `reads`. Returns whether the connection is still open.
    pub(super) fn step(&mut self, now_us: u64, reads: bool) -> bool {
        let elapsed = Duration::from_micros(now_us - std::mem::replace(&mut self.now_us, now_us));
        let Pipe { runtime, stream, input, output, .. } = self;
        runtime.block_on(async {
            tokio::time::advance(elapsed).await;
            for _ in 0..ROUNDS {
                let is_open = poll_fn(|cx| {
                    if !output.is_empty()
                        && let Poll::Ready(Ok(bytes)) =
                            Pin::new(&mut *stream).poll_write(cx, output)
                    {
                        output.advance(bytes);
                    }
                    input.reserve(PIPE_BYTES);
                    let read = std::pin::pin!(stream.read_buf(input));
                    Poll::Ready(!reads || !matches!(read.poll(cx), Poll::Ready(Ok(0) | Err(_))))
                });
                if !is_open.await {
                    return false;
                }
                yield_now().await;
            }
            true
        })
    }

    /// Returns the next data or end of any stream.
    pub(super) fn receive(&mut self) -> Option<(u32, Received)> {
        loop {
            let is_whole = |head: &Head| self.input.len() >= HEAD_BYTES + head.length;
            let head = Head::parse(&self.input).filter(is_whole)?;
            let payload = self.input.split_to(HEAD_BYTES + head.length).split_off(HEAD_BYTES);
            #[expect(clippy::wildcard_enum_match_arm, reason = "other frames need no reaction")]
            match Frame::parse(head, &payload).expect("the node sends valid frames") {
                Frame::Data { stream, data, .. } => {
                    return Some((stream, Received::Data(Bytes::copy_from_slice(data))));
                }
                Frame::Headers { stream, fragment, is_end, .. } => {
                    let mut code = None;
                    let visit = |name: &[u8], value: &[u8]| {
                        if name == b"grpc-status" {
                            code = String::from_utf8_lossy(value).parse().ok();
                        }
                    };
                    self.decoder.decode(fragment, visit).expect("the node sends valid headers");
                    if is_end {
                        return Some((stream, Received::End(code)));
                    }
                }
                Frame::Reset { stream, .. } => return Some((stream, Received::End(None))),
                Frame::Settings(_) => frame::put_settings_ack(&mut self.output),
                Frame::Ping { payload, is_ack: false } => {
                    frame::put_ping(&mut self.output, payload, true);
                }
                _ => {}
            }
        }
    }
}
