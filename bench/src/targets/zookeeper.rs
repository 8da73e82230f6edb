//! Client for ZooKeeper's native protocol, which uses length-prefixed big-endian records.
//!
//! A key is a znode under `/bench`. A put sets the znode, and creates it if it does not exist. The
//! connected server answers a get from memory without consulting a quorum, so reads are not
//! linearizable.
//!
//! A znode's version serves as its mod revision. A conditional update is a `multi` of a version
//! check and a `setData`. A `multi` has no else branch, so a conflict costs a separate read.
//!
//! A lock is one ephemeral znode owned by the connection's session, which is cheaper than a queue
//! of sequential znodes. A client that finds a lock held retries immediately.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use protocol::{ErrorCode, Item, Request, Response};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::pipeline::{Codec, Pipeline, Step, round_trip};
use super::{Connected, Role, dial, get_response, item, malformed, session_response, txn_response};

pub(super) mod session;

const OP_CREATE: i32 = 1;
const OP_DELETE: i32 = 2;
const OP_EXISTS: i32 = 3;
const OP_GET_DATA: i32 = 4;
const OP_SET_DATA: i32 = 5;
const OP_GET_CHILDREN: i32 = 8;
const OP_PING: i32 = 11;
const OP_CHECK: i32 = 13;
const OP_MULTI: i32 = 14;
/// The opcode in the header that ends a `multi`.
const OP_NONE: i32 = -1;

const OK: i32 = 0;
const RUNTIME_INCONSISTENCY: i32 = -2;
const NO_NODE: i32 = -101;
const BAD_VERSION: i32 = -103;
const NODE_EXISTS: i32 = -110;

const PERSISTENT: i32 = 0;
const EPHEMERAL: i32 = 1;
const EPHEMERAL_SEQUENTIAL: i32 = 3;
const ANY_VERSION: i32 = -1;
const ALL_PERMISSIONS: i32 = 31;
const NO_WATCH: u8 = 0;
const WATCH: u8 = 1;

const SESSION_TIMEOUT_MS: i32 = 30_000;
const LENGTH_BYTES: usize = 4;
/// The offset of the version in a `Stat` record, after two zxids and two timestamps.
const STAT_VERSION_OFFSET: usize = 32;
const PARENT: &[u8] = b"bench";

#[derive(Default)]
struct Zookeeper {
    last_xid: i32,
}

/// The state that resumes a session on a new connection. The default opens a new session.
#[derive(Default)]
struct Credentials {
    last_zxid_seen: i64,
    session: i64,
    password: [u8; 16],
}

/// The encoded path and value of a znode: the common prefix of `setData` and `create` requests.
#[derive(Debug, PartialEq)]
struct Znode(BytesMut);

#[derive(Debug, PartialEq)]
enum Pending {
    Set(Znode),
    Create(Znode),
    Get,
    Txn {
        key: Vec<u8>,
        version: i32,
    },
    /// The read that follows a failed version check.
    GetAfterConflict,
    Lock(Znode),
    Unlock,
    Session(Box<Response>),
}

pub(super) async fn connect(addr: &str) -> io::Result<Connected> {
    if !role(addr).await?.is_leader {
        return Ok(Connected::Follower(None));
    }
    let (mut stream, mut zookeeper) = (dial(addr).await?, Zookeeper::default());
    let open = |out: &mut BytesMut| open_session(&Credentials::default(), SESSION_TIMEOUT_MS, out);
    round_trip::<Zookeeper>(&mut stream, open).await?;
    let parent = Znode::new(PARENT, b"");
    let created =
        round_trip::<Zookeeper>(&mut stream, |out| zookeeper.create(&parent, PERSISTENT, out));
    match take_code(&mut created.await?)? {
        OK | NODE_EXISTS => Ok(Connected::Leader(Box::new(Pipeline::new(stream, zookeeper)))),
        code => Err(io::Error::other(format!("cannot create /bench: error {code}"))),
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
    fn request(&mut self, op: i32, out: &mut BytesMut, body: impl FnOnce(&mut BytesMut)) {
        // Advance the request ID (xid). ZooKeeper reserves negative xids, so the counter wraps to
        // 1.
        self.last_xid = self.last_xid % i32::MAX + 1;
        put_length_prefixed(out, |out| {
            out.put_i32(self.last_xid);
            out.put_i32(op);
            body(out);
        });
    }

    fn read(&mut self, op: i32, key: &[u8], out: &mut BytesMut) {
        self.request(op, out, |out| {
            put_path(key, out);
            out.put_u8(NO_WATCH);
        });
    }

    fn create(&mut self, znode: &Znode, mode: i32, out: &mut BytesMut) {
        self.request(OP_CREATE, out, |out| put_create(znode, mode, out));
    }

    fn set(&mut self, znode: Znode, out: &mut BytesMut) -> Pending {
        self.request(OP_SET_DATA, out, |out| {
            out.put_slice(&znode.0);
            out.put_i32(ANY_VERSION);
        });
        Pending::Set(znode)
    }

    fn lock(&mut self, znode: Znode, out: &mut BytesMut) -> Pending {
        self.create(&znode, EPHEMERAL, out);
        Pending::Lock(znode)
    }
}

impl Codec for Zookeeper {
    type Pending = Pending;
    type Message = Bytes;

    fn put(&mut self, key: &[u8], value: &[u8], out: &mut BytesMut) -> Pending {
        self.set(Znode::new(key, value), out)
    }

    fn get(&mut self, key: &[u8], out: &mut BytesMut) -> Pending {
        self.read(OP_GET_DATA, key, out);
        Pending::Get
    }

    fn txn(&mut self, key: &[u8], expected: u64, value: &[u8], out: &mut BytesMut) -> Pending {
        let version = u32::try_from(expected).expect("a version has 32 bits").cast_signed();
        self.request(OP_MULTI, out, |out| {
            put_multi_header(OP_CHECK, out);
            put_path(key, out);
            out.put_i32(version);
            put_multi_header(OP_SET_DATA, out);
            put_path(key, out);
            put_buffer(value, out);
            out.put_i32(ANY_VERSION);
            put_multi_header(OP_NONE, out);
        });
        Pending::Txn { key: key.to_vec(), version }
    }

    fn encode_other(&mut self, request: &Request, out: &mut BytesMut) -> Pending {
        let key_of = |name: &[u8]| [name, b".lock"].concat();
        if let Request::LockAcquire { name, .. } = request {
            self.lock(Znode::new(&key_of(name), b""), out)
        } else if let Request::LockRelease { name, .. } = request {
            self.request(OP_DELETE, out, |out| {
                put_path(&key_of(name), out);
                out.put_i32(ANY_VERSION);
            });
            Pending::Unlock
        } else {
            // Turn a session request into a cheap `exists` call. Any ZooKeeper request keeps the
            // connection's session alive.
            self.read(OP_EXISTS, PARENT, out);
            Pending::Session(Box::new(session_response(request)))
        }
    }

    fn decode_frame(input: &mut BytesMut) -> io::Result<Option<Bytes>> {
        let Ok(length) = (&input[..]).try_get_i32() else { return Ok(None) };
        let bytes = usize::try_from(length).map_err(|_| malformed("length"))?;
        if input.len() < LENGTH_BYTES + bytes {
            return Ok(None);
        }
        input.advance(LENGTH_BYTES);
        Ok(Some(input.split_to(bytes).freeze()))
    }

    fn interpret(
        &mut self,
        pending: Pending,
        mut message: Bytes,
        out: &mut BytesMut,
    ) -> io::Result<Step<Pending>> {
        let rejection = |error| Step::Done(Response::Error(error));
        let mut code = take_code(&mut message)?;
        if code == OK && matches!(pending, Pending::Txn { .. }) {
            code = take_multi_code(&mut message)?;
        }
        Ok(match (pending, code) {
            (Pending::Set(_) | Pending::Create(_), OK) => Step::Done(Response::Put { revision: 0 }),
            (Pending::Set(znode), NO_NODE) => {
                self.create(&znode, PERSISTENT, out);
                Step::Again(Pending::Create(znode))
            }
            (Pending::Create(znode), NODE_EXISTS) => Step::Again(self.set(znode, out)),
            (Pending::Get, OK) => Step::Done(get_response(Some(decode_item(message)?))),
            (Pending::Get, NO_NODE) => Step::Done(get_response(None)),
            (Pending::Txn { version, .. }, OK) => {
                Step::Done(txn_response(true, version.wrapping_add(1).cast_unsigned().into()))
            }
            (Pending::Txn { key, .. }, BAD_VERSION) => {
                self.read(OP_GET_DATA, &key, out);
                Step::Again(Pending::GetAfterConflict)
            }
            (Pending::GetAfterConflict, OK) => {
                Step::Done(txn_response(false, decode_item(message)?.mod_revision))
            }
            (Pending::Lock(_), OK) => Step::Done(Response::LockGranted { token: 0 }),
            (Pending::Lock(znode), NODE_EXISTS) => Step::Again(self.lock(znode, out)),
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

impl Znode {
    fn new(key: &[u8], value: &[u8]) -> Znode {
        let mut out = BytesMut::with_capacity(2 * LENGTH_BYTES + 1 + key.len() + value.len());
        put_path(key, &mut out);
        put_buffer(value, &mut out);
        Znode(out)
    }
}

/// Writes the body of a `create` request.
fn put_create(znode: &Znode, mode: i32, out: &mut BytesMut) {
    out.put_slice(&znode.0);
    out.put_i32(1); // Number of ACL entries.
    out.put_i32(ALL_PERMISSIONS);
    put_buffer(b"world", out);
    put_buffer(b"anyone", out);
    out.put_i32(mode);
}

fn open_session(credentials: &Credentials, timeout_ms: i32, out: &mut BytesMut) {
    let (protocol_version, read_only) = (0, 0);
    let Credentials { last_zxid_seen, session, password } = *credentials;
    put_length_prefixed(out, |out| {
        out.put_i32(protocol_version);
        out.put_i64(last_zxid_seen);
        out.put_i32(timeout_ms);
        out.put_i64(session);
        put_buffer(&password, out);
        out.put_u8(read_only);
    });
}

/// Writes `body` with a 32-bit length prefix.
fn put_length_prefixed(out: &mut BytesMut, body: impl FnOnce(&mut BytesMut)) {
    let start = out.len();
    out.put_i32(0);
    body(out);
    let length = i32::try_from(out.len() - start - LENGTH_BYTES).expect("value sizes are limited");
    (&mut out[start..]).put_i32(length);
}

fn put_buffer(bytes: &[u8], out: &mut BytesMut) {
    put_length_prefixed(out, |out| out.put_slice(bytes));
}

fn put_path(key: &[u8], out: &mut BytesMut) {
    put_length_prefixed(out, |out| {
        out.put_u8(b'/');
        out.put_slice(key);
    });
}

/// Writes the header of one operation of a `multi`: the opcode, an end flag and an unused code.
fn put_multi_header(op: i32, out: &mut BytesMut) {
    out.put_i32(op);
    out.put_u8(u8::from(op == OP_NONE));
    out.put_i32(-1);
}

/// Removes the header of the first result of a `multi`, and returns its error code. The reply
/// header reports success even if the `multi` was aborted.
fn take_multi_code(message: &mut Bytes) -> io::Result<i32> {
    let (op, _is_end, code) =
        (message.try_get_i32()?, message.try_get_u8()?, message.try_get_i32()?);
    // In an aborted `multi`, the operations before the failed one have no opcode and the code `OK`.
    Ok(if op == OP_NONE && code == OK { RUNTIME_INCONSISTENCY } else { code })
}

/// Removes the reply header from `message` and returns its error code.
fn take_code(message: &mut Bytes) -> io::Result<i32> {
    let (_xid, _zxid) = (message.try_get_i32()?, message.try_get_i64()?);
    Ok(message.try_get_i32()?)
}

/// Decodes the value and the version from the response to `getData`.
fn decode_item(mut body: Bytes) -> io::Result<Item> {
    // A null buffer has length -1, and is treated as empty.
    let bytes = usize::try_from(body.try_get_i32()?).unwrap_or(0);
    let mut stat = body.get(bytes + STAT_VERSION_OFFSET..).ok_or_else(|| malformed("value"))?;
    let version = stat.try_get_u32()?;
    body.truncate(bytes);
    Ok(item(body, version.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(code: i32, body: &[u8]) -> Bytes {
        let mut message = BytesMut::zeroed(12);
        message.put_i32(code);
        message.put_slice(body);
        message.freeze()
    }

    /// Returns a response to `getData` with the value `ab`, up to its version 7.
    fn data_response() -> Bytes {
        response(OK, &[&b"\0\0\0\x02ab"[..], &[0; STAT_VERSION_OFFSET], b"\0\0\0\x07"].concat())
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
    fn get_encodes_length_xid_opcode_path_and_watch_flag() {
        let mut out = BytesMut::new();
        Zookeeper::default().get(b"k", &mut out);
        assert_eq!(out, "\0\0\0\x0f\0\0\0\x01\0\0\0\x04\0\0\0\x02/k\0");
        for end in 0..out.len() {
            assert_eq!(Zookeeper::decode_frame(&mut out[..end].into()).unwrap(), None);
        }
    }

    #[test]
    fn put_creates_a_missing_znode_and_retries_after_a_lost_race() {
        let (mut zookeeper, mut out) = (Zookeeper::default(), BytesMut::new());
        let mut step = Step::Again(zookeeper.put(b"k", b"v", &mut out));
        for (op, code) in [(OP_SET_DATA, NO_NODE), (OP_CREATE, NODE_EXISTS), (OP_SET_DATA, OK)] {
            let sent = Zookeeper::decode_frame(&mut out).unwrap().unwrap();
            assert_eq!((&sent[4..]).get_i32(), op);
            let Step::Again(pending) = step else { panic!("done too soon: {step:?}") };
            step = zookeeper.interpret(pending, response(code, b""), &mut out).unwrap();
        }
        assert_eq!(step, Step::Done(Response::Put { revision: 0 }));
    }

    #[test]
    fn truncated_response_is_an_error() {
        let get =
            |message| Zookeeper::default().interpret(Pending::Get, message, &mut BytesMut::new());
        let whole = data_response();
        assert!((0..whole.len()).all(|end| get(whole.slice(..end)).is_err()));
        assert_eq!(get(whole).unwrap(), Step::Done(get_response(Some(item("ab".into(), 7)))));
    }
}
