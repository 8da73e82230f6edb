//! A minimal blocking ZooKeeper client, with which the tests write and read trees.

use std::io::{Read, Write};
use std::net::TcpStream;

use bytes::{Buf, Bytes, BytesMut};
pub(super) use znode::client::flags::{CONTAINER, EPHEMERAL, PERSISTENT, SEQUENTIAL, TTL};
use znode::client::{self, ANY_VERSION, Reply, Request, code, xid};
use znode::codes::op;
use znode::jute::{Decoder, RawAclEntry, put_acl};
use znode::{AclEntry, Stat};

/// Everything that a client can see of a znode: its path, data, metadata and ACL.
pub(super) type Seen = (String, Option<Bytes>, Stat, Vec<RawAclEntry>);

pub(crate) struct Session(TcpStream);

impl Session {
    /// Opens a session as a client that has seen `zxid`.
    pub(crate) fn open(address: &str, zxid: u64) -> Session {
        Session::try_open(address, zxid).expect("the session is accepted")
    }

    /// Like [`Session::open`], but returns `None` if the node refuses the session.
    pub(crate) fn try_open(address: &str, zxid: u64) -> Option<Session> {
        let mut session = Session(TcpStream::connect(address).unwrap());
        let granted = session.exchange(|out| client::Session::new(30_000).encode(zxid, out))?;
        (client::Session::decode(granted).unwrap().timeout_ms > 0).then_some(session)
    }

    /// Creates a znode with the open ACL, and returns its path. A TTL znode lives for an hour.
    pub(crate) fn create(&mut self, path: &str, data: Option<&[u8]>, mode: i32) -> String {
        let fields = |opcode| {
            Request::new(opcode).string(path).buffer(data).acl(Request::OPEN_ACL).int(mode)
        };
        let request = match mode {
            CONTAINER => fields(op::CREATE_CONTAINER),
            TTL => fields(op::CREATE_TTL).long(3_600_000),
            _ => fields(op::CREATE),
        };
        String::from_utf8(self.ok(&request).string().unwrap().into()).unwrap()
    }

    pub(super) fn delete(&mut self, path: &str) {
        self.ok(&Request::delete(path, ANY_VERSION));
    }

    pub(super) fn set_data(&mut self, path: &str, data: &[u8]) {
        self.ok(&Request::set_data(path, data, ANY_VERSION));
    }

    pub(crate) fn set_acl(&mut self, path: &str, acl: &[AclEntry]) {
        let mut request = Request::new(op::SET_ACL).string(path);
        put_acl(&mut request.body, acl);
        self.ok(&request.int(ANY_VERSION));
    }

    /// Sets a watch on the data of `path`.
    pub(crate) fn watch(&mut self, path: &str) {
        self.ok(&Request::get_data(path, true));
    }

    /// Adds the `digest` identity of `USER:PASSWORD`.
    pub(super) fn add_digest(&mut self, login: &str) {
        self.call(xid::AUTH, &Request::auth("digest", login)).expect("the connection is open");
    }

    /// Returns whether the node answers a read of `path` without an error.
    pub(crate) fn can_read(&mut self, path: &str) -> bool {
        self.call(1, &Request::get_data(path, false)).is_some_and(|reply| reply.code == code::OK)
    }

    /// Tries to create a persistent znode with one byte of data, and returns the reply's code.
    pub(super) fn try_create(&mut self, path: &str) -> i32 {
        let request = Request::new(op::CREATE).string(path).buffer(Some(b"1"));
        let request = request.acl(Request::OPEN_ACL).int(PERSISTENT);
        self.call(1, &request).expect("the connection is open").code
    }

    /// Reads the subtree at `path`.
    pub(super) fn tree(&mut self, path: &str) -> Vec<Seen> {
        let mut reply = self.ok(&Request::get_data(path, false));
        let (data, stat) = (reply.buffer().unwrap(), reply.stat().unwrap());
        let acl = self.ok(&Request::get_acl(path)).acl().unwrap();
        let mut seen = vec![(path.to_owned(), data, stat, acl)];
        for name in self.ok(&Request::get_children(path, false)).list(Decoder::string).unwrap() {
            let name = std::str::from_utf8(&name).unwrap();
            seen.extend(self.tree(&format!("{}/{name}", path.trim_end_matches('/'))));
        }
        seen
    }

    /// Sends a request that must succeed, and returns the body of its reply.
    fn ok(&mut self, request: &Request) -> Decoder {
        let reply = self.call(1, request).expect("the connection is open");
        assert_eq!(reply.code, code::OK, "{request:?}");
        reply.body
    }

    fn call(&mut self, xid: i32, request: &Request) -> Option<Reply> {
        Some(Reply::decode(self.exchange(|out| request.encode(xid, out))?).unwrap())
    }

    /// Returns `None` if the node closes the connection.
    fn exchange(&mut self, encode: impl FnOnce(&mut BytesMut)) -> Option<Decoder> {
        let (mut request, mut length) = (BytesMut::new(), [0; 4]);
        encode(&mut request);
        self.0.write_all(&request).ok()?;
        self.0.read_exact(&mut length).ok()?;
        let mut reply = vec![0; (&length[..]).get_u32() as usize];
        self.0.read_exact(&mut reply).unwrap();
        Some(Decoder(reply.into()))
    }
}
