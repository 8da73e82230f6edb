//! The Auth service: logins, users, roles and permissions.
//!
//! The service authorizes and executes each call on the cluster's own users and roles. This module
//! only translates messages.

use base64ct::{Base64, Encoding};
use etcd_api::permission::Type;
use etcd_api::{
    AuthDisableRequest, AuthDisableResponse, AuthEnableRequest, AuthEnableResponse,
    AuthRoleAddRequest, AuthRoleAddResponse, AuthRoleDeleteRequest, AuthRoleDeleteResponse,
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleGrantPermissionRequest,
    AuthRoleGrantPermissionResponse, AuthRoleListRequest, AuthRoleListResponse,
    AuthRoleRevokePermissionRequest, AuthRoleRevokePermissionResponse, AuthStatusRequest,
    AuthStatusResponse, AuthUserAddRequest, AuthUserAddResponse, AuthUserChangePasswordRequest,
    AuthUserChangePasswordResponse, AuthUserDeleteRequest, AuthUserDeleteResponse,
    AuthUserGetRequest, AuthUserGetResponse, AuthUserGrantRoleRequest, AuthUserGrantRoleResponse,
    AuthUserListRequest, AuthUserListResponse, AuthUserRevokeRoleRequest,
    AuthUserRevokeRoleResponse, AuthenticateRequest, AuthenticateResponse, Permission,
    ResponseHeader,
};
use service::auth::{self, AuthError, Users};
use service::etcd_auth::{Change, KeyAccess, KeyPermission, NewPassword};

use crate::call::Call;
use crate::errors;
use crate::status::Status;

pub(crate) async fn enable(call: Call, _: AuthEnableRequest) -> Result<AuthEnableResponse, Status> {
    Ok(AuthEnableResponse { header: apply(&call, Change::Enable).await? })
}

pub(crate) async fn disable(
    call: Call,
    _: AuthDisableRequest,
) -> Result<AuthDisableResponse, Status> {
    Ok(AuthDisableResponse { header: apply(&call, Change::Disable).await? })
}

/// Serves `Auth.AuthStatus`. The call needs no credentials, because clients use it to learn whether
/// they must log in.
pub(crate) async fn status(call: Call, _: AuthStatusRequest) -> Result<AuthStatusResponse, Status> {
    let status = call.retry_auth(|| auth::status(call.service())).await?;
    let (enabled, auth_revision) = (status.is_enabled, status.auth_revision);
    Ok(AuthStatusResponse { header: call.current_header(), enabled, auth_revision })
}

/// Serves `Auth.Authenticate`. Ignores the call's token, because a client that logs in again still
/// sends its expired token.
pub(crate) async fn authenticate(
    call: Call,
    AuthenticateRequest { name, password }: AuthenticateRequest,
) -> Result<AuthenticateResponse, Status> {
    let ttl = call.options().token_ttl;
    let log_in = || auth::log_in(call.service(), call.address(), &name, &password, ttl);
    let token = call.retry_auth(log_in).await?;
    call.adopt_token(&token).await;
    Ok(AuthenticateResponse { header: call.current_header(), token })
}

pub(crate) async fn user_add(
    call: Call,
    request: AuthUserAddRequest,
) -> Result<AuthUserAddResponse, Status> {
    let AuthUserAddRequest { name: user, password, options, hashed_password } = request;
    let password = if options.is_some_and(|options| options.no_password) {
        None
    } else if password.is_empty() && !hashed_password.is_empty() {
        Some(decode_hash(&hashed_password)?)
    } else {
        Some(hash(&call, &password).await?)
    };
    Ok(AuthUserAddResponse { header: apply(&call, Change::AddUser { user, password }).await? })
}

pub(crate) async fn user_get(
    call: Call,
    request: AuthUserGetRequest,
) -> Result<AuthUserGetResponse, Status> {
    let roles = call.retry_auth(|| async { users(&call).await?.roles_of(&request.name).await });
    Ok(AuthUserGetResponse { roles: roles.await?, header: call.current_header() })
}

pub(crate) async fn user_list(
    call: Call,
    _: AuthUserListRequest,
) -> Result<AuthUserListResponse, Status> {
    let users = call.retry_auth(|| async { users(&call).await?.list_users().await }).await?;
    Ok(AuthUserListResponse { header: call.current_header(), users })
}

pub(crate) async fn user_delete(
    call: Call,
    request: AuthUserDeleteRequest,
) -> Result<AuthUserDeleteResponse, Status> {
    let change = Change::DeleteUser { user: request.name };
    Ok(AuthUserDeleteResponse { header: apply(&call, change).await? })
}

pub(crate) async fn user_change_password(
    call: Call,
    request: AuthUserChangePasswordRequest,
) -> Result<AuthUserChangePasswordResponse, Status> {
    let password = if request.password.is_empty() {
        decode_hash(&request.hashed_password)?
    } else {
        hash(&call, &request.password).await?
    };
    let change = Change::ChangePassword { user: request.name, password };
    Ok(AuthUserChangePasswordResponse { header: apply(&call, change).await? })
}

pub(crate) async fn user_grant_role(
    call: Call,
    AuthUserGrantRoleRequest { user, role }: AuthUserGrantRoleRequest,
) -> Result<AuthUserGrantRoleResponse, Status> {
    Ok(AuthUserGrantRoleResponse { header: apply(&call, Change::GrantRole { user, role }).await? })
}

pub(crate) async fn user_revoke_role(
    call: Call,
    request: AuthUserRevokeRoleRequest,
) -> Result<AuthUserRevokeRoleResponse, Status> {
    let change = Change::RevokeRole { user: request.name, role: request.role };
    Ok(AuthUserRevokeRoleResponse { header: apply(&call, change).await? })
}

pub(crate) async fn role_add(
    call: Call,
    request: AuthRoleAddRequest,
) -> Result<AuthRoleAddResponse, Status> {
    Ok(AuthRoleAddResponse { header: apply(&call, Change::AddRole { role: request.name }).await? })
}

pub(crate) async fn role_get(
    call: Call,
    AuthRoleGetRequest { role }: AuthRoleGetRequest,
) -> Result<AuthRoleGetResponse, Status> {
    let permissions = call.retry_auth(|| async { users(&call).await?.permissions_of(&role).await });
    let perm = permissions.await?.into_iter().map(encode_permission).collect();
    Ok(AuthRoleGetResponse { header: call.current_header(), perm })
}

pub(crate) async fn role_list(
    call: Call,
    _: AuthRoleListRequest,
) -> Result<AuthRoleListResponse, Status> {
    let roles = call.retry_auth(|| async { users(&call).await?.list_roles().await }).await?;
    Ok(AuthRoleListResponse { header: call.current_header(), roles })
}

pub(crate) async fn role_delete(
    call: Call,
    AuthRoleDeleteRequest { role }: AuthRoleDeleteRequest,
) -> Result<AuthRoleDeleteResponse, Status> {
    Ok(AuthRoleDeleteResponse { header: apply(&call, Change::DeleteRole { role }).await? })
}

pub(crate) async fn role_grant_permission(
    call: Call,
    request: AuthRoleGrantPermissionRequest,
) -> Result<AuthRoleGrantPermissionResponse, Status> {
    call.require_admin().await?;
    let permission = decode_permission(request.perm.ok_or(errors::PERMISSION_NOT_GIVEN)?)?;
    let change = Change::GrantPermission { role: request.name, permission };
    Ok(AuthRoleGrantPermissionResponse { header: apply(&call, change).await? })
}

pub(crate) async fn role_revoke_permission(
    call: Call,
    AuthRoleRevokePermissionRequest { role, key, range_end }: AuthRoleRevokePermissionRequest,
) -> Result<AuthRoleRevokePermissionResponse, Status> {
    let change = Change::RevokePermission { role, key, range_end };
    Ok(AuthRoleRevokePermissionResponse { header: apply(&call, change).await? })
}

/// Applies a change, and returns the header of the response.
async fn apply(call: &Call, change: Change) -> Result<Option<ResponseHeader>, Status> {
    call.retry_auth(|| async { users(call).await?.change(&change).await }).await?;
    Ok(call.current_header())
}

async fn users(call: &Call) -> Result<Users, AuthError> {
    Ok(Users::new(call.service(), call.identity().await?))
}

async fn hash(call: &Call, password: &str) -> Result<NewPassword, Status> {
    call.retry_auth(|| async { users(call).await?.hash_password(password).await }).await
}

/// Decodes the `hashedPassword` field: a bcrypt hash in Base64.
fn decode_hash(encoded: &str) -> Result<NewPassword, AuthError> {
    // Report malformed Base64 as `NoPassword`, because etcd returns the same unrelated error.
    let hash = Base64::decode_vec(encoded).map_err(|_| AuthError::NoPassword)?;
    Ok(NewPassword::from_bcrypt(&hash)?)
}

fn decode_permission(permission: Permission) -> Result<KeyPermission, Status> {
    let access = match Type::try_from(permission.perm_type) {
        Ok(Type::Read) => KeyAccess::Read,
        Ok(Type::Write) => KeyAccess::Write,
        Ok(Type::Readwrite) => KeyAccess::ReadWrite,
        Err(_) => return Err(errors::INVALID_AUTH_MGMT),
    };
    Ok(KeyPermission { access, key: permission.key, range_end: permission.range_end })
}

fn encode_permission(KeyPermission { access, key, range_end }: KeyPermission) -> Permission {
    let perm_type = match access {
        KeyAccess::Read => Type::Read,
        KeyAccess::Write => Type::Write,
        KeyAccess::ReadWrite => Type::Readwrite,
    };
    Permission { perm_type: perm_type.into(), key, range_end }
}
