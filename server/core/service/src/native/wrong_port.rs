//! Tells a gRPC client, such as `etcdctl`, that it has connected to the native port.
//!
//! Such a client would treat a native error frame as a network failure and retry until its deadline.
//! This module speaks just enough HTTP/2 to fail each call with a message that names the right port.

use std::io;

use bytes::{Buf, BufMut, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use crate::limits::transport::HANDSHAKE_TIMEOUT;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

const FRAME_HEADER_BYTES: usize = 9;
/// HTTP/2's default limit on the payload of a frame.
const PAYLOAD_BYTES_MAX: u64 = 16 << 10;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const ACK: u8 = 1;
const END_STREAM_AND_HEADERS: u8 = 5;

/// The response to every call. gRPC status 12 is `UNIMPLEMENTED`.
const RESPONSE: [(&str, &str); 4] = [
    (":status", "200"),
    ("content-type", "application/grpc"),
    ("grpc-status", "12"),
    ("grpc-message", "this is holdfast's native port; etcd clients need the port of --etcd-listen"),
];

/// Whether `input`, which is not a valid native frame, starts an HTTP/2 connection.
pub(super) fn is_http2(input: &[u8]) -> bool {
    input.starts_with(&PREFACE[..4])
}

/// Whether `input` starts like the first request of a Kafka client: a length below 64 KiB, and the
/// API `Metadata`, `SaslHandshake` or `ApiVersions`. Such a client cannot be sent an error.
pub(super) fn is_kafka(input: &[u8]) -> bool {
    matches!(input, [0, 0, _, _, 0, 3 | 17 | 18, ..])
}

/// Fails all calls of a connection whose first bytes are in `input`.
pub(super) async fn serve(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    input: BytesMut,
) -> io::Result<()> {
    timeout(HANDSHAKE_TIMEOUT, fail_calls(stream, &input)).await.unwrap_or(Ok(()))
}

async fn fail_calls(stream: impl AsyncRead + AsyncWrite, input: &[u8]) -> io::Result<()> {
    let (read, mut write) = tokio::io::split(stream);
    let mut read = AsyncReadExt::chain(input, read);
    read.read_exact(&mut [0; PREFACE.len()]).await?;
    let mut reply = frame(SETTINGS, 0, 0, &[]);
    loop {
        write.write_all(&reply).await?;
        write.flush().await?;
        let mut header = [0; FRAME_HEADER_BYTES];
        read.read_exact(&mut header).await?;
        let mut header = &header[..];
        let (length, kind, flags) = (header.get_uint(3), header.get_u8(), header.get_u8());
        if length > PAYLOAD_BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        tokio::io::copy(&mut (&mut read).take(length), &mut tokio::io::sink()).await?;
        reply = match kind {
            SETTINGS if flags & ACK == 0 => frame(SETTINGS, ACK, 0, &[]),
            HEADERS => frame(HEADERS, END_STREAM_AND_HEADERS, header.get_u32(), &response()),
            _ => Vec::new(),
        };
    }
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut frame = Vec::new();
    frame.put_uint(payload.len() as u64, 3);
    frame.put_slice(&[kind, flags]);
    frame.put_u32(stream);
    frame.put_slice(payload);
    frame
}

/// Encodes [`RESPONSE`] as HPACK literals, which need no compression state.
fn response() -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in RESPONSE {
        block.put_u8(0);
        for text in [name, value] {
            // Write the length as a single byte, which HPACK allows for lengths below 127.
            block.put_i8(text.len().try_into().expect("the text is short"));
            block.put_slice(text.as_bytes());
        }
    }
    block
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_call_fails_with_the_name_of_the_right_port() {
        let (mut client, mut server) = tokio::io::duplex(4096);
        let (start, rest) = PREFACE.split_at(16);
        let frames = [rest, &frame(SETTINGS, 0, 0, &[0; 6]), &frame(HEADERS, 4, 3, b"ignored")];
        client.write_all(&frames.concat()).await.unwrap();
        client.shutdown().await.unwrap();
        assert!(is_http2(start));
        serve(&mut server, start.into()).await.unwrap_err();
        drop(server);
        let mut output = Vec::new();
        client.read_to_end(&mut output).await.unwrap();
        let (settings, headers) = output.split_at(2 * FRAME_HEADER_BYTES);
        assert_eq!(settings, b"\0\0\0\x04\0\0\0\0\0\0\0\0\x04\x01\0\0\0\0");
        assert!(headers[3..].starts_with(b"\x01\x05\0\0\0\x03\0\x07:status\x03200"));
        assert!(headers.ends_with(b"--etcd-listen"));
    }
}
