//! Authentication and user management with etcd's rules, on the cluster's own users and roles.
//!
//! A front end obtains an [`Identity`] for each call, and opens connections with it. The operations
//! on those connections are authorized like native ones.
//!
//! Unlike [`Service::authenticate`](crate::Service::authenticate), this module has no exemptions.
//! It never yields the built-in administrator, so a certificate for the name `admin` identifies
//! only an ordinary user of that name.
//!
//! A node's state may lag, so every rejection is first confirmed by a linearizable read.

mod error;
mod identity;
mod token;
mod users;

pub use self::error::AuthError;
pub use self::identity::{Claims, Identity};
pub use self::token::log_in;
pub use self::users::{AuthStatus, Users, status};
