//! Maps etcd's model of users, roles and permissions onto holdfast's access control records.
//!
//! The crate performs no I/O. The service uses it to answer the Auth calls of the etcd API, and
//! import and export use it to convert all users and roles at once.
//!
//! The mapping needs no new rule in the state machine:
//!
//! | etcd | holdfast |
//! | --- | --- |
//! | Authentication is disabled | No users, or the preparation record |
//! | The role `root` | A role with the verb `admin` |
//! | A `READ` permission | A grant of the verbs `read` and `watch` |
//! | A `WRITE` permission | A grant of the verb `write` |
//!
//! All names in this crate's interface are the names that etcd clients see; [`Namespace`] converts
//! them to stored names.

mod catalog;
mod change;
mod error;
mod names;
mod permission;
mod store;
#[cfg(test)]
mod tests;

pub use catalog::Catalog;
pub use change::{Change, NewPassword};
pub use error::AccessError;
pub use names::{NATIVE_ADMIN_ROLE, Namespace, ROOT};
pub use permission::{KeyAccess, KeyPermission};
pub use store::{AuthStore, Password, Role, User};
