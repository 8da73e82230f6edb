//! Client for ZooKeeper's native protocol.
//!
//! A key is a znode under `/bench`. A put is a `setData` or a `create`. If one fails, the put and
//! all later puts use the other, because a failed write costs a log entry too. The connected server
//! answers a get from memory without consulting a quorum, so reads are not linearizable.
//!
//! A znode's version serves as its mod revision. A conditional update is a `multi` of a version
//! check and a `setData`. A `multi` has no else branch, so a conflict costs a separate read.
//!
//! A lock is one ephemeral znode owned by the connection's session, which is cheaper than a queue
//! of sequential znodes. A client that finds a lock held retries immediately.

use std::io;

use bytes::BytesMut;
use protocol::{ErrorCode, Item, Response};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use znode::client::code::{BAD_VERSION, NO_NODE, NODE_EXISTS, OK};
use znode::client::flags::{EPHEMERAL, PERSISTENT};
use znode::client::{ANY_VERSION, Reply, Request, Session, result_header, take_packet};
use znode::codes::{Code, op};
use znode::jute::{Decoder, Malformed};

use super::pipeline::{Codec, Pipeline, Step, round_trip};
use super::{Connected, Role, dial, get_response, item, session_response, txn_response};

pub(super) mod session;

const SESSION_TIMEOUT_MS: u32 = 30_000;
const PARENT: &str = "/bench";

#[derive(Default)]
struct Zookeeper {
    last_xid: i32,
    /// A reused buffer for the path of the current request.
    path: Vec<u8>,
    /// Whether the next put expects its znode to be missing.
    is_creating: bool,
}

/// A request that awaits its reply. A variant keeps the request if the next step needs it.
#[derive(Debug, PartialEq)]
enum Pending {
    Set(Request),
    Create(Request),
    Get,
    Txn {
        key: Vec<u8>,
        version: i32,
    },
    /// The read that follows a failed version check.
    GetAfterConflict,
    Lock(Request),
    Unlock,
    Session(Box<Response>),
}

pub(super) async fn connect(addr: &str) -> io::Result<Connected> {
    if !role(addr).await?.is_leader {
        return Ok(Connected::Follower(None));
    }
    let (mut stream, mut zookeeper) = (dial(addr).await?, Zookeeper::default());
    round_trip::<Zookeeper>(&mut stream, |out| Session::new(SESSION_TIMEOUT_MS).encode(0, out))
        .await?;
    let parent = create(PARENT.as_bytes(), b"", PERSISTENT);
    let created = round_trip::<Zookeeper>(&mut stream, |out| zookeeper.send(&parent, out));
    match Reply::decode(created.await?)?.code {
        OK | NODE_EXISTS => Ok(Connected::Leader(Box::new(Pipeline::new(stream, zookeeper)))),
        code => Err(io::Error::other(format!("cannot create {PARENT}: error {code}"))),
    }
}

/// Queries the role and the epoch of the ZooKeeper server at `addr` with the `srvr` command, which
/// needs a separate connection.
pub(super) async fn role(addr: &str) -> io::Result<Role> {
    let (mut stream, mut text) = (dial(addr).await?, String::new());
    stream.write_all(b"srvr").await?;
    stream.read_to_string(&mut text).await?;
    let field = |name| text.lines().find_map(|line| line.strip_prefix(name));
    let zxid = field("Zxid: 0x").and_then(|digits| u64::from_str_radix(digits, 16).ok());
    match field("Mode: ") {
        // The epoch is the upper half of a zxid.
        Some(mode) => Ok(Role {
            is_leader: matches!(mode, "leader" | "standalone"),
            term: zxid.unwrap_or(0) >> 32,
        }),
        None => Err(io::Error::other(format!("unexpected response to `srvr`: {:?}", text.trim()))),
    }
}

impl Zookeeper {
    fn send(&mut self, request: &Request, out: &mut BytesMut) {
        // ZooKeeper reserves negative xids, so the counter wraps to 1.
        self.last_xid = self.last_xid % i32::MAX + 1;
        request.encode(self.last_xid, out);
    }

    /// Sends `request`, and keeps it in the state that `pending` constructs.
    fn start(
        &mut self,
        pending: fn(Request) -> Pending,
        request: Request,
        out: &mut BytesMut,
    ) -> Pending {
        self.send(&request, out);
        pending(request)
    }

    fn path_of(&mut self, key: &[u8]) -> &[u8] {
        self.path.clear();
        self.path.push(b'/');
        self.path.extend_from_slice(key);
        &self.path
    }
}

impl Codec for Zookeeper {
    type Pending = Pending;
    type Message = Decoder;

    fn put(&mut self, key: &[u8], value: &[u8], out: &mut BytesMut) -> Pending {
        if self.is_creating {
            let create = create(self.path_of(key), value, PERSISTENT);
            return self.start(Pending::Create, create, out);
        }
        let set = Request::set_data(self.path_of(key), value, ANY_VERSION);
        self.start(Pending::Set, set, out)
    }

    fn get(&mut self, key: &[u8], out: &mut BytesMut) -> Pending {
        let get = Request::get_data(self.path_of(key), false);
        self.send(&get, out);
        Pending::Get
    }

    fn txn(&mut self, key: &[u8], expected: u64, value: &[u8], out: &mut BytesMut) -> Pending {
        let version = u32::try_from(expected).expect("a version has 32 bits").cast_signed();
        let path = self.path_of(key);
        let steps = [Request::check(path, version), Request::set_data(path, value, ANY_VERSION)];
        self.send(&Request::multi(&steps), out);
        Pending::Txn { key: key.to_vec(), version }
    }

    fn encode_other(&mut self, request: &protocol::Request, out: &mut BytesMut) -> Pending {
        let path_of = |name: &[u8]| [b"/", name, b".lock"].concat();
        if let protocol::Request::LockAcquire { name, .. } = request {
            self.start(Pending::Lock, create(&path_of(name), b"", EPHEMERAL), out)
        } else if let protocol::Request::LockRelease { name, .. } = request {
            self.send(&Request::delete(&path_of(name), ANY_VERSION), out);
            Pending::Unlock
        } else {
            // Turn a session request into a cheap `exists` call. Any ZooKeeper request keeps the
            // connection's session alive.
            self.send(&Request::exists(PARENT, false), out);
            Pending::Session(Box::new(session_response(request)))
        }
    }

    fn decode_frame(input: &mut BytesMut) -> io::Result<Option<Decoder>> {
        Ok(take_packet(input)?)
    }

    fn interpret(
        &mut self,
        pending: Pending,
        message: Decoder,
        out: &mut BytesMut,
    ) -> io::Result<Step<Pending>> {
        let rejection = |error| Step::Done(Response::Error(error));
        let Reply { mut code, mut body, .. } = Reply::decode(message)?;
        if code == OK && matches!(pending, Pending::Txn { .. }) {
            code = multi_code(&mut body)?;
        }
        Ok(match (pending, code) {
            (Pending::Set(_) | Pending::Create(_), OK) => Step::Done(Response::Put { revision: 0 }),
            (Pending::Set(set), NO_NODE) => {
                self.is_creating = true;
                let create = rewrite(set, |path, data| create(path, data, PERSISTENT))?;
                Step::Again(self.start(Pending::Create, create, out))
            }
            (Pending::Create(create), NODE_EXISTS) => {
                self.is_creating = false;
                let set = rewrite(create, |path, data| Request::set_data(path, data, ANY_VERSION))?;
                Step::Again(self.start(Pending::Set, set, out))
            }
            (Pending::Get, OK) => Step::Done(get_response(Some(decode_item(body)?))),
            (Pending::Get, NO_NODE) => Step::Done(get_response(None)),
            (Pending::Txn { version, .. }, OK) => {
                Step::Done(txn_response(true, version.wrapping_add(1).cast_unsigned().into()))
            }
            (Pending::Txn { key, .. }, BAD_VERSION) => {
                self.get(&key, out);
                Step::Again(Pending::GetAfterConflict)
            }
            (Pending::GetAfterConflict, OK) => {
                Step::Done(txn_response(false, decode_item(body)?.mod_revision))
            }
            (Pending::Lock(_), OK) => Step::Done(Response::LockGranted { token: 0 }),
            (Pending::Lock(lock), NODE_EXISTS) => Step::Again(self.start(Pending::Lock, lock, out)),
            (Pending::Unlock, OK) => Step::Done(Response::LockReleased),
            (Pending::Unlock, NO_NODE) => {
                rejection(protocol::Error::not_done(ErrorCode::NotHolder, "the lock has expired"))
            }
            (Pending::Session(response), OK) => Step::Done(*response),
            (_, code) => {
                rejection(protocol::Error::unknown(ErrorCode::Internal, format!("error {code}")))
            }
        })
    }
}

/// A plain `create`, whose reply has no metadata.
fn create(path: &[u8], data: &[u8], flags: i32) -> Request {
    Request::create(path, data, flags).with_opcode(op::CREATE)
}

/// Builds another request from the path and the data with which a `setData` or `create` starts.
fn rewrite(request: Request, build: fn(&[u8], &[u8]) -> Request) -> Result<Request, Malformed> {
    let mut fields = Decoder(request.body.freeze());
    Ok(build(&fields.string()?, &fields.string()?))
}

/// Returns the error code of the first result of a `multi`. The reply's header reports success even
/// if the `multi` was aborted.
fn multi_code(body: &mut Decoder) -> Result<i32, Malformed> {
    Ok(match result_header(body)?.ok_or(Malformed)? {
        // In an aborted `multi`, the operations before the failed one have the code `OK`.
        (op::ERROR, OK) => Code::RuntimeInconsistency as i32,
        (_, code) => code,
    })
}

/// Decodes the value and the version from the reply to `getData`.
fn decode_item(mut body: Decoder) -> Result<Item, Malformed> {
    Ok(item(body.string()?, body.stat()?.version.cast_unsigned().into()))
}

#[cfg(test)]
mod tests {
    use bytes::BufMut;

    use super::*;

    fn response(code: i32, body: &[u8]) -> Decoder {
        let mut message = BytesMut::zeroed(12);
        message.put_i32(code);
        message.put_slice(body);
        Decoder(message.freeze())
    }

    /// Returns a response to `getData` with the value `ab` and the version 7.
    fn data_response() -> Decoder {
        response(OK, &[&b"\0\0\0\x02ab"[..], &[0; 35], &[7], &[0; 32]].concat())
    }

    #[test]
    fn txn_reads_the_version_after_a_conflict() {
        let (mut zookeeper, mut out) = (Zookeeper::default(), BytesMut::new());
        let pending = zookeeper.txn(b"k", 3, b"v", &mut out);
        let aborted = response(OK, b"\xff\xff\xff\xff\0\xff\xff\xff\x99");
        let step = zookeeper.interpret(pending, aborted, &mut out).unwrap();
        assert_eq!(step, Step::Again(Pending::GetAfterConflict));
        let step = zookeeper.interpret(Pending::GetAfterConflict, data_response(), &mut out);
        assert_eq!(step.unwrap(), Step::Done(txn_response(false, 7)));

        let pending = zookeeper.txn(b"k", 7, b"v", &mut out);
        let step = zookeeper.interpret(pending, response(OK, b"\0\0\0\x0d\0\0\0\0\0"), &mut out);
        assert_eq!(step.unwrap(), Step::Done(txn_response(true, 8)));
    }

    #[test]
    fn put_creates_a_missing_znode_and_retries_after_a_lost_race() {
        let (mut zookeeper, mut out) = (Zookeeper::default(), BytesMut::new());
        let mut step = Step::Again(zookeeper.put(b"k", b"v", &mut out));
        let (set, create) = (Request::set_data("/k", b"v", -1), create(b"/k", b"v", PERSISTENT));
        for (xid, request, code) in [(1, &set, NO_NODE), (2, &create, NODE_EXISTS), (3, &set, OK)] {
            let mut expected = BytesMut::new();
            request.encode(xid, &mut expected);
            assert_eq!(out.split(), expected);
            let Step::Again(pending) = step else { panic!("done too soon: {step:?}") };
            step = zookeeper.interpret(pending, response(code, b""), &mut out).unwrap();
        }
        assert_eq!(step, Step::Done(Response::Put { revision: 0 }));
    }

    /// A fill sent a failing `setData` before every `create`.
    #[test]
    fn puts_start_with_a_create_until_a_znode_exists() {
        let (mut zookeeper, mut out) = (Zookeeper::default(), BytesMut::new());
        for (is_create, code) in [(false, NO_NODE), (true, OK), (true, NODE_EXISTS), (false, OK)] {
            let pending = zookeeper.put(b"k", b"v", &mut out);
            assert_eq!(matches!(pending, Pending::Create(_)), is_create);
            zookeeper.interpret(pending, response(code, b""), &mut out).unwrap();
        }
    }

    #[test]
    fn truncated_response_is_an_error() {
        let get =
            |message| Zookeeper::default().interpret(Pending::Get, message, &mut BytesMut::new());
        let whole = data_response();
        assert!((0..whole.0.len()).all(|end| get(Decoder(whole.0.slice(..end))).is_err()));
        assert_eq!(get(whole).unwrap(), Step::Done(get_response(Some(item("ab".into(), 7)))));
    }
}
