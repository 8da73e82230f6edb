//! Client credentials, sent as an optional extension of the `Hello` message.

#![deny(clippy::indexing_slicing)]

use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};

use crate::codec::{DecodeError, Reader, put_bytes};
use crate::handshake::Hello;
use crate::{frame, kind};

/// The tag of the `Hello` extension that carries a user name and password.
const PASSWORD: u16 = 1;
const TOKEN: u16 = 2;

/// Credentials that authenticate a client, as an alternative to a client certificate.
#[derive(Clone, PartialEq, Eq)]
pub enum Login {
    /// A user name and password.
    Password {
        /// The user name.
        user: String,
        /// The password.
        password: String,
    },
    /// An access token issued for a user.
    Token(String),
}

/// Omits the password or token, to keep secrets out of logs.
impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Login::Password { user, .. } => write!(f, "Password of {user:?}"),
            Login::Token(_) => f.write_str("Token"),
        }
    }
}

impl Login {
    /// Appends `hello` with these credentials to `out` as a complete frame.
    pub fn encode_into(&self, hello: &Hello, request_id: u64, out: &mut BytesMut) {
        frame::encode(kind::HELLO, request_id, out, |out| {
            hello.encode_body(out);
            let mut extension = BytesMut::new();
            match self {
                Login::Password { user, password } => {
                    out.put_u16_le(PASSWORD);
                    put_bytes(&mut extension, user.as_bytes());
                    put_bytes(&mut extension, password.as_bytes());
                }
                Login::Token(token) => {
                    out.put_u16_le(TOKEN);
                    put_bytes(&mut extension, token.as_bytes());
                }
            }
            put_bytes(out, &extension);
        });
    }

    /// Decodes the credentials in the body of the client's handshake message, if it has any.
    pub fn of_hello(body: Bytes) -> Result<Option<Login>, DecodeError> {
        let mut reader = Reader::new(body);
        Hello::read(&mut reader)?;
        let mut login = None;
        while let Some((tag, extension)) = reader.extension()? {
            let mut reader = Reader::new(extension);
            let decoded = match tag {
                PASSWORD => {
                    let user = reader.text("user")?;
                    Login::Password { user, password: reader.text("password")? }
                }
                TOKEN => Login::Token(reader.text("token")?),
                _ => continue,
            };
            reader.finish()?;
            login = Some(decoded);
        }
        Ok(login)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_extension_round_trips_and_hello_decodes_without_it() {
        let hello = Hello::new("test");
        let (user, password) = ("alice".to_owned(), "sésame".to_owned());
        for login in [Login::Password { user, password }, Login::Token("abc".to_owned())] {
            let mut wire = BytesMut::new();
            login.encode_into(&hello, 1, &mut wire);
            let frame = frame::decode(&mut wire, u32::MAX).unwrap().unwrap();
            assert_eq!(Hello::decode(frame.header.kind, frame.body.clone()).unwrap(), hello);
            assert_eq!(Login::of_hello(frame.body.clone()).unwrap(), Some(login.clone()));
            for end in 0..frame.body.len() {
                let cut = Login::of_hello(frame.body.slice(..end));
                assert!(!matches!(cut, Ok(Some(_))), "{end}");
            }
            assert!(!format!("{login:?}").contains("sésame"));
            assert!(!format!("{login:?}").contains("abc"));
        }
        let mut wire = BytesMut::new();
        hello.encode_into(1, &mut wire);
        let body = frame::decode(&mut wire, u32::MAX).unwrap().unwrap().body;
        assert_eq!(Login::of_hello(body).unwrap(), None);
    }
}
