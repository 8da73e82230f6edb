//! One session on one ZooKeeper server.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, split};
use tokio::net::TcpStream;
use tokio::time::timeout;
use znode::codes::{Code, op};
use znode::jute::{Decoder, Malformed, put_packet, put_string};

use super::args::Settings;
use super::message::{Read, Reply};

/// The time limit for one reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(20);
const SESSION_TIMEOUT_MS: i32 = 30_000;
/// The size limit for a reply. It allows for a znode with millions of children.
const PACKET_BYTES_MAX: u32 = 256 << 20;

const EVENT_XID: i32 = -1;
const AUTH_XID: i32 = -4;
/// The mode of `addWatch` for a persistent watch of a whole subtree.
const RECURSIVE: i32 = 1;

const OK: i32 = Code::Ok as i32;
const NO_NODE: i32 = Code::NoNode as i32;
const NO_AUTH: i32 = Code::NoAuth as i32;
const AUTH_FAILED: i32 = Code::AuthFailed as i32;
const AUTHENTICATION_REQUIRED: i32 = Code::AuthenticationRequired as i32;
/// Connection loss, operation timeout, session expired, session moved, and throttled.
const TRANSIENT_CODES: [i32; 5] = [-4, -7, -112, -118, -127];

/// The reason why a connection cannot be used any further.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectionError {
    #[error("{}", describe(.0))]
    Io(io::Error),
    #[error("the server closed the connection; it may have no quorum, or may require TLS")]
    Closed,
    #[error("the server did not respond")]
    Timeout,
    #[error("the reply is malformed; is this ZooKeeper's client port?")]
    Malformed(#[from] Malformed),
    #[error("the server requires other credentials; the import supports digest and TLS, not SASL")]
    Unauthenticated,
    #[error("a request failed with error code {0}")]
    Code(i32),
}

trait Stream: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> Stream for S {}

pub(super) struct Connection {
    stream: BufReader<Box<dyn Stream>>,
    /// The highest zxid in any reply.
    zxid: u64,
    /// The paths of the events that the caller has not taken, or `None` without a watch.
    events: Option<BTreeSet<Bytes>>,
}

impl ConnectionError {
    /// Returns whether a later attempt, possibly on another server, may succeed.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            ConnectionError::Io(_) | ConnectionError::Closed | ConnectionError::Timeout => true,
            ConnectionError::Code(code) => TRANSIENT_CODES.contains(code),
            ConnectionError::Malformed(_) | ConnectionError::Unauthenticated => false,
        }
    }
}

impl From<io::Error> for ConnectionError {
    fn from(error: io::Error) -> ConnectionError {
        let is_closed = error.kind() == ErrorKind::UnexpectedEof;
        if is_closed { ConnectionError::Closed } else { ConnectionError::Io(error) }
    }
}

impl Connection {
    /// Opens a session on a server that has applied at least `zxid`, and authenticates.
    pub(super) async fn open(
        server: &str,
        settings: &Settings,
        zxid: u64,
    ) -> Result<Connection, ConnectionError> {
        let opened = timeout(settings.timeout, async {
            let stream = BufReader::new(dial(server, settings).await?);
            let mut connection = Connection { stream, zxid, events: None };
            connection.open_session().await?;
            if let Some(digest) = &settings.digest {
                connection.authenticate(digest).await?;
            }
            Ok(connection)
        });
        opened.await.unwrap_or(Err(ConnectionError::Timeout))
    }

    pub(super) fn zxid(&self) -> u64 {
        self.zxid
    }

    /// Watches the whole tree, unless this connection already does, and discards earlier events.
    pub(super) async fn watch_tree(&mut self) -> Result<(), ConnectionError> {
        if self.events.replace(BTreeSet::new()).is_some() {
            return Ok(());
        }
        let mut request = BytesMut::new();
        put_packet(&mut request, |out| {
            out.put_i32(1);
            out.put_i32(op::ADD_WATCH);
            put_string(out, znode::path::ROOT);
            out.put_i32(RECURSIVE);
        });
        send(&mut self.stream, &request).await?;
        let mut reply = read_reply(&mut self.stream, &mut self.events).await?;
        match read_header(&mut reply, 1, &mut self.zxid)? {
            OK => Ok(()),
            code => Err(ConnectionError::Code(code)),
        }
    }

    pub(super) fn is_watching(&self) -> bool {
        self.events.is_some()
    }

    /// Takes the paths of the events that have arrived. Returns `None` without a watch.
    pub(super) fn take_events(&mut self) -> Option<BTreeSet<Bytes>> {
        self.events.as_mut().map(std::mem::take)
    }

    /// Pipelines the read `R` for each of the `paths`.
    pub(super) async fn read_all<R: Read>(
        &mut self,
        paths: &[Bytes],
    ) -> Result<Vec<Reply<R>>, ConnectionError> {
        let mut requests = BytesMut::new();
        for (xid, path) in (1..).zip(paths) {
            put_packet(&mut requests, |out| {
                out.put_i32(xid);
                out.put_i32(R::OPERATION);
                R::encode(path, out);
            });
        }
        // Read while writing, because a server stops reading while its replies are not taken.
        let ((mut reader, mut writer), zxid) = (split(&mut self.stream), &mut self.zxid);
        let events = &mut self.events;
        let receive = async {
            let mut replies = Vec::with_capacity(paths.len());
            for (xid, _) in (1..).zip(paths) {
                let mut packet = read_reply(&mut reader, events).await?;
                replies.push(match read_header(&mut packet, xid, zxid)? {
                    OK => Reply::Found(R::decode(&mut packet)?),
                    NO_NODE => Reply::Missing,
                    NO_AUTH => Reply::Denied,
                    code => return Err(ConnectionError::Code(code)),
                });
            }
            Ok(replies)
        };
        let ((), replies) = tokio::try_join!(send(&mut writer, &requests), receive)?;
        Ok(replies)
    }

    pub(super) async fn close(mut self) -> Result<(), ConnectionError> {
        let request = |out: &mut BytesMut| {
            out.put_i32(1);
            out.put_i32(op::CLOSE_SESSION);
        };
        self.exchange(request).await.map(drop)
    }

    async fn open_session(&mut self) -> Result<(), ConnectionError> {
        let (protocol_version, zxid, session, is_read_only) = (0, self.zxid, 0, 0);
        let request = |out: &mut BytesMut| {
            out.put_i32(protocol_version);
            out.put_u64(zxid);
            out.put_i32(SESSION_TIMEOUT_MS);
            out.put_u64(session);
            put_string(out, &[0; 16]);
            out.put_u8(is_read_only);
        };
        let mut reply = self.exchange(request).await?;
        let (_protocol_version, timeout_ms) = (reply.i32()?, reply.i32()?);
        if timeout_ms > 0 { Ok(()) } else { Err(ConnectionError::Closed) }
    }

    async fn authenticate(&mut self, digest: &str) -> Result<(), ConnectionError> {
        let request = |out: &mut BytesMut| {
            let unused_type = 0;
            for number in [AUTH_XID, op::AUTH, unused_type] {
                out.put_i32(number);
            }
            put_string(out, b"digest");
            put_string(out, digest.as_bytes());
        };
        let mut reply = self.exchange(request).await?;
        match read_header(&mut reply, AUTH_XID, &mut self.zxid)? {
            OK => Ok(()),
            code => Err(ConnectionError::Code(code)),
        }
    }

    async fn exchange(
        &mut self,
        encode: impl FnOnce(&mut BytesMut),
    ) -> Result<Decoder, ConnectionError> {
        let mut request = BytesMut::new();
        put_packet(&mut request, encode);
        send(&mut self.stream, &request).await?;
        read_packet(&mut self.stream).await
    }
}

fn describe(error: &io::Error) -> String {
    tls::refusal(error).unwrap_or_else(|| error.to_string())
}

async fn dial(server: &str, settings: &Settings) -> io::Result<Box<dyn Stream>> {
    let stream = TcpStream::connect(server).await?;
    stream.set_nodelay(true)?;
    let Some(tls) = &settings.tls else { return Ok(Box::new(stream)) };
    let host = server.rsplit_once(':').map_or(server, |(host, _)| host).trim_matches(['[', ']']);
    Ok(Box::new(tls.connect(host, stream).await?))
}

async fn send(to: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> Result<(), ConnectionError> {
    to.write_all(bytes).await?;
    Ok(to.flush().await?)
}

/// Reads the next reply, and adds the paths of the events before it to `events`.
async fn read_reply(
    from: &mut (impl AsyncRead + Unpin),
    events: &mut Option<BTreeSet<Bytes>>,
) -> Result<Decoder, ConnectionError> {
    loop {
        let packet = read_packet(from).await?;
        let mut event = Decoder(packet.0.clone());
        if event.i32()? != EVENT_XID {
            return Ok(packet);
        }
        let (_zxid, _code, _kind, _state) =
            (event.i64()?, event.i32()?, event.i32()?, event.i32()?);
        // An event about the session's state has no path.
        if let Some(path) = event.buffer()?.filter(|path| !path.is_empty()) {
            events.as_mut().ok_or(Malformed)?.insert(path);
        }
    }
}

/// Reads one packet. The buffer grows as data arrives, so a wrong length allocates nothing.
async fn read_packet(from: &mut (impl AsyncRead + Unpin)) -> Result<Decoder, ConnectionError> {
    let packet = timeout(REPLY_TIMEOUT, async {
        let length = from.read_u32().await?;
        if length > PACKET_BYTES_MAX {
            return Err(Malformed.into());
        }
        let mut body = Vec::new();
        if from.take(length.into()).read_to_end(&mut body).await? < length as usize {
            return Err(ConnectionError::Closed);
        }
        Ok(Decoder(body.into()))
    });
    packet.await.unwrap_or(Err(ConnectionError::Timeout))
}

/// Takes the header of the reply to request `xid`, raises `zxid`, and returns the error code.
fn read_header(packet: &mut Decoder, xid: i32, zxid: &mut u64) -> Result<i32, ConnectionError> {
    let (answered, reported, code) = (packet.i32()?, packet.i64()?, packet.i32()?);
    if matches!(code, AUTH_FAILED | AUTHENTICATION_REQUIRED) {
        return Err(ConnectionError::Unauthenticated);
    }
    if answered != xid {
        return Err(Malformed.into());
    }
    // A reply that has no zxid reports -1.
    *zxid = (*zxid).max(reported.try_into().unwrap_or(0));
    Ok(code)
}

#[cfg(test)]
mod tests {
    use super::*;

    type Data = Option<Bytes>;

    fn reply(xid: i32, zxid: i64, code: i32, body: &[u8]) -> Vec<u8> {
        let mut packet = BytesMut::new();
        put_packet(&mut packet, |out| {
            out.put_i32(xid);
            out.put_i64(zxid);
            out.put_i32(code);
            out.put_slice(body);
        });
        packet.into()
    }

    /// Reads `count` znodes from a server that sends `replies` and then closes the connection.
    async fn read(
        count: usize,
        replies: &[u8],
    ) -> Result<(Vec<Reply<Data>>, u64), ConnectionError> {
        let stream = tokio::io::join(io::Cursor::new(replies.to_vec()), tokio::io::sink());
        let mut connection =
            Connection { stream: BufReader::new(Box::new(stream)), zxid: 0, events: None };
        let replies = connection.read_all(&vec![Bytes::from_static(b"/a"); count]).await?;
        Ok((replies, connection.zxid()))
    }

    #[tokio::test]
    async fn replies_distinguish_null_data_missing_znodes_and_denied_reads() {
        let replies =
            [reply(1, 7, OK, &[0xff; 4]), reply(2, 9, NO_NODE, &[]), reply(3, -1, NO_AUTH, &[])];
        let expected = vec![Reply::Found(None), Reply::Missing, Reply::Denied];
        assert_eq!(read(3, &replies.concat()).await.unwrap(), (expected, 9));
    }

    #[tokio::test]
    async fn events_between_replies_are_collected() {
        let event = |path: &[u8]| reply(EVENT_XID, -1, OK, &[&[0; 11], &[2][..], path].concat());
        let null = [0xff; 4];
        let replies = [
            reply(1, 7, OK, &[]),
            event(b"/b"),
            reply(1, 8, OK, &null),
            event(b"/c"),
            event(b"/b"),
        ];
        let replies = [replies.concat(), reply(2, 9, OK, &null)].concat();
        let stream = tokio::io::join(io::Cursor::new(replies), tokio::io::sink());
        let mut connection =
            Connection { stream: BufReader::new(Box::new(stream)), zxid: 0, events: None };
        assert_eq!(connection.take_events(), None);
        connection.watch_tree().await.unwrap();
        connection.read_all::<Data>(&["/a".into(), "/a".into()]).await.unwrap();
        assert_eq!(connection.take_events(), Some(["/b".into(), "/c".into()].into()));
        assert_eq!(connection.take_events(), Some(BTreeSet::new()));
    }

    #[tokio::test]
    async fn truncated_reply_is_retried_and_malformed_reply_is_not() {
        let whole = reply(1, 7, OK, b"\0\0\0\x01x");
        for end in 0..whole.len() {
            assert!(read(1, &whole[..end]).await.unwrap_err().is_transient(), "{end}");
        }
        let http = b"HTTP/1.1 400 Bad Request\r\n".to_vec();
        for malformed in [http, reply(2, 7, OK, &[0; 4]), reply(1, 7, OK, b"\0\0\0\x02x")] {
            assert!(matches!(read(1, &malformed).await, Err(ConnectionError::Malformed(_))));
        }
    }
}
