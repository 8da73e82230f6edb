//! The users of the cases that enable authentication, and connections that log in as one of them.

use std::io;

use etcd_api::client::method::{self, Method};
use etcd_api::client::{Channel, Scheme};
use etcd_api::permission::Type;
use etcd_api::{
    AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest, AuthenticateRequest, AuthenticateResponse, Permission,
};
use tokio::net::TcpStream;

use crate::targets::dial;

/// The user of the quiet clients. It is no administrator, so it has no reserved resources.
pub(super) const QUIET: &str = "quiet";
/// The user of a misbehaving client.
pub(super) const TENANT: &str = "tenant";
pub(super) const PASSWORD: &str = "strain-password";

/// HTTP/2's default stream window.
const WINDOW_BYTES: u32 = 65_535;

/// Creates both users, each with access to the keys that start with `/NAME`, and enables
/// authentication.
pub(super) async fn create(etcd: &str) -> io::Result<()> {
    let channel = channel(dial(etcd).await?).await?;
    let auth = |name: &str| {
        Method::try_from(format!("/etcdserverpb.Auth/{name}")).expect("the path is valid")
    };
    for name in ["root", QUIET, TENANT] {
        let (name, password) = (name.to_owned(), PASSWORD.to_owned());
        let user = AuthUserAddRequest { name: name.clone(), password, ..Default::default() };
        let () = channel.call(auth("UserAdd"), &user).await?;
        let () = channel.call(auth("RoleAdd"), &AuthRoleAddRequest { name: name.clone() }).await?;
        if name != "root" {
            let (key, range_end) = (format!("/{name}").into(), format!("/{name}~").into());
            let perm = Some(Permission { perm_type: Type::Readwrite as i32, key, range_end });
            let grant = AuthRoleGrantPermissionRequest { name: name.clone(), perm };
            let () = channel.call(auth("RoleGrantPermission"), &grant).await?;
        }
        let grant = AuthUserGrantRoleRequest { user: name.clone(), role: name };
        let () = channel.call(auth("UserGrantRole"), &grant).await?;
    }
    Ok(channel.call(auth("AuthEnable"), &()).await?)
}

/// Starts gRPC on a connection to the etcd port.
pub(super) async fn channel(socket: TcpStream) -> io::Result<Channel> {
    let authority = socket.peer_addr()?.to_string().parse().map_err(io::Error::other)?;
    Ok(Channel::open(socket, (Scheme::HTTP, authority), WINDOW_BYTES).await?)
}

/// Returns a handle whose calls carry the token of the user `name`.
pub(super) async fn log_in(channel: Channel, name: &str) -> io::Result<Channel> {
    let request = AuthenticateRequest { name: name.to_owned(), password: PASSWORD.to_owned() };
    let response: AuthenticateResponse = channel.call(method::AUTHENTICATE, &request).await?;
    Ok(channel.with("token", response.token.parse().map_err(io::Error::other)?))
}
