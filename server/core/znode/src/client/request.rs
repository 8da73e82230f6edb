//! Encodes requests.

use bytes::{BufMut, BytesMut};

use crate::codes::op;
use crate::jute::{put_buffer, put_length, put_packet, put_string};

/// Room for the fields of a request other than its path and data, so that the body rarely grows.
const FIELD_BYTES: usize = 48;

/// A request without its xid.
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use]
pub struct Request {
    /// The operation code.
    pub opcode: i32,
    /// The encoded fields.
    pub body: BytesMut,
}

/// Fields.
impl Request {
    /// The ACL that permits everything to every client, as permissions, scheme and ID.
    pub const OPEN_ACL: &[(i32, &str, &str)] = &[(31, "world", "anyone")];

    /// Starts a request without fields.
    pub fn new(opcode: i32) -> Request {
        Request { opcode, body: BytesMut::new() }
    }

    /// Replaces the operation code.
    pub fn with_opcode(self, opcode: i32) -> Request {
        Request { opcode, ..self }
    }

    /// Appends the request to `out`, as a packet.
    pub fn encode(&self, xid: i32, out: &mut BytesMut) {
        put_packet(out, |out| {
            out.put_i32(xid);
            out.put_i32(self.opcode);
            out.put_slice(&self.body);
        });
    }

    /// Appends an `int`.
    pub fn int(mut self, number: i32) -> Request {
        self.body.put_i32(number);
        self
    }

    /// Appends a `long`.
    pub fn long(mut self, number: u64) -> Request {
        self.body.put_u64(number);
        self
    }

    /// Appends a `boolean`.
    pub fn bool(mut self, flag: bool) -> Request {
        self.body.put_u8(flag.into());
        self
    }

    /// Appends a `ustring`.
    pub fn string(mut self, text: &str) -> Request {
        put_string(&mut self.body, text.as_bytes());
        self
    }

    /// Appends a `buffer`, which may be null.
    pub fn buffer(mut self, bytes: Option<&[u8]>) -> Request {
        put_buffer(&mut self.body, bytes);
        self
    }

    /// Appends a vector of strings.
    pub fn strings(mut self, texts: &[&str]) -> Request {
        put_length(&mut self.body, texts.len());
        texts.iter().fold(self, |request, text| request.string(text))
    }

    /// Appends an ACL.
    pub fn acl(mut self, acl: &[(i32, &str, &str)]) -> Request {
        put_length(&mut self.body, acl.len());
        acl.iter().fold(self, |it, (bits, scheme, id)| it.int(*bits).string(scheme).string(id))
    }

    /// Starts a request whose first field is `path`, with room for `data_bytes` of data.
    fn at(opcode: i32, path: &[u8], data_bytes: usize) -> Request {
        let body = BytesMut::with_capacity(path.len() + data_bytes + FIELD_BYTES);
        Request { opcode, body }.buffer(Some(path))
    }
}

/// Operations.
impl Request {
    /// A `create2` with the open ACL, and a sum of [`flags`](super::flags).
    pub fn create(path: &(impl AsRef<[u8]> + ?Sized), data: &[u8], flags: i32) -> Request {
        Request::at(op::CREATE2, path.as_ref(), data.len())
            .buffer(Some(data))
            .acl(Request::OPEN_ACL)
            .int(flags)
    }

    /// A `create2` of a persistent znode without data.
    pub fn create_with_acl(
        path: &(impl AsRef<[u8]> + ?Sized),
        acl: &[(i32, &str, &str)],
    ) -> Request {
        Request::at(op::CREATE2, path.as_ref(), 0).buffer(None).acl(acl).int(0)
    }

    /// A `delete`.
    pub fn delete(path: &(impl AsRef<[u8]> + ?Sized), version: i32) -> Request {
        Request::at(op::DELETE, path.as_ref(), 0).int(version)
    }

    /// An `exists`.
    pub fn exists(path: &(impl AsRef<[u8]> + ?Sized), watch: bool) -> Request {
        Request::at(op::EXISTS, path.as_ref(), 0).bool(watch)
    }

    /// A `getData`.
    pub fn get_data(path: &(impl AsRef<[u8]> + ?Sized), watch: bool) -> Request {
        Request::at(op::GET_DATA, path.as_ref(), 0).bool(watch)
    }

    /// A `setData`.
    pub fn set_data(path: &(impl AsRef<[u8]> + ?Sized), data: &[u8], version: i32) -> Request {
        Request::at(op::SET_DATA, path.as_ref(), data.len()).buffer(Some(data)).int(version)
    }

    /// A `getACL`.
    pub fn get_acl(path: &(impl AsRef<[u8]> + ?Sized)) -> Request {
        Request::at(op::GET_ACL, path.as_ref(), 0)
    }

    /// A `setACL`.
    pub fn set_acl(
        path: &(impl AsRef<[u8]> + ?Sized),
        acl: &[(i32, &str, &str)],
        version: i32,
    ) -> Request {
        Request::at(op::SET_ACL, path.as_ref(), 0).acl(acl).int(version)
    }

    /// A `sync`.
    pub fn sync(path: &(impl AsRef<[u8]> + ?Sized)) -> Request {
        Request::at(op::SYNC, path.as_ref(), 0)
    }

    /// A `ping`.
    pub fn ping() -> Request {
        Request::new(op::PING)
    }

    /// A `getChildren2`.
    pub fn get_children(path: &(impl AsRef<[u8]> + ?Sized), watch: bool) -> Request {
        Request::at(op::GET_CHILDREN2, path.as_ref(), 0).bool(watch)
    }

    /// A `check`, for use in a [`Request::multi`].
    pub fn check(path: &(impl AsRef<[u8]> + ?Sized), version: i32) -> Request {
        Request::at(op::CHECK, path.as_ref(), 0).int(version)
    }

    /// A `multi`.
    pub fn multi(operations: &[Request]) -> Request {
        let bytes = operations.iter().map(|it| it.body.len() + FIELD_BYTES).sum();
        let mut multi = Request { opcode: op::MULTI, body: BytesMut::with_capacity(bytes) };
        // A header has an operation code, an end flag and an unused error code.
        for operation in operations {
            multi = multi.int(operation.opcode).bool(false).int(-1);
            multi.body.put_slice(&operation.body);
        }
        multi.int(op::ERROR).bool(true).int(-1)
    }

    /// An `auth`.
    pub fn auth(scheme: &str, credentials: &str) -> Request {
        Request::new(op::AUTH).int(0).string(scheme).string(credentials)
    }

    /// A `setWatches2`. The lists are the watches on data, on absent znodes and on children, and
    /// then the persistent and the recursive watches.
    pub fn set_watches(seen: u64, lists: [&[&str]; 5]) -> Request {
        lists.into_iter().fold(Request::new(op::SET_WATCHES2).long(seen), Request::strings)
    }

    /// An `addWatch`.
    pub fn add_watch(path: &(impl AsRef<[u8]> + ?Sized), is_recursive: bool) -> Request {
        Request::at(op::ADD_WATCH, path.as_ref(), 0).int(is_recursive.into())
    }

    /// A `closeSession`.
    pub fn close() -> Request {
        Request::new(op::CLOSE_SESSION)
    }
}
