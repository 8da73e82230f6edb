//! One session on one ZooKeeper server.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, split};
use tokio::time::timeout;
use znode::client::code::{AUTH_FAILED, AUTHENTICATION_REQUIRED, NO_AUTH, NO_NODE, OK};
use znode::client::{self, Request, Session, xid};
use znode::jute::{Decoder, Malformed};

use super::args::Settings;
use super::message::{Read, Reply};
use crate::connect::dial;
use crate::timing::REPLY_TIMEOUT;

const SESSION_TIMEOUT_MS: u32 = 30_000;
/// The size limit for a reply. It allows for a znode with millions of children.
const PACKET_BYTES_MAX: u32 = 256 << 20;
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
            let mut connection = Connection::new(dial(server, settings.tls.as_ref()).await?, zxid);
            connection.open_session().await?;
            if let Some(digest) = &settings.digest {
                connection.call(xid::AUTH, &Request::auth("digest", digest)).await?;
            }
            Ok(connection)
        });
        opened.await.unwrap_or(Err(ConnectionError::Timeout))
    }

    fn new(stream: impl Stream + 'static, zxid: u64) -> Connection {
        Connection { stream: BufReader::new(Box::new(stream)), zxid, events: None }
    }

    pub(super) fn zxid(&self) -> u64 {
        self.zxid
    }

    /// Watches the whole tree, unless this connection already does, and discards earlier events.
    pub(super) async fn watch_tree(&mut self) -> Result<(), ConnectionError> {
        if self.events.replace(BTreeSet::new()).is_some() {
            return Ok(());
        }
        self.call(1, &Request::add_watch(znode::path::ROOT, true)).await
    }

    pub(super) fn is_watching(&self) -> bool {
        self.events.is_some()
    }

    /// Takes the paths of the events that have arrived. Returns `None` without a watch.
    pub(super) fn take_events(&mut self) -> Option<BTreeSet<Bytes>> {
        self.events.as_mut().map(std::mem::take)
    }

    /// Pipelines the read `R` for each of the `subjects`.
    pub(super) async fn read_all<S, R: Read<S>>(
        &mut self,
        subjects: &[S],
    ) -> Result<Vec<Reply<R>>, ConnectionError> {
        let mut requests = BytesMut::new();
        for (xid, subject) in (1..).zip(subjects) {
            R::request(subject).encode(xid, &mut requests);
        }
        // Read while writing, because a server stops reading while its replies are not taken.
        let ((mut reader, mut writer), zxid) = (split(&mut self.stream), &mut self.zxid);
        let events = &mut self.events;
        let receive = async {
            let mut replies = Vec::with_capacity(subjects.len());
            for (xid, _) in (1..).zip(subjects) {
                let mut reply = read_reply(&mut reader, xid, zxid, events).await?;
                replies.push(match reply.code {
                    OK => Reply::Found(R::decode(&mut reply.body)?),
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
        self.call(1, &Request::close()).await
    }

    async fn open_session(&mut self) -> Result<(), ConnectionError> {
        let mut handshake = BytesMut::new();
        Session::new(SESSION_TIMEOUT_MS).encode(self.zxid, &mut handshake);
        send(&mut self.stream, &handshake).await?;
        let session = Session::decode(read_packet(&mut self.stream).await?)?;
        if session.timeout_ms > 0 { Ok(()) } else { Err(ConnectionError::Closed) }
    }

    /// Sends one request that must succeed, and discards its result.
    async fn call(&mut self, xid: i32, request: &Request) -> Result<(), ConnectionError> {
        let mut packet = BytesMut::new();
        request.encode(xid, &mut packet);
        send(&mut self.stream, &packet).await?;
        match read_reply(&mut self.stream, xid, &mut self.zxid, &mut self.events).await?.code {
            OK => Ok(()),
            code => Err(ConnectionError::Code(code)),
        }
    }
}

fn describe(error: &io::Error) -> String {
    tls::refusal(error).unwrap_or_else(|| error.to_string())
}

async fn send(to: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> Result<(), ConnectionError> {
    to.write_all(bytes).await?;
    Ok(to.flush().await?)
}

/// Reads the reply to request `xid` and raises `zxid`. Adds the paths of earlier events to `events`.
async fn read_reply(
    from: &mut (impl AsyncRead + Unpin),
    xid: i32,
    zxid: &mut u64,
    events: &mut Option<BTreeSet<Bytes>>,
) -> Result<client::Reply, ConnectionError> {
    loop {
        let reply = client::Reply::decode(read_packet(from).await?)?;
        match reply.event()? {
            Some(event) if event.path.is_empty() => {}
            Some(event) => _ = events.as_mut().ok_or(Malformed)?.insert(event.path.into()),
            None if matches!(reply.code, AUTH_FAILED | AUTHENTICATION_REQUIRED) => {
                return Err(ConnectionError::Unauthenticated);
            }
            None if reply.xid != xid => return Err(Malformed.into()),
            None => {
                *zxid = reply.raise(*zxid);
                return Ok(reply);
            }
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

#[cfg(test)]
mod tests {
    use bytes::BufMut;
    use znode::jute::put_packet;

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
        let mut connection = Connection::new(stream, 0);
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
        let event = |path: &[u8]| reply(xid::EVENT, -1, OK, &[&[0; 11], &[2][..], path].concat());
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
        let mut connection = Connection::new(stream, 0);
        assert_eq!(connection.take_events(), None);
        connection.watch_tree().await.unwrap();
        connection.read_all::<Bytes, Data>(&["/a".into(), "/a".into()]).await.unwrap();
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
