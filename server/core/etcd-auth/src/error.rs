//! The reasons for which a request about users and roles is rejected.

use state::NAME_BYTES_MAX;
use support::password::BCRYPT_COSTS;

/// Why a request about users and roles was rejected. The request changed nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AccessError {
    /// The name of a new user is empty.
    #[error("the user name is empty")]
    UserNameEmpty,
    /// The name of a new role is empty.
    #[error("the role name is empty")]
    RoleNameEmpty,
    /// The stored form of a new name is too long.
    #[error("the name is longer than {NAME_BYTES_MAX} bytes")]
    NameTooLong,
    /// A user with the new name exists.
    #[error("the user already exists")]
    UserExists,
    /// A role with the new name exists.
    #[error("the role already exists")]
    RoleExists,
    /// No user has the name.
    #[error("the user does not exist")]
    UserNotFound,
    /// No role has the name.
    #[error("the role does not exist")]
    RoleNotFound,
    /// The role to revoke is not among the user's roles.
    #[error("the user does not have the role")]
    RoleNotGranted,
    /// The permission to revoke is not among the role's permissions.
    #[error("the role does not have the permission")]
    PermissionNotGranted,
    /// The permission has no key, or its range ends at or before its key.
    #[error("the key range of the permission is empty")]
    RangeEmpty,
    /// The permission's key and range end do not fit into a record.
    #[error("the key range of the permission is too long")]
    RangeTooLong,
    /// The password hash is malformed or too expensive to verify.
    #[error(
        "the password hash is not a bcrypt hash with a cost from {} to {}",
        BCRYPT_COSTS.start(),
        BCRYPT_COSTS.end()
    )]
    HashInvalid,
    /// Enabling authentication needs the user `root`.
    #[error("the user root does not exist")]
    RootUserMissing,
    /// Enabling authentication needs the user `root` to be an administrator.
    #[error("the user root does not have the role root")]
    RootRoleMissing,
    /// The change would remove `root` or the last administrator while authentication is enabled.
    #[error("root and the last administrator cannot be removed while authentication is enabled")]
    AdministratorNeeded,
    /// The change would add or remove a native administrator, or disable authentication in a
    /// cluster that has a native administrator.
    #[error("native administrators are managed only with `holdfast user` and `holdfast role`")]
    NativeAdministrator,
}
