//! Decides who may connect, and what each request of a connection may do.
//!
//! The [`authenticator`](crate::authenticator) has already derived the user from the credentials.

pub(crate) mod authorizer;
pub(crate) mod login;
