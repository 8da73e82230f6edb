//! The numbers of ZooKeeper's operations and errors.
#![expect(missing_docs, reason = "the names are those of ZooKeeper's protocol")]

use crate::error::Error;
use crate::jute::Malformed;

/// The operation codes.
pub mod op {
    pub const ERROR: i32 = -1;
    pub const CREATE: i32 = 1;
    pub const DELETE: i32 = 2;
    pub const EXISTS: i32 = 3;
    pub const GET_DATA: i32 = 4;
    pub const SET_DATA: i32 = 5;
    pub const GET_ACL: i32 = 6;
    pub const SET_ACL: i32 = 7;
    pub const GET_CHILDREN: i32 = 8;
    pub const SYNC: i32 = 9;
    pub const PING: i32 = 11;
    pub const GET_CHILDREN2: i32 = 12;
    pub const CHECK: i32 = 13;
    pub const MULTI: i32 = 14;
    pub const CREATE2: i32 = 15;
    pub const RECONFIG: i32 = 16;
    pub const CHECK_WATCHES: i32 = 17;
    pub const REMOVE_WATCHES: i32 = 18;
    pub const CREATE_CONTAINER: i32 = 19;
    pub const CREATE_TTL: i32 = 21;
    pub const MULTI_READ: i32 = 22;
    pub const AUTH: i32 = 100;
    pub const SET_WATCHES: i32 = 101;
    pub const SASL: i32 = 102;
    pub const GET_EPHEMERALS: i32 = 103;
    pub const GET_ALL_CHILDREN_NUMBER: i32 = 104;
    pub const SET_WATCHES2: i32 = 105;
    pub const ADD_WATCH: i32 = 106;
    pub const WHO_AM_I: i32 = 107;
    pub const CLOSE_SESSION: i32 = -11;
}

/// The error code in a reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Code {
    Ok = 0,
    SystemError = -1,
    /// In a failed `multi`: the operation was not attempted.
    RuntimeInconsistency = -2,
    MarshallingError = -5,
    Unimplemented = -6,
    BadArguments = -8,
    NoNode = -101,
    NoAuth = -102,
    BadVersion = -103,
    NoChildrenForEphemerals = -108,
    NodeExists = -110,
    NotEmpty = -111,
    SessionExpired = -112,
    InvalidAcl = -114,
    AuthFailed = -115,
    NotReadOnly = -119,
    NoWatcher = -121,
    ReconfigDisabled = -123,
    /// The client has not authenticated, and the connection closes.
    AuthenticationRequired = -124,
    QuotaExceeded = -125,
}

impl From<Error> for Code {
    fn from(error: Error) -> Code {
        match error {
            Error::BadArguments | Error::Rejected => Code::BadArguments,
            Error::NoNode => Code::NoNode,
            Error::NoAuth => Code::NoAuth,
            Error::BadVersion => Code::BadVersion,
            Error::NoChildrenForEphemerals => Code::NoChildrenForEphemerals,
            Error::NodeExists => Code::NodeExists,
            Error::NotEmpty => Code::NotEmpty,
            Error::NoWatcher => Code::NoWatcher,
        }
    }
}

impl From<Malformed> for Code {
    fn from(_: Malformed) -> Code {
        Code::MarshallingError
    }
}
