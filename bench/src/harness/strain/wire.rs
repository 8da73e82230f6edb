//! One connection to any API, with the freedom to misbehave: it sends any number of requests, and
//! reads only when asked.
//!
//! Keys are paths such as `/parent/00000001`, which every API accepts.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::Poll;

use base64ct::{Base64, Encoding};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use clap::ValueEnum;
use etcd_api::client::method::{self, Method};
use etcd_api::{PutRequest, RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use prost::Message;
use protocol::{
    Consistency, Hello, IfNotLeader, KeyRange, Login, Origin, Request, Response, Scan,
    StreamRequest, Watch, frame, kind,
};
use serde_json::{Value, json};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use znode::client::{self as zookeeper, ANY_VERSION, Reply, code, flags, take_packet, xid};

use crate::args::display_as_name;
use crate::targets::etcd::grpc::{CallId, Connection, Event};
use crate::targets::etcd::protobuf::Encode;
use crate::targets::pipeline::read_some;

/// A way to reach a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Api {
    Native,
    Etcd,
    /// etcd's JSON gateway
    Gateway,
    Zookeeper,
}

display_as_name!(Api);

/// The client ports of one node.
#[derive(Debug, Clone)]
pub(super) struct Addresses {
    pub(super) native: String,
    pub(super) etcd: String,
    pub(super) zookeeper: String,
}

/// A request. The first six exist in every API.
#[derive(Clone)]
pub(super) enum Op {
    /// Writes a new key.
    Create(Bytes, Bytes),
    /// Overwrites a key.
    Put(Bytes, Bytes),
    Get(Bytes),
    /// Reads the keys below a parent. The native API returns one page, and ZooKeeper's only names.
    List(&'static str),
    Watch(Bytes),
    WatchBelow(&'static str),
    Native(Request),
    Etcd(Method, Rc<dyn Encode>),
    Zookeeper(zookeeper::Request),
}

/// The body of a successful response, or the text of an error response.
pub(super) type Answer = Result<Bytes, String>;

pub(super) enum Wire {
    Plain(Plain),
    /// A gRPC connection, and its watch stream if it has one.
    Grpc(Box<Connection<()>>, Option<CallId>),
}

/// A connection that writes its requests one after the other.
pub(super) struct Plain {
    api: Api,
    socket: TcpStream,
    out: BytesMut,
    input: BytesMut,
    last_id: u16,
}

impl Addresses {
    pub(super) fn of(&self, api: Api) -> &str {
        match api {
            Api::Native => &self.native,
            Api::Etcd | Api::Gateway => &self.etcd,
            Api::Zookeeper => &self.zookeeper,
        }
    }
}

impl Op {
    pub(super) fn etcd(method: Method, request: impl Encode + 'static) -> Op {
        Op::Etcd(method, Rc::new(request))
    }
}

/// The first key below `parent`, and the first key after them.
pub(super) fn below(parent: &str) -> (Bytes, Bytes) {
    (format!("{parent}/").into(), format!("{parent}0").into())
}

/// The keys below `parent`.
pub(super) fn range_below(parent: &str) -> KeyRange {
    KeyRange::prefix(below(parent).0)
}

impl Wire {
    /// Performs the handshake of `api`. Only the native API and ZooKeeper's can log in.
    pub(super) async fn open(
        api: Api,
        socket: TcpStream,
        session_timeout_ms: u32,
        login: Option<(&str, &str)>,
    ) -> io::Result<Wire> {
        if api == Api::Etcd {
            return Ok(Wire::Grpc(Box::new(Connection::over(socket).await?), None));
        }
        let (out, input) = Default::default();
        let mut plain = Plain { api, socket, out, input, last_id: 1 };
        if api == Api::Native {
            let hello = Hello::new("holdfast-bench");
            match login {
                Some((user, password)) => {
                    let login = Login::Password { user: user.into(), password: password.into() };
                    login.encode_into(&hello, 1, &mut plain.out);
                }
                None => hello.encode_into(1, &mut plain.out),
            }
            plain.receive().await?.map_err(io::Error::other)?;
        } else if api == Api::Zookeeper {
            zookeeper::Session::new(session_timeout_ms).encode(0, &mut plain.out);
            while take_packet(&mut plain.input)?.is_none() {
                plain.exchange().await?;
            }
            if let Some((user, password)) = login {
                let auth = zookeeper::Request::auth("digest", &format!("{user}:{password}"));
                auth.encode(xid::AUTH, &mut plain.out);
                plain.receive().await?.map_err(io::Error::other)?;
            }
        }
        Ok(Wire::Plain(plain))
    }

    /// Queues a request. Requires: the API can express it.
    pub(super) fn send(&mut self, op: Op) {
        let (connection, watch_stream) = match self {
            Wire::Plain(plain) => return plain.send(op),
            Wire::Grpc(connection, watch_stream) => (connection, watch_stream),
        };
        let (key, end) = match op {
            Op::Create(key, value) | Op::Put(key, value) => {
                return connection.call(method::PUT, &PutRequest::new(key, value), ());
            }
            Op::Get(key) => return connection.call(method::RANGE, &RangeRequest::new(key, ""), ()),
            Op::List(parent) => {
                let (key, end) = below(parent);
                return connection.call(method::RANGE, &RangeRequest::new(key, end), ());
            }
            Op::Etcd(method, request) => return connection.call(method, &*request, ()),
            Op::Watch(key) => (key, Bytes::new()),
            Op::WatchBelow(parent) => below(parent),
            Op::Native(_) | Op::Zookeeper(_) => unreachable!("the request is for another API"),
        };
        let create = WatchRequest::from(WatchCreateRequest::new(key, end));
        match watch_stream {
            Some(stream) => connection.send(*stream, &create),
            None => *watch_stream = Some(connection.stream(method::WATCH, &create, ())),
        }
    }

    /// Sends the queued requests, and returns the next response or watch event. This method is
    /// cancel safe.
    pub(super) async fn receive(&mut self) -> io::Result<Answer> {
        match self {
            Wire::Plain(plain) => plain.receive().await,
            Wire::Grpc(connection, _) => Ok(match connection.event().await? {
                Event::Ended((), response) => response.map_err(|error| error.to_string()),
                Event::Message(message) => match WatchResponse::decode(message.clone())? {
                    response if response.canceled => Err(response.cancel_reason),
                    _ => Ok(message),
                },
            }),
        }
    }

    /// Performs one request. An error response is an error. Requires: no other request is open.
    pub(super) async fn call(&mut self, op: Op) -> io::Result<Bytes> {
        self.send(op);
        self.receive().await?.map_err(io::Error::other)
    }

    /// Sends requests without reading.
    pub(super) async fn send_only(&mut self, ops: Vec<Op>) -> io::Result<()> {
        for op in ops {
            self.send(op);
        }
        match self {
            Wire::Plain(plain) => plain.socket.write_all_buf(&mut plain.out).await,
            Wire::Grpc(connection, _) => connection.flush().await,
        }
    }

    /// Removes the last byte of the queued requests. Requires: the API is not gRPC.
    pub(super) fn withhold_last_byte(&mut self) {
        let Wire::Plain(Plain { out, .. }) = self else { unreachable!("gRPC has frames") };
        out.truncate(out.len() - 1);
    }
}

impl Plain {
    fn send(&mut self, op: Op) {
        // ZooKeeper reserves negative IDs, and the native protocol 0. Neither minds a repeated one.
        self.last_id = self.last_id.checked_add(1).unwrap_or(1);
        match self.api {
            Api::Native => put_native(op, self.last_id.into(), &mut self.out),
            Api::Zookeeper => to_zookeeper(op).encode(self.last_id.into(), &mut self.out),
            Api::Gateway => put_json(op, &mut self.out),
            Api::Etcd => unreachable!("gRPC has its own connection"),
        }
    }

    async fn receive(&mut self) -> io::Result<Answer> {
        loop {
            let answer = match self.api {
                Api::Native => take_native(&mut self.input)?,
                Api::Zookeeper => take_zookeeper(&mut self.input)?,
                Api::Etcd | Api::Gateway => take_http(&mut self.input)?,
            };
            match answer {
                Some(answer) => return Ok(answer),
                None => self.exchange().await?,
            }
        }
    }

    /// Writes what the socket accepts until some bytes arrive.
    async fn exchange(&mut self) -> io::Result<()> {
        poll_fn(|cx| {
            while !self.out.is_empty()
                && let Poll::Ready(written) = Pin::new(&mut self.socket).poll_write(cx, &self.out)
            {
                self.out.advance(written?);
            }
            pin!(read_some(&mut self.socket, &mut self.input)).poll(cx)
        })
        .await
    }
}

fn put_native(op: Op, id: u64, out: &mut BytesMut) {
    let mut watch = |range| StreamRequest::Open(Watch::new(range)).encode_into(id, out);
    let request = match op {
        Op::Create(key, value) | Op::Put(key, value) => {
            Request::Put { origin: Origin::NONE, key, value }
        }
        Op::Get(key) => Request::Get { consistency: Consistency::default(), key },
        Op::List(parent) => Request::Scan(Scan::new(range_below(parent))),
        Op::Watch(key) => return watch(KeyRange::key(key)),
        Op::WatchBelow(parent) => return watch(range_below(parent)),
        Op::Native(request) => request,
        Op::Etcd(..) | Op::Zookeeper(_) => unreachable!("the request is for another API"),
    };
    request.encode_for(IfNotLeader::Relay, id, out);
}

fn to_zookeeper(op: Op) -> zookeeper::Request {
    match op {
        Op::Create(key, value) => zookeeper::Request::create(&key, &value, flags::PERSISTENT),
        Op::Put(key, value) => zookeeper::Request::set_data(&key, &value, ANY_VERSION),
        Op::Get(key) => zookeeper::Request::get_data(&key, false),
        Op::List(parent) => zookeeper::Request::get_children(parent, false),
        Op::Watch(key) => zookeeper::Request::exists(&key, true),
        Op::WatchBelow(parent) => zookeeper::Request::add_watch(parent, true),
        Op::Zookeeper(request) => request,
        Op::Native(_) | Op::Etcd(..) => unreachable!("the request is for another API"),
    }
}

fn put_json(op: Op, out: &mut BytesMut) {
    let text = |bytes: &Bytes| Base64::encode_string(bytes);
    let key = |key| json!({ "key": text(&key) });
    let range = |(key, end)| json!({ "key": text(&key), "range_end": text(&end) });
    let (path, body): (&str, Value) = match op {
        Op::Create(key, value) | Op::Put(key, value) => {
            ("kv/put", json!({ "key": text(&key), "value": text(&value) }))
        }
        Op::Get(name) => ("kv/range", key(name)),
        Op::List(parent) => ("kv/range", range(below(parent))),
        Op::Watch(name) => ("watch", json!({ "create_request": key(name) })),
        Op::WatchBelow(parent) => ("watch", json!({ "create_request": range(below(parent)) })),
        Op::Native(_) | Op::Etcd(..) | Op::Zookeeper(_) => {
            unreachable!("the request is for another API")
        }
    };
    let body = body.to_string();
    let length = body.len();
    let head =
        format!("POST /v3/{path} HTTP/1.1\r\nHost: node\r\nContent-Length: {length}\r\n\r\n");
    out.put_slice(head.as_bytes());
    out.put_slice(body.as_bytes());
}

fn take_native(input: &mut BytesMut) -> io::Result<Option<Answer>> {
    let Some(frame) = frame::decode(input, u32::MAX).map_err(io::Error::other)? else {
        return Ok(None);
    };
    if frame.header.kind != kind::ERROR {
        return Ok(Some(Ok(frame.body)));
    }
    let Ok(Response::Error(error)) = Response::decode(kind::ERROR, frame.body) else {
        return Err(io::Error::other("malformed error response"));
    };
    Ok(Some(Err(error.to_string())))
}

fn take_zookeeper(input: &mut BytesMut) -> io::Result<Option<Answer>> {
    let Some(packet) = take_packet(input)? else { return Ok(None) };
    let Reply { code, body, .. } = Reply::decode(packet)?;
    Ok(Some(if code == code::OK { Ok(body.0) } else { Err(format!("error {code}")) }))
}

/// Removes the first HTTP/1.1 response. A response without a length ends with its headers, so a
/// caller cannot read a stream.
fn take_http(input: &mut BytesMut) -> io::Result<Option<Answer>> {
    let Some(head_bytes) = input.windows(4).position(|it| it == b"\r\n\r\n") else {
        return Ok(None);
    };
    let head = String::from_utf8_lossy(&input[..head_bytes]).to_ascii_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length:"));
    let length = length.map_or(Ok(0), |text| text.trim().parse()).map_err(io::Error::other)?;
    if input.len() - head_bytes - 4 < length {
        return Ok(None);
    }
    input.advance(head_bytes + 4);
    let body = input.split_to(length).freeze();
    let is_ok = head.starts_with("http/1.1 200");
    Ok(Some(if is_ok { Ok(body) } else { Err(String::from_utf8_lossy(&body).into_owned()) }))
}
