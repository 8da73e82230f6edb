//! A minimal blocking ZooKeeper client, with which the tests write and read trees.

use std::io::{Read, Write};
use std::net::TcpStream;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use znode::jute::{Decoder, RawAclEntry, put_acl, put_buffer, put_packet, put_string};
use znode::{AclEntry, Permissions, Stat};

pub(super) const PERSISTENT: i32 = 0;
pub(super) const EPHEMERAL: i32 = 1;
pub(super) const SEQUENTIAL: i32 = 2;
pub(super) const CONTAINER: i32 = 4;
pub(super) const TTL: i32 = 5;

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
        let mut reply = session.exchange(|out| {
            out.put_i32(0);
            out.put_u64(zxid);
            out.put_i32(30_000);
            out.put_u64(0);
            put_string(out, &[0; 16]);
            out.put_u8(0);
        })?;
        (reply.i32() == Ok(0) && reply.i32().unwrap() > 0).then_some(session)
    }

    /// Creates a znode with the open ACL, and returns its path. A TTL znode lives for an hour.
    pub(crate) fn create(&mut self, path: &str, data: Option<&[u8]>, mode: i32) -> String {
        let operation = match mode {
            CONTAINER => 19,
            TTL => 21,
            _ => 1,
        };
        let mut reply = self.call(operation, path, |out| {
            put_buffer(out, data);
            put_acl(out, &[AclEntry::anyone(Permissions::ALL)]);
            out.put_i32(mode);
            if mode == TTL {
                out.put_u64(3_600_000);
            }
        });
        String::from_utf8(reply.string().unwrap().into()).unwrap()
    }

    pub(super) fn delete(&mut self, path: &str) {
        self.call(2, path, |out| out.put_i32(-1));
    }

    pub(super) fn set_data(&mut self, path: &str, data: &[u8]) {
        self.call(5, path, |out| {
            put_string(out, data);
            out.put_i32(-1);
        });
    }

    pub(crate) fn set_acl(&mut self, path: &str, acl: &[AclEntry]) {
        self.call(7, path, |out| {
            put_acl(out, acl);
            out.put_i32(-1);
        });
    }

    /// Sets a watch on the data of `path`.
    pub(crate) fn watch(&mut self, path: &str) {
        self.call(4, path, |out| out.put_u8(1));
    }

    /// Adds the `digest` identity of `USER:PASSWORD`.
    pub(super) fn add_digest(&mut self, login: &str) {
        let reply = self.exchange(|out| {
            for number in [-4, 100, 0] {
                out.put_i32(number);
            }
            put_string(out, b"digest");
            put_string(out, login.as_bytes());
        });
        reply.expect("the connection is open");
    }

    /// Returns whether the node answers a read of `path` without an error.
    pub(crate) fn can_read(&mut self, path: &str) -> bool {
        let reply = self.exchange(|out| {
            out.put_i32(1);
            out.put_i32(4);
            put_string(out, path.as_bytes());
            out.put_u8(0);
        });
        reply.is_some_and(|mut reply| reply.i32().and(reply.i64()).and(reply.i32()) == Ok(0))
    }

    /// Reads the subtree at `path`.
    pub(super) fn tree(&mut self, path: &str) -> Vec<Seen> {
        let mut reply = self.call(4, path, |out| out.put_u8(0));
        let (data, stat) = (reply.buffer().unwrap(), reply.stat().unwrap());
        let mut seen =
            vec![(path.to_owned(), data, stat, self.call(6, path, |_| ()).acl().unwrap())];
        for name in self.call(8, path, |out| out.put_u8(0)).list(Decoder::string).unwrap() {
            let name = std::str::from_utf8(&name).unwrap();
            seen.extend(self.tree(&format!("{}/{name}", path.trim_end_matches('/'))));
        }
        seen
    }

    /// Sends a request that must succeed, and returns the body of its reply.
    fn call(&mut self, operation: i32, path: &str, rest: impl FnOnce(&mut BytesMut)) -> Decoder {
        let reply = self.exchange(|out| {
            out.put_i32(1);
            out.put_i32(operation);
            put_string(out, path.as_bytes());
            rest(out);
        });
        let mut reply = reply.expect("the connection is open");
        let (_xid, _zxid, code) = (reply.i32(), reply.i64(), reply.i32());
        assert_eq!(code, Ok(0), "operation {operation} on {path}");
        reply
    }

    fn exchange(&mut self, encode: impl FnOnce(&mut BytesMut)) -> Option<Decoder> {
        let (mut request, mut length) = (BytesMut::new(), [0; 4]);
        put_packet(&mut request, encode);
        self.0.write_all(&request).ok()?;
        self.0.read_exact(&mut length).ok()?;
        let mut reply = vec![0; (&length[..]).get_u32() as usize];
        self.0.read_exact(&mut reply).unwrap();
        Some(Decoder(reply.into()))
    }
}
